// SPDX-License-Identifier: Apache-2.0
//! Handles the batches of other shards and nodes, and acknowledges them cumulatively.

use corqtt_codec::{MessageId, MessageRef, Payload, QoS};
use corqtt_port::claims::ToCluster;
use corqtt_port::routes::{Batch, Item, Publish, Serial, TRANSFER};
use corqtt_session::{DropReason, Outgoing};
use corqtt_topics::{Matches, Publisher, ShardId, StreamSet};

use crate::event_loop::budget::{
    NAME_BYTES_PER_WORK, SMALL_STEPS_PER_CLOCK_READ, WORK_PER_CLOCK_READ,
};
use crate::flows::route::matching::LOOKED_AT_PER_WORK;
use crate::groups::home::is_address;
use crate::groups::report::Envelope;
use crate::groups::transfer::Address;
use crate::persist::batch_writes::BatchWrites;
use crate::persist::forwards::Forward;
use crate::route::fan_outs::Next;
use crate::route::inbound_streams::Pause;
use crate::routed::{Commits, Destination, FormerCopy, Routed, Source};
use crate::shard::Shard;
use crate::waiter::Waiter;

impl Shard {
    /// Handles a batch from another shard or a peer, unless earlier batches of its stream still wait.
    pub(crate) fn handle_batch(&mut self, batch: Batch) {
        if let Some(batch) = self.inbound.admit(batch) {
            self.handle_items(batch, 0);
        }
    }

    /// Continues with the deferred batches of the stream `from`.
    pub(crate) fn continue_batches(&mut self, from: ShardId) {
        while let Some((batch, position)) = self.inbound.pop_deferred(from) {
            if !self.handle_items(batch, position) {
                break;
            }
            // many batches may have piled up, so check the budget after each
            if self.budget.is_half_spent() || self.budget.is_late_for_shards() {
                return self.inbound.interrupt(from);
            }
        }
    }

    /// Continues the streams that the budget interrupted, and one of those that wait for a look-up.
    pub(crate) fn continue_runnable_batches(&mut self) {
        for from in self.inbound.take_runnable() {
            self.continue_batches(from);
        }
    }

    /// Handles the items from `position` on. Returns false if a fan-out, a look-up or the budget has paused the stream.
    fn handle_items(&mut self, batch: Batch, position: usize) -> bool {
        let from = batch.from;
        let is_node = self.config.is_node(from);
        // the part that an earlier turn handled may have had a change of interest
        let mut has_new_interest = position > 0;
        if position == 0 {
            self.inbound
                .writes(from)
                .begin(self.persistence.batch().token());
        }
        let (mut next, mut clock_at) = (position, position + SMALL_STEPS_PER_CLOCK_READ);
        while let Some(item) = batch.items.get(next) {
            let index = next;
            next += 1;
            let reads_clock = index >= clock_at;
            if reads_clock {
                clock_at = index + SMALL_STEPS_PER_CLOCK_READ;
            }
            // leaves a part of each turn to this shard's own clients
            if index > position
                && (self.budget.is_half_spent() || reads_clock && self.budget.is_late_for_shards())
            {
                self.inbound.pause(batch, index, Pause::Budget);
                return false;
            }
            self.budget.spend(1);
            match item {
                Item::Interest(interest) => {
                    has_new_interest = true;
                    self.router.topics_mut().apply_interest(from, interest);
                    self.groups.handle_interest(interest);
                }
                Item::Retain {
                    message,
                    stamp,
                    is_will,
                } => {
                    self.inbound.writes(from).add_retained();
                    self.outbound.note_retained_from(from);
                    if !self.retain_here(message.clone(), *stamp, *is_will) {
                        let number = batch.first + index as u64;
                        self.inbound.refuse(from, number);
                    }
                }
                Item::Publish(publish) if is_node && self.is_stale(from, publish.index) => {
                    self.metrics.count_drop(DropReason::Stranded);
                    self.inbound.refuse(from, batch.first + index as u64);
                }
                Item::Publish(publish) => {
                    let message = batch.message(publish);
                    if publish.plain && !self.look_up(message.topic, Source::Shard(from), false) {
                        self.inbound.pause(batch, index, Pause::LookUp);
                        return false;
                    }
                    let continues = if is_ordinary(publish) {
                        self.handle_run(&batch, publish, &message, &mut next)
                    } else {
                        let groups = batch.name_of(&publish.groups);
                        let number = batch.first + index as u64;
                        let routed = self.handle_forwarded(message, publish, groups, from, number);
                        self.finish_item(from, number, &routed, publish);
                        routed.is_fanning_out()
                    };
                    if continues {
                        self.inbound.pause(batch, next, Pause::FanOut);
                        return false;
                    }
                }
            }
        }
        let first = batch.first;
        let upto = first + batch.items.len() as u64 - 1;
        let is_awaited = batch.is_awaited || self.lifecycle.is_draining();
        let is_commit_awaited = batch.is_commit_awaited;
        if has_new_interest {
            // messages that were matched without the new interest must leave before the ack that confirms the interest
            self.outbound.flush();
        }
        if !is_node {
            self.outbound[from].give_back(self.me, batch);
        }
        let writes = self
            .inbound
            .writes(from)
            .finish(self.persistence.batch().token());
        if is_node {
            if self.persistence.has_store() {
                self.await_peer_writes(from, first, writes);
            }
            if has_new_interest {
                // the lease rests on this ack, which must not wait for the store
                self.inbound.ack_peer(from, upto, is_awaited);
            } else {
                self.inbound
                    .finish_peer_batch(from, first, upto, is_awaited);
            }
        } else {
            let is_durable =
                !self.persistence.has_store() || self.persistence.may_ack(from, upto, writes);
            let durable = if is_durable { upto } else { 0 };
            // a batch that is not durable yet gets a second ack, which wakes its sender
            let ends_wait = is_commit_awaited && (is_durable || self.inbound.has_refusals(from));
            self.inbound
                .ack(from, upto, durable, is_awaited || ends_wait);
        }
        true
    }

    /// Routes the [ordinary](is_ordinary) item `first` with its `message`, and then the rest of its run from the index
    /// `next` on, for about [`WORK_PER_CLOCK_READ`] units of work at most. Moves `next` past the routed items. Returns true if the
    /// last one is in a fan-out.
    #[inline(never)]
    fn handle_run(
        &mut self,
        batch: &Batch,
        first: &Publish,
        message: &MessageRef<'_>,
        next: &mut usize,
    ) -> bool {
        let from = batch.from;
        let is_node = self.config.is_node(from);
        let publisher = Publisher {
            client: None,
            client_id_hash: first.publisher,
            rng: 0,
        };
        let mut matches = self.router.take_matches();
        self.match_forwarded(message, publisher, is_node, &mut matches);
        let options = |shard: &mut Self| Routed {
            receipt: shard.inbound.writes(from).receipt(),
            ignores_full_store: is_node || first.passed_on > 0 || shard.was_admitted(first),
            passed_on: first.passed_on + u8::from(is_node),
            index: first.index,
            ..Routed::default()
        };
        let (mut publish, mut routed) = (first, options(self));
        if matches.is_empty() && is_address(message.topic.as_str()) {
            self.router.put_matches(matches);
            let id = self.forwarded_id(first, is_node);
            self.admit_homeless(message, id, &mut routed);
            self.finish_item(from, batch.first + *next as u64 - 1, &routed, first);
            return false;
        }
        let mut run = self.begin_run(matches, publisher, Source::Shard(from));
        let work_left_min = self.budget.left() - WORK_PER_CLOCK_READ;
        let continues = loop {
            let message = MessageRef {
                topic: message.topic,
                qos: first.qos,
                retain: first.retain,
                properties: batch.text_of(&publish.properties),
                expires_at_ms: publish.expires_at_ms,
                payload: Payload::borrowed(batch.text_of(&publish.small)),
            };
            let id = self.forwarded_id(publish, is_node);
            if !self.pass_through(&run, &message, id) {
                let item = batch.first + *next as u64 - 1;
                let resume = || Next::Batches { from, item };
                self.route_in_run(&mut run, &message, id, resume, &mut routed);
                // a message that leaves nothing to wait for leaves `routed` fit for the next one
                if !routed.is_done() {
                    self.finish_item(from, item, &routed, publish);
                    if routed.is_fanning_out() {
                        break true;
                    }
                    routed = options(self);
                }
            }
            let has_budget = self.budget.left() > work_left_min && !self.budget.is_half_spent();
            match batch.items.get(*next) {
                Some(Item::Publish(following)) if has_budget && repeats(following, first) => {
                    publish = following;
                    *next += 1;
                    self.budget.spend(1);
                }
                _ => break false,
            }
        };
        self.end_run(run);
        continues
    }

    /// Notes what the ack of a routed item waits for, and whether it reports a refusal.
    #[inline]
    fn finish_item(&mut self, from: ShardId, item: u64, routed: &Routed, publish: &Publish) {
        self.inbound.writes(from).add(routed, publish.is_owed);
        if routed.stored {
            let batch = self.persistence.batch_mut();
            batch.note_publisher(publish.publisher, self.now.mono_ms);
        }
        if self.config.is_node(from) {
            self.await_forwarded_item(from, item, routed);
        }
        if routed.refused {
            self.inbound.refuse(from, item);
        }
    }

    /// Finds the plain subscribers of a forwarded message. A peer's message is also for the other shards of this node.
    #[inline]
    fn match_forwarded(
        &mut self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        is_node: bool,
        matches: &mut Matches,
    ) {
        let among = if is_node {
            self.config.local_shards()
        } else {
            StreamSet::EMPTY
        };
        self.router
            .matches_plain(message, publisher, among, matches);
        self.budget
            .spend((matches.looked_at / LOOKED_AT_PER_WORK) as i64);
    }

    /// The id of a forwarded message. Ids are local to a node's store, so a peer's message gets a new one.
    #[inline]
    fn forwarded_id(&mut self, publish: &Publish, is_node: bool) -> Option<MessageId> {
        match publish.id {
            None if is_node => self.persistence.next_message_id(self.me),
            id => id,
        }
    }

    /// Holds back the durable ack of a peer's batch, from its `first` item on, until the batch's writes are committed or all
    /// their sessions have acknowledged.
    fn await_peer_writes(&mut self, from: ShardId, first: u64, writes: BatchWrites) {
        let waiter = Waiter::Item { from, item: first };
        if self.persistence.wait_for_peer_batch(from, writes, waiter) {
            self.inbound.expect(from, first);
        }
        if writes.is_deferred() {
            self.inbound.expect(from, first);
            self.persistence.backlog_mut().wait(waiter);
        }
    }

    /// Holds back the durable ack of a peer's item until the shards that it was forwarded to have confirmed it.
    fn await_forwarded_item(&mut self, from: ShardId, item: u64, routed: &Routed) {
        let mut copies = routed.retained_copies;
        for (shard, sent) in &routed.awaited {
            self.inbound.expect(from, item);
            let waiter = Waiter::Item { from, item };
            let shard = ShardId(*shard);
            self.outbound[shard].wait_for(*sent, waiter, copies.remove(shard));
        }
    }

    /// Routes a message from the stream of a shard or a peer.
    fn handle_forwarded(
        &mut self,
        message: MessageRef<'_>,
        publish: &Publish,
        groups: &str,
        from: ShardId,
        item: u64,
    ) -> Routed {
        if !publish.plain && groups.is_empty() && publish.retained.is_none() {
            if let Some(envelope) = Envelope::decode(&message) {
                self.handle_envelope(from, envelope);
                return Routed::default();
            } else if self.admit_signal(from, &message) {
                return Routed::default();
            }
        }
        let publisher = Publisher {
            client: None,
            client_id_hash: publish.publisher,
            rng: self.router.random(),
        };
        let is_node = self.config.is_node(from);
        let mut matches = self.router.take_matches();
        matches.clear();
        let is_delivered = self.screen_forwarded(&message, publish, groups, is_node);
        let groups = if is_delivered { groups } else { "" };
        if is_delivered && publish.plain {
            self.match_forwarded(&message, publisher, is_node, &mut matches);
        }
        let copies = matches.hits.len() + usize::from(!groups.is_empty());
        let wanted = copies > 0 || !matches.streams().is_empty() || publish.retained.is_some();
        let shared = self.share_payload(&message, wanted, !is_node);
        let mut message = message;
        if let Some(bytes) = &shared {
            message.payload = Payload::shared(bytes);
        }
        let mut frame = self.router.take_frame();
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(copies <= 1);
        let label = publish.label.as_deref();
        outgoing.set_accepted(publish.publisher == 0);
        if publish.has_publisher() && label.is_some_and(|label| label.is_accepted) {
            outgoing.set_acknowledged();
        }
        if publish.publisher == TRANSFER || label.is_some_and(|label| label.only.is_some()) {
            outgoing.set_transfer();
        }
        outgoing.set_id(self.forwarded_id(publish, is_node));
        let mut routed = self.begin_forwarded(publish, groups, from);
        if is_node && let Some(stamp) = routed.retained {
            self.retain_copy(&mut outgoing, stamp, &mut routed);
        }
        self.deliver_to_chosen_groups(from, publish, groups, &mut outgoing, publisher, &mut routed);
        if !wanted && is_delivered && is_address(message.topic.as_str()) {
            self.admit_homeless(&message, outgoing.id(), &mut routed);
        }
        if is_node {
            self.forward_here(&mut outgoing, &matches, publisher, &mut routed);
            self.record_item(from, item, &mut routed);
        } else {
            self.forward_with_own_intent(&mut routed);
            // a message went on to another shard without its intent record, so its source on this node has to keep it
            routed.refused |= self.persistence.is_full() && !routed.awaited.is_empty();
        }
        self.deliver_all(
            &mut outgoing,
            &mut matches,
            publisher,
            Source::Shard(from),
            || Next::Batches { from, item },
            &mut routed,
        );
        if routed.refused {
            self.record_refusal_of(publish, &mut routed);
        }
        // A refused message stays in the intent record until its publisher knows of the refusal. Otherwise the publisher's
        // repeat after a crash would count as delivered. Exempt are a message with a label and, unless the store is full,
        // the broker's own.
        let is_over = !routed.refused
            || label.is_some()
            || !publish.has_publisher() && !self.persistence.is_full();
        if let Some(id) = publish.id
            && publish.is_owed
            && is_over
            && !routed.former_copy.awaits_client()
        {
            self.complete_intent(id);
        }
        self.router.put_frame(frame);
        self.router.put_matches(matches);
        routed
    }

    /// Notes that a peer's QoS 2 message was refused, in the commit that would have held its copies.
    #[cold]
    fn record_refusal_of(&mut self, publish: &Publish, routed: &mut Routed) {
        let serial = publish.serial().filter(|serial| !serial.is_of_will());
        if let Some(refusal) = serial.map(Serial::of_refusal)
            && self.persistence.has_store()
        {
            self.cluster.send(ToCluster::Marked(refusal));
            self.persistence.push_watermark(refusal, self.now.wall_ms);
            routed.add_write();
        }
    }

    /// Whether the subscribers get a forwarded message. If not, its timestamp still decides whether it is retained.
    fn screen_forwarded(
        &mut self,
        message: &MessageRef<'_>,
        publish: &Publish,
        groups: &str,
        is_node: bool,
    ) -> bool {
        let (topic, stamp) = (message.topic.as_str(), publish.retained.as_deref().copied());
        if let Some(stamp) = stamp {
            self.record_retained_by(topic, stamp);
        }
        let has_subscribers = publish.plain || !groups.is_empty();
        if is_node && !has_subscribers {
            let superseded = self.cluster.replica().superseded_wills();
            superseded.handle_notice(message);
            return false;
        }
        if publish
            .will()
            .is_some_and(|name| has_subscribers && self.is_superseded(name, topic, stamp))
        {
            return false;
        }
        !(is_node && publish.label.is_some() && self.drops_for_deleted_tenant(topic))
    }

    /// The options with which a forwarded message is routed. Stores the dedup watermark of a peer's message that has one.
    fn begin_forwarded(&mut self, publish: &Publish, groups: &str, from: ShardId) -> Routed {
        let is_node = self.config.is_node(from);
        let mut routed = Routed {
            // a peer may have acknowledged the message to its publisher already; the peer soon learns that this store is
            // full, and keeps further messages in its outbox
            ignores_full_store: publish.is_owed && publish.has_publisher()
                || is_node
                || publish.passed_on > 0
                || publish.label.is_some()
                || self.was_admitted(publish),
            passed_on: publish.passed_on + u8::from(is_node),
            retained: publish.retained.as_deref().copied(),
            index: publish.index,
            label: publish.label.clone(),
            ..Routed::default()
        };
        // a message with an intent record waits for the commit, and so does a peer's with a label, a retained timestamp or a
        // group; for a transfer and for any other, the subscribers' PUBACKs (counted by the batch's receipt) may replace the commit
        let is_plain = publish.label.is_none() && publish.retained.is_none() && groups.is_empty();
        if publish.is_owed || is_node && !is_plain && !is_transfer_at_qos_1(publish) {
            routed.require_commit();
        } else {
            routed.receipt = self.inbound.writes(from).receipt();
        }
        // intent records are among the shards of one node, and watermarks between nodes
        if publish.is_owed {
            routed.commits = Commits::OneWithIntent;
        } else if is_node
            && self.persistence.has_store()
            && publish.qos > QoS::AtMostOnce
            && let Some(serial) = publish.dedup_serial()
        {
            self.persistence.push_watermark(serial, self.now.wall_ms);
            (routed.commits, routed.stored) = (Commits::OneWithWatermark, true);
        }
        routed
    }

    /// Delivers a forwarded message to the shared `groups` for which its sender has chosen this shard.
    fn deliver_to_chosen_groups(
        &mut self,
        from: ShardId,
        publish: &Publish,
        groups: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        self.budget
            .spend((groups.len() / NAME_BYTES_PER_WORK) as i64);
        // a message that an ended or departed session left behind is for exactly one group
        let is_left_over = !publish.has_publisher()
            && !publish.plain
            && publish.retained.is_none()
            && groups.split_terminator('\0').count() == 1;
        if let Some(id) = publish.id
            && publish.is_owed
            && is_left_over
        {
            let receipts = self.persistence.receipts_mut();
            routed.former_copy = FormerCopy::by(receipts.open_for_move(Waiter::IntentDone(id)));
        }
        if !groups.is_empty() {
            for group in groups.split_terminator('\0') {
                self.deliver_from(from, group, outgoing, publisher, routed);
            }
        }
        match routed.former_copy {
            FormerCopy::None => {}
            FormerCopy::UntilStored(receipt) => _ = self.persistence.receipts_mut().close(receipt),
            FormerCopy::UntilAcknowledged(receipt) => self.receipt_done(receipt),
        }
    }

    /// Forwards a peer's item to the shards in `routed.intent` after the next commit. The item is durable once they confirm
    /// it.
    fn record_item(&mut self, from: ShardId, item: u64, routed: &mut Routed) {
        let Some(intent) = routed.intent.take() else {
            return;
        };
        for _ in StreamSet::from_bits(intent.receivers()) {
            self.inbound.expect(from, item);
        }
        let recorded = routed.commits == Commits::OneWithWatermark;
        if recorded {
            self.persistence
                .push_intent(&intent, routed.label.as_deref());
        }
        self.persistence.forward(Forward {
            intent: *intent,
            waiter: Some(Waiter::Item { from, item }),
            recorded,
            retained: routed.retained,
            label: routed.label.clone(),
            passed_on: routed.passed_on,
        });
    }

    /// Forwards a peer's message to the other shards of this node that want it.
    fn forward_here(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let shards = routed.only_recipient().map_or(StreamSet::ALL, |only| {
            StreamSet::from_bits(1 << self.shard_of(only))
        });
        for shard in matches.streams() & shards {
            let to = Destination {
                retained: routed.retained,
                ..Destination::plain(shard, self.is_awaited(matches, shard))
            };
            let before = self.outbound[shard].last_will();
            self.forward(to, outgoing, publisher, routed);
            // the next connection of a will's client waits until every subscriber's shard has the will
            let will = self.outbound[shard].last_will();
            if will > before && routed.awaited.last() != Some(&(shard.0, will)) {
                routed.awaited.push((shard.0, will));
            }
        }
    }
}

/// Whether a message may be part of a [run](crate::flows::route::run), as nearly all may.
#[inline]
fn is_ordinary(publish: &Publish) -> bool {
    publish.plain
        && publish.qos < QoS::ExactlyOnce
        && !publish.is_owed
        && publish.groups.is_empty()
        && publish.large.is_none()
        && publish.retained.is_none()
        && publish.label.is_none()
}

/// Whether `publish` belongs to the run that `first` has begun in the same batch.
#[inline]
fn repeats(publish: &Publish, first: &Publish) -> bool {
    publish.topic == first.topic
        && publish.publisher == first.publisher
        && publish.qos == first.qos
        && publish.retain == first.retain
        && publish.index == first.index
        && publish.passed_on == first.passed_on
        && is_ordinary(publish)
}

/// Whether the message comes out of a group's backlog, and has no serial that the store would have to keep.
fn is_transfer_at_qos_1(publish: &Publish) -> bool {
    let only = publish.label.as_ref().and_then(|label| label.only.as_ref());
    publish.qos == QoS::AtLeastOnce
        && publish.serial().is_none()
        && only.is_some_and(|only| Address::is_in(only))
}
