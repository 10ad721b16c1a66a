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
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::machine::ReplicaId;
use crate::raft::wire::{AppendRequest, AppendResponse, VoteRequest, VoteResponse, written};
use crate::raft::{Id, LogEntry, Meta, Vote};

/// No replica has this id. A request to it asks a node for the status of the stores that it leads.
pub(super) const NODE: ReplicaId = 0;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for the end of the receiver's log.
    Probe,
    Vote(VoteRequest),
    Append {
        request: AppendRequest,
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
    Install(Vote, Meta),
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
    Vote(VoteResponse),
    Append(AppendResponse),
    Written,
    Installed(Vote),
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
pub(super) fn rows_of(entries: &mut [LogEntry]) -> impl Iterator<Item = &mut Bytes> {
    entries
        .iter_mut()
        .filter_map(|entry| match &mut entry.payload {
            EntryPayload::Normal(proposal) => Some(&mut proposal.0),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::network::{InvalidQuestion, read};
    use crate::raft::wire::tests::{APPEND_REQUEST, META, VOTE_REQUEST, VOTE_RESPONSE, meta, vote};

    #[test]
    fn requests_keep_the_bytes_of_the_previous_release() -> Result<(), InvalidQuestion> {
        let append = Request::Append {
            request: read(APPEND_REQUEST)?,
            sizes: vec![4],
            purged: 2,
            is_needed: true,
        };
        let requests: [(Request, &[&[u8]]); 5] = [
            (Request::Probe, &[b"\x00"]),
            (Request::Vote(read(VOTE_REQUEST)?), &[b"\x01", VOTE_REQUEST]),
            (append, &[b"\x02", APPEND_REQUEST, b"\x01\x04\x02\x01"]),
            (Request::Page(9), &[b"\x03\x09"]),
            (
                Request::Install(vote(), meta()),
                &[b"\x04\x04\x07\x01", META, b"\x00"],
            ),
        ];
        for (request, parts) in requests {
            let bytes = Bytes::from([&b"\x08\x07"[..], &parts.concat(), b"rows"].concat());
            assert_eq!(request.encode(7, 8, vec!["rows".into()]).concat(), bytes);
            let (from, decoded, rows) =
                Request::decode(&bytes).ok_or(InvalidQuestion::Malformed)?;
            assert_eq!(decoded.encode(from, 8, vec![rows]).concat(), bytes);
        }
        Ok(())
    }

    #[test]
    fn answers_keep_the_bytes_of_the_previous_release() -> Result<(), InvalidQuestion> {
        let answers: [(Answer, &[&[u8]]); 5] = [
            (
                Answer::Last(meta().last_log_id, Some(5)),
                &[b"\x00\x01\x03\x07\x09\x01\x05"],
            ),
            (
                Answer::Vote(read(VOTE_RESPONSE)?),
                &[b"\x01", VOTE_RESPONSE],
            ),
            (Answer::Append(AppendResponse::Conflict), &[b"\x02\x02"]),
            (Answer::Written, &[b"\x03"]),
            (Answer::Installed(vote()), &[b"\x04\x04\x07\x01"]),
        ];
        for (answer, parts) in answers {
            let bytes = [&b"\x00\x01"[..], &parts.concat()].concat();
            let (is_full, answer) = (false, Some(answer));
            assert_eq!(written(&Response { is_full, answer }), bytes);
            assert_eq!(written(&read::<Response>(&bytes)?), bytes);
        }
        Ok(())
    }
}
