// SPDX-License-Identifier: Apache-2.0
//! Decides when to log why this node cannot reach its cluster: once for each cause.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::gossip::NotJoined;

/// A missing leader is logged only after this long. An election, or a founder's wait for its seeds, takes less.
const UNLED_MAX: Duration = Duration::from_secs(10);

/// The not-ready reason of a node that belongs to no cluster and sees no node that does.
pub(super) const NO_CLUSTER: &str = "no cluster found; start exactly one node with --raft-bootstrap, or check --members, ports and secret";
/// The not-ready reason when there is a cluster but no leader.
pub(super) const NO_MAJORITY: &str = "most voters have to be up and to reach each other";

/// The addresses that gossip failed to join in its last round, each with the cause.
#[derive(Debug, Default)]
pub(super) struct Unjoined(BTreeMap<String, String>);

impl Unjoined {
    /// Records this round's failures, and returns those that are new or have a new cause.
    pub(super) fn news(&mut self, not_joined: Vec<NotJoined>) -> Vec<NotJoined> {
        let told = std::mem::replace(&mut self.0, not_joined.into_iter().collect());
        let is_news = |(place, cause): &(&String, &String)| told.get(*place) != Some(*cause);
        let news = self.0.iter().filter(is_news);
        news.map(|(place, cause)| (place.clone(), cause.clone()))
            .collect()
    }
}

/// Since when this node has known no leader, and the reason that was last logged.
#[derive(Debug)]
pub(super) struct Unled {
    since: Instant,
    told: Option<&'static str>,
}

impl Unled {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            since: now,
            told: None,
        }
    }

    /// Returns the not-ready reason if it should be logged now. Pass `None` while there is a leader.
    pub(super) fn news(
        &mut self,
        obstacle: Option<&'static str>,
        now: Instant,
    ) -> Option<&'static str> {
        if obstacle.is_none() {
            *self = Self::new(now);
        }
        let is_news = obstacle != self.told && now.duration_since(self.since) >= UNLED_MAX;
        if is_news {
            self.told = obstacle;
        }
        obstacle.filter(|_| is_news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_told_once_for_each_address() {
        let of = |causes: &[(&str, &str)]| -> Vec<NotJoined> {
            let causes = causes.iter();
            causes
                .map(|(place, cause)| ((*place).to_owned(), (*cause).to_owned()))
                .collect()
        };
        let mut unjoined = Unjoined::default();
        let both = of(&[("a:1", "refused"), ("b:1", "refused")]);
        assert_eq!(unjoined.news(both.clone()), both);
        assert_eq!(unjoined.news(both), []);
        let other = of(&[("a:1", "refused"), ("b:1", "another secret")]);
        assert_eq!(unjoined.news(other), of(&[("b:1", "another secret")]));
        // an address that was joined in between is logged again when it fails
        assert_eq!(unjoined.news(of(&[("b:1", "another secret")])), []);
        let again = of(&[("a:1", "refused"), ("b:1", "another secret")]);
        assert_eq!(unjoined.news(again), of(&[("a:1", "refused")]));
    }

    #[test]
    fn a_node_that_nobody_leads_tells_each_obstacle_once_and_not_at_once() {
        let began = Instant::now();
        let mut unled = Unled::new(began);
        let mut news = |obstacle, secs| unled.news(obstacle, began + Duration::from_secs(secs));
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
