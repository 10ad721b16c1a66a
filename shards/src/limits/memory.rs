// SPDX-License-Identifier: Apache-2.0
//! A shard's account of memory against `memory-max`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use corqtt_session::SHARED_PAYLOAD_BYTES_MIN;
use corqtt_topics::LARGE_PAYLOAD_BYTES_MIN;

/// A change of a shard's share that is not worth telling (bytes), and the part of memory-max that it is at most.
const GRAIN_BYTES: usize = 64 * 1024;
const GRAIN_PART: usize = 256;
/// How often the kernel is asked what the process takes (milliseconds); and where it seems to be too much.
const LOOK_MS: u64 = 100;
const LOOK_FULL_MS: u64 = 10;
/// The part of memory-max that is left free.
const MARGIN_PART: u64 = 16;
/// What the process takes without clients (bytes), and the part of memory-max that is kept for it at most.
pub(super) const PROCESS_BYTES: u64 = 16 << 20;
const PROCESS_PART: u64 = 6;
/// The program's own pages are resident too (bytes). They get a sixth of what memory-max has above `SMALL_BYTES`: a smaller
/// limit cannot cover the process anyway.
const CODE_BYTES: u64 = 16 << 20;
const SMALL_BYTES: u64 = 32 << 20;
const CODE_PART: u64 = 6;
const _: () = assert!(LARGE_PAYLOAD_BYTES_MIN == SHARED_PAYLOAD_BYTES_MIN);

/// A shard's memory. `large` is also changed by other threads, which drop what this shard sent them.
#[derive(Debug)]
pub(crate) struct Memory {
    /// `u64::MAX`: no limit.
    maximum: u64,
    grain_bytes: usize,
    large_bytes: Arc<AtomicUsize>,
    /// What the other shards know of this one.
    reported_bytes: usize,

    /// When the kernel was asked what the process takes.
    looked_ms: u64,
}

/// The buffer of a large payload.
struct Large<T> {
    bytes: T,
    counted: usize,
    total: Arc<AtomicUsize>,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Large<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl<T> Drop for Large<T> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.counted, Ordering::Relaxed);
    }
}

impl Memory {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let maximum = match bytes_max {
            0 => u64::MAX,
            // what a turn takes in before it is judged, what the allocator needs, and the process itself have room below it
            bytes_max => {
                let process = PROCESS_BYTES.min(bytes_max / PROCESS_PART);
                let code = CODE_BYTES.min(bytes_max.saturating_sub(SMALL_BYTES) / CODE_PART);
                bytes_max - bytes_max / MARGIN_PART - process - code
            }
        };
        let part = usize::try_from(maximum).unwrap_or(usize::MAX) / GRAIN_PART;
        Self {
            maximum,
            grain_bytes: part.clamp(1, GRAIN_BYTES),
            large_bytes: Arc::default(),
            reported_bytes: 0,

            looked_ms: 0,
        }
    }

    pub(crate) const fn is_limited(&self) -> bool {
        self.maximum != u64::MAX
    }

    /// A buffer that can be shared, and is counted until nobody has it any more.
    pub(crate) fn large(&self, bytes: Vec<u8>) -> Bytes {
        let counted = bytes.capacity();
        self.count(bytes, counted)
    }

    /// The same for a payload that is shared already, and that nobody has counted: of a store, a will, another node.
    pub(crate) fn uncounted(&self, bytes: Bytes) -> Bytes {
        let counted = bytes.len();
        self.count(bytes, counted)
    }

    /// Bytes of a packet that has to wait: a part of the buffer that it came in, if it has one of its own.
    pub(crate) fn keep(&self, bytes: &[u8], whole: Option<&Bytes>) -> Bytes {
        whole.map_or_else(
            || self.large(bytes.to_vec()),
            |whole| whole.slice_ref(bytes),
        )
    }

    fn count(&self, bytes: impl AsRef<[u8]> + Send + 'static, counted: usize) -> Bytes {
        self.large_bytes.fetch_add(counted, Ordering::Relaxed);
        Bytes::from_owner(Large {
            bytes,
            counted,
            total: self.large_bytes.clone(),
        })
    }

    /// The node's total at which memory is full; `u64::MAX`: no limit.
    pub(super) const fn maximum(&self) -> u64 {
        self.maximum
    }

    /// Bytes in the large buffers that this shard has made and that anybody still has.
    pub(super) fn large_bytes(&self) -> usize {
        self.large_bytes.load(Ordering::Relaxed)
    }

    /// What the other shards know that this one holds.
    pub(super) const fn reported_bytes(&self) -> usize {
        self.reported_bytes
    }

    /// Whether `held_bytes` differs enough to tell the other shards. If so, it counts as told.
    pub(super) const fn should_report(&mut self, held_bytes: usize) -> bool {
        let differs = held_bytes.abs_diff(self.reported_bytes) >= self.grain_bytes;
        if differs {
            self.reported_bytes = held_bytes;
        }
        differs
    }

    /// Whether it is time to ask the kernel what the process takes, with the node at `total` bytes. If so, that counts as done.
    pub(super) const fn should_look(&mut self, total: u64, now_ms: u64) -> bool {
        let pause_ms = if total >= self.maximum {
            LOOK_FULL_MS
        } else {
            LOOK_MS
        };
        let is_due = now_ms >= self.looked_ms + pause_ms;
        if is_due {
            self.looked_ms = now_ms;
        }
        is_due
    }
}
