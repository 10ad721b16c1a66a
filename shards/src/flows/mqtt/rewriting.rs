// SPDX-License-Identifier: Apache-2.0
//! Rewrites the topics and filters of a listener's clients into the broker's layout, before anything else sees them.

use std::borrow::Cow;
use std::sync::Arc;

use corqtt_codec::{Connect, PublishProperties, ReasonCode, Rewrites, TopicFilter};
use corqtt_session::Will;
use corqtt_topics::Subscription;

use crate::flows::mqtt::connect::will_of;
use crate::flows::mqtt::marks::Mark;
use crate::mqtt::filters::filter_work;
use crate::mqtt::problems::ProblemKind;
use crate::observe::probe::Rewriting;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The most subscriptions of a client that are looked at for an operator.
const REPORTED_MAX: usize = 100;

/// Rewrites a Response Topic, at which others answer in the broker's layout.
#[inline(never)]
pub(crate) fn rewrite_response_topic(rewrites: &Rewrites, properties: &mut Cow<'_, [u8]>) {
    let block = PublishProperties::from_forwarded(properties);
    let written = block.response_topic();
    if let Some(topic) = written.and_then(|topic| rewrites.topic_for_broker(topic.as_str())) {
        *properties = block.with_response_topic(&topic).into();
    }
}

impl Shard {
    fn rewrites_of(&self, slot: ConnectionSlot) -> Option<&Arc<Rewrites>> {
        let listener = usize::from(self.connections[slot].listener);
        self.config.listeners.get(listener)?.rewrites.as_ref()
    }

    /// Gives a session the pairs of its new connection's listener, if it has a connection.
    pub(crate) fn begin_rewriting(&mut self, session: SessionSlot) {
        let slot = self.sessions[session].connection;
        if slot != ConnectionSlot::NONE {
            let rewrites = self.rewrites_of(slot).cloned();
            self.sessions[session].session.set_rewrites(rewrites);
        }
    }

    /// The topic of a CONNECT's will, in the broker's layout.
    pub(crate) fn will_topic<'a>(
        &self,
        slot: ConnectionSlot,
        connect: &Connect<'a>,
    ) -> Option<Cow<'a, str>> {
        let written = will_of(connect)?.topic.as_str();
        let rewritten = self
            .rewrites_of(slot)
            .and_then(|rewrites| rewrites.topic_for_broker(written));
        Some(rewritten.map_or(Cow::Borrowed(written), Cow::Owned))
    }

    pub(crate) fn rewrite_will(&self, session: SessionSlot, Will { message, .. }: &mut Will) {
        let Some(rewrites) = self.sessions[session].session.rewrites() else {
            return;
        };
        if let Some(topic) = rewrites.topic_for_broker(&message.topic) {
            message.topic = topic.into();
        }
        let mut properties = Cow::Borrowed(&*message.properties);
        rewrite_response_topic(rewrites, &mut properties);
        message.properties = properties.into();
    }

    /// A client's filter in the broker's layout; `None` if it stays as it is.
    #[inline]
    pub(crate) fn rewrite_filter(&self, session: SessionSlot, written: &str) -> Option<String> {
        let rewrites = self.sessions[session].session.rewrites()?;
        rewrites.filter_for_broker(written)
    }

    /// Gives a resumed session the subscriptions that its client would get by subscribing again through its present listener.
    /// The former ones stay, so the session also works if the pair is removed again, or on its former listener.
    /// Returns whether the store has a new one to commit.
    pub(crate) fn rewrite_subscriptions(&mut self, session: SessionSlot) -> bool {
        let state = &self.sessions[session].session;
        if state.rewrites().is_none() {
            return false;
        }
        let (topics, mut missing, mut work) = (self.router.topics(), Vec::new(), 0);
        for (filter, sub) in topics.subscriptions(session.key()) {
            work += filter_work(filter);
            let written = self.as_written(session, filter);
            if !state.is_rewritten(&written)
                && let Some(filter) = self.qualify_rewritten(session, &written)
                && Mark::Rewritten(&filter).filter(state.client_id()).is_some()
                && !topics.is_subscribed(session.key(), TopicFilter::trusted(&filter))
            {
                missing.push((filter, sub));
            }
        }
        self.budget.spend(work);
        let mut is_changed = false;
        for (filter, sub) in missing {
            is_changed |= self.subscribe_rewritten(session, TopicFilter::trusted(&filter), sub);
        }
        self.meter(session);
        self.spread_interest();
        is_changed && self.sessions[session].session.is_durable()
    }

    /// Returns false if the subscription is not allowed.
    fn subscribe_rewritten(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
        sub: Subscription,
    ) -> bool {
        // an auth provider that judges each SUBSCRIBE cannot be asked without one
        let allowed =
            match !self.access.asks_subscribe() && self.rules_allow_subscription(session, filter) {
                true => self.hooks_allow_subscription(session, filter),
                false => Err(ReasonCode::NOT_AUTHORIZED),
            };
        if let Err(reason) = allowed {
            self.count_problem(
                session,
                ProblemKind::SubscriptionRefused(reason),
                1,
                filter.full(),
            );
            self.subscription_refused(session, filter.full(), reason);
            return false;
        }
        self.router.subscribe(session, filter, sub);
        if filter.is_shared() {
            self.groups.handle_changed(filter.full());
        }
        self.record_subscription(session, filter, sub, false);
        self.mark_rewritten(session, filter, true);
        true
    }

    /// Notes, in the store too, whether the subscription to this qualified filter gets its messages in the client's layout.
    pub(crate) fn mark_rewritten(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
        is_rewritten: bool,
    ) {
        if !is_rewritten && !self.sessions[session].session.has_rewritten_filters() {
            return;
        }
        let filter = self.as_written(session, filter.full());
        let state = &mut self.sessions[session].session;
        if state.set_rewritten(&filter, is_rewritten) {
            self.store_mark(session, Mark::Rewritten(&filter), is_rewritten);
        }
    }

    /// For operators; `None` unless the client is connected to a listener that rewrites.
    pub(crate) fn rewriting_of(&self, session: SessionSlot) -> Option<Rewriting> {
        let state = &self.sessions[session].session;
        let rewrites = state.rewrites()?;
        let pairs = rewrites.pairs().iter();
        let mut report = Rewriting {
            pairs: Vec::from_iter(pairs.map(|pair| [pair.client(), pair.broker()].map(Into::into))),
            filters: Vec::new(),
            unrewritten: Vec::new(),
        };
        let subscriptions = self.router.topics().subscriptions(session.key());
        for (filter, _) in subscriptions.take(REPORTED_MAX) {
            let filter = self.as_written(session, filter).into_owned();
            let (parsed, mut pairs) = (TopicFilter::trusted(&filter), rewrites.pairs().iter());
            if state.is_rewritten(&filter) {
                let written = rewrites.filter_for_client(&filter);
                report.filters.extend(written.map(|own| [own, filter]));
            } else if pairs.any(|pair| pair.is_missed_by(parsed)) {
                report.unrewritten.push(filter);
            }
        }
        // a resumed session has both forms of a filter from before its pair
        let is_repeated = |filter: &String| report.filters.iter().any(|[own, _]| own == filter);
        report.unrewritten.retain(|filter| !is_repeated(filter));
        Some(report)
    }
}
