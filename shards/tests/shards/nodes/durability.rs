// SPDX-License-Identifier: Apache-2.0
//! The order of commits and messages between nodes: outboxes, watermarks and hand-overs. The tests play store and cluster.

use corqtt_codec::{MessageId, Version};
use corqtt_port::claims::{FromCluster, ToCluster, Verdict};
use corqtt_port::handover::{Ask, Fate, Filter, Reply, SessionCopy, Step};
use corqtt_port::routes::{Label, Serial};
use corqtt_port::store::{Answer as StoreAnswer, Op, Terms, Will};
use corqtt_session::{Change, QueueFull};
use corqtt_topics::Subscription;

use super::*;
use crate::broadcasts::{copies, is_enqueued};
use crate::commits::{Recording, expect_silence};

/// Flags of CONNECT; the will is of QoS 1.
const PERSISTENT: u8 = 0;
const CLEAN: u8 = 0x02;
const WILL: u8 = 0x0C;
/// The raft id of the first peer.
const PEER: u64 = 7;
const SHARD: ShardId = ShardId(0);
/// The Raft log indexes at which the session of `c` moves to this node, and away from it.
const CAME: u64 = 10;
const GOES: u64 = 20;

/// One shard with a store. Its first peer is linked, and wants `t/#` for a persistent session.
struct StoringNode {
    member: Member,
    store: Recording,
    sent: Receiver<ToCluster>,
    lease: Arc<LeaseGrant>,
}

impl StoringNode {
    /// With `claims`, the shard has a mailbox to the cluster, which the test reads and answers.
    fn start(claims: bool) -> Self {
        Self::with(claims, |_| {})
    }

    fn with(claims: bool, change: impl FnOnce(&mut Config)) -> Self {
        let lease = Arc::new(LeaseGrant::default());
        lease.extend(u64::MAX);
        let (store, (to_cluster, sent)) = (Recording::default(), mailbox::blocking());
        let patient = |config: &mut Config| {
            config.mqtt.limits.link_stall = 10 * DEADLINE;
            change(config);
        };
        let member = Member::equipped(SOME[0], patient, |ports| {
            ports.store = Box::new(store.clone());
            ports.lease = Some(lease.clone());
            ports.claims = claims.then(|| to_cluster.clone());
        });
        member
            .replica
            .nodes()
            .set_behind(member.nodes[0].stream, PEER);
        member.replica.set_linked(member.nodes[0].stream, true);
        member.wants(0, 1, "t/#", PLAIN);
        Self {
            member,
            store,
            sent,
            lease,
        }
    }

    /// A node to which the session of `c` is moving: its placeholder session (*shadow*) subscribes to `t/#`.
    fn shadowing() -> Self {
        let storing = Self::start(true);
        let subscription = Subscription {
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: false,
            id: None,
        };
        storing.ask(Step::Shadow(vec![Filter {
            filter: "t/#".into(),
            subscription,
            wants_retained: false,
        }]));
        let (_, number, _) = storing.member.tables.interest();
        storing.expect_no_reply();
        storing
            .member
            .ack(&storing.member.tables, SHARD, number, number, &[]);
        assert_eq!(storing.reply(), Reply::Done);
        storing
    }

    /// A node that holds the session of `c`, frozen for a hand-over.
    fn giving() -> Self {
        let storing = Self::shadowing();
        for step in [adopt(), Step::Thaw, Step::Freeze] {
            storing.ask(step);
            storing.reply();
        }
        storing
    }

    fn send(&self, message: FromCluster) {
        self.member.shard(SHARD).push(ToShard::Told(message));
    }

    fn ask(&self, step: Step) {
        self.send(FromCluster::Ask(
            0,
            Ask::Step {
                client_id: "c".into(),
                began: 1,
                step,
            },
        ));
    }

    /// The first message to the cluster for which `wanted` returns something.
    fn receive<T>(&self, mut wanted: impl FnMut(ToCluster) -> Option<T>) -> T {
        loop {
            let mut heard = Vec::new();
            self.sent.wait(&mut heard, Some(DEADLINE));
            assert!(!heard.is_empty(), "it says so");
            if let Some(found) = heard.into_iter().find_map(&mut wanted) {
                return found;
            }
        }
    }

    fn reply(&self) -> Reply {
        self.receive(|sent| match sent {
            ToCluster::Reply(_, reply) => Some(reply),
            _ => None,
        })
    }

    /// Returns the answer to [`Ask::Floor`], and checks that no will is withdrawn from the cluster state before the reply.
    fn floor(&self, peer: Option<u64>) -> u64 {
        self.send(FromCluster::Ask(1, Ask::Floor { peer }));
        self.receive(|sent| {
            assert!(!takes_row_back(&sent), "{sent:?}");
            match sent {
                ToCluster::Reply(_, Reply::Floor(floor)) => Some(floor),
                _ => None,
            }
        })
    }

    /// The client `c`, whose claim is granted and whose will is committed.
    fn client(&self, flags: u8) -> Client {
        let mut client = self.granted(flags);
        if flags & WILL != 0 {
            self.send(self.receive(|sent| match sent {
                ToCluster::AwaitWill { connection, .. } => {
                    Some(FromCluster::WillCommitted(connection))
                }
                _ => None,
            }));
        }
        assert_eq!(client.packet(), (0x20, vec![0, 0]));
        client
    }

    /// The client `c`, whose claim is granted. It has not read its CONNACK.
    fn granted(&self, flags: u8) -> Client {
        let mut client = Client::open(self.member.broker.address);
        let will = (flags & WILL != 0).then(|| [text("t/will"), text("gone")].concat());
        client.send(&connect_bytes(4, "c", flags, &will.unwrap_or_default()));
        let claim = self.receive(|sent| match sent {
            ToCluster::Claim(claim) | ToCluster::ClaimWithWill(claim) => Some(claim),
            _ => None,
        });
        self.send(FromCluster::Verdict {
            connection: claim.connection,
            client_id: claim.client_id,
            verdict: Verdict::Granted {
                number: 1,
                clean_start: claim.clean_start,
            },
        });
        client
    }

    fn subscriber(&self, filter: &str) -> Client {
        let (mut client, tables) = (self.client(PERSISTENT), &self.member.tables);
        client.send(&subscribe_bytes(1, filter, 2));
        let (_, number, _) = tables.interest();
        self.member.ack(tables, SHARD, number, number, &[]);
        assert_eq!(client.packet().0, 0x90);
        client
    }

    /// A subscriber that is not served because the node's lease has ended. Messages of QoS 0, 2 and 1 have come for it
    /// since.
    fn fenced(&self) -> Client {
        let (client, member) = (self.subscriber("t/#"), &self.member);
        self.lease.revoke();
        // the first turn may have begun while the lease was still valid
        self.expect_no_reply();
        for (number, qos) in (1..).zip([QoS::AtMostOnce, QoS::ExactlyOnce, QoS::AtLeastOnce]) {
            member.publish_changed(1, 0, number, "t/1", true, "", |publish| publish.qos = qos);
        }
        member.nodes[1].await_durable(SHARD, 3);
        self.expect_no_reply();
        client
    }

    fn end(&self, fate: Fate) {
        self.send(FromCluster::Ended {
            client_id: "c".into(),
            epoch: GOES + 1,
            fate,
        });
    }

    /// Checks that the will which `publish` causes stays in the cluster state, and keeps the answer to [`Ask::Floor`] at its
    /// Raft index, exactly until it is committed.
    fn expect_row_until_commit(&self, publish: impl FnOnce()) {
        self.lease.set_applied(CAME);
        self.store.hold_from(is_posted);
        publish();
        self.batch_with(is_posted);
        self.lease.set_applied(GOES);
        assert_eq!(self.floor(None), CAME);
        self.let_commit();
        self.receive(|sent| takes_row_back(&sent).then_some(()));
        assert_eq!(self.floor(None), GOES);
    }

    /// Checks that no reply is pending: a later request is answered first.
    fn expect_no_reply(&self) {
        self.send(FromCluster::Ask(1, Ask::Floor { peer: None }));
        assert!(matches!(self.reply(), Reply::Floor(_)));
    }

    /// The second peer sends a QoS 2 message that it has matched at `index`.
    fn arrive(&self, number: u64, index: u64) {
        let serial = Some(Serial { stream: 5, number });
        self.member
            .publish_changed(1, 0, number, &format!("t/{index}"), true, "", |publish| {
                (publish.qos, publish.index) = (QoS::ExactlyOnce, index);
                publish.label = Some(Arc::new(Label {
                    serial,
                    ..Label::default()
                }));
            });
    }

    /// Waits for the first batch with an operation for which `is` holds, and returns it.
    fn batch_with(&self, is: impl Fn(&Op) -> bool) -> Vec<Op> {
        self.store
            .await_that(|batches| batches.iter().flatten().any(&is));
        let mut batches = self.store.batches().into_iter();
        batches
            .find(|ops| ops.iter().any(&is))
            .expect("it was awaited")
    }

    fn let_commit(&self) {
        self.store.hold(false);
        self.store.answer(&self.member.broker);
    }
}

fn adopt() -> Step {
    let terms = Terms {
        username: None,
        version: Version::V5,
        expiry_secs: 3600,
    };
    let copy = Box::new(SessionCopy {
        terms,
        left_ago_ms: 0,
        will: None,
        messages: Vec::new(),
        received: Vec::new(),
    });
    Step::Adopt { cut: CAME, copy }
}

const fn is_posted(op: &Op) -> bool {
    matches!(op, Op::Posted(_))
}

fn is_relayed(op: &Op) -> bool {
    matches!(op, Op::Posted(entry) if entry.only.as_deref() == Some("c"))
}

const fn takes_row_back(sent: &ToCluster) -> bool {
    matches!(
        sent,
        ToCluster::Will { will: None, .. } | ToCluster::WillSent { .. }
    )
}

fn enqueued(ops: &[Op]) -> Vec<&str> {
    let topics = ops.iter().filter_map(|op| match op {
        Op::Changed {
            change: Change::Enqueued { message, .. },
            ..
        } => Some(message.topic.as_str()),
        _ => None,
    });
    topics.collect()
}

#[test]
fn what_a_peer_keeps_in_time_is_never_stored() {
    let storing = StoringNode::start(false);
    let (mut publisher, peer) = (storing.member.broker.client("p"), &storing.member.nodes[0]);
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    let (_, item, ..) = peer.publish();
    expect_silence(&mut publisher);
    storing.member.ack(peer, SHARD, item, item, &[]);
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    assert!(storing.store.batches().is_empty());
    storing.member.broker.drain(publisher);
}

#[test]
fn puback_for_a_peer_that_is_down_waits_for_the_outbox() {
    let storing = StoringNode::start(false);
    storing
        .member
        .replica
        .set_linked(storing.member.nodes[0].stream, false);
    storing.store.hold(true);
    let mut publisher = storing.member.broker.client("p");
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    storing.batch_with(is_posted);
    expect_silence(&mut publisher);
    storing.let_commit();
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    storing.member.broker.drain(publisher);
}

#[test]
fn qos_2_is_committed_with_its_packet_id_before_a_peer_gets_it() {
    let storing = StoringNode::start(false);
    let mut publisher = Client::open(storing.member.broker.address);
    publisher.send(&connect_bytes(4, "p", 0, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    storing.store.hold(true);
    publisher.send(&publish_bytes(0x34, "t/1", 1, b"x"));
    let is_received = |op: &Op| {
        matches!(
            op,
            Op::Changed {
                change: Change::Received { .. },
                ..
            }
        )
    };
    assert!(storing.batch_with(is_posted).iter().any(is_received));
    expect_silence(&mut publisher);
    assert!(storing.member.nodes[0].is_quiet());
    storing.let_commit();
    assert_eq!(storing.member.nodes[0].publish().2, "t/1");
    storing.member.broker.drain(publisher);
}

#[test]
fn qos_1_of_a_peer_is_durable_with_its_subscribers_acknowledgement_or_its_commit() {
    let storing = StoringNode::start(true);
    let (mut client, member) = (storing.subscriber("t/#"), &storing.member);
    let arrive = |number, topic| {
        member.publish_changed(1, 0, number, topic, true, "", |publish| {
            publish.qos = QoS::AtLeastOnce
        });
    };
    storing.store.hold(true);
    arrive(1, "t/1");
    assert_eq!(member.durable_at_barrier(1, 2), 0);
    let (_, body) = client.packet();
    client.send(&[0x40, 2, body[5], body[6]]);
    member.nodes[1].take(|message| match message {
        ToShard::Mark(ack) => (ack.kept >= 1).then_some(()),
        _ => None,
    });

    // on a busy machine, the first message may have been late and handed to the store
    storing.let_commit();
    storing
        .store
        .hold_from(|op| enqueued(std::slice::from_ref(op)) == ["t/2"]);
    arrive(3, "t/2");
    storing.batch_with(|op| enqueued(std::slice::from_ref(op)) == ["t/2"]);
    assert_eq!(member.durable_at_barrier(1, 4), 2);
    storing.let_commit();
    member.nodes[1].await_durable(SHARD, 4);
    storing.member.broker.drain(client);
}

#[test]
fn a_mark_is_committed_with_its_effects_before_the_peer_hears_of_it() {
    let storing = StoringNode::giving();
    storing.store.hold(true);
    storing.arrive(1, CAME);
    let ops = storing.batch_with(|op| matches!(op, Op::Marked { .. }));
    assert_eq!(enqueued(&ops), ["t/10"]);
    assert_eq!(storing.member.durable_at_barrier(1, 2), 0);
    storing.let_commit();
    storing.member.nodes[1].await_durable(SHARD, 2);
    storing.member.broker.drain(());
}

#[test]
fn a_change_of_routes_is_confirmed_while_an_earlier_message_waits_for_the_store() {
    let storing = StoringNode::start(false);
    storing.store.hold(true);
    storing.member.retain(1, 0, 1, "r", 1);
    assert_eq!(storing.member.durable_at_barrier(1, 2), 0);
    let peer = &storing.member.nodes[1];
    assert!(
        peer.came.borrow().is_empty(),
        "the message has had no ack of its own"
    );
}

#[test]
fn the_watermark_of_a_peers_will_is_committed_with_all_copies() {
    const SUBSCRIBERS: usize = 9;
    let storing = StoringNode::start(false);
    let member = &storing.member;
    member.offline_subscribers(SUBSCRIBERS, "w");
    member.publish_changed(1, 0, 1, "w", true, "", |publish| {
        // at 1 MiB, a step of the fan-out serves only two subscribers, so this will takes several steps
        publish.large = Some(vec![0; 1 << 20].into());
        publish.label = Some(Arc::new(Label {
            serial: Some(Serial::of_will(9)),
            ..Label::default()
        }));
    });
    let ops = storing.batch_with(|op| matches!(op, Op::Marked { .. }));
    assert_eq!(enqueued(&ops).len(), SUBSCRIBERS);
    storing.member.broker.drain(());
}

#[test]
fn the_new_holder_commits_what_was_matched_from_the_cut_on_before_it_answers() {
    let storing = StoringNode::shadowing();
    storing.arrive(1, CAME - 1);
    storing.arrive(2, CAME);
    storing.member.nodes[1].await_durable(SHARD, 2);
    storing.store.hold(true);
    storing.ask(adopt());
    storing.batch_with(|op| matches!(op, Op::Session { .. }));
    storing.expect_no_reply();
    storing.let_commit();
    assert_eq!(storing.reply(), Reply::Done);
    storing.arrive(3, CAME - 1);
    storing.member.nodes[1].await_durable(SHARD, 3);
    assert_eq!(enqueued(&storing.store.batches().concat()), ["t/10"]);
    storing.member.broker.drain(());
}

#[test]
fn the_old_holder_copies_what_was_matched_below_the_cut_and_keeps_all() {
    let storing = StoringNode::giving();
    storing.arrive(1, GOES);
    storing.arrive(2, GOES - 1);
    storing.member.nodes[1].await_durable(SHARD, 2);
    storing.ask(Step::Copy {
        cut: GOES,
        is_whole: true,
    });
    let Reply::Copy(copy) = storing.reply() else {
        panic!("a copy")
    };
    let copied = copy.messages.iter().flat_map(|each| &each.message);
    assert!(copied.map(|message| message.topic.as_str()).eq(["t/19"]));
    assert_eq!(
        enqueued(&storing.store.batches().concat()),
        ["t/20", "t/19"]
    );
    storing.member.broker.drain(());
}

#[test]
fn what_comes_late_is_relayed_in_the_commit_that_marks_it() {
    let storing = StoringNode::giving();
    storing.store.hold(true);
    storing.ask(Step::Copy {
        cut: GOES,
        is_whole: false,
    });
    storing.batch_with(|op| matches!(op, Op::Tenure(tenure) if tenure.until == GOES));
    storing.expect_no_reply();
    storing.let_commit();
    storing.end(Fate::Copied { shared_upto: 0 });
    for (number, index) in (1..).zip([CAME - 1, GOES, GOES - 1]) {
        storing.arrive(number, index);
    }
    let ops =
        storing.batch_with(|op| matches!(op, Op::Marked { serial, .. } if serial.number == 3));
    assert!(ops.iter().any(is_relayed));
    let (_, item, topic, ..) = storing.member.nodes[0].publish();
    assert_eq!((item, topic.as_str()), (1, "t/19"));
    storing.member.broker.drain(());
}

#[test]
fn what_a_linked_peer_does_not_keep_in_time_is_stored_and_acknowledged() {
    let hasty = |config: &mut Config| config.mqtt.limits.link_stall = Duration::from_millis(50);
    let storing = StoringNode::with(false, hasty);
    let mut publisher = storing.member.broker.client("p");
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    assert_eq!(storing.member.nodes[0].publish().2, "t/1");
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    assert!(storing.store.batches().iter().flatten().any(is_posted));
    storing.member.broker.drain(publisher);
}

/// Sends a PUBLISH that begins with the byte `first` to the peer, which then lags. Returns its publisher, once a later publisher
/// has been acknowledged.
fn publish_before_a_lag(storing: &StoringNode, first: u8) -> Client {
    let (member, peer) = (&storing.member, &storing.member.nodes[0]);
    let (mut earlier, mut later) = (
        member.broker.client("earlier"),
        member.broker.client("later"),
    );
    earlier.send(&publish_bytes(first, "t/1", 1, b"x"));
    assert_eq!(peer.publish().2, "t/1");
    member
        .shard(SHARD)
        .push(ToShard::Lagging(peer.stream, true));
    later.send(&publish_bytes(0x32, "t/2", 1, b"x"));
    assert_eq!(later.packet(), (0x40, vec![0, 1]));
    earlier
}

#[test]
fn what_a_lagging_peer_has_not_kept_is_stored_and_acknowledged() {
    for (first, answer) in [(0x32, 0x40), (0x34, 0x50)] {
        let storing = StoringNode::start(false);
        let mut publisher = publish_before_a_lag(&storing, first);
        assert_eq!(publisher.packet(), (answer, vec![0, 1]));
        let ops = storing.store.batches().concat();
        assert_eq!(ops.iter().filter(|op| is_posted(op)).count(), 2);
        assert_eq!(storing.member.nodes[0].publish().2, "t/2");
        storing.member.broker.drain(publisher);
    }
}

#[test]
fn a_retained_message_waits_for_a_lagging_peer_until_that_has_it_or_is_down() {
    for is_down in [false, true] {
        let storing = StoringNode::start(false);
        let (member, peer) = (&storing.member, &storing.member.nodes[0]);
        let mut publisher = publish_before_a_lag(&storing, 0x33);
        expect_silence(&mut publisher);
        if is_down {
            member.replica.set_linked(peer.stream, false);
            member.shard(SHARD).push(ToShard::Unlinked(peer.stream));
        } else {
            member.ack(peer, SHARD, 1, 1, &[]);
        }
        assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
        storing.member.broker.drain(publisher);
    }
}

#[test]
fn qos_2_that_a_lagging_peer_refuses_is_refused_and_not_sent_again() {
    let rejects = |config: &mut Config| config.mqtt.session.queue_full = QueueFull::Reject;
    let storing = StoringNode::with(false, rejects);
    let (member, peer) = (&storing.member, &storing.member.nodes[0]);
    let mut publisher = publish_before_a_lag(&storing, 0x34);
    expect_silence(&mut publisher);
    member.ack(peer, SHARD, 1, 1, &[1]);
    publisher.expect_end();
    assert_eq!(peer.publish().2, "t/2");
    storing.member.broker.drain(());
}

/// Sends a message to the peer while the store holds up a large broadcast. Returns both publishers, and how many operations wait.
fn publish_beside_a_broadcast(storing: &StoringNode) -> (Client, Client, u64) {
    let (broker, store) = (&storing.member.broker, &storing.store);
    storing.member.offline_subscribers(100, "all");
    let (mut commander, mut publisher) = (broker.client("c"), broker.client("p"));
    store.hold_from(is_enqueued);
    for id in 1..=600 {
        commander.send(&publish_bytes(0x32, "all", id, b"x"));
    }
    store.await_that(|batches| batches.iter().any(|ops| copies(ops) > 0));
    let waiting = 100 * 600 - copies(&store.batches().concat()) as u64;
    wait_until(|| broker.metrics()[0].store_gathered == waiting);
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    assert_eq!(storing.member.nodes[0].publish().2, "t/1");
    (commander, publisher, waiting)
}

#[test]
fn during_a_large_broadcast_a_refusal_for_a_full_queue_still_reaches_the_publisher() {
    let rejects = |config: &mut Config| config.mqtt.session.queue_full = QueueFull::Reject;
    let storing = StoringNode::with(false, rejects);
    let (member, store) = (&storing.member, &storing.store);
    let (commander, mut publisher, waiting) = publish_beside_a_broadcast(&storing);
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(300) {
        assert_eq!(member.broker.metrics()[0].store_gathered, waiting);
    }
    member.ack(&member.nodes[0], SHARD, 1, 1, &[1]);
    publisher.expect_end();
    store.hold(false);
    store.answer(&member.broker);
    storing.member.broker.drain(commander);
}

#[test]
fn during_a_large_broadcast_an_entry_is_stored_long_before_link_stall() {
    let storing = StoringNode::start(false);
    let (broker, store) = (&storing.member.broker, &storing.store);
    let (commander, mut publisher, waiting) = publish_beside_a_broadcast(&storing);
    // the store commits nothing meanwhile, so only the entry can add an operation
    wait_until(|| broker.metrics()[0].store_gathered > waiting);
    store.hold(false);
    store.answer(broker);
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    assert!(store.batches().iter().flatten().any(is_posted));
    storing.member.broker.drain((commander, publisher));
}

#[test]
fn what_has_expired_leaves_the_outbox_for_a_peer_that_is_down() {
    let storing = StoringNode::start(false);
    let (member, peer) = (&storing.member, &storing.member.nodes[0]);
    member.replica.set_linked(peer.stream, false);
    let mut publisher = Client::open(member.broker.address);
    publisher.send(&connect_bytes(5, "p", CLEAN, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    for (topic, expiry_secs) in [("t/expires", 1), ("t/lasts", 255)] {
        let properties = [5, 0x02, 0, 0, 0, expiry_secs];
        publisher.send(&publish_bytes(0x32, topic, 1, &properties));
        assert_eq!(publisher.packet().0, 0x40);
    }
    storing.batch_with(|op| matches!(op, Op::Unposted { .. }));
    assert_eq!(member.broker.dropped("expired"), 1);
    member.replica.set_linked(peer.stream, true);
    assert_eq!(peer.publish().2, "t/lasts");
    storing.member.broker.drain(publisher);
}

#[test]
fn the_floor_for_a_peer_stays_at_what_it_has_not_kept() {
    let storing = StoringNode::start(true);
    let (mut publisher, peer) = (storing.client(CLEAN), &storing.member.nodes[0]);
    storing.lease.set_applied(CAME);
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    let (_, item, ..) = peer.publish();
    storing.lease.set_applied(GOES);
    assert_eq!(storing.floor(Some(PEER)), CAME);
    storing.member.ack(peer, SHARD, item, item, &[]);
    assert_eq!(publisher.packet().0, 0x40);
    assert_eq!(storing.floor(Some(PEER)), GOES);
    storing.member.broker.drain(publisher);
}

#[test]
fn other_members_get_only_the_shared_messages_that_a_sessions_copy_lacks() {
    let storing = StoringNode::with(true, |config| config.mqtt.session.inflight_max = 1);
    let (client, member) = (storing.subscriber("$share/g/s/+"), &storing.member);
    for (number, topic) in (1..).zip(["s/sent", "s/copied", "s/left"]) {
        member.publish(1, 0, number, topic, false, "$share/g/s/+\0");
    }
    member.nodes[1].await_durable(SHARD, 3);
    member.wants(0, 2, "$share/g/s/+", ONE_MEMBER);
    storing.ask(Step::Freeze);
    assert!(matches!(storing.reply(), Reply::Filters(_)));
    storing.end(Fate::Copied { shared_upto: 2 });
    assert_eq!(member.nodes[0].publish().2, "s/left");
    storing.member.broker.drain(client);
}

#[test]
fn a_will_stays_a_row_until_it_is_committed() {
    for session in [CLEAN, PERSISTENT] {
        let storing = StoringNode::start(true);
        let client = storing.client(session | WILL);
        storing.expect_row_until_commit(|| drop(client));
        storing.member.broker.drain(());
    }
}

#[test]
fn a_will_of_a_dead_node_stays_a_row_until_it_is_committed() {
    let storing = StoringNode::start(true);
    let message = Arc::new(Message {
        topic: "t/will".into(),
        qos: QoS::AtLeastOnce,
        ..Message::placeholder()
    });
    let message = FromCluster::Will {
        client_id: "c".into(),
        username: None,
        will: Will {
            message,
            delay_secs: 0,
            expiry_secs: None,
            name: 9,
        },
        number: 1,
        is_known: false,
        held_since_ms: None,
    };
    storing.expect_row_until_commit(|| storing.send(message));
    storing.member.broker.drain(());
}

#[test]
fn a_will_for_many_groups_is_committed_whole_before_its_row_goes() {
    // three steps of a fan-out
    const GROUPS: u64 = 10_000;
    // with `persistent_from` at 0, the first step stores its copies; otherwise only a later one may
    for persistent_from in [0, GROUPS / 2] {
        let storing = StoringNode::start(true);
        let (member, peer) = (&storing.member, &storing.member.nodes[0]);
        let interest = |number| {
            Item::Interest(Interest {
                filter: format!("$share/{number}/w").as_str().into(),
                want: Want::Group {
                    online: 1,
                    offline: 0,
                    persistent: number >= persistent_from,
                },
            })
        };
        member.shard(SHARD).push(ToShard::Batch(Batch {
            items: (0..GROUPS).map(interest).collect(),
            is_awaited: true,
            ..Batch::new(peer.stream, 2)
        }));
        peer.await_durable(SHARD, GROUPS + 1);
        let will = Will {
            message: Arc::new(Message {
                topic: "w".into(),
                qos: QoS::AtLeastOnce,
                ..Message::placeholder()
            }),
            delay_secs: 0,
            expiry_secs: None,
            name: 9,
        };
        storing.expect_row_until_commit(|| {
            storing.send(FromCluster::Will {
                client_id: "c".into(),
                username: None,
                will,
                number: 1,
                is_known: false,
                held_since_ms: None,
            });
        });
        let first = storing.batch_with(is_posted);
        let groups = first.iter().map(|op| match op {
            Op::Posted(entry) => entry.groups.len() as u64,
            _ => 0,
        });
        assert!(groups.sum::<u64>() >= GROUPS - persistent_from);
        storing.member.broker.drain(());
    }
}

#[test]
fn a_will_above_will_row_max_is_no_row() {
    let storing = StoringNode::with(true, |config| config.mqtt.limits.will_row_bytes_max = 9);
    assert_eq!(storing.granted(CLEAN | WILL).packet(), (0x20, vec![0, 0]));
    storing.receive(|sent| {
        assert!(!matches!(sent, ToCluster::Will { .. }));
        matches!(sent, ToCluster::Ended { .. }).then_some(())
    });
    assert_eq!(storing.member.nodes[0].publish().2, "t/will");
    storing.member.broker.drain(());
}

#[test]
fn a_fenced_connection_is_written_only_when_the_lease_is_back() {
    let storing = StoringNode::start(true);
    let mut client = storing.fenced();
    let stream = client.stream();
    stream.set_nonblocking(true).expect("a socket option");
    assert!(stream.peek(&mut [0]).is_err(), "nothing has come");
    stream.set_nonblocking(false).expect("a socket option");
    storing.lease.extend(u64::MAX);
    assert_eq!([(); 3].map(|()| client.packet().0), [0x30, 0x34, 0x32]);
    storing.member.broker.drain(client);
}

#[test]
fn all_that_was_kept_for_a_fenced_connection_is_relayed_if_its_session_is_stranded() {
    let storing = StoringNode::start(true);
    let client = storing.fenced();
    storing.end(Fate::Stranded);
    let ops = storing.batch_with(is_relayed);
    assert_eq!(ops.into_iter().filter(is_relayed).count(), 2);
    storing.member.broker.drain(client);
}

#[test]
fn what_a_node_that_is_wound_up_had_matched_is_refused() {
    let (storing, woken) = (StoringNode::giving(), PEER + 1);
    let peer = &storing.member.nodes[1];
    storing
        .member
        .replica
        .nodes()
        .set_behind(peer.stream, woken);
    let tidy = Ask::Tidy {
        members: vec![PEER, woken],
        full: Vec::new(),
        wound_up: vec![(woken, CAME)],
        arrived: 0..GOES,
        applied: GOES,
    };
    storing.send(FromCluster::Ask(0, tidy));
    storing.arrive(1, CAME - 1);
    assert_eq!(peer.await_durable(SHARD, 1), [1]);
    storing.arrive(2, GOES);
    assert!(peer.await_durable(SHARD, 2).is_empty());
    assert_eq!(enqueued(&storing.store.batches().concat()), ["t/20"]);
    storing.member.broker.drain(());
}

#[test]
fn a_job_for_a_home_that_has_just_ended_is_stored_for_its_group() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let storing = StoringNode::with(true, |config| {
            config.mqtt.groups.strategy = corqtt_topics::Strategy::Sticky;
        });
        let (member, from) = (&storing.member, storing.member.nodes[0].stream);
        member.wants(0, 2, "$share/g/a/#", ONE_MEMBER);
        let wrapped = MessageRef {
            topic: TopicName::trusted("$#/$groups/0/c496a2723d849b345cc73e307e15544d"),
            qos,
            retain: false,
            properties: b"\x26\0\x03a/b\0\x0c10006b49d200",
            expires_at_ms: None,
            payload: Payload::borrowed(b"job"),
        };
        let mut batch = Batch::new(from, 3);
        let publish = batch.put_publish(&wrapped, 7, true, std::iter::empty());
        batch.items.push(Item::Publish(publish));
        member.shard(SHARD).push(ToShard::Batch(batch));
        let is_job = |op: &Op| {
            matches!(op, Op::Changed { change: Change::Enqueued { message, .. }, .. }
                if &*message.topic == "a/b")
        };
        (storing.store).await_that(|batches| batches.iter().flatten().any(is_job));
    }
}

/// The test is the second shard, which has chosen the first for a peer's message. That one knows members only on the second.
#[test]
fn a_full_store_records_a_peers_message_that_goes_on_to_another_shard() {
    let (store, (to_second, second)) = (Recording::default(), End::new(1));
    let equip = |ports: &mut Ports| {
        ports.store = Box::new(store.clone());
        (ports.shards[1], ports.marks[1]) = (to_second.clone(), to_second.clone());
    };
    let member = Member::equipped(setup(2, Runtime::Epoll, false), |_| {}, equip);
    let interest = Interest {
        filter: "$share/g/t".into(),
        want: Want::Group {
            online: 1,
            offline: 0,
            persistent: true,
        },
    };
    let passed_on = |publish: &mut Publish| {
        (publish.id, publish.passed_on) = (Some(MessageId::default()), 1);
    };
    let mut batch = batch_of(second.stream, 1, "t", false, "$share/g/t\0", passed_on);
    batch.items.insert(0, Item::Interest(interest));
    let first = member.shard(SHARD);
    first.push(ToShard::Store(StoreAnswer::Full(true)));
    first.push(ToShard::Batch(batch));
    let is_record = |op: &Op| matches!(op, Op::Owed { .. });
    store.await_that(|batches| batches.iter().flatten().any(is_record));
    let refused = second.take(|message| match message {
        ToShard::Mark(ack) if ack.upto == 2 => Some(ack.refused.len()),
        _ => None,
    });
    assert_eq!(refused, 0);
    // so the next shard records it too, if that has to pass it on
    let passed_on = second.take(|message| match message {
        ToShard::Batch(batch) => batch.items.iter().find_map(|item| match item {
            Item::Publish(publish) if publish.is_owed => Some(publish.passed_on),
            _ => None,
        }),
        _ => None,
    });
    assert_eq!(passed_on, 1);
}
