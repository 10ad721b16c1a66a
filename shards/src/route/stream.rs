// SPDX-License-Identifier: Apache-2.0
//! The numbered stream of batches to one shard, a peer or the cluster's routes, and who waits for its acknowledgements.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, MessageRef};
use corqtt_port::mailbox::Sender;
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::routes::{Batch, CumulativeAck, Item, Label, Publish, TRANSFER};
use corqtt_topics::{Interest, ShardId, Stamp};

use crate::event_loop::message::ToShard;
use crate::waiter::Waiter;

/// The most items that a shard has not handled, or a peer has not made durable. At this limit the stream is full: QoS 0
/// messages are dropped, and so are all for a peer that is down, except relayed ones and those in an outbox. A full stream to
/// a shard stops the reading of connections.
const OUTSTANDING_ITEMS_MAX: u64 = 64 * 1024;
/// The stream is also full above this many outstanding bytes, not counting the unsent batch.
const OUTSTANDING_BYTES_MAX: usize = 32 << 20;
/// The stream to a live peer takes this multiple of its limits for QoS 1 and 2 messages whose source cannot be slowed, such
/// as wills.
const OVERFULL_TIMES: u64 = 4;
/// A batch of this size is sent before the turn ends. Its buffers then stay small enough to be reused, whereas the allocator
/// would return larger ones to the kernel each time.
const BATCH_ITEMS_MAX: usize = 512;
const BATCH_TEXT_BYTES_MAX: usize = 64 * 1024;
/// Entries of `awaiting` without a waiter are swept out only when there are more than this many.
const AWAITED_SWEPT_MIN: usize = 1024;
/// The most empty batches that a shard keeps for reuse, divided among its streams. Each stream may keep at least one.
const EMPTIED_MAX: usize = 8;
/// [`Stream::shrink`] leaves room for this multiple of the items that the stream has carried since the last call.
const ROOM_TIMES: usize = 4;

/// An item whose durability somebody waits for.
#[derive(Debug)]
struct Awaited {
    item: u64,
    /// `None` once the wait has ended early, for example by a refusal.
    waiter: Option<Waiter>,
    /// The item is awaited only as a copy of a retained message, so its refusal does not count.
    is_copy: bool,
}

/// An amount of stream items.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    pub(crate) items: u64,
    pub(crate) bytes: u64,
}

/// The stream to one shard or peer, or to the cluster's routes.
#[derive(Debug)]
pub(crate) struct Stream {
    to: Sender<ToShard>,
    /// Number of the next item.
    next: u64,
    /// The receiver has handled all items up to this one; `handled < next`.
    handled: u64,
    /// The receiver has made all items up to this one durable; `durable <= handled`.
    durable: u64,
    /// The last item that is a change of interest.
    last_interest: u64,
    /// The last item that is a message for the receiving shard to retain.
    last_retain: u64,
    /// The last item that is a will with a cluster-wide id, or an outbox entry without a publisher.
    last_will: u64,
    /// The unsent batch has a message for the receiver to retain.
    retains: bool,
    /// A batch was sent without waking its receiver.
    owes_wake: bool,
    batch: Option<Batch>,
    /// Bytes of the unsent batch's payloads that have buffers of their own.
    shared_bytes: usize,
    /// Batches that the receiver has returned for reuse. Freeing on one thread and allocating on another costs locks and
    /// page faults.
    emptied: Vec<Batch>,
    emptied_max: usize,
    /// `next` at the last [`Self::shrink`].
    shrunk_at: u64,
    /// Items and text bytes of the last batch, as the capacity for the next. A peer returns no batches for reuse.
    last_size: (usize, usize),
    /// The receiver is a peer, so items take memory here until they are durable there.
    is_to_node: bool,
    /// (item, waiter) of those who wait until an item is handled, ascending.
    awaiting_done: VecDeque<(u64, Waiter)>,
    /// Those who wait until an item is durable, ascending.
    awaiting: VecDeque<Awaited>,
    /// Entries of `awaiting` that have no waiter any more.
    given_up: usize,
    /// (last item, bytes, lowest Raft index) of each sent batch that is not [released](Self::released), ascending.
    held: VecDeque<(u64, usize, u64)>,
    /// The lowest Raft index at which a message of the unsent batch was matched.
    batch_floor: u64,
    held_bytes: usize,
    /// Above so many `held_bytes`, a batch asks for a prompt ack.
    prompt_ack_bytes: usize,
    /// Bytes of all batches that are released.
    released_bytes: u64,
}

impl Stream {
    /// `streams` is the number of streams that the shard has.
    pub(crate) fn new(to: Sender<ToShard>, streams: usize, is_to_node: bool) -> Self {
        Self {
            to,
            emptied: Vec::new(),
            emptied_max: (EMPTIED_MAX / streams.max(1)).max(1),
            shrunk_at: 1,
            last_size: (0, 0),
            is_to_node,
            next: 1,
            handled: 0,
            durable: 0,
            last_interest: 0,
            last_retain: 0,
            last_will: 0,
            retains: false,
            owes_wake: false,
            batch: None,
            shared_bytes: 0,
            awaiting_done: VecDeque::new(),
            awaiting: VecDeque::new(),
            given_up: 0,
            held: VecDeque::new(),
            batch_floor: u64::MAX,
            held_bytes: 0,
            prompt_ack_bytes: usize::MAX,
            released_bytes: 0,
        }
    }

    pub(super) const fn set_prompt_ack_bytes(&mut self, bytes: usize) {
        self.prompt_ack_bytes = bytes;
    }

    /// Bytes of the sent batches that are not [released](Self::released).
    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Items up to this one take no more memory: a shard has handled them, or a peer has made them durable.
    const fn released(&self) -> u64 {
        if self.is_to_node {
            self.durable
        } else {
            self.handled
        }
    }

    /// 0 before the first.
    pub(crate) const fn last_item(&self) -> u64 {
        self.next - 1
    }

    /// Whether a shard has handled the item, or a peer has made it durable on all its shards.
    pub(crate) const fn has_released(&self, item: u64) -> bool {
        item <= self.released()
    }

    pub(crate) const fn has_handled(&self, item: u64) -> bool {
        item <= self.handled
    }

    /// Whether every item is [released](Self::has_released).
    pub(crate) const fn is_idle(&self) -> bool {
        self.has_released(self.next - 1)
    }

    /// The last change of interest, if the receiver has not acknowledged it.
    pub(crate) fn unconfirmed_interest(&self) -> Option<u64> {
        (self.last_interest > self.handled).then_some(self.last_interest)
    }

    pub(crate) const fn has_unconfirmed_retain(&self) -> bool {
        self.last_retain > self.handled
    }

    /// Whether the unsent batch has a message for the receiver to retain.
    pub(crate) const fn has_retained(&self) -> bool {
        self.retains
    }

    pub(crate) const fn last_will(&self) -> u64 {
        self.last_will
    }

    /// Whether half of a limit is used. Traffic that can wait, such as repairs, stops there.
    pub(crate) fn is_half_full(&self) -> bool {
        self.next - self.released() > OUTSTANDING_ITEMS_MAX / 2
            || self.held_bytes > OUTSTANDING_BYTES_MAX / 2
    }

    /// Whether the unreleased items have used up a limit.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.next - self.released() > OUTSTANDING_ITEMS_MAX
            || self.held_bytes > OUTSTANDING_BYTES_MAX
    }

    /// Whether the unreleased items have used up [`OVERFULL_TIMES`] times a limit.
    pub(crate) fn is_overfull(&self) -> bool {
        self.next - self.released() > OVERFULL_TIMES * OUTSTANDING_ITEMS_MAX
            || self.held_bytes as u64 > OVERFULL_TIMES * OUTSTANDING_BYTES_MAX as u64
    }

    /// What is not [released](Self::released), including the batch that is not sent yet.
    pub(crate) fn outstanding(&self) -> Volume {
        Volume {
            items: self.next - 1 - self.released(),
            bytes: (self.held_bytes + self.unsent_bytes()) as u64,
        }
    }

    /// The items and bytes that were [released](Self::released) since the start.
    pub(crate) const fn delivered(&self) -> Volume {
        Volume {
            items: self.released(),
            bytes: self.released_bytes,
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, Batch::bytes) + self.shared_bytes
    }

    fn batch(&mut self, me: ShardId) -> &mut Batch {
        let first = self.next;
        let (emptied, (items, text)) = (&mut self.emptied, self.last_size);
        self.batch.get_or_insert_with(|| match emptied.pop() {
            Some(batch) => Batch { first, ..batch },
            None => Batch {
                items: Vec::with_capacity(items),
                text: Vec::with_capacity(text),
                ..Batch::new(me, first)
            },
        })
    }

    /// Keeps a batch that the receiver has returned, for reuse.
    pub(crate) fn handle_emptied(&mut self, batch: Batch) {
        if self.emptied.len() < self.emptied_max {
            self.emptied.push(batch);
        }
    }

    /// Frees the buffers that a past burst has left. Every pair of shards would otherwise keep those of its largest burst.
    pub(crate) fn shrink(&mut self) {
        let room = ROOM_TIMES * (self.next - self.shrunk_at) as usize;
        self.shrunk_at = self.next;
        self.emptied.retain(|batch| batch.items.capacity() <= room);
        if self.last_size.0 > room {
            self.last_size = (0, 0);
        }
        self.awaiting_done.shrink_to(room);
        self.awaiting.shrink_to(room);
        self.held.shrink_to(room);
    }

    /// Returns a handled batch to the shard at the other end, which sent it, for reuse.
    pub(crate) fn give_back(&self, me: ShardId, mut batch: Batch) {
        batch.clear();
        self.to.push_quietly(ToShard::Emptied(me, batch));
    }

    #[inline]
    fn push(&mut self, me: ShardId, item: Item) -> u64 {
        self.shared_bytes += match &item {
            Item::Publish(publish) => publish.large.as_ref().map_or(0, bytes::Bytes::len),
            Item::Retain { message, .. } => message.size(),
            Item::Interest(_) => 0,
        };
        self.batch(me).items.push(item);
        self.next += 1;
        self.next - 1
    }

    pub(crate) fn push_interest(&mut self, me: ShardId, interest: Interest) {
        self.batch(me).is_awaited = true;
        self.last_interest = self.push(me, Item::Interest(interest));
    }

    pub(crate) fn push_retain(
        &mut self,
        me: ShardId,
        message: Arc<Message>,
        stamp: Stamp,
        is_will: bool,
    ) -> u64 {
        self.batch(me).is_awaited = true;
        self.retains = true;
        let item = Item::Retain {
            message,
            stamp,
            is_will,
        };
        self.last_retain = self.push(me, item);
        self.last_retain
    }

    /// Whether the unsent batch is large enough to be sent before the turn ends.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| {
            batch.items.len() >= BATCH_ITEMS_MAX || batch.bytes() >= BATCH_TEXT_BYTES_MAX
        })
    }

    /// Appends a message, and returns its item number. `name` is its id in the store, and whether an intent record lists the
    /// receiver.
    #[allow(
        clippy::too_many_arguments,
        reason = "the parts of one entry of a batch"
    )]
    pub(crate) fn push_publish(
        &mut self,
        me: ShardId,
        message: &MessageRef<'_>,
        publisher: u64,
        plain: bool,
        groups: &[&str],
        is_awaited: bool,
        name: Option<(MessageId, bool)>,
    ) -> u64 {
        // the batches for shards leave together, in `OutboundStreams::make_room`
        if self.is_to_node && self.is_due() {
            self.flush_early();
        }
        let is_to_node = self.is_to_node;
        let batch = self.batch(me);
        if is_awaited {
            batch.is_commit_awaited = true;
            batch.is_awaited |= is_to_node;
        }
        let publish = Publish {
            id: name.map(|(id, _)| id),
            is_owed: name.is_some_and(|(_, is_owed)| is_owed),
            ..batch.put_publish(message, publisher, plain, groups.iter().copied())
        };
        self.push(me, Item::Publish(publish))
    }

    /// Appends a message that no subscriber gets, and for which nobody waits.
    pub(crate) fn push_unrouted(&mut self, me: ShardId, message: &MessageRef<'_>) {
        self.push_publish(me, message, 0, false, &[], false, None);
    }

    /// Appends a small message with the topic, publisher and receivers of the last one, for which nobody waits. Returns
    /// false if the batch has left or is due, or the stream is filling up.
    #[inline(always)]
    pub(crate) fn repeat_last(&mut self, message: &MessageRef<'_>, id: Option<MessageId>) -> bool {
        if self.is_due() || self.is_half_full() {
            return false;
        }
        let Some(batch) = &mut self.batch else {
            return false;
        };
        let Some(Item::Publish(last)) = batch.items.last() else {
            return false;
        };
        debug_assert_eq!(batch.name_of(&last.topic), message.topic.as_str());
        let (topic, publisher) = (last.topic.clone(), last.publisher);
        let (index, passed_on) = (last.index, last.passed_on);
        let properties = batch.put_text(message.properties);
        let small = batch.put_text(message.payload.bytes);
        batch.items.push(Item::Publish(Publish {
            properties,
            small,
            qos: message.qos,
            retain: message.retain,
            expires_at_ms: message.expires_at_ms,
            id,
            passed_on,
            index,
            ..Publish::new(topic, publisher)
        }));
        self.next += 1;
        true
    }

    /// Appends a message of an outbox; returns its number.
    pub(crate) fn push_outbox_entry(
        &mut self,
        me: ShardId,
        entry: &OutboxEntry,
        is_accepted: bool,
    ) -> u64 {
        if self.is_due() {
            self.flush_early();
        }
        if entry.publisher <= TRANSFER {
            // any message without a publisher counts as a will, because the serial (dedup number) does not always tell: a
            // QoS 2 will that is only for a shared group has an ordinary one
            self.last_will = self.next;
        }
        self.retains |= entry.retained.is_some();
        let item = entry.put(self.batch(me), is_accepted);
        self.push(me, item)
    }

    fn last(&mut self) -> Option<&mut Publish> {
        match self.batch.as_mut()?.items.last_mut()? {
            Item::Publish(publish) => Some(publish),
            Item::Interest(_) | Item::Retain { .. } => None,
        }
    }

    /// Sets the retained timestamp of the last message. A peer then retains the message too.
    pub(crate) fn retain_last(&mut self, stamp: Stamp) {
        if let Some(publish) = self.last() {
            publish.retained = Some(Box::new(stamp));
            self.retains |= self.is_to_node;
        }
    }

    /// Sets the label of the last message, and the Raft index at which it was matched (0: none).
    #[inline]
    pub(crate) fn label_last(&mut self, index: u64, label: Option<Arc<Label>>) {
        if index > 0 {
            self.batch_floor = self.batch_floor.min(index);
        } else if label.is_none() {
            return;
        }
        if label.as_ref().is_some_and(|label| label.will().is_some())
            && let Some(batch) = &mut self.batch
        {
            (self.last_will, batch.is_awaited) = (self.next - 1, true);
        }
        if let Some(publish) = self.last() {
            (publish.index, publish.label) = (index, label);
        }
    }

    /// The lowest Raft index at which a message that is not [released](Self::released) was matched. Index 0 does not count;
    /// neither do outbox entries. `u64::MAX` if no message counts.
    pub(crate) fn lowest_matched_index(&self) -> u64 {
        let held = self.held.iter().map(|(.., floor)| *floor);
        held.fold(self.batch_floor, u64::min)
    }

    /// Sets how many nodes have passed on the last message.
    pub(crate) fn pass_on_last(&mut self, passed_on: u8) {
        if let Some(publish) = self.last() {
            publish.passed_on = passed_on;
        }
    }

    /// Resolves `waiter` when `item` is durable or refused.
    pub(crate) fn wait(&mut self, item: u64, waiter: Waiter) {
        self.wait_for(item, waiter, false);
    }

    /// As [`Self::wait`]. For a retained copy (`is_copy`), the wait also ends when the link goes down, and a refusal does
    /// not count.
    pub(crate) fn wait_for(&mut self, item: u64, waiter: Waiter, is_copy: bool) {
        debug_assert!(self.awaiting.back().is_none_or(|last| last.item < item));
        self.awaiting.push_back(Awaited {
            item,
            waiter: Some(waiter),
            is_copy,
        });
    }

    /// Ends all waits for copies of retained messages, because the link is down. A repair sends the copies when the peer
    /// returns.
    pub(crate) fn give_up_copies(&mut self, resolved: &mut Vec<(Waiter, bool)>) {
        let before = resolved.len();
        let copies = self.awaiting.iter_mut().filter(|awaited| awaited.is_copy);
        resolved.extend(copies.filter_map(|copy| Some((copy.waiter.take()?, false))));
        self.given_up += resolved.len() - before;
        self.sweep();
    }

    /// Removes entries without a waiter. While the receiver's store is down, any number of refused items can pile up behind
    /// one that waits.
    fn sweep(&mut self) {
        if self.given_up > AWAITED_SWEPT_MIN && self.given_up > self.awaiting.len() / 2 {
            self.awaiting.retain(|awaited| awaited.waiter.is_some());
            self.given_up = 0;
        }
    }

    /// Removes and returns the waiters of [`Self::wait_done`] for which `is` holds.
    pub(crate) fn give_up_done(&mut self, mut is: impl FnMut(Waiter) -> bool) -> Vec<Waiter> {
        let mut given_up = Vec::new();
        self.awaiting_done.retain(|(_, waiter)| {
            let goes = is(*waiter);
            given_up.extend(goes.then_some(*waiter));
            !goes
        });
        given_up
    }

    /// Resolves `waiter` when `item` is handled.
    pub(crate) fn wait_done(&mut self, item: u64, waiter: Waiter) {
        self.awaiting_done.push_back((item, waiter));
    }

    /// Sends the current batch.
    #[inline]
    pub(crate) fn flush(&mut self) {
        if self.batch.is_some() {
            self.send_batch();
        }
        if std::mem::take(&mut self.owes_wake) {
            self.to.wake();
        }
    }

    /// Sends the current batch before the turn ends. On a peer's stream, only the next [`Self::flush`] wakes the cluster
    /// thread, because each wake-up there costs several system calls on both nodes.
    pub(crate) fn flush_early(&mut self) {
        if self.is_to_node {
            self.send_batch();
        } else {
            self.flush();
        }
    }

    /// Sends the current batch. The next [`Self::flush`] wakes its receiver.
    pub(super) fn send_batch(&mut self) {
        let Some(mut batch) = self.batch.take() else {
            return;
        };
        self.retains = false;
        self.last_size = (batch.items.len().min(BATCH_ITEMS_MAX), batch.text.len());
        let bytes = batch.bytes() + std::mem::take(&mut self.shared_bytes);
        let floor = std::mem::replace(&mut self.batch_floor, u64::MAX);
        self.held.push_back((self.next - 1, bytes, floor));
        self.held_bytes += bytes;
        // asks for a prompt ack before the stream fills up and stops the connections
        batch.is_awaited |= self.is_half_full() || self.held_bytes > self.prompt_ack_bytes;
        self.to.push_quietly(ToShard::Batch(batch));
        self.owes_wake = true;
    }

    pub(crate) fn send(&self, message: ToShard) {
        self.to.push(message);
    }

    /// Applies a cumulative ack. The waiters whose wait is over go to `resolved`, each with whether its item was refused.
    pub(crate) fn handle_ack(&mut self, ack: &CumulativeAck, resolved: &mut Vec<(Waiter, bool)>) {
        let upto = ack.upto;
        debug_assert!(upto < self.next);
        self.handled = self.handled.max(upto);
        self.durable = self.durable.max(ack.kept);
        while let Some((item, waiter)) = self.awaiting_done.front()
            && *item <= self.handled
        {
            resolved.push((*waiter, false));
            self.awaiting_done.pop_front();
        }
        // a refused item may lie far beyond the durable ones
        for refused in &ack.refused {
            if let Ok(at) = self
                .awaiting
                .binary_search_by_key(refused, |awaited| awaited.item)
            {
                let awaited = &mut self.awaiting[at];
                let is_refused = !awaited.is_copy;
                if let Some(waiter) = awaited.waiter.take() {
                    resolved.push((waiter, is_refused));
                    self.given_up += 1;
                }
            }
        }
        while let Some(Awaited { item, waiter, .. }) = self.awaiting.front()
            && *item <= self.durable
        {
            match waiter {
                Some(waiter) => resolved.push((*waiter, false)),
                None => self.given_up -= 1,
            }
            self.awaiting.pop_front();
        }
        self.sweep();
        while let Some((last, bytes, _)) = self.held.front() {
            if *last > self.released() {
                break;
            }
            self.held_bytes -= bytes;
            self.released_bytes += *bytes as u64;
            self.held.pop_front();
        }
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.handled < self.next);
        assert!(self.durable < self.next);
        let held = self.held.iter().map(|(_, bytes, _)| bytes);
        assert_eq!(held.sum::<usize>(), self.held_bytes);
        assert!(self.held.iter().is_sorted_by_key(|(last, ..)| last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corqtt_codec::{Payload, QoS, TopicName};
    use corqtt_port::mailbox;
    use corqtt_port::routes::SHARED_PAYLOAD_BYTES_MIN;

    fn message(payload: &[u8]) -> MessageRef<'_> {
        MessageRef {
            topic: TopicName::trusted("topic"),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at_ms: None,
            payload: Payload::borrowed(payload),
        }
    }

    #[test]
    fn a_batch_for_a_peer_is_sent_before_it_is_large() {
        let (to, inbox) = mailbox::blocking();
        let mut stream = Stream::new(to, 1, true);
        let many = BATCH_ITEMS_MAX as u64 * 2 + 1;
        for payload in [vec![b'x'; 2], vec![b'x'; SHARED_PAYLOAD_BYTES_MIN - 1]] {
            let message = message(&payload);
            let first = stream.next;
            for number in first..first + many {
                let pushed = stream.push_publish(ShardId(0), &message, 0, true, &[], false, None);
                assert_eq!(pushed, number);
            }
            stream.flush();
            let mut messages = Vec::new();
            inbox.wait(&mut messages, None);
            let mut expected = first;
            for message in messages {
                let ToShard::Batch(batch) = message else {
                    panic!("a batch");
                };
                assert_eq!(batch.first, expected);
                assert!(batch.items.len() <= BATCH_ITEMS_MAX);
                assert!(batch.bytes() < BATCH_TEXT_BYTES_MAX + 2 * SHARED_PAYLOAD_BYTES_MIN);
                expected += batch.items.len() as u64;
            }
            assert_eq!(expected, first + many, "none is missing");
        }
    }

    #[test]
    fn a_spare_batch_is_kept_only_while_the_traffic_needs_its_size() {
        let (to, inbox) = mailbox::blocking();
        let mut stream = Stream::new(to, 1, false);
        let mut spare_items_after = |items: usize| {
            for _ in 0..items {
                stream.push_publish(ShardId(0), &message(b"x"), 0, true, &[], false, None);
            }
            stream.flush();
            let mut sent = Vec::new();
            inbox.drain(&mut sent);
            if let Some(ToShard::Batch(mut batch)) = sent.pop() {
                batch.clear();
                stream.handle_emptied(batch);
            }
            stream.shrink();
            let spare = stream.emptied.iter().map(|batch| batch.items.capacity());
            spare.sum::<usize>()
        };
        let spare = [512, 200, 2, 2, 0].map(&mut spare_items_after);
        assert_eq!(spare, [512, 512, 0, 2, 0]);
    }

    #[test]
    fn what_is_refused_takes_no_room_behind_what_waits() {
        let (to, _inbox) = mailbox::blocking();
        let mut stream = Stream::new(to, 1, false);
        let waiter = Waiter::StreamAck(ShardId(0));
        let mut ack = CumulativeAck {
            from: ShardId(1),
            upto: 0,
            kept: 0,
            refused: Vec::new(),
        };
        let mut refused = 0;
        for number in 0..10 * AWAITED_SWEPT_MIN {
            let item = stream.push_publish(ShardId(0), &message(b"x"), 0, true, &[], true, None);
            stream.wait(item, waiter);
            ack.upto = item;
            ack.refused = if number == 0 { vec![] } else { vec![item] };
            let mut resolved = Vec::new();
            stream.handle_ack(&ack, &mut resolved);
            refused += resolved.iter().filter(|(_, refused)| *refused).count();
            assert!(stream.awaiting.len() <= 2 * AWAITED_SWEPT_MIN + 2);
        }
        assert_eq!(refused, 10 * AWAITED_SWEPT_MIN - 1);
        ack.refused.clear();
        ack.kept = ack.upto;
        let mut resolved = Vec::new();
        stream.handle_ack(&ack, &mut resolved);
        assert_eq!(resolved.len(), 1, "the first one");
        assert_eq!((stream.awaiting.len(), stream.given_up), (0, 0));
    }

    #[test]
    fn a_lane_to_a_node_is_full_of_what_that_has_not_kept() {
        for is_to_node in [false, true] {
            let (to, _inbox) = mailbox::blocking();
            let mut stream = Stream::new(to, 1, is_to_node);
            let payload = vec![0; OUTSTANDING_BYTES_MAX + 1];
            let message = message(&payload);
            let upto = stream.push_publish(ShardId(0), &message, 0, true, &[], true, None);
            stream.flush();
            assert!(stream.is_full());
            for (durable, is_full) in [(0, is_to_node), (upto, false)] {
                let ack = CumulativeAck {
                    from: ShardId(1),
                    upto,
                    kept: durable,
                    refused: Vec::new(),
                };
                stream.handle_ack(&ack, &mut Vec::new());
                assert_eq!(stream.is_full(), is_full);
            }
        }
    }
}
