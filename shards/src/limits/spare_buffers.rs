// SPDX-License-Identifier: Apache-2.0
//! Keeps the buffers of large packets for the next ones.
//!
//! The allocator maps each such buffer anew, and the page faults take longer than the packet's way through the broker. A spare
//! buffer that no packet wants is freed within two sweeps, so an idle shard has none.

use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;

/// The allocator reuses smaller buffers by itself.
const BUFFER_BYTES_MIN: usize = 128 * 1024;
/// A shard's spare buffers together, which take about a millisecond to free.
const BYTES_MAX: usize = 8 << 20;
/// A buffer may be larger than its packet by 1/`EXCESS_PART`. A queued or retained message holds all of it.
const EXCESS_PART: usize = 4;

/// One shard's spare buffers. It has a lock, because any thread may drop the last reference to a payload.
#[derive(Debug)]
pub(crate) struct SpareBuffers {
    bytes_max: usize,
    /// Oldest first.
    spares: Mutex<Vec<Spare>>,
}

#[derive(Debug)]
struct Spare {
    bytes: Vec<u8>,
    /// The last sweep has found it here already.
    is_stale: bool,
}

/// A packet whose buffer becomes a spare one when it is dropped.
pub(super) struct Recycled {
    bytes: Vec<u8>,
    home: Arc<SpareBuffers>,
}

impl SpareBuffers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max: bytes_max.min(BYTES_MAX),
            spares: Mutex::default(),
        }
    }

    /// An empty buffer with room for the packet: the newest one, which the CPU's cache may still have.
    pub(crate) fn take(&self, packet_bytes: usize) -> Option<Vec<u8>> {
        if packet_bytes < BUFFER_BYTES_MIN {
            return None;
        }
        let fitting = packet_bytes..=packet_bytes + packet_bytes / EXCESS_PART;
        let mut spares = lock(&self.spares);
        let at = (spares.iter()).rposition(|spare| fitting.contains(&spare.bytes.capacity()))?;
        Some(spares.remove(at).bytes)
    }

    /// Returns `bytes` as an error if its buffer is not worth keeping.
    pub(super) fn recycle(self: &Arc<Self>, bytes: Vec<u8>) -> Result<Recycled, Vec<u8>> {
        if !(BUFFER_BYTES_MIN..=self.bytes_max).contains(&bytes.capacity()) {
            return Err(bytes);
        }
        let home = self.clone();
        Ok(Recycled { bytes, home })
    }

    /// Frees the buffers that have been spare since the last sweep.
    pub(crate) fn sweep(&self) {
        lock(&self.spares).retain_mut(|spare| !std::mem::replace(&mut spare.is_stale, true));
    }
}

impl AsRef<[u8]> for Recycled {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Recycled {
    fn drop(&mut self) {
        let mut spares = lock(&self.home.spares);
        let spare_bytes: usize = spares.iter().map(|spare| spare.bytes.capacity()).sum();
        if spare_bytes + self.bytes.capacity() <= self.home.bytes_max {
            self.bytes.clear();
            spares.push(Spare {
                bytes: std::mem::take(&mut self.bytes),
                is_stale: false,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn after_packets(sizes: &[usize]) -> Arc<SpareBuffers> {
        let spares = Arc::new(SpareBuffers::new(4 * MIB));
        for size in sizes {
            drop(spares.recycle(vec![1; *size]));
        }
        spares
    }

    #[test]
    fn a_buffer_serves_one_packet_of_about_its_size() {
        let spares = after_packets(&[MIB]);
        assert_eq!(spares.take(MIB + 1), None);
        assert_eq!(spares.take(MIB / 2), None);
        let buffer = spares.take(MIB - 1000).expect("it fits");
        assert_eq!((buffer.len(), buffer.capacity()), (0, MIB));
        assert_eq!(spares.take(MIB), None);
    }

    #[test]
    fn buffers_beyond_the_limit_are_freed() {
        let spares = after_packets(&[MIB; 6]);
        assert_eq!(std::iter::from_fn(|| spares.take(MIB)).count(), 4);
    }

    #[test]
    fn the_second_sweep_frees_an_unused_buffer() {
        let spares = after_packets(&[MIB; 2]);
        spares.sweep();
        drop(spares.recycle(spares.take(MIB).expect("it is still there")));
        spares.sweep();
        assert_eq!(std::iter::from_fn(|| spares.take(MIB)).count(), 1);
    }
}
