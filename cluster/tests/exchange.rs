// SPDX-License-Identifier: Apache-2.0
//! Tests of the exchange between two nodes over real links. The tests play the shards.

mod common;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use corqtt_cluster::{
    Bootstrap, Carrier, Core, CoreEvent, CoreSettings, Exchange, ExchangeCarrier, NodeId, Output,
    OwnRows, Proposer, Shards, StopMode, Timeouts, Want as NodeWant,
};
use corqtt_codec::{Message, MessageRef, Payload, QoS, TopicName};
use corqtt_port::calendar::Calendar;
use corqtt_port::replica::{Difference, ReplicaState};
use corqtt_port::routes::{Batch, CumulativeAck, Item};
use corqtt_topics::{Interest, Retained, RouteReader, ShardId, Stamp, StreamSet, Want};

use common::{Directory, core_settings};

const LIMIT: Duration = Duration::from_secs(30);
/// The `link-stall` of the test nodes.
const STALL: Duration = Duration::from_secs(1);

/// The errors that any test logs with the exchange's target. None is expected.
static ERRORS: Errors = Errors(Mutex::new(Vec::new()));

struct Errors(Mutex<Vec<String>>);

impl log::Log for Errors {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        if record.level() == log::Level::Error
            && record.target().starts_with("corqtt_cluster::exchange")
        {
            let line = record.args().to_string();
            self.0.lock().expect("no panic").push(line);
        }
    }

    fn flush(&self) {}
}

type All = (
    Vec<(ShardId, Batch)>,
    Vec<(ShardId, CumulativeAck)>,
    Vec<(ShardId, Difference)>,
);

/// What the exchange has sent to the shards and the test has not taken yet.
#[derive(Default)]
struct Sent {
    all: Mutex<All>,
    changed: Condvar,
}

struct Ends(Arc<Sent>);

impl Shards for Ends {
    fn batch(&self, shard: ShardId, batch: Batch) {
        let mut all = self.0.all.lock().expect("no panic");
        all.0.push((shard, batch));
        self.0.changed.notify_all();
    }

    fn mark(&self, shard: ShardId, ack: CumulativeAck) {
        let mut all = self.0.all.lock().expect("no panic");
        all.1.push((shard, ack));
        self.0.changed.notify_all();
    }

    fn difference(&self, shard: ShardId, difference: Difference) {
        let mut all = self.0.all.lock().expect("no panic");
        all.2.push((shard, difference));
        self.0.changed.notify_all();
    }

    fn unlinked(&self, _: ShardId, _: ShardId) {}

    fn lagging(&self, _: ShardId, _: ShardId, _: bool) {}
}

struct Node {
    settings: CoreSettings,
    shards: u8,
    replica: Arc<ReplicaState>,
    exchange: Arc<OnceLock<Arc<Exchange>>>,
    sent: Arc<Sent>,
    proposer: Arc<OnceLock<Proposer>>,
    core: Option<Core>,
    _directory: Directory,
}

impl Node {
    fn start(name: &str, shards: u8, seeds: &[&Self]) -> Self {
        let directory = Directory::new();
        let bootstrap = if seeds.is_empty() {
            Bootstrap::Force
        } else {
            Bootstrap::No
        };
        // a change also takes effect when the lease of a node that lacks it runs out; a lease this long rules that out
        let timeouts = Timeouts {
            dead_node: 4 * LIMIT,
            lease: LIMIT,
        };
        let seeds = seeds.iter().map(|seed| seed.settings.gossip);
        let settings = core_settings(name, directory.path(), seeds, bootstrap, timeouts);
        let mut node = Self {
            settings,
            shards,
            replica: Arc::new(ReplicaState::shared(0, u64::from(shards))),
            exchange: Arc::default(),
            sent: Arc::default(),
            proposer: Arc::default(),
            core: None,
            _directory: directory,
        };
        node.run();
        node
    }

    /// Restarts the node with a fresh exchange. Only the Raft directory survives, as after a crash.
    fn restart(&mut self) {
        self.core.take().expect("it runs").stop(StopMode::Stays);
        self.replica = Arc::new(ReplicaState::shared(0, u64::from(self.shards)));
        self.exchange = Arc::default();
        self.sent = Arc::default();
        self.proposer = Arc::default();
        self.run();
    }

    fn run(&mut self) {
        static STORES: AtomicU64 = AtomicU64::new(1);
        let sent = Box::new(Ends(self.sent.clone()));
        let replica = self.replica.clone();
        let exchange = Exchange::new(
            self.shards,
            3,
            STORES.fetch_add(1, Ordering::Relaxed),
            replica,
            Calendar::begin(),
            STALL,
            sent,
        );
        let _ = self.exchange.set(exchange.clone());
        let (telling, proposer) = (exchange.clone(), self.proposer.clone());
        let tell = move |event| match event {
            CoreEvent::Applied(applied) => {
                let index = telling.apply(applied.index, &applied.outputs);
                if let Some(proposer) = proposer.get() {
                    proposer.applied(index);
                }
            }
            CoreEvent::Settled(ticket) => telling.settled(ticket),
            _ => {}
        };
        let providing = exchange.clone();
        let rows = move || OwnRows {
            sessions: Vec::new(),
            deltas: providing.routes(),
        };
        let carrier = Arc::new(ExchangeCarrier(exchange));
        let core =
            Core::start(self.settings.clone(), None, rows, tell, carrier).expect("it starts");
        let _ = self.proposer.set(core.proposer());
        core.proposer().applied(core.proposer().status().applied);
        self.core = Some(core);
    }

    fn exchange(&self) -> &Exchange {
        self.exchange.get().expect("it runs")
    }

    fn proposer(&self) -> &Proposer {
        self.proposer.get().expect("it runs")
    }

    fn take<T>(&self, mut wanted: impl FnMut(&mut All) -> Option<T>) -> T {
        let deadline = Instant::now() + LIMIT;
        let mut all = self.sent.all.lock().expect("no panic");
        loop {
            if let Some(found) = wanted(&mut all) {
                return found;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "nothing of it came: {all:?}");
            all = self
                .sent
                .changed
                .wait_timeout(all, left)
                .expect("no panic")
                .0;
        }
    }

    /// The next batch for a shard.
    fn batch(&self, shard: u8) -> Batch {
        self.take(|(batches, ..)| {
            let at = batches.iter().position(|(to, _)| to.0 == shard)?;
            Some(batches.remove(at).1)
        })
    }

    /// Waits until a shard's stream is acknowledged as durable up to the given item. Returns the refused items.
    fn ack(&self, shard: u8, stream_id: u8, durable: u64) -> Vec<u64> {
        self.take(|(_, acks, _)| {
            let is_it = |(to, ack): &(ShardId, CumulativeAck)| {
                to.0 == shard && ack.from.0 == stream_id && ack.kept == durable
            };
            acks.iter().find(|ack| is_it(ack))?;
            let mut refused: Vec<u64> = acks
                .extract_if(.., |(to, ack)| to.0 == shard && ack.from.0 == stream_id)
                .flat_map(|(_, ack)| ack.refused)
                .collect();
            refused.sort_unstable();
            refused.dedup();
            Some(refused)
        })
    }

    /// Has a shard acknowledge a batch from a peer as durable.
    fn durable(&self, shard: u8, batch: &Batch, refused: &[u64]) {
        let upto = batch.first + batch.items.len() as u64 - 1;
        let ack = CumulativeAck {
            from: ShardId(shard),
            upto,
            kept: upto,
            refused: refused.to_vec(),
        };
        let index = self.exchange().handle_shard_ack(batch.from, &ack);
        self.proposer().applied(index);
    }

    fn wants(&self, shard: u8, item: u64, filter: &str) {
        let interest = Interest {
            filter: filter.into(),
            want: Want::Plain {
                any: true,
                persistent: true,
            },
        };
        let batch = Batch {
            items: vec![Item::Interest(interest)],
            is_awaited: true,
            ..Batch::new(ShardId(shard), item)
        };
        self.exchange()
            .interest(&batch, |deltas| self.proposer().push(deltas));
    }

    /// Has a shard send messages with these topics on its stream to a peer.
    fn publish(&self, shard: u8, stream_id: u8, first: u64, topics: &[&str]) {
        let batch = messages(shard, first, topics);
        assert!(self.exchange().publish(ShardId(stream_id), &batch, 0));
    }

    fn wait_until(&self, wanted: impl Fn(&Proposer) -> bool) {
        let deadline = Instant::now() + LIMIT;
        while !wanted(self.proposer()) {
            assert!(Instant::now() < deadline, "{:?}", self.proposer().status());
            let all = self.sent.all.lock().expect("no panic");
            let moment = Duration::from_millis(20);
            drop(
                self.sent
                    .changed
                    .wait_timeout(all, moment)
                    .expect("no panic"),
            );
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(core) = self.core.take().filter(|_| !std::thread::panicking()) {
            core.stop(StopMode::Stays);
        }
    }
}

/// A shard's batch of messages with these topics.
fn messages(shard: u8, first: u64, topics: &[&str]) -> Batch {
    let mut batch = Batch {
        is_awaited: true,
        ..Batch::new(ShardId(shard), first)
    };
    for topic in topics {
        let message = MessageRef {
            topic: TopicName::trusted(topic),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at_ms: None,
            payload: Payload::borrowed(b"payload"),
        };
        let publish = batch.put_publish(&message, 0, true, []);
        batch.items.push(Item::Publish(publish));
    }
    batch
}

fn topics(batch: &Batch) -> Vec<String> {
    let topic = |item: &Item| match item {
        Item::Publish(publish) => {
            let message = batch.message(publish);
            message.topic.as_str().to_owned()
        }
        item => panic!("a message: {item:?}"),
    };
    batch.items.iter().map(topic).collect()
}

/// Starts a node with one shard and a node with two shards, and waits until both are members.
fn pair() -> [Node; 2] {
    let one = Node::start("one", 1, &[]);
    let two = Node::start("two", 2, &[&one]);
    for node in [&one, &two] {
        node.wait_until(|proposer| {
            let status = proposer.status();
            let live = status.members.iter().filter(|member| member.row.is_live);
            live.count() == 2 && status.lease_until_ns.is_some()
        });
    }
    [one, two]
}

#[test]
fn interest_is_marked_when_both_nodes_shards_have_it() {
    let [one, two] = pair();
    one.wants(0, 7, "t/#");
    let mut came = Vec::new();
    for shard in [0, 1] {
        let batch = two.batch(shard);
        // the peer's stream has id 3: the two shards are 0 and 1, and the stream to the cluster's tables is 2
        assert_eq!((batch.from, batch.first), (ShardId(3), 1));
        assert!(matches!(&batch.items[..], [Item::Interest(interest)] if interest.filter == "t/#"));
        came.push((shard, batch));
    }
    // the interest is not acknowledged while only one of the peer's two shards has applied it
    two.durable(0, &came[0].1, &[]);
    let is_of_tables = |(_, ack): &(ShardId, CumulativeAck)| ack.from == ShardId(1);
    assert!(
        !one.sent
            .all
            .lock()
            .expect("no panic")
            .1
            .iter()
            .any(is_of_tables)
    );
    two.durable(1, &came[1].1, &[]);
    assert_eq!(one.ack(0, 1, 7), [0; 0]);
    // repeated interest is acknowledged at once
    one.wants(0, 8, "t/#");
    assert_eq!(one.ack(0, 1, 8), [0; 0]);
}

#[test]
fn interest_is_marked_when_what_the_other_node_had_sent_is_kept() {
    let [one, two] = pair();
    let stream_id = ShardId(3);
    two.wait_until(|_| two.replica.linked_streams() == StreamSet::of(stream_id));
    two.publish(0, stream_id.0, 1, &["t"]);
    let earlier = one.batch(0);
    one.wants(0, 1, "t");
    for shard in [0, 1] {
        two.durable(shard, &two.batch(shard), &[]);
    }
    // wait until "two" regards "one" as stalled, so that a premature ack of the interest would have arrived
    two.wait_until(|_| two.replica.linked_streams().is_empty());
    let is_of_tables = |(_, ack): &(ShardId, CumulativeAck)| ack.from == ShardId(1);
    assert!(!one.take(|(_, acks, _)| Some(acks.iter().any(is_of_tables))));
    one.durable(0, &earlier, &[]);
    one.ack(0, 1, 1);
}

#[test]
fn messages_go_to_the_shard_of_their_number_and_marks_come_back() {
    let [one, two] = pair();
    // exchanging routes makes sure that each node has a stream to the other
    one.wants(0, 1, "t/#");
    two.wants(1, 1, "u");
    for shard in [0, 1] {
        let batch = two.batch(shard);
        two.durable(shard, &batch, &[]);
    }
    let batch = one.batch(0);
    one.durable(0, &batch, &[]);
    two.publish(0, 3, 1, &["t/a", "t/b"]);
    two.publish(1, 3, 1, &["t/c"]);
    let mut all = Vec::new();
    while all.len() < 3 {
        let batch = one.batch(0);
        assert_eq!(batch.from, ShardId(2));
        all.extend(topics(&batch));
        let refused: Vec<u64> = topics(&batch)
            .iter()
            .zip(batch.first..)
            .filter(|(topic, _)| topic.as_str() == "t/b")
            .map(|(_, number)| number)
            .collect();
        one.durable(0, &batch, &refused);
    }
    all.sort();
    assert_eq!(all, ["t/a", "t/b", "t/c"]);
    assert_eq!(two.ack(0, 3, 2), [2]);
    assert_eq!(two.ack(1, 3, 1), [0; 0]);
    // the other direction, from the only shard of "one"
    one.publish(0, 2, 1, &["u"]);
    let batch = two.batch(0);
    assert_eq!(topics(&batch), ["u"]);
    two.durable(0, &batch, &[]);
    assert_eq!(one.ack(0, 2, 1), [0; 0]);
}

#[test]
fn a_node_that_restarts_reports_no_loss_of_what_was_durable() {
    // this fails harmlessly if the logger is already set
    let _ = log::set_logger(&ERRORS);
    log::set_max_level(log::LevelFilter::Error);
    let [one, mut two] = pair();
    let stream_id = ShardId(2);
    one.wait_until(|_| one.replica.linked_streams() == StreamSet::of(stream_id));
    one.publish(0, stream_id.0, 1, &["t/a", "t/b"]);
    let batch = two.batch(0);
    assert_eq!(topics(&batch), ["t/a", "t/b"]);
    two.durable(0, &batch, &[]);
    one.ack(0, stream_id.0, 2);
    two.restart();
    one.publish(0, stream_id.0, 3, &["t/c"]);
    let batch = two.batch(0);
    assert_eq!(topics(&batch), ["t/c"]);
    two.durable(0, &batch, &[]);
    one.ack(0, stream_id.0, 3);
    assert_eq!(*ERRORS.0.lock().expect("no panic"), [""; 0]);
}

#[test]
fn a_node_hears_where_another_one_retains_something_else() {
    let one = Node::start("one", 1, &[]);
    let message = Arc::new(Message {
        topic: "t".into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: Box::default(),
        expires_at_ms: None,
        payload: b"x"[..].into(),
    });
    let (time, origin) = (60_000_000_000, 1);
    let stamp = Stamp { time, origin };
    let shard = |node: &Node| Retained::shared(node.replica.digests().expect("shared").clone());
    assert!(shard(&one).set(message.clone(), stamp));
    one.replica.saw(stamp);
    let two = Node::start("two", 2, &[&one]);
    let (to, difference) = one.take(|(_, _, differences)| differences.pop());
    assert_eq!((to, difference.lane), (ShardId(0), ShardId(2)));
    assert!(difference.tells_removals);
    assert!(difference.parts.contains("t") && !difference.parts.contains("u"));
    assert_eq!(one.replica.linked_streams(), StreamSet::of(ShardId(2)));
    assert_eq!(one.replica.passed(), 0);
    // once the peer has the message, both nodes find that they are in sync
    assert!(shard(&two).set(message, stamp));
    drop(difference);
    one.wait_until(|_| (time / 2..=time).contains(&one.replica.passed()));
}

#[test]
fn a_node_that_keeps_nothing_is_not_waited_for() {
    let [one, two] = pair();
    let stream_id = ShardId(2);
    one.wait_until(|_| one.replica.linked_streams() == StreamSet::of(stream_id));
    one.publish(0, stream_id.0, 1, &["t"]);
    let batch = two.batch(0);
    one.wait_until(|_| one.replica.linked_streams().is_empty());
    // the peer counts as linked again once it acknowledges the batch
    two.durable(0, &batch, &[]);
    one.wait_until(|_| one.replica.linked_streams() == StreamSet::of(stream_id));
}

#[test]
fn shards_know_the_peer_of_a_stream() {
    let replica = Arc::new(ReplicaState::shared(0, 1));
    let ends = Box::new(Ends(Arc::default()));
    let calendar = Calendar::begin();
    let exchange = Exchange::new(1, 1, 7, replica.clone(), calendar, STALL, ends);
    let [me, peer] = [1, 2].map(|node| NodeId::new(node).expect("not 0"));
    ExchangeCarrier(exchange).streams(me, peer);
    let nodes = replica.nodes();
    assert_eq!((nodes.own(), nodes.behind(ShardId(2))), (1, Some(2)));
}

#[test]
fn a_route_enters_the_index_once_and_is_applied_when_every_shard_has_acknowledged() {
    let sent = Arc::new(Sent::default());
    let replica = Arc::new(ReplicaState::shared(0, 1).with_route_index(2, 7));
    let index = replica.route_index().expect("two shards").clone();
    let ends = Box::new(Ends(sent.clone()));
    let exchange = Exchange::new(2, 1, 7, replica, Calendar::begin(), STALL, ends);
    let routes = ["a/+", "b"].map(|filter| Output::Route {
        node: NodeId::new(1).expect("not 0"),
        filter: filter.into(),
        want: Some(NodeWant::Plain { persistent: true }),
    });
    assert_eq!(exchange.apply(2, &[]), 2);
    // the routes may be those of entry 3, so none of the entries that are applied together counts yet
    assert_eq!(exchange.apply(5, &routes), 2);
    let peer = StreamSet::of(ShardId(3));
    let found = RouteReader::new(index, ShardId(0)).find(TopicName::trusted("a/b"));
    assert_eq!(found, (peer, peer));
    let batches = std::mem::take(&mut sent.all.lock().expect("no panic").0);
    let applied = batches.into_iter().map(|(shard, batch)| {
        assert!(matches!(&batch.items[..], [Item::Interest(it)] if *it == Interest::BARRIER));
        let ack = CumulativeAck {
            from: shard,
            upto: 1,
            kept: 1,
            refused: Vec::new(),
        };
        exchange.handle_shard_ack(batch.from, &ack)
    });
    assert_eq!(applied.collect::<Vec<_>>(), [2, 5]);
}

#[test]
fn the_slot_of_a_removed_node_is_reused() {
    let sent = Arc::new(Sent::default());
    let replica = Arc::new(ReplicaState::shared(0, 1));
    let ends = Box::new(Ends(sent.clone()));
    let exchange = Exchange::new(1, 1, 7, replica, Calendar::begin(), STALL, ends);
    let (shard, stream_id) = (ShardId(0), ShardId(2));
    let [first, second] = [1, 2].map(|node| NodeId::new(node).expect("not 0"));
    let wants = |node, persistent: Option<bool>| Output::Route {
        node,
        filter: "t".into(),
        want: persistent.map(|persistent| NodeWant::Plain { persistent }),
    };
    // acknowledges the shard's last batch, and returns that batch's stream and item numbers
    let ack = || {
        let batches: Vec<_> = std::mem::take(&mut sent.all.lock().expect("no panic").0);
        let (_, batch) = batches.last().expect("one came");
        let upto = batch.first + batch.items.len() as u64 - 1;
        let ack = CumulativeAck {
            from: shard,
            upto,
            kept: upto,
            refused: Vec::new(),
        };
        exchange.handle_shard_ack(batch.from, &ack);
        (batch.from, batch.first, upto)
    };
    let acks = || std::mem::take(&mut sent.all.lock().expect("no panic").1);
    exchange.apply(1, &[wants(first, Some(true))]);
    assert_eq!(ack(), (stream_id, 1, 1));
    assert!(exchange.publish(stream_id, &messages(0, 1, &["t"]), 1));
    exchange.apply(2, &[wants(first, None), Output::Removed { node: first }]);
    assert_eq!(ack(), (stream_id, 2, 2));
    // items for the removed node are acknowledged at once
    let durable =
        |acks: &[(ShardId, CumulativeAck)]| acks.last().map(|(_, ack)| (ack.from, ack.kept));
    assert_eq!(durable(&acks()), Some((stream_id, 1)));
    exchange.apply(3, &[wants(second, Some(true))]);
    assert_eq!(ack(), (stream_id, 3, 3));
    assert!(exchange.publish(stream_id, &messages(0, 2, &["t", "t"]), 3));
    // the stream to the second node counts from 1, although the shard's item numbers continue
    let ack = corqtt_quic::CumulativeAck {
        done: 2,
        kept: 2,
        verdicts: vec![(1, 1)],
    };
    ExchangeCarrier(exchange.clone()).marked(second, 0, &ack);
    let acks = acks();
    assert_eq!(durable(&acks), Some((stream_id, 3)));
    assert_eq!(acks[0].1.refused, [2]);
}
