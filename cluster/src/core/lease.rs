// SPDX-License-Identifier: Apache-2.0
//! Renews this node's lease, and waits out the leases of others before a change of rows counts as settled.
//!
//! A change is settled when every live member has applied it, or can no longer hold a lease from before it.

use std::sync::Arc;
use std::time::Duration;

use corqtt_port::kernel::boottime_ns;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::event::CoreEvent;
use super::requests;
use super::shared::{RETRY, Shared, TRY_MAX};
use crate::entry::NodeId;
use crate::lease::Lease;
use crate::machine::Machine;
use crate::threads::lock;

/// A lease, and what two clocks may differ by.
pub(super) const LEASES_TO_SETTLE: f64 = 1.1;

/// What the cluster has agreed on and not every member may know yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct ToSettle {
    pub(super) index: u64,
    /// Of the last delta that the entries up to it hold.
    pub(super) ticket: u64,
    pub(super) agreed_at: Instant,
}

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
            self.tell(CoreEvent::Lease(until_ns));
        }
    }

    pub(super) async fn keep_lease(self: Arc<Self>) {
        // the cluster's own, whatever this node's settings say
        let Some(timeouts) = self.await_tables(Machine::timeouts).await else {
            return;
        };
        if timeouts != self.settings.timeouts {
            log::warn!(
                dead_node_timeout:? = timeouts.dead_node,
                lease:? = timeouts.lease;
                "the cluster was founded with other timeouts than this node's settings have; those hold"
            );
        }
        let index = *self.shards_applied.borrow();
        self.with_lease(|lease| {
            lease.set_length(timeouts.lease);
            lease.handle_applied(index);
        });
        let mut asking = JoinSet::new();
        loop {
            let now_ns = boottime_ns();
            let (question, next_ns) = {
                let mut lease = lock(&self.lease);
                (lease.poll_question(now_ns), lease.next_question_ns())
            };
            if let Some(number) = question {
                let shared = self.clone();
                asking.spawn(async move {
                    // one that takes longer is worth nothing
                    if let Ok(index) = shared.raft.confirmed_index(TRY_MAX).await {
                        shared.with_lease(|lease| lease.handle_answer(number, index));
                    }
                });
            }
            while asking.try_join_next().is_some() {}
            sleep(Duration::from_nanos(next_ns.saturating_sub(now_ns))).await;
        }
    }

    /// Tells the broker what every member knows that may trust its tables: it says so itself, or could not ask for a
    /// lease since.
    pub(super) async fn settle(self: Arc<Self>, mut to_settle: watch::Receiver<Option<ToSettle>>) {
        while to_settle.changed().await.is_ok() {
            // whoever has this has what was before it
            let latest = *to_settle.borrow_and_update();
            let Some(ToSettle {
                index,
                ticket,
                agreed_at,
            }) = latest
            else {
                continue;
            };
            // whoever became a member before it is to be asked too
            let mut applied = self.applied.clone();
            if applied.wait_for(|applied| *applied >= index).await.is_err() {
                return;
            }
            let (lease, members) = self.raft.look(|tables| {
                let members = tables.nodes().filter(|row| row.is_live);
                let members: Vec<NodeId> = members.map(|row| row.node).collect();
                (tables.timeouts().map(|timeouts| timeouts.lease), members)
            });
            let lease = lease.unwrap_or(self.settings.timeouts.lease);
            let others = members.into_iter().filter(|node| *node != self.me);
            let (peers, carrier) = (&self.peers, &self.carrier);
            let asking = others.map(|node| async move {
                loop {
                    if let Some(sent) = requests::ask_applied(peers, node, index).await {
                        // whoever then asks what is retained misses nothing
                        return carrier.received(node, sent).await;
                    }
                    sleep(RETRY).await;
                }
            });
            let until = agreed_at + lease.mul_f64(LEASES_TO_SETTLE);
            // by then whoever did not answer does not trust its tables any more
            let _ = timeout_at(until, join_all(asking)).await;
            let mut own = self.shards_applied.subscribe();
            if own.wait_for(|applied| *applied >= index).await.is_err() {
                return;
            }
            self.tell(CoreEvent::Settled(ticket));
        }
    }
}
