// SPDX-License-Identifier: Apache-2.0
//! The replicated state machine: its tables, and how a log entry changes them.
//!
//! Rows belong to an incarnation of a node. A starting node announces all its rows in a *series*, and then each change as a
//! numbered *delta*. A repeat is ignored and a gap is refused. A node that comes back thus replaces its old rows. A dead
//! node leaves only its persistent sessions, their routes, and its wills, which become *due*: another node publishes them.

mod announcements;
mod bypass;
mod clients;
mod invariants;
mod ledger;
mod moves;
mod nodes;
mod output;
mod placement;
mod recent_wills;
mod records;
mod routes;
mod row_counts;
mod snapshot;
mod table;
mod will_rows;
mod wills;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::{ClientEntry, Entry, Incarnation, NodeId, Timeouts};
use crate::level::ProtocolLevel;
use bypass::Bypasses;
pub use clients::{ClientRow, Kind};
use ledger::Ledger;
pub(crate) use ledger::LedgerUpdate;
pub use ledger::{LedgerRow, OrphanCursor};
pub(crate) use moves::Move;
use nodes::Node;
pub use nodes::NodeRow;
pub use output::{Answer, Output, Refusal, Verdict};
pub(crate) use placement::{Placement, Replica, ReplicaId, Role};
use recent_wills::RecentWills;
pub use records::Record;
use records::Records;
pub use row_counts::MemberRowCounts;
pub use snapshot::InvalidSnapshot;
use table::Table;
pub use table::TableMetrics;
use will_rows::WillRow;
pub(crate) use wills::PendingWill;

/// The cluster's tables as of one log index.
///
/// Call [`Self::apply`] once for each committed entry, in log order. Machines that have applied the same entries have the
/// same tables. Only their [`Output`]s differ, because those are for the machine's own node.
#[derive(Clone, Debug)]
pub struct Machine {
    me: NodeId,
    state: State,
    outputs: Vec<Output>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct State {
    cluster: Option<NonZeroU64>,
    timeouts: Option<Timeouts>,
    nodes: BTreeMap<NodeId, Node>,
    clients: Table<ClientRow>,
    /// The wills of running incarnations, keyed by [`will_rows::will_key`].
    wills: Table<WillRow>,
    /// Wills that wait to be published, mostly of ended incarnations. By client id; at most `DUE_MAX` each, the oldest
    /// first.
    due: Table<Vec<WillRow>>,
    bans: BTreeSet<CompactString>,
    /// Running hand-overs, by client id.
    moves: BTreeMap<CompactString, Move>,
    /// The index of the last applied entry.
    applied: u64,
    /// Stored in the snapshot's header, because snapshot version 3 has no field for the level.
    #[serde(skip)]
    protocol_level: ProtocolLevel,
    /// A snapshot stores this and all fields below separately, after the tables of snapshot version 3.
    #[serde(skip)]
    records: Records,
    #[serde(skip)]
    recent_wills: RecentWills,
    /// An upper bound on the retained-message timestamps of all wills that were announced as published (ns).
    #[serde(skip)]
    will_stamp_ns: u64,
    #[serde(skip)]
    bypasses: Bypasses,
    #[serde(skip)]
    ledger: Ledger,
}

impl Machine {
    /// Empty tables for the node `me`.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            state: State::default(),
            outputs: Vec::new(),
        }
    }

    /// The protocol level that every member speaks.
    #[must_use]
    pub const fn protocol_level(&self) -> ProtocolLevel {
        self.state.protocol_level
    }

    /// The index of the last applied entry; 0 before the first.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.state.applied
    }

    /// The cluster's id, once the cluster is founded.
    #[must_use]
    pub const fn cluster(&self) -> Option<NonZeroU64> {
        self.state.cluster
    }

    /// The cluster's timeouts, once the cluster is founded.
    #[must_use]
    pub const fn timeouts(&self) -> Option<Timeouts> {
        self.state.timeouts
    }

    /// Whether a client id is banned.
    #[must_use]
    pub fn is_banned(&self, client_id: &str) -> bool {
        self.state.bans.contains(client_id)
    }

    /// Takes the outputs that applied entries have produced for this node, in order.
    pub fn poll_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Applies the entry at `index`, which must be above [`Self::applied`].
    pub fn apply(&mut self, index: u64, entry: Entry) -> Answer {
        debug_assert!(index > self.state.applied, "each entry once, in order");
        self.state.applied = index;
        let answer = self.execute(index, entry).unwrap_or_else(Answer::Refused);
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
        answer
    }

    fn execute(&mut self, index: u64, entry: Entry) -> Result<Answer, Refusal> {
        if let Some(update) = LedgerUpdate::decode(&entry, self.state.protocol_level)? {
            return self.update_ledger(update).map(|()| Answer::Done);
        }
        let done = match entry {
            Entry::Batch(entries) => return Ok(self.execute_batch(index, entries)),
            Entry::ProtocolLevel(level) => {
                self.state.protocol_level = level.max(self.state.protocol_level);
                Ok(())
            }
            Entry::SetRecord {
                key,
                value,
                replaces,
            } => self
                .check_placement(&key, &value)
                .and_then(|()| self.state.records.set(index, key, value, replaces)),
            Entry::Bypassed { node, holder } => {
                self.bypass(index, node, holder);
                Ok(())
            }
            Entry::Founded { cluster, timeouts } => self.found(cluster, timeouts),
            Entry::Joined { node, name } => self.join(node, name),
            Entry::Rows { node, boot, rows } => self.rows(index, node, boot, rows),
            Entry::Claim(claim) => return self.claim(index, claim, None).map(Answer::Claim),
            Entry::ClaimWithWill { claim, name } => {
                return self.claim(index, claim, Some(name)).map(Answer::Claim);
            }
            Entry::Unclaimed { node, boot, number } => {
                return self.withdraw_claim(node, boot, number).map(Answer::Claim);
            }
            Entry::Freeze {
                client_id,
                node,
                boot,
            } => self.freeze(index, client_id, node, boot),
            Entry::HandOver {
                client_id,
                began,
                stage,
            } => self.hand_over(index, client_id, began, stage),
            Entry::HolderDown {
                node,
                boot,
                is_down,
            } => self.holder_down(node, boot, is_down),
            Entry::Adopted {
                node,
                died_at,
                is_wound_up: is_finalised,
            } => self.adopted(node, died_at, is_finalised),
            Entry::NodeDead { node, boot } => return Ok(self.node_dead(node, boot)),
            Entry::NodeFailed {
                node,
                boot,
                adopter,
            } => return self.node_failed(index, node, boot, adopter),
            Entry::NodeRemoved { node, boot } => self.node_removed(node, boot),
            Entry::Ban {
                client_id,
                is_banned,
            } => return Ok(self.ban(client_id, is_banned)),
        };
        done.map(|()| Answer::Done)
    }

    fn execute_batch(&mut self, index: u64, entries: Vec<ClientEntry>) -> Answer {
        let outcomes = entries
            .into_iter()
            .map(|entry| self.execute(index, entry.into()));
        let answers = outcomes.map(|outcome| outcome.unwrap_or_else(Answer::Refused));
        Answer::Batch(answers.collect())
    }

    fn node_dead(&mut self, node: NodeId, incarnation: Incarnation) -> Answer {
        if self.is_running(node, incarnation) {
            if node == self.me {
                self.outputs.push(Output::Died { boot: incarnation });
            }
            self.end_incarnation(node);
        }
        Answer::Done
    }

    fn node_failed(
        &mut self,
        index: u64,
        node: NodeId,
        incarnation: Incarnation,
        adopter: NodeId,
    ) -> Result<Answer, Refusal> {
        // a late repeat must not take the store from a later incarnation
        if !self.is_running(node, incarnation) {
            return Ok(Answer::Done);
        }
        self.node_dead(node, incarnation);
        let (mut placement, version) = self.placement(node);
        let Some(id) = placement.voter_on(adopter) else {
            return Ok(Answer::Done);
        };
        placement.name(id);
        self.execute(index, placement.entry(node, version))
    }

    fn node_removed(
        &mut self,
        node: NodeId,
        incarnation: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        if let Some(known) = self.state.nodes.get(&node)
            && known.incarnation != incarnation
        {
            return Err(known.other_boot());
        }
        self.remove(node);
        Ok(())
    }

    fn ban(&mut self, client_id: CompactString, is_banned: bool) -> Answer {
        if is_banned {
            self.state.bans.insert(client_id.clone());
        } else {
            self.state.bans.remove(&client_id);
        }
        // even if nothing changed, because the shard that asked for the ban waits for this output
        self.outputs.push(Output::Ban {
            client_id,
            is_banned,
        });
        Answer::Done
    }

    fn found(&mut self, cluster: NonZeroU64, timeouts: Timeouts) -> Result<(), Refusal> {
        if self.state.cluster.is_some() {
            return Err(Refusal::Founded);
        }
        if !timeouts.are_possible() {
            return Err(Refusal::Timeouts);
        }
        self.state.cluster = Some(cluster);
        self.state.timeouts = Some(timeouts);
        Ok(())
    }
}

/// Picks a node for a key by rendezvous hashing (Thaler and Ravishankar 1998). Every member picks the same node, and
/// different keys spread over all nodes.
fn rendezvous(nodes: &[NodeId], client_id: &str) -> Option<NodeId> {
    let weight = |node: &NodeId| {
        let mut key = node.0.get().to_le_bytes().to_vec();
        key.extend_from_slice(client_id.as_bytes());
        (xxh3_64(&key), *node)
    };
    nodes.iter().copied().max_by_key(weight)
}
