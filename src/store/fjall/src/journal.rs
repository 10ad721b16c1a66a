// SPDX-License-Identifier: Apache-2.0
//! Reads fjall's journals, to tell the torn end that a power cut leaves from damage.
//!
//! fjall drops a batch whose structure is torn, but refuses to open a journal with a well-formed batch whose checksum
//! is wrong. An unsynced batch can look like that, because any of its sectors may be missing, even in the middle of a
//! value. Synced batches precede unsynced ones, so nothing from the first bad batch on was durable, and all of it is
//! cut off.
//!
//! It is damage instead if the [`SyncMark`] says that the bad batch was synced, or if every commit was synced before the next was
//! written and a good batch follows. The mark has the newest journal's number, and the lowest number that a later batch can have.
//!
//! ```text
//!   batch = 1, items u32, number u64 | items | 3, checksum of the items u64, MAGIC
//!   item  = 2, kind u8, compression u8, keyspace u64, key bytes u16, value bytes u32, bytes here u32, key, value
//!         | 4, keyspace u64                                          (integers are little endian)
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use corqtt_port::files::files;
use corqtt_port::integrity::{BitMender, Scan, SyncMark, damaged, unreadable};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

use super::names::numbered;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
/// How many bytes of a journal are read at a time, or more after a batch that is larger or torn. A whole journal, often
/// 64 MiB or more, would strain a small `memory-max`.
const READ_BYTES: usize = 1 << 20;
/// What an item takes beside its key and value.
pub const ITEM_BYTES: usize = 21;
/// The journals may take this part of the disk's free space, and at least so much.
const FREE_PART: u64 = 4;
const LONG_BYTES_MIN: u64 = 2 << 20;
pub(super) const MAGIC: &[u8] = b"FJL\x03";

/// An intact batch.
pub(super) struct Batch<'a> {
    pub(super) number: u64,
    items: &'a [u8],
}

/// A keyspace's id, a key, and a value or `None` for a removal.
type Item<'a> = (u64, &'a [u8], Option<&'a [u8]>);

impl<'a> Batch<'a> {
    pub(super) fn items(mut self) -> impl Iterator<Item = Item<'a>> {
        std::iter::from_fn(move || take_item(&mut self.items)).flatten()
    }
}

/// How far a journal is intact.
struct Intact {
    bytes: u64,
    /// One more than the last batch's number; 0 without a batch.
    next_number: u64,
    /// What was written behind that.
    rest: Vec<u8>,
}

pub fn all(database: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    numbered(database, ".jnl")
}

/// Whether the journals take too much of a small disk, which still has room to flush the memtables. While the disk `lacks_room`,
/// all but the shortest do.
pub fn is_too_long(database: &Path, unflushed_bytes: u64, lacks_room: bool) -> bool {
    let journals = all(database).unwrap_or_default();
    // a new journal is sparse
    let bytes = |(_, path): &(u64, PathBuf)| path.metadata().map_or(0, |file| file.blocks() * 512);
    let bytes: u64 = journals.iter().map(bytes).sum();
    let is_scarce = |free| free >= unflushed_bytes && (lacks_room || free < bytes * FREE_PART);
    bytes >= LONG_BYTES_MIN && files().free_bytes(database).is_some_and(is_scarce)
}

/// Replaces the journals of a closed database, whose rows are all in table files, with an empty one. Returns the deleted files,
/// whose room is free once they are closed.
pub fn begin_anew(database: &Path) -> io::Result<Vec<File>> {
    let journals = all(database)?;
    let number = journals.last().map_or(0, |(newest, _)| newest + 1);
    File::create(database.join(format!("{number}.jnl")))?.sync_all()?;
    File::open(database)?.sync_all()?;
    // oldest first: without the newer ones, an old journal could bring back deleted rows
    let mut deleted = Vec::new();
    for (_, path) in journals {
        deleted.extend(File::open(&path).ok());
        std::fs::remove_file(path)?;
        File::open(database)?.sync_all()?;
    }
    Ok(deleted)
}

/// Cuts the torn end off the newest journal, and tries to save that end in a file beside it. `synced` says that the
/// previous process synced each commit before it wrote the next one. Returns the mark for what is left.
///
/// # Errors
/// On an I/O error, or when a journal has damage that a crash cannot explain.
pub fn recover(database: &Path, synced: bool) -> io::Result<[u64; 2]> {
    let (mark, mut journals) = (SyncMark::read(database), all(database)?);
    let (number, path) = newest(database, journals.pop(), mark)?;
    let read_all = |path: &Path| {
        let intact = File::open(path).and_then(|file| read(&file, &mut Scan::default(), |_| ()));
        intact.map_err(|error| unreadable(path, error))
    };
    for (sealed, path) in &journals {
        let intact = read_all(path)?;
        ensure_synced_part(path, *sealed, &intact, mark)?;
        if !intact.rest.is_empty() {
            return Err(bad_batch(path, &intact));
        }
    }
    let intact = read_all(&path)?;
    ensure_synced_part(&path, number, &intact, mark)?;
    let torn = intact.rest.as_slice();
    if synced && next_batch(torn).is_some() {
        return Err(bad_batch(&path, &intact));
    }
    if !torn.is_empty() {
        let copy = path.with_extension("torn");
        log::warn!(path:% = path.display(), bytes = torn.len(), copy:% = copy.display(); "the journal ends in the middle of a commit, which was never durable: it is cut off");
        if let Err(error) = std::fs::write(&copy, torn) {
            // a full disk may be the reason why the journal is torn
            log::warn!(copy:% = copy.display(), error:% = error; "cannot save a copy of the journal's torn end");
            drop(std::fs::remove_file(&copy));
        }
        let file = OpenOptions::new().write(true).open(&path)?;
        file.set_len(intact.bytes)?;
        file.sync_all()?;
        File::open(database)?.sync_all()?;
    }
    Ok([number, intact.next_number])
}

/// Reads what is synced of the newest journal, while the database may be open. An older one is about to be deleted.
pub(super) fn verify(database: &Path, scan: &mut Scan) -> io::Result<()> {
    let mark = SyncMark::read(database);
    let (number, path) = newest(database, all(database)?.pop(), mark)?;
    let intact = File::open(&path).and_then(|file| {
        scan.evict(&file, 0, 0);
        read(&file, scan, |_| ())
    });
    match intact {
        Err(_) if all(database)?.pop().is_some_and(|(last, _)| last > number) => Ok(()),
        // the engine has cut off a commit that failed
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(unreadable(&path, error)),
        Ok(intact) => ensure_synced_part(&path, number, &intact, mark),
    }
}

fn newest(
    database: &Path,
    found: Option<(u64, PathBuf)>,
    [marked, _]: [u64; 2],
) -> io::Result<(u64, PathBuf)> {
    let missing = || damaged(&database.join(format!("{marked}.jnl")), "it is missing");
    let found = found.filter(|(last, _)| *last >= marked);
    found.ok_or_else(missing)
}

fn ensure_synced_part(path: &Path, number: u64, intact: &Intact, mark: [u64; 2]) -> io::Result<()> {
    // only the newest journal must reach the mark: fjall may have begun another before the marked batch
    let is_newest = !path.with_file_name(format!("{}.jnl", number + 1)).exists();
    match number == mark[0] && is_newest && intact.next_number < mark[1] {
        true => Err(bad_batch(path, intact)),
        false => Ok(()),
    }
}

fn bad_batch(path: &Path, intact: &Intact) -> io::Error {
    let how = format!(
        "commits that were synced are wrong or missing at byte {}",
        intact.bytes
    );
    damaged(path, &how)
}

/// Calls `each` with every batch that is intact or has one wrong bit. Returns whether those are all.
pub(super) fn salvage(
    database: &Path,
    mender: &mut BitMender,
    mut each: impl FnMut(Batch<'_>),
) -> io::Result<bool> {
    let (journals, mark) = (all(database)?, SyncMark::read(database));
    let (mut is_whole, mut reached) = (!journals.is_empty(), [0; 2]);
    for (number, path) in journals {
        let Ok(mut intact) = read(&File::open(&path)?, &mut Scan::default(), &mut each) else {
            is_whole = false;
            continue;
        };
        let mut rest = &mut intact.rest[..];
        while !rest.is_empty() {
            // the bytes of a batch, or those up to the next intact one
            let bytes = split_batch(rest).map(|(_, behind)| rest.len() - behind.len());
            let bytes = bytes.or_else(|| next_batch(rest)).unwrap_or(rest.len());
            let next = rest.split_off_mut(..bytes).unwrap_or_default();
            mender.mend(next, |bytes| split_batch(bytes).is_some());
            match split_batch(next) {
                Some((mut batch, _)) => {
                    // with a number that is too low, older rows would win
                    batch.number = batch.number.max(intact.next_number);
                    intact.next_number = batch.number.saturating_add(1);
                    each(batch);
                }
                None => is_whole = false,
            }
        }
        reached = [number, intact.next_number];
    }
    Ok(is_whole && reached >= mark)
}

/// Calls `each` with the intact batches at the beginning of a journal. No checksum covers a batch's number, so it has to rise.
fn read(journal: &File, scan: &mut Scan, mut each: impl FnMut(Batch<'_>)) -> io::Result<Intact> {
    let end = written_bytes(journal)?;
    let (mut bytes, mut next_number, mut rest) = (0, 0, Vec::new());
    loop {
        let (known, offset) = (rest.len(), bytes + rest.len() as u64);
        // doubling keeps a large batch from being parsed over and over
        let more = (end - offset).min(READ_BYTES.max(known) as u64) as usize;
        if more == 0 {
            return Ok(Intact {
                bytes,
                next_number,
                rest,
            });
        }
        rest.resize(known + more, 0);
        journal.read_exact_at(&mut rest[known..], offset)?;
        scan.count(more)?;
        let mut left = &rest[..];
        while let Some((batch, behind)) =
            split_batch(left).filter(|(next, _)| next.number >= next_number)
        {
            (next_number, left) = (batch.number.saturating_add(1), behind);
            each(batch);
        }
        let taken = rest.len() - left.len();
        rest.drain(..taken);
        bytes += taken as u64;
    }
}

/// The journal's length without its preallocated trailing zeros.
fn written_bytes(journal: &File) -> io::Result<u64> {
    let mut end = journal.metadata()?.len();
    let mut buffer = vec![0; READ_BYTES];
    while end > 0 {
        let start = end.saturating_sub(READ_BYTES as u64);
        // most of those zeros are a hole, which need not be read
        if seek(journal, SeekFrom::Data(start)) != Err(Errno::NXIO) {
            let part = &mut buffer[..(end - start) as usize];
            journal.read_exact_at(part, start)?;
            if let Some(last) = part.iter().rposition(|byte| *byte != 0) {
                return Ok(start + last as u64 + 1);
            }
        }
        end = start;
    }
    Ok(0)
}

/// Where the first intact batch behind an end marker begins.
fn next_batch(bytes: &[u8]) -> Option<usize> {
    let windows = bytes.windows(MAGIC.len()).zip(MAGIC.len()..);
    let mut ends = windows.filter_map(|(found, end)| (found == MAGIC).then_some(end));
    ends.find(|end| split_batch(&bytes[*end..]).is_some())
}

/// The first batch and the bytes after it; `None` unless `bytes` begins with an intact batch.
fn split_batch(bytes: &[u8]) -> Option<(Batch<'_>, &[u8])> {
    let (head, mut left) = bytes.split_at_checked(13)?;
    let count = u32::from_le_bytes(head[1..5].try_into().ok()?);
    let number = u64::from_le_bytes(head[5..].try_into().ok()?);
    if head[0] != START {
        return None;
    }
    let all = left;
    for _ in 0..count {
        take_item(&mut left)?;
    }
    let items = &all[..all.len() - left.len()];
    let (end, left) = left.split_at_checked(9 + MAGIC.len())?;
    let checksum = u64::from_le_bytes(end[1..9].try_into().ok()?);
    let is_intact = end[0] == END && end[9..] == *MAGIC && checksum == xxh3_64(items);
    is_intact.then_some((Batch { number, items }, left))
}

/// The inner `None` stands for an item without a row.
fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<Option<Item<'a>>> {
    match *bytes.first()? {
        ITEM => {
            let head = bytes.split_off(..ITEM_BYTES)?;
            let keyspace = u64::from_le_bytes(head[3..11].try_into().ok()?);
            let key_bytes = u16::from_le_bytes(head[11..13].try_into().ok()?);
            let value_bytes = u32::from_le_bytes(head[17..21].try_into().ok()?);
            let key = bytes.split_off(..usize::from(key_bytes))?;
            let value = bytes.split_off(..usize::try_from(value_bytes).ok()?)?;
            Some(Some((keyspace, key, (head[1] == 0).then_some(value))))
        }
        CLEAR => bytes.split_off(..9).map(|_| None),
        _ => None,
    }
}
