// SPDX-License-Identifier: Apache-2.0
//! How a shard handles the cluster's verdicts on its clients. The tests play the cluster.

use corqtt_port::claims::{FromCluster, ToCluster, Verdict};

use super::client::text;
use super::commits::Recording;
use super::*;

/// The CONNECT flags of a clean session with a will, and with a retained one.
const WILL: u8 = 0x06;
const RETAINED_WILL: u8 = 0x26;

/// Connects a client whose retained will has its client id as the topic, and answers its claim with `verdict`. The will of a
/// granted claim is committed at once.
pub(super) fn claimed(
    broker: &Broker,
    sent: &Receiver<ToCluster>,
    id: &str,
    verdict: Verdict,
) -> Client {
    let client = answered(broker, sent, id, RETAINED_WILL, verdict);
    if matches!(verdict, Verdict::Granted { .. }) {
        broker.inboxes[0].push(ToShard::Told(confirmation_of_will(sent)));
    }
    client
}

/// As [`claimed`], with these CONNECT flags. The will is not committed.
fn answered(
    broker: &Broker,
    sent: &Receiver<ToCluster>,
    id: &str,
    flags: u8,
    verdict: Verdict,
) -> Client {
    let mut client = Client::open(broker.address);
    let will = [text(id), text("gone")].concat();
    client.send(&connect_bytes(4, id, flags, &will));
    answer(broker, sent, verdict);
    client
}

fn answer(broker: &Broker, sent: &Receiver<ToCluster>, verdict: Verdict) {
    let claim = first_sent(sent, |sent| match sent {
        ToCluster::Claim(claim) | ToCluster::ClaimWithWill(claim) => Some(claim),
        _ => None,
    });
    broker.inboxes[0].push(ToShard::Told(FromCluster::Verdict {
        connection: claim.connection,
        client_id: claim.client_id,
        verdict,
    }));
}

/// The answer to the next [`ToCluster::AwaitWill`].
fn confirmation_of_will(sent: &Receiver<ToCluster>) -> FromCluster {
    first_sent(sent, |sent| match sent {
        ToCluster::AwaitWill { connection, .. } => Some(FromCluster::WillCommitted(connection)),
        _ => None,
    })
}

fn first_sent<T>(sent: &Receiver<ToCluster>, select: impl Fn(ToCluster) -> Option<T>) -> T {
    let mut received = Vec::new();
    loop {
        sent.wait(&mut received, Some(DEADLINE));
        assert!(!received.is_empty(), "the shard asks the cluster");
        if let Some(found) = received.drain(..).find_map(&select) {
            return found;
        }
    }
}

#[test]
fn connack_waits_until_its_will_is_committed() {
    let (claims, sent) = mailbox::blocking();
    let broker = Broker::on(SOME[0], |_| {}, |ports| ports.claims = Some(claims.clone()));
    let granted = |number| Verdict::Granted {
        number,
        clean_start: true,
    };
    let mut waiting = answered(&broker, &sent, "waiting", WILL, granted(1));
    let confirmation = confirmation_of_will(&sent);
    let mut later = claimed(&broker, &sent, "later", granted(2));
    assert_eq!(later.packet(), (0x20, vec![0, 0]));
    let stream = waiting.stream();
    stream.set_nonblocking(true).expect("the socket is open");
    assert!(stream.peek(&mut [0]).is_err(), "CONNACK has come early");
    stream.set_nonblocking(false).expect("the socket is open");
    broker.inboxes[0].push(ToShard::Told(confirmation));
    assert_eq!(waiting.packet(), (0x20, vec![0, 0]));
    broker.drain((waiting, later));
}

#[test]
fn a_node_that_was_taken_for_dead_sends_the_wills_that_no_other_one_has() {
    let (claims, sent) = mailbox::blocking();
    let broker = Broker::on(SOME[0], |_| {}, |ports| ports.claims = Some(claims.clone()));
    let come = |id: &str, number| {
        let clean_start = true;
        let granted = Verdict::Granted {
            number,
            clean_start,
        };
        let mut client = claimed(&broker, &sent, id, granted);
        assert_eq!(client.packet(), (0x20, vec![0, 0]));
        client
    };
    let there = [come("known", 1), come("new", 2)];
    let mut watcher = come("watcher", 3);
    watcher.subscribe(1, "#", 0);
    broker.inboxes[0].push(ToShard::Told(FromCluster::Over {
        number: 2,
        wills: vec!["known".into()],
    }));
    for mut client in there {
        client.expect_end();
    }
    watcher.send(&publish_bytes(0x30, "end", 0, b""));
    assert_eq!(watcher.message().0, "new");
    assert_eq!(watcher.message().0, "end");
    broker.drain(watcher);
}

#[test]
fn who_comes_while_too_much_waits_for_the_cluster_is_sent_away() {
    let (claims, sent) = mailbox::blocking();
    let broker = Broker::on(SOME[0], |_| {}, |ports| ports.claims = Some(claims.clone()));
    let mut client = claimed(&broker, &sent, "c", Verdict::Behind);
    client.expect_end();
    assert_eq!(broker.limited("cluster-behind"), 1);
    broker.drain(());
}

#[test]
fn only_a_node_without_its_cluster_refuses_a_claim_with_connack() {
    let (claims, sent) = mailbox::blocking();
    let broker = Broker::on(SOME[0], |_| {}, |ports| ports.claims = Some(claims.clone()));
    claimed(&broker, &sent, "held", Verdict::HeldElsewhere).expect_end();
    let mut client = claimed(&broker, &sent, "cut off", Verdict::Unknown);
    // [MQTT-3.2.2-5] server unavailable
    assert_eq!(client.packet(), (0x20, vec![0, 3]));
    client.expect_end();
    broker.drain(());
}

#[test]
fn a_will_that_is_not_retained_needs_only_its_row() {
    let (store, (claims, sent)) = (Recording::default(), mailbox::blocking());
    let equip = |ports: &mut Ports| {
        (ports.store, ports.claims) = (Box::new(store.clone()), Some(claims.clone()));
    };
    let broker = Broker::on(setup(1, Runtime::Epoll, false), |_| {}, equip);
    let granted = Verdict::Granted {
        number: 1,
        clean_start: true,
    };
    let mut client = answered(&broker, &sent, "c", WILL, granted);
    broker.inboxes[0].push(ToShard::Told(confirmation_of_will(&sent)));
    assert_eq!(client.packet(), (0x20, vec![0, 0]));
    assert!(store.batches().iter().all(Vec::is_empty));
}

#[test]
fn a_clean_session_does_not_wait_for_the_commits_of_other_clients() {
    let (store, (claims, sent)) = (Recording::default(), mailbox::blocking());
    store.hold(true);
    let equip = |ports: &mut Ports| {
        (ports.store, ports.claims) = (Box::new(store.clone()), Some(claims.clone()));
    };
    let broker = Broker::on(setup(1, Runtime::Epoll, false), |_| {}, equip);
    let connect = |id, number, clean_start| {
        let mut client = Client::open(broker.address);
        client.send(&connect_bytes(4, id, u8::from(clean_start) << 1, &[]));
        let granted = Verdict::Granted {
            number,
            clean_start,
        };
        answer(&broker, &sent, granted);
        client
    };
    let _waiting = connect("persistent", 1, false);
    store.await_that(|batches| !batches.is_empty());
    assert_eq!(connect("clean", 2, true).packet(), (0x20, vec![0, 0]));
}
