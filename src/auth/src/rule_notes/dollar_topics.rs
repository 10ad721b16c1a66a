// SPDX-License-Identifier: Apache-2.0
//! Names the grants with a leading wildcard whose clients lose topics that begin with `$`, which 0.7.0 gave them.
//!
//! A client's rules are judged together: the list's entries for it, its own rules, the common ones and those of its roles.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use corqtt_codec::namespace::{ALL_TENANTS, SHARE_PREFIX};
use corqtt_settings::{AuthWay, Settings};
use corqtt_topics::acl::{Action, Permission, Rule, Rules};

use super::DELAYED_PREFIX;
use crate::config::SourceFile;
use crate::file_rules::{WARNINGS_MAX, first_of};
use crate::list::{List, RulesEntry, Selector};
use crate::source::Users;

const LOSS: &str = "no longer grants topics that begin with $, and their queued messages would be lost; before you upgrade, add those in use";
const STATISTICS: &str = "$SYS/broker/#";
const PRESENCE_EVENTS: &str = "$SYS/brokers/+/clients/#";
const BIRTH_CERTIFICATES: &str = "$sparkplug/certificates/#";
const BRIDGE_STATES: &str = "$SYS/broker/connection/+/state";

/// By a wildcard's filter and the rules to add, the places where they must go.
type Findings = BTreeMap<(String, String), BTreeSet<String>>;

pub(super) struct DollarTopics<'a> {
    statistics: Rule,
    bridge_states: Rule,
    /// The topics of the features that are turned on. A rule for other `$` topics says nothing about them.
    features: Vec<Rule>,
    /// The entries of the list that may keep a later wildcard from deciding a `$` topic, by their index.
    entries: BTreeMap<usize, &'a RulesEntry>,
    is_clustered: bool,
}

impl<'a> DollarTopics<'a> {
    pub(super) fn new(settings: &Settings, list: &'a List) -> Self {
        let topics = |filter| Rule::new(filter, Permission::Read);
        let features = [
            (settings.events.has_topics).then_some(PRESENCE_EVENTS),
            (settings.mqtt.options.is_sparkplug_aware).then_some(BIRTH_CERTIFICATES),
        ];
        let matters = |(_, entry): &(usize, &RulesEntry)| {
            entry.is_final() || entry.rules().iter().any(names_dollar_topics)
        };
        Self {
            statistics: topics(STATISTICS),
            bridge_states: topics(BRIDGE_STATES),
            features: features.into_iter().flatten().map(topics).collect(),
            entries: list
                .rule_entries()
                .iter()
                .enumerate()
                .filter(matters)
                .collect(),
            is_clustered: settings.cluster.is_some(),
        }
    }

    /// For the rules of a server, a token or a hook at `place`.
    pub(super) fn of_unseen_rules(&self, place: &str) -> String {
        let widest = Rule::new("#", Permission::ReadWrite);
        let examples = self.missing_rules(&widest, &[]).unwrap_or_default();
        format!(
            "look through the rules from {place}, which this check cannot see: a rule that begins with # or + {LOSS} beside it{examples}"
        )
    }

    pub(super) fn of_list(&self, list: &List) -> Vec<String> {
        let mut findings = Findings::new();
        for (index, entry) in list.rule_entries().iter().enumerate() {
            let Some(rules) = entry.rules.as_deref() else {
                continue;
            };
            let earlier = self.entries.range(..index).map(|(_, entry)| *entry);
            let place = |_, _: &Rule| format!("line {} of the black and white list", entry.line);
            self.judge(&[rules], earlier, &entry.clients, place, &mut findings);
        }
        self.notes(findings)
    }

    /// `has_strangers`: a client may get the source's common rules without being one of its users.
    pub(super) fn of_source(&self, file: &SourceFile, has_strangers: bool) -> Vec<String> {
        let mut findings = Findings::new();
        let mut judge_alone = |rules: &Rules, clients: Selector, place: &str| {
            let (entries, place) = (self.entries.values().copied(), |_, _: &Rule| {
                place.to_owned()
            });
            self.judge(&[rules], entries, &clients, place, &mut findings);
        };
        if let Some(rules) = (file.anonymous_rules.as_deref()).filter(|_| file.allows_anonymous) {
            let username = (file.auth_mode != AuthWay::ClientId).then_some("");
            let clients = Selector::of_names(None, username);
            judge_alone(rules, clients, "the rules of anonymous clients");
        }
        let Some(users) = file.source.files() else {
            // a token may name any role alone
            for (name, role) in file.roles() {
                let place = format!("the role {name}");
                judge_alone(&role.rules, Selector::of_names(None, None), &place);
            }
            return self.notes(findings);
        };
        if has_strangers {
            let clients = Selector::of_names(None, None);
            judge_alone(&users.common, clients, "the top-level acl");
        }
        self.judge_users(users, file.acl_mode, &mut findings);
        self.notes(findings)
    }

    fn judge_users(&self, users: &Users, acl_mode: AuthWay, findings: &mut Findings) {
        let own: HashMap<_, _> = users.rules_by_user().collect();
        for name in users.names().filter(|name| !name.is_empty()) {
            let member = users.member(name);
            let membership = member.and_then(|member| member.membership.as_ref().ok());
            let of_roles = membership.into_iter().flat_map(|it| &it.rules);
            let mut sets = vec![own.get(name).copied().unwrap_or(&users.common)];
            sets.extend(of_roles.map(|rules| &**rules));
            let place = |index: usize, rule: &Rule| match member.zip(index.checked_sub(1)) {
                Some((member, role)) => format!("the role {}", member.roles[role]),
                None if users.common.rules().contains(rule) => "the top-level acl".to_owned(),
                None => format!("the user {name}"),
            };
            let clients = match acl_mode {
                AuthWay::ClientId => Selector::of_names(Some(name), None),
                AuthWay::Username | AuthWay::Anonymous => Selector::of_names(None, Some(name)),
            };
            let entries = self.entries.values().copied();
            self.judge(&sets, entries, &clients, place, findings);
        }
    }

    /// The `clients` may do what any of the `sets` allows, unless one of the `earlier` entries decides. `place` names where a
    /// rule of the set at an index is written.
    fn judge(
        &self,
        sets: &[&Rules],
        earlier: impl Iterator<Item = &'a RulesEntry>,
        clients: &Selector,
        place: impl Fn(usize, &Rule) -> String,
        findings: &mut Findings,
    ) {
        if sets.iter().all(|set| wildcard_grants(set).next().is_none()) {
            return;
        }
        let earlier = Vec::from_iter(earlier.filter(|entry| entry.clients.covers(clients)));
        if earlier.iter().any(|entry| entry.is_final()) {
            return;
        }
        for (index, set) in sets.iter().enumerate() {
            // a `deny` counts only within its set
            let grants = sets.iter().flat_map(|set| set.rules()).filter(is_grant);
            let listed = earlier.iter().flat_map(|entry| entry.rules());
            let all = listed.chain(set.rules()).chain(grants);
            let named = Vec::from_iter(all.filter(|rule| names_dollar_topics(rule)));
            for wildcard in wildcard_grants(set) {
                if let Some(examples) = self.missing_rules(wildcard, &named) {
                    let places = findings.entry((wildcard.filter().to_owned(), examples));
                    places.or_default().insert(place(index, wildcard));
                }
            }
        }
    }

    /// The end of a sentence, with the rules that give back the broker's topics which `wildcard` gave. `None`: the `named` rules
    /// already say which `$` topics its clients get.
    fn missing_rules(&self, wildcard: &Rule, named: &[&Rule]) -> Option<String> {
        // a `deny` for a part leaves the rest to the wildcard
        let is_named = |topics: &Rule| {
            named.iter().any(|rule| {
                rule.may_overlap(topics, false) && (is_grant(rule) || topics.is_inside(rule, false))
            })
        };
        let names_none = !named.iter().any(is_grant) && !is_named(&self.statistics);
        let gave = |action, topics: &Rule| {
            wildcard.permission().allows(action) && wildcard.may_overlap(topics, false)
        };
        let features = self.features.iter().filter(|topics| !is_named(topics));
        let lost = features.chain(names_none.then_some(&self.statistics));
        let below = wildcard.filter().strip_prefix('+').unwrap_or("/#");
        let mut examples = BTreeSet::new();
        for topics in lost.filter(|topics| gave(Action::Read, topics)) {
            let root = topics.filter().split('/').next().unwrap_or_default();
            examples.insert(format!("\"{root}{below}\": read"));
        }
        if names_none && gave(Action::Write, &self.bridge_states) {
            let access = match wildcard.permission() {
                Permission::ReadWrite => "readwrite",
                _ => "write",
            };
            examples.insert(format!(
                "{BRIDGE_STATES:?}: {access} for another broker's bridge"
            ));
        }
        match examples.is_empty() {
            true => names_none.then(String::new),
            false => Some(format!(
                ", such as {}",
                Vec::from_iter(examples).join(", and ")
            )),
        }
    }

    fn notes(&self, findings: Findings) -> Vec<String> {
        let nodes = if self.is_clustered {
            ", on every node"
        } else {
            ""
        };
        let note = |((filter, examples), places): ((String, String), BTreeSet<String>)| {
            let places = first_of(&Vec::from_iter(places));
            format!("for {places}, the rule {filter:?} {LOSS} there{nodes}{examples}")
        };
        findings.into_iter().take(WARNINGS_MAX).map(note).collect()
    }
}

const fn is_grant(rule: &&Rule) -> bool {
    !matches!(rule.permission(), Permission::Deny) && !rule.is_malformed()
}

fn wildcard_grants(rules: &Rules) -> impl Iterator<Item = &Rule> {
    let grants = rules.rules().iter().filter(is_grant);
    grants.filter(move |rule| rule.withholds_dollar_topics(rules.matching()))
}

/// The rules for groups, tenants and delayed messages are about topics that no wildcard has ever granted.
fn names_dollar_topics(rule: &Rule) -> bool {
    let (filter, others) = (rule.filter(), [SHARE_PREFIX, ALL_TENANTS, DELAYED_PREFIX]);
    filter.starts_with('$') && !others.iter().any(|prefix| filter.starts_with(prefix))
}
