// SPDX-License-Identifier: Apache-2.0
//! Counts the rare paths that the code marks with [`corqtt_port::simulation::reached`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

/// The paths that faults lead to. `tests/tidy/main.rs` holds this list and the next to the marks in the code.
pub(super) const RARE: [&str; 36] = [
    "a commit finds its entry replaced",
    "a commit that is in the log is applied late",
    "a commit waits again for its majority",
    "a failed node is refused a lease",
    "a follower lags too far",
    "a follower without room refuses",
    "a follower's write finds the disk full",
    "a group changes its members",
    "a log is purged",
    "a named replica finds a longer log",
    "a node gives up a replica that has failed",
    "a node is declared dead for its waiting clients",
    "a node starts with a stale or missing store",
    "a node takes its store back",
    "a node with a hung disk is declared dead",
    "a replica refuses a leader that is not named",
    "a replica stands for election",
    "a replica would need a second snapshot",
    "a replicated engine's commit fails",
    "a snapshot is installed",
    "a start fails on a full disk",
    "a store goes on with one copy",
    "a store has no room",
    "a torn end of a log is cut off",
    "an adopter has cut its sessions over",
    "an adopter names the owner's new replica",
    "an adopter proposes rows",
    "an adopter's followers make no progress",
    "an adoption begins",
    "an adoption is finalised",
    "an adoption is interrupted",
    "an empty node replaces a dead one",
    "an owner takes its store from an adopter that was never elected",
    "entries are replaced",
    "entries wait for a follower's engine",
    "one adopter delivers to another",
];

/// The paths that only damage leads to. A seed that reaches one without damage fails.
const DAMAGED: [&str; 9] = [
    "a damaged replica hands its store over",
    "a damaged store has no copy left",
    "a log is damaged",
    "a node sets its damaged store aside",
    "a primary is older than its copies",
    "a replica fails on an error",
    "a replica's engine is damaged",
    "a store does not fit its log",
    "no copy of a store is left",
];
/// What the simulation itself has done, and has seen.
pub(super) const DAMAGE: &str = "a file is damaged";
pub(super) const WAITS: &str = "sessions wait for a complete copy";

/// What a run must have done at least once in so many seeds, after its clusters were complete.
const COMMON: [(&str, &str, u64); 5] = [
    ("elections", "a replica stands for election", 1),
    ("adoptions", "an adoption begins", 4),
    ("snapshots", "a snapshot is installed", 2),
    (
        "deaths for waiting clients",
        "a node is declared dead for its waiting clients",
        50,
    ),
    (
        "deaths for a hung disk",
        "a node with a hung disk is declared dead",
        100,
    ),
];

const PREFIX: &str = "reached ";

thread_local! {
    static REACHED: RefCell<Reached> = RefCell::default();
}

#[derive(Default)]
struct Reached {
    counts: Paths,
    /// Each path with its node, since the last call of [`take_recent`].
    recent: Vec<(usize, &'static str)>,
}

pub(super) fn reach(node: usize, path: &'static str) {
    log::debug!("{PREFIX}{path}");
    REACHED.with_borrow_mut(|reached| {
        *reached.counts.0.entry(path.to_owned()).or_default() += 1;
        reached.recent.push((node, path));
    });
}

pub(super) fn has_reached(path: &str) -> bool {
    REACHED.with_borrow(|reached| reached.counts.count(path) > 0)
}

pub(super) fn take_recent() -> Vec<(usize, &'static str)> {
    REACHED.with_borrow_mut(|reached| std::mem::take(&mut reached.recent))
}

/// How often each path was reached, by one seed or by several.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Paths(BTreeMap<String, u64>);

impl Paths {
    /// What this process has reached since the last call.
    pub(super) fn take() -> Self {
        REACHED.take().counts
    }

    /// Parses the lines that the process of a seed has printed.
    pub(super) fn find(output: &str) -> Self {
        let parse = |line: &str| {
            let (count, path) = line.strip_prefix(PREFIX)?.trim_start().split_once(": ")?;
            Some((path.to_owned(), count.parse().ok()?))
        };
        Self(output.lines().filter_map(parse).collect())
    }

    fn count(&self, path: &str) -> u64 {
        self.0.get(path).copied().unwrap_or(0)
    }

    pub(super) fn violations(&self) -> impl Iterator<Item = String> {
        let is_unexplained = |path: &&str| self.count(path) > 0 && self.count(DAMAGE) == 0;
        let reached = DAMAGED.into_iter().filter(is_unexplained);
        reached.map(|path| format!("damage: {path}, although no disk was damaged"))
    }

    /// The counts, and then the paths that no seed has reached.
    pub(super) fn report(&self) -> String {
        let missed = RARE.into_iter().filter(|path| self.count(path) == 0);
        let missed: String = missed
            .map(|path| format!("no seed reached: {path}\n"))
            .collect();
        let common = COMMON.map(|(name, path, _)| format!("{} {name}", self.count(path)));
        format!("{self}{missed}{}", common.join(", "))
    }

    /// What was too rare in so many seeds, if anything.
    pub(super) fn gap(&self, seeds: u64) -> Option<String> {
        let mut common = COMMON.into_iter();
        let (name, ..) = common.find(|(_, path, one_in)| self.count(path) < seeds / one_in)?;
        Some(format!("{name} were rare"))
    }
}

impl AddAssign for Paths {
    fn add_assign(&mut self, other: Self) {
        for (path, count) in other.0 {
            *self.0.entry(path).or_default() += count;
        }
    }
}

impl fmt::Display for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(path, count)| writeln!(f, "{PREFIX}{count:7}: {path}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_with_few_adoptions_proves_nothing() {
        for _ in 0..8 {
            reach(0, "a replica stands for election");
            reach(1, "a snapshot is installed");
        }
        reach(2, "an adoption begins");
        let paths = Paths::find(&Paths::take().to_string());
        assert_eq!(paths.gap(4), None);
        assert_eq!(paths.gap(8).as_deref(), Some("adoptions were rare"));
        assert!(
            paths
                .report()
                .contains("no seed reached: a log is purged\n")
        );
    }
}
