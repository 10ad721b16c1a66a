// SPDX-License-Identifier: Apache-2.0
//! A write-ahead journal for the Raft log's newest entries. A commit of redb writes seven scattered pages; a record here
//! overwrites one, and changes no metadata.
//!
//! ```text
//!  file     records | stale bytes
//!  record   checksum of the rest u64 | body bytes u32 | body      (little endian)
//!  body     postcard of a list of (index, encoded entry)
//! ```
//!
//! Each commit of the database takes the journal's entries, and stores the next *salt*. The salt seeds the checksums, so earlier
//! records become void. The first one is random, so that no client can put a record into a will. Without a salt in the database
//! the file means nothing.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corqtt_port::integrity::{SyncMark, damaged, unreadable};
use corqtt_port::kernel;
use rustix::fs::{Advice, fadvise};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::full_disk::with_room;
use super::{JOURNAL_FILE, LOG_FILE};

/// The database has the format's version beside the salt.
pub(super) const VERSION: u8 = 1;
const FILE_BYTES: usize = 128 << 10;
const HEADER_BYTES: usize = 12;
/// Larger batches go straight to the database, where they would soon be written again.
const BODY_BYTES_MAX: usize = FILE_BYTES / 8;
const PAGE_BYTES: usize = 4096;

#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    file: File,
    /// The salt, and the end of the synced records.
    mark: SyncMark,
    salt: u64,
    end: usize,
}

impl Journal {
    /// Replaces the directory's journal, for which the database must have no salt. It is full until [`Self::rewind`].
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        remove(directory)?;
        let path = directory.join(JOURNAL_FILE);
        let file = File::create_new(&path)?;
        // page by page, or the kernel may cache the file in large folios, and write one back for each record
        for at in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            file.write_all_at(&[0; PAGE_BYTES], at as u64)?;
        }
        file.sync_all()?;
        let mark = SyncMark::open(directory);
        File::open(directory)?.sync_all()?;
        Ok(Self {
            path,
            file,
            mark,
            salt: kernel::random()?,
            end: FILE_BYTES,
        })
    }

    pub(super) const fn next_salt(&self) -> u64 {
        self.salt.wrapping_add(1)
    }

    /// Call this once the database has all records, and the next salt.
    pub(super) fn rewind(&mut self) {
        (self.salt, self.end) = (self.next_salt(), 0);
        self.mark.set([self.salt, 0]);
        // a mark that could not be written still promises the old records, so they must stay
        let [marked, _] = self.path.parent().map_or([0; 2], SyncMark::read);
        if ![0, self.salt].contains(&marked) {
            self.end = FILE_BYTES;
        }
    }

    pub(super) const fn has_room_for(&self, body_bytes: usize) -> bool {
        body_bytes <= BODY_BYTES_MAX && self.end + HEADER_BYTES + body_bytes <= FILE_BYTES
    }

    /// Writes and syncs a record that has room. A copy-on-write file system can still be full.
    pub(super) fn append(&mut self, body: &[u8], may_wait: impl Fn() -> bool) -> io::Result<()> {
        assert!(self.has_room_for(body.len()));
        let mut record = [&[0; 8][..], &(body.len() as u32).to_le_bytes(), body].concat();
        let checksum = xxh3_64_with_seed(&record[8..], self.salt);
        record[..8].copy_from_slice(&checksum.to_le_bytes());
        let write = || self.file.write_all_at(&record, self.end as u64);
        with_room(&self.path, may_wait, write)?;
        self.file.sync_data()?;
        self.end += record.len();
        self.mark.set([self.salt, self.end as u64]);
        Ok(())
    }
}

/// The body of the intact record that `bytes` begin with.
fn first_body(bytes: &[u8], salt: u64) -> Option<&[u8]> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let length = u32::from_le_bytes(*rest.first_chunk()?) as usize;
    (1..=BODY_BYTES_MAX).contains(&length).then_some(())?;
    let checked = rest.get(..4 + length)?;
    (xxh3_64_with_seed(checked, salt) == u64::from_le_bytes(*checksum)).then(|| &checked[4..])
}

fn lost_records(path: &Path) -> io::Error {
    damaged(path, "records that were synced are wrong or missing")
}

/// The bodies of the intact records, which must reach up to `synced`, and the bytes behind them.
fn read(path: &Path, salt: u64, synced: u64) -> io::Result<(Vec<Vec<u8>>, Vec<u8>)> {
    let mut bytes = vec![0; FILE_BYTES];
    File::open(path)
        .and_then(|file| {
            // read from the disk itself, without the large folios of a readahead
            for advice in [Advice::DontNeed, Advice::Random] {
                let _ = fadvise(&file, 0, None, advice);
            }
            file.read_exact_at(&mut bytes, 0)
        })
        .map_err(|error| unreadable(path, error))?;
    let (mut bodies, mut end) = (Vec::new(), 0);
    while let Some(body) = first_body(&bytes[end..], salt) {
        end += HEADER_BYTES + body.len();
        bodies.push(body.to_vec());
    }
    match (end as u64) < synced {
        true => Err(lost_records(path)),
        false => Ok((bodies, bytes.split_off(end))),
    }
}

/// The bodies that an earlier process has left, without a torn last one.
pub(super) fn recover(directory: &Path, salt: u64) -> io::Result<Vec<Vec<u8>>> {
    let (path, [marked, synced]) = (directory.join(JOURNAL_FILE), SyncMark::read(directory));
    let (bodies, rest) = read(&path, salt, if marked == salt { synced } else { 0 })?;
    // redb takes a damaged last commit for a torn one, and undoes it
    let is_mark_ahead = marked != 0 && (1..1 << 32).contains(&marked.wrapping_sub(salt));
    if is_mark_ahead || first_body(&rest, salt.wrapping_add(1)).is_some() {
        return Err(damaged(
            &directory.join(LOG_FILE),
            "it is older than its journal",
        ));
    }
    // a record is written only after the sync of the one before, so a power cut leaves no hole
    if (0..rest.len()).any(|at| first_body(&rest[at..], salt).is_some()) {
        return Err(lost_records(&path));
    }
    // a killed process may have left a record that only the page cache has
    File::open(&path)?.sync_data()?;
    if marked != salt {
        // `verify_open` would look for records that are overwritten
        SyncMark::remove(directory)?;
    }
    Ok(bodies)
}

/// Verifies the journal of a log that this process has open.
pub(super) fn verify_open(directory: &Path) -> io::Result<()> {
    let [salt, synced] = SyncMark::read(directory);
    match read(&directory.join(JOURNAL_FILE), salt, synced) {
        // the journal may be unused, or have been rewound meanwhile
        Err(error) if salt != 0 && SyncMark::read(directory)[0] == salt => Err(error),
        _ => Ok(()),
    }
}

/// Deletes a journal for which the database has no salt.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    SyncMark::remove(directory)?;
    match fs::remove_file(directory.join(JOURNAL_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Directory;

    const SALT: u64 = 7;
    const BODIES: [&[u8]; 3] = [b"one", b"two", b"six"];
    const RECORD_BYTES: usize = HEADER_BYTES + 3;

    fn filled() -> io::Result<(Directory, Journal)> {
        let directory = Directory::new();
        let mut journal = Journal::create(directory.path())?;
        journal.salt = SALT - 1;
        journal.rewind();
        for body in BODIES {
            journal.append(body, || false)?;
        }
        Ok((directory, journal))
    }

    fn flip(journal: &Journal, at: usize) -> io::Result<()> {
        let byte = fs::read(&journal.path)?[at] ^ 1 << (at % 8);
        journal.file.write_all_at(&[byte], at as u64)
    }

    fn is_damage<T>(outcome: io::Result<T>) -> bool {
        outcome.is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
    }

    #[test]
    fn records_from_before_a_rewind_are_void() -> io::Result<()> {
        let (directory, mut journal) = filled()?;
        assert_eq!(recover(directory.path(), SALT)?, BODIES);
        journal.rewind();
        journal.append(b"ten", || false)?;
        // as a power cut can leave the mark
        journal.mark.set([SALT, 3 * RECORD_BYTES as u64]);
        assert_eq!(recover(directory.path(), SALT + 1)?, [b"ten"]);
        verify_open(directory.path())
    }

    #[test]
    fn a_wrong_bit_is_damage_unless_its_record_may_be_torn() -> io::Result<()> {
        let (directory, journal) = filled()?;
        for at in 0..3 * RECORD_BYTES {
            flip(&journal, at)?;
            journal.mark.set([SALT, journal.end as u64]);
            assert!(is_damage(recover(directory.path(), SALT)));
            assert!(is_damage(verify_open(directory.path())));
            journal.mark.set([SALT, 0]);
            match recover(directory.path(), SALT) {
                torn if at >= 2 * RECORD_BYTES => assert_eq!(torn?, BODIES[..2]),
                hole => assert!(is_damage(hole)),
            }
            flip(&journal, at)?;
        }
        Ok(())
    }

    #[test]
    fn a_database_that_has_lost_a_commit_is_damaged() -> io::Result<()> {
        let (directory, mut journal) = filled()?;
        journal.mark.set([0, 0]);
        assert!(is_damage(recover(directory.path(), SALT - 1)));
        for _ in 0..2 {
            journal.rewind();
            assert!(is_damage(recover(directory.path(), SALT)));
        }
        Ok(())
    }

    #[test]
    fn a_short_or_missing_file_is_damage() -> io::Result<()> {
        let (directory, journal) = filled()?;
        journal.file.set_len(PAGE_BYTES as u64)?;
        assert!(is_damage(verify_open(directory.path())));
        remove(directory.path())?;
        assert!(is_damage(recover(directory.path(), SALT)));
        Ok(())
    }
}
