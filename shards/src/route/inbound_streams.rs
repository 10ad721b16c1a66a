// SPDX-License-Identifier: Apache-2.0
//! The receiving ends of the streams from every shard and peer.
//!
//! * A stream's items are handled in order. While one waits, later batches are deferred; the sender's window bounds them.
//! * A cumulative ack says up to which item a stream is handled, and up to which it is durable. Neither number goes back.

use std::collections::VecDeque;

use corqtt_port::mailbox::Sender;
use corqtt_port::routes::{Batch, CumulativeAck};
use corqtt_topics::{ShardId, StreamSet};

use crate::event_loop::message::ToShard;
use crate::persist::batch_writes::BatchWrites;

/// Why a stream stops in the middle of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pause {
    /// The streams have used their part of the turn's budget. The stream continues in the next turn.
    Budget,
    /// The next message's subscribers are looked up in steps, which the waiting streams take in turn.
    LookUp,
    /// The message that was handled last is in a fan-out, whose end continues the stream.
    FanOut,
}

#[derive(Debug)]
pub(crate) struct InboundStreams {
    me: ShardId,
    streams: Vec<Stream>,
    /// The streams that have deferred batches.
    behind: StreamSet,
    /// The streams in [`Pause::Budget`], and those that the budget has stopped between two batches.
    interrupted: StreamSet,
    /// The streams in [`Pause::LookUp`].
    looking_up: StreamSet,
    /// The stream at which the round-robin over `looking_up` continues.
    next_look_up: u8,
    /// The peers whose acks were sent in this turn without waking the cluster thread.
    unwoken: StreamSet,
}

#[derive(Debug)]
struct Stream {
    acks: Sender<ToShard>,
    is_from_peer: bool,
    /// The items up to which the stream is handled, and up to which the last ack said that it is durable; `durable <= handled`.
    handled: u64,
    durable: u64,
    /// Refused items that no ack has reported yet, ascending.
    refused: Vec<u64>,
    /// The writes of the batch that is being handled.
    writes: BatchWrites,
    /// A peer's items that wait for confirmations, ascending. A confirmed item stays until all before it are confirmed.
    pending: VecDeque<PendingItem>,
    /// Batches that wait, each with the position of its next item.
    deferred: VecDeque<(Batch, usize)>,
}

#[derive(Clone, Copy, Debug)]
struct PendingItem {
    item: u64,
    /// Confirmations that other shards and the store have yet to give.
    left: u32,
}

impl InboundStreams {
    /// `acks` are the mailboxes of the senders.
    pub(crate) fn new(
        me: ShardId,
        acks: Vec<Sender<ToShard>>,
        is_peer: impl Fn(ShardId) -> bool,
    ) -> Self {
        let streams = (0..).map(ShardId).zip(acks).map(|(from, acks)| Stream {
            acks,
            is_from_peer: is_peer(from),
            handled: 0,
            durable: 0,
            refused: Vec::new(),
            writes: BatchWrites::default(),
            pending: VecDeque::new(),
            deferred: VecDeque::new(),
        });
        Self {
            me,
            streams: streams.collect(),
            behind: StreamSet::EMPTY,
            interrupted: StreamSet::EMPTY,
            looking_up: StreamSet::EMPTY,
            next_look_up: 0,
            unwoken: StreamSet::EMPTY,
        }
    }

    #[inline]
    fn stream(&mut self, from: ShardId) -> &mut Stream {
        &mut self.streams[usize::from(from.0)]
    }

    /// Defers a new batch if earlier ones wait. Otherwise returns it.
    #[inline]
    pub(crate) fn admit(&mut self, batch: Batch) -> Option<Batch> {
        let deferred = &mut self.stream(batch.from).deferred;
        if deferred.is_empty() {
            return Some(batch);
        }
        deferred.push_back((batch, 0));
        None
    }

    /// Defers the batch, ahead of all others of its stream. It continues at `position`.
    pub(crate) fn pause(&mut self, batch: Batch, position: usize, why: Pause) {
        let from = batch.from;
        match why {
            Pause::Budget => self.interrupted.insert(from),
            Pause::LookUp => self.looking_up.insert(from),
            Pause::FanOut => {}
        }
        self.behind.insert(from);
        self.stream(from).deferred.push_front((batch, position));
    }

    pub(crate) fn pop_deferred(&mut self, from: ShardId) -> Option<(Batch, usize)> {
        let deferred = &mut self.stream(from).deferred;
        let first = deferred.pop_front();
        if deferred.is_empty() {
            self.behind.remove(from);
        }
        first
    }

    /// Lets the stream's deferred batches, if there are any, continue in the next turn.
    pub(crate) fn interrupt(&mut self, from: ShardId) {
        if !self.stream(from).deferred.is_empty() {
            self.interrupted.insert(from);
        }
    }

    pub(crate) const fn has_interrupted(&self) -> bool {
        !self.interrupted.is_empty()
    }

    pub(crate) const fn has_runnable(&self) -> bool {
        !(self.interrupted.is_empty() && self.looking_up.is_empty())
    }

    /// The streams that continue in this turn: the interrupted ones, and one that waits for a look-up.
    #[inline]
    pub(crate) fn take_runnable(&mut self) -> StreamSet {
        let mut runnable = std::mem::take(&mut self.interrupted);
        if let Some(first) = self.looking_up.iter().next() {
            let mut waiting = self.looking_up.iter();
            let next = waiting.find(|stream| stream.0 >= self.next_look_up);
            let stream = next.unwrap_or(first);
            self.next_look_up = stream.0 + 1;
            self.looking_up.remove(stream);
            runnable.insert(stream);
        }
        runnable
    }

    /// The last deferred item of each stream that has some.
    pub(crate) fn last_deferred(&self) -> impl Iterator<Item = (ShardId, u64)> {
        self.behind.iter().filter_map(|from| {
            let (batch, _) = self.streams[usize::from(from.0)].deferred.back()?;
            Some((from, batch.first + batch.items.len() as u64 - 1))
        })
    }

    pub(crate) fn has_handled(&self, from: ShardId, item: u64) -> bool {
        self.streams[usize::from(from.0)].handled >= item
    }

    /// What the current batch from `from` has added to the store so far.
    #[inline]
    pub(crate) fn writes(&mut self, from: ShardId) -> &mut BatchWrites {
        &mut self.stream(from).writes
    }

    /// Notes that the item being handled is refused, for the next ack.
    pub(crate) fn refuse(&mut self, from: ShardId, item: u64) {
        self.stream(from).refused.push(item);
    }

    /// Whether the next ack to a shard reports a refusal.
    pub(crate) fn has_refusals(&self, from: ShardId) -> bool {
        !self.streams[usize::from(from.0)].refused.is_empty()
    }

    /// Makes a peer's item wait for one more [`InboundStreams::confirm`] before it is durable.
    pub(crate) fn expect(&mut self, from: ShardId, item: u64) {
        let pending = &mut self.stream(from).pending;
        let at = pending.partition_point(|pending| pending.item < item);
        match pending.get_mut(at) {
            Some(pending) if pending.item == item => pending.left += 1,
            _ => pending.insert(at, PendingItem { item, left: 1 }),
        }
    }

    /// A shard or the store has made its part of a peer's item durable, or has refused it.
    pub(crate) fn confirm(&mut self, from: ShardId, item: u64, is_refused: bool) {
        let stream = self.stream(from);
        let at = stream
            .pending
            .partition_point(|pending| pending.item < item);
        if let Some(found) = stream
            .pending
            .get_mut(at)
            .filter(|pending| pending.item == item)
        {
            found.left -= 1;
        }
        while stream
            .pending
            .pop_front_if(|first| first.left == 0)
            .is_some()
        {}
        if is_refused {
            let at = stream.refused.partition_point(|known| *known < item);
            if stream.refused.get(at) != Some(&item) {
                stream.refused.insert(at, item);
            }
        }
        let handled = stream.handled;
        if stream.durable_upto(handled) > stream.durable {
            self.ack_peer(from, handled, true);
        }
    }

    /// A peer's batch of the messages `first..=last` is handled. If it waits to become durable, that ack is its
    /// only one, because no publisher waits for less.
    pub(crate) fn finish_peer_batch(
        &mut self,
        from: ShardId,
        first: u64,
        last: u64,
        is_awaited: bool,
    ) {
        let stream = self.stream(from);
        let waits = stream
            .pending
            .back()
            .is_some_and(|pending| pending.item >= first);
        if waits && stream.durable_upto(last) == stream.durable {
            stream.handled = stream.handled.max(last);
        } else {
            self.ack_peer(from, last, is_awaited);
        }
    }

    /// Acknowledges a peer's items up to `handled`, and as durable those before the first pending one.
    pub(crate) fn ack_peer(&mut self, from: ShardId, handled: u64, is_awaited: bool) {
        let durable = self.stream(from).durable_upto(handled);
        self.ack(from, handled, durable, is_awaited);
    }

    /// Sends a cumulative ack, and wakes the stream's sender at once if `is_awaited` is set.
    pub(crate) fn ack(&mut self, from: ShardId, handled: u64, durable: u64, is_awaited: bool) {
        let me = self.me;
        let stream = self.stream(from);
        stream.handled = stream.handled.max(handled);
        stream.durable = stream.durable.max(durable);
        // a shard hears of refusals at once, so that its publishers do not wait for a full store; a peer hears of a refusal
        // only when the item counts as durable
        let reported = if stream.is_from_peer {
            stream
                .refused
                .partition_point(|item| *item <= stream.durable)
        } else {
            stream.refused.len()
        };
        let ack = ToShard::Mark(CumulativeAck {
            from: me,
            upto: stream.handled,
            kept: stream.durable,
            refused: stream.refused.drain(..reported).collect(),
        });
        if is_awaited {
            stream.acks.push(ack);
        } else {
            stream.acks.push_quietly(ack);
            if stream.is_from_peer {
                self.unwoken.insert(from);
            }
        }
    }

    /// Wakes the cluster thread for this turn's acks to peers. That thread sees an ack only when it is woken, whereas a
    /// shard checks its mailbox in every turn.
    #[inline]
    pub(crate) fn wake_for_peers(&mut self) {
        for from in std::mem::take(&mut self.unwoken) {
            self.stream(from).acks.wake();
        }
    }

    pub(crate) fn assert_invariants(&self) {
        for (from, stream) in (0..).map(ShardId).zip(&self.streams) {
            assert_eq!(self.behind.contains(from), !stream.deferred.is_empty());
            assert!(stream.durable <= stream.handled);
            assert!(stream.is_from_peer || stream.pending.is_empty());
            assert!(stream.pending.front().is_none_or(|first| first.left > 0));
            assert!(
                stream
                    .deferred
                    .iter()
                    .is_sorted_by_key(|(batch, _)| batch.first)
            );
        }
    }
}

impl Stream {
    fn durable_upto(&self, handled: u64) -> u64 {
        self.pending
            .front()
            .map_or(handled, |first| handled.min(first.item - 1))
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::mailbox;

    use super::*;

    const PEER: ShardId = ShardId(0);

    #[test]
    fn a_peer_hears_of_durability_and_refusals_in_the_order_of_its_items() {
        let (sender, acks) = mailbox::blocking();
        let mut inbound = InboundStreams::new(ShardId(1), vec![sender], |_| true);
        let sent = || {
            let mut messages = Vec::new();
            acks.drain(&mut messages);
            let fields = |message| match message {
                ToShard::Mark(ack) => (ack.upto, ack.kept, ack.refused),
                other => panic!("{other:?} is no ack"),
            };
            messages.into_iter().map(fields).collect::<Vec<_>>()
        };
        inbound.expect(PEER, 2);
        inbound.expect(PEER, 4);
        inbound.finish_peer_batch(PEER, 1, 5, true);
        assert_eq!(sent(), [(5, 1, vec![])]);
        inbound.confirm(PEER, 4, true);
        assert_eq!(sent(), []);
        inbound.assert_invariants();
        inbound.confirm(PEER, 2, false);
        assert_eq!(sent(), [(5, 5, vec![4])]);

        // a batch that waits has one ack
        inbound.expect(PEER, 6);
        inbound.finish_peer_batch(PEER, 6, 7, true);
        assert_eq!(sent(), []);
        inbound.confirm(PEER, 6, false);
        assert_eq!(sent(), [(7, 7, vec![])]);
    }

    #[test]
    fn streams_that_wait_for_a_look_up_take_turns() {
        let (sender, _acks) = mailbox::blocking();
        let mut inbound = InboundStreams::new(ShardId(0), vec![sender; 66], |_| false);
        for from in [1, 65] {
            inbound.pause(Batch::new(ShardId(from), 1), 0, Pause::LookUp);
        }
        assert!(inbound.admit(Batch::new(ShardId(1), 2)).is_none());
        assert_eq!(inbound.take_runnable(), StreamSet::of(ShardId(1)));
        let (batch, _) = inbound.pop_deferred(ShardId(1)).expect("its first batch");
        inbound.pause(batch, 0, Pause::LookUp);
        assert_eq!(inbound.take_runnable(), StreamSet::of(ShardId(65)));
        assert_eq!(inbound.take_runnable(), StreamSet::of(ShardId(1)));
    }
}
