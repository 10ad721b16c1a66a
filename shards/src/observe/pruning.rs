// SPDX-License-Identifier: Apache-2.0
//! The arguments and the answers of the probes that end offline sessions and delete retained messages in bulk.

use std::sync::Arc;

use corqtt_port::inspect::Search;
use corqtt_topics::{Cursor, Stamped};
use futures_channel::oneshot;

use crate::caller::Outcome;

/// Which offline sessions are meant. Those of bridges, sinks and an embedding program never are.
#[derive(Debug)]
pub struct SessionPruning {
    /// Selects the tenant.
    pub search: Search,
    /// Applies to the client id as its client writes it.
    pub pattern: Option<Glob>,
    /// The last connection has ended by this monotonic time, which is negative before the machine's boot.
    pub left_by_ms: i64,
    /// False: the sessions are only described.
    pub ends_them: bool,
}

/// A session that a [`SessionPruning`] has selected.
#[derive(Debug)]
pub struct OfflineSession {
    /// As the client writes it.
    pub client_id: Box<str>,
    /// Unix time.
    pub offline_since_ms: u64,
    /// Queued or in flight.
    pub messages: u64,
    /// Its will waits for its delay, and is published when the session ends.
    pub has_will: bool,
    /// The qualified filters of its shared groups; empty if the pruning ends sessions.
    pub groups: Vec<Box<str>>,
    /// It is on its way to another node, and is not ended.
    pub is_moving: bool,
}

/// One step through the retained messages that match a filter.
#[derive(Clone, Debug)]
pub struct RetainedPruning {
    /// Valid, qualified and not shared.
    pub filter: Arc<str>,
    pub cursor: Cursor,
    /// Messages with a later timestamp are left alone.
    pub published_by_ns: u64,
    /// False: the messages are only returned.
    pub deletes_them: bool,
    /// The number of the cluster's other members, also of those that are down.
    pub peer_count: usize,
}

/// The result of a [`RetainedPruning`].
#[derive(Debug)]
pub struct RetainedStep {
    pub messages: Vec<Stamped>,
    /// `None` at the end.
    pub next: Option<Cursor>,
    /// Answered when the deletions are durable on this node and its linked peers; `None` if nothing was deleted.
    pub confirmation: Option<oneshot::Receiver<Outcome>>,
    /// The scan has ended early: a member is away, and further deletions could be forgotten before it returns.
    pub lacks_tombstones: bool,
}

/// A pattern for a whole text. `*` stands for any text, `?` for one character, and `\` makes the next character literal.
#[derive(Debug)]
pub struct Glob(Vec<Token>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    AnyText,
    AnyChar,
    Literal(char),
}

impl Glob {
    /// `None` if the pattern ends within an escape.
    #[must_use]
    pub fn parse(pattern: &str) -> Option<Self> {
        let (mut chars, mut tokens) = (pattern.chars(), Vec::new());
        while let Some(char) = chars.next() {
            tokens.push(match char {
                '*' => Token::AnyText,
                '?' => Token::AnyChar,
                '\\' => Token::Literal(chars.next()?),
                other => Token::Literal(other),
            });
        }
        Some(Self(tokens))
    }

    /// Also returns the number of comparisons, which is at most the product of the two lengths.
    #[must_use]
    pub fn matches(&self, text: &str) -> (bool, usize) {
        let (mut at, mut rest, mut comparisons) = (0, text.chars(), 0);
        // the token after the last `*`, and the text behind what that `*` has taken; an earlier `*` never needs more
        let mut retry = None;
        loop {
            comparisons += 1;
            let token = self.0.get(at);
            at += 1;
            if token == Some(&Token::AnyText) {
                retry = Some((at, rest.clone()));
                continue;
            }
            match (token, rest.next()) {
                (None, None) => return (true, comparisons),
                (Some(Token::AnyChar), Some(_)) => continue,
                (Some(Token::Literal(wanted)), Some(char)) if *wanted == char => continue,
                _ => {}
            }
            let Some((after_star, untaken)) = &mut retry else {
                return (false, comparisons);
            };
            if untaken.next().is_none() {
                return (false, comparisons);
            }
            (at, rest) = (*after_star, untaken.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_glob_matches_the_whole_text() {
        for (pattern, text, is_match) in [
            ("*", "", true),
            ("pump", "pump", true),
            ("pump", "pump-1", false),
            ("pump", "Pump", false),
            ("pump-*", "pump-1/a", true),
            ("pump-*", "old-pump-1", false),
            ("*-1", "a-1-1", true),
            ("*-1", "a-1-2", false),
            ("a*b**c", "abxbc", true),
            ("?", "ü", true),
            ("??", "ü", false),
            (r"a\*", "a*", true),
            (r"a\*", "ab", false),
        ] {
            let glob = Glob::parse(pattern).expect("no escape is open");
            assert_eq!(glob.matches(text).0, is_match, "{pattern} on {text}");
        }
        assert!(Glob::parse(r"a\").is_none());
    }
}
