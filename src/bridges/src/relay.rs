// SPDX-License-Identifier: Apache-2.0
//! Passes packets between a bridge's local session and the remote.
//!
//! A relay lives as long as its local connection, and sees any number of remote ones. Dropping it at any moment loses no
//! acknowledged message: each broker sends again what it has in flight.

mod packets;
mod resending;
mod session;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use corqtt_codec::PacketId;
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_shards::BridgeSession;

use self::resending::Resends;
use super::conflicts::Conflicts;
use super::deadlines::{Awaited, Missed};
use super::dial::Dialer;
use super::flow::{BYTES_MAX, Blame, Flow, Target};
use super::handshake::{disconnect, state_message};
use super::host::Host;
use super::identity::Identity;
use super::letters;
use super::limits::Limits;
use super::link::Link;
use super::local::Local;
use super::mapping::Mapping;
use super::pacing::Rate;
use super::releases;
use super::remote::Remote;
use super::requests::Retries;
use super::retained::Resync;
use super::status::{Status, no_room};
use super::subscriptions::Subscriptions;

/// The session sends ahead of the remote's window, so that its commits overlap with the round trip.
const LOCAL_WINDOW_MIN: usize = 64;

/// By address: the QoS 2 packet ids that were open when its last connection ended.
pub(super) type LeftOpen = Vec<BTreeSet<PacketId>>;

/// Why a connection has ended.
pub(super) enum Lost {
    Local(String),
    Remote(String),
    /// The remote has closed or has not answered, and what was in flight may be the cause.
    InFlight(String),
    /// Another client of the remote has connected with the bridge's id.
    TakenOver(String),
}

impl From<Missed> for Lost {
    fn from(missed: Missed) -> Self {
        let why = missed.awaited.complaint().to_owned();
        match missed.awaited {
            Awaited::Request | Awaited::Message if missed.is_ignored => Self::InFlight(why),
            _ => Self::Remote(why),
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
    retries: Retries,
    resync: Resync,
    conflicts: Conflicts,
    letters: letters::Writer,
    resends: Resends,
    host: Arc<Host>,
    /// The packet id of the local session's latest message.
    message_id: u16,
    last_endpoint: Option<usize>,
    left_open: LeftOpen,
    /// A CONNECT went unanswered, so Session Present does not prove that the remote has the subscriptions.
    pub(super) is_in_doubt: bool,
    connected_ms: u64,
    /// No new message is begun.
    pub(super) is_draining: bool,
}

impl<'a> Relay<'a> {
    pub(super) fn new(
        dialer: &Dialer,
        identity: &Identity,
        status: &'a mut Status,
        (mut local, session): (Local, BridgeSession),
        mut left_open: LeftOpen,
    ) -> Self {
        let (settings, host) = (dialer.settings.clone(), &dialer.placement.host);
        left_open.resize(settings.endpoints.len(), BTreeSet::new());
        local.limits.levels_max = host.levels_max();
        let mut relay = Self {
            outbound: Direction {
                mapping: Mapping::new(settings.outbound.clone()),
                flow: Flow::new(
                    Rate::new(settings.messages_per_sec, settings.bytes_per_sec),
                    settings.inbound.clone(),
                ),
                releases: releases::Outbound::default(),
            },
            inbound: Direction {
                mapping: Mapping::new(settings.inbound.clone()),
                flow: Flow::new(Rate::default(), settings.outbound.clone()),
                releases: releases::Inbound::new(session.unreleased),
            },
            subscriptions: Subscriptions::new(&settings, identity, session.subscriptions),
            retries: Retries::default(),
            resync: Resync::new(&settings),
            conflicts: Conflicts::new(&settings),
            letters: letters::Writer::new(host, settings.clone()),
            resends: Resends::default(),
            host: host.clone(),
            left_open,
            settings,
            status,
            broker_id: dialer.broker_id.clone(),
            local,
            remote: None,
            message_id: session.next_packet_id,
            last_endpoint: None,
            is_in_doubt: false,
            connected_ms: 0,
            is_draining: false,
        };
        for difference in relay.subscriptions.differences() {
            relay.conflicts.restore(&difference);
        }
        let source = relay.settings.has_via.then_some(&*dialer.broker_id);
        relay.outbound.mapping.set_source(source);
        relay.publish_local_state("0");
        relay
    }

    /// Whether the local session has confirmed all subscriptions.
    pub(super) const fn is_subscribed(&self) -> bool {
        self.local.changes_open == 0
    }

    /// Whether nothing is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.inbound.flow.is_empty()
            && self.letters.is_idle()
            && self.remote.as_ref().is_none_or(|remote| {
                remote.requests.is_empty()
                    && self.outbound.flow.inflight() + self.outbound.releases.len() == 0
            })
    }

    /// Gives up the remote connection. Returns it, and whether its end counts against one message or request.
    pub(super) fn detach(&mut self, mut blame: Blame, now_ms: u64) -> Option<(Remote, bool)> {
        let (remote, mut is_counted) = (self.remote.take()?, false);
        if blame != Blame::Nobody && !remote.requests.is_empty() {
            (is_counted, blame) = (self.blame_request(&remote, now_ms), Blame::Nobody);
        }
        is_counted |= self.outbound.flow.handle_target_lost(blame);
        self.inbound.flow.handle_source_lost();
        self.left_open[remote.endpoint] = self.open_ids();
        if remote.is_established {
            self.publish_local_state("0");
        }
        Some((remote, is_counted))
    }

    /// As [`Self::detach`], with the last packets in the link's output.
    pub(super) fn disconnect_remote(&mut self, now_ms: u64) -> Option<Link> {
        self.publish_remote_state("0", now_ms);
        let mut link = self.detach(Blame::Nobody, now_ms)?.0.link;
        link.send(&disconnect());
        Some(link)
    }

    /// Ends a relay whose local connection is lost.
    pub(super) fn abandon(mut self, now_ms: u64) -> LeftOpen {
        self.detach(Blame::Nobody, now_ms);
        self.report();
        self.left_open
    }

    /// Names the message that the remote does not take.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.outbound.flow.obstacle()
    }

    pub(super) fn disconnect_local(mut self) -> Link {
        self.report();
        self.local.link.send(&disconnect());
        self.local.link
    }

    pub(super) fn publish_local_state(&mut self, state: &'static str) {
        if let Some(topic) = &self.settings.state_topic {
            self.inbound.flow.handle_own(state_message(topic, state));
        }
    }

    /// Ready when either link has made progress, or dead letters are stored.
    pub(super) fn poll_exchange(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        let (outbound, inbound) = (&mut self.outbound.flow, &mut self.inbound.flow);
        if self.letters.poll_stored(cx, outbound, inbound).is_ready() {
            return Poll::Ready(Ok(()));
        }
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
        let closed = |error: io::Error| {
            Lost::InFlight(match error.kind() {
                io::ErrorKind::FileTooLarge => error.to_string(),
                _ => format!("the connection was closed; if this repeats, check {advice}"),
            })
        };
        let remote = remote.link.poll_exchange(cx, reads).map_err(closed)?;
        if local.is_ready() { local } else { remote }.map(Ok)
    }

    /// Handles the input of both links, and fills their output.
    pub(super) async fn turn(&mut self, now_ms: u64) -> Result<(), Lost> {
        self.handle_local_packets(now_ms).await?;
        self.handle_remote_packets(now_ms)?;
        if let Some(remote) = &mut self.remote
            && !remote.is_established
            && remote.requests.is_empty()
        {
            remote.is_established = true;
            self.status
                .connected(self.settings.endpoints[remote.endpoint].to_string());
            self.publish_local_state("1");
            self.report();
        }
        // before the second of two crossing changes is acknowledged
        for difference in self.conflicts.take_found() {
            self.subscriptions.record_difference(difference);
        }
        if !self.conflicts.are_open() {
            self.subscriptions.forget_differences();
        }
        self.answer_resends();
        for change in self.subscriptions.take_local_changes() {
            self.local.change(&change, self.settings.retain);
        }
        self.send_inbound(now_ms);
        self.send_outbound(now_ms);
        // these were not sent, and so need no record
        self.answer_resends();
        let (outbound, inbound) = (&mut self.outbound.flow, &mut self.inbound.flow);
        self.letters.collect(outbound, inbound);
        Ok(())
    }

    pub(super) fn poll_timeout(&self, now_ms: u64) -> Option<u64> {
        [&self.outbound.flow, &self.inbound.flow]
            .into_iter()
            .filter_map(|flow| flow.poll_timeout(now_ms))
            .min()
    }

    /// To be called several times a second.
    pub(super) async fn handle_tick(&mut self, now_ms: u64) -> Result<(), Lost> {
        let is_failing = self.outbound.flow.is_failing() || self.inbound.flow.is_failing();
        (self.letters).handle_tick(&mut self.outbound.flow, is_failing);
        self.tend_resends();
        self.report();
        let reads = self.reads_remote();
        let Some(remote) = &mut self.remote else {
            return Ok(());
        };
        remote.handle_timeout(
            &mut self.outbound.flow,
            &self.outbound.releases,
            reads,
            now_ms,
        )?;
        if remote.has_gap && self.inbound.flow.is_empty() {
            let why = "reconnecting to get the messages for which this broker had no room";
            return Err(Lost::Remote(why.to_owned()));
        }
        self.tend_session(now_ms).await;
        Ok(())
    }

    fn report(&mut self) {
        self.status.add_traffic_and_warn(
            &self.outbound.flow.take_counts(),
            &self.inbound.flow.take_counts(),
        );
        let flows = [
            ("the remote", &self.outbound.flow),
            ("this broker", &self.inbound.flow),
        ];
        let full = flows
            .into_iter()
            .filter(|(_, flow)| flow.is_failing() && !flow.is_empty());
        let of_letters = self.letters.no_room().map(|no_room| no_room.to_string());
        let is_late = self.remote.as_ref().is_some_and(Remote::is_late);
        let late = is_late
            .then(|| "the remote is slow to answer; check the network and its log".to_owned());
        let problems = full
            .map(|(receiver, _)| of_letters.clone().unwrap_or_else(|| no_room(receiver)))
            .chain(self.obstacle())
            .chain(late)
            .chain(self.retries.problems());
        self.status.set_problems(problems.collect());
    }

    /// A broker without room may get it only through the remote's acknowledgements, so then the reading goes on.
    fn reads_remote(&self) -> bool {
        let flow = &self.inbound.flow;
        (flow.bytes() + flow.qos0_bytes() < BYTES_MAX || flow.is_failing())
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
            &mut Target {
                limits: &limits,
                unreleased: 0,
                is_releasing: false,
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
                    &mut Target {
                        limits,
                        unreleased: releases.len(),
                        is_releasing: releases.awaited().is_some(),
                        has_seen: &has_seen,
                        output,
                    },
                    now_ms,
                );
                flow.acknowledge(&mut self.local.link.output);
                if flow.bytes() + releases.bytes() < 2 * BYTES_MAX {
                    window = LOCAL_WINDOW_MIN.max(2 * limits.inflight_max);
                }
            }
        }
        self.local.window.resize(window);
    }

    fn publish_remote_state(&mut self, state: &'static str, now_ms: u64) {
        let message_id = self.has_room_for_request().then_some(self.message_id);
        if let Some((remote, topic)) = self.remote.as_mut().zip(self.settings.remote_state_topic())
            && !self.retries.is_waiting(topic, now_ms)
        {
            remote.publish_state(topic, state, message_id, now_ms);
        }
    }

    /// A broker may count the QoS 2 messages of an earlier connection against its Receive Maximum.
    fn has_room_for_request(&self) -> bool {
        let open = self.outbound.flow.inflight() + self.open_ids().len();
        self.remote.as_ref().is_some_and(|remote| {
            open < remote
                .limits
                .inflight_max
                .min(remote.limits.qos2_inflight_max)
        })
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
