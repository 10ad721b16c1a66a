// SPDX-License-Identifier: Apache-2.0
//! How a shard handles the cluster's verdicts on its clients. The tests play the cluster.

use corqtt_port::claims::{FromCluster, ToCluster, Verdict};

use super::client::text;
use super::*;

/// Connects a client whose retained will has its client id as the topic, and answers its claim with `verdict`.
pub(super) fn claimed(
    broker: &Broker,
    sent: &Receiver<ToCluster>,
    id: &str,
    verdict: Verdict,
) -> Client {
    let mut client = Client::open(broker.address);
    let will = [text(id), text("gone")].concat();
    client.send(&connect_bytes(4, id, 0x26, &will));
    let (mut received, mut asked) = (Vec::new(), None);
    while asked.is_none() {
        sent.wait(&mut received, Some(DEADLINE));
        assert!(!received.is_empty(), "it asks");
        asked = received.drain(..).find_map(|sent| match sent {
            ToCluster::Claim(claim) | ToCluster::ClaimWithWill(claim) => Some(claim),
            _ => None,
        });
    }
    let claim = asked.expect("it was waited for");
    broker.inboxes[0].push(ToShard::Told(FromCluster::Verdict {
        connection: claim.connection,
        client_id: claim.client_id,
        verdict,
    }));
    client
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
