// SPDX-License-Identifier: Apache-2.0
//! The engines' share of `memory-max`.

/// The part of `memory-max` for an engine's caches and buffers.
const MEMORY_PART: u64 = 8;
const MIB: u64 = 1 << 20;

/// The sizes of an engine's caches and buffers. The default is for a process without `memory-max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    bytes: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: u64::MAX }
    }
}

impl Budget {
    /// `memory_max` is in bytes, 0 for no limit.
    pub(crate) fn of(memory_max: u64) -> Self {
        match memory_max / MEMORY_PART {
            0 => Self::default(),
            bytes => Self { bytes },
        }
    }

    /// Pages or blocks that were read. Most values are read only once, at a start.
    pub(crate) fn cache_bytes(self) -> usize {
        (self.bytes / 2).clamp(MIB, 64 * MIB) as usize
    }

    /// fjall's active memtables together. Sealed ones take as much again, and small rows take more than fjall counts.
    pub(crate) fn memtable_bytes(self) -> u64 {
        (self.bytes / 6).clamp(MIB, 128 * MIB)
    }

    /// Commits that can be sent to Redis again. With `appendfsync everysec` Redis may lose those of a second or two.
    pub(crate) fn replay_bytes(self) -> usize {
        self.bytes.clamp(MIB, 16 * MIB) as usize
    }
}
