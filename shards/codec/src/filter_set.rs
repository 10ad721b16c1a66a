// SPDX-License-Identifier: Apache-2.0
//! A fixed list of filters from the settings. Matching a topic costs about the same for one filter and for a thousand.

use crate::TopicName;

/// The filters as a trie with one node per level. The root is the first node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterSet(Vec<Node>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// The children other than `+`, in the order of [`Node::search`].
    literals: Vec<(Box<str>, usize)>,
    plus: Option<usize>,
    /// The position of the first filter that ends here, and of the first that ends with a `#` below.
    end: Option<usize>,
    hash: Option<usize>,
}

impl FilterSet {
    /// `filters` are valid, and not shared.
    #[must_use]
    pub fn new(filters: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut set = Self::default();
        for (position, filter) in filters.into_iter().enumerate() {
            set.insert(filter.as_ref(), position);
        }
        set
    }

    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    #[must_use]
    pub fn matches(&self, topic: TopicName<'_>) -> bool {
        self.first_match(topic).is_some()
    }

    /// The position in the list of the first filter that matches.
    #[inline]
    #[must_use]
    pub fn first_match(&self, topic: TopicName<'_>) -> Option<usize> {
        self.first_match_of_levels(topic.as_str())
    }

    /// As [`Self::first_match`], where a level may also be a wildcard, which only a wildcard matches.
    #[inline]
    pub(crate) fn first_match_of_levels(&self, topic: &str) -> Option<usize> {
        let root = self.0.first()?;
        if !topic.starts_with('$') {
            return self.walk(0, Some(topic));
        }
        // [MQTT-4.7.2-1] [MQTT5-4.7.2-1] a wildcard in the first level does not match such a topic
        let (level, rest) = split_level(topic);
        self.walk(root.child(level)?, rest)
    }

    /// As [`Self::matches`] for any text, in which `$` is an ordinary character.
    #[inline]
    #[must_use]
    pub fn matches_text(&self, text: &str) -> bool {
        self.walk(0, Some(text)).is_some()
    }

    /// Matches the remaining levels from the node `at` on. It recurses only where two filters part.
    fn walk(&self, mut at: usize, mut levels: Option<&str>) -> Option<usize> {
        let mut first = None;
        loop {
            let node = self.0.get(at)?;
            // `a/#` also matches `a`
            first = earlier(first, node.hash);
            let Some(text) = levels else {
                return earlier(first, node.end);
            };
            if node.literals.is_empty() && node.plus.is_none() {
                return first;
            }
            let (level, rest) = split_level(text);
            levels = rest;
            at = match (node.child(level), node.plus) {
                (None, None) => return first,
                (Some(child), None) | (None, Some(child)) => child,
                (Some(child), Some(plus)) => {
                    first = earlier(first, self.walk(plus, rest));
                    child
                }
            };
        }
    }

    #[expect(clippy::indexing_slicing, reason = "nodes are never removed")]
    pub(crate) fn insert(&mut self, filter: &str, position: usize) {
        if self.0.is_empty() {
            self.0.push(Node::default());
        }
        let mut at = 0;
        for level in filter.split('/') {
            let new = self.0.len();
            let node = &mut self.0[at];
            at = match (level, node.search(level)) {
                ("#", _) => {
                    node.hash.get_or_insert(position);
                    return;
                }
                ("+", _) => *node.plus.get_or_insert(new),
                (_, Ok(found)) => node.literals[found].1,
                (_, Err(gap)) => {
                    node.literals.insert(gap, (level.into(), new));
                    new
                }
            };
            if at == new {
                self.0.push(Node::default());
            }
        }
        self.0[at].end.get_or_insert(position);
    }
}

impl Node {
    /// Compares lengths first, which settles most comparisons without reading the text.
    #[inline]
    fn search(&self, level: &str) -> Result<usize, usize> {
        (self.literals).binary_search_by(|(own, _)| (own.len(), &**own).cmp(&(level.len(), level)))
    }

    #[inline]
    fn child(&self, level: &str) -> Option<usize> {
        let found = self.literals.get(self.search(level).ok()?);
        found.map(|(_, child)| *child)
    }
}

/// The first level, and the levels behind it if there are any.
#[inline]
fn split_level(text: &str) -> (&str, Option<&str>) {
    // levels are too short for the set-up of `split_once` to pay
    let slash = text.bytes().position(|byte| byte == b'/');
    match slash.and_then(|at| text.split_at_checked(at)) {
        Some((level, rest)) => (level, rest.get(1..)),
        None => (text, None),
    }
}

#[inline]
fn earlier(one: Option<usize>, other: Option<usize>) -> Option<usize> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TopicFilter;

    /// All texts of one to three of these levels.
    fn joined(levels: &[&str]) -> Vec<String> {
        let mut all = Vec::from_iter(levels.iter().map(|level| (*level).to_owned()));
        for _ in 0..2 {
            let longer = |text| levels.iter().map(move |level| format!("{level}/{text}"));
            let longer = Vec::from_iter(all.iter().flat_map(longer));
            all.extend(longer);
        }
        all.sort();
        all.dedup();
        all
    }

    #[test]
    fn the_first_match_is_that_of_a_search_through_the_list() {
        let mut topics = joined(&["a", "bé", "", "$s"]);
        topics.retain(|topic| !topic.is_empty());
        let mut filters = joined(&["a", "bé", "", "$s", "+", "#"]);
        filters.retain(|filter| TopicFilter::parse(filter).is_ok());
        for (skipped, step) in (0..20).flat_map(|skipped| [1, 7, 31].map(|step| (skipped, step))) {
            for count in [0, 1, 5, 60] {
                let cycle = filters.iter().rev().cycle();
                let list = Vec::from_iter(cycle.skip(9 * skipped).step_by(step).take(count));
                let set = FilterSet::new(&list);
                for topic in topics.iter().map(|topic| TopicName::trusted(topic)) {
                    let matches = |filter: &&String| TopicFilter::trusted(filter).matches(topic);
                    let expected = list.iter().position(matches);
                    assert_eq!(set.first_match(topic), expected, "{topic:?} in {list:?}");
                }
            }
        }
    }
}
