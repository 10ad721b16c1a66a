// SPDX-License-Identifier: Apache-2.0
//! The compiled rules against examples.

mod model;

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
fn a_deny_wins_over_a_longer_rule_that_reaches_beyond_it() {
    let acl = acl(&[
        ("plant/#", 1),
        ("office/#", 1),
        ("+/+/key", 0),
        ("office/lobby/key", 1),
    ]);
    assert!(!reads(&acl, "plant/door/key") && !reads(&acl, "office/door/key"));
    assert!(reads(&acl, "office/door/state") && reads(&acl, "office/lobby/key"));
    let rule = acl.judge(Action::Read, "office/door/key", ANN).rule;
    assert_eq!(rule.map(Rule::filter), Some("+/+/key"));
    assert!(subscribes(&acl, "office/#") && !acl.reads_all_of("office/#", ANN));
    assert!(!subscribes(&acl, "office/+/key") && acl.reads_all_of("office/+/state", ANN));
    let overruled = acl.source().overruled();
    let overruled = overruled.map(|(deny, grant)| (deny.filter(), grant.filter()));
    assert_eq!(Vec::from_iter(overruled), [("+/+/key", "office/#")]);
}

#[test]
fn a_set_that_is_too_large_to_compare_in_pairs_decides_alike() {
    let filler = Vec::from_iter((0..300).map(|number| format!("other/{number}")));
    let mut listed = vec![
        ("office/#", 1),
        ("+/+/key", 0),
        ("office/lobby/key", 1),
        ("#", 0),
    ];
    listed.extend(filler.iter().map(|filter| (&**filter, 0)));
    let acl = acl(&listed);
    assert!(!reads(&acl, "office/door/key") && !acl.reads_all_of("office/#", ANN));
    assert!(reads(&acl, "office/door/state") && reads(&acl, "office/lobby/key"));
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
    assert!(reads(&acl(&listed), "secret/x"));
    let prefix = Acl::new(Vec::new(), rules(&listed, Matching::LongestPrefix));
    assert!(!reads(&prefix, "secret/x") && reads(&prefix, "secrets"));
}

#[test]
fn a_leading_wildcard_grants_no_dollar_topic_and_still_refuses_there() {
    let all = acl(&[("#", 3), ("+/broker/uptime", 1)]);
    assert!(!reads(&all, "$SYS/broker/uptime") && !writes(&all, "$x") && reads(&all, "a/$x"));
    assert!(!subscribes(&all, "$SYS/#") && !all.reads_all_of("$SYS/#", ANN));
    assert!(subscribes(&all, "$share/g/a/#") && !subscribes(&all, "$share/g/$SYS/#"));
    let named = acl(&[("$SYS/#", 3), ("+/broker/uptime", 1), ("+/+/key", 0)]);
    assert!(reads(&named, "$SYS/broker/uptime") && !writes(&named, "$SYS/broker/uptime"));
    assert!(!reads(&named, "$SYS/broker/key"));
}

#[test]
fn everything_and_comqtts_prefixes_include_dollar_topics() {
    let prefixes = rules(&[("#", 3)], Matching::LongestPrefix);
    for rules in [Arc::new(Rules::allow_all()), prefixes] {
        let acl = Acl::new(Vec::new(), rules);
        assert!(writes(&acl, "$x") && subscribes(&acl, "$SYS/#"));
        assert!(acl.reads_all_of("$SYS/#", ANN));
    }
}

#[test]
fn only_a_common_grant_that_could_refuse_is_overridden() {
    let rule = |(filter, access)| Rule::new(filter, Permission::from_number(access));
    let common = [
        ("telemetry/#", 2),
        ("own/%u/#", 3),
        ("$SYS/#", 1),
        ("key", 0),
    ]
    .map(rule);
    let of_user = |own| Rules::with_common(&[rule(own)], &common, Matching::Longest);
    assert_eq!(of_user(("#", 3)).overridden(), &common[..1]);
    for own in [("#", 2), ("plant/#", 3), ("telemetry/#", 3), ("#", 0)] {
        assert!(of_user(own).own().is_none(), "{own:?}");
    }
    let acl = Acl::new(Vec::new(), of_user(("#", 3)).into());
    assert!(reads(&acl, "telemetry/a") && acl.reads_all_of("telemetry/#", ANN));
    assert!(!reads(&acl, "key") && !writes(&acl, "$SYS/x") && reads(&acl, "$SYS/x"));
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
fn a_user_name_that_is_not_trusted_grants_nothing_in_any_layer() {
    let [list, source, role] = [
        [("list/%u", 3), ("open/%u", 0)],
        [("own/%u", 3), ("open/#", 3)],
        [("role/%u", 3), ("id/%c", 3)],
    ]
    .map(|listed| rules(&listed, Matching::Longest));
    let trusting = Acl::new(vec![list], source).with_roles(vec![role]);
    let acl = trusting.clone().without_username();
    for topic in ["list/ann", "own/ann", "role/ann", "open/bob"] {
        assert!(writes(&trusting, topic) && !writes(&acl, topic), "{topic}");
        assert!(
            !subscribes(&acl, topic) && !acl.reads_all_of(topic, ANN),
            "{topic}"
        );
    }
    assert!(writes(&acl, "id/c1"));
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
