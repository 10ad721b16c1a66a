// SPDX-License-Identifier: Apache-2.0
//! The leader's failure detector, without I/O. docs/internals/failover.md has the reasoning.
//!
//! A member is condemned only once it cannot hold a lease, and gets no lease from then on.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::entry::{Incarnation, NodeId, Timeouts};
use crate::lease::LEASES_TO_SETTLE;

/// A member that gossip shows alive gets this many further `dead-node-timeout`s, since a relay may yet mend its link.
const TIMEOUTS_TO_RELAY: u32 = 2;
/// A report of a hung disk counts for this long. The node repeats it sooner.
pub(super) const HUNG_REPORT_LIFE: Duration = Duration::from_secs(1);
/// One in so many of a node's connected persistent clients has to wait elsewhere, but no more than [`WAITING_MAX`]. Ordinary
/// reconnects during a pause stay below both.
const WAITING_ONE_IN: usize = 10;
const WAITING_MAX: usize = 10_000;

/// Why a member is declared dead. The last two name the node that adopts its store at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Silent,
    HungDisk(NodeId),
    ClientsWait(NodeId),
}

/// A running member, with what the detector cannot know of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) boot: Incarnation,
    pub(super) is_in_gossip: bool,
    /// `None` rules out an early death.
    pub(super) adopter: Option<NodeId>,
}

#[derive(Debug)]
pub(super) struct Detector {
    timeouts: Timeouts,
    began: Instant,
    tenure: Option<Tenure>,
    members: BTreeMap<NodeId, Signs>,
}

/// This node's last term as the leader.
#[derive(Debug)]
struct Tenure {
    term: u64,
    /// Since when a majority has confirmed this node without a gap, and when it last did.
    since: Instant,
    confirmed_at: Instant,
    /// The members that get no lease.
    refused: BTreeMap<NodeId, Refusal>,
}

#[derive(Clone, Copy, Debug)]
enum Refusal {
    /// The member has failed, but may still hold a lease. It is spared if it recovers meanwhile.
    Pending,
    /// The entry of this incarnation's death may be in the log.
    Condemned(Incarnation, Failure),
}

#[derive(Debug, Default)]
struct Signs {
    /// The last request that may have led to a lease.
    granted_at: Option<Instant>,
    /// The last request while the leader had a link to the member, which needs that link for the log.
    served_at: Option<Instant>,
    hung_at: Option<Instant>,
    /// The last notice that the process of this incarnation, and of all earlier ones, has ended.
    crashed: Option<(Incarnation, Instant)>,
    /// Since the last request: the member's connected persistent clients, once counted, and how many wait elsewhere.
    connected: Option<usize>,
    waiting: usize,
}

impl Detector {
    pub(super) const fn new(timeouts: Timeouts, now: Instant) -> Self {
        Self {
            timeouts,
            began: now,
            tenure: None,
            members: BTreeMap::new(),
        }
    }

    pub(super) const fn set_timeouts(&mut self, timeouts: Timeouts) {
        self.timeouts = timeouts;
    }

    /// Handles a request for a lease in Raft's `term`. Returns false if it must be refused.
    pub(super) fn handle_request(
        &mut self,
        node: NodeId,
        term: u64,
        is_linked: bool,
        now: Instant,
    ) -> bool {
        let tenure = self.tenure.as_ref().filter(|tenure| tenure.term == term);
        let is_granted = tenure.is_none_or(|tenure| !tenure.refused.contains_key(&node));
        let signs = self.members.entry(node).or_default();
        (signs.crashed, signs.connected, signs.waiting) = (None, None, 0);
        if is_linked {
            signs.served_at = Some(now);
        }
        if is_granted {
            signs.granted_at = Some(now);
        }
        is_granted
    }

    /// Notes that a majority has confirmed this node as the leader of `term`. A new leader has had no requests, so it starts
    /// from when it last `heard` each member.
    pub(super) fn handle_confirmed(
        &mut self,
        term: u64,
        heard: &BTreeMap<NodeId, Instant>,
        now: Instant,
    ) {
        if self.leads(term, now)
            && let Some(tenure) = &mut self.tenure
        {
            tenure.confirmed_at = now;
            return;
        }
        let same_term = self.tenure.take().filter(|tenure| tenure.term == term);
        self.tenure = Some(Tenure {
            term,
            since: now,
            confirmed_at: now,
            refused: same_term.map(|tenure| tenure.refused).unwrap_or_default(),
        });
        for (node, at) in heard {
            let signs = self.members.entry(*node).or_default();
            signs.served_at = signs.served_at.max(Some(*at));
        }
    }

    pub(super) fn handle_hung_disk(&mut self, node: NodeId, now: Instant) {
        self.members.entry(node).or_default().hung_at = Some(now);
    }

    pub(super) fn handle_crash(&mut self, node: NodeId, boot: Incarnation, now: Instant) {
        self.members.entry(node).or_default().crashed = Some((boot, now));
    }

    /// Notes how many of a member's connected clients wait at other nodes. `count_connected` is called once for each silence.
    pub(super) fn handle_waiting(
        &mut self,
        node: NodeId,
        waiting: usize,
        count_connected: impl FnOnce() -> usize,
    ) {
        let signs = self.members.entry(node).or_default();
        signs.waiting = waiting;
        if waiting > 0 {
            signs.connected.get_or_insert_with(count_connected);
        }
    }

    /// Forgets former members, and the refusals of incarnations that have ended. `running` gives a member's running
    /// incarnation.
    pub(super) fn retain(
        &mut self,
        is_member: impl Fn(NodeId) -> bool,
        running: impl Fn(NodeId) -> Option<Incarnation>,
        now: Instant,
    ) {
        // a node can get a lease before the leader has applied its joining
        let is_recent = |at: Instant| now < at + self.timeouts.dead_node;
        (self.members)
            .retain(|node, signs| is_member(*node) || signs.granted_at.is_some_and(is_recent));
        if let Some(tenure) = &mut self.tenure {
            tenure.refused.retain(|node, refusal| match refusal {
                Refusal::Pending => running(*node).is_some(),
                Refusal::Condemned(boot, _) => running(*node) == Some(*boot),
            });
        }
    }

    /// Whether this node has recently been confirmed as the leader of `term`.
    pub(super) fn leads(&self, term: u64, now: Instant) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| {
            tenure.term == term && now <= tenure.confirmed_at + self.timeouts.lease
        })
    }

    pub(super) fn has_hung_disk(&self, node: NodeId, now: Instant) -> bool {
        let reported_at = self.members.get(&node).and_then(|signs| signs.hung_at);
        reported_at.is_some_and(|at| now < at + HUNG_REPORT_LIFE)
    }

    /// Whether the member has missed a request, of which it makes five in a lease.
    pub(super) fn is_overdue(&self, node: NodeId, now: Instant) -> bool {
        self.silence(node, self.began, now) >= self.timeouts.lease / 4
    }

    /// Whether the member could take over from another.
    pub(super) fn is_fit(&self, node: NodeId, now: Instant) -> bool {
        self.silence(node, self.began, now) < self.timeouts.lease / 2
            && !self.has_hung_disk(node, now)
    }

    /// For how long the member has not served under this leader, less the time for a relay.
    pub(super) fn absence(&self, node: NodeId, is_in_gossip: bool, now: Instant) -> Duration {
        let since = self.tenure.as_ref().map_or(now, |tenure| tenure.since);
        let grace = u32::from(is_in_gossip) * TIMEOUTS_TO_RELAY * self.timeouts.dead_node;
        self.silence(node, since, now).saturating_sub(grace)
    }

    fn silence(&self, node: NodeId, since: Instant, now: Instant) -> Duration {
        let served_at = self.members.get(&node).and_then(|signs| signs.served_at);
        now.saturating_duration_since(served_at.map_or(since, |at| at.max(since)))
    }

    /// Returns why the member is to be declared dead, if it is. The caller proposes that in `term`, without waiting first,
    /// and gets the same answer until the incarnation or the term has ended.
    pub(super) fn judge(&mut self, member: Candidate, term: u64, now: Instant) -> Option<Failure> {
        if !self.leads(term, now) {
            return None;
        }
        let failure = self.failure(member, now);
        let may_hold_lease = self.may_hold_lease(member, now);
        let refused = &mut self.tenure.as_mut()?.refused;
        match (refused.get(&member.node).copied(), failure) {
            (Some(Refusal::Condemned(_, failure)), _) => return Some(failure),
            (_, Some(failure)) if !may_hold_lease => {
                refused.insert(member.node, Refusal::Condemned(member.boot, failure));
                return Some(failure);
            }
            // a pause may end yet, whereas the others would go on asking
            (_, None | Some(Failure::ClientsWait(_))) => refused.remove(&member.node),
            (_, Some(_)) => refused.insert(member.node, Refusal::Pending),
        };
        None
    }

    fn failure(&self, member: Candidate, now: Instant) -> Option<Failure> {
        let (node, dead_node) = (member.node, self.timeouts.dead_node);
        let is_awaited = self.members.get(&node).is_some_and(|signs| {
            let needed = signs.connected.unwrap_or(0).div_ceil(WAITING_ONE_IN);
            signs.waiting >= needed.clamp(1, WAITING_MAX)
        });
        let is_silent = match member.is_in_gossip {
            true => self.absence(node, true, now) >= dead_node,
            // links need time to return after a partition
            false => {
                self.silence(node, self.began, now) >= dead_node
                    && self.absence(node, false, now) >= dead_node / 2
            }
        };
        match member.adopter {
            // a hung Raft log also stops the node's requests
            adopter if self.has_hung_disk(node, now) => adopter.map(Failure::HungDisk),
            Some(adopter) if is_awaited && self.is_overdue(node, now) => {
                Some(Failure::ClientsWait(adopter))
            }
            _ => is_silent.then_some(Failure::Silent),
        }
    }

    fn may_hold_lease(&self, member: Candidate, now: Instant) -> bool {
        let signs = self.members.get(&member.node);
        // an earlier leader's grants were asked for before this tenure
        let since = self.tenure.as_ref().map_or(now, |tenure| tenure.since);
        let granted_at = signs.and_then(|signs| signs.granted_at);
        let asked_at = granted_at.map_or(since, |at| at.max(since));
        // only the leader gets the request that voids a notice, so the others let it expire
        let has_crashed = (signs.and_then(|signs| signs.crashed))
            .is_some_and(|(boot, at)| boot >= member.boot && now < at + self.timeouts.dead_node);
        !has_crashed && now < asked_at + self.timeouts.lease.mul_f64(LEASES_TO_SETTLE)
    }
}

#[cfg(test)]
mod tests;
