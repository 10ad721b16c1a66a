// SPDX-License-Identifier: Apache-2.0
//! A PUBLISH waits until the cluster knows the routes of its connection's SUBSCRIBE. The tests play the cluster state.

use super::*;

const SHARD: ShardId = ShardId(0);
const PINGREQ: [u8; 2] = [0xC0, 0];

/// Sends `packets` and a ping, and waits for the answer to the ping, which has to come first.
fn send_and_ping(client: &mut Client, packets: &[Vec<u8>]) {
    client.send(&[&packets.concat()[..], &PINGREQ].concat());
    assert_eq!(client.packet(), (0xD0, vec![]));
}

fn pair(number: u16) -> [Vec<u8>; 2] {
    [
        subscribe_bytes(number, &format!("reply/{number}"), 0),
        publish_bytes(0x30, "request", 0, number.to_string().as_bytes()),
    ]
}

/// Shows that the service has got nothing, and that another connection's message does not wait.
fn expect_no_request(member: &Member, service: &mut Client) {
    let mut other = member.broker.client("other");
    other.send(&publish_bytes(0x30, "request", 0, b"marker"));
    assert_eq!(service.message().1, b"marker");
    other.send(&[0xE0, 0]);
    other.expect_end();
}

/// The next `count` changes of interest: the last one's item number, and each filter with whether it is wanted.
fn changes(member: &Member, count: usize) -> (u64, Vec<(String, bool)>) {
    let (mut last, mut all) = (0, Vec::new());
    while all.len() < count {
        member.tables.take(|message| {
            let ToShard::Batch(batch) = message else {
                return None;
            };
            last = batch.first + batch.items.len() as u64 - 1;
            all.extend(batch.items.iter().map(|item| match item {
                Item::Interest(Interest { filter, want }) => (
                    filter.to_string(),
                    matches!(want, Want::Plain { any: true, .. }),
                ),
                item => panic!("an interest: {item:?}"),
            }));
            Some(())
        });
    }
    (last, all)
}

#[test]
fn many_requests_wait_for_one_confirmation_of_their_routes() {
    let member = Member::start(SOME[0]);
    let mut service = member.subscriber("service", "request", 0);
    let mut client = member.broker.client("c");
    let packets: Vec<_> = (1..=200).flat_map(pair).collect();
    send_and_ping(&mut client, &packets);
    let (last, announced) = changes(&member, 200);
    let wanted: Vec<_> = (1..=200).map(|n| (format!("reply/{n}"), true)).collect();
    assert_eq!(announced, wanted);
    expect_no_request(&member, &mut service);
    // the routes are announced, but only the first subscription exists
    service.send(&publish_bytes(0x30, "reply/2", 0, b"early"));
    send_and_ping(&mut service, &[]);
    member.ack(&member.tables, SHARD, last, last, &[]);
    for number in 1..=200_u8 {
        assert_eq!(service.message().1, number.to_string().as_bytes());
        assert_eq!(client.packet(), (0x90, vec![0, number, 0]));
    }
    assert!(member.tables.is_quiet());
    for metrics in member.broker.metrics() {
        assert!(metrics.dropped.iter().all(|(_, count)| *count == 0));
    }
    // nothing else holds these routes
    client.send(&[0xE0, 0]);
    let (_, withdrawn) = changes(&member, 200);
    assert!(withdrawn.iter().all(|(_, is_wanted)| !is_wanted));
    member.broker.drain((client, service));
}

#[test]
fn a_connection_that_breaks_the_protocol_leaves_no_route_of_a_later_subscribe() {
    let member = Member::start(SOME[0]);
    let mut client = member.broker.client("c");
    send_and_ping(&mut client, &[pair(1), pair(2)].concat());
    changes(&member, 2);
    // a PUBACK with a length of 0
    client.send(&[0x40, 0]);
    let (_, mut withdrawn) = changes(&member, 2);
    withdrawn.sort();
    let wanted = ["reply/1", "reply/2"].map(|filter| (filter.to_owned(), false));
    assert_eq!(withdrawn, wanted);
    member.broker.drain(client);
}

#[test]
fn a_held_request_is_published_when_its_client_hangs_up_or_connects_again() {
    let member = Member::start(SOME[0]);
    let mut service = member.subscriber("service", "request", 0);
    let (mut leaving, mut first) = (member.broker.client("a"), member.broker.client("b"));
    send_and_ping(&mut leaving, &pair(1));
    send_and_ping(&mut first, &[pair(2), pair(3)].concat());
    expect_no_request(&member, &mut service);
    drop(leaving);
    assert_eq!(service.message().1, b"1");
    let second = member.broker.client("b");
    assert_eq!(service.message().1, b"2");
    assert_eq!(service.message().1, b"3");
    member.broker.drain((first, second, service));
}

#[test]
fn a_ping_overtakes_a_large_request() {
    let member = Member::start(SOME[0]);
    let mut service = member.subscriber("service", "request", 0);
    let mut client = member.broker.client("c");
    let payload = vec![7; 300_000];
    let request = publish_bytes(0x30, "request", 0, &payload);
    send_and_ping(&mut client, &[subscribe_bytes(1, "reply", 0), request]);
    expect_no_request(&member, &mut service);
    let (last, _) = changes(&member, 1);
    member.ack(&member.tables, SHARD, last, last, &[]);
    assert_eq!(service.message().1, payload);
    member.broker.drain((client, service));
}

#[test]
fn a_request_with_qos_0_goes_on_when_the_lease_ends() {
    let lease = Arc::<LeaseGrant>::default();
    lease.extend(u64::MAX);
    let member = Member::leased(SOME[0], |_| {}, Some(lease.clone()));
    let mut service = member.subscriber("service", "request", 0);
    let mut client = member.broker.client("c");
    send_and_ping(&mut client, &pair(1));
    expect_no_request(&member, &mut service);
    lease.revoke();
    assert_eq!(service.message().1, b"1");
    client.send(&pair(2).concat());
    assert_eq!(service.message().1, b"2");
    member.broker.drain((client, service));
}
