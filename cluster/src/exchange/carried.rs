// SPDX-License-Identifier: Apache-2.0
//! The exchange as the links see it: its implementation of [`Carrier`].

use std::pin::Pin;
use std::sync::Arc;

use corqtt_port::routes::Mark;
use corqtt_quic::{Opening, Stream};
use corqtt_topics::{Parts, ShardId};
use corqtt_wire::{StreamHeader, decode_words, encode_words};
use tokio::time::Instant;

use super::groups::LinkState;
use super::state::Exchange;
use crate::carrier::{Carrier, StreamNumbers};
use crate::entry::NodeId;

/// Implements [`Carrier`] for an [`Exchange`].
#[derive(Clone, Debug)]
pub struct Carried(pub Arc<Exchange>);

impl Carrier for Carried {
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)> {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(place) = exchange.place(&mut state, peer) else {
            return Vec::new();
        };
        state.set_link(peer, LinkState::Up);
        exchange.copies.nodes().set_own(me.0.get());
        // the peer gets new retained messages from now on; the comparison of digests finds the older ones
        exchange.set_linked(exchange.lane(place), true);
        let node = state.nodes[usize::from(place)].as_ref();
        let streams = node.map(|node| node.streams.clone()).unwrap_or_default();
        let number = node.map_or(exchange.store, |node| node.number);
        (0..)
            .zip(streams)
            .map(|(shard, stream)| {
                let header = StreamHeader {
                    node: me.0.get(),
                    store: exchange.store,
                    // a restarted process has other stream numbers
                    stream: number,
                    shard,
                    shards: exchange.shards,
                    now_ms: exchange.calendar.now_ms(),
                };
                (stream, header.encode())
            })
            .collect()
    }

    fn marked(&self, peer: NodeId, stream: usize, mark: &corqtt_quic::Mark) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let Some(node) = &mut state.nodes[usize::from(place)] else {
            return;
        };
        let before = node.before[stream];
        let refused = mark.verdicts.iter().map(|(entry, _)| before + *entry);
        let mark = Mark {
            from: exchange.lane(place),
            upto: before + mark.done,
            kept: before + mark.kept,
            refused: refused.collect(),
        };
        let inbound = &mut node.inbound[stream];
        inbound.held_acks.push(mark);
        if let Some(mark) = inbound.held_acks.poll(inbound.merge.kept()) {
            exchange.to.mark(ShardId(stream as u8), mark);
        }
    }

    fn lost(&self, peer: NodeId) {
        let exchange = &self.0;
        let mut state = exchange.state();
        state.set_link(peer, LinkState::Lost);
        state.told_removals.remove(&peer);
        state.differing.remove(&peer);
        state.progress.remove(&peer);
        let place = state.lanes.get(&peer).copied();
        drop(state);
        if let Some(place) = place {
            exchange.set_linked(exchange.lane(place), false);
        }
    }

    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let peers = state.lanes.keys().copied();
        let gone: Vec<NodeId> = peers.filter(|peer| !is_there(*peer)).collect();
        for peer in gone {
            exchange.remove(&mut state, peer);
        }
    }

    fn watch(&self, peer: NodeId, now: Instant) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let (mut kept, mut waits) = (0, false);
        let node = state.nodes[usize::from(place)].as_ref();
        for stream in node.iter().flat_map(|node| &node.streams) {
            let outgoing = stream.outgoing();
            kept += outgoing.progress();
            waits |= outgoing.bytes() > 0;
        }
        let progress = state.progress.entry(peer).or_insert((kept, now));
        if !waits || progress.0 != kept {
            *progress = (kept, now);
        }
        let stalls = now.saturating_duration_since(progress.1) >= exchange.link_stall;
        drop(state);
        let lane = exchange.lane(place);
        if stalls {
            exchange.copies.missed(lane);
        }
        exchange.set_linked(lane, !stalls);
    }

    fn has_missed(&self, peer: NodeId) -> bool {
        let exchange = &self.0;
        let place = exchange.state().lanes.get(&peer).copied();
        place.is_some_and(|place| {
            let lane = exchange.lane(place);
            // a stalled peer is compared only when it makes progress again
            exchange.copies.linked() & lane.bit() != 0 && exchange.copies.take_missed(lane)
        })
    }

    fn sent(&self, peer: NodeId) -> Vec<u64> {
        let state = self.0.state();
        let place = state.lanes.get(&peer).copied().map(usize::from);
        let node = place.and_then(|place| state.nodes[place].as_ref());
        let streams = node.iter().flat_map(|node| &node.streams);
        streams.map(|stream| stream.outgoing().last()).collect()
    }

    fn numbers(&self, peer: NodeId) -> StreamNumbers {
        let streams = {
            let state = self.0.state();
            let place = state.lanes.get(&peer).copied().map(usize::from);
            let node = place.and_then(|place| state.nodes[place].as_ref());
            node.map(|node| node.streams.clone()).unwrap_or_default()
        };
        let mut numbers = StreamNumbers {
            outbox: self.0.copies.backlogs().of(peer.0.get()),
            ..StreamNumbers::default()
        };
        for stream in streams {
            let outgoing = stream.outgoing();
            numbers.entries += outgoing.last();
            numbers.unhandled += outgoing.outstanding();
            numbers.unkept += outgoing.last() - outgoing.floor();
            numbers.unkept_bytes += outgoing.bytes() as u64;
        }
        numbers
    }

    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.0.clone().has_received(peer, sent))
    }

    fn sums(&self) -> (u64, Vec<u8>) {
        let copies = &self.0.copies;
        let newest = copies.newest();
        let sums = copies.digests().map(|digests| digests.sums());
        (newest, encode_words(&sums.unwrap_or_default()))
    }

    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>> {
        let sums = decode_words(sums).ok()?;
        let parts = self.0.copies.digests()?.differing(&sums)?;
        Some(encode_words(parts.words()))
    }

    fn compared(&self, peer: NodeId, at: u64, answer: &[u8], members: &[NodeId]) -> bool {
        let Ok(Some(parts)) = decode_words(answer).map(Parts::from_words) else {
            log::warn!("cannot read a peer's answer about retained messages");
            return false;
        };
        self.0.differs(peer, at, parts, members)
    }

    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.0.clone().arrive(peer, opening))
    }
}
