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

/// The decision of 0.7.0 by one set of rules. `None`: no rule matches.
fn decide(
    listed: &Plain,
    matching: Matching,
    bit: i64,
    subject: &str,
    names: Names<'_>,
) -> Option<bool> {
    let exact = matches(listed, matching, subject, names);
    if matching == Matching::Mosquitto {
        let is_denied = exact.iter().any(|rule| rule.access == 0);
        let is_granted = exact.iter().any(|rule| rule.access & bit != 0);
        return (is_denied || is_granted).then_some(!is_denied);
    }
    let mut below = Vec::new();
    if matching == Matching::LongestRefusingBelow {
        below = matches(listed, Matching::LongestPrefix, subject, names);
        below.retain(|rule| rule.access & bit == 0);
    }
    let bytes = exact.iter().chain(&below).map(|rule| rule.bytes).max()?;
    let mut longest = exact
        .iter()
        .chain(&below)
        .filter(|rule| rule.bytes == bytes);
    Some(longest.all(|rule| {
        let inner = Vec::from_iter(rule.levels.iter().map(String::as_str));
        let mut denies = exact.iter().filter(|rule| rule.access == 0);
        rule.access & bit != 0 && denies.all(|deny| covers(&deny.levels, &inner))
    }))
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

/// One client with an entry of the list, rules of its own, a role, and the rules of all users.
struct Case {
    matching: Matching,
    names: Names<'static>,
    list: Plain,
    own: Plain,
    role: Plain,
    common: Plain,
}

impl Case {
    fn new(random: &mut Random) -> Self {
        // rule counts below and above the limit of the linear scan
        let count_max = random.pick(&[4, 8, 30]);
        Self {
            matching: random.pick(&[
                Matching::Longest,
                Matching::Longest,
                Matching::LongestPrefix,
                Matching::LongestRefusingBelow,
                Matching::Mosquitto,
            ]),
            names: Names {
                client_id: random.pick(&["c1", "a", "#"]),
                username: random.pick(&["ann", "ann", "a", "", "+", "a/a", "$s"]),
            },
            list: random.rules(3),
            own: random.rules(count_max),
            role: random.rules(3),
            common: random.rules(count_max),
        }
    }

    fn compile(&self) -> Acl {
        let sets = [&self.list, &self.own, &self.common, &self.of_role()];
        let [list, own, common, role] = sets.map(|listed| {
            let rule = |(filter, access): &(String, i64)| {
                Rule::new(filter, Permission::from_number(*access))
            };
            Vec::from_iter(listed.iter().map(rule))
        });
        let list = vec![Arc::new(Rules::new(list, Matching::LongestRefusingBelow))];
        Acl::new(
            list,
            Rules::with_common(&own, &common, self.matching).into(),
        )
        .with_roles(vec![Rules::new(role, self.matching).into()])
    }

    fn of_role(&self) -> Plain {
        [self.role.clone(), denies(&self.own), denies(&self.common)].concat()
    }

    /// An own rule replaces a common grant with the same filter.
    fn joined(&self) -> Plain {
        let stays = |(filter, access): &&(String, i64)| {
            let has_own = self.own.iter().any(|(own, _)| own == filter);
            self.matching == Matching::Mosquitto || *access == 0 || !has_own
        };
        let common = self.common.iter().filter(stays);
        self.own.iter().chain(common).cloned().collect()
    }

    /// The decision of 0.7.0 by the list and one set. With `is_strict`, grants that begin with a wildcard are left out for
    /// a `$` topic, unless they are comqtt's prefixes.
    fn decide(&self, set: &Plain, bit: i64, subject: &str, is_strict: bool) -> Option<bool> {
        let layers = [
            (&self.list, Matching::LongestRefusingBelow),
            (set, self.matching),
        ];
        layers.into_iter().find_map(|(listed, matching)| {
            let mut listed = listed.clone();
            if is_strict && subject.starts_with('$') && matching != Matching::LongestPrefix {
                listed.retain(|(filter, access)| {
                    access & bit == 0 || !filter.starts_with(['#', '+'])
                });
            }
            decide(&listed, matching, bit, subject, self.names)
        })
    }

    fn was_allowed(&self, bit: i64, subject: &str) -> bool {
        let allows = |set: &Plain| self.decide(set, bit, subject, false) == Some(true);
        allows(&self.joined()) || allows(&self.of_role())
    }

    /// Whether the set allowed it in 0.7.0, and needs no leading wildcard for a `$` topic.
    fn allows(&self, set: &Plain, bit: i64, subject: &str) -> bool {
        let allows = |is_strict| self.decide(set, bit, subject, is_strict) == Some(true);
        allows(false) && allows(true)
    }

    fn is_kept(&self, bit: i64, subject: &str) -> bool {
        self.allows(&self.joined(), bit, subject) || self.allows(&self.of_role(), bit, subject)
    }

    fn is_allowed_by_own_rules(&self, bit: i64, subject: &str) -> bool {
        self.allows(
            &[self.own.clone(), denies(&self.common)].concat(),
            bit,
            subject,
        )
    }

    fn expected(&self, bit: i64, subject: &str) -> bool {
        self.is_kept(bit, subject) || self.is_allowed_by_own_rules(bit, subject)
    }
}

fn denies(listed: &Plain) -> Plain {
    let denies = listed.iter().filter(|(_, access)| *access == 0);
    denies.cloned().collect()
}

#[test]
fn against_0_7_0_only_own_rules_gain_and_only_leading_wildcards_lose() {
    let (mut allowed, mut unjudged, mut lost, mut gained, mut named) = (0, 0, 0, 0, 0);
    for seed in 0..600 {
        let mut random = Random(seed);
        let case = Case::new(&mut random);
        let (acl, names) = (case.compile(), case.names);
        let topics: Vec<String> = (0..40)
            .map(|_| {
                random.levels(
                    &["a", "a", "ann", "$s", "$s", "", "c1", "x-ann", "z"],
                    false,
                )
            })
            .collect();
        let mut compare = |is_allowed: bool, bit, subject: &str| {
            let replay = format!("seed {seed}: {subject}");
            assert_eq!(is_allowed, case.expected(bit, subject), "{replay}");
            match (case.was_allowed(bit, subject), is_allowed) {
                (false, true) => {
                    assert!(case.is_allowed_by_own_rules(bit, subject), "{replay}");
                    // so `--check` names the user
                    assert!(!acl.source().overridden().is_empty(), "{replay}");
                    gained += 1;
                }
                (true, false) => {
                    assert!(subject.starts_with('$'), "{replay}");
                    lost += 1;
                }
                _ => named += u32::from(is_allowed && subject.starts_with('$')),
            }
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
            if case.matching != Matching::Mosquitto || case.expected(1, &filter) {
                compare(acl.judge_subscription(&filter, names).allowed, 1, &filter);
            }
            let levels: Vec<String> = filter.split('/').map(Into::into).collect();
            let delivered = topics.iter().filter(|topic| {
                let is_hidden = topic.starts_with('$') && !filter.starts_with('$');
                !is_hidden && covers(&levels, &topic.split('/').collect::<Vec<_>>())
            });
            for topic in delivered.filter(|_| acl.reads_all_of(&filter, names)) {
                assert!(case.expected(1, topic), "seed {seed}: {topic} by {filter}");
                unjudged += 1;
            }
        }
    }
    assert!(
        allowed > 5000 && unjudged > 1000 && lost > 100 && gained > 100 && named > 100,
        "{allowed}, {unjudged}, {lost}, {gained}, {named}"
    );
}
