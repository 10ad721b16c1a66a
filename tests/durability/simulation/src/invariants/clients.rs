// SPDX-License-Identifier: Apache-2.0
//! In the end no client id is connected twice.

use std::collections::BTreeMap;

use super::super::history::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut live: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, connection) in history.connections.iter().enumerate() {
        if history.is_live(at) {
            live.entry(&connection.client_id).or_default().push(at);
        }
    }
    live.retain(|_, all| all.len() > 1);
    let twice = live.into_iter();
    twice
        .map(|(client_id, all)| format!("{client_id} has connections {all:?}"))
        .collect()
}
