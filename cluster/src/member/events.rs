// SPDX-License-Identifier: Apache-2.0
//! Passes the cluster's events on to the shards.
//!
//! The shards get an entry's routes before its other effects. Before the lease is extended, they hear of *stranded* sessions:
//! those whose clients began new sessions elsewhere while this node was down.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use corqtt_port::claims::FromCluster;
use corqtt_port::handover::Fate;
use corqtt_port::kernel::boottime_ns;
use corqtt_port::locks::lock;
use corqtt_topics::ShardId;

use super::Member;
use crate::core::CoreEvent;
use crate::entry::Incarnation;
use crate::machine::Output;

impl Member {
    pub(super) fn handle_event(self: &Arc<Self>, event: CoreEvent) {
        match event {
            CoreEvent::Begun {
                boot: incarnation,
                ended,
            } => {
                // the previous incarnation's death may have been skipped by a snapshot, which yields no `Died` output for it
                let before = lock(&self.clients).incarnation();
                if let Some(before) = before.filter(|before| *before != incarnation) {
                    self.handle_death(before);
                }
                lock(&self.clients).begin(incarnation);
                self.exchange.intake().handle_begun(self.lease.applied());
                self.exchange.intake().set_informed(true);
                for (client_id, epoch, fate) in ended {
                    self.end_session(&client_id, epoch, fate);
                }
                if let Some(hand_overs) = self.hand_overs.get() {
                    hand_overs.handle_begun();
                    // `tidy` sends its request to the shards at once, and their replies are not needed
                    drop(hand_overs.tidy());
                }
            }
            CoreEvent::Applied(applied) => {
                let index = self.exchange.apply(applied.index, &applied.outputs);
                self.watch_protocol_level();
                // after the routes, so that wills reach the subscribers that these entries add
                for output in &applied.outputs {
                    self.handle_output(output);
                }
                self.has_applied(index);
            }
            // after a pause of the process, the first lease of a new incarnation may have expired already
            CoreEvent::Lease(until_ns) if until_ns > boottime_ns() && !self.is_catching_up() => {
                self.release_stranded();
                self.lease.extend(until_ns);
                self.may_open();
            }
            CoreEvent::DeclaredDead(incarnation) => self.handle_death(incarnation),
            CoreEvent::Committed(ticket) => {
                let connections = lock(&self.wills).handle_committed(ticket);
                for (shard, connection) in connections {
                    self.mailboxes
                        .tell(shard, FromCluster::WillCommitted(connection));
                }
            }
            CoreEvent::Settled(ticket) => {
                lock(&self.wills).handle_settled(ticket);
                self.exchange.settled(ticket);
            }
            CoreEvent::Directions(directions) => {
                for shard in 0..self.shards {
                    self.mailboxes.direct(ShardId(shard), directions.clone());
                }
            }
            CoreEvent::Out(why) => {
                log::error!("the broker stops, because this node is not in the cluster: {why}");
                *lock(&self.ready) = None;
                self.exclusion.get_or_init(|| why);
                (self.stop_broker)();
            }
            _ => {}
        }
    }

    fn handle_output(self: &Arc<Self>, output: &Output) {
        match output {
            Output::Taken {
                client_id,
                boot: incarnation,
                connection,
            } => {
                let number = *connection;
                if lock(&self.clients).incarnation() == Some(*incarnation) {
                    // the client's new node waits for the will only as long as this node's lease lasts
                    if !self.lease.is_current() {
                        self.drop_late_will(client_id, number);
                    }
                    self.notify_owner(client_id, |client_id| FromCluster::Taken {
                        client_id,
                        number,
                    });
                }
            }
            // without a running incarnation this is ignored: the next `Begun` event lists the ended sessions
            Output::Ended {
                client_id,
                epoch,
                fate,
            } if lock(&self.clients).incarnation().is_some() => {
                self.end_session(client_id, *epoch, *fate);
            }
            Output::Fresh { client_id, epoch } if lock(&self.clients).incarnation().is_some() => {
                let epoch = *epoch;
                self.notify_owner(client_id, |client_id| FromCluster::Fresh {
                    client_id,
                    epoch,
                });
            }
            Output::WillDue {
                boot: incarnation,
                id,
                client_id,
                will,
            } if lock(&self.clients).incarnation() == Some(*incarnation) => {
                self.schedule_will(*id, client_id, will);
            }
            Output::WillVoid { id } => lock(&self.wills).handle_void(*id),
            Output::WillTooLate {
                client_id,
                connection,
            } if lock(&self.clients).incarnation().is_some() => {
                self.drop_late_will(client_id, *connection);
            }
            Output::WillsSuperseded { names } => {
                self.replica
                    .superseded_wills()
                    .extend(names.iter().copied());
            }
            Output::Bypassed { holder } => {
                if let Some(hand_overs) = self.hand_overs.get() {
                    hand_overs.catch_up(*holder);
                }
            }
            Output::Died { boot: incarnation } => self.handle_death(*incarnation),
            Output::Ban {
                client_id,
                is_banned,
            } => {
                let banned = *is_banned;
                self.notify_owner(client_id, |client_id| FromCluster::Ban {
                    client_id,
                    banned,
                });
            }
            _ => {}
        }
    }

    fn is_catching_up(&self) -> bool {
        self.hand_overs
            .get()
            .is_some_and(|hand_overs| hand_overs.is_catching_up())
    }

    fn drop_late_will(&self, client_id: &str, number: u64) {
        let too_late = |client_id| FromCluster::WillTooLate { client_id, number };
        self.notify_owner(client_id, too_late);
    }

    fn end_session(&self, client_id: &str, epoch: u64, fate: Fate) {
        if fate == Fate::Stranded && !self.lease.is_current() {
            self.exchange.intake().set_informed(false);
            return lock(&self.stranded).push((client_id.into(), epoch));
        }
        self.notify_owner(client_id, |client_id| FromCluster::Ended {
            client_id,
            epoch,
            fate,
        });
    }

    /// Tells the shards of the stranded sessions (replaced by new ones on other nodes) that waited for a lease, and then lets
    /// the peers' messages in again.
    fn release_stranded(&self) {
        let fate = Fate::Stranded;
        for (client_id, epoch) in std::mem::take(&mut *lock(&self.stranded)) {
            self.notify_owner(&client_id, |client_id| FromCluster::Ended {
                client_id,
                epoch,
                fate,
            });
        }
        self.exchange.intake().set_informed(true);
    }

    /// Handles the death of an incarnation of this node. If it is the current one, the shards close their connections.
    fn handle_death(&self, incarnation: Incarnation) {
        let mut clients = lock(&self.clients);
        if clients.incarnation() == Some(incarnation) {
            if !self.is_stopping.load(Ordering::Relaxed) {
                log::error!("the cluster declared this node dead; its clients must reconnect");
                // a unit test breaks this rule on purpose, as a clock that drifts too far would
                #[cfg(not(test))]
                debug_assert!(!self.lease.is_current(), "a dead node holds no lease");
            }
            // other nodes no longer wait for a dead node to apply their routes, so its lease is worthless
            self.lease.revoke();
            // hold back the peers' messages until the next incarnation has looked up which sessions have ended
            self.exchange.intake().set_informed(false);
            lock(&self.stranded).clear();
            let number = clients.end();
            let mut wills = vec![Vec::new(); usize::from(self.shards)];
            for client_id in lock(&self.wills).end() {
                wills[(self.owner)(&client_id)].push(client_id.as_str().into());
            }
            for (shard, wills) in (0..self.shards).zip(wills) {
                self.mailboxes
                    .tell(ShardId(shard), FromCluster::Over { number, wills });
            }
        }
    }
}
