// SPDX-License-Identifier: Apache-2.0
//! One rule of an access control list, and how it is compared with a topic or a filter.

use std::fmt;

use super::Action;

/// What a rule allows on the topics that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// Nothing.
    Deny = 0,
    /// To subscribe and receive.
    Read = 1,
    /// To publish.
    Write = 2,
    /// Both.
    ReadWrite = 3,
}

impl Permission {
    /// From comqtt's `access`; a number without a meaning denies.
    #[must_use]
    pub const fn from_number(access: i64) -> Self {
        match access {
            1 => Self::Read,
            2 => Self::Write,
            3 => Self::ReadWrite,
            _ => Self::Deny,
        }
    }

    /// Whether it includes `action`.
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

/// A topic filter and a permission.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    filter: Box<str>,
    permission: Permission,
    /// `%u` and `%c` stand for names.
    has_names: bool,
    /// Bytes of the leading levels that match only themselves, without the `/` behind them.
    prefix_bytes: usize,
}

/// How a rule is compared with a topic or a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The rule matches every topic that the filter does; of a topic name: it matches.
    Covers,
    /// The rule matches at least one of them.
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

    fn build(filter: &str, permission: Permission, has_names: bool) -> Self {
        let is_plain = |level: &&str| {
            !matches!(*level, "+" | "#") && (!has_names || split_at_name(level).is_none())
        };
        let plain = filter.split('/').take_while(is_plain);
        let with_separators: usize = plain.map(|level| level.len() + 1).sum();
        Self {
            filter: filter.into(),
            permission,
            has_names,
            prefix_bytes: with_separators.saturating_sub(1),
        }
    }

    /// The filter as it was written.
    #[must_use]
    pub const fn filter(&self) -> &str {
        &self.filter
    }

    /// What it allows.
    #[must_use]
    pub const fn permission(&self) -> Permission {
        self.permission
    }

    /// The levels with which every topic that it covers begins.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.filter.as_bytes()[..self.prefix_bytes]
    }

    /// Compares level by level. With `covers_below` the rule ends in an implied `/#`.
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
        let mut levels = self.filter.split('/');
        let mut others = subject.split('/');
        while let Some(level) = levels.next() {
            if level == "#" {
                // `a/#/b` is no filter: it grants nothing, and denies the most that it could mean
                return denies || levels.next().is_none();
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
        write!(f, "{}: {}", self.filter, self.permission as u8)
    }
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
        let name = match letter {
            b'u' => names.username,
            _ => names.client_id,
        };
        let is_special = |byte| matches!(byte, b'/' | b'+' | b'#');
        if name.is_empty() || name.starts_with('$') || name.bytes().any(is_special) {
            return None;
        }
        rest = rest.and_then(|rest| rest.strip_prefix(before)?.strip_prefix(name));
        level = behind;
    }
    Some(rest == Some(level))
}
