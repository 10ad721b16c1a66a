// SPDX-License-Identifier: Apache-2.0
//! Publishes, subscriptions and deliveries, judged by the rules of their session.

use std::fmt;

use corqtt_codec::{QoS, ReasonCode, TopicFilter};
use corqtt_session::{DropReason, Session};
use corqtt_topics::acl::{Acl, Action, Decision, Names};

use crate::access::table::{Judged, Reading, Rules};
use crate::config::Options;
use crate::mqtt::problems::ProblemKind;
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::sparkplug;

/// Checking this many ACL rules costs one unit of the turn's work budget.
const RULES_PER_WORK: usize = 4;
/// The most comparisons (subscriptions times rules) spent to prove that a session's new rules allow all its deliveries. A
/// session that needs more has each delivery judged. Its shared subscriptions are judged regardless of this limit.
const COMPARISONS_MAX: usize = 4096;

/// What decided an access check, for the log: a rule, or that the session's rules were not renewed by their deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ruling<'a> {
    Of(Decision<'a>),
    Lapsed,
}

impl<'a> Ruling<'a> {
    pub(crate) const fn allows(self) -> bool {
        matches!(self, Self::Of(decision) if decision.allowed)
    }

    /// The parts of a description for the API, such as `plant/# (deny)`.
    pub(crate) fn description_parts(self) -> [&'a str; 3] {
        match self {
            Self::Of(Decision {
                rule: Some(rule),
                by_list,
                ..
            }) => [
                rule.filter(),
                [" (deny)", " (read)", " (write)", " (read and write)"][rule.permission() as usize],
                if by_list {
                    " in the black and white list"
                } else {
                    ""
                },
            ],
            Self::Of(_) => ["no rule matches", "", ""],
            Self::Lapsed => [
                "the rules have lapsed, since the auth source is failing",
                "",
                "",
            ],
        }
    }
}

/// What decides about a topic, or about the valid filter of a subscription. `None`: there are no rules.
pub(crate) fn ruling<'a>(
    rules: &'a Rules,
    judged: Judged,
    subject: &str,
    names: Names<'_>,
    options: Options,
) -> Option<Ruling<'a>> {
    Some(Ruling::Of(match (rules, judged) {
        (Rules::Unknown | Rules::Unrestricted, _) => return None,
        (Rules::Lapsed(_), _) => return Some(Ruling::Lapsed),
        (Rules::Acl(acl), Judged::Publish | Judged::Will) => {
            acl.judge(Action::Write, subject, names)
        }
        (Rules::Acl(acl), Judged::Deliver) => judge_read(acl, subject, names, options),
        (Rules::Acl(acl), Judged::Subscribe) => acl.judge_subscription(subject, names),
    }))
}

impl fmt::Display for Ruling<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(decision) => match decision.rule {
                Some(rule) if decision.by_list => write!(f, "{rule} (black and white list)"),
                Some(rule) => rule.fmt(f),
                None => f.write_str("none matches"),
            },
            Self::Lapsed => f.write_str("none, since the auth source is failing"),
        }
    }
}

/// Judges whether a client may read a topic. The copy of a Sparkplug birth also needs the right to read the birth.
pub(crate) fn judge_read<'a>(
    acl: &'a Acl,
    topic: &str,
    names: Names<'_>,
    options: Options,
) -> Decision<'a> {
    let decision = acl.judge(Action::Read, topic, names);
    if decision.allowed
        && options.is_sparkplug_aware
        && let Some(original) = sparkplug::original_of(topic)
    {
        return acl.judge(Action::Read, &original, names);
    }
    decision
}

/// What `%c` and `%u` stand for in the rules of a session.
#[inline]
pub(crate) fn names_of(session: &Session) -> Names<'_> {
    Names {
        client_id: session.client_id(),
        username: session.username().unwrap_or_default(),
    }
}

impl Shard {
    #[inline]
    pub(crate) fn rules_allow_publish(&mut self, session: SessionSlot, topic: &str) -> bool {
        let names = || names_of(&self.sessions[session].session);
        self.access.may_publish(session, topic, names)
    }

    /// Judges a filter of a SUBSCRIBE, and notes whether its deliveries have to be judged too.
    pub(crate) fn rules_allow_subscription(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
    ) -> bool {
        let names = names_of(&self.sessions[session].session);
        let acl = match self.access.rules(session) {
            Rules::Unknown | Rules::Unrestricted => return true,
            Rules::Lapsed(_) => return self.access.count(Judged::Subscribe, false),
            Rules::Acl(acl) => acl,
        };
        self.budget
            .spend((acl.rule_count() / RULES_PER_WORK) as i64);
        let is_allowed = acl.judge_subscription(filter.full(), names).allowed;
        if is_allowed && !self.reads_all_of(acl, filter, names) {
            self.access.set_judges_deliveries(session, true);
        }
        self.access.count(Judged::Subscribe, is_allowed)
    }

    /// As [`Self::rules_allow_subscription`], ahead of the SUBSCRIBE: nothing is counted or recorded.
    pub(crate) fn rules_may_allow_subscription(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
    ) -> bool {
        let names = names_of(&self.sessions[session].session);
        match self.access.rules(session) {
            Rules::Unknown | Rules::Unrestricted => true,
            Rules::Lapsed(_) => false,
            Rules::Acl(acl) => {
                self.budget
                    .spend((acl.rule_count() / RULES_PER_WORK) as i64);
                acl.judge_subscription(filter.full(), names).allowed
            }
        }
    }

    /// Whether the deliveries of a subscription need no judgement.
    fn reads_all_of(&self, acl: &Acl, filter: TopicFilter<'_>, names: Names<'_>) -> bool {
        let filter = filter.filter();
        acl.reads_all_of(filter, names) && self.original_of_birth(filter).is_none()
    }

    /// Judges a delivery; one that is denied is counted as dropped.
    #[inline(never)]
    pub(crate) fn judge_delivery(
        &mut self,
        session: SessionSlot,
        topic: &str,
        qos: QoS,
    ) -> Reading {
        let names = names_of(&self.sessions[session].session);
        let is_allowed = match self.access.rules(session) {
            Rules::Unknown | Rules::Unrestricted => return Reading::Allowed,
            Rules::Lapsed(_) if qos > QoS::AtMostOnce => return Reading::Postponed,
            Rules::Lapsed(_) => false,
            Rules::Acl(acl) => judge_read(acl, topic, names, self.limits.options()).allowed,
        };
        if self.access.count(Judged::Deliver, is_allowed) {
            return Reading::Allowed;
        }
        self.count_client_drops(session, DropReason::NotAuthorized, 1, topic);
        Reading::Denied
    }

    /// Judges a session's subscriptions again, after its rules have changed. A forbidden non-shared subscription stays and
    /// gets nothing, so it works again if the rules change back. A forbidden shared one ends, or its share of the group's
    /// messages would be lost.
    pub(super) fn judge_subscriptions_anew(&mut self, session: SessionSlot) {
        let Rules::Acl(acl) = self.access.rules(session) else {
            return;
        };
        let client = session.key();
        let names = names_of(&self.sessions[session].session);
        let comparisons = self.router.topics().subscription_count(client) * acl.rule_count().max(1);
        let filters = || {
            let subscriptions = self.router.topics().subscriptions(client);
            subscriptions.map(|(filter, _)| TopicFilter::trusted(filter))
        };
        let reads_all = comparisons <= COMPARISONS_MAX
            && filters().all(|filter| self.reads_all_of(acl, filter, names));
        let forbidden: Vec<Box<str>> = filters()
            .filter(|filter| filter.is_shared())
            .filter(|filter| !acl.judge_subscription(filter.full(), names).allowed)
            .map(|filter| filter.full().into())
            .collect();
        self.budget
            .spend((comparisons.min(COMPARISONS_MAX) / RULES_PER_WORK) as i64);
        self.access.set_judges_deliveries(session, !reads_all);
        let reason = ReasonCode::NOT_AUTHORIZED;
        for filter in &forbidden {
            self.access.count(Judged::Subscribe, false);
            self.subscription_refused(session, filter, reason);
            self.count_problem(session, ProblemKind::SubscriptionRefused(reason), 1, filter);
            self.end_subscription(session, TopicFilter::trusted(filter));
        }
        self.spread_interest();
    }

    /// What forbids a session to publish to a topic, or to subscribe to a filter; `None`: its rules do not.
    pub(crate) fn ruling(
        &self,
        session: SessionSlot,
        judged: Judged,
        subject: &str,
    ) -> Option<Ruling<'_>> {
        self.judge(session, judged, subject)
            .filter(|ruling| !ruling.allows())
    }

    /// What the session's rules say about `subject`; `None` if no rules apply.
    pub(crate) fn judge(
        &self,
        session: SessionSlot,
        judged: Judged,
        subject: &str,
    ) -> Option<Ruling<'_>> {
        let names = names_of(&self.sessions[session].session);
        let (rules, options) = (self.access.rules(session), self.limits.options());
        ruling(rules, judged, subject, names, options)
    }
}
