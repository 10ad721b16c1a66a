// SPDX-License-Identifier: Apache-2.0
//! The black and white list: entries that decide by client id, user name and address before the source is asked.

mod selector;

use std::path::Path;
use std::sync::Arc;

use corqtt_port::auth::Identity;
use corqtt_settings::SettingsError;
use corqtt_settings::side_file::{self, Block};
use corqtt_topics::acl::{Rule, Rules};

use super::file_rules::{Warnings, read_rules};
use super::source::COMQTT_MATCHING;
use selector::Change;
pub(super) use selector::Selector;

#[derive(Default)]
pub(super) struct List {
    logins: Vec<LoginEntry>,
    rules: Vec<RulesEntry>,
    warnings: Vec<String>,
}

/// An entry of `auth`.
pub(super) struct LoginEntry {
    clients: Selector,
    /// True admits without a password; false bars.
    pub(super) allows: bool,
    pub(super) line: usize,
}

/// An entry of `acl`.
pub(super) struct RulesEntry {
    pub(super) clients: Selector,
    /// `None`: it has no filters, and allows everything.
    pub(super) rules: Option<Arc<Rules>>,
    pub(super) line: usize,
}

impl RulesEntry {
    pub(super) fn rules(&self) -> &[Rule] {
        self.rules.as_deref().map_or(&[], Rules::rules)
    }

    /// Whether nothing is asked after this entry: it has no filters, or the filter `#`.
    pub(super) fn is_final(&self) -> bool {
        self.rules.is_none() || self.rules().iter().any(|rule| rule.filter() == "#")
    }
}

/// The entries of `acl` that apply to one client.
pub(super) enum Layers {
    /// The first of them allows everything.
    AllowAll,
    /// The last of them has a rule for `#`, so the source is not asked.
    Complete(Vec<Arc<Rules>>),
    /// The source decides the topics that they do not match.
    Partial(Vec<Arc<Rules>>),
}

impl List {
    pub(super) fn read(path: &Path) -> Result<Self, SettingsError> {
        side_file::read(path, |root| Self::build(root, path))
    }

    fn build(root: &mut Block<'_>, path: &Path) -> Self {
        let mut list = Self::default();
        let mut warnings = Warnings::default();
        for (_, user) in root.take("users").entries() {
            user.refuse("the list has no users; move this one to the auth source");
        }
        for item in root.take("auth").items() {
            let line = item.line();
            let mut entry = item.block();
            let password = entry.take("password");
            if password.is_present() {
                password.refuse("the list checks no password, so this entry would match with any; remove the key, or move the user to the auth source");
            }
            let allows = entry.take("allow").bool().unwrap_or(false);
            match Selector::read(&mut entry) {
                Ok(clients) => list.logins.push(LoginEntry {
                    clients,
                    allows,
                    line,
                }),
                // comqtt's own file admits `localhost:*`
                Err(problem) if allows => warnings.add(path, line, problem),
                Err(problem) => entry.refuse(problem),
            }
        }
        for item in root.take("acl").items() {
            let line = item.line();
            let mut entry = item.block();
            let rules = read_rules(entry.take("filters"), path, &mut warnings);
            match Selector::read(&mut entry) {
                Ok(clients) => list.rules.push(RulesEntry {
                    clients,
                    rules: (!rules.is_empty())
                        .then(|| Arc::new(Rules::new(rules, COMQTT_MATCHING))),
                    line,
                }),
                Err(problem) if rules.is_empty() => warnings.add(path, line, problem),
                Err(problem) => entry.refuse(problem),
            }
        }
        list.warnings = warnings.into_lines();
        list
    }

    /// Each value that matches other clients than in 0.7.0, with the line of its entry.
    pub(super) fn changed_selectors(&self) -> impl Iterator<Item = (usize, &Change)> {
        let logins = self.logins.iter().map(|entry| (entry.line, &entry.clients));
        let all = logins.chain(self.rules.iter().map(|entry| (entry.line, &entry.clients)));
        all.flat_map(|(line, clients)| clients.changed.iter().map(move |value| (line, value)))
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(super) const fn has_rules(&self) -> bool {
        !self.rules.is_empty()
    }

    pub(super) fn rule_entries(&self) -> &[RulesEntry] {
        &self.rules
    }

    /// The line and the rules of each entry that has some.
    pub(super) fn rule_sets(&self) -> impl Iterator<Item = (usize, &Rules)> {
        let entries = self.rules.iter();
        entries.filter_map(|entry| Some((entry.line, entry.rules.as_deref()?)))
    }

    /// Whether an entry admits clients without a password.
    pub(super) fn has_white_entry(&self) -> bool {
        self.logins.iter().any(|entry| entry.allows)
    }

    /// The entry that decides this client's login.
    pub(super) fn login(&self, client: &Identity) -> Option<&LoginEntry> {
        self.logins
            .iter()
            .find(|entry| entry.clients.matches(client))
    }

    /// Whether an entry could admit this client without a password, from some address.
    pub(super) fn may_admit(&self, client_id: &str, username: &str) -> bool {
        let admits =
            |entry: &LoginEntry| entry.allows && entry.clients.matches_names(client_id, username);
        self.logins.iter().any(admits)
    }

    pub(super) fn layers(&self, client: &Identity) -> Layers {
        let mut layers = Vec::new();
        for entry in self
            .rules
            .iter()
            .filter(|entry| entry.clients.matches(client))
        {
            let rules = match &entry.rules {
                Some(rules) => rules.clone(),
                None if layers.is_empty() => return Layers::AllowAll,
                None => Arc::new(Rules::allow_all()),
            };
            layers.push(rules);
            if entry.is_final() {
                return Layers::Complete(layers);
            }
        }
        Layers::Partial(layers)
    }
}
