// SPDX-License-Identifier: Apache-2.0
//! What has happened to each job, as its publisher and the members have seen it.

use std::fmt::Write;

use super::super::history::Publish;

#[derive(Debug)]
pub(super) struct Job {
    /// Its payload, and its index in the world's history.
    pub(super) number: usize,
    pub(super) group: usize,
    /// What the group's strategy keeps in order; 0 if it has no keys.
    pub(super) key: usize,
    /// The publisher's connection.
    pub(super) publisher: usize,
    pub(super) qos: u8,
    pub(super) sent_ms: u64,
    pub(super) acknowledged_ms: Option<u64>,
    /// The group stores the job, or no node fails after it was published.
    pub(super) is_safe: bool,
    pub(super) arrivals: Vec<Arrival>,
    pub(super) completions: Vec<Completion>,
}

/// A PUBLISH that a member has read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) member: usize,
    pub(super) qos: u8,
    pub(super) at_ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    pub(super) member: usize,
    pub(super) at_ms: u64,
    /// Counts the completions of all jobs.
    pub(super) position: usize,
}

impl Job {
    pub(super) const fn is_done(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Whether the job has yet to be done, and the cluster has promised that.
    pub(super) const fn is_owed(&self) -> bool {
        self.is_safe && self.acknowledged_ms.is_some() && !self.is_done()
    }

    pub(super) fn story(&self) -> String {
        let (number, qos, sent_ms) = (self.number, self.qos, self.sent_ms);
        let mut story = format!("p{number} (QoS {qos}, key {}, sent at {sent_ms}", self.key);
        if let Some(at_ms) = self.acknowledged_ms {
            let _ = write!(story, ", acknowledged at {at_ms}");
        }
        for Arrival { member, qos, at_ms } in &self.arrivals {
            let _ = write!(story, ", at w{member} with QoS {qos} at {at_ms}");
        }
        for Completion { member, at_ms, .. } in &self.completions {
            let _ = write!(story, ", done by w{member} at {at_ms}");
        }
        story + ")"
    }
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// By number.
    pub(super) jobs: Vec<Job>,
    completions: usize,
    /// The last time at which a member has read or finished a job.
    active_ms: u64,
}

impl Record {
    pub(super) const fn active_ms(&self) -> u64 {
        self.active_ms
    }

    pub(super) fn note_answers(&mut self, publishes: &[Publish]) {
        for (job, publish) in self.jobs.iter_mut().zip(publishes) {
            let success = publish.answered.filter(|(_, reason)| *reason < 0x80);
            job.acknowledged_ms = success.map(|(at_ms, _)| at_ms);
        }
    }

    pub(super) fn note_arrival(&mut self, job: usize, arrival: Arrival) {
        self.active_ms = arrival.at_ms;
        self.jobs[job].arrivals.push(arrival);
    }

    pub(super) fn note_completion(&mut self, job: usize, member: usize, at_ms: u64) {
        (self.completions, self.active_ms) = (self.completions + 1, at_ms);
        self.jobs[job].completions.push(Completion {
            member,
            at_ms,
            position: self.completions,
        });
    }
}
