// SPDX-License-Identifier: Apache-2.0
//! A node's disk across its processes.

use std::io;

use corqtt_port::doubles::Dice;
use corqtt_port::simulation;

use super::disk::{Crash, Disk};
use super::threads::{Sizes, Threads};

/// `storage-path` on each node's own disk.
pub(super) const STORAGE_PATH: &str = "/corqtt";

pub(super) struct Drive {
    sizes: Sizes,
    /// `cluster.zone`.
    pub(super) zone: Option<String>,
    /// The disk while the node is down.
    disk: Disk,
    /// The running process, which has the disk meanwhile.
    threads: Option<&'static Threads>,
    /// The disk answers no call before this time.
    pub(super) stalled_until_ms: u64,
}

impl Drive {
    pub(super) fn new(sizes: Sizes, zone: Option<String>) -> Self {
        Self {
            sizes,
            zone,
            disk: Disk::default(),
            threads: None,
            stalled_until_ms: 0,
        }
    }

    pub(super) fn disk(&self) -> &Disk {
        self.threads.map_or(&self.disk, |threads| &threads.disk)
    }

    pub(super) const fn threads(&self) -> Option<&'static Threads> {
        self.threads
    }

    /// Gives the disk to a new process, on whose behalf this thread then runs.
    pub(super) fn begin(&mut self, node: usize) -> io::Result<&'static Threads> {
        let threads = Threads::new(node, std::mem::take(&mut self.disk), self.sizes)?;
        self.threads = Some(threads);
        simulation::enter(Some(threads));
        Ok(threads)
    }

    /// Takes the disk back. A power cut also hits a node that is down.
    pub(super) fn end(&mut self, crash: Crash, dice: &mut Dice) {
        self.disk = self.disk().after(crash, dice);
        if let Some(threads) = self.threads.take() {
            threads.kill();
        }
    }

    /// Puts an empty disk into a node that is down.
    pub(super) fn wipe(&mut self) {
        self.disk = Disk::default();
    }

    /// Runs `look` on a copy of the disk as it is now.
    pub(super) fn inspect<T>(&self, look: impl FnOnce() -> T) -> io::Result<T> {
        let copy = self.disk().after(Crash::Kill, &mut Dice::new(0));
        copy.crash_after(None);
        copy.set_room(None);
        let threads = Threads::new(usize::MAX, copy, self.sizes)?;
        // this also keeps `look` from counting as a path that the node has reached
        threads.kill();
        simulation::enter(Some(threads));
        Ok(look())
    }
}
