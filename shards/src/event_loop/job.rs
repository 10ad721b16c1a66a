// SPDX-License-Identifier: Apache-2.0
//! Work that is split over several turns.
//!
//! Jobs take turns, one step each. A job that is not done puts itself back.

use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc;

use corqtt_port::ConnectionKey;
use corqtt_port::longest_queues::LongestQueues;
use corqtt_port::paging::Downtime;
use corqtt_port::replica::Difference;
use corqtt_session::Leftover;
use corqtt_topics::{ClientKey, ShardId, Survey};

use crate::slot::SessionSlot;

/// The session whose shared-group messages are redistributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FormerOwner {
    /// A session that still exists, whose client has disconnected.
    Member {
        session: SessionSlot,
        generation: u32,
    },
    /// A session that has ended. `is_one_commit`: the batch with its removal waits until all its messages have moved.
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

/// Work that takes several turns. Each step is sized to take a few hundred microseconds at most.
#[derive(Debug)]
pub(crate) enum Job {
    /// A long SUBSCRIBE or UNSUBSCRIBE, a PUBLISH with a long look-up of matching filters, or a CONNECT that waits until its
    /// client's old connection is read. The connection is not decoded meanwhile.
    Packet(ConnectionKey),
    /// Removes the subscriptions of an ended session. Its slot is not reused before that.
    End(SessionSlot),
    /// Redistributes the messages that a session has left behind.
    Redispatch { left: Leftover, from: FormerOwner },
    /// Publishes the wills of the sessions from this slot on, during shutdown.
    Wills(usize),
    /// Disconnects the banned clients from this session slot on.
    Bans(usize),
    /// Disconnects the clients with revoked certificates from this connection slot on.
    Revocations(usize),
    /// Disconnects or ends the sessions of suspended and deleted tenants, from this session slot on.
    TenantSessions(usize),
    /// Removes the retained messages of deleted tenants, from this topic on.
    TenantRetained(Box<str>),
    /// Drops the messages of deleted tenants from the queue of a session with this generation, from this index on.
    TenantQueue(SessionSlot, u32, usize),
    /// Ages the sessions from this slot on by the time that the machine was off.
    AgeSessions(Downtime, usize),
    /// The same for the retained messages, from this topic on.
    AgeRetained(Downtime, Box<str>),
    /// Looks for the longest stored queues from this session slot on, and sends them to the store.
    LongestQueues(usize, LongestQueues, mpsc::Sender<LongestQueues>),
    /// Cuts or frees the next messages of the overflow queues.
    Overflows,
    /// Sends a peer the retained messages that it may lack.
    Repair(Repair),
}

/// The parts of the retained messages that a peer may lack, and how far sending them has come.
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

    /// The number of runnable jobs. Parked repairs do not count.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn enforces_bans(&self) -> bool {
        self.queue.iter().any(|job| matches!(job, Job::Bans(_)))
    }

    /// Whether messages of that session are still going to other members of its groups.
    pub(crate) fn is_redispatching(&self, member: FormerOwner) -> bool {
        let is_its = |job: &Job| matches!(job, Job::Redispatch { from, .. } if *from == member);
        self.queue.iter().any(is_its)
    }

    /// The session `member` has ended during its redistribution. Restarts its jobs as those of `ended`, and returns their
    /// number.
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
