// SPDX-License-Identifier: Apache-2.0
//! Tests of adoption, run against both Redis and the simulation's disk to show that the two behave alike.

use corqtt_port::handover::{Fate, SessionKind};
use corqtt_port::orphan::{ForwardTargets, OrphanedStore, OrphanedStores};
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::routes::{self, Serial};

use super::super::engine::EngineError;
use super::super::orphan::RedisStores;
use super::super::simulated::{Disk, Disks};
use super::*;

const NODE: &str = "n0";
const TARGETS: ForwardTargets = ForwardTargets {
    heir: 2,
    members: Vec::new(),
    index: 9,
};

/// For Redis and for the simulated disk: a store as its own node uses it, and the other nodes' access to it.
fn both() -> [(Reopened, Box<dyn OrphanedStores>); 2] {
    let (server, disk) = (Arc::new(Server::start()), Disk::with_pages_of(2048));
    let disks = Disks(vec![disk.clone()]);
    let double = Reopened::remote(move || {
        let mut disk = disk.clone();
        disk.take_over().expect("it is in memory");
        Box::new(disk)
    });
    [
        (
            Reopened::redis(&server, NODE),
            Box::new(RedisStores(server.settings())),
        ),
        (double, Box::new(disks)),
    ]
}

/// Commits the format row, without which no adopter opens the store.
fn write_format(store: &mut Reopened) -> engine::Result<()> {
    let mut writes = WriteBatch::default();
    writes.set(Table::Meta, FORMAT, rows::FORMAT.to_be_bytes().into());
    store.open().commit(writes)
}

/// A batch with one message per serial. Each topic is `STREAM/NUMBER`.
fn publishes(serials: &[(u64, u64)]) -> routes::Batch {
    let mut batch = routes::Batch::new(ShardId(0), 1);
    for &(stream, number) in serials {
        let entry = OutboxEntry {
            peer: 1,
            id: MessageId::default(),
            serial: Some(Serial { stream, number }),
            message: Arc::new(Message {
                topic: format!("{stream}/{number}").into(),
                qos: QoS::ExactlyOnce,
                ..Message::placeholder()
            }),
            publisher: 7,
            plain: true,
            groups: Vec::new(),
            passed_on: 0,
            retained: None,
            index: 1,
            only: None,
            at_ms: 0,
        };
        let item = entry.put(&mut batch, true);
        batch.items.push(item);
    }
    batch
}

/// The session `c`, which subscribes to everything.
fn keep_session(store: &mut Reopened) {
    write_format(store).expect("it is its own");
    let terms = Terms {
        username: None,
        version: Version::V5,
        expiry_secs: 3600,
    };
    let options = SubscribeOptions {
        qos: QoS::ExactlyOnce,
        ..SubscribeOptions::default()
    };
    store.keep(vec![
        Op::Session {
            client_id: "c".into(),
            terms,
            fresh: true,
        },
        Op::Subscribed {
            client_id: "c".into(),
            filter: "#".into(),
            options,
            subscription_id: 0,
        },
    ]);
}

fn copied_topics(orphan: &mut dyn OrphanedStore) -> Vec<String> {
    let copy = orphan.copy("c", TARGETS.index, true).expect("a session");
    let messages = copy.messages.iter().flat_map(|each| &each.message);
    messages.map(|message| message.topic.to_string()).collect()
}

#[test]
fn the_double_has_the_rows_that_redis_has() {
    for seed in 1..=4 {
        let [real, double] = both().map(|(mut store, _)| {
            renumbered::run_suite(&mut store, seed, 40);
            Table::ALL.map(|table| rows(store.open().engine, table))
        });
        assert_eq!(real, double, "seed {seed}");
    }
}

#[test]
fn whoever_has_opened_a_store_last_is_the_only_one_who_commits() {
    for (mut store, orphans) in both() {
        let pulse = || orphans.pulse(NODE).expect("it answers");
        write_format(&mut store).expect("it is its own");
        let before = pulse();
        assert_eq!(pulse(), before);
        write_format(&mut store).expect("it is its own");
        assert_ne!(pulse(), before);

        let mut orphan = orphans.open(NODE).expect("it is there");
        let adopted = pulse();
        assert!(matches!(
            write_format(&mut store),
            Err(EngineError::Adopted)
        ));
        assert_eq!(pulse(), adopted);
        orphan
            .receive(publishes(&[(5, 1)]), &TARGETS)
            .expect("the adopter may commit");

        store.open = None;
        write_format(&mut store).expect("its node is back");
        assert!(orphan.receive(publishes(&[(6, 1)]), &TARGETS).is_err());
        assert_eq!(
            (store.count(Table::Watermarks), store.count(Table::Intents)),
            (1, 1)
        );
    }
}

#[test]
fn an_adopter_finds_a_spool_that_the_tables_lack_and_ends_it() {
    let spool = SessionKind::Spool.id("hook");
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        store.keep(vec![Op::Session {
            client_id: spool.as_str().into(),
            terms: Terms {
                username: None,
                version: Version::V5,
                expiry_secs: u32::MAX,
            },
            fresh: true,
        }]);
        let mut orphan = orphans.open(NODE).expect("it is there");
        let found = orphan.queue_only_sessions().expect("it reads");
        assert_eq!(found, [spool.as_str()]);
        let ended = [(spool.clone(), TARGETS.index, Fate::Ended)];
        orphan.release_all(&ended, &TARGETS).expect("a commit");
        assert!(orphan.queue_only_sessions().expect("it reads").is_empty());
        assert!(orphan.filters("c").expect("it reads").is_some());
    }
}

#[test]
fn an_heir_takes_each_serial_and_each_will_once() {
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        let mut orphan = orphans.open(NODE).expect("it is there");
        for page in [[(5, 1), (8, 0), (8, 0)], [(5, 1), (5, 2), (8, 0)]] {
            orphan
                .receive(publishes(&page), &TARGETS)
                .expect("a commit");
        }
        orphan.settle(&TARGETS).expect("a commit");
        assert_eq!(copied_topics(&mut *orphan), ["5/1", "8/0", "5/2"]);
    }
}

#[test]
fn a_session_gets_its_messages_ahead_of_the_others_and_only_once() {
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        let mut orphan = orphans.open(NODE).expect("it is there");
        let (own, other) = (["c".to_owned()], ["cc".to_owned()]);
        let page = publishes(&[(5, 1), (5, 2)]);
        orphan.receive(page, &TARGETS).expect("a commit");
        orphan.settle_for(&other, &TARGETS).expect("it reads");
        assert!(copied_topics(&mut *orphan).is_empty());
        orphan.settle_for(&own, &TARGETS).expect("a commit");
        assert_eq!(copied_topics(&mut *orphan), ["5/1", "5/2"]);

        // the hand-over fails, and the next adopter knows nothing of it
        let mut orphan = orphans.open(NODE).expect("it is there");
        let page = publishes(&[(5, 3)]);
        orphan.receive(page, &TARGETS).expect("a commit");
        orphan.settle_for(&own, &TARGETS).expect("a commit");
        orphan.settle(&TARGETS).expect("a commit");
        assert_eq!(copied_topics(&mut *orphan), ["5/1", "5/2", "5/3"]);
    }
}

#[test]
fn a_will_that_was_in_time_reaches_a_session_that_is_adopted_after_its_client_has_returned() {
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        let mut orphan = orphans.open(NODE).expect("it is there");
        let will = publishes(&[(8, 0)]);
        orphan.receive(will, &TARGETS).expect("a commit");
        orphan.settle_for(&[], &TARGETS).expect("a commit");
        assert_eq!(orphan.drop_wills(&|_| true).expect("it reads"), 0);
        orphan.settle(&TARGETS).expect("a commit");
        assert_eq!(copied_topics(&mut *orphan), ["8/0"]);
    }
}

#[test]
fn a_late_message_reaches_a_session_whether_its_hand_over_fails_or_succeeds() {
    let targets = ForwardTargets {
        members: vec![2],
        ..TARGETS
    };
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        // the record that the copy leaves covers every message of this test
        let mut first = orphans.open(NODE).expect("it is there");
        first.copy("c", 5, false).expect("a session");
        drop(first);

        let mut orphan = orphans.open(NODE).expect("it is there");
        let receive = |orphan: &mut dyn OrphanedStore, number| {
            orphan
                .receive(publishes(&[(5, number)]), &targets)
                .expect("a commit");
            orphan.settle(&targets).expect("a commit");
            assert!(
                orphan.parcels(2, &[]).expect("it reads").is_empty(),
                "no member has the session"
            );
        };
        receive(&mut *orphan, 1);
        assert_eq!(copied_topics(&mut *orphan), ["5/1"]);

        // this hand-over fails after the copy
        receive(&mut *orphan, 2);
        orphan.filters("c").expect("it reads");
        orphan.settle(&targets).expect("a commit");
        assert_eq!(copied_topics(&mut *orphan), ["5/1", "5/2"]);

        receive(&mut *orphan, 3);
        orphan
            .release("c", 8, Fate::Copied { shared_upto: 0 }, &targets)
            .expect("a commit");
        orphan.settle(&targets).expect("a commit");
        let relayed = orphan.parcels(2, &[]).expect("it reads");
        let relayed = Vec::from_iter(
            relayed
                .iter()
                .map(|entry| (entry.message.topic.as_str(), entry.only.as_deref())),
        );
        assert_eq!(relayed, [("5/3", Some("c"))]);
    }
}

#[test]
fn an_adopter_passes_on_a_message_between_shards_whose_group_member_has_moved_away() {
    const GROUP: &str = "$share/g/a/b";
    for (mut store, orphans) in both() {
        keep_session(&mut store);
        let will = IntentRecord {
            message: Arc::new(Message {
                qos: QoS::AtLeastOnce,
                ..(*message("a/b", None)).clone()
            }),
            plain: 0,
            groups: vec![(GROUP.into(), ShardId(0))],
            ..intent(1)
        };
        let owed = Box::new(will.with_will_id(Some(7)));
        let publisher = None;
        store.keep(vec![subscribed("c", GROUP), Op::Owed { publisher, owed }]);
        let mut orphan = orphans.open(NODE).expect("it is there");
        let moved = Fate::Copied { shared_upto: 0 };
        orphan.release("c", 8, moved, &TARGETS).expect("a commit");
        for _ in 0..2 {
            orphan.settle(&TARGETS).expect("a commit");
        }
        let passed_on = orphan.parcels(TARGETS.heir, &[]).expect("it reads");
        let receivers = Vec::from_iter(
            passed_on
                .into_iter()
                .map(|entry| (entry.plain, entry.groups, entry.serial)),
        );
        assert_eq!(
            receivers,
            [(false, vec![GROUP.into()], Some(Serial::of_will(7)))]
        );
    }
}
