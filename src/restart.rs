// SPDX-License-Identifier: Apache-2.0
//! Restarts the program in place, for a node that was removed, or whose sessions another node has adopted.

use std::os::unix::process::CommandExt;
use std::sync::OnceLock;
use std::time::Duration;

use crate::logging;

/// For whichever thread has the process begin anew.
static LOG: OnceLock<logging::LogHandle> = OnceLock::new();

/// Names the log to flush before a restart.
pub(crate) fn set_log(log: &logging::LogHandle) {
    LOG.get_or_init(|| log.clone());
}

/// Runs this program again in this process, as after a crash: for a node whose memory is of no use any more. Returns only if
/// that fails.
pub(crate) fn begin_anew() -> std::io::Error {
    if let Some(log) = LOG.get() {
        // a log that hangs holds nothing up
        let _ = log.flush(Duration::from_secs(1));
    }
    // the file may have been replaced since
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut again = std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut words = std::env::args_os();
    again
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .exec()
}
