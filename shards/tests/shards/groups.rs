// SPDX-License-Identifier: Apache-2.0
//! Where the store has a shared group's messages after each commit, while they move from a backlog to members and back.

use std::collections::{BTreeMap, BTreeSet};

use corqtt_port::store::Op;
use corqtt_session::Change;
use corqtt_shards::DeclaredGroup;
use corqtt_topics::Strategy;

use super::frozen::Frozen;
use super::*;

const GROUP: &str = "$share/g/t";
const MESSAGES: u8 = 40;

/// After each commit: in how many places the store has each message, by its one byte of payload.
fn places(broker: &Frozen) -> Vec<BTreeMap<u8, usize>> {
    let (mut queued, mut recorded) = (BTreeMap::new(), BTreeMap::new());
    let mut apply = |ops: Vec<Op>| {
        for op in ops {
            match op {
                Op::Changed { client_id, change } => match change {
                    Change::Enqueued { seq, message, .. } => {
                        queued.insert((client_id, seq), message.payload[0]);
                    }
                    Change::Dequeued { seq } => _ = queued.remove(&(client_id, seq)),
                    _ => {}
                },
                Op::SessionEnded { client_id } => queued.retain(|(id, _), _| *id != client_id),
                Op::Owed { owed, .. } => _ = recorded.insert(owed.id, owed.message.payload[0]),
                Op::Settled { id, .. } => _ = recorded.remove(&id),
                _ => {}
            }
        }
        let mut places = BTreeMap::new();
        for payload in queued.values().chain(recorded.values()) {
            *places.entry(*payload).or_default() += 1;
        }
        places
    };
    broker.store.batches().into_iter().map(&mut apply).collect()
}

/// Leaves a backlog on shard 0, whose only member is away. Returns the number of commits so far.
fn leave_backlog(broker: &mut Frozen, qos: u8) -> usize {
    let mut away = broker.subscriber(&on_shard(0, "away"), GROUP, 1);
    broker.send(&mut away, &[0xE0, 0]);
    let mut publisher = broker.client("p");
    let publish = |number: u8| publish_bytes(0x30 | qos << 1, "t", number.into(), &[number]);
    broker.send(
        &mut publisher,
        &Vec::from_iter((1..=MESSAGES).flat_map(publish)),
    );
    broker.store.batches().len()
}

/// Lets reports and commits that wait for a time go.
fn wait(broker: &mut Frozen, millis: u64) {
    for _ in 0..millis / 100 {
        broker.advance(Duration::from_millis(100));
    }
}

/// The packet id and the payload of the next PUBLISH to `t`.
fn next_job(client: &mut Client) -> ([u8; 2], u8) {
    let (kind, body) = client.packet();
    assert_eq!(kind & 0xF0, 0x30);
    ([body[3], body[4]], *body.last().expect("a payload"))
}

#[test]
fn a_message_that_goes_to_a_member_on_another_shard_is_always_stored_and_at_qos_2_once() {
    for qos in [1, 2] {
        Frozen::run(2, |broker| {
            let before = leave_backlog(broker, qos);
            let mut worker = broker.subscriber(&on_shard(1, "worker"), GROUP, 100);
            wait(broker, 1000);
            let jobs = [(); 4].map(|()| next_job(&mut worker).1);
            assert_eq!(jobs, [1, 2, 3, 4]);
            broker.expect_silence(&mut worker);
            let places = places(broker);
            assert!(places.len() > before + 1);
            for after_commit in &places[before - 1..] {
                assert_eq!(after_commit.len(), usize::from(MESSAGES));
                assert!(qos == 1 || after_commit.values().all(|count| *count == 1));
            }
            assert!(places[places.len() - 1].values().all(|count| *count == 1));
        });
    }
}

#[test]
fn a_declared_group_takes_a_dead_letter_before_it_has_a_route() {
    for strategy in [Strategy::RoundRobin, Strategy::Sticky] {
        let declare = |config: &mut Config| {
            config.mqtt.groups.strategy = strategy;
            config.mqtt.groups.declared = vec![DeclaredGroup::new("g", "t", None)];
        };
        let test = |broker: &mut Frozen| {
            let job = Message {
                topic: "t".into(),
                qos: QoS::AtLeastOnce,
                payload: vec![7].into(),
                ..Message::placeholder()
            };
            assert_eq!(broker.resend_job(GROUP, job), Some(Outcome::Done));
            let mut worker = broker.subscriber("worker", GROUP, 1);
            wait(broker, 2000);
            assert_eq!(next_job(&mut worker).1, 7);
        };
        Frozen::run_equipped(2, declare, |_| {}, test);
    }
}

#[test]
fn what_a_member_leaves_is_always_stored_and_comes_first_under_new_packet_ids() {
    Frozen::run(2, |broker| {
        let before = leave_backlog(broker, 1);
        let id = on_shard(0, "first");
        let mut first = broker.subscriber(&id, GROUP, 3);
        let held = [(); 3].map(|()| next_job(&mut first));
        broker.send(&mut first, &[0xE0, 0]);
        let mut second = broker.subscriber(&on_shard(0, "second"), GROUP, 1);
        let (packet_id, job) = next_job(&mut second);
        assert_eq!(job, 4);
        wait(broker, 4000);
        for after_commit in &places(broker)[before - 1..] {
            assert_eq!(after_commit.len(), usize::from(MESSAGES));
        }
        broker.send(&mut second, &[0x40, 2, packet_id[0], packet_id[1]]);
        assert_eq!(next_job(&mut second).1, 1);

        let mut back = broker.open();
        broker.send(&mut back, &commits::persistent_connect(&id, false, 600, 2));
        assert_eq!(back.packet().0, 0x20);
        let again = [(); 2].map(|()| next_job(&mut back));
        assert_eq!(again.map(|(_, job)| job), [2, 3]);
        let ids = BTreeSet::from_iter(held.iter().chain(&again).map(|(id, _)| id));
        assert_eq!(ids.len(), 5);
    });
}

#[test]
fn a_clean_member_gets_a_qos_2_message_only_once_the_store_no_longer_has_it() {
    Frozen::run(1, |broker| {
        leave_backlog(broker, 2);
        let mut worker = broker.client("worker");
        broker.store.hold(true);
        broker.send(&mut worker, &subscribe_bytes(1, GROUP, 2));
        assert_eq!(worker.packet().0, 0x90);
        broker.expect_silence(&mut worker);
        broker.store.hold(false);
        broker.confirm_commit();
        assert_eq!(next_job(&mut worker).1, 1);
        assert!(!places(broker).pop().expect("a commit").contains_key(&1));
    });
}

#[test]
fn a_clean_member_of_a_stored_group_leaves_its_messages_in_the_store_until_it_acknowledges() {
    Frozen::run(1, |broker| {
        leave_backlog(broker, 1);
        let mut worker = broker.client("worker");
        broker.send(&mut worker, &subscribe_bytes(1, GROUP, 1));
        assert_eq!(worker.packet().0, 0x90);
        let ([high, low], job) = next_job(&mut worker);
        wait(broker, 1000);
        assert!(places(broker).pop().expect("a commit").contains_key(&job));
        broker.send(&mut worker, &[0x40, 2, high, low]);
        broker.send(&mut worker, &[0xE0, 0]);
        wait(broker, 1000);
        let left = places(broker).pop().expect("a commit");
        assert!(left.into_iter().eq((2..=MESSAGES).map(|job| (job, 1))));
    });
}

#[test]
fn a_backlog_ends_a_day_after_its_last_member() {
    for (hours, left) in [(23, MESSAGES), (25, 0)] {
        Frozen::run(2, |broker| {
            leave_backlog(broker, 1);
            // a clean start ends the member's session
            broker.client(&on_shard(0, "away"));
            wait(broker, 1000);
            for _ in 0..hours {
                broker.advance(Duration::from_secs(3600));
            }
            wait(broker, 1000);
            let stored = places(broker).pop().expect("a commit");
            assert_eq!(stored.len(), usize::from(left));
            let mut next = broker.subscriber(&on_shard(1, "next"), GROUP, 1);
            wait(broker, 1000);
            if left > 0 {
                assert_eq!(next_job(&mut next).1, 1);
            }
            broker.expect_silence(&mut next);
        });
    }
}
