// SPDX-License-Identifier: Apache-2.0
//! An orphaned store: the store of a dead node, opened by another node, its *adopter*. The adopter does in that store what
//! the dead node would have done to hand its sessions over. Each call leaves the store in a state that the dead node could
//! have produced, so that node may come back at any time.
//!
//! Calls that access a store may block, so neither a shard nor the cluster thread may make them.

use std::io;
use std::time::Duration;

use crate::calendar::Calendar;
use crate::handover::{Fate, Filter, SessionCopy};
use crate::outbox::OutboxEntry;
use crate::paging::MovingPage;
use crate::routes::Batch;

/// Access to the stores of all nodes, by node name.
pub trait OrphanedStores: Send + Sync {
    /// A running node commits to its store at least once per period.
    fn pulse_period(&self) -> Duration;

    /// Two numbers that identify the last commit to `node`'s store. The pair changes with each commit.
    ///
    /// # Errors
    /// When the store cannot be reached.
    fn pulse(&self, node: &str) -> io::Result<(u64, u64)>;

    /// Takes over `node`'s store and fences it: a process that still has the store open can no longer commit.
    ///
    /// # Errors
    /// When the store cannot be reached, read or written, or the node has no store in this build's format.
    fn open(&self, node: &str) -> io::Result<Box<dyn OrphanedStore>>;
}

/// Where an adopter sends messages that no session in the orphaned store takes.
#[derive(Clone, Debug)]
pub struct ForwardTargets {
    /// The adopter's Raft id. A shared group's message goes to the adopter, which picks another subscriber in the group.
    pub heir: u64,
    /// The Raft ids of all members except the dead node. A message for a session that has moved goes to each member, because
    /// any member may hold the session now.
    pub members: Vec<u64>,
    /// The last Raft log index that the adopter has applied.
    pub index: u64,
}

/// An open orphaned store. A call fails when the store cannot be reached or a row cannot be read. A call that writes also
/// fails when another process has taken the store over since. After a failure, make no more calls.
pub trait OrphanedStore: Send {
    /// The calendar that the times in this store refer to.
    fn calendar(&self) -> Calendar;

    /// Deletes a session from this store. `epoch` is the index of the Raft log entry that ended the session here. Messages
    /// that other sessions are to get go to the store's outboxes.
    fn release(
        &mut self,
        client_id: &str,
        epoch: u64,
        fate: Fate,
        targets: &ForwardTargets,
    ) -> io::Result<()>;

    /// As [`Self::release`] for each client id, epoch and fate, perhaps in fewer commits.
    fn release_all(
        &mut self,
        sessions: &[(String, u64, Fate)],
        targets: &ForwardTargets,
    ) -> io::Result<()>;

    /// Commits messages from another node's outbox for the dead node, with their deduplication watermarks. Repeats are
    /// recognised only among messages that have a serial.
    fn receive(&mut self, batch: Batch, targets: &ForwardTargets) -> io::Result<()>;

    /// Keeps [`Self::settle`] from queueing the wills whose ids are superseded. Returns their number.
    fn drop_wills(&mut self, is_superseded: &dyn Fn(u64) -> bool) -> io::Result<usize>;

    /// Queues the messages that [`Self::receive`] committed for their sessions, or forwards them to sessions that have
    /// moved.
    fn settle(&mut self, targets: &ForwardTargets) -> io::Result<()>;

    /// As [`Self::settle`], but it may leave out the sessions of other clients, and then takes no longer in a large store. A
    /// copy that is not whole needs [`Self::settle`]: its forwarding record would send the same messages again.
    fn settle_for(&mut self, client_ids: &[String], targets: &ForwardTargets) -> io::Result<()>;

    /// The subscriptions of a session; `None`: there is no such session.
    fn filters(&mut self, client_id: &str) -> io::Result<Option<Vec<Filter>>>;

    /// A session without its subscriptions, as for [`Step::Copy`](crate::handover::Step::Copy). Counts as a write, and fails
    /// if there is no such session.
    fn copy(&mut self, client_id: &str, cut: u64, is_whole: bool) -> io::Result<SessionCopy>;

    /// The ids of the sessions that are segments of shared groups' backlogs, or spools.
    fn queue_only_sessions(&mut self) -> io::Result<Vec<String>>;

    /// Whether the client's queue is too long for one copy, and has to be read with [`Self::queue_page`] first.
    fn has_long_queue(&mut self, client_id: &str) -> io::Result<bool>;

    /// The size of a session's queue.
    fn queue_bytes(&mut self, client_id: &str) -> io::Result<u64>;

    /// The free space of this node's disk, if the store lies there.
    fn free_bytes(&self) -> Option<u64>;

    /// The page of a session's queue above the sequence number `after`, without messages in flight.
    fn queue_page(&mut self, client_id: &str, after: u64) -> io::Result<MovingPage>;

    /// As [`Self::copy`], without the messages that [`Self::queue_page`] has up to the sequence number `after`.
    fn copy_after(
        &mut self,
        client_id: &str,
        cut: u64,
        is_whole: bool,
        after: u64,
    ) -> io::Result<SessionCopy>;

    /// Deletes the `delivered` entries from the outbox for `peer`, and returns the first page of the remaining outbox
    /// entries.
    fn parcels(&mut self, peer: u64, delivered: &[OutboxEntry]) -> io::Result<Vec<OutboxEntry>>;

    /// Whether the queues of released sessions keep their room for now. With `false`, those so far are deleted.
    ///
    /// # Errors
    /// The store cannot be written.
    fn defer_deletion(&mut self, defers: bool) -> io::Result<()>;
}
