// SPDX-License-Identifier: Apache-2.0
//! How far `drop-oldest` is behind the publishers. Trimming reads what it drops, so fast publishers could fill the disk meanwhile.

/// Publishers wait this long (ms) for an excess that does not shrink, as that of a queue which moves.
const PATIENCE_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(crate) struct TrimLag {
    /// The least excess (bytes) since it passed its bound, and when that was seen (monotonic ms).
    least: Option<(u64, u64)>,
}

impl TrimLag {
    /// Takes the bytes by which the node's queues exceed `queued-bytes`, and returns whether publishers have to wait.
    pub(crate) fn poll_backpressure(
        &mut self,
        excess_bytes: u64,
        bytes_max: u64,
        now_ms: u64,
    ) -> bool {
        if excess_bytes < bytes_max {
            self.least = None;
        } else if self.least.is_none_or(|(least, _)| excess_bytes < least) {
            self.least = Some((excess_bytes, now_ms));
        }
        self.least
            .is_some_and(|(_, at_ms)| now_ms < at_ms + PATIENCE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_wait_only_while_a_large_excess_shrinks() {
        let mut lag = TrimLag::default();
        assert!(!lag.poll_backpressure(99, 100, 0));
        assert!(lag.poll_backpressure(300, 100, 0));
        assert!(lag.poll_backpressure(200, 100, 900));
        assert!(lag.poll_backpressure(250, 100, 1800));
        assert!(!lag.poll_backpressure(240, 100, 1900));
        assert!(!lag.poll_backpressure(0, 100, 2000));
        assert!(lag.poll_backpressure(300, 100, 2000));
    }
}
