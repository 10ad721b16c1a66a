// SPDX-License-Identifier: Apache-2.0
//! The local side of bridges to other brokers, and the state topic that any bridge may write.
//!
//! A bridge runs on another thread, and is an MQTT 5.0 client on a socket pair. It has no login, no rules and no rate
//! limits, and its client id is closed to all other clients.

mod removed;

use corqtt_codec::{Connect, MessageRef, QoS, TopicName, namespace};
use corqtt_session::{Grant, Outgoing, Will};
use corqtt_topics::Stamp;

use crate::access::privileges::Privileges;
use crate::bridge::{BridgeRequest, BridgeSession};
use crate::net::connection::{BRIDGE_LISTENER, Stage};
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::socket::listener::Peer;

impl Shard {
    pub(crate) fn handle_bridge_request(&mut self, request: BridgeRequest) {
        match request {
            BridgeRequest::Connect(socket) if self.lifecycle.is_listening() => {
                let deadline_ms =
                    self.now.mono_ms + self.config.mqtt.limits.connect_timeout.as_millis() as u64;
                self.adopt(
                    socket,
                    None,
                    Peer::Unix,
                    BRIDGE_LISTENER,
                    deadline_ms,
                    false,
                );
            }
            BridgeRequest::Connect(_) => {}
            BridgeRequest::Attach(client_id, reply_to) => {
                let Some(session) = self.live_session(&client_id) else {
                    return;
                };
                let state = &mut self.sessions[session].session;
                state.set_receive_maximum(0);
                // a remote that speaks MQTT 3 cannot be told a limit
                state.waive_receive_maximum();
                if state.last_seq() == 0 {
                    // the remote may still hold QoS 2 packet ids of a session that was lost here
                    state.go_on_with_packet_id(self.router.random() as u16);
                }
                let subscriptions = self.router.topics().subscriptions(session.key());
                drop(
                    reply_to.send(BridgeSession {
                        subscriptions: subscriptions
                            .map(|(filter, sub)| {
                                (namespace::written(None, filter).into_owned(), sub.qos)
                            })
                            .collect(),
                        unreleased: state.received().collect(),
                        next_packet_id: state.next_packet_id(),
                    }),
                );
            }
            BridgeRequest::Window(client_id, messages) => {
                if let Some(session) = self.live_session(&client_id) {
                    self.sessions[session].session.set_receive_maximum(messages);
                    self.pump(session);
                }
            }
            BridgeRequest::Retry(client_id, letter) => self.queue_retry(&client_id, &letter),
            BridgeRequest::Sinks(sinks) => self.set_sinks(&sinks),
            BridgeRequest::ExpectReplays(client_id) => self.expect_replays(&client_id),
            BridgeRequest::Configured(client_ids) => {
                let known = Vec::from_iter(self.sessions.removed_bridges());
                self.sessions.set_configured_bridges(client_ids);
                self.retire_bridges_of_single_broker();
                let removed = self.sessions.removed_bridges();
                for session in removed.filter(|session| !known.contains(session)) {
                    let state = &self.sessions[session].session;
                    let (client, queued) =
                        (state.client_id(), state.queue_len() + state.inflight_len());
                    if queued > 0 {
                        log::warn!(client = client, queued = queued; "a bridge or sink that is not in the settings keeps its queue; add it again, or end its session");
                    }
                }
            }
            BridgeRequest::Elsewhere(client_ids) => self.retire_bridges(&client_ids),
        }
    }

    fn queue_retry(&mut self, client_id: &str, letter: &[u8]) {
        let Some(session) = self.live_session(client_id) else {
            return;
        };
        let slot = self.sessions[session].connection;
        if self.persistence.is_full() || self.is_fenced(slot) {
            return;
        }
        let id = self.persistence.next_message_id(self.me);
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        state.retry(letter, id, self.connections.output(slot), self.now);
        self.metrics.inflight_changed(before, state.inflight_len());
        self.record_changes(session);
        self.attach_to_output(session);
    }

    pub(crate) fn live_session(&self, client_id: &str) -> Option<SessionSlot> {
        let session = self.sessions.find(client_id)?;
        let connection = self.connections.get(self.sessions[session].connection)?;
        (connection.stage == Stage::Live && !connection.closing).then_some(session)
    }

    /// The will on the client's own state topic, reduced to the broker's capabilities.
    pub(super) fn state_will(&self, connect: &Connect<'_>) -> Option<Will> {
        let will = connect.will.as_ref().filter(|will| {
            let privileges = Privileges::of_client_id(connect.client_id);
            privileges.has_state_will()
                || privileges.may_write_state(connect.client_id, will.topic.as_str(), will.payload)
        })?;
        let mut will = Will::new(will);
        will.message.qos = will
            .message
            .qos
            .min(self.config.mqtt.capabilities.maximum_qos);
        will.message.retain &= self.config.mqtt.capabilities.retain;
        Some(will)
    }

    /// Queues a retained QoS 0 message at QoS 1, because a bridge sends each change only once and must not miss one during an
    /// outage. A subscription identifier tells the bridge that the message goes on at QoS 0. Returns false if the
    /// delivery is not such a case.
    #[cold]
    #[inline(never)]
    pub(crate) fn queue_retained_for_bridge(
        &mut self,
        session: SessionSlot,
        message: &MessageRef<'_>,
        qos: QoS,
        routed: &Routed,
    ) -> bool {
        if qos > QoS::AtMostOnce || !self.sessions[session].privileges.mirrors_retained() {
            return false;
        }
        if self.output_drops(session, message.topic.as_str()) {
            return true;
        }
        let qos = QoS::AtLeastOnce;
        let mut frame = corqtt_session::Frame::default();
        let mut outgoing = Outgoing::new(MessageRef { qos, ..*message }, &mut frame);
        outgoing.set_single(true);
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let grant = Grant {
            qos,
            retain: true,
            ids: &[1],
            group: None,
        };
        let mut routed = Routed {
            retained: routed.retained,
            index: self.fence.applied(),
            ..Routed::without_receipt()
        };
        self.deliver(session.key(), &mut outgoing, grant, &mut routed);
        true
    }

    /// Keeps what a bridge has retained out of the retained messages that its new subscriptions are still getting.
    pub(crate) fn skip_own_retained(
        &mut self,
        session: SessionSlot,
        topic: TopicName<'_>,
        stamp: Stamp,
    ) {
        let slot = self.sessions[session].connection;
        if slot != ConnectionSlot::NONE && self.sessions[session].privileges.mirrors_retained() {
            self.remember_live(slot, topic, stamp);
        }
    }
}
