// SPDX-License-Identifier: Apache-2.0
//! Finds the dead nodes that this node is to adopt, and opens their stores: in Redis, or as a replica on this node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::locks::lock;
use corqtt_port::orphan::{OrphanedStore, OrphanedStores};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::adopter::Adopter;
use super::{HandOvers, TIDY_PERIOD};
use crate::entry::NodeId;
use crate::machine::Machine;
use crate::threads::run_blocking;
use crate::tick::next_tick;

/// How often the members are looked at while one of them is dead or unlinked.
const LOOK_PERIOD: Duration = Duration::from_millis(100);
/// A node that has committed since its link ended must be silent for this many pulse periods, which outlasts a hung
/// connection to its store.
const LONG_WATCH_PERIODS: u32 = 4;

/// An open store, and the index of its node's death. `None`: it is no longer this node's to adopt.
type Orphan = Option<(Box<dyn OrphanedStore>, u64)>;

impl HandOvers {
    /// Runs an adoption task for each member whose adopter is this node.
    pub(super) async fn watch_dead_nodes(self: Arc<Self>) {
        let began = Instant::now();
        let mut watched: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
        loop {
            let is_away = |node: &NodeId| !self.is_linked(*node) || self.died_at(*node).is_some();
            match self.proposer.others().iter().any(is_away) {
                true => next_tick(LOOK_PERIOD).await,
                false => self.proposer.next_check().await,
            }
            watched.retain(|_, task| !task.is_finished());
            let others = self.proposer.others().into_iter();
            for node in others.filter(|node| self.is_adopter_of(*node)) {
                let run_adoption = || tokio::spawn(self.clone().run_adoption(node, began));
                watched.entry(node).or_insert_with(run_adoption);
            }
        }
    }

    /// False once the adoption is finalised: nothing is left to collect or deliver.
    pub(super) fn is_adopter_of(&self, node: NodeId) -> bool {
        let is_orphaned = match self.proposer.replication() {
            Some(replication) => replication.leads(node),
            None => !self.is_linked(node) || self.is_silent(node),
        };
        is_orphaned
            && self.proposer.with_tables(|tables| {
                !tables.is_finalised(node) && tables.adopter_of(node) == Some(self.proposer.me())
            })
    }

    /// Whether another node can open the store of `node`: in Redis, or as a replica.
    pub(super) fn is_adoptable(&self, tables: &Machine, node: NodeId) -> bool {
        self.holder.estates.is_some() || tables.is_adoptable(node, |_| true)
    }

    async fn run_adoption(self: Arc<Self>, dead: NodeId, began: Instant) {
        let Some(row) = self.proposer.with_tables(|tables| tables.node(dead)) else {
            return;
        };
        let opened = match &self.holder.estates {
            Some(stores) => {
                self.open_shared_store(stores.clone(), dead, row.name.clone(), began)
                    .await
            }
            None => self.open_replica(dead, row.name.clone()).await,
        };
        match opened {
            Ok(None) => {}
            Ok(Some((store, died_at))) => {
                let grace = self.grace_of(dead, began);
                let adopter = Arc::new(Adopter::new(self.clone(), row, died_at, store, grace));
                lock(&self.adoptions).insert(dead, Arc::downgrade(&adopter));
                adopter.run().await;
                lock(&self.adoptions).remove(&dead);
            }
            Err(error) => {
                log::warn!(node = row.name.as_str(), error:% = error; "cannot open the store of a dead node, retrying");
                sleep(3 * TIDY_PERIOD).await;
            }
        }
    }

    fn away_for(&self, node: NodeId, began: Instant) -> Duration {
        let silent_for = self.proposer.silent_for(node, began);
        silent_for.max(self.unlinked_for(node))
    }

    /// What an early death has left of `dead-node-timeout`. A node that has a link is not about to restart.
    fn grace_of(&self, dead: NodeId, began: Instant) -> Duration {
        let away_for = self.away_for(dead, began).max(self.silent_for(dead));
        match self.proposer.with_tables(Machine::timeouts) {
            Some(limits) if !self.is_linked(dead) => limits.dead_node.saturating_sub(away_for),
            _ => Duration::ZERO,
        }
    }

    async fn open_replica(&self, dead: NodeId, name: CompactString) -> io::Result<Orphan> {
        match (self.proposer.replication().cloned(), self.died_at(dead)) {
            (Some(replication), Some(died_at)) if self.holder.lease.is_current() => Ok(Some((
                run_blocking(move || replication.adopt(dead, &name)).await?,
                died_at,
            ))),
            _ => Ok(None),
        }
    }

    /// Waits until `dead` is declared dead, and returns that entry's index. `None` if it is no longer this node's to adopt.
    async fn await_death(&self, dead: NodeId, began: Instant) -> Option<u64> {
        while self.is_adopter_of(dead) {
            // a node that stops cleanly is dead at once but usually restarts soon, so it must also have been away for
            // `dead-node-timeout`
            let (died_at, timeouts) = self
                .proposer
                .with_tables(|tables| (tables.died_at(dead), tables.timeouts()));
            let away_for = self.away_for(dead, began);
            if died_at.is_some()
                && timeouts.is_some_and(|limits| away_for >= limits.dead_node)
                && !self.proposer.is_starting(dead)
                && self.holder.lease.is_current()
            {
                return died_at;
            }
            sleep(LOOK_PERIOD).await;
        }
        None
    }

    /// Opens the store of `dead` once that node is dead and has stopped committing; one that commits is only partitioned.
    async fn open_shared_store(
        &self,
        stores: Arc<dyn OrphanedStores>,
        dead: NodeId,
        name: CompactString,
        began: Instant,
    ) -> io::Result<Orphan> {
        let pulse = || {
            let (stores, name) = (stores.clone(), name.clone());
            run_blocking(move || stores.pulse(&name))
        };
        let mut period = stores.pulse_period();
        let died_at = loop {
            let before = pulse().await?;
            sleep(period).await;
            let Some(died_at) = self.await_death(dead, began).await else {
                return Ok(None);
            };
            if pulse().await? == before {
                break died_at;
            }
            period = LONG_WATCH_PERIODS * stores.pulse_period();
        };
        let store = run_blocking(move || stores.open(&name)).await?;
        Ok(Some((store, died_at)))
    }
}
