// SPDX-License-Identifier: Apache-2.0
//! Carries publishes to and from peers on ordered streams, and their cumulative acks back.
//!
//! A peer's stream is not read while its shard has `OUTSTANDING_MAX` of that peer's items that are not durable.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::routes::{Batch, Mark};
use corqtt_quic::{OWN_BODY_BYTES_MIN, Opening};
use corqtt_topics::ShardId;
use corqtt_wire::{KEPT_IN_PLACE_BYTES_MIN, StreamHeader, encode_publishes};

use super::source::{NotReceived, Source};
use super::state::{Exchange, Node, Origin, State, all_done, applied};
use crate::entry::NodeId;

/// Items of one node that a shard has not kept; its streams are not read beyond.
pub(super) const OUTSTANDING_MAX: u64 = 64 * 1024;
/// How often a stream that waits for this node to catch up looks whether it has.
const INTAKE_PERIOD: Duration = Duration::from_millis(10);
// who keeps a payload in place keeps no frame but its own
const _: () = assert!(KEPT_IN_PLACE_BYTES_MIN >= OWN_BODY_BYTES_MIN);

impl Exchange {
    /// A shard has messages for the node of a lane. False: there is no node there.
    pub fn publish(&self, lane: ShardId, batch: &Batch, applied: u64) -> bool {
        let shard = usize::from(batch.from.0);
        let stream = {
            let mut state = self.state();
            let node = lane.0.checked_sub(self.shards + 1).map(usize::from);
            let node = node.and_then(|node| state.nodes.get_mut(node)?.as_mut());
            let Some(node) = node else { return false };
            node.last[shard] = batch.first + batch.items.len() as u64 - 1;
            if node.is_removed {
                self.to.mark(batch.from, all_done(lane, node.last[shard]));
                return true;
            }
            node.streams[shard].clone()
        };
        for body in encode_publishes(batch) {
            let pushed = stream.push(body.count, applied, body.bytes);
            pushed.expect("a stream takes what its lane lets through");
        }
        true
    }

    /// A shard has marked items of a node's lane. Up to which index all shards have applied all.
    pub fn marked_by_shard(&self, lane: ShardId, mark: &Mark) -> u64 {
        let mut state = self.state();
        let place = lane.0.checked_sub(self.shards + 1).map(usize::from);
        let shard = usize::from(mark.from.0);
        let State {
            nodes,
            sources,
            applying,
            ..
        } = &mut *state;
        let node = place.and_then(|place| nodes.get_mut(place)?.as_mut());
        if let Some(inbound) = node.and_then(|node| node.inbound.get_mut(shard)) {
            for marked in inbound
                .merge
                .handle_mark(mark.upto, mark.kept, &mark.refused)
            {
                match marked.source {
                    Origin::Tables => {
                        while let Some((_, index)) = inbound
                            .applying
                            .front()
                            .copied()
                            .filter(|(number, _)| *number <= marked.done)
                        {
                            inbound.applying.pop_front();
                            if let Some(left) = applying.get_mut(&index) {
                                *left -= 1;
                                if *left == 0 {
                                    applying.remove(&index);
                                }
                            }
                        }
                    }
                    Origin::Heir | Origin::Rerouted => {}
                    Origin::Stream(at) => {
                        sources[at].marked(marked.done, marked.kept, &marked.refused);
                    }
                }
            }
            if let Some(held) = inbound.held_acks.poll(inbound.merge.kept()) {
                self.to.mark(mark.from, held);
            }
        }
        self.marked.notify_waiters();
        applied(&state)
    }

    /// What a peer's streams had brought to this node when they had sent so much.
    pub(super) async fn has_received(self: Arc<Self>, peer: NodeId, sent: Vec<u64>) {
        let is_kept = |(of_shard, last): (u8, &u64)| {
            let state = self.state();
            let is_it = |source: &&Arc<Source>| source.peer == peer && source.of_shard == of_shard;
            // the last one is of its present process
            let source = state.sources.iter().rfind(is_it);
            *last == 0 || source.is_some_and(|source| source.state().kept >= *last)
        };
        loop {
            let marked = self.marked.notified();
            if (0..).zip(&sent).all(is_kept) {
                return;
            }
            marked.await;
        }
    }

    /// The receiving end of a peer's stream; a new one unless it goes on.
    fn source(&self, peer: NodeId, header: &StreamHeader) -> Option<(usize, Arc<Source>)> {
        let mut state = self.state();
        self.place(&mut state, peer)?;
        let is_known = |source: &Arc<Source>| {
            source.peer == peer && source.stream == header.stream && source.of_shard == header.shard
        };
        if let Some(at) = state.sources.iter().position(is_known) {
            return Some((at, state.sources[at].clone()));
        }
        let source = Arc::new(Source {
            peer,
            stream: header.stream,
            of_shard: header.shard,
            state: Mutex::default(),
        });
        state.sources.push(source.clone());
        Some((state.sources.len() - 1, source))
    }

    pub(super) async fn arrive(self: Arc<Self>, peer: NodeId, opening: Opening) {
        let header = match StreamHeader::decode(opening.header()) {
            Ok(header) => header,
            Err(error) => {
                log::warn!(error:% = error; "a peer's stream is refused");
                return hold(opening).await;
            }
        };
        let ahead_ms = i64::try_from(header.now_ms).unwrap_or(0) - self.calendar.now_ms() as i64;
        let Some((at, source)) = self.source(peer, &header) else {
            return hold(opening).await;
        };
        let (link, mut incoming) = {
            let mut state = source.state();
            state.link += 1;
            (state.link, state.incoming.clone())
        };
        let Ok(mut accepted) = opening.accept(&mut incoming).await else {
            return;
        };
        {
            let mut state = source.state();
            if state.link != link {
                return;
            }
            // what the first link does not bring any more an earlier process of this node had kept
            if accepted.missing > 0 && state.marks.is_some() {
                log::error!(entries = accepted.missing; "messages from a peer are lost: it no longer has them");
            }
            let known = incoming.mark();
            state.done = state.done.max(known.done);
            state.kept = state.kept.max(known.kept);
            state.incoming = incoming;
            state.marks = Some(accepted.marks.clone());
        }
        self.marked.notify_waiters();
        let shard = ShardId(header.shard % self.shards);
        let reading = async {
            let mut early = None;
            loop {
                let next = match early.take() {
                    Some(frame) => Ok(frame),
                    None => accepted.frames.next().await,
                };
                let Ok(frame) = next else { break };
                // before it counts as received: this ends where it waits when the link does
                if !self.has_room(peer, shard).await {
                    break;
                }
                let received = {
                    let mut state = source.state();
                    if state.link != link {
                        break;
                    }
                    state.receive(&frame, ahead_ms, &self.intake)
                };
                match received {
                    Ok(None) => {}
                    Ok(Some(batch)) => _ = self.arrived(peer, Origin::Stream(at), shard, batch),
                    Err(NotReceived::Early(index)) => {
                        while !self.intake.admits(index) {
                            tokio::time::sleep(INTAKE_PERIOD).await;
                        }
                        early = Some(frame);
                    }
                    Err(NotReceived::Gap(error)) => {
                        log::warn!(error:% = error; "a peer's stream is not in order");
                        break;
                    }
                    Err(NotReceived::Unreadable(error)) => {
                        log::error!(error:% = error; "a peer's messages cannot be read");
                        // the link stays: the next one would bring the same again
                        return std::future::pending().await;
                    }
                }
            }
        };
        tokio::select! {
            () = reading => {}
            _ = accepted.writer.run() => {}
        }
    }

    /// Over when a shard has not too many messages of a node. False: that node has no lane.
    async fn has_room(&self, peer: NodeId, shard: ShardId) -> bool {
        loop {
            // before it is looked at, or a mark in between would not be heard
            let marked = self.marked.notified();
            let outstanding = {
                let state = self.state();
                let place = state.lanes.get(&peer).copied();
                let node = place.and_then(|place| state.nodes[usize::from(place)].as_ref());
                node.map(|node| node.inbound[usize::from(shard.0)].merge.outstanding())
            };
            match outstanding {
                None => return false,
                Some(outstanding) if outstanding < OUTSTANDING_MAX => return true,
                Some(_) => marked.await,
            }
        }
    }

    /// Messages of a node go to their shard: the place of its lane, and the number of the last one there.
    pub(super) fn arrived(
        &self,
        peer: NodeId,
        origin: Origin,
        shard: ShardId,
        mut batch: Batch,
    ) -> Option<(u8, u64)> {
        self.blank_fenced_wills(peer, &mut batch);
        let mut state = self.state();
        let place = *state.lanes.get(&peer)?;
        let node = state.nodes[usize::from(place)].as_mut()?;
        let inbound = &mut node.inbound[usize::from(shard.0)];
        self.intake.blank_repeats(&mut batch);
        batch.from = self.lane(place);
        let count = batch.items.len() as u32;
        batch.first = inbound.merge.push(origin, batch.first, count);
        let last = batch.first + u64::from(count) - 1;
        if origin == Origin::Rerouted {
            inbound.held_acks.hold_until(last);
        }
        // under the lock: what is numbered first is first there
        self.to.batch(shard, batch);
        Some((place, last))
    }

    /// Messages of a dead node come as if it had sent them; over when they are kept. False: this node cannot take them now.
    pub(crate) async fn take_from_heir(&self, dead: NodeId, batch: Batch) -> bool {
        if self.intake.holds(&batch).is_some() || self.place(&mut self.state(), dead).is_none() {
            return false;
        }
        let Some((place, last)) = self.arrived(dead, Origin::Heir, ShardId(0), batch) else {
            return false;
        };
        let is_kept = |node: &Node| node.inbound[0].merge.kept() >= last;
        loop {
            let marked = self.marked.notified();
            if self.state().nodes[usize::from(place)]
                .as_ref()
                .is_some_and(is_kept)
            {
                return true;
            }
            marked.await;
        }
    }
}

/// A stream that is refused stays as it is until its link ends: if it ended, its peer would close the link and dial again.
async fn hold(_opening: Opening) {
    std::future::pending().await
}
