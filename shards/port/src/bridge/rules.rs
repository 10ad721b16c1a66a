// SPDX-License-Identifier: Apache-2.0
//! The bridge's `rules`: which topics and filters are sent.

use corqtt_codec::FilterSet;

/// A list of rules; an empty list takes everything.
///
/// A rule is compared level by level. Unlike in an MQTT filter, its wildcards match a leading `$`, and it also takes
/// everything below its last level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(FilterSet);

impl Rules {
    /// Builds the list. Each rule must pass [`Self::is_valid`].
    #[must_use]
    pub fn new(rules: &[impl AsRef<str>]) -> Self {
        let rules = rules.iter().map(AsRef::as_ref);
        if rules.clone().any(|rule| rule == "#") {
            return Self::default();
        }
        let with_all_below = |rule: &str| format!("{}/#", rule.strip_suffix("/#").unwrap_or(rule));
        Self(FilterSet::new(rules.map(with_all_below)))
    }

    /// Whether each wildcard of `rule` is a level of its own, and `#` is the last one.
    #[must_use]
    pub fn is_valid(rule: &str) -> bool {
        let mut levels = rule.strip_suffix("/#").unwrap_or(rule).split('/');
        rule == "#" || levels.all(|level| level == "+" || !level.contains(['+', '#']))
    }

    /// Whether any rule matches `name`, which is a topic or the text of a filter.
    #[inline]
    #[must_use]
    pub fn take(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.matches_text(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_takes_its_levels_and_everything_below() {
        for (rule, name, is_taken) in [
            ("plant/a", "plant/a", true),
            ("plant/a", "plant/a/temp", true),
            ("plant/a", "plant/ab", false),
            ("plant/a", "plant", false),
            ("plant/#", "plant", true),
            ("plant/#", "plants", false),
            ("plant/+", "plant", false),
            ("plant/+", "plant/", true),
            ("plant/+/temp", "plant/a/temp/1", true),
            ("plant/+/temp", "plant/a/b/temp", false),
            ("plant/+", "plant/#", true),
            ("plant/a", "plant/+", false),
            ("plant", "$share/g/plant", false),
            ("$share/+/plant", "$share/g/plant/#", true),
            ("+/x", "$data/x", true),
            ("#", "$data", true),
            ("/#", "/a", true),
            ("/#", "a", false),
        ] {
            assert!(Rules::is_valid(rule), "{rule}");
            let rules = Rules::new(&["other", rule]);
            assert_eq!(rules.take(name), is_taken, "{rule} {name}");
        }
        assert!(Rules::default().take("anything"));
    }

    #[test]
    fn a_wildcard_inside_a_level_is_invalid() {
        for rule in ["a#", "a/#/b", "a/b+", "#/#"] {
            assert!(!Rules::is_valid(rule), "{rule}");
        }
    }
}
