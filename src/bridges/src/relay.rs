// SPDX-License-Identifier: Apache-2.0
//! Passes packets between a bridge's local session and the remote.
//!
//! A relay lives as long as its local connection, and sees any number of remote ones. Dropping it at any moment loses no
//! acknowledged message: each broker sends again what it has in flight.

mod packets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use corqtt_codec::{Disconnect, Packet, PacketId, QoS, ReasonCode, Version};
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_shards::BridgeSession;

use super::dial::Dialed;
use super::flow::{BYTES_MAX, Flow, Sink};
use super::handshake::state_message;
use super::limits::Limits;
use super::link::Link;
use super::local::Local;
use super::mapping::Mapping;
use super::releases;
use super::remote::Remote;
use super::status::Status;
use super::subscriptions::Subscriptions;

/// The session sends ahead of the remote's window, so that its commits overlap with the round trip.
const LOCAL_WINDOW_MIN: usize = 64;
/// How far the bridge looks for a different message behind one at which the remote closes.
const LOOK_AHEAD_BYTES: usize = 64 << 20;
const TOPIC_CHARS_SHOWN: usize = 200;
/// How long a session that may be an empty one can stay silent before the bridge subscribes again.
const DOUBT_MS: u64 = 30_000;

/// By address: the QoS 2 packet ids that were open when its last connection ended.
pub(super) type LeftOpen = Vec<BTreeSet<PacketId>>;

/// Why a connection has ended.
pub(super) enum Lost {
    Local(String),
    Remote {
        why: String,
        /// A message may be the cause.
        may_blame: bool,
    },
}

impl Lost {
    fn remote(why: impl Into<String>) -> Self {
        Self::Remote {
            why: why.into(),
            may_blame: false,
        }
    }
}

struct Direction<R> {
    mapping: Mapping,
    flow: Flow,
    releases: R,
}

pub(super) struct Relay<'a> {
    settings: Arc<MqttBridgeSettings>,
    pub(super) status: &'a mut Status,
    broker_id: String,
    local: Local,
    remote: Option<Remote>,
    outbound: Direction<releases::Outbound>,
    inbound: Direction<releases::Inbound>,
    subscriptions: Subscriptions,
    /// The packet id of the local session's latest message.
    message_id: u16,
    last_endpoint: Option<usize>,
    left_open: LeftOpen,
    /// A CONNECT went unanswered, so Session Present does not prove that the remote has the subscriptions.
    is_in_doubt: bool,
    connected_ms: u64,
    /// No new message is begun.
    is_draining: bool,
}

impl<'a> Relay<'a> {
    pub(super) fn new(
        settings: Arc<MqttBridgeSettings>,
        status: &'a mut Status,
        (local, session): (Local, BridgeSession),
        broker_id: &str,
        levels_max: Option<u16>,
        mut left_open: LeftOpen,
    ) -> Self {
        left_open.resize(settings.endpoints.len(), BTreeSet::new());
        let mut relay = Self {
            outbound: Direction {
                mapping: Mapping::new(settings.outbound.clone(), None),
                flow: Flow::new(settings.messages_per_sec),
                releases: releases::Outbound::default(),
            },
            inbound: Direction {
                mapping: Mapping::new(settings.inbound.clone(), levels_max),
                flow: Flow::new(None),
                releases: releases::Inbound::new(session.unreleased),
            },
            subscriptions: Subscriptions::new(&settings, session.subscriptions),
            left_open,
            settings,
            status,
            broker_id: broker_id.to_owned(),
            local,
            remote: None,
            message_id: session.next_packet_id,
            last_endpoint: None,
            is_in_doubt: false,
            connected_ms: 0,
            is_draining: false,
        };
        relay.outbound.mapping.set_source(Some(broker_id));
        relay.publish_local_state("0");
        relay
    }

    pub(super) fn is_established(&self) -> bool {
        self.remote
            .as_ref()
            .is_some_and(|remote| remote.is_established)
    }

    /// Whether the local session has confirmed all subscriptions.
    pub(super) const fn is_subscribed(&self) -> bool {
        self.local.changes_open == 0
    }

    /// Whether nothing is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.inbound.flow.is_empty()
            && self.remote.as_ref().is_none_or(|remote| {
                remote.requests.is_empty()
                    && self.outbound.flow.inflight() + self.outbound.releases.len() == 0
            })
    }

    pub(super) const fn doubt_session(&mut self) {
        self.is_in_doubt = true;
    }

    pub(super) const fn drain(&mut self) {
        self.is_draining = true;
    }

    pub(super) fn attach(&mut self, dialed: Dialed, now_ms: u64) {
        let (settings, endpoint, is_present) = (
            &*self.settings,
            dialed.endpoint,
            dialed.accepted.has_session,
        );
        // 3.1 has no Session Present flag
        let has_session = is_present || settings.version == Version::V31 && !settings.clean_session;
        if dialed.echoes
            && settings.outbound.iter().any(|out| {
                settings
                    .inbound
                    .iter()
                    .any(|back| out.target().overlaps(back.source()))
            })
        {
            self.status.warn("the remote does not know this client as a bridge, and returns its messages; use protocol 5, or separate the directions".to_owned());
        }
        let mut remote = Remote::new(dialed, settings.keep_alive_secs, now_ms);
        let is_first = self.last_endpoint.is_none();
        let has_moved = self
            .last_endpoint
            .replace(endpoint)
            .is_some_and(|last| last != endpoint);
        let open = self.open_ids();
        let sends_qos2 = self
            .settings
            .outbound
            .iter()
            .any(|rule| rule.qos().min(remote.limits.qos_max) == QoS::ExactlyOnce);
        if is_first
            && is_present
            && sends_qos2
            && !self.local.has_session
            && self.left_open[endpoint].is_empty()
        {
            self.status.warn("the remote has an older session than this broker, where unfinished QoS 2 messages can block new ones; if that session ended in a crash, connect once with clean-session: true".to_owned());
        }
        if has_session && (has_moved || is_first) {
            for id in self.left_open[endpoint].difference(&open) {
                remote.release(*id, now_ms);
            }
        }
        self.outbound
            .releases
            .handle_connected(has_session, has_moved);
        self.inbound
            .releases
            .handle_connected(has_session, has_moved, &mut self.local.link.output);
        self.inbound.mapping.set_source(remote.broker_id.as_deref());
        if !has_session {
            self.subscriptions.forget(endpoint, |_| true);
        }
        (self.remote, self.connected_ms, self.is_draining) = (Some(remote), now_ms, false);
        self.subscribe(!is_present || self.settings.version.is_v5(), now_ms);
        self.publish_remote_state("1", now_ms);
    }

    /// Sends the remote the subscriptions that it lacks, or with `repeats` all.
    pub(super) fn subscribe(&mut self, repeats: bool, now_ms: u64) {
        let Some(remote) = &mut self.remote else {
            return;
        };
        self.is_in_doubt &= !repeats;
        let qos_max = remote.limits.qos_max.min(self.local.limits.qos_max);
        for change in self.subscriptions.remote_changes(
            remote.endpoint,
            &self.settings.inbound,
            qos_max,
            repeats,
        ) {
            remote.change(change, self.message_id, now_ms);
        }
    }

    /// Keeps the remote from collecting messages for a bridge that is being removed.
    pub(super) fn unsubscribe(&mut self, now_ms: u64) {
        Arc::make_mut(&mut self.settings).inbound.clear();
        self.subscribe(false, now_ms);
    }

    /// Gives up the remote connection, and returns it.
    pub(super) fn detach(&mut self, may_blame: bool, now_ms: u64) -> Option<Remote> {
        let remote = self.remote.take()?;
        self.outbound.flow.handle_sink_lost(may_blame, now_ms);
        self.inbound.flow.handle_source_lost();
        self.left_open[remote.endpoint] = self.open_ids();
        if remote.is_established {
            self.publish_local_state("0");
        }
        Some(remote)
    }

    /// As [`Self::detach`], with the last packets in the link's output.
    pub(super) fn disconnect_remote(&mut self, ends_session: bool, now_ms: u64) -> Option<Link> {
        self.publish_remote_state("0", now_ms);
        let mut link = self.detach(false, now_ms)?.link;
        link.send(&disconnect(ends_session));
        Some(link)
    }

    /// Ends a relay whose local connection is lost.
    pub(super) fn abandon(mut self, now_ms: u64) -> LeftOpen {
        self.detach(false, now_ms);
        self.report();
        self.left_open
    }

    /// Names the message at which the remote keeps closing.
    pub(super) fn blame(&self) -> Option<String> {
        let message = self.outbound.flow.suspect()?;
        let topic: String = message.topic.chars().take(TOPIC_CHARS_SHOWN).collect();
        Some(format!(
            "the remote keeps closing at a message of {} bytes to {topic:?}; set max-packet-size, or check the remote's access rules and queues",
            message.size()
        ))
    }

    pub(super) fn disconnect_local(mut self, ends_session: bool) -> Link {
        self.report();
        self.local.link.send(&disconnect(ends_session));
        self.local.link
    }

    pub(super) fn publish_local_state(&mut self, state: &'static str) {
        if let Some(topic) = &self.settings.state_topic {
            self.inbound.flow.handle_publish(
                QoS::AtMostOnce,
                None,
                false,
                Ok(state_message(topic, state)),
            );
        }
    }

    /// Ready when either link has made progress.
    pub(super) fn poll_exchange(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        let local = self
            .local
            .link
            .poll_exchange(cx, true)
            .map_err(|_| Lost::Local("its local connection was closed".to_owned()))?;
        let reads = self.reads_remote();
        let Some(remote) = &mut self.remote else {
            return local.map(Ok);
        };
        let advice = if remote.is_established {
            "the network, that no other client has its client-id, and the remote's log"
        } else {
            "its permissions for the rules, or set notifications: false"
        };
        let closed = |_| Lost::Remote {
            why: format!("the connection was closed; if this repeats, check {advice}"),
            may_blame: true,
        };
        let remote = remote.link.poll_exchange(cx, reads).map_err(closed)?;
        if local.is_ready() { local } else { remote }.map(Ok)
    }

    /// Handles the input of both links, and fills their output.
    pub(super) fn turn(&mut self, now_ms: u64) -> Result<(), Lost> {
        self.handle_local_packets(now_ms)?;
        self.handle_remote_packets(now_ms)?;
        if let Some(remote) = &mut self.remote
            && !remote.is_established
            && remote.requests.is_empty()
        {
            remote.is_established = true;
            self.status
                .connected(self.settings.endpoints[remote.endpoint].to_string());
            self.publish_local_state("1");
        }
        for change in self.subscriptions.take_local_changes() {
            self.local.change(&change, self.settings.retain);
        }
        self.send_inbound(now_ms);
        self.send_outbound(now_ms);
        Ok(())
    }

    pub(super) fn poll_timeout(&self, now_ms: u64) -> Option<u64> {
        self.outbound.flow.poll_timeout(now_ms)
    }

    /// To be called several times a second.
    pub(super) fn handle_tick(&mut self, now_ms: u64) -> Result<(), Lost> {
        self.report();
        let reads = self.reads_remote();
        let Some(remote) = &mut self.remote else {
            return Ok(());
        };
        if remote.handle_timeout(reads, now_ms).map_err(Lost::remote)? {
            self.outbound.flow.ping(&mut remote.link.output);
        }
        if remote.has_gap && self.inbound.flow.is_empty() {
            return Err(Lost::remote(
                "reconnecting to get the messages for which this broker had no room",
            ));
        }
        if self.is_in_doubt && now_ms > self.connected_ms + DOUBT_MS {
            self.subscribe(true, now_ms);
        }
        Ok(())
    }

    fn report(&mut self) {
        self.status.count(
            &self.outbound.flow.take_counts(),
            &self.inbound.flow.take_counts(),
        );
    }

    /// A broker without room may get it only through the remote's acknowledgements, so then the reading goes on.
    fn reads_remote(&self) -> bool {
        let flow = &self.inbound.flow;
        (flow.bytes() + flow.qos0_bytes() < BYTES_MAX || flow.is_refused())
            && self.local.link.output.len() < BYTES_MAX
    }

    fn send_inbound(&mut self, now_ms: u64) {
        let Direction { mapping, flow, .. } = &mut self.inbound;
        let limits = Limits {
            inflight_max: usize::MAX,
            qos2_inflight_max: usize::MAX,
            ..self.local.limits
        };
        let has_seen = |message: &_| mapping.came_through(message, &self.broker_id);
        flow.send(
            &mut Sink {
                limits: &limits,
                unreleased: 0,
                has_seen: &has_seen,
                output: &mut self.local.link.output,
            },
            now_ms,
        );
        acknowledge_inbound(flow, &mut self.remote);
    }

    fn send_outbound(&mut self, now_ms: u64) {
        let Direction {
            mapping,
            flow,
            releases,
        } = &mut self.outbound;
        let mut window = 0;
        let bytes_max = if flow.suspect().is_some() {
            LOOK_AHEAD_BYTES
        } else {
            BYTES_MAX
        };
        flow.acknowledge(&mut self.local.link.output);
        if let Some(remote) = &mut self.remote
            && remote.requests.is_empty()
        {
            let (limits, output) = (&remote.limits, &mut remote.link.output);
            releases.send(limits, now_ms, output, &mut self.local.link.output);
            if !self.is_draining {
                let has_seen = |message: &_| {
                    remote
                        .broker_id
                        .as_ref()
                        .is_some_and(|id| mapping.came_through(message, id))
                };
                flow.send(
                    &mut Sink {
                        limits,
                        unreleased: releases.len(),
                        has_seen: &has_seen,
                        output,
                    },
                    now_ms,
                );
                flow.acknowledge(&mut self.local.link.output);
                if flow.bytes() + releases.bytes() < bytes_max + BYTES_MAX {
                    window = LOCAL_WINDOW_MIN.max(2 * limits.inflight_max);
                }
            }
        }
        self.local.window.set(window, bytes_max);
    }

    fn publish_remote_state(&mut self, state: &'static str, now_ms: u64) {
        let open = self.outbound.flow.inflight() + self.open_ids().len();
        if let Some((remote, topic)) = self.remote.as_mut().zip(self.settings.state_topic.as_ref())
        {
            // a broker may count the QoS 2 messages of an earlier connection against its Receive Maximum
            let has_room = open
                < remote
                    .limits
                    .inflight_max
                    .min(remote.limits.qos2_inflight_max);
            remote.publish_state(topic, state, has_room.then_some(self.message_id), now_ms);
        }
    }

    fn open_ids(&self) -> BTreeSet<PacketId> {
        self.outbound
            .flow
            .repeated_ids()
            .chain(self.outbound.releases.ids())
            .collect()
    }
}

fn acknowledge_inbound(flow: &mut Flow, remote: &mut Option<Remote>) {
    // without a remote, the flow has forgotten its acknowledgements
    while let Some((kind, id)) = flow.poll_ack()
        && let Some(remote) = remote
    {
        remote.acknowledge(kind, id);
    }
}

fn disconnect(ends_session: bool) -> Packet<'static> {
    Packet::Disconnect(Disconnect {
        session_expiry_secs: ends_session.then_some(0),
        ..Disconnect::new(ReasonCode::NORMAL_DISCONNECTION)
    })
}
