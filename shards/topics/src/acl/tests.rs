// SPDX-License-Identifier: Apache-2.0
//! The compiled rules against examples, and against a plain reference that substitutes names and tries every rule.

use super::*;

const ANN: Names<'_> = Names {
    client_id: "c1",
    username: "ann",
};

fn rules(rules: &[(&str, i64)], matching: Matching) -> Arc<Rules> {
    let rule = |(filter, access): &(&str, i64)| Rule::new(filter, Permission::from_number(*access));
    Arc::new(Rules::new(rules.iter().map(rule), matching))
}

fn acl(listed: &[(&str, i64)]) -> Acl {
    Acl::new(Vec::new(), rules(listed, Matching::Longest))
}

fn reads(acl: &Acl, topic: &str) -> bool {
    acl.judge(Action::Read, topic, ANN).allowed
}

fn writes(acl: &Acl, topic: &str) -> bool {
    acl.judge(Action::Write, topic, ANN).allowed
}

fn subscribes(acl: &Acl, filter: &str) -> bool {
    acl.judge_subscription(filter, ANN).allowed
}

#[test]
fn the_longest_filter_alone_decides_and_a_tie_refuses() {
    let acl = acl(&[
        ("a/#", 3),
        ("a/read", 1),
        ("a/+/x", 3),
        ("a/b/+", 2),
        ("odd", 7),
    ]);
    assert!(writes(&acl, "a") && reads(&acl, "a/read") && !writes(&acl, "a/read"));
    assert!(writes(&acl, "a/b/x") && !reads(&acl, "a/b/x"));
    assert!(!reads(&acl, "odd") && !reads(&acl, "b"));
    let rule = acl.judge(Action::Write, "a/read", ANN).rule;
    assert_eq!(rule.map(Rule::to_string).as_deref(), Some("a/read: 1"));
}

#[test]
fn roles_allow_exactly_what_one_of_them_allows_alone() {
    let filters = ["#", "a/#", "a", "+/b", "a/%u", "a/b#"];
    let topics = ["a", "a/b", "a/ann", "c/b", "c"];
    let all_rules = filters.map(|filter| (0..4).map(move |access| (filter, access)));
    let all_rules = Vec::from_iter(all_rules.into_iter().flatten());
    let mut sets = Vec::new();
    for (at, rule) in all_rules.iter().enumerate() {
        let pairs = all_rules[at..].iter().step_by(5);
        sets.extend(pairs.map(|other| rules(&[*rule, *other], Matching::Longest)));
    }
    let none = rules(&[], Matching::Longest);
    for list in [Vec::new(), vec![rules(&[("a/b", 2)], Matching::Longest)]] {
        let alone = |set: &Arc<Rules>| Acl::new(list.clone(), set.clone());
        let pairs = sets
            .iter()
            .flat_map(|one| sets.iter().map(move |other| (one, other)));
        for (one, other) in pairs {
            let sum = alone(one).with_roles(vec![none.clone(), other.clone()]);
            let is_sum = |fact: &dyn Fn(&Acl) -> bool| {
                fact(&sum) == (fact(&alone(one)) || fact(&alone(other)))
            };
            for topic in topics {
                assert!(is_sum(&|acl| reads(acl, topic)), "{topic} {sum:?}");
                assert!(is_sum(&|acl| writes(acl, topic)), "{topic} {sum:?}");
            }
            for filter in ["#", "a/#", "a/+", "+/b"] {
                assert!(is_sum(&|acl| subscribes(acl, filter)), "{filter} {sum:?}");
                assert!(
                    is_sum(&|acl| acl.reads_all_of(filter, ANN)),
                    "{filter} {sum:?}"
                );
            }
        }
    }
}

#[test]
fn a_rule_covers_what_is_below_it_only_with_prefix_match() {
    let listed = [("#", 3), ("secret", 0)];
    assert!(reads(&acl(&listed), "secret/x") && reads(&acl(&listed), "$SYS/x"));
    let prefix = Acl::new(Vec::new(), rules(&listed, Matching::LongestPrefix));
    assert!(!reads(&prefix, "secret/x") && reads(&prefix, "secrets"));
}

#[test]
fn a_subscription_needs_a_rule_that_covers_all_of_it() {
    let acl = acl(&[("a/#", 1), ("a/key", 0), ("b/+", 1), ("#", 0)]);
    assert!(subscribes(&acl, "a/#") && !acl.reads_all_of("a/#", ANN));
    assert!(acl.reads_all_of("a/x/#", ANN) && acl.reads_all_of("b/+", ANN));
    assert!(!subscribes(&acl, "a/key") && !subscribes(&acl, "b/#") && !subscribes(&acl, "+/x"));
}

#[test]
fn a_name_is_never_a_wildcard() {
    let acl = acl(&[("in/%u/#", 3), ("#", 1), ("key/%u", 0)]);
    assert!(writes(&acl, "in/ann/x") && !writes(&acl, "in/bob/x") && reads(&acl, "key/bob"));
    for username in ["", "+", "#", "a/b", "$x"] {
        let names = Names { username, ..ANN };
        let own = format!("in/{username}/x");
        assert!(!acl.judge(Action::Write, &own, names).allowed, "{own}");
        assert!(!acl.judge(Action::Read, "key/bob", names).allowed);
    }
}

#[test]
fn the_list_decides_first_and_passes_on_what_it_does_not_match() {
    let list = [[("$SYS/x", 1)], [("$SYS/#", 0)]].map(|listed| rules(&listed, Matching::Longest));
    let acl = Acl::new(list.into(), Arc::new(Rules::allow_all()));
    assert!(reads(&acl, "$SYS/x") && !reads(&acl, "$SYS/y") && reads(&acl, "y"));
    assert!(acl.judge(Action::Read, "$SYS/y", ANN).by_list);
    assert!(subscribes(&acl, "#") && !acl.reads_all_of("#", ANN));
}

#[test]
fn with_mosquittos_meaning_a_deny_wins_and_grants_add_up() {
    let listed = [
        ("a/#", 2),
        ("a/long/er", 1),
        ("+/no/#", 0),
        ("a/no/please", 3),
    ];
    let acl = Acl::new(Vec::new(), rules(&listed, Matching::Mosquitto));
    assert!(reads(&acl, "a/long/er") && writes(&acl, "a/long/er") && !writes(&acl, "a/no/please"));
    assert!(subscribes(&acl, "#") && !acl.reads_all_of("#", ANN) && !subscribes(&acl, "b/#"));
    let all = Acl::new(Vec::new(), rules(&[("#", 3)], Matching::Mosquitto));
    assert!(!reads(&all, "$SYS/x") && !subscribes(&all, "$SYS/#") && all.reads_all_of("#", ANN));
}

#[test]
fn a_filter_with_levels_behind_its_hash_grants_nothing() {
    assert!(!reads(&acl(&[("a/#/b", 3)]), "a/x/b"));
    assert!(!reads(&acl(&[("#", 3), ("a/#/b", 0)]), "a/x/b"));
}

#[test]
fn a_malformed_rule_refuses_all_below_its_leading_levels() {
    for filter in ["door/# ", "door/# # staff only", "door/a+", "door/\0"] {
        let denied = acl(&[("#", 3), ("door/open/for/a/long/time", 3), (filter, 0)]);
        assert!(!writes(&denied, "door/open/for/a/long/time") && writes(&denied, "hall"));
        assert!(subscribes(&denied, "#") && !denied.reads_all_of("#", ANN));
        let read_only = acl(&[("#", 3), (filter, 1)]);
        assert!(reads(&read_only, "door/open") && !writes(&read_only, "door/open"));
        assert!(!reads(&acl(&[(filter, 3)]), "door/open"));
    }
    for filter in ["door#", ""] {
        assert!(!writes(&acl(&[("#", 3), (filter, 0)]), "hall"));
    }
}

#[test]
fn mosquittos_patterns_come_last_and_take_names_with_levels() {
    let rules = Rules::new(
        [
            Rule::literal("door/front", Permission::Read),
            Rule::pattern("door/#", Permission::Deny),
            Rule::pattern("data/%u", Permission::Write),
            Rule::pattern("%c/#", Permission::Read),
        ],
        Matching::Mosquitto,
    );
    let judge = |client_id, username, action, topic| {
        let names = Names {
            client_id,
            username,
        };
        let rules = rules.for_names(names).unwrap_or_else(|| rules.clone());
        let acl = Acl::new(Vec::new(), Arc::new(rules));
        acl.judge(action, topic, names).allowed
    };
    assert!(judge("c", "ann", Action::Read, "door/front"));
    assert!(!judge("door", "ann", Action::Read, "door/back"));
    assert!(judge("c", "hall/1", Action::Write, "data/hall/1"));
    assert!(!judge("c+", "ann", Action::Write, "data/ann"));
    assert!(!judge("c", "", Action::Write, "data/"));
    assert!(!judge("$SYS", "ann", Action::Read, "$SYS/x"));
    let acl = Acl::new(Vec::new(), Arc::new(rules));
    assert!(subscribes(&acl, "door/#") && !acl.reads_all_of("door/#", ANN));
    assert!(!subscribes(&acl, "door/back"));
}

#[test]
fn the_order_of_rules_makes_no_difference() {
    assert_eq!(
        acl(&[("a", 1), ("b", 2)]),
        acl(&[("b", 2), ("a", 1), ("a", 1)])
    );
}

type Plain = Vec<(String, i64)>;

/// A naive implementation of the documented rules. `None`: no rule matches.
fn reference(
    listed: &Plain,
    matching: Matching,
    bit: i64,
    subject: &str,
    names: Names<'_>,
) -> Option<bool> {
    let is_bad =
        |name: &str| name.is_empty() || name.starts_with('$') || name.contains(['/', '+', '#']);
    let mut matches = Vec::new();
    'rules: for (filter, access) in listed {
        let mut levels = Vec::new();
        for level in filter.split('/') {
            let is_unusable = level.contains("%u") && is_bad(names.username)
                || level.contains("%c") && is_bad(names.client_id);
            levels.push(match is_unusable {
                true if *access != 0 => continue 'rules,
                true => "+".to_owned(),
                false => level
                    .replace("%u", names.username)
                    .replace("%c", names.client_id),
            });
        }
        if matching == Matching::LongestPrefix && !filter.ends_with('#') {
            levels.push("#".to_owned());
        }
        let is_hidden =
            matching == Matching::Mosquitto && subject.starts_with('$') && !filter.starts_with('$');
        if !is_hidden && covers(&levels, &subject.split('/').collect::<Vec<_>>()) {
            matches.push((filter.len(), *access));
        }
    }
    if matching == Matching::Mosquitto {
        let is_denied = matches.iter().any(|(_, access)| *access == 0);
        let is_granted = matches.iter().any(|(_, access)| access & bit != 0);
        return (is_denied || is_granted).then_some(!is_denied);
    }
    let longest = matches.iter().map(|(bytes, _)| *bytes).max()?;
    matches.retain(|(bytes, _)| *bytes == longest);
    Some(matches.iter().all(|(_, access)| access & bit != 0))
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
        let levels = ["a", "ann", "$s", "", "+", "+", "%u", "%c", "x-%u"];
        (0..self.below(count_max))
            .map(|_| (self.levels(&levels, true), self.below(4) as i64))
            // the empty text is no filter, and malformed rules have their own test
            .filter(|(filter, _)| !filter.is_empty())
            .collect()
    }
}

#[test]
fn compiled_rules_agree_with_the_reference() {
    let compile = |listed: &Plain, matching| {
        let listed: Vec<_> = listed
            .iter()
            .map(|(filter, access)| (&**filter, *access))
            .collect();
        rules(&listed, matching)
    };
    let (mut allowed, mut unjudged) = (0, 0);
    for seed in 0..600 {
        let mut random = Random(seed);
        let matching = random.pick(&[
            Matching::Longest,
            Matching::LongestPrefix,
            Matching::Mosquitto,
        ]);
        let names = Names {
            client_id: random.pick(&["c1", "a", "#"]),
            username: random.pick(&["ann", "ann", "a", "", "+", "a/a", "$s"]),
        };
        // rule counts below and above the limit of the linear scan
        let count_max = random.pick(&[6, 60]);
        let (list, source) = (random.rules(3), random.rules(count_max));
        let acl = Acl::new(
            vec![compile(&list, Matching::Longest)],
            compile(&source, matching),
        );
        let expected = |bit, subject: &str| {
            reference(&list, Matching::Longest, bit, subject, names)
                .or_else(|| reference(&source, matching, bit, subject, names))
        };
        let topics: Vec<String> = (0..40)
            .map(|_| random.levels(&["a", "ann", "$s", "", "c1", "x-ann", "z"], false))
            .collect();
        for topic in &topics {
            for (action, bit) in [(Action::Read, 1), (Action::Write, 2)] {
                let is_allowed = acl.judge(action, topic, names).allowed;
                assert_eq!(
                    is_allowed,
                    expected(bit, topic) == Some(true),
                    "seed {seed}: {topic}"
                );
                allowed += u32::from(is_allowed);
            }
        }
        for _ in 0..20 {
            let filter = random.levels(&["a", "ann", "$s", "", "+", "+"], true);
            let is_granted = acl.judge_subscription(&filter, names).allowed;
            match expected(1, &filter) {
                None if matching == Matching::Mosquitto => {}
                expected => assert_eq!(is_granted, expected == Some(true), "seed {seed}: {filter}"),
            }
            let levels: Vec<String> = filter.split('/').map(Into::into).collect();
            let delivered = topics.iter().filter(|topic| {
                let is_hidden = topic.starts_with('$') && !filter.starts_with('$');
                !is_hidden && covers(&levels, &topic.split('/').collect::<Vec<_>>())
            });
            for topic in delivered.filter(|_| acl.reads_all_of(&filter, names)) {
                assert_eq!(
                    expected(1, topic),
                    Some(true),
                    "seed {seed}: {topic} by {filter}"
                );
                unjudged += 1;
            }
        }
    }
    assert!(allowed > 5000 && unjudged > 1000, "{allowed}, {unjudged}");
}
