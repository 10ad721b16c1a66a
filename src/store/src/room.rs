// SPDX-License-Identifier: Apache-2.0
//! How much of a disk's room the queues may take by default, so that they reach `queued-bytes` before the disk is full.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What each store on a disk needs beside its rows: the reserve, fjall's journal, a replica's log, and the space that a follower
/// leaves free. Most of them shrink on a small disk, so that half of the room is enough.
const OVERHEAD_BYTES: u64 = 128 << 20;
/// One commit holds new messages of about this part of the limit at most.
const COMMIT_PART: u64 = 8;
const COMMIT_BYTES_MIN: usize = 512 << 10;

/// The space that the files below a directory take, as far as they can be read.
pub(crate) fn disk_usage(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let usage = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    usage.sum()
}

/// What decides one store's share of a disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskShare {
    stores: u64,
    /// See [`Engine::room_per_queued_byte`](crate::engine::Engine::room_per_queued_byte).
    room_per_queued_byte: u64,
}

impl DiskShare {
    /// For one of `stores` on a disk: a node's own, and its copies of other nodes' stores.
    pub(crate) fn new(stores: u8, room_per_queued_byte: u64) -> Self {
        Self {
            stores: stores.into(),
            room_per_queued_byte,
        }
    }

    /// The default of `queued-bytes`, if all the stores together can use `room_bytes`.
    pub(crate) fn queue_bytes(self, room_bytes: u64) -> u64 {
        let overhead = (self.stores * OVERHEAD_BYTES).min(room_bytes / 2);
        (room_bytes - overhead) / self.stores / self.room_per_queued_byte
    }
}

/// The size of the new messages from which publishers wait for a commit. Queues are trimmed only after a commit, so the disk has
/// to hold those messages beside `queue_bytes`.
pub(crate) fn commit_bytes(queue_bytes: u64) -> usize {
    usize::try_from(queue_bytes / COMMIT_PART)
        .map_or(usize::MAX, |bytes| bytes.max(COMMIT_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_get_a_quarter_of_a_small_disk_and_nearly_half_of_a_large_one() {
        let single = DiskShare::new(1, 2);
        assert_eq!(single.queue_bytes(64_000_000), 16_000_000);
        assert_eq!(single.queue_bytes(100 << 30), (50 << 30) - (64 << 20));
        assert_eq!(DiskShare::new(3, 2).queue_bytes(1 << 30), (640 << 20) / 6);
    }
}
