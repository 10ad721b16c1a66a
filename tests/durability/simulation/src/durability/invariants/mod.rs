// SPDX-License-Identifier: Apache-2.0
//! The invariants of the `--keeping` scenario, one per file. They are checked after the healing.

mod connected;
mod durable;
mod fenced;
mod once;
mod order;
mod presence;
mod present;
mod wills;

use super::client::Client;
use super::record::Record;

/// The most violations of one invariant that are described; the others are only counted.
const DESCRIBED_MAX: usize = 2;

/// Whether all clients are connected and no message or will is still missing.
pub(super) fn is_complete(record: &Record, clients: &[Client]) -> bool {
    connected::check(record, clients).is_empty()
        && durable::check(record).is_empty()
        && wills::lost(record).is_empty()
}

/// The violations, each prefixed with its invariant's name.
pub(super) fn broken(record: &Record, clients: &[Client]) -> Vec<String> {
    let all = [
        ("connected", connected::check(record, clients)),
        ("present", present::check(record)),
        ("kept", durable::check(record)),
        ("once", once::check(record)),
        ("order", order::check(record)),
        ("fenced", fenced::check(record)),
        ("presence", presence::check(record)),
        ("wills-kept", wills::lost(record)),
        ("wills-once", wills::too_many(record)),
    ];
    let mut lines = Vec::new();
    for (name, found) in all {
        for (position, finding) in (1..=DESCRIBED_MAX).zip(&found) {
            let (count, story) = (found.len(), finding.describe(record));
            lines.push(format!("{name}: ({position} of {count}) {story}"));
        }
    }
    lines
}
