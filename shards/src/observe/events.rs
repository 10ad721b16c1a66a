// SPDX-License-Identifier: Apache-2.0
//! Reports what clients do: to the Kafka bridge, and to the mailbox of [`Event`]s of a program that embeds the shards.

use std::sync::Arc;

use corqtt_codec::{Message, MessageRef, PacketId, Publish, QoS, ReasonCode};
use corqtt_port::bridge::{self, Action, FromBridge};
use corqtt_port::events::Event;
use corqtt_port::inspect::Refusal;
use corqtt_port::store;
use corqtt_topics::Publisher;

use crate::mqtt::filters::part;
use crate::net::reason::{Close, Why};
use crate::observe::feed::{Client, Feed, Room};
use crate::route::fan_outs::Next;
use crate::route::routed::{Routed, Source};
use crate::route::waiter::Waiter;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The publisher of a message that an operator sends, as comqtt names it.
const INLINE: Client<'static> = Client {
    id: "inline",
    username: "",
};
/// Encoding this many bytes of a bridge entry costs one unit of the turn's work budget.
const BYTES_PER_WORK: usize = 1024;

fn publish_action<'a>(
    message: &MessageRef<'a>,
    packet_id: u16,
    expiry_secs: Option<u32>,
) -> Action<'a> {
    Action::Publish(bridge::Publish {
        packet_id,
        qos: message.qos.bits(),
        retain: message.retain,
        topic: message.topic.as_str(),
        expiry_secs,
        properties: message.properties,
        payload: message.payload.bytes,
    })
}

impl Shard {
    /// Routes and acknowledges a client's message, and reports it to the Kafka bridge and the event mailbox. The bridge may
    /// refuse the message before it is routed, and may hold its acknowledgement back.
    #[inline(never)]
    pub(crate) fn route_observed(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        message: MessageRef<'_>,
        publisher: Publisher,
    ) {
        let (qos, id) = (publish.qos, publish.packet_id);
        let session = self.connections[slot].session;
        let client = Client::from(&self.sessions[session].session);
        let room = self
            .observers
            .bridge()
            .filter(|feed| feed.takes_topic(message.topic.as_str()))
            .map(|feed| {
                feed.admit(
                    client,
                    Some(message.topic.as_str()),
                    message.size(),
                    id.is_some(),
                )
            });
        let routed = if room == Some(Room::Refused) {
            Routed {
                refused: true,
                ..Routed::default()
            }
        } else {
            let source = Source::Client(self.connections.key(slot));
            self.route(message, publisher, source, None, || Next::Nothing)
        };
        self.trace_routed(session, message.topic, &routed);
        // QoS 0 has no refusal: a subscriber's full queue loses its own copy only
        if routed.refused && id.is_some() {
            return self.acknowledge(slot, qos, id, routed);
        }
        self.send_event(session, |client_id| Event::Published {
            client_id,
            message: Arc::new(message.to_message()),
        });
        if room == Some(Room::Available) {
            self.budget
                .spend(1 + (message.size() / BYTES_PER_WORK) as i64);
            let expiry_secs = publish.properties.message_expiry_secs;
            let action = publish_action(&message, id.map_or(0, PacketId::value), expiry_secs);
            self.bridge_and_acknowledge(slot, publish, action, routed);
        } else {
            self.acknowledge(slot, qos, id, routed);
        }
    }

    fn bridge_and_acknowledge(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        action: Action<'_>,
        routed: Routed,
    ) {
        let (qos, id) = (publish.qos, publish.packet_id);
        let session = self.connections[slot].session;
        let acks_wait = self.observers.bridge().is_some_and(|feed| feed.acks_wait());
        let asks_others =
            !routed.awaited.is_empty() || !routed.outboxes.is_empty() || routed.intent.is_some();
        let may_be_refused = id.is_some() && (asks_others || routed.continues);
        let waiter = if id.is_some() && acks_wait || may_be_refused {
            self.acknowledge_later(slot, qos, id, routed, 1)
        } else {
            self.acknowledge(slot, qos, id, routed);
            None
        };
        let Some(feed) = self.observers.bridge() else {
            return;
        };
        let state = &self.sessions[session].session;
        if acks_wait && qos == QoS::ExactlyOnce && state.is_durable() {
            // Once the store has the packet id, a repeat after a crash is acknowledged without being routed, so the entry
            // must be durable first. The entry therefore cannot wait for answers that follow the packet id's commit.
            feed.decide(session, state, true);
            feed.push(state.into(), action, waiter);
            feed.precede_commit();
        } else if may_be_refused || feed.has_undecided(session) {
            feed.push_undecided(session, state, action, waiter);
        } else {
            feed.push(state.into(), action, waiter);
        }
    }

    /// Called when an answer that one of the session's acknowledgements waits for has come. Adds or drops the session's
    /// bridge entries whose publishes are now known to be accepted or refused.
    #[inline]
    pub(crate) fn report_answer(&mut self, session: SessionSlot) {
        if let Some(feed) = self.observers.bridge()
            && feed.has_undecided(session)
        {
            let state = &self.sessions[session].session;
            feed.decide(session, state, false);
        }
    }

    /// Gives the Kafka bridge an operator's published message, if the bridge wants its topic and has room.
    pub(crate) fn report_inline(&mut self, message: &Message) {
        if let Some(feed) = self.observers.bridge()
            && feed.takes_topic(&message.topic)
            && feed.admit(INLINE, Some(&message.topic), message.size(), false) == Room::Available
        {
            self.bridge_inline(message, None);
        }
    }

    /// Whether the Kafka bridge takes an operator's message. A full bridge may refuse the message, as it may a client's QoS
    /// 1 PUBLISH.
    pub(crate) fn admit_inline(&mut self, message: &Message) -> Result<bool, Refusal> {
        let feed = self
            .observers
            .bridge()
            .filter(|feed| feed.takes_topic(&message.topic));
        match feed.map(|feed| feed.admit(INLINE, Some(&message.topic), message.size(), true)) {
            Some(Room::Refused) => Err(Refusal::BridgeFull),
            room => Ok(room == Some(Room::Available)),
        }
    }

    /// Gives the Kafka bridge an operator's message for which there is room already.
    pub(crate) fn bridge_inline(&mut self, message: &Message, waiter: Option<Waiter>) {
        let now_ms = self.now.wall_ms;
        if let Some(feed) = self.observers.bridge() {
            let secs_until = |at_ms: u64| at_ms.saturating_sub(now_ms).div_ceil(1000);
            let expiry_secs = message.expires_at_ms.map(secs_until);
            let expiry_secs = expiry_secs.map(|secs| secs.try_into().unwrap_or(u32::MAX));
            let packet_id = message.qos.bits().into();
            let action = publish_action(&message.as_ref(), packet_id, expiry_secs);
            feed.push(INLINE, action, waiter);
        }
    }

    /// Reports to the observers that the connection in `slot` has got a successful CONNACK.
    pub(crate) fn report_connected(&mut self, slot: ConnectionSlot, clean: bool) {
        if self.observers.is_empty() {
            return;
        }
        let connection = &self.connections[slot];
        let (session, version) = (connection.session, connection.version);
        let remote = connection.peer.to_string();
        let config = self.config.clone();
        let listener = config
            .listeners
            .get(usize::from(connection.listener))
            .map_or("bridge", |listener| &listener.id);
        let username = self.sessions[session].session.username();
        self.send_event(session, |client_id| Event::Connected {
            client_id,
            username: username.map(Into::into),
            remote: remote.as_str().into(),
            version,
            clean,
        });
        let action = Action::Connect {
            remote: &remote,
            listener,
            version: version as u8,
            clean,
        };
        self.push_bridge_entry(session, remote.len() + listener.len(), action);
    }

    /// Reports to the observers that a connected client's connection ends.
    pub(crate) fn report_disconnected(&mut self, session: SessionSlot, close: &Close) {
        if self.observers.is_empty() {
            return;
        }
        let reason = match (close.reason, close.keep_will) {
            (Some(reason), _) => reason,
            (None, true) => ReasonCode::UNSPECIFIED_ERROR,
            (None, false) => ReasonCode::NORMAL_DISCONNECTION,
        };
        self.send_event(session, |client_id| Event::Disconnected {
            client_id,
            reason,
        });
        let cause = match &close.why {
            Why::Disconnected(_) => String::new(),
            why => why.to_string(),
        };
        self.push_bridge_entry(session, cause.len(), Action::Disconnect { cause: &cause });
    }

    /// Reports the granted filters of one part of a SUBSCRIBE to the observers.
    pub(crate) fn report_subscribed(
        &mut self,
        session: SessionSlot,
        id: PacketId,
        filters: Vec<Box<str>>,
    ) {
        if filters.is_empty() {
            return;
        }
        let (bytes, taken) = self.bridged_filters(&filters);
        if !taken.is_empty() {
            let action = Action::Subscribe {
                packet_id: id.value(),
                filters: taken,
            };
            self.push_bridge_entry(session, bytes, action);
        }
        self.send_event(session, |client_id| Event::Subscribed {
            client_id,
            filters,
        });
    }

    /// Reports the filters of one part of an UNSUBSCRIBE to the observers.
    pub(crate) fn report_unsubscribed(
        &mut self,
        session: SessionSlot,
        id: PacketId,
        filters: Vec<Box<str>>,
    ) {
        let (bytes, taken) = self.bridged_filters(&filters);
        if !taken.is_empty() {
            let action = Action::Unsubscribe {
                packet_id: id.value(),
                filters: taken,
            };
            self.push_bridge_entry(session, bytes, action);
        }
        self.send_event(session, |client_id| Event::Unsubscribed {
            client_id,
            filters,
        });
    }

    /// Reports an ending session's subscriptions to the Kafka bridge as unsubscribed. Many filters make several entries, as
    /// in a long UNSUBSCRIBE.
    pub(crate) fn report_session_ended(&mut self, session: SessionSlot) {
        let Some(feed) = self.observers.bridge() else {
            return;
        };
        let client = Client::from(&self.sessions[session].session);
        let all = self.router.topics().subscriptions(session.key());
        let mut all: Vec<&str> = all.map(|(filter, _)| filter).collect();
        self.budget.spend(all.len() as i64);
        all.retain(|filter| feed.takes_filter(filter));
        let mut rest = all.as_slice();
        while !rest.is_empty() {
            let filters: Vec<&str> = part(rest.iter().copied(), |filter| filter).collect();
            rest = &rest[filters.len()..];
            let bytes = filters.iter().map(|filter| filter.len()).sum();
            if feed.admit(client, None, bytes, false) == Room::Available {
                let packet_id = 0;
                feed.push(client, Action::Unsubscribe { packet_id, filters }, None);
            }
        }
    }

    pub(crate) fn handle_bridge(&mut self, message: FromBridge) {
        match message {
            FromBridge::Attach(port) => {
                self.observers.attach_bridge(Feed::new(*port));
            }
            FromBridge::Durable(number) => {
                let feed = self.observers.bridge();
                if let Some(commit) = feed.and_then(|feed| feed.handle_durable(number)) {
                    self.put_commit(commit);
                }
                self.release_acks();
            }
        }
    }

    /// Returns the batch if it may go to the store now. Otherwise the bridge's feed keeps it until the bridge entries that
    /// must precede it are durable.
    pub(crate) fn commit_behind_bridge(&mut self, commit: store::Batch) -> Option<store::Batch> {
        match self.observers.bridge() {
            Some(feed) => feed.pass_commit(commit),
            None => Some(commit),
        }
    }

    /// At the end of a turn: the bridge gets the turn's entries.
    #[inline]
    pub(crate) fn flush_events(&mut self) {
        if !self.observers.is_empty() {
            self.release_acks();
            if let Some(feed) = self.observers.bridge() {
                feed.flush();
            }
        }
    }

    fn release_acks(&mut self) {
        // a loop, because resolving an acknowledgement may decide further entries
        while let Some(mut released) = self.observers.bridge().map(Feed::take_released)
            && !released.is_empty()
        {
            self.resolve(&mut released);
        }
    }

    /// The total length and the list of the filters that the bridge's rules take.
    fn bridged_filters<'a>(&mut self, filters: &'a [Box<str>]) -> (usize, Vec<&'a str>) {
        let Some(feed) = self.observers.bridge() else {
            return (0, Vec::new());
        };
        let filters = filters.iter().map(Box::as_ref);
        let taken: Vec<_> = filters.filter(|text| feed.takes_filter(text)).collect();
        (taken.iter().map(|filter| filter.len()).sum(), taken)
    }

    /// Gives the Kafka bridge an entry other than a publish, if there is room. The session's earlier publishes go first.
    /// `bytes` is the length of the texts in `action`.
    fn push_bridge_entry(&mut self, session: SessionSlot, bytes: usize, action: Action<'_>) {
        let Some(feed) = self.observers.bridge() else {
            return;
        };
        let state = &self.sessions[session].session;
        feed.decide(session, state, true);
        if feed.admit(state.into(), None, bytes, false) == Room::Available {
            feed.push(state.into(), action, None);
        }
    }

    fn send_event(&self, session: SessionSlot, event: impl FnOnce(Arc<str>) -> Event) {
        if let Some(stream) = self.observers.mailbox() {
            let client_id = self.sessions[session].session.client_id();
            stream.push(event(client_id.into()));
        }
    }
}
