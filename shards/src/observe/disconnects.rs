// SPDX-License-Identifier: Apache-2.0
//! A shard's recent disconnects, for operators.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_port::inspect::{Disconnect, Search};

use crate::net::listener::Peer;
use crate::net::reason::Why;
use crate::observe::problems::shortened;

/// Disconnects that a shard remembers.
const DISCONNECTS_MAX: usize = 1024;

/// A disconnect as it is recorded. It is formatted only when an operator asks, so a storm of refusals stays cheap.
#[derive(Debug)]
struct Record {
    id: Box<str>,
    username: Box<str>,
    peer: Peer,
    why: Why,
    at_ms: u64,
}

impl Record {
    fn describe(&self) -> Arc<Disconnect> {
        Arc::new(Disconnect {
            id: self.id.clone(),
            username: self.username.clone(),
            remote: self.peer.to_string(),
            reason: self.why.to_string(),
            at_ms: self.at_ms,
        })
    }
}

/// The newest disconnects and refusals of connections that have a client id.
#[derive(Debug, Default)]
pub(crate) struct Disconnects(VecDeque<Record>);

impl Disconnects {
    pub(crate) fn record(
        &mut self,
        (id, username): (Box<str>, Box<str>),
        peer: Peer,
        why: &Why,
        at_ms: u64,
    ) {
        self.0.truncate(DISCONNECTS_MAX - 1);
        self.0.push_front(Record {
            id,
            username,
            peer,
            why: why.clone(),
            at_ms,
        });
    }

    /// The disconnects of one client, newest first.
    pub(crate) fn of(&self, client_id: &str) -> impl Iterator<Item = Arc<Disconnect>> {
        let id = shortened(client_id);
        self.0
            .iter()
            .filter(move |record| *record.id == *id)
            .map(Record::describe)
    }

    /// The newest records that match `search`, newest first.
    pub(crate) fn find(&self, search: &Search, count_max: usize) -> Vec<Arc<Disconnect>> {
        let mut scratch = String::new();
        let is_match = |record: &&Record| {
            search.finds(&record.id, &mut scratch) || search.finds(&record.username, &mut scratch)
        };
        self.0
            .iter()
            .filter(is_match)
            .take(count_max)
            .map(Record::describe)
            .collect()
    }
}
