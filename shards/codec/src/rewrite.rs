// SPDX-License-Identifier: Apache-2.0
//! Topic rewriting: pairs of patterns with named levels, such as `evse/+kind/+id` and `cp/+id/+kind`.
//!
//! No topic matches two patterns of one side, so a rewrite can always be undone.

use std::fmt;

use crate::namespace::split_share;
use crate::{FilterSet, TopicFilter, TopicName};

const PAIRS_MAX: usize = 64;
const NAMES_MAX: usize = 8;
/// A set of levels fits into a `u32`.
const LEVELS_MAX: usize = 32;
const TOPIC_BYTES_MAX: usize = u16::MAX as usize;
/// The first levels whose meaning the broker defines.
const RESERVED: [&str; 5] = ["$SYS", "$share", "$delayed", "$tenants", "$sparkplug"];

/// Why a pair cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRewrite {
    #[error("{0:?} is no pattern: a level is either text, or + and a name, as in evse/+kind/+id")]
    Syntax(String),
    #[error("{0:?} has a #; a pattern has a fixed number of levels, so add a pair for each depth")]
    MultiLevel(String),
    #[error(
        "{0:?} is too long; a pattern has at most {LEVELS_MAX} levels, {NAMES_MAX} of them named"
    )]
    TooLong(String),
    #[error("{0:?} has +{1} twice; give each level its own name")]
    RepeatedName(String, String),
    #[error("{0:?} lacks +{1}; both patterns need the same named levels")]
    MissingName(String, String),
    #[error("{0:?} is among the broker's own topics; choose another first level")]
    Reserved(String),
    #[error("a topic can match both {0:?} and {1:?}; remove one, or move it to another listener")]
    Overlap(String, String),
    #[error("a listener has at most {PAIRS_MAX} pairs")]
    TooMany,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Pattern {
    written: String,
    /// The filter that matches the same topics.
    filter: String,
    /// For each named level: the text before it, with slashes, and the number of its name.
    named: Vec<(Box<str>, usize)>,
    /// The text behind the last named level.
    end: Box<str>,
}

impl Pattern {
    /// A name's number is its place in `names`, to which new ones are added.
    fn parse<'a>(written: &'a str, names: &mut Vec<&'a str>) -> Result<Self, InvalidRewrite> {
        let (mut named, mut text, mut levels) = (Vec::new(), String::new(), Vec::new());
        for level in written.split('/') {
            if !levels.is_empty() {
                text.push('/');
            }
            let Some(name) = level.strip_prefix('+') else {
                text.push_str(level);
                levels.push(level);
                continue;
            };
            let is_allowed = |letter: char| letter.is_alphanumeric() || "_-".contains(letter);
            if name.is_empty() || !name.chars().all(is_allowed) {
                return Err(InvalidRewrite::Syntax(written.into()));
            }
            if !names.contains(&name) {
                names.push(name);
            }
            let number = names.iter().take_while(|known| **known != name).count();
            if named.iter().any(|(_, earlier)| *earlier == number) {
                return Err(InvalidRewrite::RepeatedName(written.into(), name.into()));
            }
            named.push((std::mem::take(&mut text).into(), number));
            levels.push("+");
        }
        let filter = levels.join("/");
        if written.contains('#') {
            Err(InvalidRewrite::MultiLevel(written.into()))
        } else if levels.first().is_some_and(|first| RESERVED.contains(first)) {
            Err(InvalidRewrite::Reserved(written.into()))
        } else if TopicFilter::parse(&filter).is_err() {
            Err(InvalidRewrite::Syntax(written.into()))
        } else if levels.len() > LEVELS_MAX || named.len() > NAMES_MAX {
            Err(InvalidRewrite::TooLong(written.into()))
        } else {
            Ok(Self {
                written: written.into(),
                filter,
                named,
                end: text.into(),
            })
        }
    }

    fn overlaps(&self, filter: TopicFilter<'_>) -> bool {
        TopicFilter::trusted(&self.filter).overlaps(filter)
    }

    /// The named levels of a topic, or of a filter that lies wholly inside the pattern.
    #[inline]
    fn read<'a>(&self, subject: &'a str) -> Option<[&'a str; NAMES_MAX]> {
        let (mut values, mut rest) = ([""; NAMES_MAX], subject);
        for (before, number) in &self.named {
            rest = rest.strip_prefix(&**before)?;
            let end = rest.bytes().position(|byte| byte == b'/');
            let (value, behind) = rest.split_at_checked(end.unwrap_or(rest.len()))?;
            // [MQTT-4.7.2-1] [MQTT5-4.7.2-1] a named first level is a wildcard
            if value == "#" || before.is_empty() && value.starts_with('$') {
                return None;
            }
            *values.get_mut(*number)? = value;
            rest = behind;
        }
        (*rest == *self.end).then_some(values)
    }

    /// `None`: the result is no topic, or a client's level would lead it into the broker's own topics.
    #[inline]
    fn write(&self, values: &[&str; NAMES_MAX], out: &mut String) -> Option<()> {
        let start = out.len();
        for (before, number) in &self.named {
            let value = values.get(*number)?;
            if before.is_empty() && value.starts_with('$') {
                return None;
            }
            out.push_str(before);
            out.push_str(value);
        }
        out.push_str(&self.end);
        (1..=TOPIC_BYTES_MAX)
            .contains(&(out.len() - start))
            .then_some(())
    }
}

/// One layout as the clients write it, and as the broker has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewrite {
    client: Pattern,
    broker: Pattern,
}

impl Rewrite {
    #[must_use]
    pub fn client(&self) -> &str {
        &self.client.written
    }

    #[must_use]
    pub fn broker(&self) -> &str {
        &self.broker.written
    }

    /// Whether a filter that is not rewritten matches a topic in the clients' layout, and misses it in the broker's.
    #[must_use]
    pub fn is_missed_by(&self, filter: TopicFilter<'_>) -> bool {
        // a topic of the pattern, with the filter's level wherever that is text
        let mut own = filter.filter().split('/');
        let levels = self
            .client
            .filter
            .split('/')
            .map(|level| match (level, own.next()) {
                ("+", Some("+" | "#") | None) => "any level",
                ("+", Some(text)) | (text, _) => text,
            });
        let (topic, mut rewritten) = (Vec::from_iter(levels).join("/"), String::new());
        let matches =
            |topic: &str| TopicName::parse(topic).is_ok_and(|topic| filter.matches(topic));
        matches(&topic)
            && translate(&self.client, &self.broker, &topic, &mut rewritten)
            && !matches(&rewritten)
    }
}

impl fmt::Display for Rewrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.client(), self.broker())
    }
}

/// The pairs of one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrites {
    pairs: Vec<Rewrite>,
    /// The patterns of each side, in the order of `pairs`.
    clients: FilterSet,
    brokers: FilterSet,
}

impl Rewrites {
    /// # Errors
    /// The pair is not valid, or overlaps an earlier one.
    pub fn add(&mut self, client: &str, broker: &str) -> Result<(), InvalidRewrite> {
        let mut names = Vec::new();
        let pair = Rewrite {
            client: Pattern::parse(client, &mut names)?,
            broker: Pattern::parse(broker, &mut names)?,
        };
        for pattern in [&pair.broker, &pair.client] {
            let lacks = |number| pattern.named.iter().all(|(_, own)| *own != number);
            if let Some((_, name)) = (0..).zip(&names).find(|(number, _)| lacks(*number)) {
                let written = pattern.written.clone();
                return Err(InvalidRewrite::MissingName(written, (*name).into()));
            }
        }
        if broker.starts_with('$') {
            return Err(InvalidRewrite::Reserved(broker.into()));
        }
        let sides = self.pairs.iter().flat_map(|earlier| {
            [
                (&earlier.client, &pair.client),
                (&earlier.broker, &pair.broker),
            ]
        });
        for (earlier, new) in sides {
            if earlier.overlaps(TopicFilter::trusted(&new.filter)) {
                let (earlier, new) = (earlier.written.clone(), new.written.clone());
                return Err(InvalidRewrite::Overlap(earlier, new));
            }
        }
        if self.pairs.len() == PAIRS_MAX {
            return Err(InvalidRewrite::TooMany);
        }
        self.clients.insert(&pair.client.filter, self.pairs.len());
        self.brokers.insert(&pair.broker.filter, self.pairs.len());
        self.pairs.push(pair);
        Ok(())
    }

    #[must_use]
    pub fn pairs(&self) -> &[Rewrite] {
        &self.pairs
    }

    /// Appends a client's topic in the broker's layout. Returns false, and leaves `out` as it is, if no pair applies.
    pub fn push_for_broker(&self, topic: &str, out: &mut String) -> bool {
        let found = self.clients.first_match_of_levels(topic);
        (found.and_then(|at| self.pairs.get(at)))
            .is_some_and(|pair| translate(&pair.client, &pair.broker, topic, out))
    }

    /// The inverse of [`Self::push_for_broker`].
    pub fn push_for_client(&self, topic: &str, out: &mut String) -> bool {
        let found = self.brokers.first_match_of_levels(topic);
        (found.and_then(|at| self.pairs.get(at)))
            .is_some_and(|pair| translate(&pair.broker, &pair.client, topic, out))
    }

    /// A client's topic in the broker's layout; `None` if no pair applies.
    #[must_use]
    pub fn topic_for_broker(&self, topic: &str) -> Option<String> {
        let mut out = String::new();
        self.push_for_broker(topic, &mut out).then_some(out)
    }

    /// A client's filter, which may be shared, in the broker's layout; `None` unless it lies wholly inside a pattern.
    #[must_use]
    pub fn filter_for_broker(&self, full: &str) -> Option<String> {
        let (share, filter) = split_share(full);
        let mut out = share.to_owned();
        (self.push_for_broker(filter, &mut out) && out.len() <= TOPIC_BYTES_MAX).then_some(out)
    }

    /// The inverse of [`Self::filter_for_broker`].
    #[must_use]
    pub fn filter_for_client(&self, full: &str) -> Option<String> {
        let (share, filter) = split_share(full);
        let mut out = share.to_owned();
        self.push_for_client(filter, &mut out).then_some(out)
    }
}

#[inline]
fn translate(from: &Pattern, to: &Pattern, subject: &str, out: &mut String) -> bool {
    let start = out.len();
    let values = from.read(subject);
    let is_written = values.is_some_and(|values| to.write(&values, out).is_some());
    if !is_written {
        out.truncate(start);
    }
    is_written
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrites(pairs: &[(&str, &str)]) -> Result<Rewrites, InvalidRewrite> {
        let mut all = Rewrites::default();
        let added = pairs.iter().try_for_each(|pair| all.add(pair.0, pair.1));
        added.map(|()| all)
    }

    #[test]
    fn what_lies_wholly_inside_a_pattern_is_rewritten_and_back() {
        let all = rewrites(&[
            ("evse/+kind/+id", "cp/+id/+kind"),
            ("$aws/things/+id/shadow", "+id/shadow"),
            ("ping", "fleet/all/all/ping"),
        ]);
        let all = all.expect("valid pairs");
        for (client, broker) in [
            ("evse/meter/7", Some("cp/7/meter")),
            ("evse//ü", Some("cp/ü/")),
            ("evse/+/7", Some("cp/7/+")),
            ("$share/g/evse/meter/+", Some("$share/g/cp/+/meter")),
            ("$aws/things/7/shadow", Some("7/shadow")),
            ("ping", Some("fleet/all/all/ping")),
            ("$aws/things/$SYS/shadow", None),
            ("evse/meter", None),
            ("evse/meter/7/", None),
            ("evse/meter/#", None),
            ("+/meter/7", None),
            ("evses/meter/7", None),
            ("pings", None),
        ] {
            assert_eq!(all.filter_for_broker(client).as_deref(), broker, "{client}");
            if let Some(broker) = broker {
                assert_eq!(all.filter_for_client(broker).as_deref(), Some(client));
            }
        }
        assert_eq!(all.filter_for_client("$SYS/shadow"), None);
    }

    #[test]
    fn a_filter_that_fits_only_the_clients_layout_misses_the_pair() {
        let all = rewrites(&[("evse/+kind/+id", "cp/+id/+kind")]).expect("a valid pair");
        let pair = all.pairs().first().expect("a pair");
        let misses = |filter: &&str| pair.is_missed_by(TopicFilter::trusted(filter));
        let missing = ["evse/#", "+/cmd/7", "+/+/7", "$share/g/evse/cmd/#"];
        assert!(missing.iter().all(misses));
        assert!(!["#", "+/+/+", "cp/#", "other", "+/cmd"].iter().any(misses));
    }

    #[test]
    fn a_result_that_is_no_topic_is_not_used() {
        let all = rewrites(&[("a/+x", "+x"), ("b/+x", "longer/+x")]).expect("valid pairs");
        assert_eq!(all.topic_for_broker("a/"), None);
        let longest = format!("b/{}", "x".repeat(TOPIC_BYTES_MAX - 2));
        assert_eq!(all.topic_for_broker(&longest), None);
    }

    #[test]
    fn a_wrong_pair_is_refused_with_its_pattern() {
        for (client, broker, error) in [
            ("a/+", "b/+", "\"a/+\" is no pattern"),
            ("a/x+y", "b", "\"a/x+y\" is no pattern"),
            ("", "b", "\"\" is no pattern"),
            ("a/#", "b/#", "\"a/#\" has a #"),
            ("a/+x/+x", "b/+x", "\"a/+x/+x\" has +x twice"),
            ("a/+x/+y", "b/+x", "\"b/+x\" lacks +y"),
            ("a/+x", "b/+x/+y", "\"a/+x\" lacks +y"),
            ("a/+x", "$b/+x", "\"$b/+x\" is among"),
            ("$share/+x/a", "b/+x", "\"$share/+x/a\" is among"),
            ("+x/1", "b/+x", "both \"old/+id\" and \"+x/1\""),
            ("a/+x", "new/+x", "both \"new/+id\" and \"new/+x\""),
            ("+a/+b/+c/+d/+e/+f/+g/+h/+i", "b", "is too long"),
        ] {
            let refused = rewrites(&[("old/+id", "new/+id"), (client, broker)]);
            let text = refused.expect_err(client).to_string();
            assert!(text.contains(error), "{text}");
        }
    }
}
