// SPDX-License-Identifier: Apache-2.0
//! Schedules a shard's reads of stored queues, and divides its memory for pages.
//!
//! ```text
//!   wanted ──memory allows──► (waits for a commit) ──► at the store ──► arrived
//! ```
//!
//! A queue's pages start small and double while they are used up, so idle and slow readers hold little.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use corqtt_codec::MessageId;
use corqtt_port::mailbox::Sender;
use corqtt_port::paging::{MoveReply, Paging, PagingLimits, QueueUsage, Read, ToPager};
use corqtt_port::store::Token;
use corqtt_session::{WantedPage, message_bytes};

use crate::caller;
use crate::observe::probe::{Purged, QueuePage};
use crate::persist::job_copies::JobCopies;
use crate::persist::open_batch::Awaited;
use crate::slot::SessionSlot;

/// The least memory of a page, which is all that it gets while memory is short. A page has at least one message.
const PAGE_BYTES_MIN: usize = 4 << 10;
/// A shard has at least this much memory for pages, however many shards there are.
const SHARD_BYTES_MIN: usize = 1 << 20;
/// The reads at the store may bring 1/`READING_PART` of the memory for pages.
const READING_PART: usize = 4;
/// The [`JobCopies`] of a batch may take 1/`COPIES_PART` of it.
const COPIES_PART: usize = 4;
/// What the delivery of a paged-in message adds to a batch, and later to the rows of its commit.
const REMOVAL_BYTES: usize = 1 << 10;

/// Who needs a page.
#[derive(Debug)]
pub(crate) enum Reader {
    /// `wanted` is set when the read begins.
    Session {
        session: SessionSlot,
        generation: u32,
        wanted: Option<WantedPage>,
    },
    Ended(MessageId),
    /// The outbox for the peer with this Raft id.
    Outbox(u64),
    Move(Box<MoveRead>),
    Operator(Box<OperatorRead>),
    /// The owner of an ordered group.
    LookAhead {
        home: SessionSlot,
        ticket: u64,
    },
}

/// A read of a session's queue for an operator.
#[derive(Debug)]
pub(crate) struct OperatorRead {
    pub(crate) client_id: Arc<str>,
    pub(crate) session: SessionSlot,
    pub(crate) generation: u32,
    /// The page's first sequence number.
    pub(crate) from: u64,
    /// The session's [gaps](corqtt_session::Session::gaps) when the read began.
    pub(crate) gaps: u32,
    pub(crate) purpose: Purpose,
}

#[derive(Debug)]
pub(crate) enum Purpose {
    List(caller::ReplyTo<Option<QueuePage>>),
    /// Up to this sequence number.
    Purge(u64, caller::ReplyTo<Option<Purged>>),
}

/// A read for the node that a session moves to.
#[derive(Debug)]
pub(crate) struct MoveRead {
    pub(crate) client_id: Arc<str>,
    pub(crate) began: u64,
    pub(crate) after: u64,
    pub(crate) cut: Option<u64>,
    /// The last sequence number that the read asks for; set when it begins.
    pub(crate) upto: u64,
    pub(crate) reply_to: ReplyTo,
}

/// Where the reply to a step of a move goes.
#[derive(Debug)]
pub(crate) struct ReplyTo(pub(crate) u64, pub(crate) Sender<(u64, MoveReply)>);

impl ReplyTo {
    pub(crate) fn send(&self, reply: MoveReply) {
        self.1.push((self.0, reply));
    }
}

#[derive(Debug)]
enum AfterCommit {
    Read(Read),
    Done(ReplyTo),
}

#[derive(Debug, Default)]
pub(crate) struct Pager {
    /// `None` if the store cannot read queues back.
    port: Option<Paging>,
    limits: PagingLimits,
    /// This shard's part of the memory for pages, and of that for offline sessions.
    memory_bytes: usize,
    offline_bytes: usize,
    wanted: VecDeque<Reader>,
    /// Readers that cannot go on now, for example because their read has failed. The next sweep tries again.
    postponed: Vec<Reader>,
    after_commit: VecDeque<(Token, AfterCommit)>,
    /// By ticket: each reader with the memory that its page may take.
    reading: BTreeMap<u64, (Reader, usize)>,
    reading_bytes: usize,
    last_ticket: u64,
    arrived: VecDeque<ToPager>,
    /// The memory of the paged-out messages in the open batch, as much of it as the other shards know, and that of the batch
    /// at the store.
    unwritten_bytes: usize,
    reported_bytes: usize,
    committing_bytes: usize,
    /// The message that was counted last. The copies of a broadcast share their memory.
    counted: Option<MessageId>,
    /// The messages that were paged in during the running commit.
    paged_in: usize,
    job_copies: JobCopies,
}

impl Pager {
    pub(crate) fn new(port: Option<Paging>, shards: u8) -> Self {
        let limits = port.as_ref().map(|port| port.limits).unwrap_or_default();
        let shards = usize::from(shards.max(1));
        let memory_bytes = (limits.memory_bytes / shards).max(SHARD_BYTES_MIN);
        Self {
            port,
            limits,
            memory_bytes,
            job_copies: JobCopies::new(memory_bytes / COPIES_PART),
            offline_bytes: limits.offline_bytes() / shards,
            ..Self::default()
        }
    }

    /// Whether the store can read queues back.
    #[inline]
    pub(crate) const fn is_on(&self) -> bool {
        self.port.is_some()
    }

    pub(crate) const fn limits(&self) -> &PagingLimits {
        &self.limits
    }

    #[inline]
    pub(crate) fn usage(&self) -> Option<&QueueUsage> {
        self.port.as_ref().map(|port| &*port.usage)
    }

    pub(crate) fn shared_usage(&self) -> Option<&Arc<QueueUsage>> {
        self.port.as_ref().map(|port| &port.usage)
    }

    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.port.as_ref()?.inbox.fd()
    }

    /// Takes what is in the mailbox. The mailbox stays armed, so that a turn need not look at it unasked.
    pub(crate) fn fetch(&mut self) {
        let Some(port) = &self.port else { return };
        self.arrived.extend(port.inbox.take_and_arm());
    }

    pub(crate) fn pop_arrived(&mut self) -> Option<ToPager> {
        self.arrived.pop_front()
    }

    /// Whether nothing has arrived, and nobody waits to read.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.arrived.is_empty() && self.wanted.is_empty() && self.after_commit.is_empty()
    }

    pub(super) fn has_work(&self, durable: Token, is_memory_full: bool) -> bool {
        let is_due = |(token, _): &(Token, _)| *token <= durable;
        !self.arrived.is_empty()
            || !self.wanted.is_empty() && self.may_read(is_memory_full)
            || self.after_commit.front().is_some_and(is_due)
    }

    pub(crate) fn assert_invariants(&self) {
        let reading = self.reading.values().map(|(_, bytes)| bytes);
        assert_eq!(reading.sum::<usize>(), self.reading_bytes);
        assert!(self.is_on() || self.is_idle() && self.reading.is_empty());
    }
}

/// Memory.
impl Pager {
    fn free_bytes(&self) -> usize {
        self.memory_bytes
            .saturating_sub(message_bytes() + self.reading_bytes)
    }

    /// Whether the sessions' messages have used up the memory for pages.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.free_bytes() == 0
    }

    /// How much of a queue stays in memory.
    #[inline]
    pub(crate) fn window_bytes(&self, is_connected: bool) -> usize {
        let page_bytes = self.limits.page_bytes_max;
        match is_connected {
            true if message_bytes() < self.memory_bytes => page_bytes,
            true => page_bytes.min(PAGE_BYTES_MIN),
            false if message_bytes() < self.offline_bytes => self.limits.short_queue_bytes(),
            false => 0,
        }
    }

    /// The memory for a queue's next page, after one of `previous_bytes`.
    pub(crate) fn page_bytes(&self, previous_bytes: usize) -> usize {
        let readers = self.wanted.len() + self.reading.len() + 2;
        let share = self.free_bytes() / (2 * readers);
        let bytes = previous_bytes.saturating_mul(2).min(share);
        bytes.max(PAGE_BYTES_MIN).min(self.limits.page_bytes_max)
    }

    /// Counts a message that only the open batch keeps in memory, or that the store is going to copy.
    pub(crate) fn count_unwritten(&mut self, id: Option<MessageId>, bytes: usize) {
        if id.is_none() || std::mem::replace(&mut self.counted, id) != id {
            self.unwritten_bytes += bytes;
        }
    }

    /// Tells the other shards what [`Self::count_unwritten`] has counted.
    #[inline]
    pub(crate) fn report_unwritten(&mut self) {
        if self.unwritten_bytes != self.reported_bytes
            && let Some(port) = &self.port
        {
            let before = std::mem::replace(&mut self.reported_bytes, self.unwritten_bytes);
            port.usage
                .change_unwritten_bytes(before as u64, self.unwritten_bytes as u64);
        }
    }

    /// The memory of the paged-out messages in all shards' open batches, and its limit.
    #[inline]
    pub(crate) fn unwritten(&self) -> (u64, u64) {
        let bytes = self.usage().map_or(0, QueueUsage::unwritten_bytes);
        let limit = self.limits.unwritten_bytes_max.max(1);
        (bytes, limit as u64)
    }

    /// The memory of this shard's paged-out messages that are not durable yet.
    pub(crate) const fn uncommitted_bytes(&self) -> usize {
        self.unwritten_bytes + self.committing_bytes
    }

    #[inline]
    pub(crate) const fn job_copies(&self) -> &JobCopies {
        &self.job_copies
    }

    #[inline]
    pub(crate) const fn job_copies_mut(&mut self) -> &mut JobCopies {
        &mut self.job_copies
    }

    pub(super) fn begin_commit(&mut self) {
        self.job_copies.clear();
        self.committing_bytes = std::mem::take(&mut self.unwritten_bytes);
        self.report_unwritten();
    }

    /// The open batch is unused, so what was counted for it had been written before.
    #[inline]
    pub(super) fn forget_unwritten(&mut self) {
        self.job_copies.clear();
        self.unwritten_bytes = 0;
        self.report_unwritten();
    }

    pub(super) const fn end_commit(&mut self) {
        self.committing_bytes = 0;
        self.resume_reads();
    }

    /// Counts messages that were paged in while a batch is at the store. Too many of them pause all reads, or subscribers that
    /// are faster than the store would make each commit larger than the last.
    pub(crate) const fn count_paged_in(&mut self, messages: usize) {
        self.paged_in += messages;
    }

    pub(crate) const fn resume_reads(&mut self) {
        self.paged_in = 0;
    }
}

/// Reading.
impl Pager {
    pub(crate) fn want(&mut self, reader: Reader) {
        self.wanted.push_back(reader);
    }

    pub(crate) fn postpone(&mut self, reader: Reader) {
        self.postponed.push(reader);
    }

    pub(crate) fn resume_postponed(&mut self) {
        self.wanted.extend(std::mem::take(&mut self.postponed));
    }

    fn may_read(&self, is_memory_full: bool) -> bool {
        if self.paged_in > self.memory_bytes / REMOVAL_BYTES {
            return false;
        }
        self.reading_bytes == 0
            || !is_memory_full && self.reading_bytes < self.memory_bytes / READING_PART
    }

    /// The next reader in line, if one more read may begin.
    pub(crate) fn pop_wanted(&mut self, is_memory_full: bool) -> Option<Reader> {
        self.may_read(is_memory_full)
            .then(|| self.wanted.pop_front())?
    }

    /// Begins a read, at once or after a commit. `message_bytes` is the usual size of the queue's messages.
    pub(super) fn read(
        &mut self,
        reader: Reader,
        mut read: Read,
        message_bytes: usize,
        after: Option<Awaited>,
    ) {
        self.last_ticket += 1;
        (read.ticket, read.is_recent) = (self.last_ticket, after.is_some());
        let bytes = read.bytes_max.max(message_bytes);
        self.reading_bytes += bytes;
        self.reading.insert(read.ticket, (reader, bytes));
        match (after, &self.port) {
            (Some(after), _) => self
                .after_commit
                .push_back((after.token(), AfterCommit::Read(read))),
            (None, Some(port)) => (port.read)(read),
            (None, None) => {}
        }
    }

    pub(super) fn reply_after(&mut self, after: Awaited, reply_to: ReplyTo) {
        self.after_commit
            .push_back((after.token(), AfterCommit::Done(reply_to)));
    }

    /// Sends the reads and replies whose commit is durable.
    pub(super) fn release(&mut self, durable: Token) {
        while let Some((_, due)) = self
            .after_commit
            .pop_front_if(|(token, _)| *token <= durable)
        {
            match (due, &self.port) {
                (AfterCommit::Read(read), Some(port)) => (port.read)(read),
                (AfterCommit::Read(_), None) => {}
                (AfterCommit::Done(reply_to), _) => reply_to.send(MoveReply::Done),
            }
        }
    }

    /// Ends the read with this ticket.
    pub(crate) fn finish(&mut self, ticket: u64) -> Option<Reader> {
        let (reader, bytes) = self.reading.remove(&ticket)?;
        self.reading_bytes -= bytes;
        Some(reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_for_a_commit_that_they_have_outrun() {
        let mut pager = Pager::new(None, 1);
        pager.want(Reader::Outbox(1));
        pager.want(Reader::Outbox(2));
        pager.count_paged_in(pager.memory_bytes / REMOVAL_BYTES);
        assert!(pager.pop_wanted(false).is_some());
        pager.count_paged_in(1);
        assert!(pager.pop_wanted(false).is_none());
        assert!(!pager.has_work(Token(0), false));
        pager.end_commit();
        assert!(matches!(pager.pop_wanted(false), Some(Reader::Outbox(2))));
    }
}
