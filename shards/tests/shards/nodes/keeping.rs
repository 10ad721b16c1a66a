// SPDX-License-Identifier: Apache-2.0
//! What is committed before what is sent, between nodes: outboxes, marks and hand-overs. The tests are store and cluster.

use corqtt_codec::Version;
use corqtt_port::claims::{Said, Told};
use corqtt_port::handover::{Ask, Fate, Filter, Reply, SessionCopy, Step};
use corqtt_port::routes::{Label, Serial};
use corqtt_port::store::{Op, Terms};
use corqtt_session::Change;
use corqtt_topics::Subscription;

use super::*;
use crate::commits::{Recording, expect_silence};

const SHARD: ShardId = ShardId(0);
/// The cut at which the session of `c` comes, and the one at which it goes.
const CAME: u64 = 10;
const GOES: u64 = 20;

/// One shard with a store. Its first peer is there, and wants `t/#` for a persistent session.
struct Keeper {
    member: Member,
    store: Recording,
    said: Receiver<Said>,
}

impl Keeper {
    /// `claims`: it asks its cluster before it lets clients in, and answers that.
    fn start(claims: bool) -> Self {
        let (store, (say, said)) = (Recording::default(), lane::blocking());
        let patient = |config: &mut Config| config.limits.link_stall = 10 * DEADLINE;
        let member = Member::equipped(SOME[0], patient, |ports| {
            ports.store = Box::new(store.clone());
            ports.claims = claims.then(|| say.clone());
        });
        member.copies.nodes().set_behind(member.nodes[0].lane, 7);
        member.copies.set_linked(member.nodes[0].lane, true);
        member.wants(0, 1, "t/#", PLAIN);
        Self {
            member,
            store,
            said,
        }
    }

    /// With a shadow of the session of `c`, which wants `t/#`.
    fn shadowing() -> Self {
        let keeper = Self::start(true);
        let subscription = Subscription {
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: false,
            id: None,
        };
        keeper.ask(Step::Shadow(vec![Filter {
            filter: "t/#".into(),
            subscription,
            wants_retained: false,
        }]));
        let (_, number, _) = keeper.member.tables.interest();
        keeper.expect_no_reply();
        keeper
            .member
            .mark(&keeper.member.tables, SHARD, number, number, &[]);
        assert_eq!(keeper.reply(), Reply::Done);
        keeper
    }

    /// With that session, frozen.
    fn giving() -> Self {
        let keeper = Self::shadowing();
        for step in [adopt(), Step::Thaw, Step::Freeze] {
            keeper.ask(step);
            keeper.reply();
        }
        keeper
    }

    fn tell(&self, told: Told) {
        self.member.shard(SHARD).push(ToShard::Told(told));
    }

    fn ask(&self, step: Step) {
        self.tell(Told::Ask(
            0,
            Ask::Step {
                client_id: "c".into(),
                began: 1,
                step,
            },
        ));
    }

    fn reply(&self) -> Reply {
        loop {
            let mut heard = Vec::new();
            self.said.wait(&mut heard, Some(DEADLINE));
            assert!(!heard.is_empty(), "it replies");
            for said in heard {
                if let Said::Reply(_, reply) = said {
                    return reply;
                }
            }
        }
    }

    /// A later question is answered first.
    fn expect_no_reply(&self) {
        self.tell(Told::Ask(1, Ask::Floor { peer: None }));
        assert!(matches!(self.reply(), Reply::Floor(_)));
    }

    /// The second peer sends QoS 2 that it matched at that index, to a topic of that name.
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

    /// The first batch with such an operation, once there is one.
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
    let keeper = Keeper::start(false);
    let (mut publisher, peer) = (keeper.member.broker.client("p"), &keeper.member.nodes[0]);
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    let (_, item, ..) = peer.publish();
    expect_silence(&mut publisher);
    keeper.member.mark(peer, SHARD, item, item, &[]);
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    assert!(keeper.store.batches().is_empty());
    keeper.member.broker.drain(publisher);
}

#[test]
fn puback_for_a_peer_that_is_down_waits_for_the_outbox() {
    let keeper = Keeper::start(false);
    keeper
        .member
        .copies
        .set_linked(keeper.member.nodes[0].lane, false);
    keeper.store.hold(true);
    let mut publisher = keeper.member.broker.client("p");
    publisher.send(&publish_bytes(0x32, "t/1", 1, b"x"));
    keeper.batch_with(is_posted);
    expect_silence(&mut publisher);
    keeper.let_commit();
    assert_eq!(publisher.packet(), (0x40, vec![0, 1]));
    keeper.member.broker.drain(publisher);
}

#[test]
fn qos_2_is_committed_with_its_packet_id_before_a_peer_gets_it() {
    let keeper = Keeper::start(false);
    let mut publisher = Client::open(keeper.member.broker.address);
    publisher.send(&connect_bytes(4, "p", 0, &[]));
    assert_eq!(publisher.packet().0, 0x20);
    keeper.store.hold(true);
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
    assert!(keeper.batch_with(is_posted).iter().any(is_received));
    expect_silence(&mut publisher);
    assert!(keeper.member.nodes[0].is_quiet());
    keeper.let_commit();
    assert_eq!(keeper.member.nodes[0].publish().2, "t/1");
    keeper.member.broker.drain(publisher);
}

#[test]
fn a_mark_is_committed_with_its_effects_before_the_peer_hears_of_it() {
    let keeper = Keeper::giving();
    keeper.store.hold(true);
    keeper.arrive(1, CAME);
    let ops = keeper.batch_with(|op| matches!(op, Op::Marked { .. }));
    assert_eq!(enqueued(&ops), ["t/10"]);
    keeper.member.nodes[1].kept(SHARD, 0);
    keeper.let_commit();
    keeper.member.nodes[1].kept(SHARD, 1);
    keeper.member.broker.drain(());
}

#[test]
fn the_new_holder_commits_what_was_matched_from_the_cut_on_before_it_answers() {
    let keeper = Keeper::shadowing();
    keeper.arrive(1, CAME - 1);
    keeper.arrive(2, CAME);
    keeper.member.nodes[1].kept(SHARD, 2);
    keeper.store.hold(true);
    keeper.ask(adopt());
    keeper.batch_with(|op| matches!(op, Op::Session { .. }));
    keeper.expect_no_reply();
    keeper.let_commit();
    assert_eq!(keeper.reply(), Reply::Done);
    keeper.arrive(3, CAME - 1);
    keeper.member.nodes[1].kept(SHARD, 3);
    assert_eq!(enqueued(&keeper.store.batches().concat()), ["t/10"]);
    keeper.member.broker.drain(());
}

#[test]
fn the_old_holder_copies_what_was_matched_below_the_cut_and_keeps_all() {
    let keeper = Keeper::giving();
    keeper.arrive(1, GOES);
    keeper.arrive(2, GOES - 1);
    keeper.member.nodes[1].kept(SHARD, 2);
    keeper.ask(Step::Copy {
        cut: GOES,
        is_whole: true,
    });
    let Reply::Copy(copy) = keeper.reply() else {
        panic!("a copy")
    };
    let copied = copy.messages.iter().flat_map(|each| &each.message);
    assert!(copied.map(|message| message.topic.as_str()).eq(["t/19"]));
    assert_eq!(enqueued(&keeper.store.batches().concat()), ["t/20", "t/19"]);
    keeper.member.broker.drain(());
}

#[test]
fn what_comes_late_is_relayed_in_the_commit_that_marks_it() {
    let keeper = Keeper::giving();
    keeper.store.hold(true);
    keeper.ask(Step::Copy {
        cut: GOES,
        is_whole: false,
    });
    keeper.batch_with(|op| matches!(op, Op::Tenure(tenure) if tenure.until == GOES));
    keeper.expect_no_reply();
    keeper.let_commit();
    keeper.tell(Told::Ended {
        client_id: "c".into(),
        epoch: GOES + 1,
        fate: Fate::Copied { shared_upto: 0 },
    });
    for (number, index) in (1..).zip([CAME - 1, GOES, GOES - 1]) {
        keeper.arrive(number, index);
    }
    let ops = keeper.batch_with(|op| matches!(op, Op::Marked { serial, .. } if serial.number == 3));
    assert!(
        ops.iter()
            .any(|op| matches!(op, Op::Posted(parcel) if parcel.only.as_deref() == Some("c")))
    );
    let (_, item, topic, ..) = keeper.member.nodes[0].publish();
    assert_eq!((item, topic.as_str()), (1, "t/19"));
    keeper.member.broker.drain(());
}
