// SPDX-License-Identifier: Apache-2.0
//! One process at a time has a store: a locked file in its directory that names the process, and says when that last lived.
//!
//! ```text
//!   process id | by the calendar (ms) | always, if each commit was synced before the next one     (a line each, of fixed length)
//! ```

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::fs::{FlockOperation, flock};

const FILE: &str = "LOCK";
const TEXT_BYTES: u64 = 39;

/// How often the process says that it lives. Nothing waits for the disk then: only a stop of the machine takes it back.
pub(super) const PULSE: Duration = Duration::from_secs(1);

/// What the last process has left there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Former {
    /// When it last lived (by the calendar, ms); 0: that is not known.
    pub(super) alive_at_ms: u64,
    /// Each of its commits was on the disk before the next one was written.
    pub(super) synced: bool,
}

impl Former {
    fn read(text: &str) -> Self {
        let mut lines = text.lines().skip(1);
        let alive_at_ms = lines.next().and_then(|line| line.trim().parse().ok());
        Self {
            alive_at_ms: alive_at_ms.unwrap_or(0),
            synced: lines.next().is_some_and(|line| line.trim() == "always"),
        }
    }
}

/// Held as long as it lives.
#[derive(Debug)]
pub(super) struct Lock {
    file: File,
    pub(super) former: Former,
}

impl Drop for Lock {
    fn drop(&mut self) {
        // closing is not enough while a child between fork and exec has a copy of the descriptor
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

impl Lock {
    /// # Errors
    /// If another process has it, which is named, or the file cannot be had.
    pub(super) fn take(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(FILE);
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(&path)
            .with_context(|| {
                format!(
                    "{} cannot be opened; give its directory to the user of this process, or name another --storage-path",
                    path.display()
                )
            })?;
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        let mut text = String::new();
        // what a power cut left of it is no text
        let _ = file.read_to_string(&mut text);
        match locked {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let holder = text.lines().next().map(str::trim);
                let holder = holder.filter(|holder| !holder.is_empty());
                bail!(
                    "{} is in use by process {}; stop it, or give this one another --storage-path",
                    directory.display(),
                    holder.unwrap_or("that is not known")
                );
            }
            Err(errno) => {
                return Err(errno).with_context(|| format!("{} cannot be locked", path.display()));
            }
        }
        let former = Former::read(&text);
        let lock = Self { file, former };
        lock.write(former)
            .and_then(|()| lock.file.set_len(TEXT_BYTES))
            .with_context(|| format!("{} cannot be written", path.display()))?;
        Ok(lock)
    }

    fn write(&self, now: Former) -> std::io::Result<()> {
        let sync = if now.synced { "always" } else { "later" };
        let (process, alive_at_ms) = (std::process::id(), now.alive_at_ms);
        let text = format!("{process:<10}\n{alive_at_ms:<20}\n{sync:<6}\n");
        self.file.write_all_at(text.as_bytes(), 0)
    }

    /// How this process commits, from now on.
    pub(super) fn begin(&self, synced: bool) -> std::io::Result<()> {
        self.write(Former {
            synced,
            ..self.former
        })?;
        self.file.sync_all()
    }

    /// It lives (by the calendar, ms).
    pub(super) fn says_alive(&self, synced: bool, alive_at_ms: u64) {
        // the next one says it, too
        let _ = self.write(Former {
            alive_at_ms,
            synced,
        });
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_next_process_knows_when_this_one_last_lived() {
        let directory = std::env::temp_dir().join(format!("corqtt-lock-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory");
        let take = || Lock::take(&directory);
        let take_free = || take().expect("it is free");
        let lock = take_free();
        assert_eq!(lock.former, Former::default());
        let refused = take().expect_err("it is held").to_string();
        let process = format!("by process {};", std::process::id());
        assert!(refused.contains(&process), "{refused}");
        lock.begin(true).expect("a file");
        lock.says_alive(true, 1234);
        // as a child has it between fork and exec
        let _copy = lock.file.try_clone().expect("a descriptor");
        drop(lock);
        let former = Former {
            alive_at_ms: 1234,
            synced: true,
        };
        // also if it was only looked at in between
        assert_eq!(take_free().former, former);
        assert_eq!(take_free().former, former);
        std::fs::write(directory.join(FILE), b"77\n\xFF").expect("a file");
        assert_eq!(take_free().former, Former::default());
        std::fs::remove_dir_all(&directory).expect("it is there");
    }
}
