// SPDX-License-Identifier: Apache-2.0
//! Moves spools so that their events keep their order: all to one node, and those of a lane one after the other.

use std::collections::BTreeSet;

use compact_str::CompactString;
use corqtt_port::handover::{SessionKind, SpoolName};
use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::give::LEAVE_PERIOD;
use super::{AT_ONCE, HandOverError, HandOvers, MOMENT, Question};
use crate::entry::NodeId;

impl HandOvers {
    /// Those spools of these nodes that may move now, side by side.
    pub(super) fn next_spools_of(&self, holders: &[NodeId]) -> Vec<CompactString> {
        let mut spools = Vec::new();
        self.proposer.with_tables(|tables| {
            for holder in holders {
                spools.extend(tables.held_of_kind(*holder, SessionKind::Spool).cloned());
            }
        });
        next_to_move(spools)
    }

    /// Gives this node's spools to one peer, and turns to the next only when that one refuses or is gone. Never returns.
    pub(super) async fn give_spools(&self) {
        let mut takers: Vec<NodeId> = Vec::new();
        loop {
            let spools = self.next_spools_of(&[self.proposer.me()]);
            let mut peers = self.awaited();
            peers.retain(|peer| self.is_linked(*peer));
            takers.retain(|taker| peers.contains(taker));
            if takers.is_empty() && !spools.is_empty() {
                takers = peers;
            }
            let Some(&taker) = takers.first() else {
                sleep(LEAVE_PERIOD).await;
                continue;
            };
            let offer = |client_id: CompactString| async move {
                let question = Question::Take { client_id };
                self.ask_peer(taker, &question).await.err()
            };
            let offers = stream::iter(spools).map(offer).buffer_unordered(AT_ONCE);
            let errors: Vec<Option<HandOverError>> = offers.collect().await;
            let has_moved = errors.contains(&None);
            // after any other failure the hand-over may be running, or succeed in the next pass
            let refusals = [HandOverError::NoRoom, HandOverError::Unreadable];
            if !has_moved
                && errors
                    .iter()
                    .flatten()
                    .any(|error| refusals.contains(error))
            {
                takers.remove(0);
            }
            sleep(if has_moved { MOMENT } else { LEAVE_PERIOD }).await;
        }
    }
}

/// The oldest spool of each lane. An output's logs wait for its lists, which have a webhook's earlier events.
fn next_to_move(mut spools: Vec<CompactString>) -> Vec<CompactString> {
    spools.sort_unstable();
    let names = spools.iter().filter_map(|id| SpoolName::of(id));
    let with_lists = BTreeSet::from_iter(names.filter(|name| name.is_list).map(|name| name.output));
    let mut lanes = BTreeSet::new();
    let mut next = Vec::new();
    for id in &spools {
        let is_next = SpoolName::of(id).is_none_or(|name| {
            (name.is_list || !with_lists.contains(name.output)) && lanes.insert(name)
        });
        if is_next {
            next.push(id.clone());
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_move_side_by_side_oldest_first_and_lists_before_logs() {
        let spools = [
            ("webhook/a", false, ""),
            ("kafka", false, "x"),
            ("webhook/a", true, "one"),
            ("kafka", false, "x"),
            ("webhook/a", true, "one"),
            ("webhook/a", true, "two"),
            ("kafka", false, "y"),
            ("webhook/a", false, ""),
        ];
        let id = |at: usize| {
            let (output, is_list, lane) = spools[at];
            let name = SpoolName {
                output,
                is_list,
                lane,
            };
            CompactString::from(name.id(at as u64, 0))
        };
        let mut held = Vec::from_iter((0..spools.len()).rev().map(id));
        for expected in [vec![1, 2, 5, 6], vec![3, 4], vec![0], vec![7]] {
            let next = next_to_move(held.clone());
            assert_eq!(next, Vec::from_iter(expected.into_iter().map(id)));
            held.retain(|spool| !next.contains(spool));
        }
        assert!(held.is_empty());
    }
}
