// SPDX-License-Identifier: Apache-2.0
//! When the streams to a linked peer last advanced. One stream that stands still *lags*; the peer *stalls* when all do.

use std::time::Duration;

use corqtt_topics::ShardId;
use tokio::time::Instant;

/// The progress of the streams on one link, by shard.
#[derive(Debug)]
pub(super) struct Progress {
    streams: Vec<StreamProgress>,
    /// When any stream last advanced, or all were empty.
    advanced_at: Instant,
}

#[derive(Clone, Debug)]
struct StreamProgress {
    position: u64,
    /// When the stream last advanced, or was empty.
    advanced_at: Instant,
    /// What the shard was last told. `None`: it may still go by an earlier link.
    is_lagging: Option<bool>,
}

/// The state of one stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// A number that changes whenever the stream advances.
    pub(super) position: u64,
    /// The stream has entries that are not durable on the peer.
    pub(super) waits: bool,
}

impl Progress {
    pub(super) fn new(shards: u8, now: Instant) -> Self {
        let stream = StreamProgress {
            position: 0,
            advanced_at: now,
            is_lagging: None,
        };
        Self {
            streams: vec![stream; usize::from(shards)],
            advanced_at: now,
        }
    }

    /// Takes a sample of each stream, and returns whether any waits.
    pub(super) fn handle_samples(
        &mut self,
        samples: impl Iterator<Item = Sample>,
        now: Instant,
    ) -> bool {
        let (mut any_waits, mut any_advanced) = (false, false);
        for (stream, sample) in self.streams.iter_mut().zip(samples) {
            let has_advanced =
                std::mem::replace(&mut stream.position, sample.position) != sample.position;
            if has_advanced || !sample.waits {
                stream.advanced_at = now;
            }
            any_waits |= sample.waits;
            any_advanced |= has_advanced;
        }
        if any_advanced || !any_waits {
            self.advanced_at = now;
        }
        any_waits
    }

    /// The next shard whose stream has begun or ceased to lag, and which of the two. Without `patience`, even an empty stream lags.
    pub(super) fn poll_lag(&mut self, now: Instant, patience: Duration) -> Option<(ShardId, bool)> {
        (0..).zip(&mut self.streams).find_map(|(shard, stream)| {
            let is_lagging = now.saturating_duration_since(stream.advanced_at) >= patience;
            let has_changed = stream.is_lagging.replace(is_lagging) != Some(is_lagging);
            has_changed.then_some((ShardId(shard), is_lagging))
        })
    }

    pub(super) fn stalled_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.advanced_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    /// Samples two streams as (position, waits), and returns what their shards are told.
    fn watch(
        progress: &mut Progress,
        now: Instant,
        patience: Duration,
        streams: [(u64, bool); 2],
    ) -> Vec<(u8, bool)> {
        let samples = streams.map(|(position, waits)| Sample { position, waits });
        progress.handle_samples(samples.into_iter(), now);
        let told = std::iter::from_fn(|| progress.poll_lag(now, patience));
        told.map(|(shard, is_lagging)| (shard.0, is_lagging))
            .collect()
    }

    /// A link on which the first stream waits, and whose shards have been told that nothing lags.
    fn linked() -> (Progress, Instant) {
        let now = Instant::now();
        let mut progress = Progress::new(2, now);
        let told = watch(&mut progress, now, PATIENCE, [(0, true), (0, false)]);
        assert_eq!(told, [(0, false), (1, false)]);
        (progress, now)
    }

    #[test]
    fn a_stream_lags_while_it_stands_still_although_another_advances() {
        let (mut progress, began) = linked();
        for (halves, streams, told) in [
            (1, [(0, true), (1, true)], vec![]),
            (2, [(0, true), (2, true)], vec![(0, true)]),
            (3, [(0, true), (3, true)], vec![]),
            (4, [(1, true), (3, false)], vec![(0, false)]),
        ] {
            let now = began + PATIENCE / 2 * halves;
            assert_eq!(watch(&mut progress, now, PATIENCE, streams), told);
            assert_eq!(progress.stalled_for(now), Duration::ZERO);
        }
    }

    #[test]
    fn an_empty_stream_neither_lags_nor_keeps_its_peer_from_stalling() {
        let (mut progress, began) = linked();
        let now = began + 3 * PATIENCE;
        let told = watch(&mut progress, now, PATIENCE, [(0, true), (0, false)]);
        assert_eq!(told, [(0, true)]);
        assert_eq!(progress.stalled_for(now), 3 * PATIENCE);
    }

    #[test]
    fn all_streams_to_a_silent_peer_lag() {
        let (mut progress, now) = linked();
        let told = watch(&mut progress, now, Duration::ZERO, [(0, true), (0, false)]);
        assert_eq!(told, [(0, true), (1, true)]);
        assert_eq!(progress.stalled_for(now), Duration::ZERO);
    }
}
