// SPDX-License-Identifier: Apache-2.0
//! In the end every client is connected, once, to the node of its choice, and waits for no answer.

use super::super::client::Client;
use super::super::record::Record;
use super::super::story::Finding;

pub(super) fn check(record: &Record, clients: &[Client]) -> Vec<Finding> {
    let found = clients.iter().enumerate().filter_map(|(number, client)| {
        let why = client.why_unsettled()?;
        Some(Finding::of_client(number, record.healed_ms, &why))
    });
    found.collect()
}
