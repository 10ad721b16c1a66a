// SPDX-License-Identifier: Apache-2.0
//! Raft's requests and answers as nodes exchange them, in the main Raft and in the stores' groups.
//!
//! The order of variants and fields is part of the wire format, which openraft's own messages do not keep between its releases.

use bytes::Bytes;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{self, AppendEntriesRequest, AppendError, AppendResult};
use serde::{Deserialize, Serialize};

use super::{Id, LogEntry, Meta, StoredMembers, Types, Vote};

/// The bytes of a value, as nodes exchange it and as Raft's files have it.
pub(crate) fn written(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("raft's values are plain")
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    vote: Vote,
    last: Option<Id>,
}

impl From<raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: raft::VoteRequest<Types>) -> Self {
        Self {
            vote: request.vote,
            last: request.last_log_id,
        }
    }
}

impl From<VoteRequest> for raft::VoteRequest<Types> {
    fn from(request: VoteRequest) -> Self {
        Self::new(request.vote, request.last)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    is_granted: bool,
    last: Option<Id>,
}

impl From<raft::VoteResponse<Types>> for VoteResponse {
    fn from(response: raft::VoteResponse<Types>) -> Self {
        Self {
            vote: response.vote,
            is_granted: response.vote_granted,
            last: response.last_log_id,
        }
    }
}

impl From<VoteResponse> for raft::VoteResponse<Types> {
    fn from(response: VoteResponse) -> Self {
        Self::new(response.vote, response.last, response.is_granted)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(super) vote: Vote,
    pub(super) previous: Option<Id>,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) committed: Option<Id>,
}

impl From<AppendEntriesRequest<Types>> for AppendRequest {
    fn from(request: AppendEntriesRequest<Types>) -> Self {
        Self {
            vote: request.vote,
            previous: request.prev_log_id,
            entries: request.entries,
            committed: request.leader_commit,
        }
    }
}

impl From<AppendRequest> for AppendEntriesRequest<Types> {
    fn from(request: AppendRequest) -> Self {
        Self {
            vote: request.vote,
            prev_log_id: request.previous,
            entries: request.entries,
            leader_commit: request.committed,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// No release sends this.
    Reserved,
    /// The receiver lacks the request's previous entry.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// The outcome of a request with the entries after `previous` up to `last`. `None`: this is no answer to such a request.
    pub(crate) fn outcome(
        self,
        previous: Option<Id>,
        last: Option<Id>,
    ) -> Option<AppendResult<Types>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::Reserved => None,
            Self::Conflict => {
                previous.map(|log_id| Err(AppendError::Conflict { log_id, hint: None }))
            }
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(outcome: AppendResult<Types>) -> Self {
        match outcome {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// Describes a snapshot of the main Raft, in each of its chunks and at the start of its file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    pub(super) last: Option<Id>,
    members: StoredMembers,
    pub(super) id: String,
}

impl From<Meta> for SnapshotHead {
    fn from(meta: Meta) -> Self {
        let last = meta.last_log_id;
        let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term.0, last.index));
        Self {
            last,
            members: meta.last_membership,
            id: format!("{term}-{index}"),
        }
    }
}

impl From<SnapshotHead> for Meta {
    fn from(head: SnapshotHead) -> Self {
        Self {
            last_log_id: head.last,
            last_membership: head.members,
        }
    }
}

/// A part of the main Raft's snapshot. The answer is the receiver's vote.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub(super) vote: Vote,
    pub(super) head: SnapshotHead,
    pub(super) offset: u64,
    #[serde(with = "crate::bytes_at_once")]
    pub(super) bytes: Bytes,
    pub(super) is_last: bool,
}

/// Why a node of the main Raft has not handled a request.
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Rejection {
    #[error("it lacks the snapshot's earlier chunks")]
    Chunk(ChunkError),
    #[error("its raft has ended")]
    Ended(Cause),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ChunkError {
    /// Each is a snapshot's id, and an offset.
    Gap {
        expected: (String, u64),
        got: (String, u64),
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Cause {
    /// No node sends this. It keeps the numbers of the other variants.
    Storage,
    Panicked,
    Stopped,
}

impl From<Fatal<Types>> for Rejection {
    fn from(fatal: Fatal<Types>) -> Self {
        Self::Ended(match fatal {
            Fatal::Panicked => Cause::Panicked,
            _ => Cause::Stopped,
        })
    }
}

impl From<RaftError<Types>> for Rejection {
    fn from(error: RaftError<Types>) -> Self {
        error.into_fatal().unwrap_or(Fatal::Stopped).into()
    }
}

/// The bytes are those of the previous release.
#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    use openraft::EntryPayload;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::raft::network::read;
    use crate::raft::{Members, Proposal, Term};

    pub(crate) const VOTE_REQUEST: &[u8] = b"\x04\x07\x00\x01\x03\x07\xac\x02";
    pub(crate) const VOTE_RESPONSE: &[u8] = b"\x04\x07\x01\x00\x01\x03\x07\x05";
    pub(crate) const APPEND_REQUEST: &[u8] =
        b"\x04\x07\x01\x01\x03\x07\x05\x03\x03\x07\x06\x00\x03\x07\x07\x01\x02ab\
        \x03\x07\x08\x02\x02\x01\x07\x02\x07\x08\x03\x07\x08\x09\x01\x03\x07\x02";
    /// A snapshot's last entry and members, which its id follows.
    pub(crate) const META: &[u8] =
        b"\x01\x03\x07\x09\x01\x03\x07\x08\x02\x01\x07\x02\x07\x08\x03\x07\x08\x09";

    fn id(index: u64) -> Id {
        openraft::testing::log_id::<Types>(3, 7, index)
    }

    pub(crate) fn vote() -> Vote {
        Vote::new_committed(Term(4), 7)
    }

    fn members() -> Members {
        Members::new_with_defaults(vec![BTreeSet::from([7]), BTreeSet::from([7, 8])], [9])
    }

    pub(crate) fn meta() -> Meta {
        Meta {
            last_log_id: Some(id(9)),
            last_membership: StoredMembers::new(Some(id(8)), members()),
        }
    }

    #[track_caller]
    fn assert_pinned<T: Debug + PartialEq + Serialize + DeserializeOwned>(
        message: T,
        bytes: &[u8],
    ) {
        assert_eq!(written(&message), bytes);
        assert_eq!(read(bytes), Ok(message));
    }

    #[test]
    fn votes_keep_their_bytes() {
        let request = raft::VoteRequest::<Types>::new(Vote::new(Term(4), 7), Some(id(300)));
        assert_pinned(VoteRequest::from(request.clone()), VOTE_REQUEST);
        assert_eq!(
            read::<VoteRequest>(VOTE_REQUEST).map(Into::into),
            Ok(request)
        );
        let response = raft::VoteResponse::<Types>::new(vote(), Some(id(5)), false);
        assert_pinned(VoteResponse::from(response.clone()), VOTE_RESPONSE);
        assert_eq!(
            read::<VoteResponse>(VOTE_RESPONSE).map(Into::into),
            Ok(response)
        );
    }

    #[test]
    fn entries_and_their_answers_keep_their_bytes() {
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal("ab".into())),
            EntryPayload::Membership(members()),
        ];
        let entries = (6..).map(id).zip(payloads);
        let request = AppendEntriesRequest::<Types> {
            vote: vote(),
            prev_log_id: Some(id(5)),
            entries: entries
                .map(|(log_id, payload)| LogEntry { log_id, payload })
                .collect(),
            leader_commit: Some(id(2)),
        };
        assert_pinned(AppendRequest::from(request), APPEND_REQUEST);
        let conflict = AppendError::Conflict {
            log_id: id(5),
            hint: None,
        };
        let outcomes: [(AppendResult<Types>, &[u8]); 3] = [
            (Ok(Some(id(8))), b"\x00\x00"),
            (Err(conflict), b"\x00\x02"),
            (
                Err(AppendError::HigherVote(vote())),
                b"\x00\x03\x04\x07\x01",
            ),
        ];
        for (outcome, bytes) in outcomes {
            let response = AppendResponse::from(outcome.clone());
            assert_pinned(Ok::<_, Rejection>(response), bytes);
            assert_eq!(response.outcome(Some(id(5)), Some(id(8))), Some(outcome));
        }
    }

    #[test]
    fn a_chunk_and_its_answer_keep_their_bytes() {
        let chunk = SnapshotChunk {
            vote: vote(),
            head: meta().into(),
            offset: 5,
            bytes: "ab".into(),
            is_last: true,
        };
        assert_pinned(
            chunk,
            &[b"\x04\x07\x01", META, b"\x033-9\x05\x02ab\x01"].concat(),
        );
        assert_pinned(Ok::<_, Rejection>(vote()), b"\x00\x04\x07\x01");
    }

    #[test]
    fn rejections_keep_their_bytes() {
        let (expected, got) = (("3-9".to_owned(), 0), ("3-9".to_owned(), 5));
        let gap = Rejection::Chunk(ChunkError::Gap { expected, got });
        assert_pinned(Err::<Vote, _>(gap), b"\x01\x00\x00\x033-9\x00\x033-9\x05");
        assert_pinned(
            Err::<Vote, _>(Rejection::from(Fatal::Panicked)),
            b"\x01\x01\x01",
        );
        assert_pinned(
            Err::<Vote, _>(Rejection::from(Fatal::Stopped)),
            b"\x01\x01\x02",
        );
        let failed_write = b"\x01\x01\x00\x01\x02\x01\x00\x01x\x00\x00\x00\x00";
        assert_eq!(
            read(failed_write),
            Ok(Err::<Vote, _>(Rejection::Ended(Cause::Storage)))
        );
    }
}
