// SPDX-License-Identifier: Apache-2.0
//! The invariants of the default scenario, one per file.

mod clients;
mod delivered;
mod once;
mod order;
mod presence;
mod retained;
mod wills;

use super::history::History;

/// Returns a description of each violation.
type Invariant = fn(&History) -> Vec<String>;

const ALL: [(&str, Invariant); 7] = [
    ("clients", clients::check),
    ("delivered", delivered::check),
    ("once", once::check),
    ("order", order::check),
    ("presence", presence::check),
    ("retained", retained::check),
    ("wills", wills::check),
];

/// All violations, each prefixed with its invariant's name.
pub(super) fn broken(history: &History) -> Vec<String> {
    let each = ALL.iter().flat_map(|(name, check)| {
        let found = check(history).into_iter();
        found.map(move |what| format!("{name}: {what}"))
    });
    each.collect()
}
