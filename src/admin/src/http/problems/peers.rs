// SPDX-License-Identifier: Apache-2.0
//! The problems between this node and its peers: ports, clocks and releases.

use std::collections::BTreeMap;
use std::time::Duration;

use corqtt_cluster::{NetworkFault, Proposer};

use super::report::{Part, Report};
use crate::http::peer_facts::PeerFact;
use crate::http::sources::Sources;

/// Clocks that NTP keeps differ by far less.
const CLOCK_OFFSET_MAX_MS: u64 = 2000;
/// A rolling upgrade reaches the next node sooner.
const UPGRADE_STEP_MAX: Duration = Duration::from_secs(15 * 60);
const CLOCK_STEP: &str = "synchronise the clocks with NTP, since they decide which retained message is the newer one, and when tokens and bans end";

pub(super) struct Peers {
    faults: Vec<NetworkFault>,
    facts: BTreeMap<String, PeerFact>,
    releases_age: Duration,
}

impl Peers {
    pub(super) fn of(sources: &Sources) -> Self {
        let (facts, releases_age) = sources.api.peer_facts.current();
        let faults = sources.cluster.as_ref().map(Proposer::network_faults);
        Self {
            faults: faults.unwrap_or_default(),
            facts,
            releases_age,
        }
    }

    /// The node whose clock is outnumbered, or tied, reports it.
    fn report_clocks(&self, to: &mut Report<'_>) {
        let is_off = |peer: &PeerFact| peer.ahead_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS;
        let mut off = Vec::from_iter(self.facts.iter().filter(|(_, peer)| is_off(peer)));
        let agreeing = 1 + self.facts.len() - off.len();
        if off.len() < agreeing {
            return;
        }
        off.sort_by_key(|(_, peer)| peer.ahead_ms);
        let median_ms = off[off.len() / 2].1.ahead_ms;
        off.retain(|(_, peer)| peer.ahead_ms.abs_diff(median_ms) <= CLOCK_OFFSET_MAX_MS);
        off.sort_by_key(|(name, _)| *name);
        let names = Vec::from_iter(off.iter().map(|(name, _)| name.as_str())).join(", ");
        let offset = offset(median_ms.saturating_neg());
        to.about("", "nodes");
        to.warning(
            true,
            &format!("its clock is {offset} that of {names}; {CLOCK_STEP}"),
        );
    }

    fn report_releases(&self, to: &mut Report<'_>) {
        let own = env!("CARGO_PKG_VERSION");
        let others = self.facts.iter().filter(|(_, peer)| peer.release != own);
        let others = others.map(|(name, peer)| format!("{name} runs {}", peer.release));
        let others = Vec::from_iter(others).join(", ");
        if !others.is_empty() {
            to.about("", "nodes");
            to.warning_or_note(
                self.releases_age >= UPGRADE_STEP_MAX,
                &format!("it runs version {own}, but {others}; finish the upgrade, since new features and the comparison of settings wait for all nodes"),
            );
        }
    }
}

impl Part for Peers {
    fn report(&self, to: &mut Report<'_>) {
        for fault in &self.faults {
            let text = format!("{}; {}", fault.symptom, fault.step);
            to.about(&fault.subject, "nodes");
            to.error(fault.is_harmful, &text);
            to.note(!fault.is_harmful, &text);
        }
        self.report_clocks(to);
        self.report_releases(to);
    }
}

/// For example "10m ahead of".
fn offset(ahead_ms: i64) -> String {
    let secs = ahead_ms.unsigned_abs().saturating_add(500) / 1000;
    let time = humantime::format_duration(Duration::from_secs(secs));
    format!(
        "{time} {}",
        if ahead_ms > 0 { "ahead of" } else { "behind" }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::losses::Losses;

    /// Each peer with its release and offset. The result has each text up to its next step.
    fn reported(peers: &[(&str, i64)], releases_age: Duration) -> Vec<(String, bool)> {
        let fact = |(release, ahead_ms): &(&str, i64)| PeerFact {
            release: (*release).to_owned(),
            ahead_ms: *ahead_ms,
        };
        let names = ["a", "b"].map(str::to_owned).into_iter();
        let peers = Peers {
            faults: Vec::new(),
            facts: names.zip(peers.iter().map(fact)).collect(),
            releases_age,
        };
        let found = Report::of(&[&peers], &Losses::default());
        let start = |text: &str| text.split(';').next().unwrap_or_default().to_owned();
        Vec::from_iter((found.iter()).map(|found| (start(&found.text), found.is_note())))
    }

    const OWN: &str = env!("CARGO_PKG_VERSION");

    #[test]
    fn only_the_outnumbered_clock_is_reported() {
        let clocks = |a, b| reported(&[(OWN, a), (OWN, b)], Duration::ZERO);
        let own = "its clock is 10m ahead of that of a, b".to_owned();
        assert_eq!(clocks(-599_990, -599_980), [(own, false)]);
        assert_eq!(clocks(0, 600_000), []);
        assert_eq!(clocks(1500, -1500), []);
        assert_eq!(reported(&[], Duration::ZERO), []);
    }

    #[test]
    fn an_older_release_is_a_note_at_first() {
        for (age, is_note) in [(Duration::ZERO, true), (UPGRADE_STEP_MAX, false)] {
            let expected = [(format!("it runs version {OWN}, but b runs 0.7.0"), is_note)];
            assert_eq!(reported(&[(OWN, 0), ("0.7.0", 0)], age), expected);
        }
    }
}
