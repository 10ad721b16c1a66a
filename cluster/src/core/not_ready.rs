// SPDX-License-Identifier: Apache-2.0
//! Decides when to log why this node cannot reach its cluster: once, and again when the cause changes or returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::gossip::{NotJoined, OTHER_SECRET};

/// A missing leader is logged only after this long. An election, or a founder's wait for its seeds, usually takes less.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

/// The not-ready reason of a node that belongs to no cluster and sees no live node that does.
pub(super) const NO_CLUSTER: &str = "no cluster found; start exactly one node with --raft-bootstrap, or check --members, ports and secret";
/// The same for a node that founds a cluster, or sees one that does.
pub(super) const FOUNDING: &str = "no cluster found yet; a new one forms once most of its members are up, so if this lasts, check members, ports and secret";
/// The same for a node with `replace-dead`, whose fleet has a founder already.
pub(super) const AWAITS_PEERS: &str = "no cluster found yet; start the other nodes, and if this lasts, check members, ports and secret";
/// The not-ready reason of a node that a seed or member refuses.
pub(super) const WRONG_SECRET: &str =
    "other nodes have another cluster secret; give all nodes the same cluster.secret-file";
/// The not-ready reasons of a new node and of a member whose packets to all other nodes vanish.
pub(super) const NO_SEED_ANSWERS: &str = "no cluster found, and no seed answers; start the other nodes, open the gossip port (cluster.bind-port) for TCP and UDP, and check cluster.members";
pub(super) const NO_PEER_ANSWERS: &str = "most voters have to be up and to reach each other, but none answers; start their machines, and open the gossip port (cluster.bind-port) for TCP and UDP";
/// The not-ready reason of a node whose peers run, but have no link.
pub(super) const NO_LINKS: &str = "other nodes run, but its links to them do not come up; open the UDP peer-port between all nodes, and check cluster.advertise-addr";
pub(super) const HUNG_DISK: &str =
    "its disk hangs or is full, or a shard is stuck; its log says which";
/// The not-ready reason when most voters are linked, but have no leader.
pub(super) const ELECTING: &str =
    "the voters are electing a leader; if this lasts, read their logs";
/// The same when too few are.
pub(super) const NO_MAJORITY: &str = "most voters have to be up and to reach each other; start them, or if they or their disks are gone for good, use corqtt cluster recover on a node that has its data";

/// The addresses that gossip failed to join in its last attempt, and the seeds that it has ever reached.
#[derive(Debug, Default)]
pub(super) struct JoinFailures {
    /// Each with the cause, and since when the address fails.
    failing: BTreeMap<String, (String, Instant)>,
    reached: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct JoinFailure {
    pub(super) target: String,
    pub(super) cause: String,
    pub(super) was_reached: bool,
}

impl JoinFailure {
    /// Whether the packets vanish, as they do in most firewalls.
    pub(super) fn is_silent(&self) -> bool {
        self.cause.contains("timed out")
    }
}

impl JoinFailures {
    /// Records this attempt's failures, and returns those that are new or have a new cause.
    pub(super) fn record_attempt(
        &mut self,
        not_joined: Vec<NotJoined>,
        now: Instant,
    ) -> Vec<NotJoined> {
        let (logged, mut news) = (std::mem::take(&mut self.failing), Vec::new());
        for (target, cause) in not_joined {
            let before = logged.get(&target);
            if before.is_none_or(|(old, _)| *old != cause) {
                news.push((target.clone(), cause.clone()));
            }
            let since = before.map_or(now, |(_, since)| *since);
            self.failing.insert(target, (cause, since));
        }
        news
    }

    /// Records those of the `seeds` at which the last attempt has not failed.
    pub(super) fn set_reached(&mut self, seeds: &[String]) {
        let reached = seeds
            .iter()
            .filter(|seed| !self.failing.contains_key(*seed));
        self.reached.extend(reached.cloned());
    }

    /// Whether the last attempt has reached this seed.
    pub(super) fn is_answering(&self, seed: &str) -> bool {
        self.reached.contains(seed) && !self.failing.contains_key(seed)
    }

    /// The failures that have outlasted a start of all nodes, and are no matter of secrets.
    pub(super) fn lasting(&self, now: Instant) -> Vec<JoinFailure> {
        let lasting = self.failing.iter().filter(|(_, (cause, since))| {
            now.duration_since(*since) >= LEADERLESS_MAX && !cause.ends_with(OTHER_SECRET)
        });
        let failure = |(target, (cause, _)): (&String, &(String, Instant))| JoinFailure {
            target: target.clone(),
            cause: cause.clone(),
            was_reached: self.reached.contains(target),
        };
        lasting.map(failure).collect()
    }

    /// The addresses at which a node has another secret.
    pub(super) fn with_other_secret(&self) -> impl Iterator<Item = &str> {
        let found = self.failing.iter();
        let found = found.filter(|(_, (cause, _))| cause.ends_with(OTHER_SECRET));
        found.map(|(target, _)| target.as_str())
    }
}

/// Since when this node has known no leader, and the reason that was last logged.
#[derive(Debug)]
pub(super) struct Leaderless {
    since: Instant,
    logged: Option<&'static str>,
}

impl Leaderless {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            since: now,
            logged: None,
        }
    }

    /// Returns the not-ready reason if it should be logged now. Pass `None` while there is a leader.
    pub(super) fn poll_reason_to_log(
        &mut self,
        reason: Option<&'static str>,
        now: Instant,
    ) -> Option<&'static str> {
        if reason.is_none() {
            *self = Self::new(now);
        }
        let is_news = reason != self.logged && now.duration_since(self.since) >= LEADERLESS_MAX;
        if is_news {
            self.logged = reason;
        }
        reason.filter(|_| is_news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_logged_once_for_each_address() {
        let failed = |causes: &[(&str, &str)]| -> Vec<NotJoined> {
            let causes = causes.iter();
            causes
                .map(|(target, cause)| ((*target).to_owned(), (*cause).to_owned()))
                .collect()
        };
        let mut failures = JoinFailures::default();
        let mut news = |not_joined| failures.record_attempt(not_joined, Instant::now());
        let both = failed(&[("a:1", "refused"), ("b:1", "refused")]);
        assert_eq!(news(both.clone()), both);
        assert_eq!(news(both), []);
        let other = failed(&[("a:1", "refused"), ("b:1", "another secret")]);
        assert_eq!(news(other), failed(&[("b:1", "another secret")]));
        // an address that was joined in between is logged again when it fails
        assert_eq!(news(failed(&[("b:1", "another secret")])), []);
        let again = failed(&[("a:1", "refused"), ("b:1", "another secret")]);
        assert_eq!(news(again), failed(&[("a:1", "refused")]));
    }

    #[test]
    fn a_node_without_a_leader_logs_each_reason_once_and_after_a_delay() {
        let began = Instant::now();
        let mut leaderless = Leaderless::new(began);
        let mut news =
            |reason, secs| leaderless.poll_reason_to_log(reason, began + Duration::from_secs(secs));
        assert_eq!(news(Some(NO_CLUSTER), 9), None);
        assert_eq!(news(Some(NO_CLUSTER), 10), Some(NO_CLUSTER));
        assert_eq!(news(Some(NO_CLUSTER), 11), None);
        assert_eq!(news(Some(NO_MAJORITY), 12), Some(NO_MAJORITY));
        // a leader is elected, which restarts the delay
        assert_eq!(news(None, 20), None);
        assert_eq!(news(Some(NO_MAJORITY), 29), None);
        assert_eq!(news(Some(NO_MAJORITY), 30), Some(NO_MAJORITY));
    }
}
