// SPDX-License-Identifier: Apache-2.0
//! Lets a few messages into a full webhook while its receiver rejects events.
//!
//! A rejected event becomes a dead letter only once the receiver accepts another. A queue that rejected events have filled would
//! never get that other event, and would refuse all publishers for good.

use std::collections::VecDeque;
use std::sync::Mutex;

use corqtt_port::locks::lock;
use xxhash_rust::xxh3::xxh3_64;

/// So many events go beyond the limit at most.
pub(super) const TRIALS_MAX: usize = 32;
/// A client that floods the receiver with bad events must not use them all.
pub(super) const TRIALS_PER_CLIENT: usize = 4;

/// Written by the webhook's exporter and by the shards.
#[derive(Debug, Default)]
pub(crate) struct Trials(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    are_wanted: bool,
    /// The hash of the client id of each trial, oldest first.
    clients: VecDeque<u64>,
}

impl Trials {
    pub(crate) fn wants(&self, client_id: &str) -> bool {
        let (state, own) = (lock(&self.0), xxh3_64(client_id.as_bytes()));
        state.are_wanted
            && state.clients.len() < TRIALS_MAX
            && state.clients.iter().filter(|each| **each == own).count() < TRIALS_PER_CLIENT
    }

    /// A message of this client is taken although there is no room for it.
    pub(crate) fn add(&self, client_id: &str) {
        let own = xxh3_64(client_id.as_bytes());
        lock(&self.0).clients.push_back(own);
    }

    /// The receiver has rejected an event, and it is not known yet whether it accepts others.
    pub(super) fn handle_doubt(&self) {
        lock(&self.0).are_wanted = true;
    }

    /// So many events have left the queue, and each makes room for a trial.
    pub(super) fn handle_done(&self, events: usize) {
        let mut state = lock(&self.0);
        let ended = events.min(state.clients.len());
        state.clients.drain(..ended);
        state.are_wanted = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(trials: &Trials, client_id: &str) -> usize {
        let take = || trials.wants(client_id).then(|| trials.add(client_id));
        std::iter::from_fn(take).count()
    }

    #[test]
    fn trials_are_bounded_for_each_client_and_in_all() {
        let trials = Trials::default();
        assert_eq!(taken(&trials, "flood"), 0);
        trials.handle_doubt();
        assert_eq!(taken(&trials, "flood"), TRIALS_PER_CLIENT);
        let others: usize = (0..100).map(|id| taken(&trials, &id.to_string())).sum();
        assert_eq!(others, TRIALS_MAX - TRIALS_PER_CLIENT);
        trials.handle_done(1);
        assert_eq!(taken(&trials, "late"), 0);
        trials.handle_doubt();
        assert_eq!(taken(&trials, "late"), 1);
    }
}
