// SPDX-License-Identifier: Apache-2.0
//! Tests of a [`Member`] without a cluster thread. The tests supply its events.

use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_port::replica::Difference;
use corqtt_port::routes::{Batch, CumulativeAck};

use super::*;
use crate::entry::{Incarnation, Will};
use crate::machine::Output;
use crate::raft::Applied;

/// The mailbox of the only shard. It records the messages about clients and ignores the rest.
#[derive(Clone)]
struct Mailbox(Sender<FromCluster>);

impl Shards for Mailbox {
    fn batch(&self, _: ShardId, _: Batch) {}
    fn mark(&self, _: ShardId, _: CumulativeAck) {}
    fn difference(&self, _: ShardId, _: Difference) {}
    fn unlinked(&self, _: ShardId, _: ShardId) {}
    fn lagging(&self, _: ShardId, _: ShardId, _: bool) {}
}

impl Mailboxes for Mailbox {
    fn tell(&self, _: ShardId, messages: FromCluster) {
        self.0.push(messages);
    }

    fn direct(&self, _: ShardId, _: Directions) {}
}

/// A member in its node's first incarnation, and its shard's mailbox.
fn begun() -> (Arc<Member>, Receiver<FromCluster>) {
    let (sender, inbox) = mailbox::blocking();
    let settings = MemberSettings {
        shards: 1,
        nodes: 1,
        process: 1,
        owner: Arc::new(|_| 0),
        connect_timeout: Duration::ZERO,
        drain_timeout: Duration::ZERO,
        link_stall: Duration::ZERO,
        holder_timeout: Duration::ZERO,
        giving_bytes_max: usize::MAX,
        minority_start: false,
        lease: Arc::default(),
        copies: Arc::new(ReplicaState::shared(0, 1)),
        calendar: Calendar::begin(),
        estates: None,
        ready: mpsc::channel().0,
        stop_broker: || panic!("the node stays in its cluster"),
    };
    let member = Member::new(settings, Mailbox(sender), Vec::new());
    member.handle_event(CoreEvent::Begun {
        boot: Incarnation(1),
        ended: Vec::new(),
    });
    (member, inbox)
}

/// Applies an entry that declares the member's first incarnation dead.
fn declare_dead(member: &Arc<Member>) {
    member.handle_event(CoreEvent::Applied(Applied {
        is_anew: false,
        index: 1,
        outputs: vec![Output::Died {
            boot: Incarnation(1),
        }],
    }));
}

#[test]
fn a_node_that_was_taken_for_dead_has_no_lease_any_more() {
    let (member, _inbox) = begun();
    member.lease.extend(u64::MAX);
    declare_dead(&member);
    assert!(!member.lease.is_current());
}

#[test]
fn shards_are_told_which_wills_others_send() {
    let (member, inbox) = begun();
    for (client_id, ticket) in [("known", 1), ("new", 2)] {
        let will = Will {
            delay_secs: 0,
            message: Vec::new(),
        };
        lock(&member.wills).announce(client_id.into(), Some(will), |_| ticket);
    }
    member.handle_event(CoreEvent::Settled(1));
    declare_dead(&member);
    let mut messages = Vec::new();
    inbox.drain(&mut messages);
    let [messages] = &messages[..] else {
        panic!("one thing: {messages:?}");
    };
    let (number, wills) = (0, vec!["known".into()]);
    assert_eq!(*messages, FromCluster::Over { number, wills });
}
