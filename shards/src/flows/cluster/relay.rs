// SPDX-License-Identifier: Apache-2.0
//! In a cluster: messages that come late for a session that has moved.
//!
//! A node that was down during a hand-over may still have messages that it matched before. They come to the old holder,
//! whose forwarding record *relays* them: it publishes them again, for that client alone. If they also come to the new
//! holder, a record there keeps them from the session. Both records end when no such old message can arrive any more.

use std::ops::Range;
use std::sync::Arc;

use corqtt_codec::{Message, QoS, TopicFilter};
use corqtt_port::handover::ForwardingRecord;
use corqtt_port::routes::Label;
use corqtt_port::store::Op;
use corqtt_session::{DropReason, Frame, Outgoing};
use corqtt_topics::{Matches, Publisher, ShardId, Subscription};

use crate::flows::route::deliver::plain_grant;
use crate::routed::{Destination, Move, Routed};
use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    /// Adds a forwarding record. From now on, no non-shared subscription of this client here takes a QoS 1 or 2 message that
    /// was matched below the Raft index `until`. Such messages are relayed if they match the subscriptions of `session`.
    pub(crate) fn begin_forwarding(
        &mut self,
        client_id: Arc<str>,
        until: u64,
        session: Option<SessionSlot>,
    ) {
        let since = self.forwarding.since(&client_id);
        if since >= until {
            return;
        }
        let subscriptions = session
            .into_iter()
            .flat_map(|session| self.router.topics().subscriptions(session.key()));
        let record = ForwardingRecord::new(client_id, since..until, subscriptions);
        if self.persistence.has_store() {
            self.persistence.push(Op::Tenure(Box::new(record.clone())));
        }
        self.add_forwarding_record(record);
        self.spread_interest();
    }

    /// Adds a new or restored record, and subscribes to its filters under a spare session slot, the record's *stand-in*.
    pub(crate) fn add_forwarding_record(&mut self, record: ForwardingRecord) {
        let stand_in = (!record.filters.is_empty()).then(|| self.sessions.add_retired());
        if let Some(slot) = stand_in {
            self.router.declare(slot, true, false);
            let sub = Subscription {
                qos: QoS::ExactlyOnce,
                no_local: false,
                retain_as_published: false,
                id: None,
            };
            for filter in record
                .filters
                .iter()
                .flat_map(|filter| TopicFilter::parse_qualified(filter))
            {
                self.router.subscribe(slot, filter, sub);
            }
        }
        self.forwarding.insert(record, stand_in);
    }

    /// Whether a message from `stream` was matched (at the Raft index `index`) before its sender was declared dead, and is
    /// too old for the forwarding records.
    #[inline]
    pub(crate) fn is_stale(&self, stream: ShardId, index: u64) -> bool {
        self.forwarding
            .peers_expired_at(index)
            .any(|peer| self.cluster.replica().nodes().behind(stream) == Some(peer))
    }

    /// Whether the session in `slot` takes a message through a non-shared subscription. If `slot` only holds the filters of
    /// a forwarding record, returns false and relays the message if the record covers it.
    #[cold]
    pub(crate) fn takes_unshared(
        &mut self,
        slot: SessionSlot,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        let is_for = |client_id: &str| {
            routed
                .only_recipient()
                .is_none_or(|only| **only == *client_id)
        };
        if let Some(record) = self.forwarding.of_stand_in(slot) {
            if (record.since.max(1)..record.until).contains(&routed.index)
                && is_for(&record.client_id)
            {
                let (client_id, until) = (record.client_id.clone(), record.until);
                self.relay(&client_id, until, &outgoing.share());
                routed.stored |= self.persistence.has_store();
                routed.require_commit();
            }
            return false;
        }
        let slot = &mut self.sessions[slot];
        let is_old = (1..self.forwarding.until()).contains(&routed.index)
            && routed.index < self.forwarding.since(&slot.client_id());
        !is_old && is_for(slot.session.client_id())
    }

    /// Publishes a message again for one client, whose session has been elsewhere from the Raft index `until` on. The
    /// message follows the routes like any other, so it also finds a session that is moving again.
    pub(crate) fn relay(&mut self, client_id: &Arc<str>, until: u64, message: &Arc<Message>) {
        let label = Label {
            only: Some(client_id.clone()),
            is_accepted: true,
            ..Label::default()
        };
        let mut routed = Routed {
            moves: Move::ToAnyMember,
            index: self.fence.applied().max(until),
            label: Some(Arc::new(label)),
            ..Routed::without_receipt()
        };
        let (mut frame, mut matches) = (Frame::default(), Matches::default());
        let mut outgoing = Outgoing::shared(message, &mut frame);
        outgoing.set_transfer();
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let (message, publisher) = (*outgoing.message(), Publisher::default());
        // only peers and this shard are matched, because on this node the client belongs to this shard
        let nodes = !self.config.local_shards();
        self.router
            .matches_plain(&message, publisher, nodes, &mut matches);
        for stream in matches.streams() {
            let to = Destination::plain(stream, true);
            self.send_to_stream(to, &message, None, publisher, &mut routed);
        }
        let own = self.sessions.find(client_id).map(SessionSlot::key);
        let mut is_wanted = !matches.streams().is_empty();
        for hit in &matches.hits {
            if Some(hit.client) == own || self.forwarding.is_stand_in(SessionSlot::of(hit.client)) {
                is_wanted |= Some(hit.client) == own;
                let grant = plain_grant(&matches, hit, message.retain);
                self.deliver(hit.client, &mut outgoing, grant, &mut routed);
            }
        }
        if is_wanted {
            self.metrics.count_relayed();
        } else {
            self.metrics.count_drop(DropReason::Stranded);
        }
    }

    /// Relays the messages that were restored with the records, and removes the finished records.
    pub(crate) fn tidy_forwarding(&mut self, arrived: &Range<u64>, applied: u64) {
        let late = self.forwarding.take_late();
        for (record, _) in &late {
            self.persistence.push(Op::Tenure(Box::new(record.clone())));
        }
        for (record, messages) in late {
            for message in &messages {
                self.relay(&record.client_id, record.until, message);
            }
        }
        for ((client_id, until), stand_in) in self.forwarding.remove_finished(arrived, applied) {
            if let Some(slot) = stand_in {
                self.end_subscriptions(slot);
            }
            if self.persistence.has_store() {
                self.persistence.push(Op::TenureOver { client_id, until });
            }
        }
    }
}
