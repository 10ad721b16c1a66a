// SPDX-License-Identifier: Apache-2.0
//! A broadcast is a message with many subscribers on one shard. Its copies for offline sessions may be spread over several
//! commits, one *slice* in each. The publisher is acknowledged only when all copies are durable.

use corqtt_port::store::Op;
use corqtt_session::Change;

use super::commits::{Recording, expect_silence};
use super::*;

const SESSIONS: usize = 100;
const MESSAGES: usize = 600;
/// The most copies in one commit: up to 8192 that enter the batch directly, a slice of 8192 deferred copies, and the
/// remaining copies of the slice's last session.
const COMMIT_COPIES_MAX: usize = 2 * 8192 + MESSAGES;

/// A broker with offline subscribers of `all` on the first shard. From the first batch with a copy of a message on, the
/// store answers only when the test tells it to.
fn fleet(shards: u8) -> (Recording, Broker) {
    let store = Recording::default();
    let broker = store.broker(shards, |_| {});
    for number in 0..SESSIONS {
        broker.sleeper(&on_shard(0, &format!("s{number}-")), "all", 1);
    }
    store.hold_from(is_enqueued);
    (store, broker)
}

pub(super) const fn is_enqueued(op: &Op) -> bool {
    matches!(
        op,
        Op::Changed {
            change: Change::Enqueued { .. },
            ..
        }
    )
}

pub(super) fn copies(ops: &[Op]) -> usize {
    ops.iter().filter(|op| is_enqueued(op)).count()
}

/// The number of messages that these batches store for every session. Checks that each session's messages are in order and
/// without a gap.
fn complete(batches: &[Vec<Op>]) -> usize {
    let mut last = HashMap::new();
    for op in batches.iter().flatten() {
        if let Op::Changed {
            client_id,
            change: Change::Enqueued { seq, .. },
        } = op
        {
            assert_eq!(last.insert(client_id, *seq).unwrap_or(0), seq - 1);
        }
    }
    let least = last.values().min().filter(|_| last.len() == SESSIONS);
    least.map_or(0, |seq| *seq as usize)
}

/// Publishes, and waits until all copies are in the sessions' queues.
fn broadcast(broker: &Broker, store: &Recording, shard: u64, payload: &[u8]) -> Client {
    let mut publisher = broker.client(&on_shard(shard, "publisher"));
    for id in 1..=MESSAGES as u16 {
        publisher.send(&publish_bytes(0x32, "all", id, payload));
    }
    store.await_that(|batches| batches.iter().any(|ops| copies(ops) > 0));
    let handed_over = copies(&store.batches().concat());
    let gathered = || broker.metrics()[0].store_gathered as usize;
    wait_until(|| handed_over + gathered() == SESSIONS * MESSAGES);
    publisher
}

/// Reports the store's pending batch as durable, and waits for the shard's next batch.
pub(super) fn commit(store: &Recording, broker: &Broker) {
    let before = store.batches().len();
    store.answer(broker);
    store.await_that(|batches| batches.len() > before);
}

/// How many PUBACKs come before the answer to a ping.
fn pubacks(client: &mut Client) -> usize {
    client.send(&[0xC0, 0]);
    let kinds = std::iter::repeat_with(|| client.packet().0);
    kinds.take_while(|kind| *kind == 0x40).count()
}

#[test]
fn a_broadcast_is_acknowledged_when_all_its_copies_are_kept() {
    // the fan-out of a large message takes several turns
    for (shard, bytes) in [(0, 1), (1, 1), (0, 32 << 10), (1, 32 << 10)] {
        let (store, broker) = fleet(2);
        let mut publisher = broadcast(&broker, &store, shard, &vec![0; bytes]);
        let mut acknowledged = 0;
        loop {
            let batches = store.batches();
            let (on_its_way, kept) = batches.split_last().expect("a batch");
            assert!(copies(on_its_way) <= COMMIT_COPIES_MAX);
            acknowledged += pubacks(&mut publisher);
            assert!(acknowledged <= complete(kept), "{shard} {bytes}");
            if complete(&batches) == MESSAGES {
                break;
            }
            commit(&store, &broker);
        }
        store.hold(false);
        store.answer(&broker);
        for _ in acknowledged..MESSAGES {
            assert_eq!(publisher.packet().0, 0x40);
        }
        broker.drain(publisher);
    }
}

#[test]
fn connack_waits_for_two_small_commits_whatever_is_broadcast() {
    let (store, broker) = fleet(1);
    let publisher = broadcast(&broker, &store, 0, b"x");
    let gathered = broker.metrics()[0].store_gathered;
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(4, "unrelated", 0, &[]));
    wait_until(|| broker.metrics()[0].store_gathered > gathered);
    commit(&store, &broker);
    commit(&store, &broker);
    assert_eq!(client.packet(), (0x20, vec![0, 0]));
    let batches = store.batches();
    assert!(batches.iter().all(|ops| copies(ops) <= COMMIT_COPIES_MAX));
    assert!(complete(&batches) < MESSAGES);
    store.hold(false);
    store.answer(&broker);
    broker.drain((client, publisher));
    assert_eq!(complete(&store.batches()), MESSAGES);
}

#[test]
fn no_copy_is_written_behind_the_end_of_its_session() {
    let (store, broker) = fleet(1);
    let publisher = broadcast(&broker, &store, 0, b"x");
    let (ended, gathered) = (on_shard(0, "s50-"), broker.metrics()[0].store_gathered);
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(4, &ended, 0x02, &[]));
    wait_until(|| broker.metrics()[0].store_gathered > gathered);
    store.hold(false);
    store.answer(&broker);
    assert_eq!(client.packet(), (0x20, vec![0, 0]));
    broker.drain((client, publisher));
    let ops = store.batches().concat();
    let end = ops
        .iter()
        .position(|op| matches!(op, Op::SessionEnded { .. }));
    let is_its = |op: &Op| matches!(op, Op::Changed { client_id, .. } if **client_id == *ended);
    assert!(!ops[end.expect("it has ended")..].iter().any(is_its));
}

#[test]
fn a_publisher_that_outruns_the_store_waits_and_a_small_one_does_not() {
    const SENT: usize = 2400;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    // too few sessions for a message to count as a broadcast, whose copies would be stored over several commits
    for number in 0..60 {
        broker.sleeper(&format!("s{number}"), "many", 1);
    }
    broker.sleeper("one", "one", 1);
    store.hold_from(is_enqueued);
    let mut publisher = broker.client("publisher");
    publisher.send(&publish_bytes(0x32, "many", 1, b"x"));
    store.await_that(|batches| batches.iter().any(|ops| copies(ops) > 0));
    publisher.send(&publish_bytes(0x32, "many", 1, b"x").repeat(SENT));
    wait_until(|| broker.limited("store-behind") == 1);
    let gathered = broker.metrics()[0].store_gathered;
    assert!(gathered < 60 * SENT as u64, "{gathered}");
    expect_silence(&mut publisher);
    let mut sensor = broker.client("sensor");
    sensor.send(&publish_bytes(0x32, "one", 1, b"x"));
    wait_until(|| broker.metrics()[0].store_gathered == gathered + 1);
    store.hold(false);
    store.answer(&broker);
    assert_eq!(sensor.packet().0, 0x40);
    for _ in 0..=SENT {
        assert_eq!(publisher.packet().0, 0x40);
    }
    broker.drain((publisher, sensor));
}
