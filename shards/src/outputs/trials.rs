// SPDX-License-Identifier: Apache-2.0
//! Lets a few messages into an output that has no room, while its receiver rejects the oldest.
//!
//! A rejected message becomes a dead letter only once the receiver accepts a later one. A queue that rejected messages have filled
//! would never get that later message, and would refuse all publishers for good.

use std::collections::VecDeque;
use std::sync::Mutex;

use corqtt_port::locks::lock;
use corqtt_topics::Publisher;

/// The trials may all be rejected too, so the oldest is renewed after a pause. That pause is a part of the time that the doubt has
/// lasted, which adds fewer than a thousand messages in a year.
const PAUSE_MIN_MS: u64 = 5000;
const PAUSE_PART: u64 = 64;

/// Written by the thread that delivers from the output, and by the shards. Each node admits trials of its own.
#[derive(Debug, Default)]
pub struct Trials(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    doubt: Option<Doubt>,
    /// The hash of each trial's source, oldest first.
    sources: VecDeque<u64>,
    /// Counts the trials that this node has made room for.
    renewed: u64,
    /// The same count of the node that delivers from the output, as last told.
    renewed_elsewhere: u64,
    is_in_doubt_elsewhere: bool,
}

#[derive(Clone, Copy, Debug)]
struct Doubt {
    since_ms: u64,
    renews_ms: u64,
}

impl Trials {
    /// So many messages go beyond the limit at once.
    pub const MAX: usize = 32;
    /// A client that floods the receiver with bad messages must not use them all.
    pub const PER_SOURCE: usize = 4;

    /// The receiver rejects the oldest message, and it is not known whether it accepts others. Repeated while that lasts.
    pub fn handle_doubt(&self, mono_ms: u64) {
        let mut state = lock(&self.0);
        if state.doubt.is_some_and(|doubt| mono_ms < doubt.renews_ms) {
            return;
        }
        let earlier = state.doubt.map(|doubt| doubt.since_ms);
        state.renew(earlier.is_some().into());
        let since_ms = earlier.unwrap_or(mono_ms);
        state.doubt = Some(Doubt {
            since_ms,
            renews_ms: mono_ms + PAUSE_MIN_MS.max((mono_ms - since_ms) / PAUSE_PART),
        });
    }

    /// Ends the doubt. So many messages have left the queue, and each makes room for a trial.
    pub fn handle_done(&self, messages: u64) {
        let mut state = lock(&self.0);
        state.renew(messages);
        state.doubt = None;
    }

    /// Whether a message of `source`, a client id or a topic, is to be taken although there is no room for it.
    pub(crate) fn wants(&self, source: &str) -> bool {
        lock(&self.0).wants(Publisher::hash(source))
    }

    /// As [`Self::wants`], and counts that message.
    pub(crate) fn take(&self, source: &str) -> bool {
        let (mut state, source) = (lock(&self.0), Publisher::hash(source));
        let is_wanted = state.wants(source);
        state.sources.extend(is_wanted.then_some(source));
        is_wanted
    }

    /// What the other nodes are told; `None` without a doubt.
    pub(super) fn renewed(&self) -> Option<u64> {
        let state = lock(&self.0);
        state.doubt.map(|_| state.renewed)
    }

    /// Takes another node's [`Self::renewed`].
    pub(super) fn set_remote(&self, renewed: Option<u64>) {
        let mut state = lock(&self.0);
        state.is_in_doubt_elsewhere = renewed.is_some();
        if let Some(renewed) = renewed {
            let before = std::mem::replace(&mut state.renewed_elsewhere, renewed);
            state.forget(renewed.wrapping_sub(before));
        }
    }
}

impl State {
    fn wants(&self, source: u64) -> bool {
        (self.doubt.is_some() || self.is_in_doubt_elsewhere)
            && self.sources.len() < Trials::MAX
            && self.sources.iter().filter(|each| **each == source).count() < Trials::PER_SOURCE
    }

    fn renew(&mut self, count: u64) {
        self.renewed += count;
        self.forget(count);
    }

    fn forget(&mut self, count: u64) {
        let count = count.min(self.sources.len() as u64);
        self.sources.drain(..count as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(trials: &Trials, source: &str) -> usize {
        std::iter::from_fn(|| trials.take(source).then_some(())).count()
    }

    #[test]
    fn trials_are_bounded_for_each_source_and_in_all() {
        let trials = Trials::default();
        assert_eq!(taken(&trials, "flood"), 0);
        trials.handle_doubt(0);
        assert_eq!(taken(&trials, "flood"), Trials::PER_SOURCE);
        let others: usize = (0..100).map(|id| taken(&trials, &id.to_string())).sum();
        assert_eq!(others, Trials::MAX - Trials::PER_SOURCE);
        trials.handle_done(1);
        assert_eq!(taken(&trials, "late"), 0);
        trials.handle_doubt(0);
        assert_eq!(taken(&trials, "late"), 1);
    }

    #[test]
    fn a_lasting_doubt_admits_ever_fewer_trials_on_each_node_but_never_none() {
        const DAY_SECS: u64 = 86_400;
        let (holder, other) = (Trials::default(), Trials::default());
        let mut by_day = [0; 2];
        for secs in 0..2 * DAY_SECS {
            holder.handle_doubt(1000 * secs);
            other.set_remote(holder.renewed());
            let count = taken(&holder, "flood");
            assert_eq!(taken(&other, "flood"), count);
            by_day[(secs / DAY_SECS) as usize] += count;
        }
        assert!((300..500).contains(&by_day[0]), "{by_day:?}");
        assert!((40..50).contains(&by_day[1]), "{by_day:?}");
    }
}
