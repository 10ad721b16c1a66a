// SPDX-License-Identifier: Apache-2.0
//! A log file that is rotated by size. Rotated files get a timestamp, and are compressed and removed as the settings say.
//!
//! `corqtt.log` becomes `corqtt-2026-11-22T10-00-00.000.log`, and `….log.gz` when compressed. One background thread
//! compresses, so that logging never waits for it. An unfinished archive ends in `.gz.part`, and the next cleanup removes
//! it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use corqtt_settings::Rotation;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::clock::{self, Timestamp};

/// The mode of log files. They are not world-readable, because log lines name clients and users.
const MODE: u32 = 0o640;

const PARTIAL: &str = ".gz.part";

/// Buffered lines are written as soon as they reach this size.
const BUFFER_BYTES_MAX: usize = 1 << 20;

pub(super) struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    /// Bytes in the file.
    size: u64,
    /// Lines for the file that were not written yet.
    buffer: Vec<u8>,
    failed: Option<io::Error>,
    cleanup: Option<JoinHandle<()>>,
    /// A file was rotated, and no cleanup has started since.
    needs_cleanup: bool,
}

impl RotatingFile {
    pub(super) fn open(path: PathBuf, rotation: Rotation) -> io::Result<Self> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let (file, size) = open(&path)?;
        Ok(Self {
            path,
            rotation,
            file,
            size,
            buffer: Vec::new(),
            failed: None,
            cleanup: None,
            needs_cleanup: false,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Buffers a line. If the line would take a non-empty file beyond the size limit, the file is rotated first.
    pub(super) fn write_line(&mut self, line: &[u8]) {
        let held = self.size + self.buffer.len() as u64;
        if held > 0 && held + line.len() as u64 > self.rotation.size_bytes {
            self.write_buffer();
            if let Err(error) = self.rotate(clock::now()) {
                // keep writing to the same file: an oversized log is better than none
                self.failed = Some(error);
            }
        }
        self.buffer.extend_from_slice(line);
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            self.write_buffer();
        }
    }

    /// Writes the buffered lines, and returns whether there were any. An error may come from an earlier write or a rotation.
    pub(super) fn write(&mut self) -> io::Result<bool> {
        let any = !self.buffer.is_empty();
        self.write_buffer();
        self.failed.take().map_or(Ok(any), Err)
    }

    fn write_buffer(&mut self) {
        match self.file.write_all(&self.buffer) {
            Ok(()) => self.size += self.buffer.len() as u64,
            Err(error) => self.failed = Some(error),
        }
        self.buffer.clear();
    }

    /// Opens the path again, for tools such as logrotate that rename the file.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.write_buffer();
        (self.file, self.size) = open(&self.path)?;
        Ok(())
    }

    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        if !self.file.metadata()?.is_file() {
            // a device or a pipe cannot be rotated
            self.size = 0;
            return Ok(());
        }
        let mut timestamp = now;
        let mut backup = backup_path(&self.path, timestamp);
        // find a free name, in case of two rotations in one millisecond
        while backup.try_exists()? || with_ending(&backup, ".gz").try_exists()? {
            timestamp = timestamp.next_millisecond();
            backup = backup_path(&self.path, timestamp);
        }
        match fs::rename(&self.path, &backup) {
            // the file was moved away, or an earlier rotation could not open a new one
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        (self.file, self.size) = open(&self.path)?;
        self.needs_cleanup = true;
        if self.cleanup.as_ref().is_none_or(JoinHandle::is_finished) {
            self.start_cleanup(now);
        }
        Ok(())
    }

    fn start_cleanup(&mut self, now: Timestamp) {
        let (path, rotation) = (self.path.clone(), self.rotation.clone());
        let cleanup = std::thread::Builder::new()
            .name("log-tidy".to_owned())
            .spawn(move || clean_up(&path, &rotation, now));
        // if the thread cannot be started, the next rotation tries again
        self.cleanup = cleanup.ok();
        self.needs_cleanup = self.cleanup.is_none();
    }

    /// Writes the buffered lines, and waits until the rotated files are cleaned up.
    pub(super) fn finish(&mut self) {
        self.write_buffer();
        if let Some(cleanup) = self.cleanup.take() {
            let _ = cleanup.join();
        }
        if self.needs_cleanup {
            self.needs_cleanup = false;
            clean_up(&self.path, &self.rotation, clock::now());
        }
    }
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(MODE)
        .open(path)?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

/// The parts of a rotated file's name before and after the timestamp.
fn name_parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let ending = path
        .extension()
        .map(|extension| format!(".{}", extension.to_string_lossy()));
    (format!("{stem}-"), ending.unwrap_or_default())
}

fn backup_path(path: &Path, timestamp: Timestamp) -> PathBuf {
    let (start, ending) = name_parts(path);
    path.with_file_name(format!("{start}{}{ending}", timestamp.for_file_name()))
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

/// A rotated file. `timestamp` is the text from its name.
struct Backup {
    timestamp: String,
    path: PathBuf,
    is_compressed: bool,
}

/// Removes surplus and expired rotated files, and compresses the others if `log.compress` is set. The next cleanup retries
/// whatever fails.
fn clean_up(path: &Path, rotation: &Rotation, now: Timestamp) {
    let mut backups = backups(path);
    // newest first
    backups.sort_by(|a, b| b.timestamp.cmp(&a.timestamp));
    let oldest = rotation.age_max.map(|age| now.before(age).for_file_name());
    for (count, backup) in backups.iter().enumerate() {
        let too_many = rotation.backups_max.is_some_and(|max| count >= max);
        let too_old = oldest
            .as_ref()
            .is_some_and(|oldest| backup.timestamp < *oldest);
        if too_many || too_old {
            let _ = fs::remove_file(&backup.path);
        } else if rotation.compress && !backup.is_compressed && compress(&backup.path).is_err() {
            // the partial archive may have filled the disk
            let _ = fs::remove_file(with_ending(&backup.path, PARTIAL));
        }
    }
}

/// The rotated files of this log. Removes half-compressed ones.
fn backups(path: &Path) -> Vec<Backup> {
    let (start, ending) = name_parts(path);
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."));
    let Ok(entries) = fs::read_dir(folder) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(rest) = name.to_str().and_then(|name| name.strip_prefix(&start)) else {
            continue;
        };
        let (rest, is_partial) = strip(rest, PARTIAL);
        let (rest, is_compressed) = strip(rest, ".gz");
        let Some(timestamp) = rest
            .strip_suffix(&ending)
            .filter(|timestamp| is_timestamp(timestamp))
        else {
            continue;
        };
        if is_partial {
            let _ = fs::remove_file(entry.path());
        } else {
            found.push(Backup {
                timestamp: timestamp.to_owned(),
                path: entry.path(),
                is_compressed,
            });
        }
    }
    found
}

fn strip<'a>(name: &'a str, ending: &str) -> (&'a str, bool) {
    match name.strip_suffix(ending) {
        Some(rest) => (rest, true),
        None => (name, false),
    }
}

/// Whether `text` is a timestamp as rotation writes it. Other files in the directory must not be removed.
fn is_timestamp(text: &str) -> bool {
    const SHAPE: &[u8] = b"0000-00-00T00-00-00.000";
    text.len() == SHAPE.len()
        && text.bytes().zip(SHAPE).all(|(byte, shape)| match shape {
            b'0' => byte.is_ascii_digit(),
            shape => byte == *shape,
        })
}

/// Compresses a file to `NAME.gz`, and removes the original once the archive is synced.
fn compress(path: &Path) -> io::Result<()> {
    let partial = with_ending(path, PARTIAL);
    let target = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(MODE)
        .open(&partial)?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::rename(&partial, with_ending(path, ".gz"))?;
    fs::remove_file(path)
}
