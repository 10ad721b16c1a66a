// SPDX-License-Identifier: Apache-2.0
//! The compiled rules against a plain model that substitutes names and tries every rule, on seeded random rules and topics.

use super::*;

type Plain = Vec<(String, i64)>;

/// A rule that covers the subject.
struct Match {
    bytes: usize,
    access: i64,
    /// With the client's names. One that cannot be inserted stands for the subject's level.
    levels: Vec<String>,
}

fn matches(listed: &Plain, matching: Matching, subject: &str, names: Names<'_>) -> Vec<Match> {
    let is_bad =
        |name: &str| name.is_empty() || name.starts_with('$') || name.contains(['/', '+', '#']);
    let subject_levels = Vec::from_iter(subject.split('/'));
    let mut matches = Vec::new();
    'rules: for (filter, access) in listed {
        let (mut levels, mut widened) = (Vec::new(), Vec::new());
        for level in filter.split('/') {
            let is_unusable = level.contains("%u") && is_bad(names.username)
                || level.contains("%c") && is_bad(names.client_id);
            let named = level
                .replace("%u", names.username)
                .replace("%c", names.client_id);
            if is_unusable && *access != 0 {
                continue 'rules;
            } else if is_unusable {
                let own = subject_levels.get(levels.len()).filter(|own| **own != "+");
                levels.push(own.unwrap_or(&"some name").to_string());
                widened.push("+".to_owned());
            } else {
                levels.push(named.clone());
                widened.push(named);
            }
        }
        if matching == Matching::LongestPrefix && !filter.ends_with('#') {
            levels.push("#".to_owned());
            widened.push("#".to_owned());
        }
        let is_hidden =
            matching == Matching::Mosquitto && subject.starts_with('$') && !filter.starts_with('$');
        if !is_hidden && covers(&widened, &subject_levels) {
            let (bytes, access) = (filter.len(), *access);
            matches.push(Match {
                bytes,
                access,
                levels,
            });
        }
    }
    matches
}

fn longest(matches: &[Match]) -> impl Iterator<Item = &Match> {
    let bytes = matches.iter().map(|rule| rule.bytes).max();
    matches.iter().filter(move |rule| Some(rule.bytes) == bytes)
}

/// The decision of 0.6.0, in which only length counts. `None`: no rule matches.
fn by_length(matches: &[Match], matching: Matching, bit: i64) -> Option<bool> {
    if matching == Matching::Mosquitto {
        let is_denied = matches.iter().any(|rule| rule.access == 0);
        let is_granted = matches.iter().any(|rule| rule.access & bit != 0);
        return (is_denied || is_granted).then_some(!is_denied);
    }
    (!matches.is_empty()).then(|| longest(matches).all(|rule| rule.access & bit != 0))
}

/// The documented decision.
fn documented(matches: &[Match], matching: Matching, bit: i64) -> Option<bool> {
    let is_exception = |deny: &Match| {
        longest(matches).all(|rule| {
            let inner = Vec::from_iter(rule.levels.iter().map(String::as_str));
            covers(&deny.levels, &inner)
        })
    };
    let mut denies = matches.iter().filter(|rule| rule.access == 0);
    by_length(matches, matching, bit).map(|is_allowed| is_allowed && denies.all(is_exception))
}

fn covers(rule: &[String], subject: &[&str]) -> bool {
    match (rule, subject) {
        ([], []) => true,
        ([first, ..], _) if first == "#" => true,
        ([first, rule @ ..], [level, subject @ ..]) => {
            *level != "#" && (first == "+" || first == level) && covers(rule, subject)
        }
        _ => false,
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) as usize % end
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn levels(&mut self, choices: &[&str], may_end_in_hash: bool) -> String {
        let mut levels: Vec<&str> = (0..=self.below(3)).map(|_| self.pick(choices)).collect();
        if may_end_in_hash && self.below(3) == 0 {
            levels.pop();
            levels.push("#");
        }
        levels.join("/")
    }

    fn rules(&mut self, count_max: usize) -> Plain {
        let levels = ["a", "a", "ann", "$s", "", "+", "+", "+", "%u", "%c", "x-%u"];
        (0..self.below(count_max))
            .map(|_| (self.levels(&levels, true), self.below(4) as i64))
            // the empty text is no filter, and malformed rules have their own test
            .filter(|(filter, _)| !filter.is_empty())
            .collect()
    }
}

/// One client with an entry of the list, rules of its own, and those of all users.
struct Case {
    matching: Matching,
    names: Names<'static>,
    list: Plain,
    own: Plain,
    common: Plain,
}

impl Case {
    fn new(random: &mut Random) -> Self {
        // rule counts below and above the limit of the linear scan
        let count_max = random.pick(&[4, 8, 30]);
        Self {
            matching: random.pick(&[
                Matching::Longest,
                Matching::LongestPrefix,
                Matching::Mosquitto,
            ]),
            names: Names {
                client_id: random.pick(&["c1", "a", "#"]),
                username: random.pick(&["ann", "ann", "a", "", "+", "a/a", "$s"]),
            },
            list: random.rules(3),
            own: random.rules(count_max),
            common: random.rules(count_max),
        }
    }

    fn compile(&self) -> Acl {
        let [list, own, common] = [&self.list, &self.own, &self.common].map(|listed| {
            let rule = |(filter, access): &(String, i64)| {
                Rule::new(filter, Permission::from_number(*access))
            };
            Vec::from_iter(listed.iter().map(rule))
        });
        Acl::new(
            vec![Arc::new(Rules::new(list, Matching::Longest))],
            Arc::new(Rules::with_common(&own, &common, self.matching)),
        )
    }

    fn is_replaced(&self, (filter, access): &(String, i64)) -> bool {
        let has_own = self.own.iter().any(|(own, _)| own == filter);
        self.matching != Matching::Mosquitto && *access != 0 && has_own
    }

    fn decide(
        &self,
        decide: fn(&[Match], Matching, i64) -> Option<bool>,
        common: Plain,
        bit: i64,
        subject: &str,
    ) -> Option<bool> {
        let source = [self.own.clone(), common].concat();
        let layers = [(&self.list, Matching::Longest), (&source, self.matching)];
        layers.into_iter().find_map(|(listed, matching)| {
            decide(
                &matches(listed, matching, subject, self.names),
                matching,
                bit,
            )
        })
    }

    fn expected(&self, bit: i64, subject: &str) -> Option<bool> {
        let kept = self.common.iter().filter(|rule| !self.is_replaced(rule));
        self.decide(documented, kept.cloned().collect(), bit, subject)
    }

    fn was_allowed(&self, bit: i64, subject: &str) -> bool {
        self.decide(by_length, self.common.clone(), bit, subject) == Some(true)
    }

    /// Whether a common grant that covers `subject` has the filter of an own rule.
    fn replaces_grant_of(&self, subject: &str) -> bool {
        let replaced = self.common.iter().filter(|rule| self.is_replaced(rule));
        !matches(
            &replaced.cloned().collect(),
            self.matching,
            subject,
            self.names,
        )
        .is_empty()
    }
}

#[test]
fn compiled_rules_agree_with_the_model_and_only_an_own_rule_gains_access() {
    let (mut allowed, mut unjudged, mut lost, mut gained) = (0, 0, 0, 0);
    for seed in 0..600 {
        let mut random = Random(seed);
        let case = Case::new(&mut random);
        let (acl, names) = (case.compile(), case.names);
        let topics: Vec<String> = (0..40)
            .map(|_| random.levels(&["a", "a", "ann", "$s", "", "c1", "x-ann", "z"], false))
            .collect();
        let mut compare = |is_allowed: bool, bit, subject: &str| {
            let expected = case.expected(bit, subject) == Some(true);
            assert_eq!(is_allowed, expected, "seed {seed}: {subject}");
            let was_allowed = case.was_allowed(bit, subject);
            if is_allowed && !was_allowed {
                assert!(case.replaces_grant_of(subject), "seed {seed}: {subject}");
                gained += 1;
            }
            lost += u32::from(was_allowed && !is_allowed);
            allowed += u32::from(is_allowed);
        };
        for topic in &topics {
            for (action, bit) in [(Action::Read, 1), (Action::Write, 2)] {
                compare(acl.judge(action, topic, names).allowed, bit, topic);
            }
        }
        for _ in 0..20 {
            let filter = random.levels(&["a", "ann", "$s", "", "+", "+"], true);
            // mosquitto also grants a filter of which only a part may be read
            if case.matching != Matching::Mosquitto || case.expected(1, &filter).is_some() {
                compare(acl.judge_subscription(&filter, names).allowed, 1, &filter);
            }
            let levels: Vec<String> = filter.split('/').map(Into::into).collect();
            let delivered = topics.iter().filter(|topic| {
                let is_hidden = topic.starts_with('$') && !filter.starts_with('$');
                !is_hidden && covers(&levels, &topic.split('/').collect::<Vec<_>>())
            });
            for topic in delivered.filter(|_| acl.reads_all_of(&filter, names)) {
                assert_eq!(
                    case.expected(1, topic),
                    Some(true),
                    "seed {seed}: {topic} by {filter}"
                );
                unjudged += 1;
            }
        }
    }
    assert!(
        allowed > 5000 && unjudged > 1000 && lost > 100 && gained > 100,
        "{allowed}, {unjudged}, {lost}, {gained}"
    );
}

#[test]
fn refusing_below_allows_only_what_is_allowed_both_with_and_without_prefixes() {
    let (mut allowed, mut lost, mut unjudged) = (0, 0, 0);
    for seed in 0..600 {
        let mut random = Random(seed);
        let case = Case {
            matching: Matching::LongestRefusingBelow,
            list: Plain::new(),
            common: Plain::new(),
            ..Case::new(&mut random)
        };
        let (acl, names) = (case.compile(), case.names);
        let filter = random.levels(&["a", "ann", "+"], true);
        let levels: Vec<String> = filter.split('/').map(Into::into).collect();
        for _ in 0..40 {
            let topic = random.levels(&["a", "a", "ann", "", "c1", "z"], false);
            for (action, bit) in [(Action::Read, 1), (Action::Write, 2)] {
                let mut exact = matches(&case.own, Matching::Longest, &topic, names);
                let below = matches(&case.own, Matching::LongestPrefix, &topic, names);
                let is_exactly_allowed = documented(&exact, Matching::Longest, bit) == Some(true);
                let is_allowed_by_prefix = by_length(&below, Matching::Longest, bit) == Some(true);
                exact.extend(below.into_iter().filter(|rule| rule.access & bit == 0));
                let expected =
                    is_exactly_allowed && by_length(&exact, Matching::Longest, bit) == Some(true);
                let is_allowed = acl.judge(action, &topic, names).allowed;
                assert_eq!(is_allowed, expected, "seed {seed}: {topic}");
                assert!(!is_allowed || is_allowed_by_prefix, "seed {seed}: {topic}");
                allowed += u32::from(is_allowed);
                lost += u32::from(is_exactly_allowed && !is_allowed);
            }
            if acl.reads_all_of(&filter, names)
                && covers(&levels, &Vec::from_iter(topic.split('/')))
            {
                assert!(
                    acl.judge(Action::Read, &topic, names).allowed,
                    "seed {seed}: {topic} by {filter}"
                );
                unjudged += 1;
            }
        }
    }
    assert!(
        allowed > 1000 && lost > 100 && unjudged > 50,
        "{allowed}, {lost}, {unjudged}"
    );
}
