// SPDX-License-Identifier: Apache-2.0
//! The shard's streams to every shard, to the cluster's routes and to every peer.
//!
//! They are numbered in that order. A shard's stream to itself carries messages such as wills, whose delivery takes several
//! turns and needs an intent record.

use std::ops::{Index, IndexMut};

use corqtt_port::mailbox::Sender;
use corqtt_port::routes::RetainedPage;
use corqtt_topics::{Interest, LARGE_PAYLOAD_BYTES_MIN, ShardId, StreamSet};
use smallvec::SmallVec;

use crate::config::Config;
use crate::event_loop::message::ToShard;
use crate::limits::memory::memory_share;
use crate::node::flush_locks::FlushLocks;
use crate::route::stream::Stream;

/// All streams between the shards of a node hold about 1/`MEMORY_PART` of `memory-max` at most.
const MEMORY_PART: u64 = 8;

#[derive(Debug)]
pub(crate) struct OutboundStreams {
    me: ShardId,
    streams: Vec<Stream>,
    /// Includes every stream that is not idle, so that a turn does not have to look at the others.
    active: StreamSet,
    /// The streams to the shards of this node.
    local: StreamSet,
    /// What those streams may hold together.
    local_bytes_max: usize,
    /// The stream to the cluster's routes.
    routes: Option<ShardId>,
    flush_locks: FlushLocks,
    /// The shards that have sent messages to retain here since the last page of retained messages left.
    retained_from: StreamSet,
    /// A batch was due between the copies of a retained message.
    owes_flush: bool,
}

impl OutboundStreams {
    pub(crate) fn new(
        me: ShardId,
        mailboxes: Vec<Sender<ToShard>>,
        config: &Config,
        flush_locks: FlushLocks,
    ) -> Self {
        let count = mailboxes.len();
        let streams = (0..)
            .map(ShardId)
            .zip(mailboxes)
            .map(|(to, mailbox)| Stream::new(mailbox, count, config.is_node(to)));
        let mut outbound = Self {
            me,
            streams: streams.collect(),
            active: StreamSet::EMPTY,
            local: config.local_shards(),
            local_bytes_max: usize::MAX,
            routes: config.routes_stream(),
            flush_locks,
            retained_from: StreamSet::EMPTY,
            owes_flush: false,
        };
        let part = MEMORY_PART * u64::from(config.shards);
        outbound.limit_local(memory_share(config.mqtt.limits.memory_bytes_max, part));
        outbound
    }

    /// At the limit, some stream holds more than an equal part of it. That one's prompt ack wakes this shard.
    fn limit_local(&mut self, bytes_max: usize) {
        self.local_bytes_max = bytes_max;
        let shards = self.local.iter().count();
        for stream in self.streams.iter_mut().take(shards) {
            stream.set_prompt_ack_bytes(bytes_max / shards / 2);
        }
    }

    /// Whether any stream leads away from this shard.
    #[inline]
    pub(crate) const fn has_others(&self) -> bool {
        self.streams.len() > 1
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, &Stream)> {
        (0..).map(ShardId).zip(&self.streams)
    }

    fn iter_active(&self) -> impl Iterator<Item = (ShardId, &Stream)> {
        self.active.iter().map(|to| (to, &self[to]))
    }

    /// Whether a stream to a local shard is full, or all of them together are, which stops all reading. A full stream to a
    /// peer holds only the publishers that use it.
    #[inline]
    pub(crate) fn is_local_stream_full(&self) -> bool {
        let (mut local, mut bytes) = ((self.active & self.local).iter(), 0);
        local.any(|to| {
            bytes += self[to].held_bytes();
            bytes > self.local_bytes_max || self[to].is_full()
        })
    }

    /// What waits in the streams to this node's shards that have yet to handle a message to retain (bytes).
    #[inline]
    pub(crate) fn retaining_bytes(&self) -> u64 {
        let local = (self.active & self.local).iter().map(|to| &self[to]);
        let retaining = local.filter(|stream| stream.has_unconfirmed_retain());
        retaining.map(|stream| stream.outstanding().bytes).sum()
    }

    /// About what the streams to peers have copied (bytes). They share the larger payloads, which are counted by themselves.
    #[inline]
    pub(crate) fn copied_bytes(&self) -> usize {
        let volumes = (self.active - self.local)
            .iter()
            .map(|to| self[to].outstanding());
        let copied =
            volumes.map(|each| each.bytes.min(each.items * LARGE_PAYLOAD_BYTES_MIN as u64));
        copied.sum::<u64>() as usize
    }

    /// Sends all batches. Those with retained messages go first, so that a client that has seen a message and then
    /// subscribes does not get an older one.
    pub(crate) fn flush(&mut self) {
        self.flush_each(Stream::flush);
    }

    /// Sends all batches if the one for `to` is due, so that it overtakes no retained copy. [`Self::flush`] must follow in
    /// the same turn; see [`Stream::flush_early`].
    ///
    /// `is_retained`: the next item is a copy of a retained message. The copies for this node's shards leave in one flush, or a
    /// new subscriber could get the message both in a page and live.
    #[inline]
    pub(crate) fn make_room(&mut self, to: ShardId, is_retained: bool) {
        if !self[to].is_due() {
            return;
        }
        if is_retained && self.local.contains(to) {
            self.owes_flush = true;
        } else {
            self.flush_each(Stream::flush_early);
        }
    }

    /// Does the flush that [`Self::make_room`] has put off. Call it before the first copy of a retained message.
    pub(crate) fn begin_retained(&mut self) {
        if self.owes_flush {
            self.flush_each(Stream::flush_early);
        }
    }

    /// Notes that a shard has sent a message to retain here.
    pub(crate) fn note_retained_from(&mut self, from: ShardId) {
        self.retained_from.insert(from);
    }

    /// Sends a page of retained messages behind the live copies of its messages, whichever shard has routed them. The
    /// receiver then skips those that a subscriber already has.
    pub(crate) fn send_page(&mut self, to: ShardId, page: RetainedPage) {
        self.flush();
        let senders = std::mem::replace(&mut self.retained_from, StreamSet::EMPTY);
        self.flush_locks.wait_for(senders & self.local);
        self[to].send(ToShard::RetainedPage(page));
    }

    /// Puts all batches into their mailboxes, beginning with those for `first`, and wakes nobody.
    fn send_batches_locked(&mut self, first: StreamSet) {
        let _flushing = self.flush_locks.lock(self.me);
        for to in first.iter().chain(self.active - first) {
            self.streams[usize::from(to.0)].send_batch();
        }
    }

    fn flush_each(&mut self, flush: impl Fn(&mut Stream)) {
        self.owes_flush = false;
        let retaining = self.active.iter().filter(|to| self[*to].has_retained());
        let retaining: StreamSet = retaining.collect();
        if !retaining.is_empty() {
            self.send_batches_locked(retaining);
        }
        for to in self.active {
            let stream = &mut self.streams[usize::from(to.0)];
            flush(stream);
            if stream.is_idle() {
                self.active.remove(to);
            }
        }
    }

    /// Tells every other shard of a change in this shard's interest.
    pub(crate) fn push_interest_to_shards(&mut self, change: &Interest) {
        let me = self.me;
        for to in self.local - StreamSet::of(me) {
            self[to].push_interest(me, change.clone());
        }
    }

    /// Tells the cluster's routes, if there is a cluster, of a change in this shard's interest.
    pub(crate) fn push_interest_to_cluster(&mut self, change: Interest) {
        let me = self.me;
        if let Some(routes) = self.routes {
            self[routes].push_interest(me, change);
        }
    }

    /// Whether a shard has yet to acknowledge a message that it is to retain.
    pub(crate) fn has_unconfirmed_retain(&self) -> bool {
        self.iter_active()
            .any(|(_, stream)| stream.has_unconfirmed_retain())
    }

    /// (stream, item) for each stream that has not acknowledged its last change of interest.
    pub(crate) fn unconfirmed_interest(&self) -> SmallVec<(u8, u64), 2> {
        self.iter_active()
            .filter_map(|(to, stream)| Some((to.0, stream.unconfirmed_interest()?)))
            .collect()
    }

    /// (stream, item) for each stream that has not confirmed its last will.
    pub(crate) fn unconfirmed_wills(&self) -> SmallVec<(u8, u64), 4> {
        let behind = self
            .iter_active()
            .filter(|(_, stream)| !stream.has_released(stream.last_will()));
        behind
            .map(|(to, stream)| (to.0, stream.last_will()))
            .collect()
    }

    /// Frees the buffers that the traffic since the last call has not needed.
    pub(crate) fn shrink(&mut self) {
        self.streams.iter_mut().for_each(Stream::shrink);
    }

    pub(crate) fn assert_invariants(&self) {
        for (to, stream) in self.iter() {
            stream.assert_invariants();
            assert!(stream.is_idle() || self.active.contains(to));
        }
    }
}

impl Index<ShardId> for OutboundStreams {
    type Output = Stream;

    #[inline]
    fn index(&self, to: ShardId) -> &Stream {
        &self.streams[usize::from(to.0)]
    }
}

impl IndexMut<ShardId> for OutboundStreams {
    #[inline]
    fn index_mut(&mut self, to: ShardId) -> &mut Stream {
        self.active.insert(to);
        &mut self.streams[usize::from(to.0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corqtt_codec::{MessageRef, Payload, QoS, TopicName};
    use corqtt_port::mailbox;
    use corqtt_port::routes::CumulativeAck;

    fn to_two_shards(me: ShardId) -> (OutboundStreams, [mailbox::Receiver<ToShard>; 2]) {
        let mailboxes = [mailbox::blocking(), mailbox::blocking()];
        let streams = mailboxes
            .iter()
            .map(|(to, _)| Stream::new(to.clone(), 2, false));
        let outbound = OutboundStreams {
            me,
            streams: streams.collect(),
            active: StreamSet::EMPTY,
            local: StreamSet::from_bits(0b11),
            local_bytes_max: usize::MAX,
            routes: None,
            flush_locks: FlushLocks::new(2),
            retained_from: StreamSet::EMPTY,
            owes_flush: false,
        };
        (outbound, mailboxes.map(|(_, inbox)| inbox))
    }

    fn message(payload: &[u8], retain: bool) -> MessageRef<'_> {
        MessageRef {
            topic: TopicName::trusted("topic"),
            qos: QoS::AtMostOnce,
            retain,
            properties: &[],
            expires_at_ms: None,
            payload: Payload::borrowed(payload),
        }
    }

    /// Routes the messages to two shards, with a copy for each entry of `copies`. Returns the sizes of each shard's batches.
    fn batch_sizes(messages: usize, copies: &[u8], retain: bool) -> [Vec<usize>; 2] {
        let (me, message) = (ShardId(0), message(b"x", retain));
        let (mut outbound, inboxes) = to_two_shards(me);
        for _ in 0..messages {
            if retain {
                outbound.begin_retained();
            }
            for to in copies.iter().copied().map(ShardId) {
                outbound.make_room(to, retain);
                outbound[to].push_publish(me, &message, 0, true, &[], false, None);
            }
        }
        outbound.flush();
        inboxes.map(|inbox| {
            let mut received = Vec::new();
            inbox.wait(&mut received, None);
            let sizes = received.iter().map(|message| match message {
                ToShard::Batch(batch) => batch.items.len(),
                _ => panic!("not a batch"),
            });
            sizes.collect()
        })
    }

    #[test]
    fn streams_that_are_full_together_stop_the_reading_until_a_prompt_ack() {
        let me = ShardId(0);
        let (mut outbound, inboxes) = to_two_shards(me);
        outbound.limit_local(1500);
        for (to, is_full) in [(ShardId(0), false), (ShardId(1), true)] {
            outbound[to].push_publish(me, &message(&[0; 1000], false), 0, true, &[], false, None);
            outbound.flush();
            assert_eq!(outbound.is_local_stream_full(), is_full);
            assert!(!outbound[to].is_full(), "no QoS 0 message is dropped");
        }
        let mut sent = Vec::new();
        inboxes[1].drain(&mut sent);
        assert!(matches!(&sent[..], [ToShard::Batch(batch)] if batch.is_awaited));
        let ack = CumulativeAck {
            from: ShardId(1),
            upto: 1,
            kept: 0,
            refused: Vec::new(),
        };
        outbound[ack.from].handle_ack(&ack, &mut Vec::new());
        assert!(!outbound.is_local_stream_full());
    }

    #[test]
    fn a_full_batch_takes_those_for_the_other_shards_with_it() {
        let sizes = batch_sizes(600, &[0, 0, 1], false);
        assert_eq!(sizes, [[512, 512, 176], [256, 256, 88]]);
    }

    #[test]
    fn a_full_batch_waits_for_the_last_copy_of_a_retained_message() {
        // the batch for shard 1 is full between two copies of message 171
        let sizes = batch_sizes(400, &[0, 1, 1, 1], true);
        assert_eq!(sizes, [[171, 171, 58], [513, 513, 174]]);
    }
}
