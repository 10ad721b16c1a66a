// SPDX-License-Identifier: Apache-2.0
//! Chooses the voters: the largest odd number of eligible members, up to five. If exactly two are eligible, both vote.
//! Eligible are the live learners that have caught up, and the present voters, except dead ones that such a learner replaces.

use std::collections::BTreeSet;

use crate::entry::NodeId;

/// Five voters survive two failures at once. More voters would make each commit slower.
const VOTERS_MAX: usize = 5;

/// What a leader knows of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) votes: bool,
    /// The member's present absence, counted from the leader's election at the earliest, is below `dead-node-timeout`.
    pub(crate) is_live: bool,
    /// The member is not dead, and is the leader, or is linked and has replicated nearly all of the leader's log.
    pub(crate) has_caught_up: bool,
}

const fn voters_of(able: usize) -> usize {
    match able {
        0..=2 => able,
        able if able >= VOTERS_MAX => VOTERS_MAX,
        able => able - (able + 1) % 2,
    }
}

/// The new set of voters, or `None` if the current set is right. `leader` always stays a voter. A death alone never shrinks
/// the set: a dead voter waits for a replacement, because a smaller quorum could commit entries that it never sees.
pub(crate) fn next_voters(leader: NodeId, members: &[Member]) -> Option<BTreeSet<NodeId>> {
    let present: BTreeSet<NodeId> = ids(members, |member| member.votes);
    let mut able = ids(members, |member| {
        !member.votes && member.is_live && member.has_caught_up
    });
    let dead = ids(members, |member| member.votes && !member.is_live);
    let mut voters = present.clone();
    for &gone in &dead {
        if let Some(next) = able.pop_first() {
            voters.remove(&gone);
            voters.insert(next);
        }
    }
    let wanted = voters_of(voters.len() + able.len());
    while voters.len() < wanted
        && let Some(next) = able.pop_first()
    {
        voters.insert(next);
    }
    // a removal may have left an even number of voters; a dead one goes first, or the rest would survive one failure less
    let is_surplus = |node: &&NodeId| **node != leader;
    while voters.len() > wanted.max(1)
        && let Some(&surplus) =
            (voters.iter().filter(is_surplus)).max_by_key(|node| dead.contains(node))
    {
        voters.remove(&surplus);
    }
    (voters != present).then_some(voters)
}

fn ids(members: &[Member], which: impl Fn(&Member) -> bool) -> BTreeSet<NodeId> {
    let found = members.iter().filter(|member| which(member));
    found.map(|member| member.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("it is not 0")
    }

    /// Runs [`next_voters`] on one letter per member: `V` live voter, `v` dead voter, `L` learner that has caught up, `l`
    /// lagging learner, `d` dead learner. Members are numbered from 1, and member 1 leads.
    fn next(members: &str) -> Option<Vec<u64>> {
        let members: Vec<Member> = members
            .chars()
            .zip(1..)
            .map(|(kind, number)| Member {
                node: node(number),
                votes: matches!(kind, 'V' | 'v'),
                is_live: matches!(kind, 'V' | 'L' | 'l'),
                has_caught_up: matches!(kind, 'V' | 'L'),
            })
            .collect();
        let voters = next_voters(node(1), &members)?;
        Some(voters.into_iter().map(|node| node.0.get()).collect())
    }

    #[test]
    fn as_many_vote_as_are_odd_up_to_five_and_of_two_both() {
        assert_eq!(next("V"), None);
        assert_eq!(next("VL"), Some(vec![1, 2]));
        assert_eq!(next("VLL"), Some(vec![1, 2, 3]));
        assert_eq!(next("VVL"), Some(vec![1, 2, 3]));
        assert_eq!(next("VLLL"), Some(vec![1, 2, 3]));
        assert_eq!(next("VVVL"), None);
        assert_eq!(next("VVVLL"), Some(vec![1, 2, 3, 4, 5]));
        assert_eq!(next("VVVVVLL"), None);
    }

    #[test]
    fn who_lags_or_is_dead_does_not_become_a_voter() {
        assert_eq!(next("Vl"), None);
        assert_eq!(next("Vd"), None);
        assert_eq!(next("VlL"), Some(vec![1, 3]));
        assert_eq!(next("VVl"), None);
    }

    #[test]
    fn a_dead_voter_gives_its_place_to_who_can_take_it_and_else_keeps_it() {
        assert_eq!(next("VVv"), None);
        assert_eq!(next("VvVL"), Some(vec![1, 3, 4]));
        assert_eq!(next("Vvl"), None);
        assert_eq!(next("VvvL"), Some(vec![1, 3, 4]));
    }

    #[test]
    fn an_even_number_that_a_removal_left_becomes_odd_again() {
        assert_eq!(next("VVVV"), Some(vec![1, 2, 3]));
        assert_eq!(next("VV"), None);
    }

    #[test]
    fn of_an_even_number_a_dead_voter_goes_before_a_live_one() {
        assert_eq!(next("VvVV"), Some(vec![1, 3, 4]));
        assert_eq!(next("VVvV"), Some(vec![1, 2, 4]));
    }
}
