// SPDX-License-Identifier: Apache-2.0
//! A node that crashes late in each start is heard too often to be declared dead. It therefore pauses, so that its peers adopt it.

use std::fs::{File, remove_file};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Its length is the number of starts in a row that have not ended. Its content is never read.
const FILE: &str = "unfinished-starts";
const CRASHES_MAX: u64 = 3;
/// The pause, in `dead-node-timeout`s.
const PAUSE_TIMEOUTS: u32 = 4;

/// A start, which counts as crashed unless this is dropped.
#[derive(Debug)]
pub struct Attempt(PathBuf);

impl Attempt {
    /// `directory` is the Raft directory. One that cannot be written counts nothing, and the start reports that by itself.
    #[must_use]
    pub fn begin(directory: &Path, dead_node_timeout: Duration) -> Self {
        let path = directory.join(FILE);
        let mut crashes = path.metadata().map_or(0, |file| file.len());
        // removed first, so that an operator can cut the pause short
        if crashes >= CRASHES_MAX && remove_file(&path).is_ok() {
            let pause = PAUSE_TIMEOUTS * dead_node_timeout;
            log::warn!(starts = crashes, pause_secs = pause.as_secs(); "this node's last starts were killed or crashed: it pauses, so that its peers can adopt its sessions; restart it to go on at once");
            std::thread::sleep(pause);
            crashes = 0;
        }
        let _ = File::create(&path).and_then(|file| file.set_len(crashes + 1));
        Self(path)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let _ = remove_file(&self.0);
    }
}
