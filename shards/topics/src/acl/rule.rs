// SPDX-License-Identifier: Apache-2.0
//! One rule of an access control list, and how it is compared with a topic or a filter.

use std::fmt;

use super::Action;

/// Which of the matching rules decides. A malformed `Deny` rule always outranks the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Matching {
    /// The longest filter in bytes; on a tie, the one that refuses. But a matching `Deny` wins over a longer rule, unless that
    /// rule lies wholly inside it. A leading wildcard grants no `$` topic, but refuses there too.
    Longest,
    /// As in comqtt (`prefix-match`): as `Longest`, but a rule also matches all topics below it, and a leading wildcard grants
    /// `$` topics too.
    LongestPrefix,
    /// As `Longest`, and a rule also refuses below it what it refuses on its own topics, unless a longer rule matches there.
    /// This suits rules that may have been written for either of the two above.
    LongestRefusingBelow,
    /// As in mosquitto: a `deny` wins, otherwise any rule that allows the action. Patterns count only if no other rule decides.
    /// A leading wildcard matches no `$` topic, and a subscription is granted if a part of it may be read.
    Mosquitto,
}

/// What a rule allows on the topics that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// Nothing.
    Deny = 0,
    /// To subscribe and receive.
    Read = 1,
    /// To publish.
    Write = 2,
    /// To subscribe, receive and publish.
    ReadWrite = 3,
}

impl Permission {
    /// From the `access` number in rules of the comqtt broker. Any number but 1, 2 or 3 denies.
    #[must_use]
    pub const fn from_number(access: i64) -> Self {
        match access {
            1 => Self::Read,
            2 => Self::Write,
            3 => Self::ReadWrite,
            _ => Self::Deny,
        }
    }

    /// Whether the permission includes `action`.
    #[must_use]
    pub const fn allows(self, action: Action) -> bool {
        matches!(
            (self, action),
            (Self::ReadWrite, _) | (Self::Read, Action::Read) | (Self::Write, Action::Write)
        )
    }
}

/// What `%c` and `%u` stand for.
#[derive(Clone, Copy, Debug)]
pub struct Names<'a> {
    /// For `%c`.
    pub client_id: &'a str,
    /// For `%u`; empty without a user name.
    pub username: &'a str,
}

impl<'a> Names<'a> {
    /// The names of the same client, had it sent no user name.
    #[must_use]
    pub const fn without_username(self) -> Self {
        Self {
            username: "",
            ..self
        }
    }

    const fn of(self, letter: u8) -> &'a str {
        match letter {
            b'u' => self.username,
            _ => self.client_id,
        }
    }
}

/// Whether a name may replace `%c` or `%u`: it is not empty, adds no level or wildcard, and does not begin with `$`.
pub(super) fn fits_a_level(name: &str) -> bool {
    let is_special = |byte| matches!(byte, b'/' | b'+' | b'#');
    !name.is_empty() && !name.starts_with('$') && !name.bytes().any(is_special)
}

/// A topic filter and a permission.
///
/// A malformed rule, whose text is no topic filter, grants nothing. It refuses as if its first malformed level were a final
/// `#`: a `Deny` for `a/b#/c` denies `a/#`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    filter: Box<str>,
    permission: Permission,
    /// The filter has a `%u` or `%c` that stands for a client's name. False for a literal rule.
    has_names: bool,
    /// The rule is a `pattern` line of mosquitto, which ranks below the other rules in mosquitto's matching.
    is_pattern: bool,
    /// The rule is [`Rule::everything`].
    is_everything: bool,
    /// The rule is a `Deny` that may win over a longer rule of its set. [`super::Rules::new`] finds that out.
    pub(super) overrules_longer: bool,
    /// The index of the first level that is invalid in a topic filter.
    malformed_level: Option<u16>,
    /// Bytes of the leading levels that match only themselves, without the `/` behind them.
    prefix_bytes: usize,
}

/// How a rule is compared with a topic or a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The rule matches the topic name, or every topic that the filter matches.
    Covers,
    /// The rule matches at least one topic that the filter matches.
    Overlaps,
}

impl Rule {
    /// A rule in which `%u` and `%c` stand for user name and client id.
    #[must_use]
    pub fn new(filter: &str, permission: Permission) -> Self {
        let has_names = split_at_name(filter).is_some();
        Self::build(filter, permission, has_names)
    }

    /// A rule in which `%` is ordinary text, as in the `topic` lines of mosquitto.
    #[must_use]
    pub fn literal(filter: &str, permission: Permission) -> Self {
        Self::build(filter, permission, false)
    }

    /// A `pattern` line of mosquitto: as [`Rule::new`], but with `Matching::Mosquitto` it ranks below the rules that are not
    /// patterns.
    #[must_use]
    pub fn pattern(filter: &str, permission: Permission) -> Self {
        Self {
            is_pattern: true,
            ..Self::new(filter, permission)
        }
    }

    /// Allows every topic. Unlike a written `#`, it grants those that begin with `$` too.
    #[must_use]
    pub fn everything() -> Self {
        Self {
            is_everything: true,
            ..Self::new("#", Permission::ReadWrite)
        }
    }

    fn build(filter: &str, permission: Permission, has_names: bool) -> Self {
        let is_plain = |level: &&str| {
            !level.contains(['+', '#', '\0']) && (!has_names || split_at_name(level).is_none())
        };
        let plain = filter.split('/').take_while(is_plain);
        let with_separators: usize = plain.map(|level| level.len() + 1).sum();
        Self {
            filter: filter.into(),
            permission,
            has_names,
            is_pattern: false,
            is_everything: false,
            overrules_longer: false,
            malformed_level: malformed_level(filter),
            prefix_bytes: with_separators.saturating_sub(1),
        }
    }

    /// Whether the rule's text is not a valid topic filter.
    #[must_use]
    pub const fn is_malformed(&self) -> bool {
        self.malformed_level.is_some()
    }

    /// Whether a `%u` in the filter stands for the user name.
    #[must_use]
    pub fn has_username(&self) -> bool {
        self.has_names && self.filter.contains("%u")
    }

    /// Whether a `%c` in the filter stands for the client id.
    #[must_use]
    pub fn has_client_id(&self) -> bool {
        self.has_names && self.filter.contains("%c")
    }

    /// Whether the rule matches topics that begin with `$` by a leading wildcard, and so grants none of them.
    #[must_use]
    pub fn withholds_dollar_topics(&self, matching: Matching) -> bool {
        matches!(matching, Matching::Longest | Matching::LongestRefusingBelow)
            && self.filter.starts_with(['#', '+'])
            && !self.is_everything
    }

    pub(super) const fn is_pattern(&self) -> bool {
        self.is_pattern
    }

    /// This pattern with the client's names substituted, as in mosquitto; `None` if the pattern does not apply to the
    /// client.
    pub(super) fn substituted(&self, names: Names<'_>) -> Option<Self> {
        let (mut filter, mut rest) = (String::new(), &*self.filter);
        while let Some((before, letter, behind)) = split_at_name(rest) {
            let name = Some(names.of(letter)).filter(|name| !name.is_empty())?;
            filter.extend([before, name]);
            rest = behind;
        }
        filter.push_str(rest);
        // a name that starts with `$` must not give a client access to `$SYS`
        (filter.starts_with('$') == self.filter.starts_with('$')).then(|| Self {
            is_pattern: true,
            ..Self::literal(&filter, self.permission)
        })
    }

    /// The filter as it was written.
    #[must_use]
    pub const fn filter(&self) -> &str {
        &self.filter
    }

    #[must_use]
    pub const fn permission(&self) -> Permission {
        self.permission
    }

    /// The leading levels with which every topic that the rule covers begins.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.filter.as_bytes()[..self.prefix_bytes]
    }

    /// The positions of the levels that every topic that the rule covers has too.
    pub(super) fn literal_levels(&self) -> impl Iterator<Item = usize> {
        let valid = self.malformed_level.map_or(usize::MAX, usize::from);
        let levels = self.filter.split('/').take(valid).enumerate();
        let varies =
            |level| matches!(level, "+" | "#") || self.has_names && split_at_name(level).is_some();
        levels.filter_map(move |(at, level)| (!varies(level)).then_some(at))
    }

    /// Whether this is a `Deny` that wins over `grant` on some topic, for some client, if the longest filter decides.
    #[must_use]
    pub fn overrules(&self, grant: &Self, matching: Matching) -> bool {
        let covers_below = matching == Matching::LongestPrefix;
        self.permission == Permission::Deny
            && grant.permission != Permission::Deny
            && !grant.is_malformed()
            && self.may_overlap(grant, covers_below)
            && (self.filter.len() >= grant.filter.len() || !grant.is_inside(self, covers_below))
    }

    /// False only if no topic matches both rules, whatever the client's names are.
    #[must_use]
    pub fn may_overlap(&self, other: &Self, covers_below: bool) -> bool {
        let varies = |level: &str| level == "+" || split_at_name(level).is_some();
        let (mut own, mut others) = (self.filter.split('/'), other.filter.split('/'));
        loop {
            match (own.next(), others.next()) {
                (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
                (None, _) | (_, None) => return covers_below,
                (Some(level), Some(other)) if level == other || varies(level) || varies(other) => {}
                (Some(_), Some(_)) => return false,
            }
        }
    }

    /// Whether `outer` matches every topic that this rule matches. Both must match some topic: then their levels without a
    /// wildcard are equal, and only the wildcards need to be compared.
    #[must_use]
    pub fn is_inside(&self, outer: &Self, covers_below: bool) -> bool {
        let mut own = self.filter.split('/');
        for level in outer.filter.split('/') {
            match own.next() {
                _ if level == "#" => return true,
                None | Some("#") => return false,
                Some("+") if level != "+" => return false,
                Some(_) => {}
            }
        }
        covers_below || own.next().is_none()
    }

    /// Whether the rule has this `relation` to `subject`, a topic name or filter. With `covers_below` the rule ends in an
    /// implied `/#`.
    pub(super) fn is(
        &self,
        relation: Relation,
        subject: &str,
        names: Names<'_>,
        covers_below: bool,
    ) -> bool {
        let overlaps = relation == Relation::Overlaps;
        if !overlaps && !subject.as_bytes().starts_with(self.prefix()) {
            return false;
        }
        let denies = self.permission == Permission::Deny;
        let malformed_level = self.malformed_level.map(usize::from);
        let mut others = subject.split('/');
        for (at, level) in self.filter.split('/').enumerate() {
            if level == "#" || Some(at) == malformed_level {
                return true;
            }
            match others.next() {
                None => return false,
                Some("#") => return overlaps,
                Some("+") if overlaps => {}
                Some(_) if level == "+" => {}
                Some(other) if self.has_names => match matches_with_names(level, other, names) {
                    Some(true) => {}
                    None if denies => {}
                    Some(false) | None => return false,
                },
                Some(other) if level == other => {}
                Some(_) => return false,
            }
        }
        // `a/#` matches `a` too
        covers_below || others.next().is_none_or(|other| overlaps && other == "#")
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.filter, self.permission as u8)?;
        if self.is_malformed() {
            f.write_str(" (not a topic filter)")?;
        }
        Ok(())
    }
}

/// The index of the first level that breaks the rules for topic filters `[MQTT-4.7.1-2] [MQTT-4.7.1-3] [MQTT-4.7.3-1]`.
fn malformed_level(filter: &str) -> Option<u16> {
    let last = filter.matches('/').count();
    let is_malformed = |(at, level): (usize, &str)| match level {
        "+" => false,
        "#" => at != last,
        _ => filter.is_empty() || level.contains(['+', '#', '\0']),
    };
    let at = filter.split('/').enumerate().position(is_malformed)?;
    Some(u16::try_from(at).unwrap_or(u16::MAX))
}

/// The text before the first `%u` or `%c`, its letter, and the text behind it.
fn split_at_name(text: &str) -> Option<(&str, u8, &str)> {
    let mut pairs = text.as_bytes().windows(2);
    let at = pairs.position(|pair| matches!(pair, b"%u" | b"%c"))?;
    Some((&text[..at], text.as_bytes()[at + 1], &text[at + 2..]))
}

/// Whether `level` equals `other` once the names are put in. `None`: one of the names cannot be part of a level.
fn matches_with_names(mut level: &str, other: &str, names: Names<'_>) -> Option<bool> {
    let mut rest = Some(other);
    while let Some((before, letter, behind)) = split_at_name(level) {
        let name = names.of(letter);
        if !fits_a_level(name) {
            return None;
        }
        rest = rest.and_then(|rest| rest.strip_prefix(before)?.strip_prefix(name));
        level = behind;
    }
    Some(rest == Some(level))
}
