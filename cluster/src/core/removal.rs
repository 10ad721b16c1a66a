// SPDX-License-Identifier: Apache-2.0
//! Removes a member on an operator's order, and finds out beforehand what the other members would lose with it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};

use super::handle::Proposer;
use super::records::RecordError;
use super::requests::{IS_LEAVING, IS_RUNNING};
use super::shared::Shared;
use crate::entry::{Entry, Incarnation, NodeId};
use crate::machine::{Answer, NodeRow};

/// A member that takes longer to answer counts as down. Its link alone would look alive for seconds after its end.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What a member says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Running,
    /// It shuts down, and gives up its vote and its store first.
    Leaving,
    /// It shuts down, and stays a member.
    Stopping,
    Silent,
}

/// What the other members would lose with one of them.
#[derive(Clone, Debug)]
pub struct RemovalCost {
    /// The activity of the member that is to be removed.
    pub activity: Activity,
    pub lost_majority: Option<LostMajority>,
    /// The members that are down, and whose stores the running ones cannot adopt without this member's copy.
    pub stranded_stores: Vec<String>,
}

/// The voters after a removal, if too few of them would be up.
#[derive(Clone, Debug)]
pub struct LostMajority {
    pub voters: usize,
    pub voters_up: usize,
    /// The voters that are down. If there are none, the member relays a link between the others, or all others leave.
    pub down: Vec<String>,
}

impl Proposer {
    /// Asks each member whether it runs, and reckons what the others would lose with `node`.
    pub async fn removal_cost(&self, node: NodeId) -> RemovalCost {
        let shared = &self.shared;
        let rows: Vec<NodeRow> = self.with_tables(|tables| tables.nodes().collect());
        let asking = (rows.iter()).map(async |row| (row.node, shared.activity_of(row.node).await));
        let mut others = BTreeMap::from_iter(join_all(asking).await);
        let activity = others.remove(&node).unwrap_or(Activity::Silent);
        others.retain(|_, activity| *activity != Activity::Leaving);
        RemovalCost {
            activity,
            lost_majority: shared.majority_without(node, &others),
            stranded_stores: shared.stores_stranded_without(node, &others),
        }
    }

    /// Removes a member with its routes and sessions, without asking that node. Returns false if the node is a member whose
    /// last incarnation is not `incarnation`.
    ///
    /// # Errors
    /// The cluster has not agreed. The error says whether it may still do so.
    pub async fn remove_node(
        &self,
        node: NodeId,
        incarnation: Option<Incarnation>,
    ) -> Result<bool, RecordError> {
        let removed = Entry::removal(node, incarnation);
        Ok(self.propose_order(&removed).await?.answer == Answer::Done)
    }
}

impl Shared {
    /// The answer to [`IS_LEAVING`].
    pub(super) fn is_about_to_leave(&self) -> bool {
        self.admin.is_to_leave.load(Ordering::SeqCst) || self.is_leaving()
    }

    async fn activity_of(&self, node: NodeId) -> Activity {
        let (is_running, is_leaving) = if node == self.me {
            let is_running = !self.is_shutting_down();
            (Some(is_running), Some(self.is_about_to_leave()))
        } else {
            let ask = async |kind| self.peers.ask(node, kind, &(), ANSWER_MAX).await.ok();
            join(ask(IS_RUNNING), ask(IS_LEAVING)).await
        };
        match (is_running, is_leaving) {
            (_, Some(true)) => Activity::Leaving,
            (Some(true), _) => Activity::Running,
            (Some(false), _) => Activity::Stopping,
            (None, _) => Activity::Silent,
        }
    }

    /// `staying` has the members that neither leave nor are `node`.
    fn majority_without(
        &self,
        node: NodeId,
        staying: &BTreeMap<NodeId, Activity>,
    ) -> Option<LostMajority> {
        let (mut voters, _) = self.raft.members();
        voters.retain(|voter| staying.contains_key(voter));
        if voters.is_empty() {
            // the last voter stays until a learner has taken its place
            voters.extend(staying.keys());
        }
        let (up, down): (Vec<NodeId>, Vec<NodeId>) =
            (voters.iter()).partition(|voter| staying[voter] == Activity::Running);
        // a voter whose link the node relays is cut off without it
        let relays = self.broken_links.all();
        let is_relayed = |voter: &&NodeId| relays.get(voter) == Some(&Some(node));
        let relayed = if node == self.me {
            usize::from(self.broken_links.is_relay())
        } else {
            up.iter().filter(is_relayed).count()
        };
        let voters_up = up.len().saturating_sub(relayed);
        (2 * voters_up <= voters.len()).then(|| LostMajority {
            voters: voters.len(),
            voters_up,
            down: self.sorted_names(down),
        })
    }

    fn stores_stranded_without(
        &self,
        node: NodeId,
        staying: &BTreeMap<NodeId, Activity>,
    ) -> Vec<String> {
        let is_up = |other: NodeId| staying.get(&other) == Some(&Activity::Running);
        let stranded = self.raft.look(|tables| {
            let is_stranded = |owner: &NodeId| {
                let mut copies = tables.placement(*owner).0.replicas.into_values();
                !is_up(*owner)
                    && !tables.is_finalised(*owner)
                    && copies.any(|copy| copy.node == node && copy.votes())
                    && !tables.is_adoptable(*owner, is_up)
            };
            Vec::from_iter(staying.keys().copied().filter(is_stranded))
        });
        self.sorted_names(stranded)
    }

    fn sorted_names(&self, nodes: Vec<NodeId>) -> Vec<String> {
        let names = nodes.into_iter().map(|node| self.name_of(node).into());
        let mut names: Vec<String> = names.collect();
        names.sort_unstable();
        names
    }
}
