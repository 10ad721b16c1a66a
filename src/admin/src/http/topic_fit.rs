// SPDX-License-Identifier: Apache-2.0
//! Tells a filter with a typing error from one that is meant for other topics.

use corqtt_codec::{TopicFilter, TopicName};
use serde::{Deserialize, Serialize};

/// How close a filter comes to the topics that were published.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fit {
    Unknown,
    /// The filter would match this topic, but for a likely typing error.
    NearMiss(String),
    Matches,
}

pub(super) fn fit(filter: &str, topic: &str) -> Option<Fit> {
    let filter = TopicFilter::parse(filter).ok()?;
    if filter.matches(TopicName::parse(topic).ok()?) {
        return Some(Fit::Matches);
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
