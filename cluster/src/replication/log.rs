// SPDX-License-Identifier: Apache-2.0
//! A replica's Raft log and vote. Every change is synced before its call returns, whatever `storage-sync` says.
//!
//! Memory has the ids and positions of the entries. Their rows stay on disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use corqtt_port::files::files;
use corqtt_port::integrity::{self, DamageFlag, Scan};
use corqtt_port::locks::lock;
use corqtt_port::simulation::reached;
use openraft::vote::RaftTerm;
use openraft::{Entry, EntryPayload};
use serde::{Deserialize, Serialize};

use super::segments::{self, Extent, Found, Located, Segments};
use crate::machine::ReplicaId;
use crate::raft::wire::written;
use crate::raft::{Id, LeaderId, LogEntry, Members, Meta, Proposal, StoredMembers, Term, Vote};

/// The log's directory in that of its replica.
pub(super) const DIRECTORY: &str = "log";
/// An upper bound on the size of an entry's record without its rows.
pub(super) const RECORD_BYTES: u64 = 256;
/// The log is purged for a whole segment, or for this many entries.
const PURGED_ENTRIES_MIN: u64 = 8192;

/// Stands for the last entry of an empty log.
pub(super) const NO_ENTRY: Id = Id {
    leader_id: LeaderId {
        term: Term(0),
        node_id: 0,
    },
    index: 0,
};

/// The head of a record. The order of the variants and their fields is part of the format.
#[derive(Debug, Serialize, Deserialize)]
enum Head {
    /// The vote, and the last purged entry. Each segment begins with this.
    State(Option<Vote>, Meta),
    /// The record's body is the entry's rows, if it has any.
    Entry {
        id: Id,
        committed: u64,
        members: Option<Members>,
    },
    /// The entries from this index on are deleted.
    Truncated(u64),
}

/// What the records add up to.
#[derive(Debug, Default)]
struct Index {
    vote: Option<Vote>,
    purged: Meta,
    entries: VecDeque<(Id, Extent)>,
    memberships: BTreeMap<u64, StoredMembers>,
    committed: u64,
    /// The last entry with rows that was appended, even if it is gone since.
    last_rows: Option<Id>,
    /// The last entry with rows that a truncation has removed.
    replaced_rows: Option<Id>,
}

impl Index {
    fn add(&mut self, head: Head, extent: Extent) {
        match head {
            Head::State(vote, purged) => {
                let upto = index_of(purged.last_log_id);
                self.entries
                    .drain(..self.entries.partition_point(|(id, _)| id.index <= upto));
                self.entries.shrink_to(2 * self.entries.len());
                self.memberships.retain(|index, _| *index > upto);
                (self.vote, self.purged, self.committed) = (vote, purged, self.committed.max(upto));
            }
            Head::Entry {
                id,
                committed,
                members,
            } => {
                self.entries.push_back((id, extent));
                self.memberships.extend(
                    members.map(|members| (id.index, StoredMembers::new(Some(id), members))),
                );
                self.committed = self.committed.max(committed);
                if extent.bytes > 0 {
                    self.last_rows = Some(id);
                }
            }
            Head::Truncated(from) => {
                self.entries
                    .truncate(self.entries.partition_point(|(id, _)| id.index < from));
                self.memberships.split_off(&from);
                if index_of(self.last_rows) >= from {
                    self.replaced_rows = self.last_rows;
                }
            }
        }
    }

    fn last(&self) -> Option<Id> {
        let newest = self.entries.back().map(|(id, _)| *id);
        newest.max(self.purged.last_log_id)
    }

    fn state(&self) -> Vec<u8> {
        written(&Head::State(self.vote, self.purged.clone()))
    }
}

/// The index of an entry; 0 for none. No group has an entry at index 0.
pub(super) fn index_of(id: Option<Id>) -> u64 {
    id.map_or(0, |id| id.index)
}

fn single_voter(id: ReplicaId) -> Members {
    BTreeSet::from([id]).into()
}

#[derive(Debug)]
pub(super) struct Log {
    segments: Segments,
    index: Index,
    /// openraft's latest snapshot. It has no data: the engine has all rows up to it, and the log is purged that far next.
    pub(super) snapshot: Meta,
    /// The rows of the last entry, which both followers are about to get.
    cached: Option<(Id, Bytes)>,
}

impl Log {
    fn write(&mut self, head: Head, body: &[u8]) -> io::Result<()> {
        let extent = self.segments.append(&written(&head), body)?;
        self.index.add(head, extent);
        Ok(())
    }

    fn write_synced(&mut self, head: Head) -> io::Result<()> {
        self.write(head, &[])?;
        self.segments.sync()
    }

    /// Makes sure that entries of this size can be appended.
    pub(super) fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.segments.reserve(bytes, || self.index.state())
    }

    /// For a log at rest, see [`Segments::seal_early`].
    pub(super) fn seal_early(&mut self) -> io::Result<()> {
        self.segments.seal_early(|| self.index.state())
    }

    /// The bytes that were appended since the log's creation.
    pub(super) const fn written_bytes(&self) -> u64 {
        self.segments.end()
    }

    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = LogEntry>) -> io::Result<()> {
        for entry in entries {
            let (members, rows) = match entry.payload {
                EntryPayload::Blank => (None, Bytes::new()),
                EntryPayload::Membership(members) => (Some(members), Bytes::new()),
                EntryPayload::Normal(Proposal(rows)) => (None, rows),
            };
            let (id, committed) = (entry.log_id, self.index.committed);
            self.write(
                Head::Entry {
                    id,
                    committed,
                    members,
                },
                &rows,
            )?;
            self.cached = Some((id, rows));
        }
        self.segments.sync()
    }

    /// Appends rows in the term of the last entry. Only for a primary whose Raft does not run: that term is its own.
    pub(super) fn append_rows(&mut self, rows: Bytes) -> io::Result<Id> {
        let last = self.last().unwrap_or(NO_ENTRY);
        let log_id = Id::new(last.leader_id, last.index + 1);
        let payload = EntryPayload::Normal(Proposal(rows));
        self.append([Entry { log_id, payload }])?;
        Ok(log_id)
    }

    /// Makes `id` the only member, in a new term. Only while Raft does not run, and no other replica can be named.
    pub(super) fn force_alone(&mut self, id: ReplicaId) -> io::Result<()> {
        let term = self
            .vote()
            .map_or_default(|vote| vote.leader_id.term)
            .next();
        self.save_vote(Vote::new(term, id))?;
        self.append([Entry {
            log_id: Id::new(LeaderId { term, node_id: id }, index_of(self.last()) + 1),
            payload: EntryPayload::Membership(single_voter(id)),
        }])
    }

    pub(super) fn truncate(&mut self, from: u64) -> io::Result<()> {
        reached("entries are replaced");
        self.write_synced(Head::Truncated(from))?;
        let replaced = self.last_rows().filter(|id| id.index >= from);
        debug_assert!(
            replaced.is_none_or(|id| !self.is_last_written(id)),
            "rule 5: a replaced entry does not count once the log is purged"
        );
        Ok(())
    }

    pub(super) fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.write_synced(Head::State(Some(vote), self.index.purged.clone()))
    }

    pub(super) fn purge(&mut self, upto: Id) -> io::Result<()> {
        reached("a log is purged");
        let meta = match self.snapshot.last_log_id == Some(upto) {
            true => self.snapshot.clone(),
            false => self.meta_at(upto.index),
        };
        self.write_synced(Head::State(self.index.vote, meta))?;
        self.segments.remove_below(self.position_after(upto.index))
    }

    pub(super) fn is_worth_purging(&self, upto: u64) -> bool {
        let done = index_of(self.snapshot.last_log_id);
        upto >= done + PURGED_ENTRIES_MIN
            || upto > done && self.segments.has_segment_below(self.position_after(upto))
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.segments.is_synced()
    }

    pub(super) const fn vote(&self) -> Option<Vote> {
        self.index.vote
    }

    pub(super) const fn purged(&self) -> Option<Id> {
        self.index.purged.last_log_id
    }

    pub(super) fn last(&self) -> Option<Id> {
        self.index.last()
    }

    pub(super) const fn replaced_rows(&self) -> Option<Id> {
        self.index.replaced_rows
    }

    /// Whether no other leader has replaced an entry or written rows since. Only that tells its fate after a purge.
    pub(super) fn is_last_written(&self, id: Id) -> bool {
        self.last_rows() <= Some(id) && self.replaced_rows() != Some(id)
    }

    pub(super) const fn last_rows(&self) -> Option<Id> {
        self.index.last_rows
    }

    pub(super) const fn committed(&self) -> u64 {
        self.index.committed
    }

    /// The commit index reaches the disk with the next entry.
    pub(super) const fn set_committed(&mut self, index: u64) {
        self.index.committed = index;
    }

    pub(super) fn drop_cached(&mut self) {
        self.cached = None;
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.segments.free_bytes()
    }

    fn slots(&self, range: Range<u64>) -> impl Iterator<Item = &(Id, Extent)> {
        let (first, entries) = (index_of(self.purged()) + 1, &self.index.entries);
        let at = |index: u64| index.saturating_sub(first).min(entries.len() as u64) as usize;
        entries.range(at(range.start)..at(range.end.max(range.start)))
    }

    /// The id of an entry, or of the last purged one if the log does not have it.
    pub(super) fn id_at(&self, index: u64) -> Option<Id> {
        self.slots(index..index + 1)
            .next()
            .map(|(id, _)| *id)
            .max(self.purged())
    }

    /// The checksum of an entry's rows, if the log has that entry.
    pub(super) fn checksum(&self, id: Option<Id>) -> Option<u64> {
        let (found, extent) = self.slots(id?.index..u64::MAX).next()?;
        (*found == id?).then_some(extent.checksum)
    }

    pub(super) fn meta_at(&self, index: u64) -> Meta {
        let newer = self.index.memberships.range(..=index).next_back();
        Meta {
            last_log_id: self.id_at(index),
            last_membership: newer
                .map_or(&self.index.purged.last_membership, |(_, last)| last)
                .clone(),
        }
    }

    /// The membership in effect, and whether it is committed.
    pub(super) fn members(&self) -> (Members, bool) {
        let last = self.meta_at(index_of(self.last())).last_membership;
        (
            last.membership().clone(),
            index_of(*last.log_id()) <= self.committed(),
        )
    }

    fn position_after(&self, index: u64) -> u64 {
        let next = self.slots(index + 1..u64::MAX).next();
        next.map_or_else(|| self.segments.end(), |(_, extent)| extent.position)
    }

    /// About how many bytes the entries above `index` have.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.segments.end() - self.position_after(index)
    }

    /// The entries of a range without their rows, which openraft needs only for sending.
    pub(super) fn entries_without_rows(&self, range: Range<u64>) -> Vec<LogEntry> {
        let entry = |&(log_id, extent): &(Id, Extent)| {
            let payload = match self.index.memberships.get(&log_id.index) {
                Some(stored) => EntryPayload::Membership(stored.membership().clone()),
                None if extent.bytes == 0 => EntryPayload::Blank,
                None => EntryPayload::Normal(Proposal(Bytes::new())),
            };
            Entry { log_id, payload }
        };
        self.slots(range).map(entry).collect()
    }

    fn locate(&self, range: Range<u64>, bytes_max: u64) -> Vec<Located> {
        let (mut located, mut bytes) = (Vec::new(), 0);
        for (_, extent) in self.slots(range) {
            bytes += u64::from(extent.bytes) + RECORD_BYTES;
            if bytes > bytes_max && !located.is_empty() {
                break;
            }
            located.push(self.segments.locate(*extent));
        }
        located
    }
}

/// The log of one replica of a store. An entry has the rows of one commit, encoded by the store.
#[derive(Clone, Debug)]
pub struct ReplicaLog {
    log: Arc<Mutex<Log>>,
    directory: Arc<PathBuf>,
    flag: DamageFlag,
}

impl ReplicaLog {
    fn new(directory: PathBuf, segments: Segments, index: Index) -> Self {
        let snapshot = index.purged.clone();
        Self {
            log: Arc::new(Mutex::new(Log {
                segments,
                index,
                snapshot,
                cached: None,
            })),
            flag: DamageFlag::of(&directory),
            directory: directory.into(),
        }
    }

    /// Creates a log in a replica's directory. That of a `founder` begins after index 1, which stands for the rows that its
    /// engine has, so that every other replica needs a snapshot.
    pub(super) fn create(replica: &Path, founder: Option<ReplicaId>) -> io::Result<Self> {
        let mut index = Index::default();
        if let Some(id) = founder {
            let first = Some(Id::new(
                LeaderId {
                    term: Term(1),
                    node_id: id,
                },
                1,
            ));
            index.purged.last_log_id = first;
            index.purged.last_membership = StoredMembers::new(first, single_voter(id));
            (index.vote, index.committed) = (Some(Vote::new(Term(1), id)), 1);
        }
        let segments = Segments::create(&replica.join(DIRECTORY), &index.state())?;
        files().sync_directory(replica)?;
        Ok(Self::new(replica.join(DIRECTORY), segments, index))
    }

    /// Whether this is the directory of a replica with a log.
    #[must_use]
    pub fn exists(replica: &Path) -> bool {
        files().is_dir(&replica.join(DIRECTORY))
    }

    /// Opens the log in a replica's directory.
    ///
    /// # Errors
    /// When the log is missing, damaged, or cannot be read.
    pub fn open(replica: &Path) -> io::Result<Self> {
        let directory = replica.join(DIRECTORY);
        let flag = DamageFlag::of(&directory);
        flag.check()?;
        let (segments, index) = flag.note(Self::read_files(&directory))?;
        Ok(Self::new(directory, segments, index))
    }

    fn read_files(directory: &Path) -> io::Result<(Segments, Index)> {
        let (mut index, damaged) = (Index::default(), || segments::damaged(directory));
        let decode = |head: &[u8]| postcard::from_bytes::<Head>(head).map_err(|_| damaged());
        let segments = Segments::open(directory, |found| {
            match found {
                Found::Record(head, extent) => index.add(decode(head)?, extent),
                // a commit index above the last intact entry was written after the bad record's sync
                Found::BehindHole(head) => match decode(head)? {
                    Head::Entry { committed, .. } if committed <= index_of(index.last()) => {}
                    _ => return Err(damaged()),
                },
            }
            Ok(())
        })?;
        let mut numbered = (index.entries.iter()).zip(index_of(index.purged.last_log_id) + 1..);
        match numbered.any(|((id, _), index)| id.index != index) {
            true => Err(damaged()),
            false => Ok((segments, index)),
        }
    }

    /// Why the log is damaged, as soon as any thread has found that. It then never opens again.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        self.flag.reason().map(Into::into)
    }

    /// For damage that only the log's engine can see.
    pub fn set_damaged(&self, how: &str) {
        self.flag
            .set(&integrity::damaged(&self.directory, how).to_string());
    }

    /// Reads every record that is not purged.
    ///
    /// # Errors
    /// When the log is damaged, or cannot be read.
    pub fn verify(&self, scan: &mut Scan) -> io::Result<()> {
        let segments = {
            let log = self.lock();
            log.segments
                .list_from(log.position_after(index_of(log.purged())))
        };
        for segment in segments {
            let verified = segment.verify(scan);
            if self.lock().segments.start() <= segment.start() {
                self.flag.note(verified)?;
            }
        }
        Ok(())
    }

    /// A sync may hold this lock, so the cluster thread must not take it.
    pub(super) fn lock(&self) -> MutexGuard<'_, Log> {
        lock(&self.log)
    }

    /// The index of the last purged entry. The replica's engine has synced all entries up to it.
    #[must_use]
    pub fn purged_index(&self) -> u64 {
        index_of(self.lock().purged())
    }

    /// Whether a purge up to the index `upto` would delete a segment that a purge up to `after` would not.
    #[must_use]
    pub fn has_segment_end(&self, after: u64, upto: u64) -> bool {
        let log = self.lock();
        (log.segments).has_start_in(log.position_after(after)..log.position_after(upto))
    }

    /// The index of the last entry, committed or not.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        index_of(self.lock().last())
    }

    /// The rows of the first entries of a range: at least one entry, and further ones within `bytes_max`. Those of Raft's own
    /// entries are empty.
    ///
    /// # Errors
    /// When the log does not have the first entry, is damaged, or cannot be read.
    pub fn read(&self, range: Range<u64>, bytes_max: u64) -> io::Result<Vec<Bytes>> {
        let log = self.lock();
        let first = log.slots(range.clone()).next().map(|(id, _)| *id);
        if index_of(first) != range.start {
            let text = format!("the store's log lacks entry {}", range.start);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if let Some((_, rows)) = log.cached.as_ref().filter(|(id, _)| first == Some(*id)) {
            return Ok(vec![rows.clone()]);
        }
        let located = log.locate(range, bytes_max);
        drop(log);
        let read = segments::read(&located);
        // a purge may have deleted the segment meanwhile
        match read.is_err() && index_of(self.lock().purged()) < index_of(first) {
            true => self.flag.note(read),
            false => read,
        }
    }
}
