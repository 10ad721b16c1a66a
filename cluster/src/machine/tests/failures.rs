// SPDX-License-Identifier: Apache-2.0
//! Early deaths: who may adopt, and what the entry changes.

use super::*;

/// Three nodes whose stores have a voter on each. A replica's id is that of its node.
fn with_copies() -> Cluster {
    let mut cluster = Cluster::new();
    for owner in [A, B, C] {
        let mut placement = Placement::default();
        for node in [A, B, C] {
            placement.set(node.0.get(), node, Role::Voter);
        }
        (placement.leader, placement.writer) = (owner.0.get(), owner.0.get());
        assert_eq!(cluster.apply(placement.entry(owner, 0)), Answer::Done);
    }
    cluster
}

const fn failed(node: NodeId, boot: u64, adopter: NodeId) -> Entry {
    Entry::NodeFailed {
        node,
        boot: Incarnation(boot),
        adopter,
    }
}

#[test]
fn an_early_death_needs_the_other_voters_of_every_store() {
    assert_eq!(Cluster::new().machines[0].early_adopter(C, |_| true), None);
    let mut cluster = with_copies();
    assert_eq!(cluster.machines[0].early_adopter(C, |_| true), Some(A));
    assert_eq!(cluster.machines[0].early_adopter(C, |node| node != B), None);
    cluster.dead(B, 1);
    assert_eq!(cluster.machines[0].early_adopter(C, |_| true), None);
}

#[test]
fn a_failure_names_the_adopter_but_its_repeat_spares_the_next_incarnation() {
    let mut cluster = with_copies();
    assert_eq!(cluster.apply(failed(C, 1, B)), Answer::Done);
    let (mut placement, version) = cluster.machines[0].placement(C);
    assert_eq!(cluster.machines[0].died_at(C), Some(version));
    assert_eq!(placement.leading_node(), Some(B));
    placement.name(C.0.get());
    assert_eq!(cluster.apply(placement.entry(C, version)), Answer::Done);
    cluster.start(C, 2, &[], &[]);
    assert_eq!(cluster.apply(failed(C, 1, B)), Answer::Done);
    assert_eq!(cluster.machines[0].died_at(C), None);
    assert_eq!(cluster.machines[0].placement(C).0, placement);
}
