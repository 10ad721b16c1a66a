// SPDX-License-Identifier: Apache-2.0
//! Frees what a closed database leaves behind on another thread. Commits would wait for that for up to a second.

use std::fs::File;
use std::sync::Arc;

use lsm_tree::{Cache, Memtable};

/// Holds no table or tree, since those delete files by name when they are dropped.
#[derive(Default)]
pub(super) struct Leftovers {
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) cache: Option<Arc<Cache>>,
    /// Already deleted. The kernel frees their pages and blocks when they are closed.
    pub(super) journals: Vec<File>,
}

impl Leftovers {
    /// Also returns the allocator's free memory to the kernel.
    pub(super) fn free_in_background(self) {
        let free = move || {
            drop((self.memtables, self.cache, self.journals));
            corqtt_platform::memory::trim();
        };
        // a failed spawn drops them too
        drop(corqtt_port::threads::spawn("store-free", free));
    }
}
