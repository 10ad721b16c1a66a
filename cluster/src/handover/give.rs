// SPDX-License-Identifier: Apache-2.0
//! The old holder's side of a hand-over, and a node that gives all its sessions away.

use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::handover::{Reply, SessionKind, Step};
use corqtt_port::locks::lock;
use corqtt_wire::{encode_filters, encode_session};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::bypass::Moment;
use super::{AT_ONCE, HandOverError, HandOvers, MOMENT, Outcome, Question, Response};
use crate::entry::NodeId;
use crate::level::ProtocolLevel;

/// The size of the pages in which a session's filters and copy are sent. It is small because Raft's requests share the link.
const PAGE_BYTES: usize = 256 << 10;
/// No further copy of a session is encoded while the encoded filters and copies of all running hand-overs take more
/// than this many bytes, or than the holder's `giving_bytes_max`.
const COPIES_BYTES_MAX: usize = 64 << 20;
/// The polling period while a hand-over waits for a lease, or for the copies in transit to shrink.
const ROOM_PERIOD: Duration = Duration::from_millis(20);
/// The pause between two passes of offering sessions to peers, when this node gives all its sessions away.
pub(super) const LEAVE_PERIOD: Duration = Duration::from_millis(100);

/// The old holder's state for one hand-over.
#[derive(Debug, Default)]
pub(super) struct Giving {
    /// The members whose messages had to be awaited when the session was frozen.
    awaited: Vec<NodeId>,
    frozen_at: Option<Moment>,
    /// The encoded answer, filters or copy, that the new holder is reading page by page.
    answer: Vec<u8>,
    /// The answer is a page of the stored range, and is freed as soon as it has been read.
    is_of_queue: bool,
    /// The new holder is copying the stored range, and has not asked for the session's copy yet.
    is_long: bool,
}

impl HandOvers {
    /// Returns when other nodes hold all of this node's sessions and have received its outboxes. Never returns if they
    /// cannot take them.
    pub async fn give_all(&self) {
        let giving = async {
            tokio::select! {
                biased;
                () = self.give_until_empty() => {}
                () = self.give_spools() => {}
            }
        };
        // the early notice keeps new segments from forming here; `has_given_all` repeats it
        let _ = tokio::join!(biased; self.announce_leaving(), giving);
    }

    /// Offers every session but the spools to the peers, and returns when those are gone too.
    async fn give_until_empty(&self) {
        let me = self.proposer.me();
        for pass in 0_usize.. {
            let mut held = self.proposer.with_tables(|tables| tables.held_by(me));
            if held.is_empty() && self.has_given_all().await {
                return;
            }
            held.retain(|client_id| SessionKind::of(client_id) != SessionKind::Spool);
            let mut peers = self.awaited();
            peers.retain(|peer| self.is_linked(*peer));
            // prefer running peers, because stopping ones refuse; a slow one counts as stopping
            let running = self.running(&peers).await;
            if !running.is_empty() {
                peers = running;
            }
            // rotating the peers offers each session to another peer in the next pass
            let takers = peers.into_iter().cycle().skip(pass);
            let give = |(client_id, peer): (CompactString, NodeId)| async move {
                let _ = self.ask_peer(peer, &Question::Take { client_id }).await;
            };
            stream::iter(held.into_iter().zip(takers))
                .for_each_concurrent(AT_ONCE, give)
                .await;
            sleep(LEAVE_PERIOD).await;
        }
    }

    /// Those of `peers` that answer that they are not shutting down.
    pub(super) async fn running(&self, peers: &[NodeId]) -> Vec<NodeId> {
        let ask = |peer| async move { self.proposer.is_running(peer).await.then_some(peer) };
        let answers = join_all(peers.iter().copied().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    /// For a node that holds no session: whether it has deleted its former sessions, and has no forwarding record and
    /// nothing to send left. False without a lease.
    async fn has_given_all(&self) -> bool {
        let me = self.proposer.me();
        let is_empty = || {
            self.proposer.with_tables(|tables| {
                tables.held_by(me).is_empty() && tables.ended_of(me).is_empty()
            })
        };
        if !is_empty() || !self.holder.lease.is_current() {
            return false;
        }
        let Ok(index) = self.announce_leaving().await else {
            return false;
        };
        if self.await_arrival(&self.awaited(), index).await.is_err() {
            return false;
        }
        let left = self.tidy().await;
        // one of the last messages may have begun a segment of a backlog
        left.until == 0 && !left.may_send && is_empty()
    }

    /// Tells the peers that this node leaves, so that they no longer wait for it to found an ordered group's home.
    /// Returns a log index from which they match nothing for this node that its routes do not ask for.
    async fn announce_leaving(&self) -> Outcome<u64> {
        let tell = |peer| self.ask_peer(peer, &Question::Leaving);
        let answers = join_all(self.awaited().into_iter().map(tell)).await;
        answers
            .into_iter()
            .try_for_each(|answer| answer.map(drop))?;
        self.next_index().await
    }

    pub(super) async fn give_filters(
        self: &Arc<Self>,
        client_id: CompactString,
        began: u64,
    ) -> Outcome<Response> {
        while self.proposer.expects_lease(&self.holder.lease) {
            sleep(ROOM_PERIOD).await;
        }
        if !self.holder.lease.is_current() || !self.proposer.applied_here(began).await {
            return Err(HandOverError::CutOff);
        }
        let awaited = self.awaited();
        // fail now, before the freeze disconnects the client for nothing
        self.await_linked_or_absent(&awaited).await?;
        // the shard must get the verdict of an earlier claim before the freeze
        while lock(&self.holder.clients).is_claimed(&client_id) {
            sleep(MOMENT).await;
        }
        let giving = Giving {
            awaited,
            frozen_at: Some(self.now()),
            ..Giving::default()
        };
        lock(&self.giving).insert((began, client_id.clone()), giving);
        self.thaw_at_end(client_id.clone(), began);
        loop {
            if let Reply::Filters(filters) =
                self.request_step(&client_id, began, Step::Freeze).await?
            {
                self.recheck_full().await?;
                let has_queue = self.range_bytes(&client_id, began).await? > 0;
                return self.first_page(began, &client_id, encode_filters(&filters), has_queue);
            }
            sleep(MOMENT).await;
        }
    }

    pub(super) async fn give_copy(
        &self,
        client_id: &str,
        began: u64,
        cut: u64,
    ) -> Outcome<Response> {
        self.proposer.applied_here(cut).await;
        let (mut awaited, mut frozen_at) = (self.awaited(), self.now());
        self.change_giving(began, client_id, |giving| {
            giving.is_long = false;
            // the new holder has read it, and the copy must not wait for its room
            giving.answer = Vec::new();
            frozen_at = giving.frozen_at.unwrap_or(frozen_at);
            awaited.extend(&giving.awaited);
        })?;
        awaited.sort_unstable();
        awaited.dedup();
        let running = self.move_begun_at(client_id, began);
        let running = running.ok_or(HandOverError::Ended)?;
        let is_whole = self
            .await_arrival_or_bypass(&awaited, running, cut, frozen_at)
            .await?;
        loop {
            if let Reply::Copy(mut copy) = self
                .request_step(client_id, began, Step::Copy { cut, is_whole })
                .await?
            {
                let has_queue = self.range_bytes(client_id, began).await? > 0;
                // the last await before the copy is stored, or all hand-overs would find the same room
                while self.giving_bytes() > self.holder.giving_bytes_max.min(COPIES_BYTES_MAX) {
                    sleep(ROOM_PERIOD).await;
                }
                if self.proposer.protocol_level() < ProtocolLevel::RELEASED_JOBS {
                    let released = copy.messages.iter_mut().filter(|each| each.is_released);
                    released.for_each(|each| each.message = None);
                }
                let copy = encode_session(&copy, self.holder.calendar.now_ms());
                return self.first_page(began, client_id, copy, has_queue);
            }
            sleep(MOMENT).await;
        }
    }

    fn giving_bytes(&self) -> usize {
        let giving = lock(&self.giving);
        giving.values().map(|giving| giving.answer.len()).sum()
    }

    fn change_giving(
        &self,
        began: u64,
        client_id: &str,
        change: impl FnOnce(&mut Giving),
    ) -> Outcome<()> {
        let mut giving = lock(&self.giving);
        let found = giving.get_mut(&(began, client_id.into()));
        found.map(change).ok_or(HandOverError::Ended)
    }

    /// Whether the new holder is copying this session's stored range before the cut.
    pub(super) fn is_giving_queue(&self, began: u64, client_id: &str) -> bool {
        let giving = lock(&self.giving);
        giving
            .get(&(began, client_id.into()))
            .is_some_and(|given| given.is_long)
    }

    /// `has_queue`: the new holder is to ask for the session's stored range.
    fn first_page(
        &self,
        began: u64,
        client_id: &str,
        answer: Vec<u8>,
        has_queue: bool,
    ) -> Outcome<Response> {
        self.change_giving(began, client_id, |giving| {
            (giving.answer, giving.is_of_queue) = (answer, false);
        })?;
        Ok(match self.page(began, client_id, 0)? {
            Response::Page { bytes, is_last } if has_queue => {
                Response::PageWithQueue { bytes, is_last }
            }
            page => page,
        })
    }

    pub(super) fn first_page_of_queue(
        &self,
        began: u64,
        client_id: &str,
        answer: Vec<u8>,
        is_before_cut: bool,
    ) -> Outcome<Response> {
        self.change_giving(began, client_id, |giving| {
            (giving.answer, giving.is_of_queue, giving.is_long) = (answer, true, is_before_cut);
        })?;
        self.page(began, client_id, 0)
    }

    /// A page of the stored answer.
    pub(super) fn page(&self, began: u64, client_id: &str, offset: usize) -> Outcome<Response> {
        let mut giving = lock(&self.giving);
        let giving = giving.get_mut(&(began, client_id.into()));
        let giving = giving.ok_or(HandOverError::Ended)?;
        let rest = giving.answer.get(offset..).ok_or(HandOverError::Ended)?;
        let bytes = rest[..rest.len().min(PAGE_BYTES)].to_vec();
        let is_last = rest.len() <= PAGE_BYTES;
        if is_last && giving.is_of_queue {
            giving.answer = Vec::new();
        }
        Ok(Response::Page { bytes, is_last })
    }
}
