// SPDX-License-Identifier: Apache-2.0
//! Work that is split over several turns.
//!
//! Jobs take turns, one step each. A job that is not done puts itself back.

use std::collections::{BTreeSet, VecDeque};

use corqtt_port::ConnectionKey;
use corqtt_port::copies::Difference;
use corqtt_session::Leftover;
use corqtt_topics::{ClientKey, ShardId, Survey};

use crate::slot::SessionSlot;

/// Whose messages go to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FormerOwner {
    /// A session that its client has left.
    Member {
        session: SessionSlot,
        generation: u32,
    },
    /// One that is over; `is_one_commit`: the batch that tells the store so waits for the last of them.
    Ended { is_one_commit: bool },
}

impl FormerOwner {
    pub(crate) fn member(self) -> Option<ClientKey> {
        match self {
            Self::Member { session, .. } => Some(session.key()),
            Self::Ended { .. } => None,
        }
    }
}

/// Something that takes several turns. Each of its steps is some 100 to 200 microseconds at most.
#[derive(Debug)]
pub(crate) enum Job {
    /// A long SUBSCRIBE or UNSUBSCRIBE, a PUBLISH that thousands of filters match, or a CONNECT whose client is still heard
    /// out; its connection is not decoded meanwhile.
    Packet(ConnectionKey),
    /// Subscriptions of a session that is over; its slot is not used again before.
    End(SessionSlot),
    /// Messages that a session left over.
    Redispatch { left: Leftover, from: FormerOwner },
    /// Wills of the sessions from this slot on, while the broker goes down.
    Wills(usize),
    /// What another node may lack of the retained messages.
    Repair(Repair),
}

/// What a node may lack, as far as it was sent.
#[derive(Debug)]
pub(crate) struct Repair {
    pub(crate) difference: Difference,
    pub(crate) survey: Survey,
}

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    queue: VecDeque<Job>,
    /// Repairs that wait for room on the stream to their peer.
    parked: Vec<Repair>,
}

impl Jobs {
    pub(crate) fn push(&mut self, job: Job) {
        self.queue.push_back(job);
    }

    pub(crate) fn pop(&mut self) -> Option<Job> {
        self.queue.pop_front()
    }

    /// Parked repairs do not count.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether messages of that session are still going to other members of its groups.
    pub(crate) fn is_redispatching(&self, member: FormerOwner) -> bool {
        let is_its = |job: &Job| matches!(job, Job::Redispatch { from, .. } if *from == member);
        self.queue.iter().any(is_its)
    }

    /// A session has ended while it was giving messages away. Returns how many of its jobs begin again, as those of `ended`.
    pub(crate) fn restart_redispatch(&mut self, member: FormerOwner, ended: FormerOwner) -> usize {
        let mut count = 0;
        for job in &mut self.queue {
            if let Job::Redispatch { from, left } = job
                && *from == member
            {
                left.begin_again();
                *from = ended;
                count += 1;
            }
        }
        count
    }

    pub(crate) fn park(&mut self, repair: Repair) {
        self.parked.push(repair);
    }

    pub(crate) fn resume_repairs(&mut self, peer: ShardId) {
        let resumed = self
            .parked
            .extract_if(.., |repair| repair.difference.lane == peer);
        self.queue.extend(resumed.map(Job::Repair));
    }

    pub(crate) fn cancel_repairs(&mut self, peer: ShardId) {
        self.parked.retain(|repair| repair.difference.lane != peer);
    }

    pub(crate) fn assert_invariants(&self) {
        let mut ending = BTreeSet::new();
        for job in &self.queue {
            if let Job::End(session) = job {
                assert!(
                    ending.insert(*session),
                    "a session slot would be freed twice"
                );
            }
        }
    }
}
