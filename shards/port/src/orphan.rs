// SPDX-License-Identifier: Apache-2.0
//! The store of a dead node, where another one can open it: that one is its *heir*, and does there what the dead one would have
//! done to hand its sessions over. Each call leaves the store as its own node could have, so that may come back at any time.
//!
//! All calls may wait for the store: they are not for a shard, nor for the cluster's thread.

use std::io;
use std::time::Duration;

use crate::calendar::Calendar;
use crate::handover::{Fate, Filter, SessionCopy};
use crate::outbox::OutboxEntry;
use crate::routes::Batch;

/// The stores of all nodes, by their names.
pub trait OrphanedStores: Send + Sync {
    /// A process that runs commits at least once in this time.
    fn pulse_period(&self) -> Duration;

    /// Epoch and number of the last commit.
    ///
    /// # Errors
    /// When the store cannot be reached.
    fn pulse(&self, node: &str) -> io::Result<(u64, u64)>;

    /// Takes a store over: a process that still has it commits nothing any more.
    ///
    /// # Errors
    /// When it cannot be reached, or there is none of that name.
    fn open(&self, node: &str) -> io::Result<Box<dyn OrphanedStore>>;
}

/// Where messages go that no session of an estate takes.
#[derive(Clone, Debug)]
pub struct ForwardTargets {
    /// Raft id of the heir: it finds members for those of shared groups.
    pub heir: u64,
    /// Of all members but the dead one: one of them has the session that a message is relayed for.
    pub members: Vec<u64>,
    /// The entry that the heir has applied last.
    pub index: u64,
}

/// One that is open. A call fails when the store cannot be reached, and one that writes also when somebody has taken the store
/// over since; then nothing more is to be asked of it.
pub trait OrphanedStore: Send {
    /// Its times are by this.
    fn calendar(&self) -> Calendar;

    /// Drops a session that is over there by the entry at `epoch`; what others are to get of it goes to the outboxes.
    fn release(
        &mut self,
        client_id: &str,
        epoch: u64,
        fate: Fate,
        targets: &ForwardTargets,
    ) -> io::Result<()>;

    /// Commits what another node had for the dead one, with its marks, and without what came before.
    fn receive(&mut self, batch: Batch, targets: &ForwardTargets) -> io::Result<()>;

    /// What was received goes to the sessions, or is relayed.
    fn settle(&mut self, targets: &ForwardTargets) -> io::Result<()>;

    /// The subscriptions of a session; `None`: there is no such session.
    fn filters(&mut self, client_id: &str) -> io::Result<Option<Vec<Filter>>>;

    /// The rest of it, as for [`Step::Copy`](crate::handover::Step::Copy); counts as a write.
    fn copy(&mut self, client_id: &str, cut: u64, is_whole: bool) -> io::Result<SessionCopy>;

    /// The first page of the outbox for a peer, once `delivered` have left it.
    fn parcels(&mut self, peer: u64, delivered: &[OutboxEntry]) -> io::Result<Vec<OutboxEntry>>;
}
