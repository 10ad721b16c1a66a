// SPDX-License-Identifier: Apache-2.0
//! The wills of clients that connect again, and wills on bypassed members: those that a hand-over stopped waiting for.

use std::sync::Arc;

use corqtt_codec::Message;

use super::*;

const NAME: u64 = 77;

impl Cluster {
    fn raised() -> Self {
        let mut cluster = Self::new();
        cluster.apply(Entry::ProtocolLevel(ProtocolLevel::SUPPORTED));
        cluster
    }

    /// Client `c` on node A has the will [`NAME`], which is A's first delta. Returns the id of its row.
    fn announce_will(&mut self) -> WillId {
        let will = corqtt_port::store::Will {
            message: Arc::new(Message {
                topic: "status".into(),
                ..Message::placeholder()
            }),
            delay_secs: 0,
            expiry_secs: None,
            name: NAME,
        };
        let will = Some(Will {
            delay_secs: 0,
            message: corqtt_wire::encode_will(&will, None),
        });
        let client_id = "c".into();
        self.deltas(A, 1, 1, &[Delta::Will { client_id, will }]);
        self.machines[0].pending_wills("c")[0].id
    }

    /// Applies an entry by which B bypasses A, and returns the entry's index.
    fn bypass(&mut self) -> u64 {
        self.apply(Entry::Bypassed { node: A, holder: B });
        self.outputs();
        self.index
    }

    /// The tables of a node that has only a snapshot.
    fn restored(&self, me: NodeId) -> Machine {
        Machine::restore(me, &self.machines[0].snapshot(), None).expect("its own snapshot")
    }

    fn is_void(&self, peer: NodeId, index: u64) -> bool {
        // a page of an outbox can have the second copy too
        let (first, second) = ((NAME, index), (NAME, u64::MAX));
        let void = self.restored(C).fenced_copies(peer, &[first, second]);
        assert!(!void.contains(&second));
        void.contains(&first)
    }

    /// The nodes that were told to publish a will.
    fn senders(&mut self) -> Vec<NodeId> {
        let outputs = self.outputs().into_iter();
        let due = outputs.filter(|(_, output)| matches!(output, Output::WillDue { .. }));
        due.map(|(node, _)| node).collect()
    }
}

fn published(index: u64) -> Delta {
    Delta::WillPublished {
        client_id: "c".into(),
        name: NAME,
        index,
        stamp_ns: 9,
    }
}

#[test]
fn a_will_is_known_from_its_claim_until_after_its_row() {
    let mut cluster = Cluster::raised();
    let claim = claim(A, "c", 1, true, 0);
    cluster.apply(Entry::ClaimWithWill { claim, name: NAME });
    assert_eq!(cluster.restored(B).will_names("c"), [NAME]);
    cluster.announce_will();
    assert_eq!(cluster.restored(B).will_names("c"), [NAME]);
    cluster.deltas(A, 1, 2, &[published(cluster.index)]);
    assert_eq!(cluster.rows().2, 0);
    let restored = cluster.restored(B);
    assert_eq!(restored.will_names("c"), [NAME]);
    assert_eq!(restored.recent_publishers("c"), [A]);
    assert_eq!(restored.will_stamp_ns(), 9);
}

#[test]
fn a_superseded_will_loses_its_row_and_a_snapshot_tells_of_it() {
    let mut cluster = Cluster::raised();
    cluster.announce_will();
    let (client_id, names) = ("c".into(), vec![NAME]);
    cluster.deltas(B, 1, 1, &[Delta::WillsSuperseded { client_id, names }]);
    let route_output = Output::WillsSuperseded { names: vec![NAME] };
    assert_eq!(
        cluster.outputs(),
        [A, B, C].map(|node| (node, route_output.clone()))
    );
    assert!(cluster.restored(C).poll_output().contains(&route_output));
    cluster.dead(A, 1);
    assert_eq!(cluster.senders(), []);
}

#[test]
fn a_will_that_was_matched_before_a_bypass_is_void_and_published_again() {
    let mut cluster = Cluster::raised();
    cluster.announce_will();
    let bypassed_at = cluster.bypass();
    assert!(cluster.is_void(A, bypassed_at - 1));
    cluster.deltas(A, 1, 2, &[published(bypassed_at - 1)]);
    assert_eq!(cluster.senders(), [A]);
    assert_eq!(cluster.machines[0].last_death(), cluster.index);
    assert!(cluster.is_void(A, bypassed_at - 1));
    assert!(!cluster.is_void(A, bypassed_at));
    assert!(!cluster.is_void(B, bypassed_at - 1));
}

#[test]
fn a_will_that_is_not_published_again_is_not_void() {
    let mut cluster = Cluster::raised();
    cluster.announce_will();
    let first = cluster.bypass();
    cluster.deltas(A, 1, 2, &[published(first)]);
    assert_eq!((cluster.senders(), cluster.rows().2), (vec![], 0));
    cluster.bypass();
    assert!(!cluster.is_void(A, first));
}

#[test]
fn a_holder_that_has_had_a_fenced_will_publishes_it_once() {
    let mut cluster = Cluster::raised();
    let id = cluster.announce_will();
    cluster.bypass();
    let fenced = cluster.machines[1].fenced_wills(A, |name| name == NAME);
    assert_eq!(fenced, [(id, "c".into())]);
    for holder in [B, C] {
        let client_id = "c".into();
        cluster.deltas(holder, 1, 1, &[Delta::WillReissued { id, client_id }]);
    }
    cluster.dead(A, 1);
    assert_eq!(cluster.senders(), [B]);
}

#[test]
fn a_member_learns_of_its_bypass_from_a_snapshot() {
    let mut cluster = Cluster::raised();
    let before = cluster.machines[0].clone();
    cluster.bypass();
    let is_notified = |before| {
        let restored = Machine::restore(A, &cluster.machines[1].snapshot(), Some(before));
        let outputs = restored.expect("a snapshot").poll_output();
        outputs.contains(&Output::Bypassed { holder: B })
    };
    assert!(is_notified(&before));
    assert!(!is_notified(&cluster.machines[0]));
}
