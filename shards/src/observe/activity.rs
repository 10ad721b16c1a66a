// SPDX-License-Identifier: Apache-2.0
//! What a shard records about connections for operators only: each session's last one, and the recent disconnects.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_port::inspect::{Disconnect, Search};

use crate::net::listener::Peer;
use crate::net::reason::Why;

/// Disconnects that a shard remembers.
const DISCONNECTS_MAX: usize = 1024;
/// A longer client id or user name is cut in the record of its disconnect.
const NAME_BYTES_MAX: usize = 256;

/// The bytes that one connection has received and sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

/// A session's current or last connection.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) connected_at_ms: u64,
    pub(crate) keep_alive_secs: u16,
    pub(crate) is_clean: bool,
    /// `None` while all its fields are empty, as for an idle client's first connection.
    pub(crate) past: Option<Box<Past>>,
}

/// What a session remembers beyond its current connection.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// The peer of the last connection that has ended. `traffic` is that connection's too.
    pub(crate) peer: Option<Peer>,
    pub(crate) traffic: Traffic,
    /// Messages that the session dropped on a delivery, such as for a full queue, over all its connections.
    pub(crate) dropped: u64,
}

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

    pub(crate) fn last_of(&self, client_id: &str) -> Option<Arc<Disconnect>> {
        self.0
            .iter()
            .find(|record| *record.id == *client_id)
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

/// A client id or user name, cut to the length that [`Disconnects`] keeps.
pub(crate) fn shortened(name: &str) -> Box<str> {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].into()
}
