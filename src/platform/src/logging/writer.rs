// SPDX-License-Identifier: Apache-2.0
//! The log's writer thread, and the bounded queue through which all other threads reach it.
//!
//! Logging never blocks. If the queue is full, the line is dropped and counted, and the writer logs the count.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use corqtt_settings::LogFormat;
use log::{Level, Record};

use super::clock;
use super::file::RotatingFile;
use super::{format, journal};

/// The queue's capacity in lines. Most lines have about a hundred bytes, and the longest a few tens of KiB.
pub(super) const LINES_MAX: usize = 4096;

/// The most lines that the writer collects before it writes them.
const BATCH_LINES: usize = 256;

/// How long shutdown waits for the writer. A console that nobody reads must not keep the process alive.
const SHUTDOWN: Duration = Duration::from_secs(3);

/// Once this many bytes are buffered for a blocked console, further lines for the console are dropped.
const CONSOLE_BYTES_MAX: usize = 1 << 20;

/// The interval between attempts to write to a blocked console.
const CONSOLE_RETRY: Duration = Duration::from_millis(50);

/// The name of the writer's thread.
const WRITER: &str = "log";

/// A message to the writer thread.
enum Entry {
    /// A formatted line. Dropped and counted when the queue is full.
    Line { level: Level, line: Vec<u8> },
    /// Wakes the writer. It may be dropped when the queue is full, because the writer is awake then.
    Wake,
    /// Asks for a reply once all earlier lines are written. While the queue is full, the sender retries until its deadline.
    Flush(SyncSender<()>),
    /// Like `Flush`, and then ends the writer.
    Stop(SyncSender<()>),
}

#[derive(Default)]
struct Shared {
    /// Lines dropped since the start because the queue was full, plus the lines that a blocked console lost, once reported.
    dropped: AtomicU64,
    reopen: AtomicBool,
}

/// Starts the writer thread. Returns the queue for the logger, and the handle for `main`.
pub(super) fn start(outputs: Outputs, lines_max: usize) -> io::Result<(Queue, LogHandle)> {
    let (sender, receiver) = sync_channel(lines_max);
    let shared = Arc::new(Shared::default());
    let writer = Writer {
        receiver,
        shared: Arc::clone(&shared),
        outputs,
        dropped_reported: 0,
        answers: Vec::new(),
    };
    std::thread::Builder::new()
        .name(WRITER.to_owned())
        .spawn(move || writer.run())?;
    let handle = LogHandle { sender, shared };
    Ok((Queue(handle.clone()), handle))
}

/// The logger's output. Each `write` must be exactly one line from [`write_framed`].
pub(super) struct Queue(LogHandle);

/// Frames a line for the queue: the level as one byte, then the text.
pub(super) fn write_framed(mut to: impl Write, level: Level, line: &str) -> io::Result<()> {
    to.write_all(&[level as u8])?;
    to.write_all(line.as_bytes())
}

impl Write for Queue {
    fn write(&mut self, framed: &[u8]) -> io::Result<usize> {
        if let Some((&level, line)) = framed.split_first() {
            let level = Level::iter()
                .find(|known| *known as u8 == level)
                .unwrap_or(Level::Error);
            let entry = Entry::Line {
                level,
                line: line.to_vec(),
            };
            if self.0.sender.try_send(entry).is_err() {
                self.0.shared.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(framed.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A handle to flush, reopen or stop the log.
#[derive(Clone)]
pub struct LogHandle {
    sender: SyncSender<Entry>,
    shared: Arc<Shared>,
}

impl LogHandle {
    /// Asks the writer to reopen the log files by name, for example after logrotate. Does not wait; the result is logged.
    pub fn reopen(&self) {
        self.shared.reopen.store(true, Ordering::Release);
        let _ = self.sender.try_send(Entry::Wake);
    }

    /// Lines that were dropped since the start, because the queue was full or the console was blocked. The console's lost
    /// lines count only once its buffer has room again.
    #[must_use]
    pub fn lines_dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }

    /// Waits up to `longest` for the writer to finish the lines that are queued, and returns whether it did. Dropped lines
    /// and failed writes do not change the result.
    #[must_use]
    pub fn flush(&self, longest: Duration) -> bool {
        self.wait_for_writer(Entry::Flush, longest)
    }

    /// Writes the remaining lines and stops the writer, waiting a few seconds at most. Later lines are discarded.
    pub fn shutdown(&self) {
        self.wait_for_writer(Entry::Stop, SHUTDOWN);
    }

    fn wait_for_writer(
        &self,
        entry: impl FnOnce(SyncSender<()>) -> Entry,
        longest: Duration,
    ) -> bool {
        if std::thread::current().name() == Some(WRITER) {
            return false;
        }
        let deadline = Instant::now() + longest;
        let (answer, answered) = sync_channel(1);
        let mut entry = entry(answer);
        loop {
            entry = match self.sender.try_send(entry) {
                Ok(()) => break,
                Err(TrySendError::Disconnected(_)) => return false,
                Err(TrySendError::Full(_)) if Instant::now() >= deadline => return false,
                Err(TrySendError::Full(entry)) => entry,
            };
            std::thread::park_timeout(Duration::from_millis(1));
        }
        answered
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .is_ok()
    }
}

/// The log levels that go to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Levels {
    All,
    BelowError,
    Errors,
}

impl Levels {
    fn includes(self, level: Level) -> bool {
        match self {
            Self::All => true,
            Self::BelowError => level > Level::Error,
            Self::Errors => level == Level::Error,
        }
    }
}

/// A log file, and the levels that go to it.
pub(super) struct LogFile {
    file: RotatingFile,
    levels: Levels,
    /// The last write failed. Only the first failure in a row is reported.
    is_failing: bool,
}

impl LogFile {
    pub(super) fn new(file: RotatingFile, levels: Levels) -> Self {
        Self {
            file,
            levels,
            is_failing: false,
        }
    }
}

/// The log's outputs: the console and the files.
pub(super) struct Outputs {
    /// Must return [`io::ErrorKind::WouldBlock`] instead of blocking, so that a stalled console does not delay the files.
    console: Option<Box<dyn Write + Send>>,
    pub(super) is_console_journal: bool,
    /// Lines for the console that were not written yet.
    buffer: Vec<u8>,
    /// Lines that the console lost because `buffer` was full, and that are not reported yet.
    console_lost: u64,
    files: Vec<LogFile>,
    format: LogFormat,
}

impl Outputs {
    pub(super) fn new(
        console: Option<Box<dyn Write + Send>>,
        files: Vec<LogFile>,
        format: LogFormat,
    ) -> Self {
        Self {
            console,
            is_console_journal: false,
            buffer: Vec::new(),
            console_lost: 0,
            files,
            format,
        }
    }

    fn write_line(&mut self, level: Level, line: &[u8]) {
        if self.console.is_some() {
            if self.buffer.len() < CONSOLE_BYTES_MAX {
                self.buffer_for_console(level, line);
            } else {
                self.console_lost += 1;
            }
        }
        for output in self
            .files
            .iter_mut()
            .filter(|output| output.levels.includes(level))
        {
            output.file.write_line(line);
        }
    }

    fn buffer_for_console(&mut self, level: Level, line: &[u8]) {
        if self.is_console_journal {
            self.buffer.extend(journal::prefix(level).bytes());
        }
        self.buffer.extend_from_slice(line);
    }

    /// Writes the buffered lines to all outputs, and reports files that have begun to fail.
    fn write(&mut self) {
        let mut errors = Vec::new();
        for output in &mut self.files {
            match output.file.write() {
                Ok(true) => output.is_failing = false,
                // an empty write succeeds even on a full disk, so it does not end a failure
                Ok(false) => {}
                Err(error) if !output.is_failing => {
                    output.is_failing = true;
                    errors.push(format!(
                        "cannot write the log file {}: {error}",
                        output.file.path().display()
                    ));
                }
                Err(_) => {}
            }
        }
        for error in errors {
            if self.console.is_some() {
                let line = self.own_line(Level::Error, &error);
                self.buffer_for_console(Level::Error, line.as_bytes());
            } else {
                super::write_stderr(&error);
            }
        }
        self.write_console();
    }

    fn write_console(&mut self) {
        let Some(console) = &mut self.console else {
            return;
        };
        let mut written = 0;
        while written < self.buffer.len() {
            match console.write(&self.buffer[written..]) {
                Ok(bytes) if bytes > 0 => written += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // the console is gone, and there is nowhere to report that: discard the lines
                Ok(_) | Err(_) => written = self.buffer.len(),
            }
        }
        self.buffer.drain(..written);
    }

    fn console_is_behind(&self) -> bool {
        !self.buffer.is_empty() || self.console_lost > 0
    }

    /// Once the console's buffer has room, adds a line about the console's lost lines and returns their number. Otherwise 0.
    fn take_console_lost(&mut self) -> u64 {
        if self.console_lost == 0 || self.buffer.len() >= CONSOLE_BYTES_MAX {
            return 0;
        }
        let console_lost = std::mem::take(&mut self.console_lost);
        let message =
            format!("{console_lost} log lines are missing here, because nobody read this console");
        let line = self.own_line(Level::Warn, &message);
        self.buffer_for_console(Level::Warn, line.as_bytes());
        console_lost
    }

    /// Formats a message of the writer itself, which does not pass through the queue.
    fn own_line(&self, level: Level, message: &str) -> String {
        let args = format_args!("{message}");
        let record = Record::builder().level(level).args(args).build();
        format::line(self.format, clock::now(), &record)
    }

    fn log_own(&mut self, level: Level, message: &str) {
        let line = self.own_line(level, message);
        self.write_line(level, line.as_bytes());
    }

    fn reopen(&mut self) {
        let mut errors = Vec::new();
        for output in &mut self.files {
            if let Err(error) = output.file.reopen() {
                errors.push(format!(
                    "cannot reopen the log file {}, it stays as it is: {error}",
                    output.file.path().display()
                ));
            }
        }
        if errors.is_empty() && !self.files.is_empty() && log::max_level() >= Level::Info {
            self.log_own(Level::Info, "log files reopened (SIGHUP)");
        }
        for error in errors {
            self.log_own(Level::Error, &error);
        }
    }

    fn finish(&mut self) {
        for output in &mut self.files {
            output.file.finish();
        }
    }
}

/// The state of the writer thread.
struct Writer {
    receiver: Receiver<Entry>,
    shared: Arc<Shared>,
    outputs: Outputs,
    /// How many of the dropped lines the log has already reported.
    dropped_reported: u64,
    /// The callers of `flush` and `shutdown` that wait for a reply.
    answers: Vec<SyncSender<()>>,
}

impl Writer {
    fn run(mut self) {
        while let Some(first) = self.next() {
            let mut stop = false;
            let mut entry = Some(first);
            let mut lines = 0;
            while let Some(next) = entry {
                match next {
                    Entry::Line { level, line } => {
                        self.outputs.write_line(level, &line);
                        lines += 1;
                    }
                    Entry::Wake => {}
                    Entry::Flush(answer) => self.answers.push(answer),
                    Entry::Stop(answer) => {
                        self.answers.push(answer);
                        stop = true;
                    }
                }
                let more = !stop && lines < BATCH_LINES;
                entry = more.then(|| self.receiver.try_recv().ok()).flatten();
            }
            self.report_dropped();
            self.outputs.write();
            if self.shared.reopen.swap(false, Ordering::AcqRel) {
                self.outputs.reopen();
                self.outputs.write();
            }
            if stop {
                self.outputs.finish();
                let deadline = Instant::now() + SHUTDOWN;
                while self.outputs.console_is_behind() && Instant::now() < deadline {
                    std::thread::park_timeout(CONSOLE_RETRY);
                    self.report_dropped();
                    self.outputs.write_console();
                }
            }
            if stop || !self.outputs.console_is_behind() {
                for answer in self.answers.drain(..) {
                    let _ = answer.try_send(());
                }
            }
            if stop {
                return;
            }
        }
    }

    /// Waits for the next entry. While the console is behind, a timeout yields `Wake` for a retry. `None`: all senders are
    /// gone.
    fn next(&self) -> Option<Entry> {
        if !self.outputs.console_is_behind() {
            return self.receiver.recv().ok();
        }
        match self.receiver.recv_timeout(CONSOLE_RETRY) {
            Ok(entry) => Some(entry),
            Err(RecvTimeoutError::Timeout) => Some(Entry::Wake),
            Err(RecvTimeoutError::Disconnected) => None,
        }
    }

    fn report_dropped(&mut self) {
        let console_lost = self.outputs.take_console_lost();
        let total = self
            .shared
            .dropped
            .fetch_add(console_lost, Ordering::Relaxed);
        let dropped = total - self.dropped_reported;
        self.dropped_reported = total + console_lost;
        if dropped > 0 {
            let message = format!(
                "{dropped} log lines were dropped, because the log could not be written fast enough"
            );
            self.outputs.log_own(Level::Warn, &message);
        }
    }
}
