// SPDX-License-Identifier: Apache-2.0
//! Logging: lines are formatted where they are logged and written by one thread.
//!
//! ```text
//! log::info! ─> env_logger: level, format ─> queue (bounded, never waits) ─> writer thread ─> console, files
//! ```
//!
//! A full queue drops the line, and the writer reports the number of dropped lines later. The threads of this module inherit
//! the signal mask of the caller of [`start`], so block signals first.

mod clock;
mod file;
mod format;
mod journal;
mod writer;

#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use env_logger::{Builder, Logger, Target};
use log::LevelFilter;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::OFlags;

use corqtt_settings::{Level, LogSettings};
use file::RotatingFile;
pub use writer::LogHandle;
use writer::{Levels, LogFile, Outputs};

/// The prefix of this workspace's module paths.
const OWN: &str = "corqtt";

/// How long a panicking thread waits for its log line to be written.
const PANIC_FLUSH: Duration = Duration::from_secs(1);

/// Why logging cannot start.
#[derive(Debug)]
#[non_exhaustive]
pub enum LogError {
    /// A file cannot be opened.
    File { path: PathBuf, error: io::Error },
    /// The writer cannot be started.
    Thread(io::Error),
    /// Another logger is already installed.
    Taken,
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, error } => {
                write!(f, "cannot open the log file {}: {error}", path.display())
            }
            Self::Thread(error) => {
                write!(f, "cannot start the thread that writes the log: {error}")
            }
            Self::Taken => f.write_str("logging was started twice"),
        }
    }
}

impl std::error::Error for LogError {}

/// Opens the files, starts the writer thread and installs the process's logger.
///
/// # Errors
///
/// When a file cannot be opened, the thread cannot be started, or a logger is already installed.
pub fn start(settings: &LogSettings) -> Result<LogHandle, LogError> {
    let console = settings
        .console
        .then(|| -> Box<dyn io::Write + Send> { Box::new(Stdout::new()) });
    // the level is left to the `log` crate's own check, which can be changed later
    let unfiltered = LogSettings {
        level: Level::Debug,
        ..settings.clone()
    };
    let (logger, handle) = logger(&unfiltered, console)?;
    log::set_boxed_logger(Box::new(logger)).map_err(|_| LogError::Taken)?;
    set_level(settings.level);
    Ok(handle)
}

/// Changes how much is logged from now on.
pub fn set_level(level: Level) {
    log::set_max_level(level.filter());
}

/// A logger, and the handle of the writer behind it.
fn logger(
    settings: &LogSettings,
    console: Option<Box<dyn io::Write + Send>>,
) -> Result<(Logger, LogHandle), LogError> {
    let files = [
        (&settings.file, Levels::All),
        (&settings.info_file, Levels::BelowError),
        (&settings.error_file, Levels::Errors),
    ];
    let files = files
        .into_iter()
        .filter_map(|(path, levels)| Some((path.clone()?, levels)))
        .map(|(path, levels)| {
            RotatingFile::open(path.clone(), settings.rotation.clone())
                .map(|file| LogFile::new(file, levels))
                .map_err(|error| LogError::File { path, error })
        })
        .collect::<Result<Vec<_>, _>>()?;
    let mut outputs = Outputs::new(console, files, settings.format);
    outputs.is_console_journal = journal::is_behind(io::stdout());
    let (queue, handle) = writer::start(outputs, writer::LINES_MAX).map_err(LogError::Thread)?;
    let log_format = settings.format;
    let logger = Builder::new()
        .filter_level(settings.level.filter().min(LevelFilter::Warn))
        // only our own modules log below warning level; the libraries' details are of no use to an operator
        .filter_module(OWN, settings.level.filter())
        // openraft and memberlist log each failed heartbeat, without node names; the cluster logs each change once
        .filter_module("openraft", LevelFilter::Off)
        .filter_module("memberlist", LevelFilter::Off)
        // any remote host can make rustls warn at any rate; the shards log failed handshakes at a bounded rate
        .filter_module("rustls", LevelFilter::Off)
        .format(move |buffer, record| {
            if is_cache_warning(record) {
                return Ok(());
            }
            let line = format::line(log_format, clock::now(), record);
            writer::write_framed(buffer, record.level(), &line)
        })
        .target(Target::Pipe(Box::new(queue)))
        .build();
    Ok((logger, handle))
}

/// fjall splits its cache by the number of CPUs, and warns for each table at each open if the parts are below 1 MB.
#[must_use]
pub fn is_cache_warning(record: &log::Record<'_>) -> bool {
    record.target() == "lsm_tree::tree"
        && (record.args().to_string()).starts_with("Cache shard capacity")
}

/// Standard output that returns `WouldBlock` instead of blocking, as the [`writer`] requires of its console.
struct Stdout {
    /// The terminal, reopened in non-blocking mode. Polling is not enough, because a terminal may block halfway through a
    /// write.
    terminal: Option<File>,
}

/// A pipe that polls as writable accepts this many bytes without blocking (`PIPE_BUF`).
const PIPE_BYTES: usize = 4096;

impl Stdout {
    fn new() -> Self {
        let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
        let reopened = || {
            let mut options = OpenOptions::new();
            options
                .write(true)
                .custom_flags(flags.bits() as i32)
                .open("/proc/self/fd/1")
        };
        Self {
            // a terminal that cannot be reopened, such as another user's, is treated like a pipe
            terminal: io::stdout()
                .is_terminal()
                .then(|| reopened().ok())
                .flatten(),
        }
    }
}

impl io::Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(terminal) = &mut self.terminal {
            return terminal.write(bytes);
        }
        let stdout = io::stdout();
        let mut polled = [PollFd::new(&stdout, PollFlags::OUT)];
        if rustix::event::poll(&mut polled, Some(&Timespec::default()))? == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(rustix::io::write(
            &stdout,
            &bytes[..bytes.len().min(PIPE_BYTES)],
        )?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line to stderr, bypassing the log. Unlike `eprintln!`, it does not panic if stderr is on a full disk.
pub fn write_stderr(text: &str) {
    write_stderr_at(log::Level::Error, text);
}

/// As [`write_stderr`], with the level that systemd's journal gives the line.
pub fn write_stderr_at(level: log::Level, text: &str) {
    let prefix = journal::is_behind(io::stderr()).then(|| journal::prefix(level));
    let _ = writeln!(io::stderr(), "{}corqtt: {text}", prefix.unwrap_or_default());
}

/// The panic payload for a fatal error that is not a bug. The thread must have logged the reason already.
#[derive(Debug)]
pub struct FatalError(pub String);

/// Installs a panic hook that logs the panic and flushes the log. For a `FatalError` payload, the hook only flushes the log
/// and exits with status 1.
pub fn log_panics(handle: &LogHandle) {
    let handle = handle.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        if let Some(FatalError(why)) = panic.payload().downcast_ref() {
            if !handle.flush(PANIC_FLUSH) {
                write_stderr(why);
            }
            std::process::exit(1);
        }
        let cause = panic.payload_as_str().unwrap_or("no message");
        let place = panic
            .location()
            .map(ToString::to_string)
            .unwrap_or_default();
        log::error!(
            thread = thread.name().unwrap_or("unnamed"),
            place = place.as_str(),
            cause = cause;
            "a thread panicked, which is a bug in this program"
        );
        if !handle.flush(PANIC_FLUSH) {
            write_stderr(&format!("a thread panicked at {place}: {cause}"));
        }
    }));
}
