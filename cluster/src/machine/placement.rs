// SPDX-License-Identifier: Apache-2.0
//! Where the replicas of each node's store are, and which of them leads. Each placement is a [`super::Record`].
//!
//! The tables enforce that a store has one writer: no other node is named its leader while its owner runs, and the owner
//! begins no incarnation while another node is named.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use compact_str::{CompactString, format_compact};
use serde::{Deserialize, Serialize};

use super::{Machine, Refusal};
use crate::entry::{Entry, NodeId};

/// The key of a placement is this, and the owner's Raft id in hexadecimal.
const PREFIX: &str = "store/";
/// The key of `cluster.replicas`, which is one byte.
const REPLICAS: &str = "replicas";
/// The first byte of an encoded placement.
const VERSION: u8 = 1;
/// This and a node's name are the key of the record that says that a recovery has taken over the node's store. The value is
/// [`MERGED_VERSION`], and the id of the cluster that was given up (big endian).
const MERGED: &str = "merged/";
const MERGED_VERSION: u8 = 1;

/// A replica's id in its Raft group. It is random, so a replica that is made again never casts the vote of a lost one.
pub(crate) type ReplicaId = u64;

/// A replica's part in its group. It is set before the group counts a vote, and taken back only after.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    /// Its node has yet to create it.
    New,
    Learner,
    /// It has caught up, and the group may already count it as a voter.
    Joining,
    Voter,
    /// It is deleted, and the group may still count it as a voter.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) node: NodeId,
    pub(crate) role: Role,
}

impl Replica {
    pub(crate) const fn votes(&self) -> bool {
        matches!(self.role, Role::Joining | Role::Voter)
    }

    /// Whether a majority may have included this replica.
    pub(crate) const fn is_counted(&self) -> bool {
        !matches!(self.role, Role::New | Role::Learner)
    }
}

/// The replicas of one node's store; none while the store is not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) replicas: BTreeMap<ReplicaId, Replica>,
    /// The only replica that the others answer.
    pub(crate) leader: ReplicaId,
    /// Counts how often a leader was named.
    pub(crate) epoch: u64,
    /// The last leader that was allowed to write rows. It therefore has all committed ones.
    pub(crate) writer: ReplicaId,
    /// How often the store went back to its owner since the owner last ran.
    pub(crate) returns: u8,
    /// The owner's `cluster.zone`.
    pub(crate) zone: Option<CompactString>,
    /// The owner leaves the cluster, and is to hold no replicas of other stores.
    pub(crate) is_leaving: bool,
}

impl Placement {
    fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
    }

    /// The entry that replaces the record of this `version`.
    pub(crate) fn entry(&self, owner: NodeId, version: u64) -> Entry {
        Entry::SetRecord {
            key: key(owner),
            value: postcard::serialize_with_flavor(self, vec![VERSION])
                .expect("a placement is a plain value"),
            replaces: version,
        }
    }

    pub(crate) fn leading_node(&self) -> Option<NodeId> {
        self.node_of(self.leader)
    }

    fn node_of(&self, id: ReplicaId) -> Option<NodeId> {
        Some(self.replicas.get(&id)?.node)
    }

    pub(crate) fn is_led_elsewhere(&self, owner: NodeId) -> bool {
        self.leading_node().is_some_and(|node| node != owner)
    }

    /// Whether the replica is listed, and is not lost.
    pub(crate) fn keeps(&self, id: ReplicaId) -> bool {
        self.replicas
            .get(&id)
            .is_some_and(|copy| copy.role != Role::Lost)
    }

    pub(crate) fn votes(&self, id: ReplicaId) -> bool {
        self.replicas.get(&id).is_some_and(Replica::votes)
    }

    /// The replica on this node, if every majority counts it.
    pub(super) fn voter_on(&self, node: NodeId) -> Option<ReplicaId> {
        let mut replicas = self.replicas.iter();
        let found = replicas.find(|(_, copy)| copy.node == node && copy.role == Role::Voter);
        found.map(|(id, _)| *id)
    }

    pub(crate) fn set(&mut self, id: ReplicaId, node: NodeId, role: Role) {
        self.replicas.insert(id, Replica { node, role });
    }

    /// Whether the replica is named, and may write.
    pub(crate) const fn is_writer(&self, id: ReplicaId) -> bool {
        self.leader == id && self.writer == id
    }

    /// Whether the replica is the store that the owner serves from. Its engine is ahead of its log's commit index, so it
    /// never follows another leader.
    pub(crate) fn is_primary(&self, owner: NodeId, id: ReplicaId) -> bool {
        self.writer == id && self.node_of(id) == Some(owner)
    }

    /// Whether every majority has included one of the replicas for which `is_there` holds, so that the longest of their logs
    /// has all committed entries. The others cannot outnumber the certain voters among them.
    pub(crate) fn is_covered(&self, is_there: impl Fn(ReplicaId, NodeId) -> bool) -> bool {
        let counted = self.replicas.iter().filter(|(_, copy)| copy.is_counted());
        let (there, missing): (Vec<_>, Vec<_>) =
            counted.partition(|(id, copy)| copy.votes() && is_there(**id, copy.node));
        let voters = there.iter().filter(|(_, copy)| copy.role == Role::Voter);
        voters.count() >= missing.len().max(1)
    }

    /// Whether the replicas on these nodes can take the store over, without the primary.
    pub(crate) fn can_take_over(&self, owner: NodeId, is_there: impl Fn(NodeId) -> bool) -> bool {
        self.is_covered(|id, node| is_there(node) && !self.is_primary(owner, id))
    }

    /// Whether a replica may go on without asking others: it has every committed row, or no other voter can ever return.
    pub(crate) fn may_lead_alone(&self, id: ReplicaId, is_member: impl Fn(NodeId) -> bool) -> bool {
        self.votes(id)
            && (self.writer == id
                || self.is_covered(|other, _| other == id)
                || !self.has_other_voter(id, is_member))
    }

    /// Whether a voter besides this replica is on a node that is still a member.
    pub(crate) fn has_other_voter(
        &self,
        id: ReplicaId,
        is_member: impl Fn(NodeId) -> bool,
    ) -> bool {
        let mut others = self.replicas.iter().filter(|(other, _)| **other != id);
        others.any(|(_, copy)| copy.votes() && is_member(copy.node))
    }

    pub(crate) const fn name(&mut self, id: ReplicaId) {
        self.leader = id;
        self.epoch += 1;
    }

    /// Lets the named leader write. A former primary is of no use any more, and neither is a snapshot that it has begun.
    pub(crate) fn confirm_leader(&mut self, owner: NodeId) {
        if self.is_primary(owner, self.writer) {
            self.replicas.remove(&self.writer);
        }
        self.replicas.retain(|_, copy| copy.is_counted());
        self.writer = self.leader;
    }

    /// Makes a replica the writer and the only voter. The others stay as learners if their logs cannot contradict its own.
    pub(crate) fn lead_alone(&mut self, id: ReplicaId) {
        let keeps_others = self.is_writer(id);
        self.replicas
            .retain(|other, copy| *other == id || keeps_others && copy.role != Role::Lost);
        for (other, copy) in self.replicas.iter_mut().filter(|(_, copy)| copy.votes()) {
            copy.role = if *other == id {
                Role::Voter
            } else {
                Role::Learner
            };
        }
        self.name(id);
        self.writer = id;
    }

    /// Gives a replica up.
    pub(crate) fn lose(&mut self, id: ReplicaId) {
        match self.replicas.get_mut(&id) {
            Some(copy) if copy.is_counted() => copy.role = Role::Lost,
            _ => _ = self.replicas.remove(&id),
        }
    }
}

pub(super) fn key(owner: NodeId) -> CompactString {
    format_compact!("{PREFIX}{:016x}", owner.0)
}

impl Machine {
    /// How many replicas each store is to have.
    pub(crate) fn replicas(&self) -> u8 {
        let stored = self.record(REPLICAS).and_then(|row| row.value.first());
        stored.copied().unwrap_or(1)
    }

    /// The entry that changes [`Self::replicas`].
    pub(crate) fn replicas_entry(&self, replicas: u8) -> Entry {
        Entry::SetRecord {
            key: REPLICAS.into(),
            value: vec![replicas],
            replaces: self.record(REPLICAS).map_or(0, |record| record.version),
        }
    }

    /// A store's placement and the version of its record; empty and 0 if the store was never replicated.
    pub(crate) fn placement(&self, owner: NodeId) -> (Placement, u64) {
        let record = self.record(&key(owner));
        let read = record.and_then(|row| Some((Placement::decode(&row.value)?, row.version)));
        read.unwrap_or_default()
    }

    /// The former cluster in which the node of this name had a store that a recovery has taken over.
    pub(crate) fn merged_from(&self, name: &str) -> Option<u64> {
        let record = self.record(&format_compact!("{MERGED}{name}"))?;
        let cluster = record.value.strip_prefix(&[MERGED_VERSION])?;
        Some(u64::from_be_bytes(cluster.try_into().ok()?))
    }

    /// The records for [`Self::merged_from`] after a recovery from `cluster` that takes over the stores of these nodes.
    pub(crate) fn merge_records(
        &self,
        cluster: NonZeroU64,
        names: &[&str],
    ) -> Vec<(String, Vec<u8>)> {
        let earlier = self.records().filter(|(key, _)| key.starts_with(MERGED));
        let earlier = earlier.map(|(key, record)| (key.to_string(), record.value.clone()));
        let value = [&[MERGED_VERSION][..], &cluster.get().to_be_bytes()].concat();
        let mut records = BTreeMap::from_iter(earlier);
        for name in names {
            records.insert(format!("{MERGED}{name}"), value.clone());
        }
        Vec::from_iter(records)
    }

    pub(crate) fn is_led_elsewhere(&self, owner: NodeId) -> bool {
        self.placement(owner).0.is_led_elsewhere(owner)
    }

    /// Whether the other members for which `is_there` holds have enough replicas of a node's store to adopt it.
    pub(crate) fn is_adoptable(&self, owner: NodeId, is_there: impl Fn(NodeId) -> bool) -> bool {
        let (placement, _) = self.placement(owner);
        let is_member = |node| self.state.nodes.contains_key(&node);
        let is_there = |node| node != owner && is_member(node) && is_there(node);
        let mut replicas = placement.replicas.iter();
        placement.can_take_over(owner, is_there)
            || replicas
                .any(|(id, copy)| is_there(copy.node) && placement.may_lead_alone(*id, is_member))
    }

    /// A node that could adopt the store of the running `owner` at once, if the live members that are fit can do without the
    /// owner in every store.
    pub(crate) fn early_adopter(
        &self,
        owner: NodeId,
        is_fit: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let rows = self.nodes().filter(|row| row.is_live && row.node != owner);
        let fit = Vec::from_iter(rows.map(|row| row.node).filter(|node| is_fit(*node)));
        let needs_owner = |store: &NodeId| {
            let (placement, _) = self.placement(*store);
            let mut replicas = placement.replicas.values();
            replicas.any(|copy| copy.node == owner && copy.is_counted())
                && !self.is_finalised(*store)
                && !placement.is_covered(|_, node| fit.contains(&node))
        };
        if self.state.nodes.keys().any(needs_owner) {
            return None;
        }
        let (placement, _) = self.placement(owner);
        let voters = fit
            .iter()
            .copied()
            .filter(|node| placement.voter_on(*node).is_some());
        voters.min_by_key(|node| self.placement(*node).0.is_leaving)
    }

    /// Whether a dead member's removal would give up what its adoption can still save.
    pub(crate) fn awaits_adoption(&self, node: NodeId) -> bool {
        self.died_at(node).is_some()
            && !self.is_finalised(node)
            && self.is_adoptable(node, |_| true)
    }

    /// Whether the members that are not dead can adopt a node's store.
    pub(crate) fn is_adoptable_now(&self, owner: NodeId) -> bool {
        self.is_adoptable(owner, |node| self.died_at(node).is_none())
    }

    /// The voter of a dead node's store that is left on a running node, if it cannot prove that it has all commits.
    pub(crate) fn last_copy(&self, owner: NodeId) -> Option<(ReplicaId, NodeId)> {
        self.died_at(owner)?;
        if self.is_finalised(owner) || self.is_adoptable_now(owner) {
            return None;
        }
        let is_up = |node| self.node(node).is_some_and(|row| !row.is_dead);
        let replicas = self.placement(owner).0.replicas.into_iter();
        let left = replicas.filter(|(_, copy)| copy.votes() && is_up(copy.node));
        left.max_by_key(|(_, copy)| copy.role == Role::Voter)
            .map(|(id, copy)| (id, copy.node))
    }

    /// Refuses a placement whose owner is no member, or that takes the store from a running owner. Other records pass.
    pub(super) fn check_placement(&self, key: &str, value: &[u8]) -> Result<(), Refusal> {
        let owner = key.strip_prefix(PREFIX);
        let owner = owner.and_then(|id| NodeId::new(u64::from_str_radix(id, 16).ok()?));
        let Some((owner, placement)) = owner.zip(Placement::decode(value)) else {
            return Ok(());
        };
        let row = self.state.nodes.get(&owner).ok_or(Refusal::NoMember)?;
        match row.incarnation.is_some() && !row.is_dead && placement.is_led_elsewhere(owner) {
            true => Err(Refusal::NoHandOver),
            false => Ok(()),
        }
    }
}
