// SPDX-License-Identifier: Apache-2.0
//! Sends Raft's requests over this node's links, and answers those of its peers.
//!
//! ```text
//!  request   version u8 | kind u8 | postcard
//!  answer    postcard of a Result
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::locks::lock;
use corqtt_quic::{Link, LinkError};
use openraft::EmptyNode;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::history::{HistoryGuard, LeaderLog};
use super::incoming_snapshot::IncomingSnapshot;
use super::state::Snapshot;
use super::synced::Synced;
use super::wire::{
    self, AppendRequest, AppendResponse, Cause, Rejection, SnapshotChunk, SnapshotHead, written,
};
use super::{Raft, Types, Vote};
use crate::entry::NodeId;
use crate::level::ProtocolLevel;

const VERSION: u8 = 1;
const APPEND: u8 = 1;
const VOTE: u8 = 2;
const SNAPSHOT: u8 = 3;
pub(crate) const PROPOSE: u8 = 4;
pub(crate) const CONFIRM: u8 = 5;
const PRE_VOTE: u8 = 6;

/// The pause before an unreachable peer is tried again.
pub(super) const BACKOFF: Duration = Duration::from_millis(50);
/// Entries that a peer has not answered are sent again after this long. openraft suggests the time limit of a heartbeat, within
/// which no attempt would succeed over a slow link or to a slow disk.
const APPEND_MAX: Duration = Duration::from_secs(10);

/// The links that this node has dialled, by peer.
#[derive(Debug, Default)]
pub struct Peers {
    links: Mutex<BTreeMap<NodeId, (Link, ProtocolLevel)>>,
}

impl Peers {
    /// Registers the link to a peer that speaks up to this protocol `level`.
    pub fn set(&self, peer: NodeId, link: Link, level: ProtocolLevel) {
        lock(&self.links).insert(peer, (link, level));
    }

    /// Forgets the link to a peer.
    pub fn remove(&self, peer: NodeId) {
        lock(&self.links).remove(&peer);
    }

    /// Drops all links, so that the UDP socket closes even while this value is still referenced.
    pub fn clear(&self) {
        lock(&self.links).clear();
    }

    /// The link to a peer, if one is up.
    #[must_use]
    pub fn link(&self, peer: NodeId) -> Option<Link> {
        lock(&self.links).get(&peer).map(|(link, _)| link.clone())
    }

    /// The highest protocol level that a peer speaks; `None`: there is no link to it.
    pub(crate) fn level(&self, peer: NodeId) -> Option<ProtocolLevel> {
        lock(&self.links).get(&peer).map(|(_, level)| *level)
    }

    /// Sends a peer a request of this `kind`, and waits up to `limit` for the answer.
    pub(crate) async fn ask<A: DeserializeOwned>(
        &self,
        peer: NodeId,
        kind: u8,
        question: &impl Serialize,
        limit: Duration,
    ) -> Result<A, AskError> {
        let link = self.link(peer).ok_or(AskError::NoLink)?;
        let body = postcard::serialize_with_flavor(question, head(kind))
            .expect("raft's questions are plain values");
        let answer = timeout(limit, link.request(&body))
            .await
            .map_err(|_| AskError::Silent(limit))?
            .map_err(AskError::Link)?;
        postcard::from_bytes(&answer).map_err(|_| AskError::Malformed)
    }
}

/// Why a request to a peer got no usable answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// There is no link to the peer.
    #[error("there is no link to it")]
    NoLink,
    /// The peer did not answer within this time.
    #[error("no answer within {} ms", .0.as_millis())]
    Silent(Duration),
    /// The link failed, or the request or its answer was too long.
    #[error("{0}")]
    Link(LinkError),
    /// The peer's answer cannot be decoded.
    #[error("an answer that cannot be read: is it of another version?")]
    Malformed,
}

/// Creates openraft's client for each peer.
#[derive(Clone, Debug)]
pub(crate) struct Network(pub(crate) Arc<Peers>, pub(crate) Synced);

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct Peer {
    peers: Arc<Peers>,
    synced: Synced,
    target: u64,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        Peer {
            peers: self.0.clone(),
            synced: self.1.clone(),
            target,
        }
    }
}

impl Peer {
    fn id(&self) -> Result<NodeId, RPCError<Types>> {
        Ok(NodeId::new(self.target).ok_or(AskError::NoLink)?)
    }

    async fn ask<A: DeserializeOwned>(
        &self,
        kind: u8,
        question: &impl Serialize,
        limit: Duration,
    ) -> Result<A, RPCError<Types>> {
        let peer = self.id()?;
        let answer: Result<A, Rejection> = self.peers.ask(peer, kind, question, limit).await?;
        answer.map_err(|rejection| unreachable(&rejection))
    }
}

/// An error after which openraft pauses for [`BACKOFF`].
pub(super) fn unreachable(cause: &impl ToString) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(cause.to_string()))
}

impl From<AskError> for RPCError<Types> {
    fn from(error: AskError) -> Self {
        match error {
            AskError::NoLink | AskError::Link(_) => unreachable(&error),
            AskError::Silent(_) | AskError::Malformed => Self::Network(NetworkError::new(&error)),
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        question: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if let Some(committed) = question.leader_commit {
            let synced = self.synced.upto(committed.index).await;
            synced.map_err(|cause| unreachable(&cause))?;
        }
        let (previous, last) = (question.prev_log_id, question.last_log_id());
        let limit = match question.entries.is_empty() {
            true => option.hard_ttl(),
            false => APPEND_MAX,
        };
        let question = AppendRequest::from(question);
        let answer: AppendResponse = self.ask(APPEND, &question, limit).await?;
        Ok(answer.outcome(previous, last).ok_or(AskError::Malformed)?)
    }

    async fn vote(
        &mut self,
        question: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let question = wire::VoteRequest::from(question);
        let answer: wire::VoteResponse = self.ask(VOTE, &question, option.hard_ttl()).await?;
        Ok(answer.into())
    }

    async fn pre_vote(
        &mut self,
        question: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        // an older peer cannot be asked, and the election itself finds out what it would have said
        if self.peers.level(self.id()?).ok_or(AskError::NoLink)? < ProtocolLevel::PRE_VOTE {
            return Ok(VoteResponse::new(question.vote, None, true));
        }
        let question = wire::VoteRequest::from(question);
        let answer: wire::VoteResponse = self.ask(PRE_VOTE, &question, option.hard_ttl()).await?;
        Ok(answer.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let peer = self.id()?;
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            vote = send_snapshot(&self.peers, peer, vote, snapshot) => Ok(SnapshotResponse::new(vote?)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

/// Why a peer's request cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidQuestion {
    /// The request has a format version that this release does not know.
    #[error("a request of version {0}, this node knows {VERSION}")]
    Version(u8),
    #[error("a request that cannot be read")]
    Malformed,
}

/// The beginning of a request of this kind.
pub(crate) fn head(kind: u8) -> Vec<u8> {
    vec![VERSION, kind]
}

/// Splits a request into its kind and its body.
pub(crate) fn split(question: &[u8]) -> Result<(u8, &[u8]), InvalidQuestion> {
    match question {
        [VERSION, kind, rest @ ..] => Ok((*kind, rest)),
        [version, ..] if *version != VERSION => Err(InvalidQuestion::Version(*version)),
        _ => Err(InvalidQuestion::Malformed),
    }
}

pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, InvalidQuestion> {
    postcard::from_bytes(bytes).map_err(|_| InvalidQuestion::Malformed)
}

/// Takes a leader's entries, and confirms them once they are on disk.
pub(super) async fn take_entries(
    raft: &Raft,
    synced: &Synced,
    request: AppendRequest,
) -> Result<AppendResponse, Rejection> {
    let request = AppendEntriesRequest::from(request);
    let last = request.last_log_id();
    let outcome = raft.append_entries(request).await?;
    if let Some(last) = last {
        let written = synced.upto(last.index).await;
        written.map_err(|_| Rejection::Ended(Cause::Stopped))?;
    }
    Ok(outcome.into())
}

async fn vote(raft: &Raft, request: wire::VoteRequest) -> Result<wire::VoteResponse, Rejection> {
    Ok(raft.vote(request.into()).await?.into())
}

async fn pre_vote(
    raft: &Raft,
    request: wire::VoteRequest,
) -> Result<wire::VoteResponse, Rejection> {
    Ok(raft.pre_vote(request.into()).await?.into())
}

/// Answers a peer's Raft request. Returns `None` if `kind` is not one of Raft's own.
pub(super) async fn answer(
    raft: &Raft,
    synced: &Synced,
    snapshot: &IncomingSnapshot,
    history: &HistoryGuard,
    kind: u8,
    rest: &[u8],
) -> Result<Option<Vec<u8>>, InvalidQuestion> {
    Ok(Some(match kind {
        APPEND => {
            let request = read(rest)?;
            let taking = async {
                history.admit(raft, LeaderLog::of_entries(&request)).await?;
                take_entries(raft, synced, request).await
            };
            written(&taking.await)
        }
        VOTE => written(&vote(raft, read(rest)?).await),
        PRE_VOTE => written(&pre_vote(raft, read(rest)?).await),
        SNAPSHOT => {
            let chunk = read(rest)?;
            let taking = async {
                history.admit(raft, LeaderLog::of_snapshot(&chunk)).await?;
                snapshot.take(raft, chunk).await
            };
            written(&taking.await)
        }
        _ => return Ok(None),
    }))
}

/// The size and time limit of one chunk. Chunks are small so that they do not delay heartbeats by much.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_MAX: Duration = Duration::from_secs(5);
/// How often a chunk is sent over a link that fails, before the transfer begins anew.
const CHUNK_TRIES: u32 = 5;

/// Returns the peer's vote, once the peer has installed the snapshot or has refused the leader's `vote`.
async fn send_snapshot(
    peers: &Peers,
    peer: NodeId,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, RPCError<Types>> {
    let (head, bytes) = (SnapshotHead::from(snapshot.meta), snapshot.snapshot);
    let mut offset = 0;
    loop {
        let end = bytes.len().min(offset + CHUNK_BYTES);
        let chunk = SnapshotChunk {
            vote,
            head: head.clone(),
            offset: offset as u64,
            bytes: bytes.slice(offset..end),
            is_last: end == bytes.len(),
        };
        offset = match send_chunk(peers, peer, &chunk).await? {
            Ok(answer) if chunk.is_last || answer > vote => return Ok(answer),
            Ok(_) => end,
            Err(Rejection::Chunk(_)) if offset > 0 => 0,
            Err(rejection) => return Err(unreachable(&rejection)),
        };
    }
}

async fn send_chunk(
    peers: &Peers,
    peer: NodeId,
    chunk: &SnapshotChunk,
) -> Result<Result<Vote, Rejection>, AskError> {
    let mut tries = 1;
    loop {
        // openraft reads the whole snapshot again after each failure, so a peer that is down must not fail at once
        let linked = async {
            while peers.link(peer).is_none() {
                sleep(BACKOFF).await;
            }
        };
        timeout(CHUNK_MAX, linked)
            .await
            .map_err(|_| AskError::NoLink)?;
        match peers.ask(peer, SNAPSHOT, chunk, CHUNK_MAX).await {
            Err(AskError::Link(_)) if tries < CHUNK_TRIES => tries += 1,
            answer => return answer,
        }
        sleep(BACKOFF).await;
    }
}
