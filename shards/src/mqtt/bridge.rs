// SPDX-License-Identifier: Apache-2.0
//! The local side of bridges to other brokers, and the state topic that any bridge may write.
//!
//! A bridge runs on another thread, and is an MQTT 5.0 client on a socket pair. It has no login, no rules and no rate
//! limits, and its client id is closed to all other clients.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use corqtt_codec::{Connect, MessageRef, PacketId, QoS, TopicName};
use corqtt_session::{Grant, Outgoing, Will};
use corqtt_topics::{Stamp, bridge_of_state_topic};
use futures_channel::oneshot;

use crate::net::connection::{BRIDGE_LISTENER, Stage};
use crate::net::listener::Peer;
use crate::route::routed::Routed;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The start of the client id of a bridge's local session.
pub const BRIDGE_ID_PREFIX: &str = "$bridge:";
/// The user property that names a broker or cluster. A CONNECT with it asks for that name in CONNACK.
pub const VIA_PROPERTY: &str = "corqtt-via";

/// From a bridge to the shard of its local session.
#[derive(Debug)]
#[non_exhaustive]
pub enum BridgeRequest {
    /// Serves a non-blocking socket, or closes it if the shard takes no clients now.
    Connect(OwnedFd),
    /// Follows CONNACK. Stops the session's QoS 1 and 2 messages until `Window`, and describes the session.
    Attach(Arc<str>, oneshot::Sender<BridgeSession>),
    /// Sets how many unacknowledged messages the bridge takes.
    Window(Arc<str>, u16),
    /// The client ids of all configured bridges. The shard warns of the sessions of any others.
    Configured(Arc<[Arc<str>]>),
}

/// What a bridge's local session remembers.
#[derive(Debug)]
#[non_exhaustive]
pub struct BridgeSession {
    pub subscriptions: Vec<(String, QoS)>,
    /// The bridge's QoS 2 messages that wait for PUBREL.
    pub unreleased: Vec<PacketId>,
    /// The ids of the messages in flight to the bridge lie shortly before this one.
    pub next_packet_id: u16,
}

pub(crate) fn is_bridge_id(client_id: &str) -> bool {
    client_id.starts_with(BRIDGE_ID_PREFIX)
}

/// Whether a message says `1` or `0` on the client's own state topic, or clears that topic.
pub(crate) fn is_own_state(client_id: &str, topic: &str, payload: &[u8]) -> bool {
    bridge_of_state_topic(topic).is_some_and(|id| id == client_id || is_bridge_id(client_id))
        && matches!(payload, b"" | b"0" | b"1")
}

impl Shard {
    pub(crate) fn handle_bridge_request(&mut self, request: BridgeRequest) {
        match request {
            BridgeRequest::Connect(socket) if self.lifecycle.is_listening() => {
                let deadline_ms =
                    self.now.mono_ms + self.config.limits.connect_timeout.as_millis() as u64;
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
                            .map(|(filter, sub)| (filter.to_owned(), sub.qos))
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
            BridgeRequest::Configured(client_ids) => {
                for client in self
                    .sessions
                    .bridge_ids()
                    .filter(|id| client_ids.iter().all(|known| **known != **id))
                {
                    log::warn!(client = client; "the session of a bridge that is not in mqtt.bridges still collects messages; add the bridge again, or end the session in the dashboard");
                }
            }
        }
    }

    fn live_session(&self, client_id: &str) -> Option<SessionSlot> {
        let session = self.sessions.find(client_id)?;
        let connection = self.connections.get(self.sessions[session].connection)?;
        (connection.stage == Stage::Live && !connection.closing).then_some(session)
    }

    /// The will on the client's own state topic, reduced to the broker's capabilities.
    pub(super) fn state_will(&self, connect: &Connect<'_>) -> Option<Will> {
        let will = connect
            .will
            .as_ref()
            .filter(|will| is_own_state(connect.client_id, will.topic.as_str(), will.payload))?;
        let mut will = Will::new(will);
        will.message.qos = will.message.qos.min(self.config.capabilities.maximum_qos);
        will.message.retain &= self.config.capabilities.retain;
        Some(will)
    }

    /// Queues a retained QoS 0 message at QoS 1, because a bridge sends each change only once and must not miss one during an
    /// outage. A subscription identifier tells the bridge that the message goes on at QoS 0.
    #[cold]
    #[inline(never)]
    pub(crate) fn queue_retained_for_bridge(
        &mut self,
        session: SessionSlot,
        message: &MessageRef<'_>,
        retained: Option<Stamp>,
    ) {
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
            needs_commit: true,
            retained,
            index: self.fence.applied(),
            ..Routed::default()
        };
        self.deliver(session.key(), &mut outgoing, grant, &mut routed);
    }

    /// Keeps what a bridge has retained out of the retained messages that its new subscriptions are still getting.
    pub(crate) fn skip_own_retained(
        &mut self,
        session: SessionSlot,
        topic: TopicName<'_>,
        stamp: Stamp,
    ) {
        let slot = self.sessions[session].connection;
        if slot != ConnectionSlot::NONE && self.connections[slot].is_own_bridge() {
            self.remember_live(slot, topic, stamp);
        }
    }
}
