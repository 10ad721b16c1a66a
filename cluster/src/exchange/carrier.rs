// SPDX-License-Identifier: Apache-2.0
//! The exchange as the links see it: its implementation of [`Carrier`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::routes::CumulativeAck;
use corqtt_quic::{Opening, Stream};
use corqtt_topics::{Parts, ShardId};
use corqtt_wire::{StreamHeader, decode_words, encode_words};
use tokio::time::Instant;

use super::groups::LinkState;
use super::progress::{Progress, Sample};
use super::state::{Exchange, State};
use crate::carrier::{Carrier, StreamMetrics};
use crate::entry::NodeId;

/// Implements [`Carrier`] for an [`Exchange`].
#[derive(Clone, Debug)]
pub struct ExchangeCarrier(pub Arc<Exchange>);

impl Carrier for ExchangeCarrier {
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)> {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(slot) = exchange.assign_slot(&mut state, peer) else {
            return Vec::new();
        };
        state.set_link(peer, LinkState::Up);
        exchange.replica.nodes().set_own(me.0.get());
        // the peer may have started again; one that is still leaving says so once more before it goes
        (exchange.replica).set_peer_leaving(exchange.stream_id(slot), false);
        // the peer gets new retained messages from now on; the comparison of digests finds the older ones
        exchange.set_linked(exchange.stream_id(slot), true);
        let node = state.nodes[usize::from(slot)].as_ref();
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

    fn marked(&self, peer: NodeId, stream: usize, ack: &corqtt_quic::CumulativeAck) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some((slot, node)) = state.slot_mut(peer) else {
            return;
        };
        let before = node.before[stream];
        let refused = ack.verdicts.iter().map(|(entry, _)| before + *entry);
        let ack = CumulativeAck {
            from: exchange.stream_id(slot),
            upto: before + ack.done,
            kept: before + ack.kept,
            refused: refused.collect(),
        };
        let inbound = &mut node.inbound[stream];
        inbound.held_acks.push(ack);
        if let Some(ack) = inbound.held_acks.poll(inbound.merge.durable()) {
            exchange.to.mark(ShardId(stream as u8), ack);
        }
    }

    fn lost(&self, peer: NodeId) {
        let exchange = &self.0;
        let mut state = exchange.state();
        state.set_link(peer, LinkState::Lost);
        state.sent_tombstones.remove(&peer);
        state.differing.remove(&peer);
        state.syncs.handle_link_lost(peer);
        state.progress.remove(&peer);
        let slot = state.slots.get(&peer).copied();
        drop(state);
        if let Some(slot) = slot {
            exchange.set_linked(exchange.stream_id(slot), false);
        }
    }

    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let peers = state.slots.keys().copied();
        let gone: Vec<NodeId> = peers.filter(|peer| !is_there(*peer)).collect();
        for peer in gone {
            exchange.remove(&mut state, peer);
        }
    }

    fn watch(&self, peer: NodeId, now: Instant, patience: Duration) -> bool {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(slot) = state.slots.get(&peer).copied() else {
            return false;
        };
        let State {
            nodes, progress, ..
        } = &mut *state;
        let streams = nodes[usize::from(slot)]
            .iter()
            .flat_map(|node| &node.streams);
        let samples = streams.map(|stream| {
            let outgoing = stream.outgoing();
            Sample {
                position: outgoing.progress(),
                waits: outgoing.bytes() > 0,
            }
        });
        let progress = progress
            .entry(peer)
            .or_insert_with(|| Progress::new(exchange.shards, now));
        let waits = progress.handle_samples(samples, now);
        let stream_id = exchange.stream_id(slot);
        while let Some((shard, is_lagging)) = progress.poll_lag(now, patience) {
            exchange.to.lagging(shard, stream_id, is_lagging);
        }
        let stalls = progress.stalled_for(now) >= exchange.link_stall;
        drop(state);
        if stalls {
            exchange.replica.missed(stream_id);
        }
        exchange.set_linked(stream_id, !stalls);
        waits
    }

    fn has_missed(&self, peer: NodeId) -> bool {
        let exchange = &self.0;
        let slot = exchange.state().slots.get(&peer).copied();
        slot.is_some_and(|slot| {
            let stream_id = exchange.stream_id(slot);
            // a stalled peer is compared only when it makes progress again
            exchange.replica.is_linked(stream_id) && exchange.replica.take_missed(stream_id)
        })
    }

    fn sent(&self, peer: NodeId) -> Vec<u64> {
        let state = self.0.state();
        let streams = state.node(peer).into_iter().flat_map(|node| &node.streams);
        streams.map(|stream| stream.outgoing().last()).collect()
    }

    fn numbers(&self, peer: NodeId) -> StreamMetrics {
        let streams = self.0.state().node(peer).map(|node| node.streams.clone());
        let mut metrics = StreamMetrics {
            outbox: self.0.replica.backlogs().of(peer.0.get()),
            ..StreamMetrics::default()
        };
        for stream in streams.unwrap_or_default() {
            let outgoing = stream.outgoing();
            metrics.entries += outgoing.last();
            metrics.unhandled += outgoing.outstanding();
            metrics.unkept += outgoing.last() - outgoing.floor();
            metrics.unkept_bytes += outgoing.bytes() as u64;
        }
        metrics
    }

    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.0.clone().has_received(peer, sent))
    }

    fn sums(&self) -> (u64, Vec<u8>) {
        let replica = &self.0.replica;
        let newest = replica.newest();
        let sums = replica.digests().map(|digests| digests.sums());
        (newest, encode_words(&sums.unwrap_or_default()))
    }

    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>> {
        let sums = decode_words(sums).ok()?;
        let parts = self.0.replica.digests()?.differing(&sums)?;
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
