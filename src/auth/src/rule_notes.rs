// SPDX-License-Identifier: Apache-2.0
//! What `--check` says about rules that are valid, but may decide otherwise than their author expects.

use std::collections::HashSet;
use std::fmt::Display;

use corqtt_settings::Settings;
use corqtt_topics::acl::{Matching, Permission, Rule, Rules};

use crate::config::{Config, SourceFile, SourceUsage};
use crate::file_rules::{WARNINGS_MAX, first_of};
use crate::source::{COMQTT_MATCHING, Users, further_gains};

const DOLLAR_ADVICE: &str = "a rule that begins with # or + no longer grants topics that begin with $; before you upgrade, add a rule for those that a client uses, in the same user, role or list entry as the wildcard and in every node's file, or the client loses them and their queued messages: \"$SYS/#\": read for statistics, presence events and bridges' states, \"$sparkplug/#\": read for birth certificates, \"$SYS/broker/connection/%c/state\": readwrite for another broker's bridge; this note stays as long as the wildcard does";
const PREFIX_ADVICE: &str = "prefix-match is not written, so a rule also forbids below its topic what it does not allow: \"a/cmd\": read refuses a publish to a/cmd/ack in spite of \"a/#\": write; write prefix-match: false for plain topic filters, or true for comqtt's prefixes";

impl Config {
    /// Notes on the rules in the sources' files. `settings` are those that this was read from.
    #[must_use]
    pub fn notes(&self, settings: &Settings) -> Vec<String> {
        let (mut all, mut has_unchecked_ids) = (Vec::new(), false);
        let sources = self.sources.iter().zip(&settings.sources.sources);
        for (index, ((_, file), (_, of_source))) in sources.enumerate() {
            if !file.judges_rules() {
                continue;
            }
            let Some(path) = &of_source.source_file else {
                all.extend(unseen_rules(file));
                continue;
            };
            let mut notes = overruled_grants(&file.rule_sets());
            notes.extend(delayed_rules(&file.rule_sets()));
            notes.extend(file.source.files().into_iter().flat_map(replaced_grants));
            notes.truncate(WARNINGS_MAX);
            notes.extend(file.source.files().into_iter().flat_map(further_gains));
            notes.extend(leading_wildcards(file));
            notes.extend(unseen_rules(file));
            let usage = SourceUsage::new(settings, index);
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
        let wildcards =
            (of_list.iter()).filter_map(|(owner, rules)| wildcard_grant(owner, rules, &[]));
        all.extend(dollar_note(&Vec::from_iter(wildcards)));
        if has_unchecked_ids {
            all.extend(trusted_ids(&of_list));
        }
        all.extend(self.cluster_notes(settings));
        all.extend(self.list.changed_selectors().map(|(line, value)| {
            format!("in line {line} of the black and white list, {value} now matches as written, while 0.7.0 ignored the text behind a *, and matched no leading *, range or address without a port; make sure that it names the clients that you mean, above all if it admits them")
        }));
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

/// Names the grants in the source's files that begin with a wildcard. The users come last, since they may be many.
fn leading_wildcards(file: &SourceFile) -> Option<String> {
    let users = file.source.files();
    let common = users.map_or(&[][..], |users| users.common.rules());
    let anonymous = file.anonymous_rules.as_deref();
    let mut found = Vec::new();
    found.extend(users.and_then(|users| wildcard_grant("all users", &users.common, &[])));
    found.extend(anonymous.and_then(|rules| wildcard_grant("anonymous clients", rules, &[])));
    for (name, role) in file.roles() {
        found.extend(wildcard_grant(
            format_args!("the role {name}"),
            &role.rules,
            &[],
        ));
    }
    for (name, rules) in users.into_iter().flat_map(Users::rules_by_user) {
        found.extend(wildcard_grant(
            format_args!("the user {name}"),
            rules,
            common,
        ));
    }
    dollar_note(&found)
}

fn dollar_note(grants: &[String]) -> Option<String> {
    (!grants.is_empty()).then(|| format!("{}: {DOLLAR_ADVICE}", first_of(grants)))
}

/// Names the first grant that begins with a wildcard, and is not among the `named` ones.
fn wildcard_grant(owner: impl Display, rules: &Rules, named: &[Rule]) -> Option<String> {
    let rule = rules.rules().iter().find(|rule| {
        rule.withholds_dollar_topics(rules.matching())
            && rule.permission() != Permission::Deny
            && !rule.is_malformed()
            && !named.contains(rule)
    })?;
    Some(format!("the rule {:?} for {owner}", rule.filter()))
}

/// What may apply to the rules of a server, a token or a hook.
fn unseen_rules(file: &SourceFile) -> Vec<String> {
    let (mut notes, matching) = (Vec::new(), file.source.matching());
    if matching.is_some_and(|matching| matching != Matching::LongestPrefix) {
        let place = file.source.place();
        notes.push(format!(
            "look through the rules from {place}, which this check cannot see: {DOLLAR_ADVICE}"
        ));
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
    let is_delayed = |rule: &Rule| rule.filter().starts_with("$delayed/");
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
