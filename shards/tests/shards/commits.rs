// SPDX-License-Identifier: Apache-2.0
//! What a shard hands to its store together, and in which order.

use std::sync::Mutex;

use corqtt_codec::{MessageId, RetainHandling};
use corqtt_port::routes::{self, Item};
use corqtt_port::store::{Answer as StoreAnswer, Batch, Op, Token};
use corqtt_session::{Change, QueueFull};
use corqtt_topics::{Interest, Stamp, Want};

use super::client::{connect_bytes, packet, publish_bytes, subscribe_bytes};
use super::frozen::Frozen;
use super::*;

/// How long a shard waits before it commits a few in-flight messages, in case the subscribers acknowledge them first.
/// `ACKS_HOLD` is how long it waits before it commits subscribers' acknowledgements of stored messages.
const INTERVAL: Duration = Duration::from_millis(16);
const ACKS_HOLD: Duration = Duration::from_millis(200);

/// A store that records all batches. It answers at once, or while it is held, only when the test tells it to.
#[derive(Clone, Default)]
pub(super) struct Recording(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    batches: Vec<Batch>,
    is_held: bool,
    held_from: Option<fn(&Op) -> bool>,
}

impl Store for Recording {
    fn records(&self) -> bool {
        true
    }

    fn put(&mut self, batch: Batch) -> Option<Token> {
        let mut recorded = self.0.lock().expect("no panic");
        let token = batch.token;
        let begins = recorded.held_from.take_if(|is| batch.ops.iter().any(*is));
        recorded.is_held |= begins.is_some();
        recorded.batches.push(batch);
        (!recorded.is_held).then_some(token)
    }
}

impl Recording {
    /// A broker whose shards all use this store.
    pub(super) fn broker(&self, shards: u8, change: impl FnOnce(&mut Config)) -> Broker {
        let store = self.clone();
        Broker::on(setup(shards, Runtime::Epoll, false), change, move |ports| {
            ports.store = Box::new(store.clone())
        })
    }

    /// A broker of one shard in a cluster. Also returns the mailbox that gets what the shard sends to the cluster state
    /// (stream 1) and to a peer (stream 2).
    fn member(&self) -> (Broker, Receiver<ToShard>) {
        let (mailbox, end) = mailbox::blocking();
        let broker = Broker::on(
            setup(1, Runtime::Epoll, false),
            |config| config.nodes = 1,
            |ports| {
                ports.store = Box::new(self.clone());
                for mailboxes in [&mut ports.shards, &mut ports.marks] {
                    mailboxes.extend([mailbox.clone(), mailbox.clone()]);
                }
            },
        );
        (broker, end)
    }

    /// A node of a cluster that keeps no backlogs yet, so that a group's messages pass from member to member.
    fn without_backlogs(&self, shards: u8, change: impl FnOnce(&mut Config)) -> Broker {
        let (mailbox, routes) = mailbox::blocking();
        let broker = Broker::on(
            setup(shards, Runtime::Epoll, false),
            |config| {
                config.nodes = 1;
                change(config);
            },
            |ports| {
                ports.store = Box::new(self.clone());
                for mailboxes in [&mut ports.shards, &mut ports.marks] {
                    mailboxes.extend([mailbox.clone(), mailbox.clone()]);
                }
            },
        );
        let (inboxes, alive) = (broker.inboxes.clone(), Arc::downgrade(&broker.admission));
        std::thread::spawn(move || {
            while alive.strong_count() > 0 {
                confirm_routes(&routes, &inboxes, Duration::from_millis(100));
            }
        });
        broker
    }

    pub(super) fn hold(&self, is_held: bool) {
        self.0.lock().expect("no panic").is_held = is_held;
    }

    /// Holds the store's answers from the first batch with an operation for which `is` holds.
    pub(super) fn hold_from(&self, is: fn(&Op) -> bool) {
        self.0.lock().expect("no panic").held_from = Some(is);
    }

    /// Tells the first shard that the last batch is durable.
    pub(super) fn answer(&self, broker: &Broker) {
        self.answer_to(&broker.inboxes[0]);
    }

    pub(super) fn answer_to(&self, inbox: &Sender<ToShard>) {
        let token = self
            .0
            .lock()
            .expect("no panic")
            .batches
            .last()
            .map(|batch| batch.token);
        let token = token.expect("a batch");
        inbox.push(ToShard::Store(StoreAnswer::Kept(token)));
    }

    /// The operations of each batch.
    pub(super) fn batches(&self) -> Vec<Vec<Op>> {
        let recorded = self.0.lock().expect("no panic");
        recorded
            .batches
            .iter()
            .map(|batch| batch.ops.iter().cloned().collect())
            .collect()
    }

    /// Waits until `wanted` holds for the batches so far.
    pub(super) fn await_that(&self, wanted: impl Fn(&[Vec<Op>]) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !wanted(&self.batches()) {
            assert!(Instant::now() < deadline, "{:?}", self.batches());
            std::thread::yield_now();
        }
    }
}

/// Acknowledges, as the cluster state does, the routes that the shards send within `wait`.
pub(super) fn confirm_routes(
    routes: &Receiver<ToShard>,
    inboxes: &[Sender<ToShard>],
    wait: Duration,
) {
    let mut sent = Vec::new();
    routes.wait(&mut sent, Some(wait));
    for message in sent {
        if let ToShard::Batch(batch) = message {
            let upto = batch.first + batch.items.len() as u64 - 1;
            inboxes[usize::from(batch.from.0)].push(ToShard::Mark(routes::CumulativeAck {
                from: ShardId(inboxes.len() as u8),
                upto,
                kept: upto,
                refused: Vec::new(),
            }));
        }
    }
}

/// CONNECT of 5.0 with a Session Expiry Interval of `expiry` seconds and a Receive Maximum of `maximum`.
pub(super) fn persistent_connect(id: &str, clean: bool, expiry: u32, maximum: u16) -> Vec<u8> {
    let mut properties = vec![0x11];
    properties.extend(expiry.to_be_bytes());
    properties.push(0x21);
    properties.extend(maximum.to_be_bytes());
    let mut body = client::text("MQTT");
    body.extend([5, u8::from(clean) << 1, 0, 0, properties.len() as u8]);
    body.extend(properties);
    body.extend(client::text(id));
    packet(0x10, &body)
}

fn count(ops: &[Op], is: impl Fn(&Change) -> bool) -> usize {
    let is = |op: &&Op| matches!(op, Op::Changed { change, .. } if is(change));
    ops.iter().filter(is).count()
}

fn of(ops: &[Op], wanted: &str) -> Vec<Op> {
    let is_of = |op: &&Op| matches!(op, Op::Changed { client_id, .. } if **client_id == *wanted);
    ops.iter().filter(is_of).cloned().collect()
}

/// SUBSCRIBE of 5.0 with one filter, QoS 2.
pub(super) fn subscribe_v5(filter: &str) -> Vec<u8> {
    let mut body = vec![0, 1, 0];
    body.extend(client::text(filter));
    body.push(2);
    packet(0x82, &body)
}

/// A new persistent session with one subscription.
fn subscriber(broker: &Broker, id: &str, filter: &str) -> Client {
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect(id, true, 600, 9));
    assert_eq!(client.packet().0, 0x20);
    client.send(&subscribe_v5(filter));
    assert_eq!(client.packet().0, 0x90);
    client
}

/// Checks that nothing else is sent to the client before the answers to two pings.
pub(super) fn expect_silence(client: &mut Client) {
    for _ in 0..2 {
        client.send(&[0xC0, 0]);
        assert_eq!(client.packet(), (0xD0, vec![]));
    }
}

const fn is_enqueued(change: &Change) -> bool {
    matches!(change, Change::Enqueued { .. })
}

const fn is_dequeued(change: &Change) -> bool {
    matches!(change, Change::Dequeued { .. })
}

/// More subscribers than one step of a fan-out serves.
const SUBSCRIBERS: usize = 4_500;

/// Creates [`SUBSCRIBERS`] offline sessions that subscribe to `t`.
fn subscribe_many(broker: &Broker) {
    for number in 0..SUBSCRIBERS {
        let mut client = Client::open(broker.address);
        client.send(&connect_bytes(4, &format!("s{number}"), 0, &[]));
        client.send(&subscribe_bytes(1, "t", 2));
        assert_eq!(client.packet().0, 0x20);
        assert_eq!(client.packet().0, 0x90);
        client.send(&[0xE0, 0]);
        client.expect_end();
    }
}

#[test]
fn what_tells_a_repeat_is_kept_with_all_copies_of_a_large_fan_out() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    subscribe_many(&broker);
    let mut publisher = Client::open(broker.address);
    publisher.send(&connect_bytes(4, "p", 0, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    publisher.send(&publish_bytes(0x34, "t", 7, b"x"));
    assert_eq!(publisher.packet(), (0x50, vec![0, 7]));
    let is_received = |change: &Change| matches!(change, Change::Received { .. });
    let batches = store.batches();
    let with: Vec<_> = batches
        .iter()
        .filter(|ops| count(ops, is_received) > 0)
        .collect();
    assert_eq!(with.len(), 1);
    assert_eq!(count(with[0], is_enqueued), SUBSCRIBERS);
}

/// More groups than one step of a fan-out serves.
const GROUPS: usize = 5_000;

/// Creates an offline session on that shard that is the only member of [`GROUPS`] groups for `t`.
fn subscribe_groups(broker: &Broker, shard: u64) {
    let mut member = Client::open(broker.address);
    member.send(&connect_bytes(4, &on_shard(shard, "member"), 0, &[]));
    assert_eq!(member.packet().0, 0x20);
    let mut filters = vec![0, 1];
    for number in 0..GROUPS {
        filters.extend(client::text(&format!("$share/{number}/t")));
        filters.push(2);
    }
    member.send(&packet(0x82, &filters));
    assert_eq!(member.packet().0, 0x90);
    member.send(&[0xE0, 0]);
    member.expect_end();
}

#[test]
fn a_message_for_many_groups_of_another_shard_is_acknowledged_when_all_have_kept_it() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    subscribe_groups(&broker, 0);
    let mut publisher = broker.client(&on_shard(1, "p"));
    publisher.send(&publish_bytes(0x32, "t", 1, b"x"));
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    let batches = store.batches();
    let stored = batches.iter().map(|ops| count(ops, is_enqueued));
    assert_eq!(stored.sum::<usize>(), GROUPS);
}

#[test]
fn what_tells_a_repeat_is_kept_with_what_many_groups_of_another_shard_are_to_get() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    subscribe_groups(&broker, 1);
    let mut publisher = Client::open(broker.address);
    publisher.send(&connect_bytes(4, &on_shard(0, "p"), 0, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    publisher.send(&publish_bytes(0x34, "t", 7, b"x"));
    assert_eq!(publisher.packet(), (0x50, vec![0, 7]));
    let is_received = |change: &Change| matches!(change, Change::Received { .. });
    let batches = store.batches();
    let with = batches.iter().find(|ops| count(ops, is_received) > 0);
    let groups = with.expect("a batch").iter().map(|op| match op {
        Op::Owed { owed, .. } => owed.groups.len(),
        _ => 0,
    });
    assert_eq!(groups.sum::<usize>(), GROUPS);
}

#[test]
fn a_commit_comes_whatever_is_published_to_many() {
    const MESSAGES: u16 = 5;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    subscribe_many(&broker);
    let mut publishers = ["p", "q", "r"].map(|id| {
        let mut publisher = Client::open(broker.address);
        publisher.send(&connect_bytes(4, id, 0, &[]));
        assert_eq!(publisher.packet().0, 0x20);
        publisher
    });
    let all: Vec<u8> = (1..=MESSAGES)
        .flat_map(|id| publish_bytes(0x34, "t", id, b"x"))
        .collect();
    for publisher in &mut publishers {
        publisher.send(&all);
    }
    for publisher in &mut publishers {
        for id in 1..=MESSAGES as u8 {
            assert_eq!(publisher.packet(), (0x50, vec![0, id]));
        }
    }
    let is_received = |change: &Change| matches!(change, Change::Received { .. });
    for ops in store.batches() {
        for id in ["p", "q", "r"] {
            let together = count(&of(&ops, id), is_received);
            assert!(together <= 1, "{together} of {id} waited for each other");
        }
    }
}

#[test]
fn a_message_of_a_group_leaves_its_member_in_the_commit_that_gives_it_to_another() {
    const MESSAGES: u16 = 1_000;
    let store = Recording::default();
    let broker = store.without_backlogs(1, |_| {});
    let subscribe = |id: &str| {
        let mut client = Client::open(broker.address);
        client.send(&persistent_connect(id, true, 600, 1));
        assert_eq!(client.packet().0, 0x20);
        let mut body = vec![0, 1, 0];
        body.extend(client::text("$share/g/t"));
        body.push(1);
        client.send(&packet(0x82, &body));
        assert_eq!(client.packet(), (0x90, vec![0, 1, 0, 1]));
        client
    };
    let mut first = subscribe("first");
    let mut publisher = broker.client("p");
    for id in 1..=MESSAGES {
        publisher.send(&publish_bytes(0x32, "t", id, b"x"));
        assert_eq!(publisher.packet().0, 0x40);
    }
    // one message is in flight, and stays with this member
    assert_eq!(first.packet().0 & 0xF0, 0x30);
    let _second = subscribe("second");
    let before = store.batches().len();
    first.send(&[0xE0, 0]);
    first.expect_end();
    let moved = usize::from(MESSAGES) - 1;
    let of_all = |batches: &[Vec<Op>], id: &str, is: fn(&Change) -> bool| -> usize {
        let later = batches[before..].iter();
        later.map(|ops| count(&of(ops, id), is)).sum()
    };
    store.await_that(|batches| of_all(batches, "first", is_dequeued) == moved);
    let batches = store.batches();
    assert_eq!(of_all(&batches, "second", is_enqueued), moved);
    let (mut given, mut given_up) = (0, 0);
    for ops in &batches[before..] {
        given += count(&of(ops, "second"), is_enqueued);
        given_up += count(&of(ops, "first"), is_dequeued);
        assert!(given_up <= given, "{given_up} were given up, {given} given");
    }
}

const fn is_settled(op: &Op) -> bool {
    matches!(op, Op::Settled { .. })
}

/// Whether the operation is an intent record (a note that a message has yet to be delivered) that names no publisher.
const fn is_moved(op: &Op) -> bool {
    matches!(op, Op::Owed { publisher, .. } if publisher.is_none())
}

/// A persistent member of the shared group `g` of `t`, with Receive Maximum 1.
fn member(broker: &Broker, id: &str) -> Client {
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect(id, true, 600, 1));
    assert_eq!(client.packet().0, 0x20);
    client.send(&subscribe_v5("$share/g/t"));
    assert_eq!(client.packet().0, 0x90);
    client
}

#[test]
fn messages_of_a_group_stay_with_who_has_them_while_nobody_else_is_connected() {
    let store = Recording::default();
    let broker = store.without_backlogs(1, |_| {});
    let (mut away, mut last) = (member(&broker, "away"), member(&broker, "last"));
    away.send(&[0xE0, 0]);
    away.expect_end();
    let mut publisher = broker.client("p");
    for id in 1..=4 {
        publisher.send(&publish_bytes(0x32, "t", id, b"x"));
        assert_eq!(publisher.packet().0, 0x40);
    }
    let before = store.batches().len();
    last.send(&[0xE0, 0]);
    store.await_that(|batches| batches.len() > before);
    let is_left = |op: &Op| matches!(op, Op::Left { .. });
    assert!(store.batches()[before..].iter().flatten().all(is_left));
    let mut back = Client::open(broker.address);
    back.send(&persistent_connect("last", false, 600, 9));
    assert_eq!(back.packet().0, 0x20);
    for _ in 1..=4 {
        assert_eq!(back.packet().0 & 0xF0, 0x30);
    }
}

#[test]
fn a_message_of_a_group_is_never_without_a_member_or_a_record() {
    let store = Recording::default();
    let broker = store.without_backlogs(2, |_| {});
    let (first, second) = (on_shard(1, "first"), on_shard(0, "second"));
    let mut leaving = member(&broker, &first);
    let mut publisher = broker.client("p");
    for id in 1..=4 {
        publisher.send(&publish_bytes(0x32, "t", id, b"x"));
        assert_eq!(publisher.packet().0, 0x40);
    }
    // one message is in flight, and stays with this member
    assert_eq!(leaving.packet().0 & 0xF0, 0x30);
    let _other = member(&broker, &second);
    let before = store.batches().len();
    leaving.send(&[0xE0, 0]);
    leaving.expect_end();
    let settled =
        |batches: &[Vec<Op>]| batches.iter().flatten().filter(|op| is_settled(op)).count();
    store.await_that(|batches| settled(batches) == 3);
    for ops in &store.batches()[before..] {
        let recorded = ops.iter().filter(|op| is_moved(op)).count();
        assert_eq!(count(&of(ops, &first), is_dequeued), recorded);
        assert_eq!(
            count(&of(ops, &second), is_enqueued),
            settled(std::slice::from_ref(ops))
        );
    }
}

/// A member of the shared group `g` of `t` whose session ends with its connection.
fn guest(broker: &Broker, id: &str) -> Client {
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect(id, true, 0, 9));
    assert_eq!(client.packet().0, 0x20);
    client.send(&subscribe_v5("$share/g/t"));
    assert_eq!(client.packet().0, 0x90);
    client
}

/// The member `first` has three messages, one of them in flight, and disconnects. Returns the clean member that gets the
/// other two.
fn two_on_loan(broker: &Broker, guest_on: u64) -> Client {
    let mut leaving = member(broker, &on_shard(0, "first"));
    let mut publisher = broker.client("p");
    for id in 1..=3 {
        publisher.send(&publish_bytes(0x32, "t", id, b"x"));
        assert_eq!(publisher.packet().0, 0x40);
    }
    assert_eq!(leaving.packet().0, 0x32);
    let guest = guest(broker, &on_shard(guest_on, "guest"));
    leaving.send(&[0xE0, 0]);
    leaving.expect_end();
    guest
}

/// Checks that the client gets the two messages of `two_on_loan`, and that the store removes them only after the client has
/// acknowledged them. `given_up` counts the removals.
fn expect_on_loan(store: &Recording, client: &mut Client, given_up: impl Fn(&[Vec<Op>]) -> usize) {
    let ids = [0; 2].map(|_| {
        let (kind, body) = client.packet();
        assert_eq!(kind, 0x32);
        [body[3], body[4]]
    });
    expect_silence(client);
    assert_eq!(given_up(&store.batches()), 0);
    for [high, low] in ids {
        client.send(&[0x40, 2, high, low]);
    }
    store.await_that(|batches| given_up(batches) == 2);
}

#[test]
fn a_message_that_a_clean_session_is_given_stays_in_the_store_until_its_client_has_it() {
    for guest_on in [0, 1] {
        let store = Recording::default();
        let broker = store.without_backlogs(2, |_| {});
        let mut guest = two_on_loan(&broker, guest_on);
        let first = on_shard(0, "first");
        // the store keeps the messages in the session of `first` if the guest is on the same shard, and otherwise in intent
        // records
        let given_up = |batches: &[Vec<Op>]| -> usize {
            let of_one = |ops: &Vec<Op>| match guest_on {
                0 => count(&of(ops, &first), is_dequeued),
                _ => ops.iter().filter(|op| is_settled(op)).count(),
            };
            batches.iter().map(of_one).sum()
        };
        expect_on_loan(&store, &mut guest, given_up);
    }
}

#[test]
fn a_message_that_one_clean_session_leaves_to_another_is_over_when_that_one_has_it() {
    let store = Recording::default();
    let broker = store.without_backlogs(1, |_| {});
    let mut leaving = two_on_loan(&broker, 0);
    for _ in 0..2 {
        assert_eq!(leaving.packet().0, 0x32);
    }
    let mut last = guest(&broker, "last");
    leaving.send(&[0xE0, 0]);
    leaving.expect_end();
    let given_up =
        |batches: &[Vec<Op>]| -> usize { batches.iter().map(|ops| count(ops, is_dequeued)).sum() };
    expect_on_loan(&store, &mut last, given_up);
}

#[test]
fn what_a_clean_session_leaves_unacknowledged_returns_to_the_member_that_is_kept() {
    for guest_on in [0, 1] {
        let store = Recording::default();
        let broker = store.without_backlogs(2, |_| {});
        let mut guest = two_on_loan(&broker, guest_on);
        for _ in 0..2 {
            assert_eq!(guest.packet().0, 0x32);
        }
        guest.send(&[0xE0, 0]);
        guest.expect_end();
        let first = on_shard(0, "first");
        let has = |batches: &[Vec<Op>], is: fn(&Change) -> bool| -> usize {
            batches.iter().map(|ops| count(&of(ops, &first), is)).sum()
        };
        store.await_that(|batches| has(batches, is_enqueued) == 5);
        let mut back = Client::open(broker.address);
        back.send(&persistent_connect(&first, false, 600, 9));
        assert_eq!(back.packet().0, 0x20);
        for kind in [0x3A, 0x32, 0x32] {
            assert_eq!(back.packet().0, kind);
        }
        assert_eq!(has(&store.batches(), is_dequeued), 2);
    }
}

#[test]
fn a_member_keeps_its_messages_where_no_other_has_room() {
    for policy in [QueueFull::DropOldest, QueueFull::Reject] {
        let broker = Recording::default().without_backlogs(1, |config| {
            config.mqtt.session.queue_full = policy;
            config.mqtt.session.queue_messages_max = 2;
        });
        let mut publisher = broker.client("p");
        let mut publish = |topic: &str| {
            for id in 1..=3 {
                publisher.send(&publish_bytes(0x32, topic, id, b"x"));
                assert_eq!(publisher.packet().0, 0x40);
            }
        };
        let mut first = member(&broker, "first");
        publish("t");
        let mut second = member(&broker, "second");
        second.send(&subscribe_v5("own"));
        assert_eq!(second.packet().0, 0x90);
        publish("own");
        first.send(&[0xE0, 0]);
        assert_eq!(first.packet().0, 0x32);
        first.expect_end();
        let mut back = Client::open(broker.address);
        back.send(&persistent_connect("first", false, 600, 9));
        assert_eq!(back.packet().0, 0x20);
        for kind in [0x3A, 0x32, 0x32] {
            assert_eq!(back.packet().0, kind);
        }
        for _ in 0..3 {
            let (kind, body) = second.packet();
            assert_eq!((kind, &body[..5]), (0x32, &b"\0\x03own"[..]));
            second.send(&[0x40, 2, body[5], body[6]]);
        }
    }
}

#[test]
fn no_message_goes_to_a_member_that_has_just_ended() {
    const GROUPS: usize = 20_000;
    const MESSAGES: u16 = 64;
    let broker = Recording::default().broker(1, |_| {});
    let mut last = guest(&broker, "last");
    let mut ending = Client::open(broker.address);
    ending.send(&persistent_connect("ending", true, 0, 9));
    assert_eq!(ending.packet().0, 0x20);
    let mut filters = vec![0, 1, 0];
    for number in 0..GROUPS {
        let filter = match number {
            10_000 => "$share/g/t".to_owned(),
            _ => format!("$share/{number}/u"),
        };
        filters.extend(client::text(&filter));
        filters.push(1);
    }
    ending.send(&packet(0x82, &filters));
    assert_eq!(ending.packet().0, 0x90);
    let mut publisher = broker.client("p");
    let all: Vec<u8> = (1..=MESSAGES)
        .flat_map(|id| publish_bytes(0x32, "t", id, b"x"))
        .collect();
    ending.send(&[0xE0, 0]);
    ending.expect_end();
    publisher.send(&all);
    for _ in 1..=MESSAGES {
        let (kind, body) = last.packet();
        assert_eq!(kind, 0x32);
        last.send(&[0x40, 2, body[3], body[4]]);
    }
}

/// The member's client returns with Clean Start while its messages are still being redistributed.
#[test]
fn a_session_that_ends_is_in_the_store_until_others_have_its_shared_messages() {
    const MESSAGES: u16 = 2000;
    let store = Recording::default();
    let broker = store.without_backlogs(1, |_| {});
    let _leaving = member(&broker, "first");
    let mut publisher = broker.client("p");
    for id in 1..=MESSAGES {
        publisher.send(&publish_bytes(0x32, "t", id, b"x"));
        assert_eq!(publisher.packet().0, 0x40);
    }
    let _other = member(&broker, "second");
    let mut again = Client::open(broker.address);
    again.send(&persistent_connect("first", true, 600, 9));
    assert_eq!(again.packet().0, 0x20);
    let is_end = |op: &Op| match op {
        Op::SessionEnded { client_id } => **client_id == *"first",
        Op::Session {
            client_id, fresh, ..
        } => **client_id == *"first" && *fresh,
        _ => false,
    };
    let batches = store.batches();
    let end = batches.iter().rposition(|ops| ops.iter().any(is_end));
    let upto = &batches[..=end.expect("it ends")];
    let given = upto
        .iter()
        .map(|ops| count(&of(ops, "second"), is_enqueued));
    assert_eq!(given.sum::<usize>(), usize::from(MESSAGES));
}

/// CONNECT of 5.0 with Clean Start, a session of 600 s, and a will with these flags.
fn with_will(id: &str, flags: u8, topic: &str) -> Vec<u8> {
    with_will_for(id, 600, flags, topic)
}

/// As [`with_will`], with a session of `expiry` seconds.
fn with_will_for(id: &str, expiry: u32, flags: u8, topic: &str) -> Vec<u8> {
    let mut body = client::text("MQTT");
    body.extend([5, 0x06 | flags, 0, 0, 5, 0x11]);
    body.extend(expiry.to_be_bytes());
    body.extend(client::text(id));
    body.push(0);
    body.extend(client::text(topic));
    body.extend(client::text("dead"));
    packet(0x10, &body)
}

const WILL_QOS_1: u8 = 0x08;
const WILL_RETAIN: u8 = 0x20;

/// The batch that removes a will from the store.
fn without_will(batches: &[Vec<Op>]) -> &[Op] {
    let is_gone = |op: &Op| matches!(op, Op::Will { will: None, .. });
    let with = batches.iter().find(|ops| ops.iter().any(is_gone));
    with.expect("it is published")
}

#[test]
fn a_will_leaves_the_store_with_a_record_of_who_is_still_to_get_it() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let mut away = subscriber(&broker, &on_shard(0, "away"), "will");
    away.send(&[0xE0, 0]);
    away.expect_end();
    let mut client = Client::open(broker.address);
    client.send(&with_will(&on_shard(1, "client"), WILL_QOS_1, "will"));
    assert_eq!(client.packet().0, 0x20);
    drop(client);
    store.await_that(|batches| batches.iter().flatten().any(is_settled));
    let batches = store.batches();
    assert!(without_will(&batches).iter().any(is_moved));
    let settled = batches.iter().find(|ops| ops.iter().any(is_settled));
    assert_eq!(count(settled.expect("somebody has it"), is_enqueued), 1);
}

/// The old connection's will must come before the new connection's messages. Otherwise the will `dead` could be the last
/// message that subscribers get from a connected client.
#[test]
fn who_takes_its_own_connection_over_goes_on_behind_its_will() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let mut watcher = subscriber(&broker, &on_shard(0, "watcher"), "will");
    let connect = with_will_for(&on_shard(1, "client"), 0, WILL_QOS_1, "will");
    let mut client = Client::open(broker.address);
    client.send(&connect);
    assert_eq!(client.packet().0, 0x20);
    let mut again = Client::open(broker.address);
    let mut body = client::text("will");
    body.extend(b"\x00\x01\x00alive");
    again.send(&[connect, packet(0x32, &body)].concat());
    for payload in [&b"dead"[..], b"alive"] {
        let (first, body) = watcher.packet();
        assert_eq!(first, 0x32);
        assert!(body.ends_with(payload), "{body:?}");
    }
}

#[test]
fn a_will_for_many_has_a_record_until_one_commit_holds_all_copies() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    subscribe_many(&broker);
    let mut client = Client::open(broker.address);
    client.send(&with_will("client", WILL_QOS_1, "t"));
    assert_eq!(client.packet().0, 0x20);
    drop(client);
    store.await_that(|batches| batches.iter().flatten().any(is_settled));
    let batches = store.batches();
    assert!(without_will(&batches).iter().any(is_moved));
    let settled = batches.iter().find(|ops| ops.iter().any(is_settled));
    assert_eq!(
        count(settled.expect("they have it"), is_enqueued),
        SUBSCRIBERS
    );
}

#[test]
fn a_will_for_many_and_for_many_groups_has_a_record_and_reaches_each_once() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    subscribe_many(&broker);
    subscribe_groups(&broker, 0);
    let mut client = Client::open(broker.address);
    client.send(&with_will("client", WILL_QOS_1, "t"));
    assert_eq!(client.packet().0, 0x20);
    drop(client);
    store.await_that(|batches| batches.iter().flatten().any(is_settled));
    let batches = store.batches();
    assert!(without_will(&batches).iter().any(is_moved));
    let enqueued = batches.iter().map(|ops| count(ops, is_enqueued));
    assert_eq!(enqueued.sum::<usize>(), SUBSCRIBERS + GROUPS);
}

#[test]
fn a_retained_will_of_qos_0_has_a_record_until_the_shard_of_its_topic_has_it() {
    // [MQTT-3.1.2-17] [MQTT5-3.1.2-15]
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let mut client = Client::open(broker.address);
    let (id, topic) = (on_shard(1, "client"), on_shard(0, "t"));
    client.send(&with_will(&id, WILL_RETAIN, &topic));
    assert_eq!(client.packet().0, 0x20);
    drop(client);
    store.await_that(|batches| batches.iter().flatten().any(is_settled));
    let batches = store.batches();
    let is_to_retain = |op: &Op| matches!(op, Op::Owed { owed, .. } if owed.retained.is_some());
    assert!(without_will(&batches).iter().any(is_to_retain));
    let place = |is: fn(&Op) -> bool| batches.iter().position(|ops| ops.iter().any(is));
    let retained = place(|op| matches!(op, Op::Retained { .. }));
    assert!(retained.is_some());
    assert!(retained <= place(is_settled));
}

#[test]
fn a_connect_without_its_connack_changes_nothing() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("c", true, 600, 9));
    assert_eq!(client.packet().0, 0x20);
    client.send(&[0xE0, 0]);
    client.expect_end();
    store.await_that(|batches| {
        let last = batches.last().and_then(|ops| ops.last());
        matches!(last, Some(Op::Left { .. }))
    });
    store.hold(true);
    let before = store.batches().len();
    let mut again = Client::open(broker.address);
    again.send(&persistent_connect("c", false, 0, 9));
    store.await_that(|batches| batches.len() > before);
    let expiry = |op: &Op| match op {
        Op::Session { terms, .. } => Some(terms.expiry_secs),
        _ => None,
    };
    // a crash now would leave the session with its former expiry
    assert_eq!(store.batches()[before].iter().find_map(expiry), Some(600));
    drop(again);
    // the store's answer is still held, so the shard sends no further batch while it notices that `again` has closed
    let mut other = broker.client("other");
    other.send(&[0xC0, 0]);
    assert_eq!(other.packet(), (0xD0, vec![]));
    let deadline = Instant::now() + DEADLINE;
    while broker.metrics()[0].clients_connected > 1 || broker.metrics()[0].connections_opening > 0 {
        assert!(
            Instant::now() < deadline,
            "the connection is not seen to have gone"
        );
    }
    store.hold(false);
    store.answer(&broker);
    store.await_that(|batches| {
        let last = batches.last().map_or(&[][..], |ops| ops);
        last.iter().find_map(expiry) == Some(600) && matches!(last.last(), Some(Op::Left { .. }))
    });
    let mut once_more = Client::open(broker.address);
    once_more.send(&persistent_connect("c", false, 600, 9));
    let (kind, body) = once_more.packet();
    assert_eq!((kind, body[0]), (0x20, 1), "the session is there");
}

#[test]
fn a_session_expires_by_the_calendar_whatever_the_wall_clock_says() {
    const NOW_MS: u64 = 100_000_000;
    let store = Recording::default();
    let broker = store.broker(1, |config| config.calendar = Calendar::with(NOW_MS));
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("c", true, 600, 9));
    assert_eq!(client.packet().0, 0x20);
    client.send(&[0xE0, 0]);
    client.expect_end();
    let left_at_ms = |batches: &[Vec<Op>]| match batches.last().and_then(|ops| ops.last()) {
        Some(Op::Left { at_ms, .. }) => Some(*at_ms),
        _ => None,
    };
    store.await_that(|batches| left_at_ms(batches).is_some());
    let left_at_ms = left_at_ms(&store.batches()).expect("it has left");
    assert!(
        (NOW_MS..NOW_MS + 60_000).contains(&left_at_ms),
        "{left_at_ms}"
    );
}

#[test]
fn a_client_whose_session_is_not_kept_in_time_gets_no_connack() {
    let store = Recording::default();
    let broker = store.broker(1, |config| {
        config.mqtt.limits.connect_timeout = Duration::from_millis(300);
    });
    store.hold(true);
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("c", true, 600, 9));
    client.expect_end();
    assert_eq!(
        broker.limited("connect-timeout"),
        0,
        "its CONNECT was in time"
    );
    store.hold(false);
    store.answer(&broker);
}

#[test]
fn a_client_that_is_not_kept_does_not_stand_for_one_that_is() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    // the stored session subscribes first, so it is delivered to first
    broker.sleeper("away", "t", 1);
    let mut here = broker.subscriber("here", "t", 1);
    let mut publisher = broker.client("p");
    store.hold(true);
    publisher.send(&publish_bytes(0x32, "t", 7, b"x"));
    assert_eq!(here.packet().0, 0x32);
    here.send(&[0x40, 2, 0, 1]);
    expect_silence(&mut here);
    expect_silence(&mut publisher);
    store.answer(&broker);
    assert_eq!(publisher.packet(), (0x40, vec![0, 7]));
}

#[test]
fn a_message_whose_client_acknowledges_soon_never_reaches_the_store() {
    for publisher_on in [0, 1] {
        Frozen::run(2, |broker| {
            let mut here = broker.subscriber(&on_shard(0, "here"), "t", 9);
            let mut publisher = broker.client(&on_shard(publisher_on, "p"));
            let before = broker.store.batches().len();

            broker.send(&mut publisher, &publish_bytes(0x32, "t", 7, b"soon"));
            let puback = puback_for_next(&mut here);
            broker.send(&mut here, &puback);
            assert_eq!(publisher.packet(), (0x40, vec![0, 7]));
            assert_eq!(broker.store.batches().len(), before);

            // the subscriber never acknowledges this message, so the publisher's PUBACK waits for the commit
            broker.send(&mut publisher, &publish_bytes(0x32, "t", 8, b"never"));
            broker.expect_silence(&mut publisher);
            broker.advance(INTERVAL);
            assert_eq!(publisher.packet(), (0x40, vec![0, 8]));
            assert_eq!(
                count(&broker.store.batches()[before..].concat(), is_enqueued),
                1
            );
        });
    }
}

#[test]
fn a_publishers_shard_sleeps_until_its_message_is_safe() {
    Frozen::run(2, |broker| {
        let mut reader = broker.subscriber(&on_shard(1, "reader"), "t", 9);
        let mut publisher = broker.client(&on_shard(0, "p"));
        broker.send_to_shard(0, &mut publisher, &publish_bytes(0x32, "t", 7, b"x"));
        assert!(!broker.wakes(0, 1));
        let puback = puback_for_next(&mut reader);
        reader.send(&puback);
        let deadline = Instant::now() + DEADLINE;
        while !broker.wakes(0, 1) {
            assert!(Instant::now() < deadline, "the reader's PUBACK wakes it");
        }
        broker.advance(Duration::ZERO);
        assert_eq!(publisher.packet(), (0x40, vec![0, 7]));
    });
}

#[test]
fn the_time_of_leaving_joins_the_next_commit_or_is_written_when_it_is_due() {
    Frozen::run(1, |broker| {
        let lefts = |broker: &Frozen| -> Vec<usize> {
            let is_left = |op: &&Op| matches!(op, Op::Left { .. });
            let batches = broker.store.batches();
            let counts = batches.iter().map(|ops| ops.iter().filter(is_left).count());
            counts.collect()
        };
        let mut first = broker.subscriber("first", "t", 9);
        broker.send(&mut first, &[0xE0, 0]);
        assert_eq!(lefts(broker), [0, 0]);
        let mut second = broker.subscriber("second", "t", 9);
        broker.send(&mut second, &[0xE0, 0]);
        assert_eq!(lefts(broker), [0, 0, 1, 0]);
        broker.advance(ACKS_HOLD);
        assert_eq!(lefts(broker), [0, 0, 1, 0, 1]);
    });
}

#[test]
fn an_acknowledgement_is_written_without_the_messages_in_flight() {
    Frozen::run(1, |broker| {
        let mut here = broker.subscriber("here", "t", 9);
        let mut publisher = broker.client("p");
        let mut publish = |broker: &mut Frozen, id| {
            broker.send(&mut publisher, &publish_bytes(0x32, "t", id, b"x"));
        };
        // the SUBSCRIBE's commit stores the first message
        publish(broker, 1);
        let stored = puback_for_next(&mut here);
        broker.send(&mut here, &subscribe_v5("u"));
        assert_eq!(here.packet().0, 0x90);
        let before = broker.store.batches().len();

        // the second message starts the commit delay and is acknowledged within it; the third stays in flight
        publish(broker, 2);
        let cancelled = puback_for_next(&mut here);
        publish(broker, 3);
        broker.send(&mut here, &[stored, cancelled].concat());
        assert_eq!(broker.store.batches().len(), before);
        broker.advance(ACKS_HOLD);
        let written = broker.store.batches()[before..].concat();
        assert_eq!((written.len(), count(&written, is_dequeued)), (1, 1));

        // the third PUBACK waits for the commit of its own message
        assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
        assert_eq!(publisher.packet(), (0x40, vec![0, 2]));
        broker.expect_silence(&mut publisher);
        broker.advance(INTERVAL);
        assert_eq!(publisher.packet(), (0x40, vec![0, 3]));
        assert_eq!(
            count(&broker.store.batches()[before..].concat(), is_enqueued),
            1
        );
    });
}

/// The messages move to the other member over several turns. Only the first turn's batch has the disconnect of `first`,
/// which is committed at once; the commits of the later turns may be delayed.
#[test]
fn a_group_message_does_not_leave_its_member_while_the_new_copy_is_held_back() {
    const MOVED: usize = 700;
    Frozen::run_without_backlogs(|broker| {
        let mut first = broker.subscriber("first", "$share/g/t", 1);
        let mut publisher = broker.client("p");
        // one more is in flight to `first`, and stays there
        let payload = |id| if id == MOVED + 1 { &b"last"[..] } else { b"x" };
        let publishes =
            (1..=MOVED + 1).flat_map(|id| publish_bytes(0x32, "t", id as u16, payload(id)));
        broker.send(&mut publisher, &publishes.collect::<Vec<_>>());
        let mut second = broker.subscriber("second", "$share/g/t", 1000);

        broker.send(&mut first, &[0xE0, 0]);
        let pubacks: Vec<_> = (1..MOVED).map(|_| puback_for_next(&mut second)).collect();
        assert!(second.packet().1.ends_with(b"last"));
        broker.send(&mut second, &pubacks.concat());
        broker.advance(ACKS_HOLD);

        // a crash after any commit must find the unacknowledged message in one of the two sessions
        let is_last = |change: &Change| matches!(change, Change::Enqueued { message, .. } if message.payload == "last");
        let (mut removed, mut is_stored) = (0, false);
        for ops in broker.store.batches() {
            removed += count(&of(&ops, "first"), is_dequeued);
            is_stored |= count(&of(&ops, "second"), is_last) > 0;
            assert!(
                removed < MOVED || is_stored,
                "the last message is in neither session"
            );
        }
        assert_eq!(removed, MOVED);
    });
}

/// Reads a QoS 1 PUBLISH to the topic `t`, and returns its PUBACK.
fn puback_for_next(client: &mut Client) -> [u8; 4] {
    let (kind, body) = client.packet();
    assert_eq!(kind, 0x32);
    [0x40, 2, body[3], body[4]]
}

#[test]
fn a_session_that_takes_no_message_does_not_stand_for_one_on_another_shard() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    // Session Expiry Interval 600 s, Maximum Packet Size 100 bytes
    let mut body = client::text("MQTT");
    body.extend([5, 2, 0, 0, 10, 0x11, 0, 0, 2, 88, 0x27, 0, 0, 0, 100]);
    body.extend(client::text(&on_shard(1, "small")));
    let mut small = Client::open(broker.address);
    small.send(&packet(0x10, &body));
    let mut away = Client::open(broker.address);
    away.send(&persistent_connect(&on_shard(0, "away"), true, 600, 9));
    for client in [&mut small, &mut away] {
        assert_eq!(client.packet().0, 0x20);
        client.send(&subscribe_v5("t"));
        assert_eq!(client.packet().0, 0x90);
    }
    away.send(&[0xE0, 0]);
    away.expect_end();
    store.await_that(|batches| {
        let last = batches.last().and_then(|ops| ops.last());
        matches!(last, Some(Op::Left { .. }))
    });
    let mut publisher = broker.client(&on_shard(1, "p"));
    store.hold(true);
    publisher.send(&publish_bytes(0x32, "t", 7, &[b'x'; 200]));
    store.await_that(|batches| {
        batches
            .last()
            .is_some_and(|ops| count(ops, is_enqueued) == 1)
    });
    expect_silence(&mut publisher);
    store.answer(&broker);
    assert_eq!(publisher.packet(), (0x40, vec![0, 7]));
}

#[test]
fn who_comes_for_what_waits_is_not_closed_because_it_is_too_much() {
    let store = Recording::default();
    let broker = store.broker(1, |config| {
        config.mqtt.session.queue_full = QueueFull::Disconnect;
        config.mqtt.session.queue_messages_max = 1;
    });
    let mut away = subscriber(&broker, "away", "t");
    away.send(&[0xE0, 0]);
    away.expect_end();
    let mut publisher = broker.client("publisher");
    publisher.send(&publish_bytes(0x32, "t", 1, b"first"));
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    store.hold(true);
    let before = store.batches().len();
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("away", false, 600, 9));
    store.await_that(|batches| batches.len() > before);
    publisher.send(&publish_bytes(0x32, "t", 2, b"too much"));
    assert_eq!(publisher.packet(), (0x40, vec![0, 2]), "nobody keeps it");
    store.hold(false);
    store.answer(&broker);
    assert_eq!(client.packet().0, 0x20);
    let (first, body) = client.packet();
    assert_eq!(first, 0x32);
    assert!(body.ends_with(b"first"), "{body:?}");
}

#[test]
fn a_refused_message_leaves_no_record_of_its_packet_id() {
    // [MQTT5-4.3.3-9]
    let store = Recording::default();
    let broker = store.broker(2, |config| {
        config.mqtt.session.queue_full = QueueFull::Reject;
        config.mqtt.session.queue_messages_max = 1;
    });
    let (full, roomy) = (on_shard(1, "full"), on_shard(0, "roomy"));
    for (id, filters) in [(&full, &["first", "t"][..]), (&roomy, &["t"])] {
        let mut client = Client::open(broker.address);
        client.send(&persistent_connect(id, true, 600, 9));
        assert_eq!(client.packet().0, 0x20);
        for filter in filters {
            client.send(&subscribe_v5(filter));
            assert_eq!(client.packet().0, 0x90);
        }
        client.send(&[0xE0, 0]);
        client.expect_end();
    }
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(1, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    let publish = |topic: &str, id: u8| {
        let mut body = client::text(topic);
        body.extend([0, id, 0, b'x']);
        packet(0x34, &body)
    };
    publisher.send(&publish("first", 1));
    assert_eq!(publisher.packet(), (0x50, vec![0, 1]));
    publisher.send(&publish("t", 2));
    assert_eq!(publisher.packet(), (0x50, vec![0, 2, 0x97]));
    let batches = store.batches();
    let enqueued = batches.iter().flat_map(|ops| of(ops, &roomy));
    assert_eq!(enqueued.count(), 1, "who had room has it");
    let is_owed = |op: &Op| matches!(op, Op::Owed { .. });
    assert!(!batches.iter().flatten().any(is_owed));
}

#[test]
fn a_packet_id_is_free_in_the_store_before_its_message_is_refused() {
    // [MQTT5-4.3.3-9] the client may reuse the packet id. If the store still had the id after a crash, the new message would
    // count as a repeat
    let store = Recording::default();
    let broker = store.broker(2, |config| {
        config.mqtt.session.queue_full = QueueFull::Reject;
        config.mqtt.session.queue_messages_max = 1;
    });
    let mut full = subscriber(&broker, &on_shard(1, "full"), "t");
    full.send(&[0xE0, 0]);
    full.expect_end();
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(0, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    publisher.send(&packet(0x34, &[0, 1, b't', 0, 1, 0, b'x']));
    assert_eq!(publisher.packet(), (0x50, vec![0, 1]));
    store.hold(true);
    publisher.send(&packet(0x34, &[0, 1, b't', 0, 2, 0, b'x']));
    let has = |is: fn(&Change) -> bool, times: usize| {
        store
            .await_that(|batches| batches.iter().map(|ops| count(ops, is)).sum::<usize>() == times);
    };
    has(|change| matches!(change, Change::Received { .. }), 2);
    store.answer(&broker);
    has(|change| matches!(change, Change::Freed { .. }), 1);
    expect_silence(&mut publisher);
    store.answer(&broker);
    assert_eq!(publisher.packet(), (0x50, vec![0, 2, 0x97]));
}

#[test]
fn a_shared_message_that_is_passed_on_has_a_record_before_its_publisher_hears() {
    let store = Recording::default();
    // so that publishers wait for clean sessions too
    let broker = store.broker(2, |config| {
        config.mqtt.session.queue_full = QueueFull::Reject;
    });
    let mut members = [(0, 600), (1, 0)].map(|(shard, expiry)| {
        let mut client = Client::open(broker.address);
        client.send(&persistent_connect(
            &on_shard(shard, "member"),
            true,
            expiry,
            9,
        ));
        assert_eq!(client.packet().0, 0x20);
        client.send(&subscribe_v5("$share/g/t"));
        assert_eq!(client.packet().0, 0x90);
        client
    });
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(0, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    store.hold(true);
    // one message for each member
    for id in [1, 2] {
        publisher.send(&packet(0x34, &[0, 1, b't', 0, id, 0, b'x']));
    }
    expect_silence(&mut publisher);
    members[1].send(&[0xE0, 0]);
    members[1].expect_end();
    store.hold(false);
    store.answer(&broker);
    for _ in 0..2 {
        assert_eq!(members[0].packet().0, 0x34);
        assert_eq!(publisher.packet().0, 0x50);
    }
    let batches = store.batches();
    let own = |op: &Op| {
        matches!(
            op,
            Op::Owed {
                publisher: None,
                ..
            }
        )
    };
    let recorded: Vec<_> = batches.iter().filter(|ops| ops.iter().any(own)).collect();
    assert_eq!(recorded.len(), 1);
    let settles = |op: &Op| matches!(op, Op::Settled { .. });
    assert!(recorded[0].iter().any(settles), "in one commit");
}

#[test]
fn a_shard_whose_members_have_gone_passes_a_message_on_before_it_marks_it_kept() {
    let store = Recording::default();
    store.hold(true);
    // the test plays the second shard, which believes that the first shard still has a member of the shared group
    let (mailbox, end) = mailbox::blocking();
    let broker = Broker::on(
        setup(2, Runtime::Epoll, false),
        |_| {},
        |ports| {
            ports.store = Box::new(store.clone());
            (ports.shards[1], ports.marks[1]) = (mailbox.clone(), mailbox.clone());
        },
    );
    let mut batch = routes::Batch {
        is_awaited: true,
        ..routes::Batch::new(ShardId(1), 1)
    };
    let want = Want::Group {
        online: 1,
        offline: 0,
        persistent: true,
    };
    let filter = "$share/g/t".into();
    let publish = routes::Publish {
        topic: batch.put_topic("t"),
        properties: 0..0,
        small: batch.put_text(b"x"),
        large: None,
        qos: QoS::AtLeastOnce,
        retain: false,
        expires_at_ms: None,
        publisher: 7,
        plain: false,
        groups: batch.put_groups(["$share/g/t"]),
        id: Some(MessageId {
            start: 1,
            number: 1,
            shard: 1,
        }),
        is_owed: false,
        passed_on: 0,
        retained: None,
        index: 0,
        label: None,
    };
    batch.items = vec![
        Item::Interest(Interest { filter, want }),
        Item::Publish(publish),
    ];
    broker.inboxes[0].push(ToShard::Batch(batch));
    let mut came = Vec::new();
    let next_ack = |came: &mut Vec<ToShard>| loop {
        let is_watermark = |message: &ToShard| matches!(message, ToShard::Mark(_));
        if let Some(at) = came.iter().position(is_watermark)
            && let ToShard::Mark(ack) = came.remove(at)
        {
            return (ack.upto, ack.kept);
        }
        let before = came.len();
        end.wait(came, Some(DEADLINE));
        assert!(came.len() > before, "no mark");
    };
    assert_eq!(next_ack(&mut came), (2, 0));
    store.await_that(|batches| matches!(batches, [ops] if matches!(ops[..], [Op::Owed { .. }])));
    store.answer(&broker);
    assert_eq!(next_ack(&mut came), (2, 2));
}

#[test]
fn the_record_of_a_packet_id_says_what_another_shard_is_still_to_retain() {
    // [MQTT5-3.3.1-5] after a crash the publisher's repeat is not retained, so the intent record must have the message to
    // retain
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(1, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    let mut body = client::text(&on_shard(0, "t"));
    body.extend([0, 7, 0, b'x']);
    publisher.send(&packet(0x35, &body));
    assert_eq!(publisher.packet().0, 0x50);
    let settles = |op: &Op| matches!(op, Op::Settled { .. });
    store.await_that(|batches| batches.iter().flatten().any(settles));
    let batches = store.batches();
    let find = |is: fn(&Op) -> bool| {
        let found = batches.iter().position(|ops| ops.iter().any(is));
        found.expect("it was handed over")
    };
    let recorded = find(|op| matches!(op, Op::Owed { owed, .. } if owed.retained.is_some()));
    let settled = find(settles);
    let is_received = |change: &Change| matches!(change, Change::Received { .. });
    assert_eq!(count(&batches[recorded], is_received), 1);
    assert!(recorded < settled);
    assert!(find(|op| matches!(op, Op::Retained { .. })) <= settled);
}

/// The receiving shard needs the retained message's timestamp, so that a new subscriber does not get the message both live
/// and as a retained one.
#[test]
fn a_message_that_waited_for_its_record_says_what_it_is_retained_as() {
    let store = Recording::default();
    // the test plays the second shard
    let (mailbox, end) = mailbox::blocking();
    let broker = Broker::on(
        setup(2, Runtime::Epoll, false),
        |_| {},
        |ports| {
            ports.store = Box::new(store.clone());
            (ports.shards[1], ports.marks[1]) = (mailbox.clone(), mailbox.clone());
        },
    );
    let filter = on_shard(0, "t");
    let mut body = client::text(&filter);
    body.extend([0, 7, 0, b'x']);
    let want = Want::Plain {
        any: true,
        persistent: true,
    };
    let filter = filter.as_str().into();
    broker.inboxes[0].push(ToShard::Batch(routes::Batch {
        items: vec![Item::Interest(Interest { filter, want })],
        ..routes::Batch::new(ShardId(1), 1)
    }));
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(0, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    publisher.send(&packet(0x35, &body));
    let is_stamped = |message: &ToShard| match message {
        ToShard::Batch(batch) => batch.items.iter().find_map(|item| match item {
            Item::Publish(publish) => Some((publish.is_owed, publish.retained.is_some())),
            _ => None,
        }),
        _ => None,
    };
    let mut came = Vec::new();
    let found = loop {
        if let Some(found) = came.iter().find_map(is_stamped) {
            break found;
        }
        came.clear();
        end.wait(&mut came, Some(DEADLINE));
        assert!(!came.is_empty(), "no message");
    };
    assert_eq!(found, (true, true));
}

#[test]
fn who_is_refused_does_not_wait_for_what_the_store_has_not_kept() {
    let store = Recording::default();
    let broker = store.broker(2, |config| {
        config.mqtt.session.queue_full = QueueFull::Reject;
        config.mqtt.session.queue_messages_max = 1;
    });
    let mut away = subscriber(&broker, &on_shard(0, "away"), "t");
    away.send(&[0xE0, 0]);
    away.expect_end();
    let is_left = |op: &Op| matches!(op, Op::Left { .. });
    store.await_that(|batches| batches.iter().flatten().any(is_left));
    let mut waiting = broker.client(&on_shard(1, "waiting"));
    let mut refused = broker.client(&on_shard(1, "refused"));
    store.hold(true);
    waiting.send(&publish_bytes(0x32, "t", 1, b"x"));
    store.await_that(|batches| {
        batches
            .last()
            .is_some_and(|ops| count(ops, is_enqueued) == 1)
    });
    refused.send(&publish_bytes(0x32, "t", 2, b"x"));
    refused.expect_end();
    expect_silence(&mut waiting);
    store.answer(&broker);
    assert_eq!(waiting.packet(), (0x40, vec![0, 1]));
}

#[test]
fn a_publisher_whose_packet_id_has_no_room_is_told_at_once() {
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let mut subscriber = broker.subscriber(&on_shard(1, "s"), "t", 2);
    let mut publisher = Client::open(broker.address);
    publisher.send(&persistent_connect(&on_shard(0, "p"), true, 600, 9));
    assert_eq!(publisher.packet().0, 0x20);
    let mut publish = |id| {
        publisher.send(&packet(0x34, &[0, 1, b't', 0, id, 0, b'x']));
        publisher.packet()
    };
    broker.inboxes[0].push(ToShard::Store(StoreAnswer::Full(true)));
    store.hold(true);
    assert_eq!(publish(1), (0x50, vec![0, 1, 0x97]));
    store.hold(false);
    broker.inboxes[0].push(ToShard::Store(StoreAnswer::Full(false)));
    assert_eq!(publish(2), (0x50, vec![0, 2]));
    assert_eq!(subscriber.message().0, "t");
}

#[test]
fn what_others_have_is_not_refused_by_a_shard_whose_store_has_no_room() {
    // [MQTT-4.3.3-2] before 5.0 a refused publisher sends the message again, and subscribers that have it would get it twice
    let store = Recording::default();
    let broker = store.broker(2, |_| {});
    let subscribers = [0, 1].map(|shard| {
        let id = on_shard(shard, "away");
        let mut client = subscriber(&broker, &id, "t");
        client.send(&[0xE0, 0]);
        client.expect_end();
        id
    });
    let mut publisher = Client::open(broker.address);
    publisher.send(&connect_bytes(4, &on_shard(0, "p"), 0, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    // only the second shard has heard that the store is full
    broker.inboxes[1].push(ToShard::Store(StoreAnswer::Full(true)));
    publisher.send(&publish_bytes(0x34, "t", 1, b"x"));
    assert_eq!(publisher.packet(), (0x50, vec![0, 1]));
    let batches = store.batches();
    for id in subscribers {
        let ops = batches.iter().flat_map(|ops| of(ops, &id));
        assert_eq!(count(&ops.collect::<Vec<_>>(), is_enqueued), 1);
    }
    publisher.send(&publish_bytes(0x32, "t", 2, b"x"));
    assert_eq!(publisher.packet(), (0x40, vec![0, 2]));
}

/// CONNECT of 3.1.1 with a will for the topic `gone`.
fn persistent_with_will(id: &str) -> Vec<u8> {
    let will = [client::text("gone"), client::text("dead")].concat();
    connect_bytes(4, id, 0x04, &will)
}

/// QoS 2 messages in flight to each client of [`flights`].
const FLIGHT: u16 = 1 << 12;

/// Connects `clients` subscribers, each with [`FLIGHT`] QoS 2 messages in flight. Also returns the PUBRECs for all messages
/// of one client.
fn flights(broker: &Broker, clients: usize) -> (Vec<Client>, Vec<u8>) {
    let mut clients: Vec<Client> = (0..clients)
        .map(|number| {
            let mut client = Client::open(broker.address);
            client.send(&persistent_with_will(&format!("s{number}")));
            assert_eq!(client.packet().0, 0x20);
            client.subscribe(1, "t", 2);
            client
        })
        .collect();
    let mut publisher = broker.client("p");
    for id in 1..=FLIGHT {
        publisher.send(&publish_bytes(0x34, "t", id, b""));
    }
    let mut acks = Vec::new();
    for client in &mut clients {
        acks.clear();
        for _ in 0..FLIGHT {
            let (kind, body) = client.packet();
            assert_eq!(kind, 0x34);
            acks.extend([0x50, 2, body[3], body[4]]);
        }
    }
    (clients, acks)
}

/// Makes the store stop answering, with one batch unanswered.
fn hang(store: &Recording, broker: &Broker) {
    store.hold(true);
    let before = store.batches().len();
    Client::open(broker.address).send(&connect_bytes(4, "other", 0, &[]));
    store.await_that(|batches| batches.len() > before);
}

/// Connects `clients` subscribers, which send PUBREC for their [`FLIGHT`] messages and then `last`, while the store does not
/// answer.
fn long_flights(store: &Recording, broker: &Broker, clients: usize, last: &[u8]) -> Vec<Client> {
    let (mut clients, acks) = flights(broker, clients);
    hang(store, broker);
    for client in &mut clients {
        client.send(&acks);
        client.send(last);
    }
    clients
}

/// Answers each batch as it comes, until `is_done` holds.
fn answer_until(store: &Recording, broker: &Broker, is_done: impl Fn() -> bool) {
    let mut answered = 0;
    while !is_done() {
        let batches = store.0.lock().expect("no panic").batches.len();
        if batches > answered {
            answered = batches;
            store.answer(broker);
        }
        std::thread::yield_now();
    }
}

#[test]
fn clients_with_long_flights_do_not_fill_one_commit() {
    const CLIENTS: usize = 16;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut clients = long_flights(&store, &broker, CLIENTS, &[0xC0, 0]);
    std::thread::scope(|scope| {
        let readers: Vec<_> = clients
            .iter_mut()
            .map(|client| scope.spawn(|| while client.packet().0 != 0xD0 {}))
            .collect();
        answer_until(&store, &broker, || {
            readers.iter().all(|reader| reader.is_finished())
        });
    });
    answer_until(&store, &broker, || broker.metrics()[0].store_gathered == 0);
    let released = |ops: &Vec<Op>| count(ops, |change| matches!(change, Change::Released { .. }));
    let released: Vec<usize> = store.batches().iter().map(released).collect();
    assert_eq!(
        released.iter().sum::<usize>(),
        CLIENTS * usize::from(FLIGHT)
    );
    assert!(
        released.iter().all(|count| *count <= (1 << 14) + CLIENTS),
        "{released:?}"
    );
}

#[test]
fn who_waits_for_a_long_commit_gets_answers_if_the_store_hangs() {
    const CLIENTS: usize = 5;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut clients = long_flights(&store, &broker, CLIENTS, &[0xC0, 0]);
    for client in &mut clients {
        assert_eq!(client.packet(), (0xD0, vec![]));
    }
}

#[test]
fn who_waits_for_a_long_commit_is_heard_out_before_its_next_connection() {
    const CLIENTS: usize = 5;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut watcher = broker.client("w");
    watcher.subscribe(1, "gone", 0);
    drop(long_flights(&store, &broker, CLIENTS, &[0xE0, 0]));
    let mut again = Client::open(broker.address);
    again.send(&persistent_with_will("s4"));
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| assert_eq!(again.packet(), (0x20, vec![1, 0])));
        answer_until(&store, &broker, || reader.is_finished());
    });
    watcher.send(&[0xC0, 0]);
    assert_eq!(watcher.packet(), (0xD0, vec![]), "no will");
}

#[test]
fn who_comes_back_during_a_long_commit_gets_its_pubrels_in_order() {
    // [MQTT-4.6.0-4] [MQTT5-4.6.0-4]
    const CLIENTS: usize = 5;
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut client = subscriber(&broker, "c", "own");
    let mut publisher = broker.client("own publisher");
    for id in [1, 2] {
        publisher.send(&publish_bytes(0x34, "own", id, b"x"));
        assert_eq!(client.packet().0, 0x34);
    }
    client.send(&[0x50, 2, 0, 1]);
    assert_eq!(client.packet(), (0x62, vec![0, 1]));
    let (mut clients, acks) = flights(&broker, CLIENTS);
    hang(&store, &broker);
    client.send(&[0x50, 2, 0, 2]);
    let mut again = Client::open(broker.address);
    again.send(&persistent_connect("c", false, 600, 9));
    assert_eq!(client.packet().0, 0xE0);
    // the other clients' PUBRECs make the next batch long while the store commits the batch with this CONNECT
    let before = store.batches().len();
    store.answer(&broker);
    store.await_that(|batches| batches.len() > before);
    for client in &mut clients {
        client.send(&acks);
    }
    let deadline = Instant::now() + DEADLINE;
    while broker.metrics()[0].store_gathered < 1 << 14 {
        assert!(Instant::now() < deadline, "it is not long");
    }
    store.answer(&broker);
    assert_eq!(again.packet().0, 0x20);
    for id in [1, 2] {
        assert_eq!(again.packet(), (0x62, vec![0, id]));
    }
}

#[test]
fn who_would_have_to_be_kept_is_refused_while_the_store_is_far_behind() {
    const FILTERS: u64 = 1 << 18;
    let store = Recording::default();
    let broker = store.broker(1, |config| {
        config.mqtt.capabilities.packet_bytes_max = 8 << 20;
    });
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("client", true, 600, 9));
    assert_eq!(client.packet().0, 0x20);
    store.hold(true);
    let before = store.batches().len();
    client.send(&subscribe_v5("first"));
    store.await_that(|batches| batches.len() > before);
    let mut filters = vec![0, 2, 0];
    for n in 0..FILTERS {
        filters.extend(client::text(&n.to_string()));
        filters.push(0);
    }
    client.send(&packet(0x82, &filters));
    let await_gathered = |is: fn(u64) -> bool| {
        let deadline = Instant::now() + DEADLINE;
        while !is(broker.metrics()[0].store_gathered) {
            assert!(Instant::now() < deadline, "they are there, or gone");
        }
    };
    await_gathered(|count| count >= FILTERS);
    let connect = |id: &str| {
        let mut client = Client::open(broker.address);
        client.send(&persistent_connect(id, true, 600, 9));
        client
    };
    connect("refused").expect_end();
    let _clean = broker.client("clean");
    store.hold(false);
    store.answer(&broker);
    await_gathered(|count| count == 0);
    assert_eq!(connect("accepted").packet().1[1], 0);
}

#[test]
fn nobody_is_told_of_a_fresh_session_before_the_end_of_the_former_one_is_kept() {
    // [MQTT-3.1.2-6] [MQTT5-3.1.2-4]
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(4, "c", 0, &[]));
    assert_eq!(client.packet().0, 0x20);
    store.hold(true);
    let before = store.batches().len();
    let mut first = Client::open(broker.address);
    first.send(&connect_bytes(4, "c", 2, &[]));
    client.expect_end();
    store.await_that(|batches| batches.len() > before);
    let mut second = Client::open(broker.address);
    second.send(&connect_bytes(4, "c", 2, &[]));
    // the second connection has taken over
    first.expect_end();
    assert_eq!(broker.metrics()[0].clients_connected, 0);
    store.hold(false);
    store.answer(&broker);
    assert_eq!(second.packet(), (0x20, vec![0, 0]));
}

#[test]
fn the_store_hears_that_a_subscription_has_all_though_nothing_is_retained_any_more() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut publisher = broker.client("p");
    publisher.send(&publish_bytes(0x31, "t", 0, b"x"));
    let mut client = Client::open(broker.address);
    client.send(&persistent_connect("c", true, 600, 9));
    assert_eq!(client.packet().0, 0x20);
    expect_silence(&mut publisher);
    store.hold(true);
    let before = store.batches().len();
    // retained messages follow the SUBACK, which waits for the store
    client.send(&subscribe_v5("t"));
    store.await_that(|batches| batches.len() > before);
    publisher.send(&publish_bytes(0x31, "t", 0, b""));
    expect_silence(&mut publisher);
    store.hold(false);
    store.answer(&broker);
    let handling = |op: &Op| match op {
        Op::Subscribed { options, .. } => Some(options.retain_handling),
        _ => None,
    };
    store.await_that(|batches| {
        let told: Vec<_> = batches.iter().flatten().filter_map(handling).collect();
        told == [RetainHandling::Send, RetainHandling::DontSend]
    });
    // a subscription that matches no retained message is stored once, not twice as above
    client.send(&subscribe_v5("nothing"));
    store.await_that(|batches| batches.iter().flatten().filter_map(handling).count() == 3);
    expect_silence(&mut publisher);
    let batches = store.batches();
    assert_eq!(batches.iter().flatten().filter_map(handling).count(), 3);
}

#[test]
fn what_is_too_long_for_the_keys_of_a_store_is_refused() {
    let broker = Recording::default().broker(1, |_| {});
    let connect = |id_bytes, expiry| {
        let mut client = Client::open(broker.address);
        client.send(&persistent_connect(&"c".repeat(id_bytes), true, expiry, 9));
        let (kind, body) = client.packet();
        assert_eq!(kind, 0x20);
        (client, body[1])
    };
    let (mut client, _) = connect(1, 600);
    for (bytes, code) in [(65_533, 2), (65_534, 0x8F)] {
        client.send(&subscribe_v5(&"t".repeat(bytes)));
        assert_eq!(client.packet(), (0x90, vec![0, 1, 0, code]));
    }
    // [MQTT5-3.1.3-8] a session that ends with its connection has no limit on its client id
    for (id_bytes, expiry, reason) in [(65_526, 600, 0), (65_527, 600, 0x85), (65_527, 0, 0)] {
        assert_eq!(connect(id_bytes, expiry).1, reason, "{id_bytes}, {expiry}");
    }
}

const fn to_retain(message: Arc<Message>, stamp: Stamp) -> Item {
    Item::Retain {
        message,
        stamp,
        is_will: false,
    }
}

/// A message to retain; an empty one clears.
fn retained(topic: &str, payload: &'static [u8]) -> Arc<Message> {
    Arc::new(Message {
        topic: topic.into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: Box::default(),
        expires_at_ms: None,
        payload: payload.into(),
    })
}

#[test]
fn the_store_hears_of_a_retained_message_only_if_it_is_the_newest() {
    let store = Recording::default();
    let (broker, _end) = store.member();
    let at = |time| Stamp { time, origin: 0 };
    let newest = retained("t", b"newest");
    let items = vec![
        to_retain(newest.clone(), at(2)),
        to_retain(retained("t", b"older"), at(1)),
        to_retain(retained("t", b""), at(1)),
    ];
    let batch = routes::Batch {
        items,
        ..routes::Batch::new(ShardId(2), 1)
    };
    broker.inboxes[0].push(ToShard::Batch(batch));
    store.await_that(|batches| !batches.is_empty());
    let (message, stamp) = (newest, at(2));
    assert_eq!(store.batches(), [[Op::Retained { message, stamp }]]);
}

#[test]
fn no_message_of_a_node_is_kept_before_the_store_has_the_whole_batch() {
    let store = Recording::default();
    store.hold(true);
    let (broker, end) = store.member();
    let stamp = Stamp { time: 1, origin: 0 };
    let items = ["a", "b", "c"].map(|topic| to_retain(retained(topic, b"x"), stamp));
    broker.inboxes[0].push(ToShard::Batch(routes::Batch {
        items: items.into(),
        ..routes::Batch::new(ShardId(2), 1)
    }));
    let next_ack = || {
        let mut came = Vec::new();
        end.wait(&mut came, Some(DEADLINE));
        match &came[..] {
            [.., ToShard::Mark(ack)] => (ack.upto, ack.kept),
            other => panic!("a mark: {other:?}"),
        }
    };
    store.await_that(|batches| !batches.is_empty());
    broker.inboxes[0].push(ToShard::Batch(routes::Batch {
        items: vec![Item::Interest(Interest::BARRIER)],
        ..routes::Batch::new(ShardId(2), 4)
    }));
    assert_eq!(next_ack(), (4, 0));
    store.answer(&broker);
    assert!(next_ack().1 >= 3);
}

#[test]
fn the_store_hears_of_a_retained_message_that_has_expired() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let mut publisher = Client::open(broker.address);
    publisher.send(&connect_bytes(5, "p", 0x02, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    // Message Expiry Interval 0, so the next sweep removes the message
    let mut body = client::text("t");
    body.extend([5, 2, 0, 0, 0, 0, b'x']);
    publisher.send(&packet(0x31, &body));
    let payloads = |batches: &[Vec<Op>]| -> Vec<Vec<u8>> {
        let ops = batches.iter().flatten();
        ops.map(|op| match op {
            Op::Retained { message, .. } if message.topic == "t" => message.payload.to_vec(),
            other => panic!("nothing else is kept: {other:?}"),
        })
        .collect()
    };
    store.await_that(|batches| payloads(batches) == [&b"x"[..], b""]);
    assert_eq!(broker.metrics()[0].retained, 0);
}

#[test]
fn suback_and_unsuback_wait_for_the_commit_that_holds_the_change() {
    let store = Recording::default();
    let broker = store.broker(1, |_| {});
    let unsubscribe = packet(0xA2, &[vec![0, 2], client::text("t")].concat());
    let mut client = Client::open(broker.address);
    client.send(&connect_bytes(4, "c", 0, &[]));
    assert_eq!(client.packet().0, 0x20);
    let mut ask = |request: &[u8], answer: u8, is_it: fn(&Op) -> bool| {
        store.hold_from(is_it);
        client.send(request);
        store.await_that(|batches| batches.iter().flatten().any(is_it));
        expect_silence(&mut client);
        store.hold(false);
        store.answer(&broker);
        assert_eq!(client.packet().0, answer);
    };
    ask(&subscribe_bytes(1, "t", 1), 0x90, |op| {
        matches!(op, Op::Subscribed { .. })
    });
    ask(&unsubscribe, 0xB0, |op| {
        matches!(op, Op::Unsubscribed { .. })
    });
    broker.drain(client);
}
