// SPDX-License-Identifier: Apache-2.0
//! SUBSCRIBE and UNSUBSCRIBE (sections 3.8 to 3.11).
//!
//! A packet may name a hundred thousand filters, so it is handled in parts, over several turns. Its connection is not
//! decoded meanwhile, and its acknowledgement follows the last part.

use std::num::NonZeroU32;

use bytes::Bytes;
use corqtt_codec::{
    QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilters, SubscribeOptions, TopicFilter,
    Unsubscribe, UnsubscribeFilters, Version,
};
use corqtt_port::auth::{Action, Verdict};
use corqtt_port::store::{NAMES_BYTES_MAX, Op};
use corqtt_session::AckKey;
use corqtt_topics::Subscription;

use crate::access::table::Judged;
use crate::config::Capabilities;
use crate::event_loop::job::Job;
use crate::flows::tenants::quotas::Room;
use crate::limited::Limited;
use crate::mqtt::filters::{Filters, Subscribing, Wanted, decode_wanted, filter_work, part};
use crate::mqtt::pending::Pending;
use crate::mqtt::problems::ProblemKind;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Checking the syntax of this many filters costs one unit of the turn's work budget.
const CHECKED_PER_WORK: usize = 4;
/// If more filters than this get retained messages, SUBACK does not wait for the first pages of retained messages from other
/// shards.
pub(crate) const LOOK_FIRST_MAX: usize = 16;
/// The bytes before and after each filter on the wire.
const FILTER_LENGTH_BYTES: usize = 2;
const OPTIONS_BYTES: usize = 1;
/// The granted QoS is also the reason code `[MQTT-3.9.3-2]`.
const _: () = assert!(QoS::ExactlyOnce.bits() == ReasonCode::GRANTED_QOS_2.0);

/// How far a SUBSCRIBE or UNSUBSCRIBE has come.
enum Progress {
    /// The connection is closing.
    Ended,
    /// The acknowledgement is sent or queued. It has a `key` if it is queued, because it waits for answers or behind an
    /// earlier acknowledgement. `awaits_first_pages`: it waits for other shards' first retained pages.
    Acknowledged {
        key: Option<AckKey>,
        awaits_first_pages: bool,
    },
    /// The next part waits for auth, or for room in its tenant's quota.
    Asked,
    /// The next part is handled in the next turn.
    NextTurn,
}

impl Shard {
    pub(crate) fn handle_subscribe(
        &mut self,
        slot: ConnectionSlot,
        subscribe: &Subscribe<'_>,
        whole: Option<&Bytes>,
    ) {
        if subscribe.subscription_id.is_some() && !self.capabilities_of(slot).subscription_ids {
            let reason = ReasonCode::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED;
            let what = "a subscription identifier while sub-id-available is off";
            return self.violation(slot, reason, what);
        }
        let under_way = Subscribing::new(subscribe.packet_id, false, subscribe.subscription_id);
        self.begin_subscribing(slot, under_way, subscribe.filters.raw(), whole);
    }

    pub(crate) fn handle_unsubscribe(
        &mut self,
        slot: ConnectionSlot,
        unsubscribe: &Unsubscribe<'_>,
        whole: Option<&Bytes>,
    ) {
        let under_way = Subscribing::new(unsubscribe.packet_id, true, None);
        self.begin_subscribing(slot, under_way, unsubscribe.filters.raw(), whole);
    }

    fn begin_subscribing(
        &mut self,
        slot: ConnectionSlot,
        mut under_way: Subscribing,
        filters: &[u8],
        whole: Option<&Bytes>,
    ) {
        let progress = self.subscribe_step(slot, &mut under_way, filters, None);
        let filters = Filters::Borrowed(filters, whole);
        self.after_subscribing(slot, under_way, filters, &progress);
    }

    /// Continues a SUBSCRIBE or UNSUBSCRIBE that had to wait. `verdict` is the auth provider's answer for its next part.
    pub(crate) fn continue_subscribing(
        &mut self,
        slot: ConnectionSlot,
        mut under_way: Subscribing,
        verdict: Option<&Verdict>,
    ) {
        let filters = std::mem::take(&mut under_way.filters);
        let progress = self.subscribe_step(slot, &mut under_way, &filters, verdict);
        self.after_subscribing(slot, under_way, Filters::Owned(filters), &progress);
    }

    /// Starts the retained messages of an acknowledged packet. If the packet has to wait instead, stops decoding the
    /// connection.
    fn after_subscribing(
        &mut self,
        slot: ConnectionSlot,
        mut under_way: Subscribing,
        filters: Filters<'_>,
        progress: &Progress,
    ) {
        if let Progress::Acknowledged {
            key,
            awaits_first_pages,
        } = *progress
        {
            self.send_retained(slot, filters, under_way.retained, key);
            if let Some(ack) = key.filter(|_| awaits_first_pages) {
                self.delay_suback(slot, ack);
            }
            return;
        }
        if matches!(progress, Progress::Ended) {
            return;
        }
        under_way.filters = filters.into_bytes(self.limits.memory());
        self.connections[slot].wait_for(Pending::Subscribe(under_way));
        if matches!(progress, Progress::NextTurn) {
            let key = self.connections.key(slot);
            self.jobs.push(Job::Packet(key));
        }
    }

    /// Handles one part of the filters, and after the last part the acknowledgement.
    fn subscribe_step(
        &mut self,
        slot: ConnectionSlot,
        under_way: &mut Subscribing,
        filters: &[u8],
        verdict: Option<&Verdict>,
    ) -> Progress {
        if under_way.checked.bytes < filters.len() {
            let version = self.connections[slot].version;
            match under_way.check(filters, version) {
                Ok(checked) => self.budget.spend((checked / CHECKED_PER_WORK) as i64),
                Err(error) => {
                    self.close_as_malformed(slot, error);
                    return Progress::Ended;
                }
            }
            if under_way.checked.bytes < filters.len() {
                return Progress::NextTurn;
            }
            if !self.codes_fit(slot, under_way.checked.filters) {
                return Progress::Ended;
            }
        }
        if under_way.done < filters.len() {
            let asked;
            let verdict = match verdict {
                Some(verdict) => verdict,
                None if under_way.unsubscribe || !self.access.asks_subscribe() => &Verdict::Allow,
                None => match self.ask_subscribe(slot, &filters[under_way.done..]) {
                    Some(verdict) => {
                        asked = verdict;
                        &asked
                    }
                    None => return Progress::Asked,
                },
            };
            let mut room = Room::Taken;
            if under_way.unsubscribe {
                self.unsubscribe_part(slot, under_way, filters);
            } else {
                room = self.subscribe_part(slot, under_way, filters, verdict);
            }
            self.meter(self.connections[slot].session);
            self.spread_interest();
            if room == Room::Asked {
                self.access.tenancy().wait(self.connections.key(slot));
                return Progress::Asked;
            }
            if under_way.done < filters.len() {
                return Progress::NextTurn;
            }
        }
        // [MQTT-3.8.4-1] [MQTT-3.8.4-2] [MQTT5-3.8.4-1] [MQTT5-3.8.4-2] and for UNSUBSCRIBE, even if no subscription ended,
        // [MQTT-3.10.4-4] [MQTT-3.10.4-5] [MQTT5-3.10.4-4] [MQTT5-3.10.4-5]
        let awaits_first_pages = self.awaits_first_pages(slot, under_way, filters);
        let key = self.acknowledge_subscription(slot, under_way, awaits_first_pages);
        if !under_way.unsubscribe {
            self.handle_subscribed(slot, under_way.has_new_routes);
        }
        Progress::Acknowledged {
            key,
            awaits_first_pages,
        }
    }

    /// Whether SUBACK waits until other shards have sent their first pages of retained messages.
    fn awaits_first_pages(
        &self,
        slot: ConnectionSlot,
        under_way: &Subscribing,
        filters: &[u8],
    ) -> bool {
        let connection = &self.connections[slot];
        under_way.retained.len() <= LOOK_FIRST_MAX
            && !connection.paging
            && decode_wanted(&under_way.retained, filters, connection.version)
                .filter_map(|(filter, _)| self.qualify_filter(connection.session, filter))
                .any(|filter| self.is_retained_elsewhere(TopicFilter::trusted(&filter)))
    }

    /// Asks the auth provider about the next part.
    fn ask_subscribe(&mut self, slot: ConnectionSlot, rest: &[u8]) -> Option<Verdict> {
        let connection = &self.connections[slot];
        let rest = SubscribeFilters::trusted(rest, connection.version);
        let wanted = part(rest.iter(), |(filter, _)| filter).map(|(filter, options)| {
            let rewritten = self.rewrite_filter(connection.session, filter);
            let filter = TopicFilter::trusted(rewritten.as_deref().unwrap_or(filter));
            (filter.filter().into(), options.qos)
        });
        let question = self.question(slot, Action::Subscribe(wanted.collect()));
        self.access.ask(question)
    }

    /// Subscribes to the next part of the filters, whose syntax is checked already. Returns [`Room::Asked`] if it stops at a
    /// filter that has to wait for its tenant's quota.
    fn subscribe_part(
        &mut self,
        slot: ConnectionSlot,
        under_way: &mut Subscribing,
        filters: &[u8],
        verdict: &Verdict,
    ) -> Room {
        let connection = &self.connections[slot];
        let (session, version) = (connection.session, connection.version);
        let (mut asked, mut room) = (0, Room::Taken);
        let mut granted = Vec::new();
        let rest = SubscribeFilters::trusted(&filters[under_way.done..], version);
        // [MQTT-3.8.4-4] [MQTT5-3.8.4-5] one after the other; [MQTT-3.8.4-5] [MQTT-3.9.3-1] [MQTT5-3.8.4-6]
        // [MQTT5-3.9.3-1] a code per filter, in order
        for (filter, options) in part(rest.iter(), |(filter, _)| filter) {
            self.budget.spend(filter_work(filter));
            let qualified = self.qualify_filter(session, filter);
            let denied = match verdict {
                Verdict::Deny(reason) | Verdict::Refuse { reason, .. } => Some(*reason),
                Verdict::Filters(reasons) => {
                    asked += 1;
                    reasons
                        .get(asked - 1)
                        .copied()
                        .unwrap_or(Some(ReasonCode::NOT_AUTHORIZED))
                }
                _ => None,
            };
            let mut checked = match (denied, qualified.as_deref().map(TopicFilter::trusted)) {
                (Some(reason), _) => Err(reason),
                (None, None) => Err(ReasonCode::TOPIC_FILTER_INVALID),
                (None, Some(parsed)) if !self.rules_allow_subscription(session, parsed) => {
                    Err(ReasonCode::NOT_AUTHORIZED)
                }
                (None, Some(parsed)) => self
                    .hooks_allow_subscription(session, parsed)
                    .and_then(|()| self.check_filter(slot, TopicFilter::trusted(filter), parsed)),
            };
            if let Ok(parsed) = checked {
                let left = under_way.checked.filters - under_way.codes.len();
                room = self.reserve_subscription(session, parsed, left, &mut under_way.rounds);
                match room {
                    Room::Taken => {}
                    Room::Asked => break,
                    Room::Full => checked = Err(ReasonCode::QUOTA_EXCEEDED),
                }
            }
            let (at, written) = (under_way.done, filter);
            under_way.done += FILTER_LENGTH_BYTES + filter.len() + OPTIONS_BYTES;
            let filter = match checked {
                Ok(filter) => filter,
                Err(reason) => {
                    // the rules have judged the broker's layout
                    let rewritten = self.rewrite_filter(session, filter);
                    let filter = rewritten.as_deref().unwrap_or(filter);
                    let kind = ProblemKind::SubscriptionRefused(reason);
                    self.count_problem(session, kind, 1, filter);
                    // a limit has been logged already
                    if reason != ReasonCode::QUOTA_EXCEEDED {
                        self.subscription_refused(session, filter, reason);
                    }
                    // [MQTT5-3.8.4-7] [MQTT5-3.9.3-2] [MQTT-3.8.4-5]; for 3.1.1 the encoder turns the reason into 0x80. 3.1
                    // has no failure code, so its client is answered as if the filter were granted (section 3.8 of 3.1)
                    under_way.codes.push(if version == Version::V31 {
                        options.qos.bits()
                    } else {
                        self.obscured_reason(reason).0
                    });
                    continue;
                }
            };
            let qos = self.add_subscription(slot, under_way, at, filter, options);
            let is_rewritten = self.rewrite_filter(session, written).is_some();
            self.mark_rewritten(session, filter, is_rewritten);
            if !self.observers.is_empty() {
                granted.push(self.as_written(session, filter.full()).into());
                self.report_subscription(session, filter, true);
            }
            // [MQTT-3.8.4-5] [MQTT5-3.8.4-7]
            under_way.codes.push(qos.bits());
        }
        self.report_subscribed(session, under_way.packet_id, &granted);
        room
    }

    /// Subscribes to a filter that has passed all checks, and stands at the offset `at` of its packet. Returns the granted QoS.
    fn add_subscription(
        &mut self,
        slot: ConnectionSlot,
        under_way: &mut Subscribing,
        at: usize,
        filter: TopicFilter<'_>,
        options: SubscribeOptions,
    ) -> QoS {
        let connection = &self.connections[slot];
        let session = connection.session;
        let bridge = connection.privileges.subscribes_as_bridge();
        let qos_max =
            (self.capabilities_of(slot).maximum_qos).min(self.qos_max_in_group(session, filter));
        let sub = Subscription {
            // [MQTT5-3.2.2-10]
            qos: options.qos.min(qos_max),
            no_local: options.no_local || (bridge && !filter.is_shared()),
            // a bridge needs the RETAIN flag in order to retain the message at its other end
            retain_as_published: options.retain_as_published || bridge,
            id: under_way.subscription_id.and_then(NonZeroU32::new),
        };
        let is_new = self.router.subscribe(session, filter, sub);
        if filter.is_shared() {
            // the options may be new although the routes are the same
            self.groups.handle_changed(filter.full());
        }
        under_way.has_new_routes |= !self.is_announced_ahead(slot, filter, sub.qos);
        self.trace_allowed(session, "subscribed", Judged::Subscribe, filter.full());
        let wants_retained = match options.retain_handling {
            // [MQTT-3.3.1-6] [MQTT-3.8.4-3] [MQTT5-3.3.1-9] [MQTT5-3.8.4-4]
            RetainHandling::Send => true,
            // [MQTT5-3.3.1-10]
            RetainHandling::SendIfNew => is_new,
            // [MQTT5-3.3.1-11]
            RetainHandling::DontSend => false,
        };
        // section 4.8.2: a shared subscription gets no retained messages
        let wants_retained = wants_retained && !filter.is_shared();
        let is_noted = self.record_subscription(session, filter, sub, wants_retained);
        if wants_retained {
            under_way.retained.push(Wanted {
                at: at as u32,
                sub,
                is_noted,
            });
        }
        sub.qos
    }

    /// Unsubscribes from the next part of the filters, whose syntax is checked already.
    fn unsubscribe_part(
        &mut self,
        slot: ConnectionSlot,
        under_way: &mut Subscribing,
        filters: &[u8],
    ) {
        let session = self.connections[slot].session;
        let mut named = Vec::new();
        let rest = UnsubscribeFilters::trusted(&filters[under_way.done..]);
        // [MQTT5-3.11.3-1] a code per filter, in order; [MQTT-3.10.4-6] [MQTT5-3.10.4-6] one after the other
        for filter in part(rest.iter(), |filter| filter) {
            self.budget.spend(filter_work(filter));
            under_way.done += FILTER_LENGTH_BYTES + filter.len();
            if !self.observers.is_empty() {
                named.push(filter.into());
            }
            let mut existed = false;
            for form in self.forms_of_filter(session, filter) {
                let filter = TopicFilter::trusted(&form);
                if !self.observers.is_empty() {
                    self.report_subscription(session, filter, false);
                }
                // [MQTT-3.10.4-1] [MQTT-3.10.4-2] [MQTT5-3.10.4-1] [MQTT5-3.10.4-2]; what the session has begun to send is
                // not touched [MQTT-3.10.4-3] [MQTT5-3.10.4-3]
                existed |= self.end_subscription(session, filter);
                if !filter.is_shared() {
                    self.stop_retained(slot, filter.filter());
                }
            }
            // [MQTT5-3.11.3-2]
            let code = if existed {
                ReasonCode::SUCCESS
            } else {
                ReasonCode::NO_SUBSCRIPTION_EXISTED
            };
            under_way.codes.push(code.0);
        }
        self.report_unsubscribed(session, under_way.packet_id, &named);
    }

    /// Ends a subscription, in the store too. Returns whether it existed.
    pub(crate) fn end_subscription(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
    ) -> bool {
        let existed = self.router.unsubscribe(session, filter);
        self.mark_rewritten(session, filter, false);
        let (topics, state) = (self.router.topics(), &mut self.sessions[session].session);
        state.prune_windows(|group| {
            topics.is_subscribed(session.key(), TopicFilter::trusted(group))
        });
        if existed && state.is_durable() {
            self.persistence.push(Op::Unsubscribed {
                client_id: state.client_id().into(),
                filter: filter.full().into(),
            });
        }
        existed
    }

    /// Whether an acknowledgement with so many codes fits the client's Maximum Packet Size. If not, closes the connection.
    fn codes_fit(&mut self, slot: ConnectionSlot, codes: usize) -> bool {
        let session = self.connections[slot].session;
        let bytes_max = self.sessions[session].session.packet_bytes_max();
        // packet id, property length, a code per filter
        let remaining = 2 + 1 + codes;
        let header = match remaining {
            0..0x80 => 2,
            0x80..0x4000 => 3,
            0x4000..0x20_0000 => 4,
            _ => 5,
        };
        let fits = header + remaining <= bytes_max as usize;
        // [MQTT5-3.1.2-24]
        if !fits {
            let what = "more filters than codes fit its Maximum Packet Size";
            self.violation(slot, ReasonCode::PACKET_TOO_LARGE, what);
        }
        fits
    }

    /// Why the settings rule out a filter, as its client writes it.
    pub(crate) fn unsupported_filter(
        &self,
        capabilities: &Capabilities,
        written: TopicFilter<'_>,
    ) -> Option<ReasonCode> {
        if written.is_shared() && !capabilities.shared {
            return Some(ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        // [MQTT-3.8.3-2]
        if written.has_wildcard() && !capabilities.wildcards {
            return Some(ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        let levels_max = self.config.mqtt.limits.topic_levels_max;
        let is_too_deep = levels_max > 0
            && written.filter().len() >= levels_max
            && written.level_count() > levels_max;
        is_too_deep.then_some(ReasonCode::TOPIC_FILTER_INVALID)
    }

    fn check_filter<'a>(
        &mut self,
        slot: ConnectionSlot,
        written: TopicFilter<'_>,
        filter: TopicFilter<'a>,
    ) -> Result<TopicFilter<'a>, ReasonCode> {
        if !self.connections[slot].privileges.is_limited() {
            return Ok(filter);
        }
        if let Some(reason) = self.unsupported_filter(self.capabilities_of(slot), written) {
            if reason == ReasonCode::TOPIC_FILTER_INVALID {
                self.limited_client(Limited::TopicLevels, slot);
            }
            return Err(reason);
        }
        let session = self.connections[slot].session;
        let (client, state) = (session.key(), &self.sessions[session].session);
        // while this node is cut off from the cluster (no lease), its route changes pile up in the stream to the cluster
        // thread
        let routes = self.config.routes_stream();
        let piles_up = routes.is_some_and(|tables| self.outbound[tables].is_full())
            && !self.fence.is_current();
        if piles_up || state.is_durable() && self.persistence.is_stalled() {
            self.subscription_refused(session, filter.full(), ReasonCode::QUOTA_EXCEEDED);
            return Err(ReasonCode::QUOTA_EXCEEDED);
        }
        // client id and filter together would exceed the store's key length
        if state.is_durable() && state.client_id().len() + filter.full().len() > NAMES_BYTES_MAX {
            return Err(ReasonCode::TOPIC_FILTER_INVALID);
        }
        let subscriptions_max = self.config.mqtt.limits.subscriptions_max;
        if subscriptions_max > 0
            && self.router.topics().subscription_count(client) >= subscriptions_max
            && !self.router.topics().is_subscribed(client, filter)
        {
            self.limited_client(Limited::Subscriptions, slot);
            return Err(ReasonCode::QUOTA_EXCEEDED);
        }
        if let Err(limit) = self.memory_for_subscription(client, filter) {
            self.limited_client(limit, slot);
            return Err(ReasonCode::QUOTA_EXCEEDED);
        }
        Ok(filter)
    }

    /// Stores a subscription of a stored session. Returns true if the stored subscription notes that retained messages are
    /// still due.
    pub(crate) fn record_subscription(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
        sub: Subscription,
        wants_retained: bool,
    ) -> bool {
        let state = &self.sessions[session].session;
        if !state.is_durable() {
            return false;
        }
        let is_due = wants_retained && self.may_be_retained(filter);
        self.persistence.push(Op::Subscribed {
            client_id: state.client_id().into(),
            filter: filter.full().into(),
            options: SubscribeOptions {
                qos: sub.qos,
                no_local: sub.no_local,
                retain_as_published: sub.retain_as_published,
                retain_handling: if is_due {
                    RetainHandling::Send
                } else {
                    RetainHandling::DontSend
                },
            },
            subscription_id: sub.id.map_or(0, NonZeroU32::get),
        });
        is_due
    }

    /// Sends SUBACK or UNSUBACK once the other shards and the cluster's routes have the change, and a stored session's
    /// change is durable. Without a lease, a clean session does not wait for the routes. With `awaits_first_pages`, SUBACK
    /// also waits for the first retained pages.
    fn acknowledge_subscription(
        &mut self,
        slot: ConnectionSlot,
        under_way: &Subscribing,
        awaits_first_pages: bool,
    ) -> Option<AckKey> {
        let session = self.connections[slot].session;
        let state = &self.sessions[session];
        // the change may be in the store's open batch, or in an earlier one that is not durable yet
        let stored = state.session.is_durable() && self.persistence.lags();
        let is_persistent = state.session.is_persistent();
        let mut interest = self.outbound.unconfirmed_interest();
        if let Some(tables) = self.config.routes_stream()
            && let Some(at) = interest.iter().position(|(stream, _)| *stream == tables.0)
            && !is_persistent
            && !self.fence.is_current()
        {
            interest.remove(at);
            self.limited_client(Limited::LeaseSubscribe, slot);
        }
        let answers = interest.len() as u16 + u16::from(stored) + u16::from(awaits_first_pages);
        let out = self.connections.output(slot);
        let state = &mut self.sessions[session];
        let key = state.session.acknowledge_subscription(
            under_way.packet_id,
            under_way.unsubscribe,
            &under_way.codes,
            answers,
            out,
        )?;
        let waiter = self.sessions.waiter(session, key);
        self.await_interest(&interest, waiter);
        if stored {
            self.persistence.wait(waiter);
        }
        Some(key)
    }
}
