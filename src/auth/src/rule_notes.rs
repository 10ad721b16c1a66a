// SPDX-License-Identifier: Apache-2.0
//! What `--check` says about rules that are valid, but may decide otherwise than their author expects.

mod dollar_topics;

use std::collections::HashSet;

use corqtt_settings::Settings;
use corqtt_topics::acl::{Matching, Permission, Rule, Rules};

use crate::config::{Config, SourceFile, SourceUsage};
use crate::file_rules::WARNINGS_MAX;
use crate::list::List;
use crate::source::{COMQTT_MATCHING, Users, further_gains};
use dollar_topics::DollarTopics;

const DELAYED_PREFIX: &str = "$delayed/";
const PREFIX_ADVICE: &str = "prefix-match is not written, so a rule also forbids below its topic what it does not allow: \"a/cmd\": read refuses a publish to a/cmd/ack in spite of \"a/#\": write; write prefix-match: false for plain topic filters, or true for comqtt's prefixes";

impl Config {
    /// Notes on the rules in the sources' files. `settings` are those that this was read from.
    #[must_use]
    pub fn notes(&self, settings: &Settings) -> Vec<String> {
        let (mut all, mut has_unchecked_ids) = (Vec::new(), false);
        let dollar_topics = DollarTopics::new(settings, &self.list);
        let sources = self.sources.iter().zip(&settings.sources.sources);
        for (index, ((_, file), (_, of_source))) in sources.enumerate() {
            if !file.judges_rules() {
                continue;
            }
            let Some(path) = &of_source.source_file else {
                all.extend(unseen_rules(file, &dollar_topics));
                continue;
            };
            let mut notes = overruled_grants(&file.rule_sets());
            notes.extend(delayed_rules(&file.rule_sets()));
            notes.extend(file.source.files().into_iter().flat_map(replaced_grants));
            notes.truncate(WARNINGS_MAX);
            notes.extend(file.source.files().into_iter().flat_map(further_gains));
            let usage = SourceUsage::new(settings, index);
            let has_strangers = self.list.has_white_entry() || usage.admits_strangers(file);
            notes.extend(dollar_topics.of_source(file, has_strangers));
            notes.extend(unseen_rules(file, &dollar_topics));
            if usage.has_unchecked_ids(file) {
                notes.extend(trusted_ids(&file.rule_sets_with_chosen_ids()));
                has_unchecked_ids = true;
            }
            // the rules of a server, of a token and of the list are not seen here
            if usage.has_logins_by_client_id(file) {
                notes.push("a login by client id proves no user name, so %u in a rule grants it nothing; use %c".to_owned());
            }
            all.extend(
                notes
                    .iter()
                    .map(|note| format!("{}: {note}", path.display())),
            );
        }
        let of_list = |(line, rules)| (format!("line {line} of the black and white list"), rules);
        let of_list = Vec::from_iter(self.list.rule_sets().map(of_list));
        all.extend(overruled_grants(&of_list));
        all.extend(delayed_rules(&of_list));
        if self.sources.iter().any(|(_, file)| file.judges_rules()) {
            all.extend(dollar_topics.of_list(&self.list));
        }
        all.extend(hidden_entries(&self.list));
        if has_unchecked_ids {
            all.extend(trusted_ids(&of_list));
        }
        all.extend(self.cluster_notes(settings));
        all.extend(changed_selectors(&self.list));
        all
    }
}

impl SourceFile {
    /// The sets of rules that stand in the source's files, each with whose it is. The common rules come first.
    pub(crate) fn rule_sets(&self) -> Vec<(String, &Rules)> {
        let mut sets = Vec::new();
        if let Some(users) = self.source.files() {
            let own = users.rules_by_user();
            sets.extend(own.map(|(name, rules)| (format!("the user {name}"), rules)));
        }
        sets.extend(
            self.roles()
                .map(|(name, role)| (format!("the role {name}"), &*role.rules)),
        );
        sets.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        if let Some(users) = self.source.files() {
            sets.insert(0, ("all users".to_owned(), &*users.common));
        }
        let anonymous = self.anonymous_rules.as_deref();
        sets.extend(anonymous.map(|rules| ("anonymous clients".to_owned(), rules)));
        sets
    }

    /// Those of the sets that may apply to a client whose roles leave it its client id.
    fn rule_sets_with_chosen_ids(&self) -> Vec<(String, &Rules)> {
        let mut exempt = HashSet::<String>::new();
        let imposing = self
            .roles()
            .filter(|(_, role)| role.options.username_as_client_id);
        exempt.extend(imposing.map(|(name, _)| format!("the role {name}")));
        if let Some(users) = self.source.files() {
            let (fixed, free): (Vec<_>, Vec<_>) =
                users.names().partition(|name| users.imposes_id(name));
            let roles_of = |names: &[&str]| -> HashSet<&String> {
                let members = names.iter().filter_map(|name| users.member(name));
                members.flat_map(|member| &member.roles).collect()
            };
            let (of_fixed, of_free) = (roles_of(&fixed), roles_of(&free));
            exempt.extend(
                of_fixed
                    .difference(&of_free)
                    .map(|name| format!("the role {name}")),
            );
            exempt.extend(fixed.iter().map(|name| format!("the user {name}")));
            exempt.extend((free.is_empty() && !fixed.is_empty()).then(|| "all users".to_owned()));
        }
        let mut sets = self.rule_sets();
        sets.retain(|(owner, _)| !exempt.contains(owner));
        sets
    }
}

/// Names each entry of the list that no client reaches.
fn hidden_entries(list: &List) -> Vec<String> {
    let entries = list.rule_entries();
    let notes = entries.iter().enumerate().filter_map(|(index, entry)| {
        let mut earlier = entries[..index].iter();
        let hiding = earlier.find(|it| it.clients.covers(&entry.clients) && it.is_final())?;
        Some(format!(
            "line {} of the black and white list has no effect, because line {} decides every topic for its clients; remove it, or move it above that line",
            entry.line, hiding.line
        ))
    });
    notes.take(WARNINGS_MAX).collect()
}

/// Names each value in the list that matches other clients than in 0.7.0.
fn changed_selectors(list: &List) -> impl Iterator<Item = String> {
    list.changed_selectors().map(|(line, change)| {
        let (key, value) = (change.key, &change.value);
        let advice = match &change.former {
            Some(former) => format!("meant {former:?}; write that if clients rely on it"),
            None => "matched no client; remove the entry unless it is to apply".to_owned(),
        };
        format!("in line {line} of the black and white list, {key} {value:?} now matches as written, while in 0.7.0 it {advice}")
    })
}

/// What may apply to the rules of a server, a token or a hook.
fn unseen_rules(file: &SourceFile, dollar_topics: &DollarTopics<'_>) -> Vec<String> {
    let (mut notes, matching) = (Vec::new(), file.source.matching());
    if matching.is_some_and(|matching| matching != Matching::LongestPrefix) {
        notes.push(dollar_topics.of_unseen_rules(&file.source.place()));
    }
    if matching == Some(COMQTT_MATCHING) {
        notes.push(PREFIX_ADVICE.to_owned());
    }
    notes
}

/// Names each grant that depends on `%c` alone.
fn trusted_ids(sets: &[(String, &Rules)]) -> Vec<String> {
    let is_trusting = |rule: &Rule| {
        rule.has_client_id() && !rule.has_username() && rule.permission() != Permission::Deny
    };
    let problem = "trusts a client id that nothing checks, so a client can take an absent one's id and topics; write %u, or set username-as-client-id for the listener or a role";
    name_rules(sets, is_trusting, problem)
}

fn delayed_rules(sets: &[(String, &Rules)]) -> Vec<String> {
    let is_delayed = |rule: &Rule| rule.filter().starts_with(DELAYED_PREFIX);
    let problem =
        "has no effect, because rules judge $delayed/SECONDS/TOPIC as TOPIC; write it for TOPIC";
    name_rules(sets, is_delayed, problem)
}

/// Names each rule that has the problem, for the first set that has it.
fn name_rules(
    sets: &[(String, &Rules)],
    has_problem: impl Fn(&Rule) -> bool,
    problem: &str,
) -> Vec<String> {
    let mut named = HashSet::new();
    let rules = sets
        .iter()
        .flat_map(|(owner, rules)| rules.rules().iter().map(move |rule| (owner, rule)));
    let found = rules.filter(|(_, rule)| has_problem(rule) && named.insert(rule.filter()));
    let note = |(owner, rule): (&String, &Rule)| {
        format!("for {owner}, the rule {:?} {problem}", rule.filter())
    };
    found.take(WARNINGS_MAX).map(note).collect()
}

/// Names each `deny` that wins over a longer rule, for the first set that has both.
fn overruled_grants(sets: &[(String, &Rules)]) -> Vec<String> {
    let (mut notes, mut named) = (Vec::new(), HashSet::new());
    for (owner, rules) in sets {
        let pairs = rules.overruled();
        for (deny, grant) in pairs.map(|(deny, grant)| (deny.filter(), grant.filter())) {
            if notes.len() == WARNINGS_MAX {
                return notes;
            }
            if named.insert((deny, grant)) {
                notes.push(format!(
                    "for {owner}, the deny rule {deny:?} wins over the longer rule {grant:?} where both match; an exception must lie wholly inside the deny rule"
                ));
            }
        }
    }
    notes
}

/// Names the users whose own rule has replaced a common grant with another access.
fn replaced_grants(users: &Users) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, rules) in users.rules_by_user() {
        let is_replaced = |common: &&Rule| {
            let mut kept = rules.rules().iter();
            !kept.any(|rule| {
                (rule.filter(), rule.permission()) == (common.filter(), common.permission())
            })
        };
        let replaced = users.common.rules().iter().filter(is_replaced);
        notes.extend(replaced.map(Rule::filter).map(|filter| {
            format!("for the user {name}, its own rule {filter:?} replaces the common rule with that filter")
        }));
    }
    notes.sort_unstable();
    notes
}
