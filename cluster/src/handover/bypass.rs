// SPDX-License-Identifier: Apache-2.0
//! Lets hand-overs go on without a member that neither the old holder nor the leader has heard for 1.1 leases (1.5 s at
//! least).
//!
//! The old holder records the bypass in the log, and later forwards the messages that the member had matched before the
//! hand-over's cut. The member has to apply that entry to get its next lease. The member then accepts no lease until its old
//! messages have arrived (`holder-timeout` at most), which keeps each of its publishers' messages in order.
//!
//! A member that fell silent only during the hand-over may have sent the new holder messages from after the cut, which would
//! overtake. That hand-over is aborted, and the next one bypasses the member.
//!
//! The entry also *fences* the member's wills: copies that it sent before the bypass become invalid (`machine/bypass.rs`).
//! If the old or the new holder has already received such a copy, the will is published again and the hand-over is aborted.
//! The next hand-over begins after that second copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::locks::lock;
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{HandOverError, HandOvers, Outcome, Question, STEP_MAX};
use crate::entry::{Delta, Entry, NodeId};
use crate::machine::{Machine, Move};
use crate::tick::{TICK, next_tick};

/// How often a hand-over that waits for a member checks it for silence.
const LOOK_PERIOD: Duration = Duration::from_millis(100);
/// The shortest silence after which a member is bypassed. Even an idle link carries a keep-alive every second.
const SILENCE_MIN: Duration = Duration::from_millis(1500);

#[derive(Debug, Default)]
pub(super) struct Bypass {
    /// For each member: the bytes received on its link, and when that count last changed.
    heard: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// The index of this node's last `Bypassed` entry for each member. Locked while such an entry is proposed, because one
    /// entry serves all hand-overs with an earlier cut.
    recorded: tokio::sync::Mutex<BTreeMap<NodeId, u64>>,
    /// For each member, the index of the last bypass for which this node has reissued wills. Locked while wills are
    /// reissued.
    reissued: tokio::sync::Mutex<BTreeMap<NodeId, u64>>,
    /// The holders that have bypassed this node, until it has caught up with them or stops waiting for them.
    catching_up: Mutex<BTreeSet<NodeId>>,
}

/// A time, and the Raft term at that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    at: Instant,
    term: u64,
}

impl HandOvers {
    pub(super) fn now(&self) -> Moment {
        Moment {
            at: Instant::now(),
            term: self.proposer.term(),
        }
    }

    pub(super) async fn watch_silence(self: Arc<Self>) {
        loop {
            let members = self.proposer.others();
            lock(&self.bypass.heard).retain(|node, _| members.contains(node));
            for node in members {
                self.silent_for(node);
            }
            next_tick(TICK).await;
        }
    }

    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        let link = self.proposer.peers().link(node);
        let received = link.map(|link| link.metrics().received_bytes);
        let mut heard = lock(&self.bypass.heard);
        let last = heard.entry(node).or_insert_with(|| (0, Instant::now()));
        if let Some(bytes) = received.filter(|bytes| *bytes != last.0) {
            *last = (bytes, Instant::now());
        }
        last.1.elapsed()
    }

    fn silence_max(&self) -> Duration {
        self.proposer.settle_time().max(SILENCE_MIN)
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        node != self.proposer.me() && self.silent_for(node) >= self.silence_max()
    }

    /// Whether neither this node nor the leader hears the member. Such a member has no lease.
    pub(super) async fn is_absent(&self, node: NodeId) -> bool {
        match self.proposer.leader().filter(|_| self.is_silent(node)) {
            Some(leader) if leader == self.proposer.me() => true,
            Some(leader) if leader != node => self
                .ask_peer(leader, &Question::Silent { node })
                .await
                .is_ok(),
            _ => false,
        }
    }

    /// Whether no leader has heard the member from `since` on.
    async fn is_absent_since(&self, node: NodeId, since: Moment) -> bool {
        let time = since.at.elapsed();
        match self.proposer.leader() {
            _ if self.proposer.term() != since.term => false,
            Some(leader) if leader == self.proposer.me() => self.silent_for(node) >= time,
            Some(leader) => self
                .ask_peer(leader, &Question::SilentFor { node, time })
                .await
                .is_ok(),
            None => false,
        }
    }

    /// Waits until each of `members` is linked to this node, is silent for the leader too, or is no longer awaited. Fails if
    /// that takes too long.
    pub(super) async fn await_linked_or_absent(&self, members: &[NodeId]) -> Outcome<()> {
        let until = Instant::now() + self.silence_max();
        for &node in members {
            while !self.is_linked(node)
                && self.awaited().contains(&node)
                && !self.is_absent(node).await
            {
                if Instant::now() >= until {
                    return Err(HandOverError::ThirdNode);
                }
                sleep(LOOK_PERIOD).await;
            }
        }
        Ok(())
    }

    /// Like [`Self::await_arrival`], but bypasses members that neither this node nor the leader hears, and skips those that
    /// die.
    pub(super) async fn await_arrival_or_bypass(
        &self,
        members: &[NodeId],
        running: Move,
        cut: u64,
        frozen_at: Moment,
    ) -> Outcome<bool> {
        // a member that has been silent since then cannot have learnt of the cut, which was committed just now
        let at = Instant::now() - frozen_at.at.elapsed().min(self.silence_max() / 2);
        let before_cut = Moment { at, ..frozen_at };
        let hear = |&node: &NodeId| async move {
            let passed = async {
                while self.await_floor_of(node, cut).await.is_err() {
                    sleep(LOOK_PERIOD).await;
                }
            };
            tokio::select! {
                biased;
                () = passed => Ok(Some(node)),
                bypassed = self.bypass_when_absent(node, running, cut, before_cut) => bypassed.map(|()| None),
            }
        };
        let heard = try_join_all(members.iter().map(hear)).await?;
        let heard: Vec<NodeId> = heard.into_iter().flatten().collect();
        self.await_arrival(&heard, cut).await
    }

    async fn bypass_when_absent(
        &self,
        node: NodeId,
        running: Move,
        cut: u64,
        before_cut: Moment,
    ) -> Outcome<()> {
        while !self.is_absent(node).await {
            if self.died_at(node).is_some() {
                return Ok(());
            }
            sleep(LOOK_PERIOD).await;
        }
        if !self.is_absent_since(node, before_cut).await {
            return Err(HandOverError::Ended);
        }
        let index = self.record_bypass(node, cut).await?;
        self.reissue_wills(node, index).await?;
        self.ask_peer(running.to, &Question::Reissue { node, index })
            .await?;
        // check here whether a will was reissued since the freeze: the new holder may not have applied that entry yet
        let is_undisturbed = self.proposer.with_tables(Machine::last_death) < running.began;
        is_undisturbed.then_some(()).ok_or(HandOverError::Ended)
    }

    /// Returns the index of this node's `Bypassed` entry for the member that lies above `cut`, and proposes one if there is
    /// none.
    async fn record_bypass(&self, node: NodeId, cut: u64) -> Outcome<u64> {
        let mut recorded = self.bypass.recorded.lock().await;
        if let Some(index) = recorded.get(&node).filter(|index| **index > cut) {
            return Ok(*index);
        }
        let holder = self.proposer.me();
        let entry = Entry::Bypassed { node, holder };
        let index = self
            .await_done(self.proposer.propose(&entry, STEP_MAX))
            .await?;
        recorded.insert(node, index);
        Ok(index)
    }

    /// Has this node publish again each will of `node` that the bypass at `index` has invalidated, if this node has received
    /// a copy of it.
    pub(super) async fn reissue_wills(&self, node: NodeId, index: u64) -> Outcome<()> {
        if !self.proposer.applied_here(index).await {
            return Err(HandOverError::CutOff);
        }
        let mut reissued = self.bypass.reissued.lock().await;
        if reissued.get(&node).is_some_and(|known| *known >= index) {
            return Ok(());
        }
        let has_had = |name| self.holder.exchange.intake().has_will(name);
        let wills = self
            .proposer
            .with_tables(|tables| tables.fenced_wills(node, has_had));
        let deltas = wills.iter().map(|(id, client_id)| Delta::WillReissued {
            id: *id,
            client_id: client_id.as_ref().into(),
        });
        self.proposer.push(deltas.collect());
        for (id, client_id) in &wills {
            let is_gone = |tables: &Machine| !tables.has_will(*id, client_id);
            self.proposer.await_tables(is_gone).await;
        }
        reissued.insert(node, index);
        Ok(())
    }

    /// Whether this node is catching up after it was bypassed. It accepts no lease meanwhile.
    pub(crate) fn is_catching_up(&self) -> bool {
        !lock(&self.bypass.catching_up).is_empty()
    }

    /// Handles a bypass of this node by `holder`: revokes the lease until `holder` has forwarded this node's late messages,
    /// for `holder-timeout` at most.
    pub(crate) fn catch_up(self: &Arc<Self>, holder: NodeId) {
        // no incarnation is running, so the bypass concerns an earlier one, whose publishers are gone
        if lock(&self.holder.clients).incarnation().is_none() {
            return;
        }
        self.holder.lease.revoke();
        if lock(&self.bypass.catching_up).insert(holder) {
            self.proposer.spawn(self.clone().catch_up_with(holder));
        }
    }

    async fn catch_up_with(self: Arc<Self>, holder: NodeId) {
        let forwarded = async {
            while self.awaited().contains(&holder) && self.await_forwarded(holder).await.is_err() {
                sleep(LOOK_PERIOD).await;
            }
        };
        let _ = timeout(self.holder.holder_timeout, forwarded).await;
        lock(&self.bypass.catching_up).remove(&holder);
    }

    /// Waits until the holder has received all messages that this node has matched, and the copies that it forwarded have
    /// arrived here and on the awaited members that answer.
    async fn await_forwarded(&self, holder: NodeId) -> Outcome<()> {
        let (from, index) = (
            self.proposer.me(),
            self.proposer.with_tables(Machine::applied),
        );
        self.ask_peer(holder, &Question::Arrived { from, index })
            .await?;
        // the holder matched the forwarded copies below this index
        let index = self.next_index().await?;
        let question = Question::Arrived {
            from: holder,
            index,
        };
        let mut others = self.awaited();
        others.retain(|node| *node != holder && !self.is_silent(*node));
        join_all(
            others
                .into_iter()
                .map(|node| self.ask_peer(node, &question)),
        )
        .await;
        self.await_arrival(&[holder], index).await.map(drop)
    }
}
