// SPDX-License-Identifier: Apache-2.0
//! A run is consecutive messages of one publisher, topic and QoS, which a shard matches only once. Each must still be
//! delivered as if it had come alone.

use crate::client::{packet, text};

use super::*;

const PLAIN: [Setup; 2] = [
    setup(1, Runtime::Epoll, false),
    setup(2, Runtime::Epoll, false),
];

fn puback(id: u16) -> (u8, Vec<u8>) {
    (0x40, id.to_be_bytes().to_vec())
}

/// PUBLISH of 5.0 to the topic `t`.
fn publish_v5(first: u8, id: &[u8], properties: &[u8], payload: &[u8]) -> Vec<u8> {
    let length = [properties.len() as u8];
    packet(
        first,
        &[&text("t"), id, &length, properties, payload].concat(),
    )
}

fn client_v5(broker: &Broker, id: &str) -> Client {
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(5, id, 0x02, &[]));
    assert_eq!(client.packet().0, 0x20);
    client
}

#[test]
fn every_message_keeps_its_topic_payload_and_place() {
    // first a run too long for one batch between shards; then short runs, ended by a new topic or QoS or by a large payload
    let messages: Vec<(u8, &str, Vec<u8>)> = (0..1000_usize)
        .map(|n| {
            let is_early = n < 700;
            let first = if is_early || n % 11 < 6 { 0x30 } else { 0x32 };
            let topic = if is_early || n % 7 < 4 { "a/1" } else { "a/2" };
            let bytes = if n % 97 == 96 && !is_early {
                2048
            } else {
                n % 150
            };
            (first, topic, vec![n as u8; bytes])
        })
        .collect();
    each(&PLAIN, |setup| {
        let broker = Broker::start(setup);
        let mut subscribers =
            [(0, "a/+"), (1, "a/+"), (0, "a/2"), (1, "a/2")].map(|(shard, filter)| {
                (
                    broker.subscriber(&on_shard(shard, filter), filter, 0),
                    filter,
                )
            });
        let mut publisher = broker.client(&on_shard(0, "publisher"));
        let numbered = || (1..).zip(&messages);
        let bytes = numbered()
            .flat_map(|(id, (first, topic, payload))| publish_bytes(*first, topic, id, payload));
        publisher.send(&bytes.collect::<Vec<u8>>());
        let acknowledged = || numbered().filter(|(_, (first, ..))| *first == 0x32);
        for (id, _) in acknowledged() {
            assert_eq!(publisher.packet(), puback(id));
        }
        for (subscriber, filter) in &mut subscribers {
            for (_, topic, payload) in &messages {
                if *filter == "a/+" || filter == topic {
                    assert_eq!(subscriber.message(), ((*topic).into(), payload.clone()));
                }
            }
        }
        let at_least_once = acknowledged().count() as u64;
        assert_eq!(
            broker.metrics()[0].messages_received_by_qos,
            [1000 - at_least_once, at_least_once, 0]
        );
        broker.drain((publisher, subscribers));
    });
}

#[test]
fn every_message_keeps_its_properties() {
    let properties: [&[u8]; 6] = [b"", b"", b"\x01\x01", b"\x01\x01", b"\x01\x00", b""];
    let packets = properties.map(|properties| publish_v5(0x30, b"", properties, b"x"));
    each(&PLAIN, |setup| {
        let broker = Broker::start(setup);
        let mut subscriber = client_v5(&broker, &on_shard(1, "subscriber"));
        subscriber.send(&packet(0x82, b"\0\x01\0\0\x01t\0"));
        assert_eq!(subscriber.packet().0, 0x90);
        let mut publisher = client_v5(&broker, &on_shard(0, "publisher"));
        publisher.send(&packets.concat());
        for sent in &packets {
            assert_eq!(subscriber.packet(), (0x30, sent[2..].to_vec()));
        }
        broker.drain((publisher, subscriber));
    });
}

#[test]
fn a_shared_group_chooses_a_member_for_each_message() {
    let broker = Broker::start(PLAIN[0]);
    let mut members = ["one", "two"].map(|id| broker.subscriber(id, "$share/g/t", 0));
    let mut publisher = broker.client("publisher");
    let bytes = (0..20).flat_map(|n| publish_bytes(0x30, "t", 0, &[n]));
    publisher.send(&bytes.collect::<Vec<u8>>());
    for member in &mut members {
        let numbers: Vec<u8> = (0..10).map(|_| member.message().1[0]).collect();
        assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 2));
    }
    broker.drain((publisher, members));
}

// [MQTT5-2.2.1-3]
#[test]
fn a_malformed_packet_ends_the_run_and_the_connection() {
    let broker = Broker::start(PLAIN[0]);
    let mut subscriber = broker.subscriber("subscriber", "t", 0);
    let mut publisher = client_v5(&broker, "publisher");
    let packets = [1, 2, 3, 0, 5].map(|id| publish_v5(0x32, &[0, id], b"", &[id]));
    publisher.send(&packets.concat());
    for id in 1..=3 {
        assert_eq!(publisher.packet(), puback(id));
        assert_eq!(subscriber.message().1, [id as u8]);
    }
    assert_eq!(publisher.packet().0, 0xE0);
    subscriber.send(&[0xC0, 0]);
    assert_eq!(subscriber.packet().0, 0xD0);
    broker.drain((publisher, subscriber));
}
