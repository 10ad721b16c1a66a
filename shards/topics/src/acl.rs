// SPDX-License-Identifier: Apache-2.0
//! Access control lists: which topics a client may publish to, subscribe to and receive.
//!
//! * An [`Acl`] holds no client's name. `%u` and `%c` are compared when a topic is judged, so clients with the same rules share
//!   one value, and a name can never act as a wildcard. The exception is [`Rules::for_names`], which builds rules for one
//!   client.
//! * Rules apply to topics and names as the client writes them, also if they are given in their qualified form. Only a rule
//!   that begins with `$tenants/` lets a client without a tenant use a tenant's topics.
//! * A topic that begins with `$` must be allowed twice: by all rules, and without the grants that begin with a wildcard. So
//!   such a rule grants nothing there, and still refuses what it would refuse elsewhere.
//! * Judging takes no lock, and allocates only for such a client.

mod index;
mod rule;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corqtt_codec::namespace::{self, ALL_TENANTS, SHARE_PREFIX};

pub use rule::{Matching, Names, Permission, Rule};
use rules::Grants;
pub use rules::Rules;

/// What a client does with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The client receives a message.
    Read,
    /// The client publishes a message.
    Write,
}

/// The rules of one client: the entries of the black and white list that apply to it, then those of its auth source.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acl {
    list: Box<[Arc<Rules>]>,
    source: Arc<Rules>,
    /// The rules of each role, and those of `source` without its common grants. Each is judged on its own, like `source`, and
    /// can only allow more.
    alternatives: Box<[Arc<Rules>]>,
    /// False if the client has chosen its user name freely.
    trusts_username: bool,
}

/// The outcome for one topic or filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision<'a> {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The rule that decided; `None`: no matching rule applies to the action.
    pub rule: Option<&'a Rule>,
    /// The deciding rule is from the black and white list, not from the auth source.
    pub by_list: bool,
}

impl Acl {
    /// The first entry of `list` with a matching rule decides, then `source`; without a match the client is refused.
    #[must_use]
    pub fn new(list: Vec<Arc<Rules>>, source: Arc<Rules>) -> Self {
        Self {
            list: list.into(),
            alternatives: source.own().into_iter().collect(),
            source,
            trusts_username: true,
        }
    }

    /// Also allows whatever one of `roles` would allow in place of the source's rules.
    #[must_use]
    pub fn with_roles(self, roles: Vec<Arc<Rules>>) -> Self {
        let alternatives = roles.into_iter().chain(self.alternatives).collect();
        Self {
            alternatives,
            ..self
        }
    }

    /// Judges the client as one without a user name, to which `%u` grants nothing.
    #[must_use]
    pub fn without_username(self) -> Self {
        Self {
            trusts_username: false,
            ..self
        }
    }

    /// Those of a client's names that its rules may use.
    #[inline]
    const fn trusted<'a>(&self, names: Names<'a>) -> Names<'a> {
        match self.trusts_username {
            true => names,
            false => names.without_username(),
        }
    }

    /// The entries of the black and white list that apply to the client.
    #[must_use]
    pub const fn list(&self) -> &[Arc<Rules>] {
        &self.list
    }

    /// The rules that the auth source has for the client.
    #[must_use]
    pub const fn source(&self) -> &Arc<Rules> {
        &self.source
    }

    /// The total number of rules. Judging a subscription may look at each rule.
    #[must_use]
    pub fn rule_count(&self) -> usize {
        self.layers().map(|rules| rules.rules().len()).sum()
    }

    /// Whether a rule gives access to the topics of some tenant.
    #[must_use]
    pub fn grants_tenants(&self) -> bool {
        self.layers().any(Rules::grants_tenants)
    }

    /// Judges a topic name.
    #[must_use]
    pub fn judge(&self, action: Action, topic: &str, names: Names<'_>) -> Decision<'_> {
        let names = self.trusted(names);
        self.judge_each(|layers| {
            as_written(topic, names, |topic, names, grants| {
                layers.judge(action, topic, names, grants)
            })
        })
    }

    /// Judges a topic filter by the rule that covers all of it. With [`Matching::Mosquitto`], a rule of the source that lets the
    /// client read a part of the filter can grant it too. `$share/GROUP/FILTER` is judged as FILTER, unless a rule that begins
    /// with `$share/` keeps the client out of that group.
    #[must_use]
    pub fn judge_subscription(&self, full: &str, names: Names<'_>) -> Decision<'_> {
        let names = self.trusted(names);
        let shared = full.strip_prefix(SHARE_PREFIX);
        let shared = shared.and_then(|rest| rest.split_once('/'));
        if let Some(refusal) = shared.and_then(|_| self.refusal_to_join(full, names)) {
            return refusal;
        }
        let filter = shared.map_or(full, |(_, filter)| filter);
        self.judge_each(|layers| {
            as_written(filter, names, |filter, names, grants| {
                layers.judge_filter(filter, names, grants)
            })
        })
    }

    fn refusal_to_join(&self, group: &str, names: Names<'_>) -> Option<Decision<'_>> {
        let (own, names) = unqualified(names);
        let group = namespace::written(own, group);
        let decision = self.judge_each(|layers| {
            layers.first_match(Action::Read, |rules| rules.decide_group(&group, names))
        });
        (!decision.allowed && decision.rule.is_some()).then_some(decision)
    }

    /// The decision of the list, or else the first that allows among those of the source and of the alternatives.
    #[inline]
    fn judge_each<'a>(&'a self, judge: impl Fn(Layers<'a>) -> Decision<'a>) -> Decision<'a> {
        let (list, source) = (&*self.list, &*self.source);
        let mut decision = judge(Layers { list, source });
        for source in &self.alternatives {
            if decision.allowed || decision.by_list {
                break;
            }
            let other = judge(Layers { list: &[], source });
            if other.allowed || decision.rule.is_none() {
                decision = other;
            }
        }
        decision
    }

    /// True only if the client may read every topic that `filter` matches, so that its deliveries need not be judged.
    #[must_use]
    pub fn reads_all_of(&self, filter: &str, names: Names<'_>) -> bool {
        let (own, names) = unqualified(self.trusted(names));
        let filter = match namespace::split_topic(filter) {
            (tenant, written) if tenant == own && namespace::without_marker(written).is_none() => {
                written
            }
            _ => return false,
        };
        let grants = match filter.starts_with('$') {
            true => Grants::OfDollarTopics,
            false => Grants::All,
        };
        // `None`: these rules do not cover the filter, and forbid no part of it
        let reads_all = |rules: &Arc<Rules>| {
            let covering = rules.decide(Action::Read, filter, names, Grants::All);
            match rules.exception(false, filter, covering, names) {
                Some(_) => Some(false),
                None => covering.map(|rule| {
                    rule.permission().allows(Action::Read)
                        && rules.counts(rule, Action::Read, grants)
                }),
            }
        };
        let by_list = self.list.iter().find_map(reads_all);
        by_list.unwrap_or_else(|| self.granting().any(|rules| reads_all(rules) == Some(true)))
    }

    /// The rules of the source, and the alternatives.
    fn granting(&self) -> impl Iterator<Item = &Arc<Rules>> {
        [&self.source].into_iter().chain(&self.alternatives)
    }

    fn layers(&self) -> impl Iterator<Item = &Rules> {
        self.list
            .iter()
            .chain(self.granting())
            .map(|rules| &**rules)
    }
}

/// Sets of rules, of which the first with a matching rule decides. They judge topics and names as the client writes them.
#[derive(Clone, Copy)]
struct Layers<'a> {
    list: &'a [Arc<Rules>],
    source: &'a Rules,
}

impl<'a> Layers<'a> {
    fn judge(self, action: Action, topic: &str, names: Names<'_>, grants: Grants) -> Decision<'a> {
        self.first_match(action, |rules| rules.decide(action, topic, names, grants))
    }

    #[inline]
    fn first_match(
        self,
        action: Action,
        decide: impl Fn(&'a Rules) -> Option<&'a Rule>,
    ) -> Decision<'a> {
        let list = self.list.iter().map(|rules| &**rules);
        let mut layers = list.chain([self.source]).enumerate();
        let found = layers.find_map(|(at, rules)| Some((at, decide(rules)?)));
        Decision {
            allowed: found.is_some_and(|(_, rule)| rule.permission().allows(action)),
            rule: found.map(|(_, rule)| rule),
            by_list: found.is_some_and(|(at, _)| at < self.list.len()),
        }
    }

    fn judge_filter(self, filter: &str, names: Names<'_>, grants: Grants) -> Decision<'a> {
        let decision = self.judge(Action::Read, filter, names, grants);
        if decision.allowed || decision.by_list || self.source.matching() != Matching::Mosquitto {
            return decision;
        }
        let grant = self.source.exception(true, filter, decision.rule, names);
        Decision {
            allowed: grant.is_some(),
            rule: grant.or(decision.rule),
            by_list: false,
        }
    }
}

/// The client's namespace, and its names as it writes them.
#[inline]
fn unqualified(names: Names<'_>) -> (Option<&str>, Names<'_>) {
    let (own, client_id) = namespace::split_id(names.client_id);
    let username = namespace::split_user(Some(names.username))
        .1
        .unwrap_or_default();
    (
        own,
        Names {
            client_id,
            username,
        },
    )
}

#[inline]
fn as_written<'a>(
    subject: &str,
    names: Names<'_>,
    judge: impl Fn(&str, Names<'_>, Grants) -> Decision<'a>,
) -> Decision<'a> {
    let (own, names) = unqualified(names);
    // a qualified subject begins with `$` too
    if !subject.starts_with('$') {
        return judge(subject, names, Grants::All);
    }
    let written = namespace::written(own, subject);
    let mut decision = judge(&written, names, Grants::All);
    let is_permitted = match own {
        _ if namespace::without_marker(subject).is_none() => true,
        Some(_) => namespace::split_topic(subject).0 == own,
        None => decision
            .rule
            .is_some_and(|rule| rule.filter().starts_with(ALL_TENANTS)),
    };
    if decision.allowed && !is_permitted {
        (decision.allowed, decision.rule) = (false, None);
    }
    let is_named = |rule: &Rule| rule.filter().starts_with('$');
    if decision.allowed && written.starts_with('$') && !decision.rule.is_some_and(is_named) {
        return judge(&written, names, Grants::OfDollarTopics);
    }
    decision
}
