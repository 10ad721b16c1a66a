// SPDX-License-Identifier: Apache-2.0
//! How engines are opened, and their share of `memory-max`.

use rustix::process::{Resource, getrlimit};

/// An engine's caches and buffers are sized from `memory-max` divided by this, each within its own bounds.
const MEMORY_PART: u64 = 8;
const MIB: u64 = 1 << 20;
/// The most table files that fjall keeps open, and their part of a low limit of open files. That is half of the descriptors
/// that the process reserves for everything but clients.
const FILES_MAX: usize = 256;
const FILES_PART: u64 = 8;
/// fjall's first thread passes requests for compactions on, and spins while no other is free to take them. Two others are
/// often busy, with a flush and a compaction.
const WORKERS: usize = 4;
/// The most that a follower's caches and buffers are sized from.
const FOLLOWER_BYTES_MAX: u64 = 96 * MIB;

/// How to open an engine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EngineOptions {
    /// The previous process synced each commit before it wrote the next one.
    pub(crate) synced: bool,
    /// Verify all of redb's pages, or all of fjall's table files, while opening.
    pub(crate) checks: bool,
    /// The store is opened by a starting broker, not by a `corqtt store` command.
    pub(crate) serves: bool,
    pub(crate) budget: Budget,
}

impl From<Budget> for EngineOptions {
    fn from(budget: Budget) -> Self {
        Self {
            budget,
            ..Self::default()
        }
    }
}

/// The sizes of an engine's caches and buffers. The default is for a process without `memory-max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    bytes: u64,
    files: usize,
    workers: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            bytes: u64::MAX,
            files: FILES_MAX,
            workers: WORKERS,
        }
    }
}

impl Budget {
    /// `memory_max` is in bytes, 0 for no limit.
    pub(crate) fn of(memory_max: u64) -> Self {
        match memory_max / MEMORY_PART {
            0 => Self::default(),
            bytes => Self {
                bytes,
                ..Self::default()
            },
        }
    }

    /// For a copy of another node's store. A node has about two, and hardly reads them.
    pub(crate) fn of_follower(memory_max: u64) -> Self {
        Self {
            bytes: (Self::of(memory_max).bytes / 2).min(FOLLOWER_BYTES_MAX),
            files: FILES_MAX / 8,
            // a single thread never spins, and no acknowledgement waits for its flushes
            workers: 1,
        }
    }

    pub(crate) fn open_files_max(self) -> usize {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        // fjall takes no fewer than ten
        (limit / FILES_PART).clamp(10, self.files as u64) as usize
    }

    /// fjall's threads for flushes and compactions.
    pub(crate) const fn workers(self) -> usize {
        self.workers
    }

    /// The cache of pages or blocks. It is small, because most values are read only once, at start.
    pub(crate) fn cache_bytes(self) -> usize {
        (self.bytes / 2).clamp(MIB, 64 * MIB) as usize
    }

    /// The limit for fjall's active memtables together. Sealed ones take a few times as much, and fjall undercounts small rows.
    /// Larger ones save no CPU time, and only a tenth of the writes.
    pub(crate) fn memtable_bytes(self) -> u64 {
        (self.bytes / 6).clamp(MIB, 16 * MIB)
    }

    /// The size of the buffer of commits that can be replayed to Redis. With `appendfsync everysec`, a crash of Redis may
    /// lose a second or two of commits.
    pub(crate) fn replay_bytes(self) -> usize {
        self.bytes.clamp(MIB, 16 * MIB) as usize
    }
}
