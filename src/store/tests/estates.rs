// SPDX-License-Identifier: Apache-2.0
//! Tests of adoption, run against both Redis and the simulation's disk to show that the two behave alike.

use corqtt_port::estate::{Estates, Onward};
use corqtt_port::outbox::Parcel;
use corqtt_port::routes::{self, Serial};

use super::super::engine::EngineError;
use super::super::estate::InRedis;
use super::super::simulated::{Disk, Disks};
use super::*;

const NODE: &str = "n0";
const ONWARD: Onward = Onward {
    heir: 2,
    members: Vec::new(),
    index: 9,
};

/// For Redis and for the simulated disk: a store as its own node uses it, and the other nodes' access to it.
fn both() -> [(Reopened, Box<dyn Estates>); 2] {
    let (server, disk) = (Arc::new(Server::start()), Disk::default());
    let disks = Disks(vec![disk.clone()]);
    let double = Reopened::remote(move || {
        let mut disk = disk.clone();
        disk.take_over().expect("it is in memory");
        Box::new(disk)
    });
    [
        (
            Reopened::redis(&server, NODE),
            Box::new(InRedis(server.settings())),
        ),
        (double, Box::new(disks)),
    ]
}

/// Commits the format row, without which no adopter opens the store.
fn write_format(store: &mut Reopened) -> engine::Result<()> {
    let mut group = Group::default();
    group.set(Table::Meta, FORMAT, rows::FORMAT.to_be_bytes().into());
    store.open().commit(group)
}

/// A batch with one message per serial. Each topic is `STREAM/NUMBER`.
fn parcels(serials: &[(u64, u64)]) -> routes::Batch {
    let mut batch = routes::Batch::new(ShardId(0), 1);
    for &(stream, number) in serials {
        let parcel = Parcel {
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
        let item = parcel.put(&mut batch, true);
        batch.items.push(item);
    }
    batch
}

#[test]
fn the_double_has_the_rows_that_redis_has() {
    for seed in 1..=4 {
        let [real, double] = both().map(|(mut store, _)| {
            suite::run(&mut store, seed, 40);
            Table::ALL.map(|table| rows(store.open().engine, table))
        });
        assert_eq!(real, double, "seed {seed}");
    }
}

#[test]
fn whoever_has_opened_a_store_last_is_the_only_one_who_commits() {
    for (mut store, estates) in both() {
        let pulse = || estates.pulse(NODE).expect("it answers");
        write_format(&mut store).expect("it is its own");
        let before = pulse();
        assert_eq!(pulse(), before);
        write_format(&mut store).expect("it is its own");
        assert_ne!(pulse(), before);

        let mut estate = estates.open(NODE).expect("it is there");
        let inherited = pulse();
        assert!(matches!(
            write_format(&mut store),
            Err(EngineError::Inherited)
        ));
        assert_eq!(pulse(), inherited);
        estate
            .receive(parcels(&[(5, 1)]), &ONWARD)
            .expect("it is the heir's");

        store.open = None;
        write_format(&mut store).expect("its node is back");
        assert!(estate.receive(parcels(&[(6, 1)]), &ONWARD).is_err());
        assert_eq!(
            (store.count(Table::Marks), store.count(Table::Owed)),
            (1, 1)
        );
    }
}

#[test]
fn an_heir_takes_each_serial_and_each_will_once() {
    for (mut store, estates) in both() {
        write_format(&mut store).expect("it is its own");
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
        let mut estate = estates.open(NODE).expect("it is there");
        for page in [[(5, 1), (8, 0), (8, 0)], [(5, 1), (5, 2), (8, 0)]] {
            estate.receive(parcels(&page), &ONWARD).expect("a commit");
        }
        estate.settle(&ONWARD).expect("a commit");
        let copy = estate.copy("c", ONWARD.index, true).expect("a session");
        let messages = copy.messages.iter().flat_map(|each| &each.message);
        let topics: Vec<_> = messages.map(|message| message.topic.as_str()).collect();
        assert_eq!(topics, ["5/1", "8/0", "5/2"]);
    }
}
