// SPDX-License-Identifier: Apache-2.0
//! What a run has exercised. Without faults or acknowledged messages every invariant holds, and the run proves nothing.

use std::fmt;
use std::ops::AddAssign;

const FAULTS: &str = " faults fired";
const ACKNOWLEDGED: &str = " acknowledged before healing";
const ACKNOWLEDGED_PER_SEED_MIN: u64 = 20;

/// The counts of one seed, or the sum of several. A single seed may draw no fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    pub(super) faults: usize,
    /// Publishes that got a successful PUBACK or PUBREC while faults could fire.
    pub(super) acknowledged: usize,
}

impl Coverage {
    /// Parses the counts from the output of a seed's process. A missing count is 0.
    pub(super) fn find(output: &str) -> Self {
        let number_before = |words| {
            let (before, _) = output.split_once(words)?;
            before.rsplit(' ').next()?.parse().ok()
        };
        Self {
            faults: number_before(FAULTS).unwrap_or(0),
            acknowledged: number_before(ACKNOWLEDGED).unwrap_or(0),
        }
    }

    /// Whether so many seeds with copies have acknowledged too little to find a loss.
    pub(super) const fn is_thin(self, seeds: u64) -> bool {
        (self.acknowledged as u64) < seeds * ACKNOWLEDGED_PER_SEED_MIN
    }

    /// Why the run proves nothing, if so.
    pub(super) const fn gap(self, expects_faults: bool) -> Option<&'static str> {
        if self.acknowledged == 0 {
            Some("nothing was acknowledged")
        } else if expects_faults && self.faults == 0 {
            Some("no fault fired")
        } else {
            None
        }
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.faults += other.faults;
        self.acknowledged += other.acknowledged;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (faults, acknowledged) = (self.faults, self.acknowledged);
        write!(f, "{faults}{FAULTS}, {acknowledged}{ACKNOWLEDGED}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_needs_a_fault_and_an_acknowledgement() {
        let gap = |faults, acknowledged, expects_faults| {
            let coverage = Coverage {
                faults,
                acknowledged,
            };
            Coverage::find(&format!("seed 7: after 90 ms, {coverage}, at rest")).gap(expects_faults)
        };
        assert_eq!(gap(1, 12, true), None);
        assert_eq!(gap(0, 12, true), Some("no fault fired"));
        assert_eq!(gap(0, 12, false), None);
        assert_eq!(gap(3, 0, true), Some("nothing was acknowledged"));
    }
}
