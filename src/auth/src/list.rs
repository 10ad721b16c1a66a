// SPDX-License-Identifier: Apache-2.0
//! The black and white list: entries that decide by client id, user name and address before the source is asked.

use std::path::Path;
use std::sync::Arc;

use corqtt_port::auth::Identity;
use corqtt_settings::SettingsError;
use corqtt_settings::side_file::{self, Block};
use corqtt_topics::acl::Rules;

use super::file_rules::{Warnings, read_rules};
use super::source::COMQTT_MATCHING;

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
struct RulesEntry {
    clients: Selector,
    /// `None`: it has no filters, and allows everything.
    rules: Option<Arc<Rules>>,
    line: usize,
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
        let mut unused = |line, text| warnings.add(path, line, text);
        let users = root.take("users");
        if users.is_present() {
            unused(
                users.line(),
                "users is accepted and unused; users belong in the source",
            );
        }
        for item in root.take("auth").items() {
            let line = item.line();
            let mut entry = item.block();
            if entry.take("password").is_present() {
                unused(
                    line,
                    "password is accepted and unused; this entry matches with any password",
                );
            }
            list.logins.push(LoginEntry {
                clients: Selector::read(&mut entry),
                allows: entry.take("allow").bool().unwrap_or(false),
                line,
            });
        }
        for item in root.take("acl").items() {
            let line = item.line();
            let mut entry = item.block();
            let rules = read_rules(entry.take("filters"), path, &mut warnings);
            list.rules.push(RulesEntry {
                clients: Selector::read(&mut entry),
                rules: (!rules.is_empty()).then(|| Arc::new(Rules::new(rules, COMQTT_MATCHING))),
                line,
            });
        }
        list.warnings = warnings.into_lines();
        list
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(super) const fn has_rules(&self) -> bool {
        !self.rules.is_empty()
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
            let matches_all = rules.rules().iter().any(|rule| rule.filter() == "#");
            layers.push(rules);
            if matches_all {
                return Layers::Complete(layers);
            }
        }
        Layers::Partial(layers)
    }
}

/// Which clients an entry is for. `None` matches any value.
struct Selector {
    client_id: Option<String>,
    username: Option<String>,
    remote: Option<String>,
}

impl Selector {
    fn read(entry: &mut Block<'_>) -> Self {
        let mut pattern = |key| entry.take(key).text().filter(|text| text != "*");
        Self {
            client_id: pattern("client"),
            username: pattern("username"),
            remote: pattern("remote"),
        }
    }

    fn matches(&self, client: &Identity) -> bool {
        let username = client.username.as_deref().unwrap_or("");
        self.matches_names(&client.client_id, username) && selects(&self.remote, &client.remote)
    }

    fn matches_names(&self, client_id: &str, username: &str) -> bool {
        selects(&self.client_id, client_id) && selects(&self.username, username)
    }
}

fn selects(pattern: &Option<String>, value: &str) -> bool {
    pattern
        .as_deref()
        .is_none_or(|pattern| matches(pattern, value))
}

/// comqtt's patterns: `ab*` needs at least one byte behind `ab`, and a leading `*` is no wildcard.
fn matches(pattern: &str, value: &str) -> bool {
    match pattern.split_once('*') {
        None | Some(("", _)) => pattern == value,
        Some((prefix, _)) => value.len() > prefix.len() && value.starts_with(prefix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_comqtt() {
        for (pattern, value, expected) in [
            ("ab", "ab", true),
            ("ab", "abc", false),
            ("ab*", "abc", true),
            ("ab*", "ab", false),
            ("ab*z", "abc", true),
            ("*b", "ab", false),
            ("*b", "*b", true),
            ("10.1.2.3:*", "10.1.2.3:5678", true),
            ("10.1.2.3:*", "10.1.2.30:5678", false),
        ] {
            assert_eq!(matches(pattern, value), expected, "{pattern} and {value}");
        }
    }
}
