// SPDX-License-Identifier: Apache-2.0
//! Client ids that an operator bans.

use corqtt_port::claims::{FromCluster, ToCluster};

use super::client::connect_bytes;
use super::*;

/// Asks all shards; their answers come late and in any order.
pub(super) fn ask(broker: &Broker, ask: impl Fn() -> Ask) -> Vec<Answer> {
    let (reply, replies) = mailbox::blocking();
    let reply = delaying(reply, 11, false);
    for (id, inbox) in (0..).zip(&broker.inboxes) {
        let (ask, reply) = (ask(), reply.clone());
        inbox.push(ToShard::Admin(Query { id, ask, reply }));
    }
    let mut all = Vec::new();
    while all.len() < broker.inboxes.len() {
        replies.wait(&mut all, Some(DEADLINE));
    }
    all.into_iter().map(|reply| reply.answer).collect()
}

/// How many shards answered `Done`. Checks that the others answered `NotHere`.
pub(super) fn done(answers: &[Answer]) -> usize {
    let done = |answer: &&Answer| matches!(answer, Answer::Done);
    let not_here = |answer: &&Answer| matches!(answer, Answer::NotHere);
    let count = answers.iter().filter(done).count();
    assert_eq!(
        count + answers.iter().filter(not_here).count(),
        answers.len()
    );
    count
}

fn banned(broker: &Broker) -> Vec<Box<str>> {
    let lists = ask(broker, || Ask::Bans)
        .into_iter()
        .map(|answer| match answer {
            Answer::Bans(list) => list,
            other => panic!("bans were asked for: {other:?}"),
        });
    let mut all: Vec<_> = lists.flatten().collect();
    all.sort();
    all
}

/// Connects with that protocol level, and returns the CONNACK's body, if there is one.
fn knock(broker: &Broker, level: u8, id: &str) -> Option<Vec<u8>> {
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(level, id, 0x02, &[]));
    let answer = client.try_packet();
    answer.map(|(kind, body)| {
        assert_eq!(kind, 0x20);
        body
    })
}

#[test]
fn a_banned_client_id_is_closed_and_refused_until_it_is_let_in_again() {
    each(&SOME, |setup| {
        let broker = Broker::start(setup);
        let mut there = Client::open(broker.address);
        there.send(&connect_bytes(5, "bad", 0x02, &[]));
        assert_eq!(there.packet().0, 0x20);
        let mut other = broker.client("good");
        assert_eq!(done(&ask(&broker, || Ask::Ban("bad".into()))), 1);
        // [MQTT5-3.14.4-2] DISCONNECT with the reason, then the connection closes
        there.expect_goodbye(0x98);
        there.expect_end();
        let refused = knock(&broker, 5, "bad").expect("CONNACK");
        assert_eq!(refused[..2], [0, 0x8A]);
        assert_eq!(knock(&broker, 4, "bad"), Some(vec![0, 5]));
        // a repeated ban succeeds too
        assert_eq!(done(&ask(&broker, || Ask::Ban("bad".into()))), 1);
        assert_eq!(done(&ask(&broker, || Ask::Ban("worse".into()))), 1);
        assert_eq!(
            banned(&broker),
            ["bad".into(), "worse".into()] as [Box<str>; 2]
        );
        other.send(&[0xC0, 0]);
        assert_eq!(other.packet(), (0xD0, vec![]));
        assert_eq!(done(&ask(&broker, || Ask::Unban("bad".into()))), 1);
        assert_eq!(done(&ask(&broker, || Ask::Unban("bad".into()))), 0);
        assert_eq!(knock(&broker, 4, "bad"), Some(vec![0, 0]));
        assert_eq!(banned(&broker), ["worse".into()] as [Box<str>; 1]);
    });
}

#[test]
fn in_a_cluster_a_ban_counts_once_it_is_agreed_on() {
    let (claims, sent) = mailbox::blocking();
    let broker = Broker::on(SOME[0], |_| {}, |ports| ports.claims = Some(claims.clone()));
    let (reply, replies) = mailbox::blocking();
    let order = |ask, agreed| {
        let (reply, mut received) = (reply.clone(), Vec::new());
        broker.inboxes[0].push(ToShard::Admin(Query { id: 7, ask, reply }));
        sent.wait(&mut received, Some(DEADLINE));
        let [
            ToCluster::Ban {
                client_id,
                banned: wanted,
            },
        ] = &received[..]
        else {
            panic!("an order for all nodes: {received:?}");
        };
        let before = banned(&broker);
        let message = FromCluster::Ban {
            client_id: client_id.clone(),
            banned: if agreed { *wanted } else { !wanted },
        };
        broker.inboxes[0].push(ToShard::Told(message));
        (before, banned(&broker))
    };
    let bad = || vec![Box::<str>::from("bad")];
    assert_eq!(order(Ask::Ban("bad".into()), false), (vec![], vec![]));
    assert_eq!(order(Ask::Ban("bad".into()), true), (vec![], bad()));
    assert_eq!(order(Ask::Unban("bad".into()), true), (bad(), vec![]));
    let mut answers = Vec::new();
    while answers.len() < 2 {
        replies.wait(&mut answers, Some(DEADLINE));
    }
    // the first request, which the cluster decided against, gets no answer
    assert_eq!(answers.len(), 2);
    broker.drain(());
}
