// SPDX-License-Identifier: Apache-2.0
//! The bridge's `rules`: which topics and filters are sent.

/// A list of rules; an empty list takes everything.
///
/// A rule is compared level by level. Unlike in an MQTT filter, its wildcards match a leading `$`, and it also takes
/// everything below its last level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(Vec<Rule>);

/// One rule without a trailing `/#`, which every rule implies. The rule is split so that most topics that do not match cost
/// one integer comparison, and most other topics one `memcmp`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    /// The rule up to its first `+`.
    literal: Box<[u8]>,
    /// The rule from its first `+` on.
    rest: Box<[u8]>,
    /// The first eight bytes of `literal`. `head_mask` masks out the bytes that a shorter `literal` lacks.
    head: u64,
    head_mask: u64,
}

impl Rules {
    /// Builds the list. Each rule must pass [`Self::is_valid`].
    #[must_use]
    pub fn new(rules: &[impl AsRef<str>]) -> Self {
        let rules = rules.iter().map(AsRef::as_ref);
        if rules.clone().any(|rule| rule == "#") {
            return Self::default();
        }
        Self(rules.map(Rule::new).collect())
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
        let name = name.as_bytes();
        let head = name.first_chunk().map(|head| u64::from_le_bytes(*head));
        let may_take = |rule: &Rule| head.is_none_or(|head| head & rule.head_mask == rule.head);
        self.0.is_empty() || self.0.iter().any(|rule| may_take(rule) && rule.takes(name))
    }
}

impl Rule {
    fn new(rule: &str) -> Self {
        let rule = rule.strip_suffix("/#").unwrap_or(rule);
        let (literal, rest) = rule.split_at(rule.find('+').unwrap_or(rule.len()));
        let (mut head, mut head_mask) = ([0; 8], [0; 8]);
        for (at, byte) in literal.bytes().take(8).enumerate() {
            (head[at], head_mask[at]) = (byte, u8::MAX);
        }
        Self {
            literal: literal.as_bytes().into(),
            rest: rest.as_bytes().into(),
            head: u64::from_le_bytes(head),
            head_mask: u64::from_le_bytes(head_mask),
        }
    }

    fn takes(&self, name: &[u8]) -> bool {
        let Some(mut name) = name.strip_prefix(&*self.literal) else {
            return false;
        };
        for &expected in &self.rest {
            name = match name {
                _ if expected == b'+' => {
                    let level = name.iter().take_while(|byte| **byte != b'/').count();
                    &name[level..]
                }
                [first, rest @ ..] if *first == expected => rest,
                _ => return false,
            };
        }
        matches!(name, [] | [b'/', ..])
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
