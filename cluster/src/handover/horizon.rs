// SPDX-License-Identifier: Apache-2.0
//! Below which index of the log everything has arrived here that any node has matched.
//!
//! A node's *floor* for a peer is the lowest index among what the peer has not kept of it, and what it would match now. The
//! *horizon* is the lowest floor of all members for this node, and then of this node's shards for each other.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::handover::{Ask, Reply};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{HandOvers, Hindrance, MOMENT, Outcome, Question, Response};
use crate::entry::NodeId;
use crate::threads::lock;

/// How long an answer waits for the floor that is wanted.
const FLOOR_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Horizon {
    /// Up to the horizon, from the last death on of a member that is still dead: that one may have something older.
    arrived: Mutex<Range<u64>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The highest that it has told. Locked while it is asked: one answer serves all hand-overs that wait.
    floor: Arc<tokio::sync::Mutex<u64>>,
    unlinked_since: Option<Instant>,
    /// Since when it has not reached that floor: it may be cut off from the leader alone.
    lags: Option<(Instant, u64)>,
    /// The last death of which the shards know that it is wound up.
    wound_up: Option<u64>,
}

impl Horizon {
    pub(super) fn arrived(&self) -> Range<u64> {
        lock(&self.arrived).clone()
    }
}

impl HandOvers {
    /// The members that a hand-over waits for, so that none of their publishers' messages overtakes another. A dead one's
    /// connections are over, and one that has been away for `holder-timeout` is given up: what these have comes late.
    pub(super) fn awaited(&self) -> Vec<NodeId> {
        let mut members = self.members();
        self.proposer.look(|tables| {
            members.retain(|node| {
                !tables.is_down(*node) && tables.node(*node).is_some_and(|row| row.is_live)
            });
        });
        members.retain(|node| {
            let lags = lock(&self.horizon.peers)
                .get(node)
                .and_then(|peer| peer.lags);
            let lags_for = lags.map_or(Duration::ZERO, |(since, _)| since.elapsed());
            self.unlinked_for(*node).max(lags_for) < self.holder.holder_timeout
        });
        members
    }

    /// The other members of which something may still come.
    pub(super) fn senders(&self) -> Vec<NodeId> {
        let mut members = self.members();
        members.retain(|node| {
            let told = lock(&self.horizon.peers)
                .get(node)
                .and_then(|peer| peer.wound_up);
            told.is_none() || told != self.proposer.look(|tables| tables.died_at(*node))
        });
        members
    }

    /// What the shards are told of these members now; see [`Ask::Tidy`].
    pub(super) fn note_wound_up(&self, members: &[NodeId]) -> Vec<(u64, u64)> {
        let note = |&node: &NodeId| {
            let now = self
                .proposer
                .look(|tables| tables.died_at(node).filter(|_| tables.is_wound_up(node)));
            let mut peers = lock(&self.horizon.peers);
            let known = &mut peers.entry(node).or_default().wound_up;
            // a process that stood still counts another start before it finds its store taken
            *known = now.or(*known);
            Some((node.0.get(), (*known)?))
        };
        members.iter().filter_map(note).collect()
    }

    /// For how long there has been no link to a member, to the second.
    pub(super) fn unlinked_for(&self, node: NodeId) -> Duration {
        let since = lock(&self.horizon.peers)
            .get(&node)
            .and_then(|peer| peer.unlinked_since);
        since
            .filter(|_| !self.is_linked(node))
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn watch_links(&self) {
        let members = self.members();
        let mut peers = lock(&self.horizon.peers);
        peers.retain(|node, _| members.contains(node));
        for node in members {
            let since = &mut peers.entry(node).or_default().unlinked_since;
            *since = (!self.is_linked(node)).then(|| since.unwrap_or_else(Instant::now));
        }
    }

    /// Waits until all has reached its session that these members, and this node, matched below an index. Whether they are all.
    pub(super) async fn await_arrival(&self, awaited: &[NodeId], index: u64) -> Outcome<bool> {
        let passed = |peer| self.await_floor_of(peer, index);
        try_join_all(awaited.iter().copied().map(passed)).await?;
        while self.floor(None, index).await < index {}
        Ok(self.senders().iter().all(|node| awaited.contains(node)))
    }

    /// Waits until all has arrived here that a peer matched below an index.
    pub(super) async fn await_floor_of(&self, peer: NodeId, index: u64) -> Outcome<()> {
        while self
            .floor_of(peer, index)
            .await
            .ok_or(Hindrance::ThirdNode)?
            < index
        {}
        Ok(())
    }

    /// Asks everybody once, unless the horizon is at `wanted` already.
    pub(super) async fn advance_horizon(&self, wanted: u64) {
        // who lags is asked until it does not
        let lagged = lock(&self.horizon.peers)
            .values()
            .filter_map(|peer| Some(peer.lags?.1))
            .max();
        let wanted = wanted.max(lagged.unwrap_or(0));
        let died_at = |node: &NodeId| self.proposer.look(|tables| tables.died_at(*node));
        let mut members = self.senders();
        let from = members.iter().filter_map(died_at).max().unwrap_or(0);
        members.retain(|node| died_at(node).is_none());
        let arrived = self.horizon.arrived();
        if wanted == 0 || arrived.start <= from && wanted <= arrived.end {
            return;
        }
        let asking = members.into_iter().map(|peer| self.floor_of(peer, wanted));
        let floors = join_all(asking).await.into_iter();
        // who joins later matches above what is applied now, and so above `wanted`
        let floor = floors.map(Option::unwrap_or_default).fold(wanted, u64::min);
        let floor = floor.min(self.floor(None, floor).await);
        *lock(&self.horizon.arrived) = from..floor;
    }

    /// A peer's floor for this node; `None`: it does not answer.
    async fn floor_of(&self, peer: NodeId, wanted: u64) -> Option<u64> {
        let floor = lock(&self.horizon.peers)
            .entry(peer)
            .or_default()
            .floor
            .clone();
        let mut floor = floor.lock().await;
        if *floor < wanted {
            let Ok(Response::Floor(told)) = self.ask_peer(peer, &Question::Floor { wanted }).await
            else {
                return None;
            };
            *floor = told.max(*floor);
            if let Some(peer) = lock(&self.horizon.peers).get_mut(&peer) {
                let still = peer.lags.filter(|(_, wanted)| *floor < *wanted);
                peer.lags = still.or_else(|| (*floor < wanted).then(|| (Instant::now(), wanted)));
            }
        }
        Some(*floor)
    }

    /// This node's floor for a peer, or its shards' for each other; as soon as it is `wanted`, or after a while.
    pub(super) async fn floor(&self, peer: Option<NodeId>, wanted: u64) -> u64 {
        let ask = Ask::Floor {
            peer: peer.map(|peer| peer.0.get()),
        };
        let until = Instant::now() + FLOOR_WAIT;
        loop {
            let floors = self
                .ask_shards(&ask)
                .await
                .into_iter()
                .map(|reply| match reply {
                    Reply::Floor(floor) => floor,
                    _ => 0,
                });
            let floor = floors.chain(self.floor_of_wills()).min().unwrap_or(0);
            if floor >= wanted || Instant::now() >= until {
                return floor;
            }
            sleep(MOMENT).await;
        }
    }
}
