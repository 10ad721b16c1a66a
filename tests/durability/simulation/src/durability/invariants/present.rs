// SPDX-License-Identifier: Apache-2.0
//! A persistent client that comes back finds its session, unless a node that may have held it was down for holder-timeout.

use super::super::record::Record;
use super::super::story::Finding;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let wrong = record.fresh.iter().filter(|fresh| !fresh.is_allowed);
    let found = wrong.map(|fresh| {
        let what = format!("got Session Present 0 on c{}", fresh.connection);
        Finding::of_client(fresh.client, fresh.since_ms, &what)
    });
    found.collect()
}
