// SPDX-License-Identifier: Apache-2.0
use std::collections::BTreeMap;

use bytes::Bytes;
use corqtt_codec::QoS;

use super::*;
use crate::hash::scatter;

fn message(topic: &str, payload: &'static str, expires_at_ms: Option<u64>) -> Arc<Message> {
    Arc::new(Message {
        topic: topic.into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: Box::default(),
        expires_at_ms,
        payload: Bytes::from_static(payload.as_bytes()),
    })
}

const fn at(time: u64) -> Stamp {
    Stamp { time, origin: 0 }
}

fn retaining(topics: &[&str]) -> Retained {
    let mut retained = Retained::new();
    for topic in topics {
        assert!(retained.set(message(topic, "x", None), at(1)));
    }
    retained
}

#[test]
fn what_a_store_gives_back_is_kept_as_if_it_had_been_published() {
    let topics = ["a", "a/b", "b", "$SYS/x"];
    let mut restored = Retained::new();
    let stamped = |topic: &&str| (message(topic, "x", None), at(1));
    restored.restore(topics.iter().map(stamped).collect());
    let mut published = retaining(&topics);
    for retained in [&mut restored, &mut published] {
        assert!(!retained.set(message("a/b", "old", None), at(0)));
        assert!(retained.set(message("b", "", None), at(2)));
    }
    assert_eq!(found(&restored, "#"), ["a", "a/b"]);
    assert_eq!(found(&restored, "#"), found(&published, "#"));
    let sizes = |table: &Retained| {
        (
            table.len(),
            table.bytes(),
            table.of_clients(),
            table.memory_bytes(),
        )
    };
    assert_eq!(sizes(&restored), sizes(&published));
}

fn topic(text: &str) -> TopicName<'_> {
    TopicName::parse(text).expect("a topic")
}

fn filter(text: &str) -> TopicFilter<'_> {
    TopicFilter::parse(text).expect("a filter")
}

/// All topics that match, in pages of `work_max`, and how many pages that took.
fn pages(retained: &Retained, text: &str, work_max: usize, now: u64) -> (Vec<String>, usize) {
    let mut cursor = Cursor::new();
    let mut found = Vec::new();
    let mut pages = 1;
    while !retained.page(filter(text), &mut cursor, work_max, now, &mut found) {
        pages += 1;
    }
    (
        found
            .iter()
            .map(|(message, _)| message.topic.to_string())
            .collect(),
        pages,
    )
}

fn found(retained: &Retained, text: &str) -> Vec<String> {
    pages(retained, text, 3, 0).0
}

// [MQTT-3.3.1-5] [MQTT5-3.3.1-5]
#[test]
fn the_last_message_of_a_topic_is_kept() {
    let mut retained = retaining(&["a"]);
    assert!(retained.set(message("a", "second", None), at(2)));
    let (message, stamp) = retained.get(topic("a"), 0).expect("kept");
    assert_eq!((message.payload.as_ref(), stamp), (&b"second"[..], at(2)));
    assert_eq!((retained.len(), retained.bytes()), (1, 7));
}

// [MQTT-3.3.1-10] [MQTT-3.3.1-11] [MQTT5-3.3.1-6] [MQTT5-3.3.1-7]
#[test]
fn retain_with_empty_payload_clears_topic() {
    let mut retained = retaining(&["a", "b"]);
    assert!(retained.set(message("a", "", None), at(2)));
    assert!(retained.get(topic("a"), 0).is_none());
    assert!(retained.set(message("never", "", None), at(2)));
    assert_eq!((retained.len(), retained.bytes()), (1, 2));
}

#[test]
fn growth_is_what_a_message_adds() {
    let mut retained = retaining(&["a"]);
    for (name, payload, stamp, growth) in [
        ("b", "12", 2, (1, 3)),
        ("a", "12", 2, (0, 1)),
        ("a", "1", 2, (0, 0)),
        ("a", "", 2, (0, 0)),
        ("b", "", 2, (0, 0)),
        ("a", "much longer, but older", 0, (0, 0)),
    ] {
        let new = message(name, payload, None);
        assert_eq!(retained.growth(&new, at(stamp)), growth, "{name} {payload}");
        let mut after = retaining(&["a"]);
        let before = (after.len(), after.bytes());
        after.set(new, at(stamp));
        let grown = (
            after.len().saturating_sub(before.0),
            after.bytes().saturating_sub(before.1),
        );
        assert_eq!(grown, growth, "{name} {payload}");
    }
    // a repeat of the same message is refused
    assert!(!retained.set(message("a", "x", None), at(1)));
}

#[test]
fn an_older_message_or_clear_is_refused() {
    let mut retained = Retained::new();
    let newest = Stamp { time: 5, origin: 2 };
    assert!(retained.set(message("a", "new", None), newest));
    assert!(!retained.set(message("a", "old", None), Stamp { time: 5, origin: 1 }));
    assert!(!retained.set(message("a", "", None), at(4)));
    assert!(!retained.set(message("a", "again", None), newest));
    assert_eq!(
        retained.get(topic("a"), 0).map(|(_, stamp)| stamp),
        Some(newest)
    );
}

#[test]
fn a_message_older_than_the_clear_of_its_topic_stays_away() {
    let mut retained = retaining(&["there"]);
    for name in ["there", "never"] {
        assert!(retained.set(message(name, "", None), at(5)));
        let older = message(name, "older", None);
        assert_eq!(retained.growth(&older, at(4)), (0, 0));
        assert!(!retained.set(older, at(4)), "{name}");
        assert!(!retained.set(message(name, "", None), at(3)), "{name}");
        assert!(!retained.set(message(name, "older", None), at(4)), "{name}");
        assert!(retained.set(message(name, "newer", None), at(6)), "{name}");
    }
    assert_eq!(retained.len(), 2);
}

#[test]
fn an_expired_message_is_not_found_and_then_removed() {
    let mut retained = retaining(&["stays/1", "stays/2"]);
    retained.set(message("goes/1", "x", Some(100)), at(1));
    retained.set(message("goes/2", "x", Some(200)), at(1));
    assert!(retained.get(topic("goes/1"), 99).is_some());
    assert!(retained.get(topic("goes/1"), 100).is_none());
    assert_eq!(
        pages(&retained, "#", 10, 100).0,
        ["goes/2", "stays/1", "stays/2"]
    );
    let removed: Vec<_> = (0..3)
        .flat_map(|_| retained.expire_step(1, usize::MAX, 100))
        .collect();
    assert_eq!(removed, [(message("goes/1", "x", Some(100)), at(1))]);
    assert_eq!(retained.len(), 3);
    let removed = retained.expire_step(10, usize::MAX, 300);
    assert_eq!(removed, [], "the sweep goes on where it was");
    assert_eq!(retained.expire_step(10, usize::MAX, 300).len(), 1);
    assert_eq!((retained.len(), retained.bytes()), (2, 16));
}

#[test]
fn a_sweep_ends_with_the_bytes_that_it_may_remove() {
    let mut retained = retaining(&["stays"]);
    for name in ["goes/1", "goes/2", "goes/3"] {
        retained.set(message(name, "four", Some(100)), at(1));
    }
    let mut steps = (0..3).map(|_| retained.expire_step(10, 11, 100).len());
    assert_eq!(steps.next(), Some(2), "the second one reaches it");
    assert_eq!(steps.next(), Some(1));
    assert_eq!(steps.next(), Some(0));
}

#[test]
fn a_sweep_without_anything_that_expires_looks_at_nothing() {
    let mut retained = retaining(&["a", "b"]);
    retained.set(message("c", "x", Some(1)), at(1));
    retained.set(message("c", "x", None), at(2));
    assert_eq!(retained.expire_step(2, usize::MAX, 10), []);
    assert_eq!(retained.sweep, Cursor::new());
}

#[test]
fn an_exact_filter_finds_its_topic() {
    let retained = retaining(&["a", "a/b", "a/b/c"]);
    assert_eq!(found(&retained, "a/b"), ["a/b"]);
    assert_eq!(found(&retained, "b"), [""; 0]);
}

#[test]
fn levels_with_bytes_below_the_slash_do_not_hide_what_is_below_a_level() {
    let retained = retaining(&["a", "a!", "a!/b", "a/b", "a/c", "a-b", "a0", "ab/b", " /b"]);
    assert_eq!(found(&retained, "a/+"), ["a/b", "a/c"]);
    assert_eq!(found(&retained, "a/#"), ["a", "a/b", "a/c"]);
    assert_eq!(found(&retained, "+/b"), [" /b", "a!/b", "a/b", "ab/b"]);
}

#[test]
fn empty_levels_are_levels() {
    let retained = retaining(&["/", "//", "/a", "a/", "a//b"]);
    assert_eq!(found(&retained, "+/+"), ["/", "/a", "a/"]);
    assert_eq!(found(&retained, "/+"), ["/", "/a"]);
    assert_eq!(found(&retained, "a/+/b"), ["a//b"]);
    assert_eq!(found(&retained, "/#"), ["/", "//", "/a"]);
}

// [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
#[test]
fn first_level_wildcards_do_not_see_dollar_topics() {
    let retained = retaining(&["!", "$SYS/uptime", "$x", "%", "a/uptime"]);
    assert_eq!(found(&retained, "#"), ["!", "%", "a/uptime"]);
    assert_eq!(found(&retained, "+/uptime"), ["a/uptime"]);
    assert_eq!(found(&retained, "$SYS/#"), ["$SYS/uptime"]);
}

#[test]
fn what_cannot_match_is_skipped() {
    let mut retained = Retained::new();
    for device in 0..100 {
        for reading in 0..100 {
            retained.set(
                message(&format!("device{device}/sensors/{reading}"), "x", None),
                at(1),
            );
        }
        retained.set(message(&format!("device{device}/status"), "x", None), at(1));
    }
    let (topics, looks) = pages(&retained, "+/status", 1, 0);
    assert_eq!(topics.len(), 100);
    assert!(looks < 100 * 25, "{looks} of 10,100 topics were looked at");
    let (topics, looks) = pages(&retained, "device7/sensors/+", 1, 0);
    assert_eq!(topics.len(), 100);
    assert!(looks < 110, "{looks}");
}

#[test]
fn a_page_looks_at_no_more_than_it_may() {
    let topics: Vec<String> = (0..100).map(|number| format!("a/{number}/x")).collect();
    let retained = retaining(&topics.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(pages(&retained, "a/+/x", 40, 0).1, 3);
    // passing over a block is work too
    let (found, looks) = pages(&retained, "a/+/y", 1, 0);
    assert!(found.is_empty());
    assert!(looks >= 100 / 32, "{looks}");
}

#[test]
fn a_level_behind_wildcards_is_found_without_reading_most_topics() {
    let mut retained = retaining(&["site/3/dev7/alarm"]);
    for number in 0..10_000 {
        let name = format!(
            "site/{}/dev{}/m{}",
            number / 20,
            number / 2 % 10,
            number % 2
        );
        retained.set(message(&name, "x", None), at(1));
    }
    for (text, count) in [("+/+/+/alarm", 1), ("site/+/dev77/#", 0), ("+/+/+", 0)] {
        let (topics, looks) = pages(&retained, text, 1, 0);
        assert_eq!(topics.len(), count, "{text}");
        // a test's blocks have 16 topics or more
        assert!(looks < 10_000 / 16 + 100, "{text}: {looks}");
    }
}

#[test]
fn levels_beyond_those_of_a_signature_count_too() {
    let deep = |levels: usize, last: &str| format!("{}{last}", "a/".repeat(levels));
    let names: Vec<_> = (13..19)
        .flat_map(|levels| [deep(levels, "x"), deep(levels, "y")])
        .collect();
    let retained = retaining(&names.iter().map(String::as_str).collect::<Vec<_>>());
    for levels in 13..19 {
        let wildcards = "+/".repeat(levels);
        for last in ["x", "x/#"] {
            assert_eq!(
                found(&retained, &format!("{wildcards}{last}")),
                [deep(levels, "x")]
            );
        }
    }
}

#[test]
fn topics_stay_in_order_while_the_table_grows_and_shrinks() {
    let (mut retained, mut model) = (Retained::new(), BTreeMap::new());
    for step in 0..6000 {
        let name = (scatter(step) % 400).to_string();
        // three phases of mostly insertions, each followed by one of mostly deletions
        let is_deletion = (step / 1000 % 2 == 1) != step.is_multiple_of(16);
        let payload = if is_deletion { "" } else { "x" };
        assert!(retained.set(message(&name, payload, None), at(step + 1)));
        match is_deletion {
            true => model.remove(&name),
            false => model.insert(name.clone(), at(step + 1)),
        };
        let listed = retained.list(&name, 0);
        let listed = listed.map(|(topic, live)| (topic, live.expect("it never expires").1));
        let expected = model.range(name.clone()..);
        assert!(listed.eq(expected.map(|(topic, stamp)| (topic.as_str(), *stamp))));
        assert_eq!(retained.len(), model.len());
    }
    assert!(found(&retained, "+").iter().eq(model.keys()));
}

/// Changes topics between pages. A topic that exists throughout must be found once, and one that never exists must not be
/// found.
fn run(seed: u64) {
    let mut random = seed;
    let mut draw = |below: u64| {
        random = scatter(random);
        random % below
    };
    let levels = ["a", "b", "", "a-", "$s", "~"];
    let name = |draw: &mut dyn FnMut(u64) -> u64| {
        let name: Vec<&str> = (0..=draw(4)).map(|_| levels[draw(6) as usize]).collect();
        name.join("/")
    };
    let mut retained = Retained::new();
    let mut model: BTreeMap<String, bool> = BTreeMap::new();
    let mut time = 0;
    for _ in 0..200 {
        let topic = name(&mut draw);
        if !topic.is_empty() {
            time += 1;
            retained.set(message(&topic, "x", None), at(time));
            model.insert(topic, true);
        }
    }
    for _ in 0..30 {
        let mut text = name(&mut draw).replace('b', "+");
        if draw(3) == 0 {
            text.push_str(if text.is_empty() { "#" } else { "/#" });
        }
        let Ok(parsed) = TopicFilter::parse(&text) else {
            continue;
        };
        let work_max = 1 + draw(20) as usize;
        let mut cursor = Cursor::new();
        let mut found = Vec::new();
        // true: the topic has existed throughout the scan
        model.values_mut().for_each(|always| *always = true);
        let mut ever: Vec<String> = model.keys().cloned().collect();
        while !retained.page(parsed, &mut cursor, work_max, 0, &mut found) {
            let topic = name(&mut draw);
            if topic.is_empty() {
                continue;
            }
            time += 1;
            if draw(2) == 0 {
                retained.set(message(&topic, "", None), at(time));
                model.remove(&topic);
            } else {
                retained.set(message(&topic, "y", None), at(time));
                model.entry(topic.clone()).or_insert(false);
                ever.push(topic);
            }
        }
        let mut topics: Vec<&str> = found
            .iter()
            .map(|(message, _)| message.topic.as_str())
            .collect();
        topics.sort_unstable();
        assert!(
            topics.windows(2).all(|pair| pair[0] != pair[1]),
            "seed {seed} {text}: found twice in {topics:?}"
        );
        for found in &topics {
            assert!(parsed.matches(topic(found)), "seed {seed} {text}: {found}");
            assert!(
                ever.iter().any(|known| known == found),
                "seed {seed} {text}: {found}"
            );
        }
        for (known, always) in &model {
            if *always && parsed.matches(topic(known)) {
                assert!(
                    topics.contains(&known.as_str()),
                    "seed {seed} {text}: missed {known}"
                );
            }
        }
    }
    assert_eq!(retained.len(), model.len());
    assert_eq!(
        retained.bytes(),
        model.keys().map(|topic| topic.len() + 1).sum::<usize>()
    );
}

#[test]
fn pages_agree_with_a_naive_list_while_messages_come_and_go() {
    for seed in 0..200 {
        run(seed);
    }
}

#[test]
fn what_the_broker_says_of_itself_counts_apart() {
    for (topic, expected) in [
        ("$SYS", true),
        ("$SYS/", true),
        ("$SYS/broker/uptime", true),
        ("$SYSTEM", false),
        ("$sys/broker", false),
        ("a/$SYS/b", false),
        ("SYS", false),
    ] {
        assert_eq!(is_system(topic), expected, "{topic}");
    }
    let mut retained = retaining(&["a", "$SYS/broker/uptime", "$SYS/broker/time"]);
    assert_eq!((retained.len(), retained.of_clients()), (3, 1));
    let one = message("a", "x", None).size();
    assert_eq!(retained.bytes_of_clients(), one);
    // replace one message, delete one, and add one that expires
    retained.set(message("$SYS/broker/uptime", "longer", None), at(2));
    retained.set(message("$SYS/broker/time", "", None), at(2));
    retained.set(message("b", "y", Some(10)), at(2));
    assert_eq!((retained.len(), retained.of_clients()), (3, 2));
    assert_eq!(retained.expire_step(100, usize::MAX, 10).len(), 1);
    assert_eq!((retained.len(), retained.of_clients()), (2, 1));
    assert_eq!(retained.bytes_of_clients(), one);
    let system = message("$SYS/broker/uptime", "longer", None).size();
    assert_eq!(retained.bytes(), one + system);
}

/// Two nodes each have messages that the other lacks. After exchanging the differing buckets, both have the newest messages.
#[test]
fn a_survey_of_what_differs_makes_two_nodes_equal() {
    let digests: [Arc<Digests>; 2] = Default::default();
    let mut nodes = digests.clone().map(Retained::shared);
    for name in ["both", "cleared/1", "cleared/2", "changed"] {
        for node in &mut nodes {
            assert!(node.set(message(name, "x", None), at(1)));
        }
    }
    for (node, name, payload, time) in [
        (0, "only/1", "x", 2),
        (0, "cleared/1", "", 2),
        (1, "changed", "newer", 3),
        (1, "cleared/2", "", 3),
        (1, "$SYS/own", "x", 3),
        (1, "only/2", "x", 3),
    ] {
        assert!(nodes[node].set(message(name, payload, None), at(time)));
    }
    let parts = digests[0].differing(&digests[1].sums()).expect("as many");
    assert!(parts.contains("changed") && !parts.contains("both"));
    for (from, to) in [(0, 1), (1, 0)] {
        let (mut survey, mut found) = (Survey::new(false), Vec::new());
        while !nodes[from].survey(&parts, &mut survey, 2, 0, &mut found) {}
        assert!(found.iter().all(|(message, _)| message.topic != "both"));
        for (message, stamp) in found {
            nodes[to].set(message, stamp);
        }
    }
    let parts = digests[0].differing(&digests[1].sums()).expect("as many");
    assert!(parts.is_empty());
    assert_eq!(nodes[0].digest(), nodes[1].digest());
    assert_eq!(
        found(&nodes[0], "#"),
        ["both", "changed", "only/1", "only/2"]
    );
}

#[test]
fn what_nobody_remembers_does_not_come_back_with_a_member_that_was_away() {
    const MINUTES: u64 = 60 * 1_000_000_000;
    let digests = Arc::<Digests>::default();
    let mut retained = Retained::shared(digests.clone());
    retained.set(message("old", "x", None), at(MINUTES));
    for number in 0..70_000 {
        let name = if number == 0 { "old" } else { "other" };
        assert!(retained.set(message(name, "", None), at(5 * MINUTES + number)));
    }
    // the message was here when all members were in sync
    retained.set_passed(2 * MINUTES);
    assert!(!retained.set(message("old", "x", None), at(MINUTES)));
    assert!(retained.set(message("new", "x", None), at(9 * MINUTES)));
    // the node that brought the message back gets a tombstone for it
    let away = Arc::<Digests>::default();
    let mut member = Retained::shared(away.clone());
    assert!(member.set(message("old", "x", None), at(MINUTES)));
    let parts = digests.differing(&away.sums()).expect("as many");
    let (mut survey, mut found) = (Survey::new(false), Vec::new());
    assert!(retained.survey(&parts, &mut survey, usize::MAX, 0, &mut found));
    for (message, stamp) in found {
        member.set(message, stamp);
    }
    assert_eq!(member.digest(), retained.digest());
    assert_eq!(member.len(), 1);
}

#[test]
fn a_new_member_takes_what_is_older_than_removals_that_it_forgot() {
    const MINUTES: u64 = 60 * 1_000_000_000;
    let mut retained = Retained::shared(Arc::default());
    for number in 0..70_000 {
        assert!(retained.set(message("other", "", None), at(5 * MINUTES + number)));
    }
    assert!(retained.set(message("old", "x", None), at(MINUTES)));
    assert_eq!(retained.len(), 1);
}

#[test]
fn what_has_expired_elsewhere_goes_here_too() {
    let mut retained = Retained::new();
    assert!(retained.set(message("a", "x", Some(1)), at(1)));
    assert!(!retained.set(message("a", "x", Some(1)), at(1)));
    assert!(retained.set(message("a", "", None), at(1)));
    assert!(retained.is_empty());
    assert!(
        !retained.set(message("a", "x", Some(1)), at(1)),
        "it is removed"
    );
}
