// SPDX-License-Identifier: Apache-2.0
//! Tells a filter with a typing error from one that is meant for other topics.

use corqtt_codec::{TopicFilter, TopicName};
use serde::{Deserialize, Serialize};

/// The message types of Sparkplug, some of which differ in one letter.
const SPARKPLUG_TYPES: [&str; 8] = [
    "NBIRTH", "NDEATH", "NDATA", "NCMD", "DBIRTH", "DDEATH", "DDATA", "DCMD",
];

/// How close a filter comes to the topics that were published.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fit {
    Unknown,
    /// The filter would match this topic, but for a likely typing error.
    NearMiss(String),
    Matches,
}

#[must_use]
pub fn fit(filter: &str, topic: &str) -> Option<Fit> {
    let (filter, name) = (
        TopicFilter::parse(filter).ok()?,
        TopicName::parse(topic).ok()?,
    );
    if filter.matches(name) {
        return Some(Fit::Matches);
    }
    let matches = |meant: &String| TopicFilter::parse(meant).is_ok_and(|meant| meant.matches(name));
    if misread_syntax(filter.filter()).is_some_and(|(meant, _)| meant.iter().any(matches)) {
        return Some(Fit::NearMiss(topic.to_owned()));
    }
    // wildcards leave out the `$` topics by design
    if topic.starts_with('$') && filter.filter().starts_with(['#', '+']) {
        return None;
    }
    let [mut wanted, mut levels] = [filter.filter(), topic].map(|name| {
        name.split('/')
            .map(str::trim)
            .filter(|level| !level.is_empty())
    });
    let mut has_typo = false;
    loop {
        match (wanted.next(), levels.next()) {
            (Some("#"), _) | (None, None) => return Some(Fit::NearMiss(topic.to_owned())),
            (Some("+" | "*"), Some(_)) => {}
            (Some(a), Some(b)) if a.eq_ignore_ascii_case(b) => {}
            (Some(a), Some(b)) if !has_typo && is_typo(a, b) => has_typo = true,
            _ => return None,
        }
    }
}

/// The filters that were probably meant by one that MQTT reads differently, and how MQTT writes them.
fn misread_syntax(filter: &str) -> Option<(Vec<String>, &'static str)> {
    let shared = filter
        .strip_prefix("$shared/")
        .and_then(|rest| Some(rest.split_once('/')?.1));
    if let Some(meant) = shared.or_else(|| filter.strip_prefix("$queue/")) {
        return Some((
            vec![meant.to_owned()],
            "a shared subscription begins with $share/GROUP/",
        ));
    }
    if filter.contains(',') {
        let meant = filter.split(',').map(|part| part.trim().to_owned());
        return Some((meant.collect(), "a comma does not separate filters"));
    }
    let (parent, hint) = match filter.rsplit_once('/')? {
        (parent, "*") => (parent, "the wildcards are + and #, not *"),
        // a longer filter, such as `devices/7/command/+`, is as likely to leave out the replies below it on purpose
        (parent, "+") if !parent.contains(['/', '+']) => {
            (parent, "+ matches one level, and # all below")
        }
        _ => return None,
    };
    Some((vec![format!("{parent}/+/#")], hint))
}

/// A remark on a mistyped filter, with its leading space, or nothing.
#[must_use]
pub fn syntax_hint(filter: &str) -> String {
    misread_syntax(filter)
        .map(|(_, hint)| format!(" ({hint})"))
        .unwrap_or_default()
}

/// Levels that differ in a digit or only in their last letter, such as `pump-7` and `pump-8`, name different things. So
/// do short ones, such as `get` and `set`, and serial numbers that differ in a letter, such as `a4cf12` and `a4df12`.
fn is_typo(a: &str, b: &str) -> bool {
    let [digits_a, digits_b] = [a, b].map(|level| level.bytes().filter(u8::is_ascii_digit));
    let [stem_a, stem_b] = [a, b].map(|level| &level.as_bytes()[..level.len() - 1]);
    let is_serial = a.bytes().any(|byte| byte.is_ascii_digit())
        && a.len() == b.len()
        && a.bytes().zip(b.bytes()).filter(|(a, b)| a != b).count() == 1;
    a.len().max(b.len()) >= 4
        && !is_serial
        && !(SPARKPLUG_TYPES.contains(&a) && SPARKPLUG_TYPES.contains(&b))
        && a.len().abs_diff(b.len()) <= 1
        && digits_a.eq(digits_b)
        && stem_a != stem_b
        && strsim::osa_distance(a, b) == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_error_is_told_from_another_topic() {
        let topic = "plant/pump-7/valve-a";
        for filter in [
            "/plant/#",
            "Plant/+/valve-a",
            "palnt/#",
            "plants/#",
            "plant/pump7/#",
            "plant/*/valve-a",
            "plant/*",
            "plant/+",
            "office/door, plant/pump-7/valve-a",
            "$queue/plant/#",
            "$shared/g/plant/#",
            "$share/g/plant/pump-7/valve-a/ ",
        ] {
            assert_eq!(
                fit(filter, topic),
                Some(Fit::NearMiss(topic.to_owned())),
                "{filter}"
            );
        }
        for filter in [
            "plant/pump-8/#",
            "plant/bump-7/#",
            "plant/+/valve-b",
            "plant/+/status",
            "palnt/pupm-7/#",
        ] {
            assert_eq!(fit(filter, topic), None, "{filter}");
        }
        assert_eq!(fit("#", "$SYS/broker/uptime"), None);
        assert_eq!(fit("plant/#", topic), Some(Fit::Matches));
    }
}
