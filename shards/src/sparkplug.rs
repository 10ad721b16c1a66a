// SPDX-License-Identifier: Apache-2.0
//! The topics of a Sparkplug Aware server (Sparkplug 3.0), which retains a copy of each birth certificate.
//!
//! Every function takes topics and filters as they are routed, so those of a tenant are qualified.

use corqtt_codec::namespace;

const NAMESPACE: &str = "spBv1.0/";
const ROOT: &str = "$sparkplug/";
const CERTIFICATES: &str = "$sparkplug/certificates";

/// Whether the topic is a Sparkplug message's.
pub(crate) fn is_sparkplug(topic: &str) -> bool {
    namespace::split_topic(topic).1.starts_with(NAMESPACE)
}

/// Whether the topic is `spBv1.0/GROUP/NBIRTH/EDGE` or `spBv1.0/GROUP/DBIRTH/EDGE/DEVICE`.
pub(crate) fn is_birth(topic: &str) -> bool {
    let Some(rest) = namespace::split_topic(topic).1.strip_prefix(NAMESPACE) else {
        return false;
    };
    let mut levels = rest.split('/');
    matches!(
        (levels.nth(1), levels.count()),
        (Some("NBIRTH"), 1) | (Some("DBIRTH"), 2)
    )
}

/// Whether only the broker publishes to the topic.
pub(crate) fn is_reserved(topic: &str) -> bool {
    let rest = namespace::split_topic(topic).1.strip_prefix(CERTIFICATES);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The topic of a birth's copy.
pub(crate) fn copy_of(birth: &str) -> String {
    let (own, written) = namespace::split_topic(birth);
    qualified(own, format!("{CERTIFICATES}/{written}"))
}

/// The topic of the birth behind a copy, or a filter for the births behind the copies that a filter matches. `None` if there
/// are no such copies.
pub(crate) fn original_of(subject: &str) -> Option<String> {
    let (own, written) = namespace::split_topic(subject);
    let below = match written.strip_prefix(ROOT)?.split_once('/') {
        None if written.ends_with('#') => "#",
        Some(("certificates" | "+", below)) => below,
        _ => return None,
    };
    let original = match below.strip_prefix("+/") {
        Some(rest) => [NAMESPACE, rest].concat(),
        None if below == "#" => [NAMESPACE, below].concat(),
        None => below.to_owned(),
    };
    Some(qualified(own, original))
}

fn qualified(own: Option<&str>, written: String) -> String {
    match own {
        Some(own) => namespace::qualify(own, &written),
        None => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_birth_topics_are_births() {
        for topic in ["spBv1.0/g/NBIRTH/e", "$+/acme/1/spBv1.0/g/DBIRTH/e/d"] {
            assert!(is_birth(topic), "{topic}");
            assert!(is_reserved(&copy_of(topic)));
            assert_eq!(original_of(&copy_of(topic)).as_deref(), Some(topic));
        }
        for rest in [
            "g/NBIRTH",
            "g/NBIRTH/e/d",
            "g/DBIRTH/e",
            "g/NDATA/e",
            "NBIRTH/e",
        ] {
            assert!(!is_birth(&[NAMESPACE, rest].concat()), "{rest}");
        }
    }

    #[test]
    fn a_filter_of_copies_stands_for_the_births_that_it_can_match() {
        for (filter, original) in [
            ("$sparkplug/#", Some("spBv1.0/#")),
            ("$sparkplug/+/#", Some("spBv1.0/#")),
            ("$sparkplug/certificates/+/g/#", Some("spBv1.0/g/#")),
            ("$#/acme/+/$sparkplug/#", Some("$+/acme/+/spBv1.0/#")),
            ("$sparkplug/other/#", None),
            ("$sparkplug/+", None),
            ("#", None),
        ] {
            assert_eq!(original_of(filter).as_deref(), original, "{filter}");
        }
    }
}
