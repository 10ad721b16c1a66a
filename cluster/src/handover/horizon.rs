// SPDX-License-Identifier: Apache-2.0
//! Finds the log index below which all messages matched on any node have arrived at this node's sessions.
//!
//! A node's *floor* for a peer is the lowest index of its messages that the peer has not made durable, or else the index at
//! which the node would match a message now. A will that may be published again holds a floor down too (`wills.rs`). This
//! node's *horizon* is the lowest of the floors that its own shards, and all members that are not dead, have for it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::handover::{Ask, Reply};
use corqtt_port::locks::lock;
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{HandOverError, HandOvers, MOMENT, Outcome, Question, Response};
use crate::entry::NodeId;

/// How long a node delays its answer in the hope that its floor reaches the wanted index.
const FLOOR_WAIT: Duration = Duration::from_millis(250);
/// A full store commits what has waited before it reports that it has room. The report follows within this time.
const ROOM_REPORTED: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Horizon {
    /// The log indexes whose messages have all arrived. The range ends at the horizon, and starts above the messages in the
    /// stores of dead members.
    arrived: Mutex<Range<u64>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Whether this node's store was full when the shards were last asked.
    was_full: AtomicBool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The highest floor that the peer has reported. Locked during a request, so that one answer serves all waiting
    /// hand-overs.
    floor: Arc<tokio::sync::Mutex<u64>>,
    unlinked_since: Option<Instant>,
    /// Since when the peer's floor has been below a wanted index, and that index. A peer that is cut off from the leader
    /// alone still answers, but its floor does not rise.
    lags: Option<(Instant, u64)>,
    /// The index of the peer's last death whose adoption is finalised (no message is left in its store), as told to the
    /// shards.
    finalised: Option<u64>,
}

impl Peer {
    fn lags_for(&self) -> Duration {
        self.lags
            .map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }
}

impl Horizon {
    pub(super) fn arrived(&self) -> Range<u64> {
        lock(&self.arrived).clone()
    }

    fn of<T>(&self, node: NodeId, read: impl FnOnce(&Peer) -> Option<T>) -> Option<T> {
        lock(&self.peers).get(&node).and_then(read)
    }

    pub(super) fn note_full(&self, is_full: bool) {
        if self.was_full.swap(is_full, Ordering::Relaxed) && !is_full {
            self.excuse_lags();
        }
    }

    /// Gives lagging peers a new `holder-timeout`, because this node itself could not take their messages.
    pub(super) fn excuse_lags(&self) {
        for (since, _) in lock(&self.peers)
            .values_mut()
            .flat_map(|peer| &mut peer.lags)
        {
            *since = Instant::now();
        }
    }
}

impl HandOvers {
    /// The other members whose messages a hand-over waits for, so that each publisher's order is preserved. Leaves out those
    /// that are dead, joining or recorded as down, or have been unreachable or lagging for `holder-timeout`; their messages
    /// are forwarded late.
    pub(super) fn awaited(&self) -> Vec<NodeId> {
        let mut members = self.proposer.others();
        self.proposer.with_tables(|tables| {
            members.retain(|node| {
                !tables.is_down(*node) && tables.node(*node).is_some_and(|row| row.is_live)
            });
        });
        members.retain(|node| {
            let lags_for = self.horizon.of(*node, |peer| Some(peer.lags_for()));
            self.unlinked_for(*node).max(lags_for.unwrap_or_default()) < self.holder.holder_timeout
        });
        members
    }

    /// Asks whether this node's store is still full, if a hand-over would otherwise go on without a lagging peer.
    pub(super) async fn recheck_full(&self) -> Outcome<()> {
        let is_overdue = |peer: &Peer| peer.lags_for() >= self.holder.holder_timeout;
        let skips = lock(&self.horizon.peers).values().any(is_overdue);
        if skips && self.horizon.was_full.load(Ordering::Relaxed) {
            sleep(ROOM_REPORTED).await;
            if !self.has_current_tables() {
                return Err(HandOverError::CutOff);
            }
            self.horizon.note_full(self.tidy().await.is_full);
        }
        Ok(())
    }

    /// The other members from which messages may still come: all but those whose adoption is finalised.
    pub(super) fn senders(&self) -> Vec<NodeId> {
        let mut members = self.proposer.others();
        members.retain(|node| {
            let reported = self.horizon.of(*node, |peer| peer.finalised);
            reported.is_none() || reported != self.died_at(*node)
        });
        members
    }

    /// The members with a finalised adoption, each with the index of its death, for [`Ask::Tidy`].
    pub(super) fn note_finalised(&self, members: &[NodeId]) -> Vec<(u64, u64)> {
        let note = |&node: &NodeId| {
            let now = self
                .proposer
                .with_tables(|tables| tables.died_at(node).filter(|_| tables.is_finalised(node)));
            let mut peers = lock(&self.horizon.peers);
            let known = &mut peers.entry(node).or_default().finalised;
            // keep an earlier value: a paused process begins a new incarnation, which resets the tables' flag, before it
            // notices that its store was adopted
            *known = now.or(*known);
            Some((node.0.get(), (*known)?))
        };
        members.iter().filter_map(note).collect()
    }

    /// How long there has been no link to a member, accurate to about a second.
    pub(super) fn unlinked_for(&self, node: NodeId) -> Duration {
        let since = self.horizon.of(node, |peer| peer.unlinked_since);
        since
            .filter(|_| !self.is_linked(node))
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn watch_links(&self) {
        let members = self.proposer.others();
        let mut peers = lock(&self.horizon.peers);
        peers.retain(|node, _| members.contains(node));
        for node in members {
            let since = &mut peers.entry(node).or_default().unlinked_since;
            *since = (!self.is_linked(node)).then(|| since.unwrap_or_else(Instant::now));
        }
    }

    /// Waits until all messages that the `awaited` members and this node matched below `index` have reached their sessions.
    /// Returns whether no other member can have such messages.
    pub(super) async fn await_arrival(&self, awaited: &[NodeId], index: u64) -> Outcome<bool> {
        let passed = |peer| self.await_floor_of(peer, index);
        try_join_all(awaited.iter().copied().map(passed)).await?;
        while self.floor(None, index).await < index {}
        Ok(self.senders().iter().all(|node| awaited.contains(node)))
    }

    /// Waits until all messages that `peer` matched below `index` have arrived on this node.
    pub(super) async fn await_floor_of(&self, peer: NodeId, index: u64) -> Outcome<()> {
        while self
            .floor_of(peer, index)
            .await
            .ok_or(HandOverError::ThirdNode)?
            < index
        {}
        Ok(())
    }

    /// Asks each member that is not dead once for its floor and updates the horizon, unless the horizon has already reached
    /// `wanted` and no peer lags.
    pub(super) async fn advance_horizon(&self, wanted: u64) {
        // keep asking a lagging peer until it has caught up
        let lagged = lock(&self.horizon.peers)
            .values()
            .filter_map(|peer| Some(peer.lags?.1))
            .max();
        let wanted = wanted.max(lagged.unwrap_or(0));
        let mut members = self.senders();
        let stored_below = |node: &NodeId| self.stored_below(*node);
        let from = members.iter().filter_map(stored_below).max().unwrap_or(0);
        members.retain(|node| self.died_at(*node).is_none());
        let arrived = self.horizon.arrived();
        if wanted == 0 || arrived.start <= from && wanted <= arrived.end {
            return;
        }
        let asking = members.into_iter().map(|peer| self.floor_of(peer, wanted));
        let floors = join_all(asking).await.into_iter();
        // a node that joins later matches above the index applied now, and so above `wanted`
        let floor = floors.map(Option::unwrap_or_default).fold(wanted, u64::min);
        let floor = floor.min(self.floor(None, floor).await);
        *lock(&self.horizon.arrived) = from..floor;
    }

    /// For a dead member, the log index below which the messages in its store were matched. That is its death, unless an
    /// adopter can add the messages that it relays.
    fn stored_below(&self, node: NodeId) -> Option<u64> {
        self.proposer.with_tables(|tables| {
            let died_at = tables.died_at(node)?;
            let is_adoptable = self.is_adoptable(tables, node);
            Some(if is_adoptable { u64::MAX } else { died_at })
        })
    }

    /// The log index below which all of a peer's messages for this node have arrived; `None` if the peer does not answer.
    async fn floor_of(&self, peer: NodeId, wanted: u64) -> Option<u64> {
        let floor = lock(&self.horizon.peers)
            .entry(peer)
            .or_default()
            .floor
            .clone();
        let mut floor = floor.lock().await;
        if *floor < wanted {
            let Ok(Response::Floor(reported)) =
                self.ask_peer(peer, &Question::Floor { wanted }).await
            else {
                return None;
            };
            *floor = reported.max(*floor);
            if let Some(peer) = lock(&self.horizon.peers).get_mut(&peer) {
                let still = peer.lags.filter(|(_, wanted)| *floor < *wanted);
                peer.lags = still.or_else(|| (*floor < wanted).then(|| (Instant::now(), wanted)));
            }
        }
        Some(*floor)
    }

    /// This node's floor: the log index below which all its messages for `peer` have arrived, or with `None` those between
    /// its own shards. Waits up to [`FLOOR_WAIT`] for the floor to reach `wanted`.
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
