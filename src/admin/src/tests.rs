// SPDX-License-Identifier: Apache-2.0
//! What several tests of this crate share.

use corqtt_cluster::{CoreStatus, Incarnation, MemberStatus, NodeId, NodeRow, Tags};

/// The status of a leaderless cluster with these members, as the first of them sees it.
pub(crate) fn status_of(names: &[&str]) -> CoreStatus {
    let id = |id| NodeId::new(id).expect("it is not 0");
    let members = (1..).zip(names).map(|(number, name)| MemberStatus {
        row: NodeRow {
            node: id(number),
            name: (*name).into(),
            boot: Some(Incarnation(1)),
            is_live: true,
            is_dead: false,
        },
        votes: true,
        gossip: None,
        links: None,
        is_linked: false,
        tags: Tags::default(),
    });
    CoreStatus {
        node: id(1),
        cluster: None,
        leader: None,
        members: members.collect(),
        applied: 0,
        lease_until_ns: None,
    }
}
