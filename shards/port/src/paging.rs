// SPDX-License-Identifier: Apache-2.0
//! Queues that are longer than memory: what a shard asks of a store that can read them back, and of which the cluster
//! thread gets pages when a session moves.
//!
//! A shard forgets most of a long queue, and knows it as a [`StoredRange`]. It writes queues with its ordinary batches, and
//! reads them a page at a time. The answers come through a mailbox of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use corqtt_codec::{Message, MessageId};
use corqtt_session::{Delivery, TransferredMessage};
pub use corqtt_session::{PAGED_ENTRY_BYTES, StoredRange};

use crate::longest_queues::LongestQueues;
use crate::mailbox::{Receiver, Sender};
use crate::outbox::OutboxEntry;

/// A stored queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueName {
    /// The queue of this client's session.
    Session(Arc<str>),
    /// The rest of an ended session's queue, whose messages are still being passed on.
    Ended(MessageId),
    /// The part of a moving session's queue that has arrived. A start discards it.
    Incoming(MessageId),
    /// A shard's outbox for the peer with this Raft id.
    Outbox { peer: u64, shard: u8 },
}

/// The session that gets the non-shared messages of an ended queue: its client id, and the Raft log index from which it has
/// been on another node.
pub type Successor = (Arc<str>, u64);

/// A change to a stored queue, in order with the batch's other operations. A queue's sequence numbers must ascend.
#[derive(Clone, Debug, PartialEq)]
pub enum QueueOp {
    /// Appends a message to [`QueueName::Incoming`].
    Stage {
        queue: MessageId,
        seq: u64,
        id: MessageId,
        message: Arc<Message>,
        delivery: Delivery,
    },
    /// Appends an entry to this shard's [`QueueName::Outbox`].
    Post {
        shard: u8,
        seq: u64,
        entry: Box<OutboxEntry>,
    },
    Remove {
        queue: QueueName,
        seq: u64,
    },
    /// Deletes a queue. Its rows go in the background.
    Discard(QueueName),
    /// Turns a session's queue into [`QueueName::Ended`], of which only `rest` is still needed.
    Detach {
        client_id: Arc<str>,
        queue: MessageId,
        rest: StoredRange,
        successor: Option<Successor>,
    },
    /// Turns [`QueueName::Incoming`] into the queue of a session that this batch has begun. The session's messages so far
    /// join the queue's, in the order of their sequence numbers.
    Attach {
        queue: MessageId,
        client_id: Arc<str>,
    },
    /// Says that the messages so far of a session that this batch has begun came from another node, as [`Self::Attach`] does.
    Arrived(Arc<str>),
    /// Says that a message which this batch adds to a session is a transfer from another queue.
    Transferred {
        client_id: Arc<str>,
        seq: u64,
    },
    /// Says that the removals so far complete the trimming of so many bytes. See [`QueueUsage::begin_trimming`].
    Trimmed(u64),
}

/// Shard to store: a request for a page, answered by one [`ToPager::Page`]. Bounded by the shard's memory for pages.
#[derive(Clone, Debug)]
pub struct Read {
    pub ticket: u64,
    pub queue: QueueName,
    /// The page begins at the sequence number `from`, and ends at `upto` or earlier.
    pub from: u64,
    pub upto: u64,
    /// The page ends with the message that takes it to this much memory, with [`PAGED_ENTRY_BYTES`] for each.
    pub bytes_max: usize,
    /// The page needs batches that have just been answered, which a store with relaxed syncing may not have committed.
    pub is_recent: bool,
}

impl Read {
    #[must_use]
    pub const fn new(queue: QueueName, from: u64, upto: u64, bytes_max: usize) -> Self {
        Self {
            ticket: 0,
            queue,
            from,
            upto,
            bytes_max,
            is_recent: false,
        }
    }
}

/// All that a queue has from [`Read::from`] to `upto`, except messages in flight.
#[derive(Debug, Default)]
pub struct Page {
    pub upto: u64,
    /// Sequence number, message and delivery options. Empty for an outbox.
    pub messages: Vec<(u64, Arc<Message>, Delivery)>,
    /// An outbox's entries with their sequence numbers.
    pub entries: Vec<(u64, OutboxEntry)>,
    /// The sequence numbers under which damaged rows have to be removed. The store has logged and counted them.
    pub damaged: Vec<u64>,
}

/// A page of a queue that moves to another node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MovingPage {
    /// The next page begins above this sequence number.
    pub upto: u64,
    /// Whether the old holder had no further message when it read the page.
    pub is_last: bool,
    pub messages: Vec<TransferredMessage>,
}

impl MovingPage {
    #[must_use]
    pub const fn new(upto: u64, is_last: bool, messages: Vec<TransferredMessage>) -> Self {
        Self {
            upto,
            is_last,
            messages,
        }
    }
}

/// What a shard does for a hand-over of a session with a stored range. These steps go between the usual
/// [steps](crate::handover::Step), whose copy leaves the stored range out.
#[derive(Debug)]
pub enum MoveStep {
    /// The old holder says how many bytes the stored range has. Answer: [`MoveReply::Bytes`].
    Measure,
    /// The old holder reads the page above the sequence number `after`. `cut` is `None` until the cut is proposed; with a
    /// cut, the session must have been copied. Answer: [`MoveReply::Page`].
    Read { after: u64, cut: Option<u64> },
    /// The new holder stores a page, for the session that it will adopt. Answer: [`MoveReply::Done`].
    Stage(Vec<TransferredMessage>),
    /// The new holder deletes the pages that no session has adopted. Answer: [`MoveReply::Done`].
    Discard,
}

/// Shard to cluster thread: exactly one reply for each [`MoveStep`].
#[derive(Debug)]
pub enum MoveReply {
    Done,
    Bytes(u64),
    Page(MovingPage),
    /// The session is not part of this hand-over.
    Missing,
    /// The shard has no room.
    Refused,
}

/// What arrives in a shard's mailbox for pages.
#[derive(Debug)]
pub enum ToPager {
    /// From the store: the answer to a [`Read`]; `None` if the read failed, and has to be repeated.
    Page { ticket: u64, page: Option<Page> },
    /// From the store, before it closes the shard's channel of restored operations: a queue, or the part of it that those
    /// operations leave out.
    Restored {
        queue: QueueName,
        range: StoredRange,
        successor: Option<Successor>,
    },
    /// From the store: the queues have come near `queued-bytes`. Wakes an idle shard, which may have the longest.
    NearLimit,
    /// From the store, which from now on ages the queued messages that it reads.
    Downtime(Downtime),
    /// From the store, which has one such request open at most: send the shard's longest queues, and drop the sender.
    FindLongest(std::sync::mpsc::Sender<LongestQueues>),
    /// From the cluster thread. `began` is the Raft log index of the hand-over's first entry.
    Move {
        client_id: Arc<str>,
        began: u64,
        step: MoveStep,
        ticket: u64,
        reply_to: Sender<(u64, MoveReply)>,
    },
}

/// The time that the machine was off, as far as the calendar has not counted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Downtime {
    pub ms: u64,
    /// It ages the sessions whose clients had left by this calendar time, and the retained messages up to this stamp.
    pub before_ms: u64,
    pub before_stamp: u64,
}

impl Downtime {
    #[must_use]
    pub const fn new(ms: u64, before_ms: u64, before_stamp: u64) -> Self {
        Self {
            ms,
            before_ms,
            before_stamp,
        }
    }

    /// The message with its expiry brought forward.
    #[must_use]
    pub fn aged(self, message: &Message) -> Message {
        // `EXPIRES_AT_ONCE` is 0, and means another thing
        let earlier = |at_ms: u64| at_ms.saturating_sub(self.ms).max(at_ms.min(1));
        Message {
            expires_at_ms: message.expires_at_ms.map(earlier),
            ..message.clone()
        }
    }
}

/// The limits of a node's stored queues.
#[derive(Clone, Copy, Debug)]
pub struct PagingLimits {
    /// `queue-messages` and `queue-bytes` for a stored session; 0: no limit.
    pub messages_max: usize,
    pub bytes_max: usize,
    /// `queued-bytes`; 0: no limit.
    pub queued_bytes_max: u64,
    /// The memory for the pages and short queues of all shards.
    pub memory_bytes: usize,
    /// The memory of one page, and of the head of a connected client's queue.
    pub page_bytes_max: usize,
    /// Publishers are held while the paged-out messages in the open batches take this much memory. A commit costs two rows per
    /// queue, so a larger one is cheaper per message, but delays everybody.
    pub unwritten_bytes_max: usize,
}

impl Default for PagingLimits {
    fn default() -> Self {
        Self {
            messages_max: 0,
            bytes_max: 0,
            queued_bytes_max: 0,
            memory_bytes: 128 << 20,
            page_bytes_max: 1 << 20,
            unwritten_bytes_max: 32 << 20,
        }
    }
}

impl PagingLimits {
    /// The queue of an offline session stays in memory if it takes no more than this, and memory is plentiful. Its client
    /// then gets it together with the CONNACK.
    #[must_use]
    pub fn short_queue_bytes(&self) -> usize {
        self.page_bytes_max.min(64 << 10)
    }

    /// The part of `memory_bytes` that the queues of offline sessions may take.
    #[must_use]
    pub const fn offline_bytes(&self) -> usize {
        self.memory_bytes / 4
    }
}

/// Stands for a shard's longest queue until the shard has looked for it.
const UNKNOWN: u64 = u64::MAX;

/// What the store and the shards of a node tell each other about their queues.
#[derive(Debug)]
pub struct QueueUsage {
    queued_bytes: AtomicU64,
    trimming_bytes: AtomicU64,
    raised_limit: AtomicU64,
    unwritten_bytes: AtomicU64,
    /// What the queues of outputs have of the queued bytes, and the sum of their shares.
    output_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    /// Clients may use the shares that outputs leave free, because trimming can take that room back.
    lends_shares: AtomicBool,
    longest_bytes: Box<[AtomicU64]>,
    is_unwritable: AtomicBool,
}

impl QueueUsage {
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self {
            queued_bytes: AtomicU64::new(0),
            trimming_bytes: AtomicU64::new(0),
            raised_limit: AtomicU64::new(0),
            unwritten_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            reserved_bytes: AtomicU64::new(0),
            lends_shares: AtomicBool::new(false),
            longest_bytes: (0..shards).map(|_| AtomicU64::new(UNKNOWN)).collect(),
            is_unwritable: AtomicBool::new(false),
        }
    }

    /// Whether the store's disk has failed, so that not even a deletion is committed.
    #[must_use]
    pub fn is_unwritable(&self) -> bool {
        self.is_unwritable.load(Ordering::Relaxed)
    }

    pub fn set_unwritable(&self, is_unwritable: bool) {
        self.is_unwritable.store(is_unwritable, Ordering::Relaxed);
    }

    /// What counts against `queued-bytes`, as of the last commit.
    #[inline]
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    pub fn set_queued_bytes(&self, bytes: u64) {
        self.queued_bytes.store(bytes, Ordering::Relaxed);
    }

    /// `change` is a wrapping sum.
    pub fn change_output_bytes(&self, change: u64) {
        self.output_bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub fn reserve_for_outputs(&self, bytes: u64) {
        self.reserved_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn set_lends_shares(&self, lends_shares: bool) {
        self.lends_shares.store(lends_shares, Ordering::Relaxed);
    }

    /// What queues of so many `bytes` count against `queued-bytes`. Outputs never count with more than their shares, and with
    /// less only while those are lent.
    #[must_use]
    pub fn with_outputs_reserved(&self, bytes: u64) -> u64 {
        let of_outputs = self.output_bytes.load(Ordering::Relaxed);
        let reserved = self.reserved_bytes.load(Ordering::Relaxed);
        match self.lends_shares.load(Ordering::Relaxed) {
            true => bytes.saturating_sub(of_outputs.saturating_sub(reserved)),
            false => bytes.saturating_sub(of_outputs) + reserved,
        }
    }

    /// The bytes above `limit` that no shard is trimming yet.
    #[must_use]
    pub fn untrimmed_bytes(&self, limit: u64) -> u64 {
        // in this order, because the store lowers the queued bytes first
        let trimming = self.trimming_bytes.load(Ordering::Acquire);
        self.queued_bytes()
            .saturating_sub(limit)
            .saturating_sub(trimming)
    }

    /// Keeps these bytes from being trimmed again, until the store has committed their [`QueueOp::Trimmed`].
    pub fn begin_trimming(&self, bytes: u64) {
        self.trimming_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn end_trimming(&self, bytes: u64) {
        self.trimming_bytes.fetch_sub(bytes, Ordering::Release);
    }

    /// The memory of the paged-out messages in all shards' open batches.
    #[inline]
    #[must_use]
    pub fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes.load(Ordering::Relaxed)
    }

    /// A shard's part of [`Self::unwritten_bytes`] has changed.
    pub fn change_unwritten_bytes(&self, before: u64, after: u64) {
        let change = after.wrapping_sub(before);
        self.unwritten_bytes.fetch_add(change, Ordering::Relaxed);
    }

    /// `queued-bytes` in force. Its default rises above that of the start when the disk gains room.
    #[inline]
    #[must_use]
    pub fn limit(&self, at_start: &PagingLimits) -> u64 {
        let raised = self.raised_limit.load(Ordering::Relaxed);
        raised.max(at_start.queued_bytes_max)
    }

    pub fn raise_limit(&self, bytes: u64) {
        self.raised_limit.store(bytes, Ordering::Relaxed);
    }

    /// The last part of `queued-bytes`, which is kept for the shorter queues.
    #[must_use]
    pub const fn margin(limit: u64) -> u64 {
        limit / 16
    }

    /// Whether the queues have reached the margin of this `queued-bytes`.
    #[inline]
    #[must_use]
    pub fn is_near(&self, limit: u64) -> bool {
        limit > 0 && self.queued_bytes() >= limit - Self::margin(limit)
    }

    /// The size of the node's longest queue, once every shard has reported its own. They do so only near `queued-bytes`.
    #[must_use]
    pub fn longest_bytes(&self) -> Option<u64> {
        let all = self.longest_bytes.iter();
        let longest = all.map(|bytes| bytes.load(Ordering::Relaxed)).max();
        longest.filter(|bytes| *bytes != UNKNOWN)
    }

    /// How many shards have reported a queue of at least this size.
    #[must_use]
    pub fn shards_reaching(&self, bytes: u64) -> u64 {
        let all = self.longest_bytes.iter();
        all.filter(|longest| longest.load(Ordering::Relaxed) >= bytes)
            .count() as u64
    }

    pub fn set_longest_bytes(&self, shard: usize, bytes: Option<u64>) {
        if let Some(longest) = self.longest_bytes.get(shard) {
            longest.store(bytes.unwrap_or(UNKNOWN), Ordering::Relaxed);
        }
    }
}

/// A shard's means of reading queues from its store.
pub struct Paging {
    /// Submits a read. Does not block.
    pub read: Box<dyn Fn(Read) + Send>,
    /// A [polled](crate::mailbox::polled) mailbox.
    pub inbox: Receiver<ToPager>,
    pub limits: PagingLimits,
    pub usage: Arc<QueueUsage>,
}

impl Paging {
    #[must_use]
    pub fn new(
        read: Box<dyn Fn(Read) + Send>,
        inbox: Receiver<ToPager>,
        limits: PagingLimits,
        usage: Arc<QueueUsage>,
    ) -> Self {
        Self {
            read,
            inbox,
            limits,
            usage,
        }
    }
}

impl std::fmt::Debug for Paging {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Paging").finish_non_exhaustive()
    }
}
