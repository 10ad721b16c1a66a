// SPDX-License-Identifier: Apache-2.0
//! What must hold for persistent sessions once all is healed, a file each.

mod connected;
mod fenced;
mod kept;
mod once;
mod order;
mod presence;
mod present;
mod wills;

use super::client::Client;
use super::record::Record;

/// So many findings of one invariant are told; the others are counted.
const TOLD_MAX: usize = 2;

/// Nothing is missing that may still come.
pub(super) fn is_complete(record: &Record, clients: &[Client]) -> bool {
    connected::check(record, clients).is_empty()
        && kept::check(record).is_empty()
        && wills::lost(record).is_empty()
}

/// What broke any of them, with its name.
pub(super) fn broken(record: &Record, clients: &[Client]) -> Vec<String> {
    let all = [
        ("connected", connected::check(record, clients)),
        ("present", present::check(record)),
        ("kept", kept::check(record)),
        ("once", once::check(record)),
        ("order", order::check(record)),
        ("fenced", fenced::check(record)),
        ("presence", presence::check(record)),
        ("wills-kept", wills::lost(record)),
        ("wills-once", wills::too_many(record)),
    ];
    let mut lines = Vec::new();
    for (name, found) in all {
        for (place, finding) in (1..=TOLD_MAX).zip(&found) {
            let (count, story) = (found.len(), finding.tell(record));
            lines.push(format!("{name}: ({place} of {count}) {story}"));
        }
    }
    lines
}
