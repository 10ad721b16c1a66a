// SPDX-License-Identifier: Apache-2.0
//! Stores and other nodes learn a session's rewritten filters and retired packet ids from *marks*: further subscriptions that
//! never enter the router. A release that does not know a mark takes it as a filter that matches nothing.

use corqtt_codec::{PacketId, QoS, TopicFilter};
use corqtt_port::handover::Filter;
use corqtt_port::store::{NAMES_BYTES_MAX, Op};
use corqtt_topics::Subscription;

use crate::shard::Shard;
use crate::slot::SessionSlot;

/// What the filters of marks begin with; the digit is the format's version. No tenant can have these namespaces.
const REWRITTEN_PREFIX: &str = "$#/$rewritten/1/";
const RETIRED_PREFIX: &str = "$#/$retired/1/";
const SUBSCRIPTION: Subscription = Subscription::new(QoS::AtMostOnce);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Mark<'a> {
    /// The subscription to this filter gets its messages in the client's layout.
    Rewritten(&'a str),
    /// The client may hold this packet id for a QoS 2 job that has become a dead letter.
    Retired(PacketId),
}

impl<'a> Mark<'a> {
    pub(crate) fn of(filter: TopicFilter<'a>) -> Option<Self> {
        match filter.full().strip_prefix(RETIRED_PREFIX) {
            Some(digits) => PacketId::new(digits.parse().ok()?).map(Self::Retired),
            None => (filter.full().strip_prefix(REWRITTEN_PREFIX)).map(Self::Rewritten),
        }
    }

    /// `None`: it would not fit into a store's key.
    pub(crate) fn filter(self, client_id: &str) -> Option<String> {
        let filter = match self {
            Self::Rewritten(filter) => [REWRITTEN_PREFIX, filter].concat(),
            Self::Retired(id) => format!("{RETIRED_PREFIX}{}", id.value()),
        };
        (client_id.len() + filter.len() <= NAMES_BYTES_MAX).then_some(filter)
    }
}

impl Shard {
    /// Adds a mark to a stored session, or removes it.
    pub(crate) fn store_mark(&mut self, session: SessionSlot, mark: Mark<'_>, is_set: bool) {
        let state = &self.sessions[session].session;
        let Some(filter) = mark
            .filter(state.client_id())
            .filter(|_| state.is_durable())
        else {
            return;
        };
        if is_set {
            self.record_subscription(session, TopicFilter::trusted(&filter), SUBSCRIPTION, false);
        } else {
            self.persistence.push(Op::Unsubscribed {
                client_id: state.client_id().into(),
                filter: filter.into(),
            });
        }
    }

    /// Takes a stored or handed-over filter if it is a mark, and returns whether it is.
    pub(crate) fn restore_mark(&mut self, session: SessionSlot, filter: TopicFilter<'_>) -> bool {
        let state = &mut self.sessions[session].session;
        match Mark::of(filter) {
            Some(Mark::Rewritten(filter)) => _ = state.set_rewritten(filter, true),
            Some(Mark::Retired(id)) => _ = state.retire_packet_id(id),
            None => return false,
        }
        true
    }

    /// For a hand-over.
    pub(crate) fn marks(&self, session: SessionSlot) -> impl Iterator<Item = Filter> {
        let state = &self.sessions[session].session;
        let rewritten =
            (state.rewritten_filters()).map(|own| Mark::Rewritten(&own).filter(state.client_id()));
        let retired =
            (state.retired_packet_ids()).map(|id| Mark::Retired(id).filter(state.client_id()));
        rewritten.chain(retired).flatten().map(|filter| Filter {
            filter: filter.into(),
            subscription: SUBSCRIPTION,
            wants_retained: false,
        })
    }
}
