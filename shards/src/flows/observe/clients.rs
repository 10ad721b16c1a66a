// SPDX-License-Identifier: Apache-2.0
//! Describes, lists and ranks a shard's clients, one bounded step at a time.

use corqtt_codec::{Message, ReasonCode, TopicFilter, TopicName, namespace};
use corqtt_port::inspect::{ClientDetails, Scan, Scanned, Search};
use corqtt_topics::acl::Action;

use crate::access::privileges::Privileges;
use crate::access::table::Judged;
use crate::flows::access::judge::names_of;
use crate::mqtt::activity::{Start, Traffic};
use crate::observe::listing::{COPY_COST, Cost, is_wanted};
use crate::observe::probe::{ClientReport, Measure, Ranking, Subscriber};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::socket::listener::Peer;

/// The most subscriptions, and bytes of their filters, in the description of one client.
const SUBSCRIPTIONS_MAX: usize = 1000;
const FILTER_BYTES_MAX: usize = 256 << 10;
/// The cost of describing a client without its subscriptions, in the unit of [`Cost`].
const CLIENT_COST: usize = 64;

impl Shard {
    pub(super) fn scan_clients(&mut self, scan: &Scan, cost: &mut Cost) -> Scanned<ClientReport> {
        self.scan_sessions(
            scan.from,
            &scan.search,
            cost,
            |shard, session, scanned, cost| {
                let kind = shard.sessions[session].session.kind();
                if scan.search.lists(kind) && is_wanted(scanned, scan) {
                    scanned.rows.push(shard.describe_client(session, cost));
                }
            },
        )
    }

    /// The session of a client, which a segment of a backlog is not.
    pub(super) fn find_client(&self, id: &str) -> Option<SessionSlot> {
        let session = self.sessions.find(id);
        session.filter(|session| !self.sessions[*session].session.kind().is_queue_only())
    }

    pub(super) fn report_client(&mut self, id: &str, cost: &mut Cost) -> Option<ClientReport> {
        let session = self.find_client(id)?;
        Some(ClientReport {
            overlap: self.overlap_of(session),
            naming: self.naming_of(session),
            rewriting: self.rewriting_of(session),
            ..self.describe_client(session, cost)
        })
    }

    pub(super) fn rank_clients(
        &mut self,
        ranking: &Ranking,
        cost: &mut Cost,
    ) -> Scanned<(f64, Box<str>)> {
        self.scan_sessions(
            ranking.from,
            &ranking.search,
            cost,
            |shard, session, scanned, cost| {
                shard.sessions[session].sample_activity(shard.now.mono_ms);
                let state = &shard.sessions[session].session;
                let address = || shard.peer_of(session).and_then(Peer::ip);
                if ranking.search.lists(state.kind())
                    && ranking
                        .is_online
                        .is_none_or(|wanted| wanted == state.is_connected())
                    && state.offline_ms(shard.now) >= ranking.offline_ms_min
                    && ranking.network.is_none_or(|network| {
                        address().is_some_and(|address| network.contains(address))
                    })
                {
                    scanned.matched += 1;
                    let value = ranking
                        .measure
                        .map_or(0.0, |measure| shard.measure(session, measure));
                    if Some(value) > ranking.floor {
                        cost.add(COPY_COST, 0);
                        scanned.rows.push((value, state.client_id().into()));
                    }
                }
            },
        )
    }

    /// One client may have too many subscriptions for a step, so the cursor's high half counts those that are done.
    pub(super) fn scan_subscribers(
        &mut self,
        topic: TopicName<'_>,
        scan: &Scan,
        cost: &mut Cost,
    ) -> Scanned<Subscriber> {
        let (first, done) = (scan.from as u32, scan.from >> 32);
        self.scan_sessions(
            first.into(),
            &scan.search,
            cost,
            |shard, session, scanned, cost| {
                let state = &shard.sessions[session].session;
                let skipped = if session.key().0 == first { done } else { 0 };
                let rest = shard
                    .router
                    .topics()
                    .subscriptions_from(session.key(), skipped as usize);
                for (at, (filter, options)) in (skipped..).zip(rest) {
                    if cost.is_spent() && at > skipped {
                        scanned.next = Some(at << 32 | u64::from(session.key().0));
                        break;
                    }
                    cost.add(2, filter.len());
                    if TopicFilter::trusted(filter).matches(topic) && is_wanted(scanned, scan) {
                        cost.add(4 * COPY_COST, 0);
                        let names = names_of(state);
                        let ruling = shard.judge(session, Judged::Deliver, topic.as_str());
                        scanned.rows.push(Subscriber {
                            client_id: namespace::split_id(names.client_id).1.into(),
                            username: names.username.into(),
                            filter: shard.as_written(session, filter).into(),
                            qos: options.qos,
                            is_online: state.is_connected(),
                            queued: state.queue_len(),
                            ruling: ruling
                                .map(|rule| (rule.allows(), rule.description_parts().concat())),
                        });
                    }
                }
            },
        )
    }

    /// Visits the sessions from the slot `from` on whose client id or user name matches.
    pub(super) fn scan_sessions<T>(
        &mut self,
        from: u64,
        search: &Search,
        cost: &mut Cost,
        visit: impl Fn(&mut Self, SessionSlot, &mut Scanned<T>, &mut Cost),
    ) -> Scanned<T> {
        let mut scanned = Scanned {
            rows: Vec::new(),
            matched: 0,
            next: None,
        };
        let mut scratch = String::new();
        for index in from as usize..self.sessions.slot_count() {
            if cost.is_spent() {
                scanned.next.get_or_insert(index as u64);
                break;
            }
            let session = SessionSlot::new(index);
            let slot = &self.sessions[session];
            let names = names_of(&slot.session);
            cost.add(2, names.client_id.len() + names.username.len());
            if slot.used
                && !slot.session.kind().is_queue_only()
                && search.finds_client(names.client_id, names.username, &mut scratch)
            {
                visit(self, session, &mut scanned, cost);
            }
        }
        scanned
    }

    /// Why the broker would refuse a client's valid topic or filter, whatever its access rules say.
    pub(super) fn rules_out(
        &self,
        client_id: &str,
        action: Action,
        written: &str,
    ) -> Option<&'static str> {
        const TOO_DEEP: &str = "it has more levels than topic-levels allows";
        if action == Action::Write {
            // the payload of a bridge's state, which is all that a client may publish below `$SYS`
            if !self.may_write(Privileges::Client, client_id, written, b"1") {
                return Some("only the broker publishes to this topic");
            }
            return (self.has_too_many_levels(TopicName::trusted(written))).then_some(TOO_DEEP);
        }
        let (capabilities, filter) = (
            &self.config.mqtt.capabilities,
            TopicFilter::trusted(written),
        );
        Some(match self.unsupported_filter(capabilities, filter)? {
            ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED => "shared subscriptions are turned off",
            ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => "wildcards are turned off",
            _ => TOO_DEEP,
        })
    }

    fn measure(&self, session: SessionSlot, measure: Measure) -> f64 {
        let slot = &self.sessions[session];
        match measure {
            Measure::ReceivedRate => slot.activity.received.per_sec().into(),
            Measure::SentRate => slot.activity.sent.per_sec().into(),
            Measure::Bytes => {
                let traffic = self.traffic_of(session);
                (traffic.received + traffic.sent) as f64
            }
            Measure::Queued => slot.session.queue_len() as f64,
            Measure::Inflight => slot.session.inflight_len() as f64,
            Measure::Dropped => slot.activity.dropped() as f64,
            Measure::Refused => slot.activity.refused() as f64,
            Measure::Reconnects => slot.activity.reconnects.into(),
            // not the duration, which would grow between the steps of a ranking
            Measure::Offline => self
                .offline_since_ms(session)
                .map_or(f64::MIN, |at_ms| -(at_ms as f64)),
        }
    }

    /// When a session's last connection ended (Unix time); `None` while its client is connected.
    pub(super) fn offline_since_ms(&self, session: SessionSlot) -> Option<u64> {
        let offline_ms = self.sessions[session].session.offline_ms(self.now)?;
        let at_ms = self.now.wall_ms.saturating_sub(offline_ms);
        Some(self.config.calendar.shown(at_ms))
    }

    /// The peer of a session's current or last connection.
    pub(super) fn peer_of(&self, session: SessionSlot) -> Option<Peer> {
        let slot = &self.sessions[session];
        let current = self
            .connections
            .get(slot.connection)
            .map(|connection| connection.peer);
        current.or_else(|| slot.activity.past.as_ref()?.peer)
    }

    /// The output that waits behind a full socket.
    pub(super) fn unread_bytes(&self, slot: ConnectionSlot) -> usize {
        if !self
            .connections
            .get(slot)
            .is_some_and(|connection| connection.write_blocked)
        {
            return 0;
        }
        let (_, overflow_bytes) = self.limits.overflows().size(slot);
        self.connections.output_len(slot) + overflow_bytes
    }

    fn traffic_of(&self, session: SessionSlot) -> Traffic {
        let slot = &self.sessions[session];
        let last = || Some(slot.activity.past.as_ref()?.traffic);
        self.connections
            .traffic(slot.connection)
            .or_else(last)
            .unwrap_or_default()
    }

    fn describe_client(&mut self, session: SessionSlot, cost: &mut Cost) -> ClientReport {
        self.sessions[session].sample_activity(self.now.mono_ms);
        let (slot, calendar) = (&self.sessions[session], self.config.calendar);
        let (state, activity) = (&slot.session, &slot.activity);
        let (peer, traffic) = (self.peer_of(session), self.traffic_of(session));
        let mut bytes = 0;
        let subscriptions = self
            .router
            .topics()
            .subscriptions(session.key())
            .take(SUBSCRIPTIONS_MAX);
        let subscriptions = subscriptions.take_while(|(filter, _)| {
            bytes += filter.len();
            bytes <= FILTER_BYTES_MAX
        });
        let subscriptions: Vec<_> = subscriptions
            .map(|(filter, options)| (self.as_written(session, filter).into(), options.qos))
            .collect();
        cost.add(CLIENT_COST + subscriptions.len() * COPY_COST, bytes);
        let details = ClientDetails {
            id: namespace::split_id(state.client_id()).1.into(),
            username: state.username().unwrap_or_default().into(),
            shard: self.me.0,
            online: state.is_connected(),
            remote: peer.map(|peer| peer.to_string()).unwrap_or_default(),
            subscriptions,
            subscription_count: self.router.topics().subscription_count(session.key()),
            protocol_version: state.version() as u8,
            is_clean: activity.start == Start::Clean,
            will: state.will().map(|will| Message {
                topic: self.as_written(session, &will.message.topic).into(),
                ..will.message.clone()
            }),
            inflight: state.inflight_len(),
            queued: state.queue_len(),
            dropped: activity.dropped(),
            connected_at_ms: calendar.shown(activity.connected_at_ms),
            bytes_received: traffic.received,
            bytes_sent: traffic.sent,
            keep_alive_secs: activity.keep_alive_secs,
            last_disconnect: self
                .operators
                .disconnects()
                .of(state.client_id(), 1, calendar)
                .pop()
                .map(|(disconnect, _)| disconnect),
        };
        ClientReport {
            tenant: namespace::split_id(state.client_id())
                .0
                .map(|name| namespace::tenant(name).into()),
            details,
            messages_received: activity.received.total(),
            messages_sent: activity.sent.total(),
            received_per_sec: activity.received.per_sec(),
            sent_per_sec: activity.sent.per_sec(),
            queued_bytes: state.queue_bytes(),
            unread_bytes: self.unread_bytes(slot.connection),
            offline_since_ms: self.offline_since_ms(session),
            overlap: None,
            naming: None,
            rewriting: None,
            sent_id: activity.sent_id().map(Into::into),
            refused: activity.refused(),
            reconnects: activity.reconnects,
            is_new_session: activity.start != Start::Resumed,
            unacknowledged_secs: activity.unacknowledged_secs(),
        }
    }
}
