// SPDX-License-Identifier: Apache-2.0
//! The files of a replica's log: numbered segments of checksummed records, which are only appended to.
//!
//! ```text
//!  segment   MAGIC | records | in the last segment, zeros up to the end of a block
//!  record    checksum of the next three fields and the head u64 | head bytes u32 | body bytes u32 | body's checksum u64 | head | body
//! ```
//!
//! Integers are little endian. Disk space is allocated before it is written, because openraft takes a failed write as fatal.
//! A [`SyncMark`] has the position up to which the records are synced. A bad record below it is damage, and no torn end.

use std::collections::VecDeque;
use std::io;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corqtt_port::files::{File, Open, files};
use corqtt_port::integrity::{self, Scan, SyncMark, unreadable};
use corqtt_port::simulation::{reached, scaled};
use xxhash_rust::xxh3::xxh3_64;

/// The last byte is the format's version.
const MAGIC: &[u8; 8] = b"corqlog\x01";
const HEADER_BYTES: usize = 24;
/// A longer head is damage.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// A segment of this size is followed by a new one.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 16 << 20 };
/// Space that is allocated ahead if the disk has it, so that deletions can be logged once it is full.
const RESERVE_BYTES: u64 = SEGMENT_BYTES / 8;
/// At rest, a segment of this size is followed by a new one.
const RESTING_BYTES: u64 = RESERVE_BYTES / 4;
/// Space that always stays for votes and membership changes.
const SLACK_BYTES: u64 = 64 << 10;
/// A body up to this size is written together with its head.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// Such a record is followed by zeros up to the end of its block. The next ones then leave the file's size alone, so that their
/// syncs write no metadata.
const BLOCK_BYTES: u64 = if cfg!(test) { 64 } else { 4 << 10 };

/// Where a body lies. Positions count from the log's creation, and a segment is named after its first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) position: u64,
    pub(super) bytes: u32,
    pub(super) checksum: u64,
}

/// A segment, and a body in it.
#[derive(Debug)]
pub(super) struct Located {
    path: PathBuf,
    start: u64,
    extent: Extent,
}

/// Reads bodies and verifies their checksums.
pub(super) fn read(bodies: &[Located]) -> io::Result<Vec<Bytes>> {
    let mut read = Vec::with_capacity(bodies.len());
    for run in bodies.chunk_by(|one, next| one.start == next.start) {
        let (first, last) = (&run[0], run[run.len() - 1].extent);
        let from = first.extent.position;
        let mut bytes = vec![0; (last.position - from) as usize + last.bytes as usize];
        files()
            .open(&first.path, Open::Read)
            .and_then(|file| file.read_exact_at(&mut bytes, from - first.start))
            .map_err(|error| unreadable(&first.path, error))?;
        let bytes = Bytes::from(bytes);
        for Located { extent, path, .. } in run {
            let at = (extent.position - from) as usize;
            let body = bytes.slice(at..at + extent.bytes as usize);
            if xxh3_64(&body) != extent.checksum {
                return Err(damaged(path));
            }
            read.push(body);
        }
    }
    Ok(read)
}

pub(super) fn damaged(path: &Path) -> io::Error {
    reached("a log is damaged");
    integrity::damaged(path, "records that were synced are wrong or missing")
}

/// What opening a log finds.
pub(super) enum Found<'a> {
    /// A record's head, and its body.
    Record(&'a [u8], Extent),
    /// The head of an intact record behind a bad one. A power cut can leave that only if both were written for one sync.
    BehindHole(&'a [u8]),
}

#[derive(Debug)]
pub(super) struct Segments {
    directory: PathBuf,
    /// The first position of each segment but the last.
    sealed: VecDeque<u64>,
    last: Tail,
    mark: SyncMark,
    /// Room in the last segment was reserved for a body that has not come yet.
    is_promised: bool,
}

/// The segment that is appended to.
#[derive(Debug)]
struct Tail {
    file: Box<dyn File>,
    start: u64,
    bytes: u64,
    allocated: u64,
    /// What a power cut would leave.
    synced: u64,
}

impl Tail {
    const fn new(file: Box<dyn File>, start: u64, bytes: u64) -> Self {
        Self {
            file,
            start,
            bytes,
            allocated: bytes,
            synced: bytes,
        }
    }

    /// Creates the segment after `previous`, with `head` in its first record. A crash leaves all of it or none.
    fn create(directory: &Path, previous: Option<&mut Self>, head: &[u8]) -> io::Result<Self> {
        let start = previous.as_deref().map_or(0, Self::end);
        let draft = directory.join("new");
        let mut tail = Self::new(
            files().open(&draft, Open::Truncate)?,
            start,
            MAGIC.len() as u64,
        );
        tail.allocate(scaled(RESERVE_BYTES) + SLACK_BYTES)?;
        tail.file.write_all_at(MAGIC, 0)?;
        tail.append(head, &[])?;
        tail.sync()?;
        previous.map_or(Ok(()), Self::trim)?;
        files().rename(&draft, &path_of(directory, start))?;
        Ok(tail)
    }

    const fn end(&self) -> u64 {
        self.start + self.bytes
    }

    /// Cuts the zeros and the reserve off. Zeros at the end of any segment but the last are damage.
    fn trim(&mut self) -> io::Result<()> {
        self.file.set_len(self.bytes)?;
        self.allocated = self.bytes;
        self.sync()
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        if self.bytes + bytes > self.allocated {
            match self.file.allocate(self.bytes, bytes, true) {
                Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
                _ => self.allocated = self.bytes + bytes,
            }
        }
        Ok(())
    }

    fn append(&mut self, head: &[u8], body: &[u8]) -> io::Result<Extent> {
        let body_at = self.bytes + (HEADER_BYTES + head.len()) as u64;
        let extent = Extent {
            position: self.start + body_at,
            bytes: u32::try_from(body.len()).map_err(io::Error::other)?,
            checksum: xxh3_64(body),
        };
        debug_assert!(
            body.is_empty() || body_at + body.len() as u64 <= self.allocated,
            "rule 6: rows get their room before Raft sees them"
        );
        let mut record = vec![0; 8];
        record.extend((head.len() as u32).to_le_bytes());
        record.extend(extent.bytes.to_le_bytes());
        record.extend(extent.checksum.to_le_bytes());
        record.extend(head);
        let checksum = xxh3_64(&record[8..]);
        record[..8].copy_from_slice(&checksum.to_le_bytes());
        let end = body_at + body.len() as u64;
        if body.len() <= COPIED_BYTES_MAX {
            record.extend(body);
            let padded = end.next_multiple_of(scaled(BLOCK_BYTES));
            record.resize((padded - self.bytes) as usize, 0);
        } else {
            self.file.write_all_at(body, body_at)?;
        }
        self.file.write_all_at(&record, self.bytes)?;
        self.bytes = end;
        Ok(extent)
    }

    fn sync(&mut self) -> io::Result<()> {
        if !cfg!(test) {
            self.file.sync()?;
        }
        self.synced = self.bytes;
        Ok(())
    }
}

/// In unit tests, closing a segment is a power cut.
#[cfg(test)]
impl Drop for Tail {
    fn drop(&mut self) {
        if self.synced < self.bytes {
            self.file.set_len(self.synced).expect("a segment");
        }
    }
}

fn path_of(directory: &Path, start: u64) -> PathBuf {
    directory.join(format!("{start:016x}"))
}

/// The head and body of the record at `at` in a segment of `length` bytes; `None` if no intact record begins there.
fn record_at(
    file: &dyn File,
    start: u64,
    at: u64,
    length: u64,
) -> io::Result<Option<(Vec<u8>, Extent)>> {
    let mut record = vec![0; HEADER_BYTES];
    if at + HEADER_BYTES as u64 > length {
        return Ok(None);
    }
    file.read_exact_at(&mut record, at)?;
    let words = record.as_chunks().0;
    let [expected, sizes, checksum] = [0, 1, 2].map(|word| u64::from_le_bytes(words[word]));
    let (head_bytes, bytes) = (sizes as u32 as usize, (sizes >> 32) as u32);
    let body_at = at + (HEADER_BYTES + head_bytes) as u64;
    if head_bytes > HEAD_BYTES_MAX || body_at + u64::from(bytes) > length {
        return Ok(None);
    }
    record.resize(HEADER_BYTES + head_bytes, 0);
    file.read_exact_at(&mut record[HEADER_BYTES..], at + HEADER_BYTES as u64)?;
    let extent = Extent {
        position: start + body_at,
        bytes,
        checksum,
    };
    Ok((xxh3_64(&record[8..]) == expected).then(|| (record.split_off(HEADER_BYTES), extent)))
}

/// Calls `each` with the intact records at the beginning of a segment of `length` bytes, and returns their end.
fn read_segment(
    file: &dyn File,
    (start, length): (u64, u64),
    verifies_bodies: bool,
    mut each: impl FnMut(&[u8], Extent) -> io::Result<()>,
) -> io::Result<u64> {
    let mut magic = [0; MAGIC.len()];
    if length < MAGIC.len() as u64 || file.read_exact_at(&mut magic, 0).map(|()| magic)? != *MAGIC {
        return Ok(0);
    }
    let (mut at, mut body) = (MAGIC.len() as u64, Vec::new());
    while let Some((head, extent)) = record_at(file, start, at, length)? {
        if verifies_bodies {
            body.resize(extent.bytes as usize, 0);
            file.read_exact_at(&mut body, extent.position - start)?;
            if xxh3_64(&body) != extent.checksum {
                break;
            }
        }
        each(&head, extent)?;
        at = extent.position - start + u64::from(extent.bytes);
    }
    Ok(at)
}

/// Whether a segment of `length` bytes has nothing after `end` but the zeros that fill a block.
fn is_padding(file: &dyn File, end: u64, length: u64) -> io::Result<bool> {
    if length - end >= BLOCK_BYTES {
        return Ok(false);
    }
    let mut rest = vec![0; (length - end) as usize];
    file.read_exact_at(&mut rest, end)?;
    Ok(rest.iter().all(|byte| *byte == 0))
}

/// Calls `each` with the intact heads behind the bad record at `at`.
fn search_behind(
    file: &dyn File,
    (mut at, length): (u64, u64),
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (first, mut rest) = (at, vec![0; (length - at) as usize]);
    file.read_exact_at(&mut rest, at)?;
    while at + (HEADER_BYTES as u64) < length {
        // most places fail this test of the head's size, which saves their read
        let is_possible =
            matches!(rest[(at - first) as usize..][8..12], [low, high, 0, 0] if low | high != 0);
        match is_possible
            .then(|| record_at(file, 0, at, length))
            .transpose()?
            .flatten()
        {
            Some((head, extent)) => {
                (at > first).then(|| each(&head)).transpose()?;
                at = extent.position + u64::from(extent.bytes);
            }
            None => at += 1,
        }
    }
    Ok(())
}

/// A segment, its first position, and the position up to which it must have records.
pub(super) struct Segment(PathBuf, u64, u64);

impl Segment {
    pub(super) const fn start(&self) -> u64 {
        self.1
    }

    pub(super) fn verify(&self, scan: &mut Scan) -> io::Result<()> {
        let Self(path, start, least) = self;
        let mut read = || {
            let file = files().open(path, Open::Read)?;
            scan.evict(&*file, 0, 0);
            // the zeros behind the synced records may be cut off meanwhile
            let length = file.bytes()?.min(least - start);
            let end = read_segment(&*file, (*start, length), true, |head, extent| {
                scan.count(HEADER_BYTES + head.len() + extent.bytes as usize)
            });
            scan.evict(&*file, 0, 0);
            end
        };
        let end = start + read().map_err(|error| unreadable(path, error))?;
        (end >= *least).then_some(()).ok_or_else(|| damaged(path))
    }
}

impl Segments {
    /// Creates the directory and the first segment.
    pub(super) fn create(directory: &Path, head: &[u8]) -> io::Result<Self> {
        files().create_dir(directory)?;
        let last = Tail::create(directory, None, head)?;
        files().sync_directory(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            sealed: VecDeque::new(),
            last,
            mark: SyncMark::open(directory),
            is_promised: false,
        })
    }

    /// Calls `each` with every record, and cuts a torn end off. Only the last segment's bodies are read.
    pub(super) fn open(
        directory: &Path,
        mut each: impl FnMut(Found<'_>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut starts = Vec::new();
        for name in files()
            .list(directory)
            .map_err(|error| unreadable(directory, error))?
        {
            starts.extend(u64::from_str_radix(&name.to_string_lossy(), 16));
        }
        starts.sort_unstable();
        let [synced, _] = SyncMark::read(directory);
        let mut last = None;
        for (at, &start) in starts.iter().enumerate() {
            let (path, next) = (path_of(directory, start), starts.get(at + 1));
            let file = files().open(&path, Open::Write)?;
            let length = file.bytes()?;
            let found = |head: &[u8], extent| each(Found::Record(head, extent));
            let end = read_segment(&*file, (start, length), next.is_none(), found)
                .map_err(|error| unreadable(&path, error))?;
            let is_short = next.map_or(start + end < synced, |_| end < length);
            if end <= MAGIC.len() as u64 || is_short {
                return Err(damaged(&path));
            } else if !is_padding(&*file, end, length)? {
                search_behind(&*file, (end, length), |head| each(Found::BehindHole(head)))?;
                reached("a torn end of a log is cut off");
                log::info!(path:% = path.display(), bytes = length - end; "a log ends in the middle of a write, which was never durable: it is cut off");
                file.set_len(end)?;
            }
            last = Some(Tail::new(file, start, end));
        }
        starts.pop();
        let mut segments = Self {
            directory: directory.to_owned(),
            sealed: starts.into(),
            last: last.ok_or_else(|| damaged(directory))?,
            mark: SyncMark::open(directory),
            is_promised: false,
        };
        files().sync_directory(directory)?;
        // a killed process may have left records that only the page cache has
        segments.sync().map(|()| segments)
    }

    /// The segments from the one with `position` on. Before that, a power cut during a purge may have left gaps.
    pub(super) fn list_from(&self, position: u64) -> Vec<Segment> {
        let starts = self.sealed.iter().copied().chain([self.last.start]);
        let ends = starts
            .clone()
            .skip(1)
            .chain([self.last.start + self.last.synced]);
        let needed = starts.zip(ends).filter(|(_, end)| *end >= position);
        needed
            .map(|(start, end)| Segment(path_of(&self.directory, start), start, end))
            .collect()
    }

    /// The position at which the oldest segment begins.
    pub(super) fn start(&self) -> u64 {
        *self.sealed.front().unwrap_or(&self.last.start)
    }

    /// Allocates space for records of this size. If a new segment begins, its first record has `head`.
    pub(super) fn reserve(&mut self, bytes: u64, head: impl FnOnce() -> Vec<u8>) -> io::Result<()> {
        self.is_promised = bytes > 0;
        self.allocate_space(bytes, scaled(SEGMENT_BYTES), head)
    }

    /// Begins a new segment early, so that the last one can be deleted although few records follow.
    pub(super) fn seal_early(&mut self, head: impl FnOnce() -> Vec<u8>) -> io::Result<()> {
        let bytes_min = scaled(RESTING_BYTES);
        // until the old segment is deleted, both take room
        let has_room = || self.free_bytes() > scaled(SEGMENT_BYTES);
        if self.last.bytes < bytes_min || self.is_promised || !has_room() {
            return Ok(());
        }
        match self.allocate_space(0, bytes_min, head) {
            // the next entry finds the disk full too, and is refused
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => Ok(()),
            prepared => prepared,
        }
    }

    /// Allocates `bytes`, in a new segment if the last one has `segment_bytes`.
    fn allocate_space(
        &mut self,
        bytes: u64,
        segment_bytes: u64,
        head: impl FnOnce() -> Vec<u8>,
    ) -> io::Result<()> {
        // without room for a new segment, the last one still has its reserve
        if self.last.bytes >= segment_bytes
            && let Ok(next) = Tail::create(&self.directory, Some(&mut self.last), &head())
        {
            let sealed = std::mem::replace(&mut self.last, next);
            self.sealed.push_back(sealed.start);
            files().sync_directory(&self.directory)?;
        }
        let reserve = scaled(RESERVE_BYTES);
        let ahead = bytes + SLACK_BYTES + reserve;
        if self.last.bytes + ahead > self.last.allocated && self.free_bytes() > ahead + reserve {
            // only the allocation below has to succeed
            let _ = self.last.allocate(ahead + reserve);
        }
        self.last.allocate(bytes + SLACK_BYTES)
    }

    /// Appends a record, which is durable after [`Self::sync`].
    pub(super) fn append(&mut self, head: &[u8], body: &[u8]) -> io::Result<Extent> {
        self.is_promised &= body.is_empty();
        self.last.append(head, body)
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.last.sync()?;
        self.mark.set([self.end(), 0]);
        Ok(())
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.last.synced == self.last.bytes
    }

    pub(super) fn locate(&self, extent: Extent) -> Located {
        let mut starts = self.sealed.iter().copied().chain([self.last.start]);
        let start = starts.rfind(|start| *start < extent.position).unwrap_or(0);
        Located {
            path: path_of(&self.directory, start),
            start,
            extent,
        }
    }

    /// Whether the oldest segment ends below `position`.
    pub(super) fn has_segment_below(&self, position: u64) -> bool {
        !self.sealed.is_empty() && *self.sealed.get(1).unwrap_or(&self.last.start) < position
    }

    /// Whether a segment begins in this range of positions.
    pub(super) fn has_start_in(&self, positions: Range<u64>) -> bool {
        let mut starts = self.sealed.iter().chain([&self.last.start]);
        starts.any(|start| positions.contains(start))
    }

    pub(super) fn remove_below(&mut self, position: u64) -> io::Result<()> {
        while self.has_segment_below(position)
            && let Some(start) = self.sealed.pop_front()
        {
            match files().remove_file(&path_of(&self.directory, start)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// The position of the next record.
    pub(super) const fn end(&self) -> u64 {
        self.last.end()
    }

    /// The disk's free space; unlimited if the file system does not say.
    pub(super) fn free_bytes(&self) -> u64 {
        files().free_bytes(&self.directory).unwrap_or(u64::MAX)
    }
}
