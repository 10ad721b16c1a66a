// SPDX-License-Identifier: Apache-2.0
//! Asserts the invariants between the tables, in builds with debug assertions.
//!
//! They hold after any sequence of entries from any release, provided that a batch has at most one entry for each client.

use super::Machine;
use super::clients::Kind;
use super::nodes::Node;
use super::will_rows::{DUE_MAX, will_key};

/// The checks read whole tables after each entry. With more rows they are skipped: tests of that size would take too long.
const ROWS_MAX: usize = 1024;

impl Machine {
    /// Called after each entry, in builds with debug assertions.
    pub(super) fn assert_invariants(&self) {
        let state = &self.state;
        let routes: usize = state.nodes.values().map(|node| node.routes.len()).sum();
        if routes + state.clients.len() + state.wills.len() + state.due.len() > ROWS_MAX {
            return;
        }
        self.assert_clients();
        self.assert_hand_overs();
        self.assert_routes();
        self.assert_wills();
    }

    /// Every connection and session is on a member that can still serve it or give it up.
    fn assert_clients(&self) {
        for (client_id, row) in self.state.clients.iter() {
            assert!(row.epoch <= self.state.applied, "{client_id}: {row:?}");
            match row.connected {
                Some((node, _)) => {
                    assert!(
                        self.is_running(node, row.incarnation),
                        "{client_id}: {row:?}"
                    );
                    assert_eq!(row.holder().unwrap_or(node), node, "{client_id}");
                }
                None => assert_ne!(row.kind, Kind::Clean, "{client_id}"),
            }
            if let Some(holder) = row.holder() {
                let holder = self.state.nodes.get(&holder).expect("a holder is a member");
                assert!(
                    !holder.is_finalised,
                    "the session of {client_id} is in a store that counts as empty"
                );
                let ended_at = holder.ended.get(client_id).map(|(index, _)| *index);
                assert!(
                    ended_at.is_none_or(|index| index < row.epoch),
                    "the holder is to delete the current session of {client_id}"
                );
            }
        }
    }

    /// A session moves from its holder to a live node that has no other copy to delete.
    fn assert_hand_overs(&self) {
        for (client_id, running) in &self.state.moves {
            let holder = self.client(client_id).and_then(|row| row.holder());
            assert_eq!(holder, Some(running.from), "{client_id}: {running:?}");
            assert_ne!(running.from, running.to, "{client_id}");
            assert!(
                self.is_running(running.to, running.incarnation),
                "{client_id}: {running:?}"
            );
            let to = &self.state.nodes[&running.to];
            assert!(to.is_live(), "{client_id}: {running:?}");
            assert!(
                to.ended.get(client_id).is_none(),
                "the new holder is to delete the copy of {client_id} that it is receiving"
            );
        }
    }

    /// A live node has only the routes of its current incarnation, and a dead node only those of its persistent sessions.
    fn assert_routes(&self) {
        for node in self.state.nodes.values() {
            assert!(node.is_dead || !node.is_finalised, "{}", node.name);
            for (filter, route) in node.routes.iter() {
                assert!(!node.is_finalised, "{}: {filter}", node.name);
                if node.is_dead {
                    assert_eq!(route.want.after_death(), Some(route.want), "{filter}");
                } else if node.is_live() {
                    assert_eq!(Some(route.incarnation), node.incarnation, "{filter}");
                }
            }
        }
    }

    /// Every will has a node that can publish it, unless no node is live.
    fn assert_wills(&self) {
        for (key, will) in self.state.wills.iter() {
            assert_eq!(*key, will_key(will.id.node, &will.client_id));
            assert!(
                self.is_running(will.id.node, will.id.boot),
                "the will of {} is not due, although its incarnation has ended",
                will.client_id
            );
        }
        let has_live_node = self.state.nodes.values().any(Node::is_live);
        for (client_id, wills) in self.state.due.iter() {
            assert!((1..=DUE_MAX).contains(&wills.len()), "{client_id}");
            for will in wills {
                assert_eq!(will.client_id, *client_id);
                let sender = will.sender.and_then(|node| self.state.nodes.get(&node));
                assert!(
                    sender.is_some_and(|node| !node.is_dead)
                        || will.sender.is_none() && !has_live_node,
                    "no node publishes the due will of {client_id}"
                );
            }
        }
    }
}
