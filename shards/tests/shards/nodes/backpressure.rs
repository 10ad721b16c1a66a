// SPDX-License-Identifier: Apache-2.0
//! Publishers that fill the path (the queue) to a live peer have to wait, while others continue. The tests play the peer.

use super::*;
use crate::broadcasts::{commit, copies, is_enqueued};
use crate::commits::{Recording, expect_silence};

const SHARD: ShardId = ShardId(0);
const CLEAN: Want = Want::Plain {
    any: true,
    persistent: false,
};
/// One message of this size fills a [`Sending::narrow`] node's path to its peer, and is too large for the room that is
/// reserved for small messages.
const FILLING_BYTES: usize = 1 << 20;

/// A node of one shard, whose first peer is linked and subscribes to `t/#`.
struct Sending {
    member: Member,
    /// The messages that have reached the peer and that the test has not taken yet, as (item number, first payload byte).
    arrived: RefCell<VecDeque<(u64, u8)>>,
}

impl Sending {
    fn start(want: Want, change: impl FnOnce(&mut Config), equip: impl Fn(&mut Ports)) -> Self {
        let settings = |config: &mut Config| {
            config.mqtt.capabilities.packet_bytes_max = 17 << 20;
            config.mqtt.limits.link_stall = 10 * DEADLINE;
            change(config);
        };
        let member = Member::equipped(SOME[0], settings, equip);
        member.replica.nodes().set_behind(member.nodes[0].stream, 7);
        member.replica.set_linked(member.nodes[0].stream, true);
        member.wants(0, 1, "t/#", want);
        let arrived = RefCell::default();
        Self { member, arrived }
    }

    fn narrow(change: impl FnOnce(&mut Config), equip: impl Fn(&mut Ports)) -> Self {
        let settings = |config: &mut Config| {
            config.mqtt.limits.outbox_bytes_max = FILLING_BYTES as u64;
            change(config);
        };
        Self::start(CLEAN, settings, equip)
    }

    /// Fills the path to the peer with message 0, and waits until the shard holds back the client's message 1.
    fn hold(&self, client: &mut Client) {
        for number in [0, 1] {
            client.send(&numbered(number, FILLING_BYTES));
        }
        assert_eq!(client.packet().0, 0x40);
        self.await_held(1);
    }

    fn await_held(&self, times: u64) {
        wait_until(|| self.member.broker.limited("peer-behind") >= times);
    }

    /// Takes the next message that reaches the peer. Returns its item number in the stream, and its first payload byte.
    fn next(&self) -> (u64, u8) {
        let mut arrived = self.arrived.borrow_mut();
        if arrived.is_empty() {
            *arrived = self.member.nodes[0].take(|message| {
                let ToShard::Batch(batch) = message else {
                    return None;
                };
                let number = |item: &Item| match item {
                    Item::Publish(publish) => batch.message(publish).payload.bytes[0],
                    item => panic!("a message: {item:?}"),
                };
                Some(
                    (batch.first..)
                        .zip(batch.items.iter().map(number))
                        .collect(),
                )
            });
        }
        arrived.pop_front().expect("a batch has items")
    }

    /// Acknowledges the next message as durable at the peer, and returns its number.
    fn ack_next(&self) -> u8 {
        let ((item, number), member) = (self.next(), &self.member);
        member.ack(&member.nodes[0], SHARD, item, item, &[]);
        number
    }

    fn set_linked(&self, is_linked: bool) {
        let stream = self.member.nodes[0].stream;
        self.member.replica.set_linked(stream, is_linked);
        if !is_linked {
            self.member.shard(SHARD).push(ToShard::Unlinked(stream));
        }
    }

    /// Messages that the shard has read, whether it holds them or not.
    fn received(&self) -> u64 {
        self.member.broker.metrics()[0].messages_received
    }
}

/// PUBLISH with QoS 1 whose payload repeats its number.
fn numbered(number: u8, bytes: usize) -> Vec<u8> {
    publish_bytes(0x32, "t/1", u16::from(number) + 1, &vec![number; bytes])
}

fn with_store(ports: &mut Ports) {
    ports.store = Box::new(Recording::default());
}

#[test]
fn messages_of_16_mib_wait_for_room_while_a_small_one_passes() {
    let node = Sending::start(CLEAN, |_| {}, |_| {});
    let broker = &node.member.broker;
    let send = |number: u8| {
        let mut sender = broker.client(&format!("sender{number}"));
        sender.send(&numbered(number, 16 << 20));
        wait_until(|| node.received() > number.into());
        sender
    };
    let mut senders = [0, 1, 2, 3].map(send);
    node.await_held(3);
    let mut sensor = broker.client("sensor");
    sensor.send(&publish_bytes(0x30, "t/2", 0, &[8]));
    sensor.send(&numbered(9, 1));
    assert_eq!(sensor.packet().0, 0x40);
    // a held message is not acknowledged
    expect_silence(&mut senders[1]);
    assert_eq!([(); 6].map(|()| node.ack_next()), [0, 8, 9, 1, 2, 3]);
    for sender in &mut senders {
        assert_eq!(sender.packet().0, 0x40);
    }
    assert_eq!(broker.dropped("lane-full"), 0);
    node.member.broker.drain((senders, sensor));
}

#[test]
fn acknowledgements_and_pings_overtake_a_held_message_and_nothing_else_does() {
    let node = Sending::narrow(|config| config.mqtt.session.inflight_max = 1, |_| {});
    let mut client = node.member.subscriber("both", "own", 1);
    node.hold(&mut client);
    client.send(&numbered(2, 1));
    let mut other = node.member.broker.client("other");
    for number in 0..3 {
        other.send(&publish_bytes(0x32, "own", 1, &[number]));
    }
    for number in 0..3 {
        let (kind, body) = client.packet();
        assert_eq!(parse(kind, &body).1, [number]);
        // only one message may be in flight, so the next one comes only if the shard handles this PUBACK
        client.send(&[0x40, 2, body[5], body[6]]);
        client.send(&publish_bytes(0x30, "t/1", 0, &[3 + number]));
    }
    expect_silence(&mut client);
    client.send(&[0xE0, 0]);
    let stream = client.stream();
    stream.shutdown(Shutdown::Write).expect("it is connected");
    assert_eq!([(); 6].map(|()| node.ack_next()), [0, 1, 2, 3, 4, 5]);
    node.member.broker.drain((client, other));
}

#[test]
fn a_node_whose_publishers_wait_takes_what_its_peer_sends() {
    let node = Sending::narrow(|_| {}, |_| {});
    let mut client = node.member.subscriber("both", "own", 1);
    node.hold(&mut client);
    node.member.publish(0, 0, 2, "own", true, "");
    node.member.nodes[0].await_durable(SHARD, 2);
    assert_eq!(client.message().0, "own");
    node.member.broker.drain(client);
}

#[test]
fn a_peer_that_goes_down_holds_nobody() {
    let node = Sending::narrow(|_| {}, |_| {});
    let mut client = node.member.broker.client("c");
    node.hold(&mut client);
    node.set_linked(false);
    assert_eq!(client.packet(), (0x40, vec![0, 2]));
    node.member.broker.drain(client);
}

#[test]
fn a_lagging_peer_holds_nobody_until_its_outbox_is_a_quarter_full_and_refuses_nobody() {
    let limited =
        |config: &mut Config| config.mqtt.limits.outbox_bytes_max = 4 * 16 * FILLING_BYTES as u64;
    let node = Sending::start(PLAIN, limited, with_store);
    let member = &node.member;
    let mut client = member.broker.client("c");
    // twelve fill the path
    for number in 0..13 {
        client.send(&numbered(number, FILLING_BYTES));
    }
    node.await_held(1);
    member
        .shard(SHARD)
        .push(ToShard::Lagging(member.nodes[0].stream, true));
    for number in 0..16 {
        if number >= 13 {
            client.send(&numbered(number, FILLING_BYTES));
        }
        assert_eq!(client.packet(), (0x40, vec![0, number + 1]));
    }
    let held = member.broker.limited("peer-behind");
    client.send(&numbered(16, FILLING_BYTES));
    node.await_held(held + 1);
    expect_silence(&mut client);
    assert_eq!(member.broker.dropped("outbox-full"), 0);
    node.member.broker.drain(client);
}

#[test]
fn a_group_prefers_members_on_peers_that_do_not_lag() {
    let member = Member::start(SOME[0]);
    member
        .shard(SHARD)
        .push(ToShard::Lagging(member.nodes[0].stream, true));
    for (node, peer) in member.nodes.iter().enumerate() {
        member.replica.set_linked(peer.stream, true);
        member.wants(node, 1, "$share/g/t", ONE_MEMBER);
    }
    let mut client = member.broker.client("c");
    let mut expect_at = |node: usize| {
        for _ in 0..8 {
            client.send(&publish_bytes(0x32, "t", 1, b"x"));
            assert_eq!(client.packet().0, 0x40);
            assert_eq!(member.nodes[node].publish().2, "t");
        }
    };
    expect_at(1);
    member.replica.set_linked(member.nodes[1].stream, false);
    expect_at(0);
    member.broker.drain(client);
}

#[test]
fn a_held_message_is_not_matched_without_the_lease() {
    let lease = Arc::new(LeaseGrant::default());
    lease.extend(u64::MAX);
    let node = Sending::narrow(|_| {}, |ports| ports.lease = Some(lease.clone()));
    let mut client = node.member.broker.client("c");
    node.hold(&mut client);
    lease.revoke();
    assert_eq!(node.ack_next(), 0);
    expect_silence(&mut client);
    lease.extend(u64::MAX);
    assert_eq!(client.packet(), (0x40, vec![0, 2]));
    node.member.broker.drain(client);
}

#[test]
fn a_held_message_ends_with_its_connection() {
    let node = Sending::narrow(|_| {}, |_| {});
    let mut former = node.member.broker.client("c");
    node.hold(&mut former);
    let mut client = node.member.broker.client("c");
    former.expect_end();
    assert_eq!(node.ack_next(), 0);
    client.send(&numbered(2, 1));
    assert_eq!(node.ack_next(), 2);
    node.member.broker.drain((former, client));
}

#[test]
fn the_outbox_for_a_live_peer_refuses_nothing() {
    let small = |config: &mut Config| config.mqtt.limits.outbox_bytes_max = FILLING_BYTES as u64;
    let node = Sending::start(PLAIN, small, with_store);
    let mut client = node.member.broker.client("c");
    for number in [0, 1] {
        client.send(&numbered(number, FILLING_BYTES));
    }
    node.await_held(1);
    let mut sensor = node.member.broker.client("sensor");
    sensor.send(&numbered(2, 1));
    wait_until(|| node.received() == 3);
    assert_eq!([(); 3].map(|()| node.ack_next()), [0, 2, 1]);
    assert_eq!([(); 2].map(|()| client.packet().0), [0x40; 2]);
    assert_eq!(sensor.packet().0, 0x40);
    node.member.broker.drain((client, sensor));
}

#[test]
fn an_outbox_drains_faster_than_it_fills_once_its_peer_is_back() {
    const BYTES: usize = 512 << 10;
    const BACKLOG: u8 = 100;
    const DRAINED: u8 = 60;
    let node = Sending::start(PLAIN, |_| {}, with_store);
    node.set_linked(false);
    let mut client = node.member.broker.client("c");
    for number in 0..BACKLOG {
        client.send(&numbered(number, BYTES));
        assert_eq!(client.packet().0, 0x40);
    }
    node.set_linked(true);
    let mut writer = client.same();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in BACKLOG..2 * BACKLOG {
                writer.send(&numbered(number, BYTES));
            }
        });
        node.await_held(1);
        let mut next = 0..2 * BACKLOG;
        for number in next.by_ref().take(DRAINED.into()) {
            assert_eq!(node.ack_next(), number);
        }
        // the publisher is slowed, not stopped
        node.await_held(2);
        let added = node.received() - u64::from(BACKLOG);
        for number in next {
            assert_eq!(node.ack_next(), number);
        }
        assert!(added <= u64::from(DRAINED / 2), "{added}");
    });
    for _ in 0..BACKLOG {
        assert_eq!(client.packet().0, 0x40);
    }
    node.member.broker.drain(client);
}

#[test]
fn a_peer_hears_that_its_broadcasts_are_kept_when_the_backlog_is_written() {
    const SESSIONS: usize = 100;
    const MESSAGES: u64 = 300;
    let store = Recording::default();
    let member = Member::equipped(
        SOME[0],
        |_| {},
        |ports| ports.store = Box::new(store.clone()),
    );
    member.offline_subscribers(SESSIONS, "all");
    store.hold_from(is_enqueued);
    for number in 1..=MESSAGES {
        member.publish(0, 0, number, "all", true, "");
    }
    let ack_of = |message: &ToShard| match message {
        ToShard::Mark(ack) => Some((ack.upto, ack.kept)),
        _ => None,
    };
    let peer = &member.nodes[0];
    assert!(member.durable_at_barrier(0, MESSAGES + 1) < MESSAGES);
    let written = || copies(&store.batches().concat());
    wait_until(|| written() > 0);
    while written() < SESSIONS * MESSAGES as usize {
        commit(&store, &member.broker);
    }
    assert!(peer.is_quiet());
    let acks: Vec<_> = peer.came.borrow().iter().filter_map(ack_of).collect();
    assert!(
        acks.iter().all(|(_, durable)| *durable < MESSAGES),
        "{acks:?}"
    );
    store.hold(false);
    store.answer(&member.broker);
    peer.await_durable(SHARD, MESSAGES + 1);
    member.broker.drain(());
}
