// SPDX-License-Identifier: Apache-2.0
//! Restarts the program in place, for a node that was removed, or whose sessions another node has adopted.

use std::os::unix::process::CommandExt;
use std::sync::OnceLock;
use std::time::Duration;

use crate::logging;

/// The log, so that any thread can flush it before a restart.
static LOG: OnceLock<logging::LogHandle> = OnceLock::new();

/// Names the log to flush before a restart.
pub fn set_log(log: &logging::LogHandle) {
    LOG.get_or_init(|| log.clone());
}

/// Replaces this process with a fresh run of the program, which then recovers as after a crash. Returns only if that fails.
pub fn begin_anew() -> std::io::Error {
    if let Some(process) = corqtt_port::simulation::process() {
        process.restart();
    }
    if let Some(log) = LOG.get() {
        // restart even if the flush times out
        let _ = log.flush(Duration::from_secs(1));
    }
    // if the executable was replaced since the start, use the running image through `/proc/self/exe`
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut again = std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut words = std::env::args_os();
    again
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .exec()
}
