// SPDX-License-Identifier: Apache-2.0
//! A shard's account of memory against `memory-max`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use corqtt_session::{MemberMemory, SHARED_PAYLOAD_BYTES_MIN};
use corqtt_topics::LARGE_PAYLOAD_BYTES_MIN;

use crate::limits::spare_buffers::SpareBuffers;

/// A shard reports its memory to the others when it has changed by this many bytes, or by 1/`GRAIN_PART` of a small limit.
const GRAIN_BYTES: usize = 64 * 1024;
const GRAIN_PART: usize = 256;
/// How often the shards together may ask the kernel for the process's memory (ms): normally, and from half of the limit on,
/// because a flood can fill the other half within the normal pause.
const LOOK_MS: u64 = 100;
const LOOK_HIGH_MS: u64 = 5;
/// 1/`MARGIN_PART` of `memory-max` is left free.
const MARGIN_PART: u64 = 16;
/// The memory of the process without clients (bytes). At most 1/`PROCESS_PART` of `memory-max` is set aside for it.
pub(crate) const PROCESS_BYTES: u64 = 16 << 20;
const PROCESS_PART: u64 = 6;
/// The most of `memory-max` that is set aside for the program's resident code (bytes).
pub const RESIDENT_CODE_BYTES: u64 = 16 << 20;
/// Code gets 1/`CODE_PART` of what `memory-max` has above this: a smaller limit cannot cover the process anyway.
const SMALL_BYTES: u64 = 32 << 20;
const CODE_PART: u64 = 4;
/// Members of shared groups may always hold 1/`MEMBERS_PART` of the usable memory, so that no other use of it stops them.
const MEMBERS_PART: u64 = 16;
/// The spare buffers of all shards take at most 1/`SPARE_PART` of the usable memory, which is less than the margin.
const SPARE_PART: usize = 32;
const _: () = assert!(LARGE_PAYLOAD_BYTES_MIN == SHARED_PAYLOAD_BYTES_MIN);
/// A smaller share would slow the broker, and save little.
const SHARE_BYTES_MIN: u64 = 1 << 20;

/// 1/`part` of `memory_max` (bytes), for a buffer with a limit of its own. `usize::MAX` if `memory_max` is 0.
#[must_use]
pub fn memory_share(memory_max: u64, part: u64) -> usize {
    match memory_max {
        0 => usize::MAX,
        _ => usize::try_from((memory_max / part).max(SHARE_BYTES_MIN)).unwrap_or(usize::MAX),
    }
}

/// A shard's memory account. Other threads change `large_bytes` too, when they drop a buffer that this shard has made.
#[derive(Debug)]
pub(crate) struct Memory {
    /// The usable part of `memory-max`; `u64::MAX`: no limit.
    maximum: u64,
    grain_bytes: usize,
    large_bytes: Arc<AtomicUsize>,
    spare_buffers: Arc<SpareBuffers>,
    /// The total that this shard last reported to the others.
    reported_bytes: usize,
}

/// The buffer of a large payload or of a waiting packet, which uncounts itself when it is dropped.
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
    pub(crate) fn new(bytes_max: u64, shards: u8) -> Self {
        let maximum = match bytes_max {
            0 => u64::MAX,
            // leaves room for what a turn reads before the next check, for the allocator's overhead, and for the process
            // itself
            bytes_max => {
                let process = PROCESS_BYTES.min(bytes_max / PROCESS_PART);
                let code = bytes_max.saturating_sub(SMALL_BYTES) / CODE_PART;
                let code = code.min(RESIDENT_CODE_BYTES);
                bytes_max - bytes_max / MARGIN_PART - process - code
            }
        };
        let usable_bytes = usize::try_from(maximum).unwrap_or(usize::MAX);
        let spare_bytes_max = usable_bytes / SPARE_PART / usize::from(shards.max(1));
        Self {
            maximum,
            grain_bytes: (usable_bytes / GRAIN_PART).clamp(1, GRAIN_BYTES),
            large_bytes: Arc::default(),
            spare_buffers: Arc::new(SpareBuffers::new(spare_bytes_max)),
            reported_bytes: 0,
        }
    }

    pub(crate) const fn is_limited(&self) -> bool {
        self.maximum != u64::MAX
    }

    /// Wraps `bytes` in a shared buffer that is counted until its last reference is dropped.
    pub(crate) fn large(&self, bytes: Vec<u8>) -> Bytes {
        let counted = bytes.capacity();
        self.count(bytes, counted)
    }

    /// As [`Self::large`], for a packet that was read. Its buffer may serve a later one.
    pub(crate) fn packet(&self, bytes: Vec<u8>) -> Bytes {
        let counted = bytes.capacity();
        match self.spare_buffers.recycle(bytes) {
            Ok(recycled) => self.count(recycled, counted),
            Err(bytes) => self.count(bytes, counted),
        }
    }

    pub(crate) fn spare_buffers(&self) -> &SpareBuffers {
        &self.spare_buffers
    }

    /// As [`Self::large`], for a shared payload that is not counted yet, such as one from the store, a will, or a peer.
    pub(crate) fn uncounted(&self, bytes: Bytes) -> Bytes {
        let counted = bytes.len();
        self.count(bytes, counted)
    }

    /// Keeps the bytes of a packet that has to wait: as a slice of `whole`, the buffer of a large packet, or else as a copy.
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
    pub(crate) const fn maximum(&self) -> u64 {
        self.maximum
    }

    /// Bytes in the buffers of large payloads and waiting packets that this shard has counted and that are still referenced.
    pub(crate) fn large_bytes(&self) -> usize {
        self.large_bytes.load(Ordering::Relaxed)
    }

    /// The least change that a shard reports to the others.
    pub(crate) const fn grain_bytes(&self) -> u64 {
        self.grain_bytes as u64
    }

    /// The total that this shard last reported to the others.
    pub(crate) const fn reported_bytes(&self) -> usize {
        self.reported_bytes
    }

    /// Whether `held_bytes` has changed enough to be reported to the other shards. If so, it counts as reported.
    pub(crate) const fn should_report(&mut self, held_bytes: usize) -> bool {
        let differs = held_bytes.abs_diff(self.reported_bytes) >= self.grain_bytes;
        if differs {
            self.reported_bytes = held_bytes;
        }
        differs
    }

    /// Whether members may take more. `held` is what all would hold if each shard's held as much as this one's, and `total`
    /// gives the node's memory.
    #[inline]
    pub(crate) fn for_members(&self, held: u64, total: impl FnOnce() -> u64) -> MemberMemory {
        if held < self.maximum / MEMBERS_PART {
            return MemberMemory::Plentiful;
        }
        // they leave room for the store, which takes a multiple of their jobs while it writes those
        match self.maximum.saturating_sub(total()) {
            free if held >= free / 2 => MemberMemory::Spent,
            free if held >= free / 4 => MemberMemory::Short,
            _ => MemberMemory::Plentiful,
        }
    }

    /// How long a measurement of the process's memory is good (ms), with the node at `total` bytes.
    pub(crate) const fn measuring_pause_ms(&self, total: u64) -> u64 {
        if total >= self.maximum / 2 {
            LOOK_HIGH_MS
        } else {
            LOOK_MS
        }
    }
}
