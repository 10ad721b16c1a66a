// SPDX-License-Identifier: Apache-2.0
//! Tracks how long members have been dead, so that the leader can remove those that never come back.
//!
//! Every node measures for itself, whether it leads or not, so no clocks are compared. A restarted process counts from its
//! own start, which can delay a removal but never hasten it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::entry::{Incarnation, NodeId};

/// A dead node and its last incarnation, which is `None` if the node never announced its rows.
pub(super) type DeadNode = (NodeId, Option<Incarnation>);

/// When this process first saw each incarnation as dead.
#[derive(Debug, Default)]
pub(super) struct Deaths(BTreeMap<DeadNode, Instant>);

impl Deaths {
    /// Replaces the set of dead members. A member that was already in the set keeps its time.
    pub(super) fn handle_dead(&mut self, dead: impl IntoIterator<Item = DeadNode>, now: Instant) {
        let known = std::mem::take(&mut self.0);
        let since = |start: DeadNode| (start, known.get(&start).copied().unwrap_or(now));
        self.0 = dead.into_iter().map(since).collect();
    }

    /// A member that has been dead for at least `limit`, if there is one.
    pub(super) fn longer_than(&self, limit: Duration, now: Instant) -> Option<DeadNode> {
        let mut dead = self.0.iter();
        let found = dead.find(|(_, since)| now.saturating_duration_since(**since) >= limit)?;
        Some(*found.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_dead_for_long_is_found_and_who_came_back_counts_anew() {
        let start = |node, incarnation| {
            (
                NodeId::new(node).expect("it is not 0"),
                Some(Incarnation(incarnation)),
            )
        };
        let (limit, began) = (Duration::from_secs(10), Instant::now());
        let at = |secs| began + Duration::from_secs(secs);
        let mut deaths = Deaths::default();
        deaths.handle_dead([start(1, 1), start(2, 1)], at(0));
        deaths.handle_dead([start(1, 1), start(2, 1)], at(9));
        assert_eq!(deaths.longer_than(limit, at(9)), None);
        assert_eq!(deaths.longer_than(limit, at(10)), Some(start(1, 1)));
        // node 1 comes back, and then dies again
        deaths.handle_dead([start(2, 1)], at(10));
        deaths.handle_dead([start(1, 2), start(2, 1)], at(11));
        assert_eq!(deaths.longer_than(limit, at(12)), Some(start(2, 1)));
        deaths.handle_dead([start(1, 2)], at(12));
        assert_eq!(deaths.longer_than(limit, at(20)), None);
        assert_eq!(deaths.longer_than(limit, at(21)), Some(start(1, 2)));
    }
}
