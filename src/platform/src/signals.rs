// SPDX-License-Identifier: Apache-2.0
//! Receives the process's signals on a thread of their own, and passes them to the main thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use corqtt_port::locks::lock;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

use crate::logging;

/// A SIGINT at least this long after the signal that began the drain (a second Ctrl-C) ends the process as a crash would.
const FORCE_EXIT_AFTER: Duration = Duration::from_secs(1);
/// Signals that follow each other more closely are one request, such as to a process and to its group.
const REPEATED_AFTER: Duration = Duration::from_millis(100);

/// The SIGTERM or SIGINT that this process has received. Signals are read only under this lock, so each is either here or
/// still pending.
static STOP: Mutex<Option<Signal>> = Mutex::new(None);

/// Receives the process's signals. The start may take long with a large store, so SIGTERM and SIGINT end the process at once
/// until `wait_for_broker` is called. That is safe: the store is unchanged, or in the same state as after a crash.
#[derive(Debug)]
pub struct Signals {
    received: mpsc::Receiver<Signal>,
    has_started: Arc<Mutex<bool>>,
    is_repeated: Arc<AtomicBool>,
}

impl Signals {
    /// From now on, SIGTERM and SIGINT start a drain instead of exiting. Never returns if a signal is already ending the
    /// process.
    pub fn wait_for_broker(&self) {
        *lock(&self.has_started) = true;
    }

    /// Waits for the next signal, and calls `tick` each time that `interval` passes without one. `None`: the signal thread
    /// has ended.
    pub fn next(&self, interval: Duration, mut tick: impl FnMut()) -> Option<Signal> {
        loop {
            match self.received.recv_timeout(interval) {
                Err(mpsc::RecvTimeoutError::Timeout) => tick(),
                received => return received.ok(),
            }
        }
    }

    /// Whether another SIGTERM or SIGINT has followed the one that began the drain.
    #[must_use]
    pub fn is_repeated(&self) -> bool {
        self.is_repeated.load(Ordering::Relaxed)
    }

    /// Starts the thread that receives the signals in `all`. Every thread must have blocked them.
    pub fn take(all: SigSet, log: &logging::LogHandle) -> std::io::Result<Self> {
        let pending = SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let (to, received) = mpsc::channel();
        let has_started = Arc::new(Mutex::new(false));
        let (is_started, log) = (has_started.clone(), log.clone());
        let is_repeated = Arc::new(AtomicBool::new(false));
        let repeated = is_repeated.clone();
        let take = move || {
            let mut draining: Option<Instant> = None;
            loop {
                let signal = match receive(&pending) {
                    Ok(Some(signal)) => signal,
                    Ok(None) => continue,
                    Err(error) => {
                        log::error!("waiting for signals failed: {error}");
                        Signal::SIGTERM
                    }
                };
                if let Some(since) = draining {
                    // other signals do not abort a drain: two may arrive together, and a service manager may repeat SIGTERM
                    if signal == Signal::SIGINT && since.elapsed() >= FORCE_EXIT_AFTER {
                        log::warn!(signal = signal.as_str(); "server stopped before it had drained");
                        log.shutdown();
                        std::process::exit(1);
                    }
                    if signal != Signal::SIGHUP && since.elapsed() >= REPEATED_AFTER {
                        repeated.store(true, Ordering::Relaxed);
                    }
                    continue;
                }
                // the lock is held through the exit, so that the broker cannot start to accept clients meanwhile
                let is_started = lock(&is_started);
                if signal != Signal::SIGHUP && !*is_started {
                    log::info!(signal = signal.as_str(); "server stopped before it had started");
                    log.shutdown();
                    std::process::exit(0);
                }
                drop(is_started);
                if to.send(signal).is_err() {
                    return;
                }
                draining = (signal != Signal::SIGHUP).then(Instant::now);
            }
        };
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(take)?;
        Ok(Self {
            received,
            has_started,
            is_repeated,
        })
    }
}

/// Waits for a signal. `None`: the wake-up was spurious.
fn receive(pending: &SignalFd) -> std::io::Result<Option<Signal>> {
    retry_on_intr(|| poll(&mut [PollFd::new(pending, PollFlags::IN)], None))?;
    let mut stop = lock(&STOP);
    let Some(info) = pending.read_signal()? else {
        return Ok(None);
    };
    let signal = Signal::try_from(info.ssi_signo.cast_signed())?;
    if signal != Signal::SIGHUP {
        *stop = Some(signal);
    }
    Ok(Some(signal))
}

/// Calls `exec` with any request to stop pending, so that the new program receives it.
pub(crate) fn keep_stop_across(exec: impl FnOnce() -> std::io::Error) -> std::io::Error {
    let stop = lock(&STOP);
    match stop.map(|signal| kill(Pid::this(), signal)) {
        Some(Err(error)) => error.into(),
        _ => exec(),
    }
}

/// The signals that the broker handles.
pub fn handled() -> SigSet {
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]
        .into_iter()
        .collect()
}
