// SPDX-License-Identifier: Apache-2.0
//! The ways in which a broker ends by itself. One that is embedded in another program tells its host, and then these functions
//! return. Any other ends or restarts its process.

use std::os::unix::process::CommandExt;
use std::sync::OnceLock;
use std::time::Duration;

use corqtt_port::threads::{self, Ending};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::logging::{FatalError, LogHandle};
use crate::signals;

/// The log, so that any thread can flush it before a restart.
static LOG: OnceLock<LogHandle> = OnceLock::new();

/// Names the log to flush before a restart.
pub fn set_log(log: &LogHandle) {
    LOG.get_or_init(|| log.clone());
}

/// Begins a drain.
///
/// # Errors
/// When the process may not send itself a signal.
pub fn drain() -> nix::Result<()> {
    if threads::end(Ending::Drain) {
        return Ok(());
    }
    kill(Pid::this(), Signal::SIGTERM)
}

/// Ends the broker for an error that is no bug. The caller has logged it.
pub fn fail(why: String) {
    if !threads::end(Ending::Failure(why.clone())) {
        std::panic::panic_any(FatalError(why));
    }
}

/// Begins anew, and recovers as after a crash. A process that was told to stop ends during that start.
pub fn restart(why: String) {
    if !threads::end(Ending::Restart(why)) {
        let why = format!(
            "cannot restart this process: {}; start it again",
            replace_process()
        );
        log::error!("{why}");
        fail(why);
    }
}

/// Replaces this process with a fresh run of the program. Returns only if that fails.
fn replace_process() -> std::io::Error {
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
    again.arg0(words.next().unwrap_or_default()).args(words);
    signals::keep_stop_across(|| again.exec())
}
