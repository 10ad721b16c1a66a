// SPDX-License-Identifier: Apache-2.0
//! A node without a lease sends nothing to a persistent session, whose client may have started a new one elsewhere.

use super::super::record::{Component, Record};
use super::super::roles::ROLES;
use super::super::story::Finding;

/// The simulation may see a lease end or begin this much earlier or later than the node's shards do.
const EDGE_MS: u64 = 50;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let found = record.expected().filter_map(|(message, to)| {
        // A message that was published and read within one outage was also sent in it. A closing connection is exempt,
        // because it gets the output that was waiting.
        let is_written = message.deliveries(&to).any(|arrival| {
            let connection = &record.connections[arrival.connection];
            let goes_on = connection
                .ended_ms
                .is_none_or(|at_ms| at_ms > arrival.at_ms + EDGE_MS);
            let mut outages = record.outages.iter();
            goes_on
                && !ROLES[arrival.client].is_clean
                && outages.any(|(component, during)| {
                    *component == Component::Node(connection.node)
                        && during.start + EDGE_MS < message.sent_ms()
                        && arrival.at_ms + EDGE_MS < during.end
                })
        });
        is_written.then(|| Finding::of_message(message, "was written without a lease to", &to))
    });
    found.collect()
}
