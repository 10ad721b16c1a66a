// SPDX-License-Identifier: Apache-2.0
//! The requests between the replicas of a store. The order of variants and fields is part of the wire format.
//!
//! ```text
//!  request   postcard of the receiver's id | postcard of the sender's id and a Request | rows
//!  answer    postcard of a Response
//! ```
//!
//! Rows follow the request as they are, so that neither end copies them.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::{Entry, EntryPayload, Vote};
use serde::{Deserialize, Serialize};

use super::log::{Id, Meta};
use crate::machine::ReplicaId;
use crate::raft::Types;
use crate::raft::network::written;

/// No replica has this id. A request to it asks a node for the status of the stores that it leads.
pub(super) const NODE: ReplicaId = 0;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for the end of the receiver's log.
    Probe,
    Vote(VoteRequest<ReplicaId>),
    Append {
        request: AppendEntriesRequest<Types>,
        /// The size of the rows of each entry that has any.
        sizes: Vec<usize>,
        /// The leader's last purged index. Every replica has the entries up to it.
        purged: u64,
        /// No majority has room, so the receiver is to use its reserve.
        is_needed: bool,
    },
    /// A page of the snapshot at this index.
    Page(u64),
    /// All pages of this snapshot have been sent.
    Install(Vote<ReplicaId>, Meta),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Response {
    /// The disk of the replica's node is nearly full.
    pub(super) is_full: bool,
    /// `None`: the request is refused for now.
    pub(super) answer: Option<Answer>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The last entry, and the checksum of its rows unless it is purged.
    Last(Option<Id>, Option<u64>),
    Vote(VoteResponse<ReplicaId>),
    Append(AppendEntriesResponse<ReplicaId>),
    Written,
    Installed(Vote<ReplicaId>),
}

impl Request {
    pub(super) fn encode(&self, from: ReplicaId, to: ReplicaId, rows: Vec<Bytes>) -> Vec<Bytes> {
        std::iter::once(written(&(to, from, self)).into())
            .chain(rows)
            .collect()
    }

    /// The sender, the request and its rows.
    pub(super) fn decode(bytes: &Bytes) -> Option<(ReplicaId, Self, Bytes)> {
        let ((_, from, request), rows) =
            postcard::take_from_bytes::<(ReplicaId, ReplicaId, Self)>(bytes).ok()?;
        Some((from, request, bytes.slice_ref(rows)))
    }
}

pub(super) fn receiver(request: &[u8]) -> Option<ReplicaId> {
    postcard::from_bytes(request).ok()
}

/// The rows of those entries that have any.
pub(super) fn rows_of(entries: &mut [Entry<Types>]) -> impl Iterator<Item = &mut Bytes> {
    entries
        .iter_mut()
        .filter_map(|entry| match &mut entry.payload {
            EntryPayload::Normal(proposal) => Some(&mut proposal.0),
            _ => None,
        })
}
