// SPDX-License-Identifier: Apache-2.0
//! Renews this node's lease, and waits out the leases of others before a change of rows counts as settled.
//!
//! A change is settled when every live member has applied it, or can no longer hold a lease from before it.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::claims;
use corqtt_port::kernel::boottime_ns;
use corqtt_port::locks::lock;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::event::CoreEvent;
use super::handle::Proposer;
use super::requests::{APPLIED, JOIN_MAX};
use super::shared::{RETRY, Shared, TRY_MAX, ToSettle};
use crate::entry::NodeId;
use crate::lease::{LEASES_TO_SETTLE, Lease};
use crate::machine::Machine;
use crate::tick::next_tick;

impl Shared {
    pub(super) async fn follow_shards(self: Arc<Self>) {
        let mut applied = self.shards_applied.subscribe();
        while applied.changed().await.is_ok() {
            let index = *applied.borrow_and_update();
            self.with_lease(|lease| lease.handle_applied(index));
        }
    }

    pub(super) fn with_lease(&self, change: impl FnOnce(&mut Lease)) {
        let changed = {
            let mut lease = lock(&self.lease);
            let before = lease.until_ns();
            change(&mut lease);
            lease.until_ns().filter(|after| Some(*after) != before)
        };
        if let Some(until_ns) = changed {
            self.emit(CoreEvent::Lease(until_ns));
        }
    }

    pub(super) async fn keep_lease(self: Arc<Self>) {
        // use the cluster's timeouts, whatever this node's settings say
        let Some(timeouts) = self.await_tables(Machine::timeouts).await else {
            return;
        };
        if timeouts != self.settings.timeouts {
            log::warn!(
                dead_node_timeout:? = timeouts.dead_node,
                lease:? = timeouts.lease;
                "cluster.dead-node-timeout or cluster.lease differs from the founder's; the founder's values apply"
            );
        }
        let index = *self.shards_applied.borrow();
        self.with_lease(|lease| {
            lease.set_length(timeouts.lease);
            lease.handle_applied(index);
        });
        let mut asking = JoinSet::new();
        loop {
            let (number, period) = {
                let mut lease = lock(&self.lease);
                (lease.ask(boottime_ns()), lease.period())
            };
            let (shared, leader) = (self.clone(), self.raft.leader());
            asking.spawn(async move {
                // a failed request needs no retry, because the next one follows within the lease
                if let Some(index) = shared.ask_for_lease().await {
                    shared.with_lease(|lease| lease.handle_answer(number, index));
                }
            });
            while asking.try_join_next().is_some() {}
            tokio::select! {
                biased;
                () = next_tick(period) => {}
                // an election uses up most of a lease
                Some(()) = self.await_other_leader(leader) => {}
            }
        }
    }

    async fn ask_for_lease(&self) -> Option<u64> {
        match self.raft.leader()? == self.me {
            true => timeout(TRY_MAX, self.grant(self.me)).await.ok()?.ok(),
            false => self.raft.confirmed_index(TRY_MAX).await.ok(),
        }
    }

    /// Waits for the first entry of a leader other than `known`. Returns `None` if Raft stops first.
    async fn await_other_leader(&self, known: Option<NodeId>) -> Option<()> {
        let mut applied = self.applied.clone();
        while self.raft.leader().is_none_or(|now| Some(now) == known) {
            applied.changed().await.ok()?;
        }
        Some(())
    }

    /// How long after a commit no member can hold a lease from before it.
    fn settle_time(&self) -> Duration {
        self.timeouts().lease.mul_f64(LEASES_TO_SETTLE)
    }

    /// Reports each change as settled once this node's shards have applied it, and every other live member has confirmed it
    /// or has lost any lease from before it. The members are asked about one change at a time, but each has its own deadline.
    pub(super) async fn settle(self: Arc<Self>, mut to_settle: watch::Receiver<Option<ToSettle>>) {
        let mut waiting: VecDeque<ToSettle> = VecDeque::new();
        loop {
            // ask only about the newest change: a member that has applied it has applied the earlier ones
            let Some(asked) = waiting.back().copied() else {
                if to_settle.changed().await.is_err() {
                    return;
                }
                waiting.extend(*to_settle.borrow_and_update());
                continue;
            };
            let mut answers = pin!(self.ask_members(asked.index));
            while let Some(first) = waiting
                .front()
                .copied()
                .filter(|first| first.index <= asked.index)
            {
                let settled = tokio::select! {
                    biased;
                    () = &mut answers => asked,
                    () = sleep_until(first.agreed_at + self.settle_time()) => first,
                    Ok(()) = to_settle.changed() => {
                        waiting.extend(*to_settle.borrow_and_update());
                        continue;
                    }
                };
                waiting.retain(|change| change.index > settled.index);
                self.await_shards(settled.index).await;
                self.emit(CoreEvent::Settled(settled.ticket));
            }
        }
    }

    /// Waits until each other live member has applied an index, or has died.
    async fn ask_members(&self, index: u64) {
        // apply the entry here first, so that every node that joined before it is asked too
        self.await_applied(index).await;
        let others: Vec<NodeId> = self.raft.look(|tables| {
            let others = tables
                .nodes()
                .filter(|row| row.is_live && row.node != self.me);
            others.map(|row| row.node).collect()
        });
        let confirms = |node| async move {
            loop {
                // the answer has the number of the last entry of each of the member's streams to this node
                if let Ok(sent) = self.peers.ask(node, APPLIED, &index, JOIN_MAX).await {
                    // also wait for the member's earlier messages, so that a new subscription misses no retained message
                    return self.carrier().received(node, sent).await;
                }
                sleep(RETRY).await;
            }
        };
        let asking = others.into_iter().map(|node| async move {
            tokio::select! {
                biased;
                () = confirms(node) => {}
                // a node that stops declares itself dead, and may never answer
                Some(_) = self.await_tables(|tables| tables.died_at(node)) => {}
            }
        });
        join_all(asking).await;
    }
}

impl Proposer {
    /// How long after a commit no member can hold a lease from before it.
    pub(crate) fn settle_time(&self) -> Duration {
        self.shared.settle_time()
    }

    /// Whether the lease has lapsed so recently that an election may be the reason.
    pub(crate) fn expects_lease(&self, lease: &claims::LeaseGrant) -> bool {
        let lapsed_ns = boottime_ns().checked_sub(lease.until_ns());
        lapsed_ns.is_some_and(|lapsed_ns| Duration::from_nanos(lapsed_ns) < self.settle_time())
    }

    pub(crate) fn reaches_majority(&self, hears: impl Fn(NodeId) -> bool) -> bool {
        self.shared.reaches_majority(hears)
    }

    pub(crate) fn term(&self) -> u64 {
        self.shared.raft.term()
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.shared.raft.leader()
    }
}
