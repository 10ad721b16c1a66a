// SPDX-License-Identifier: Apache-2.0
//! Puts together the chunks in which a leader sends the main Raft's snapshot.

use std::sync::Mutex;

use bytes::Bytes;
use corqtt_port::locks::lock;

use super::state::Snapshot;
use super::wire::{ChunkError, Rejection, SnapshotChunk, SnapshotHead};
use super::{Raft, Vote};

/// The snapshot that this node is receiving.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshot(Mutex<Option<Partial>>);

#[derive(Debug)]
struct Partial {
    vote: Vote,
    head: SnapshotHead,
    bytes: Vec<u8>,
}

impl IncomingSnapshot {
    /// Takes a chunk, and installs the snapshot with its last one. Returns this node's vote.
    pub(super) async fn take(&self, raft: &Raft, chunk: SnapshotChunk) -> Result<Vote, Rejection> {
        let (own, leaders) = (
            raft.with_raft_state(|state| *state.vote_ref()).await?,
            chunk.vote,
        );
        if leaders < own {
            return Ok(own);
        }
        match self.add(chunk).map_err(Rejection::Chunk)? {
            Some(snapshot) => Ok(raft.install_full_snapshot(leaders, snapshot).await?.vote),
            None => Ok(own),
        }
    }

    /// Returns the snapshot once it is whole. A chunk that is sent again replaces all from its offset on.
    fn add(&self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, ChunkError> {
        let SnapshotChunk {
            vote, head, offset, ..
        } = chunk;
        let mut incoming = lock(&self.0);
        let is_continued = |partial: &mut Partial| {
            partial.vote == vote && partial.head == head && offset <= partial.bytes.len() as u64
        };
        let mut bytes = match incoming.take_if(is_continued) {
            Some(partial) => partial.bytes,
            None if offset == 0 => Vec::new(),
            None => {
                let (expected, got) = ((head.id.clone(), 0), (head.id, offset));
                return Err(ChunkError::Gap { expected, got });
            }
        };
        bytes.truncate(offset as usize);
        bytes.extend_from_slice(&chunk.bytes);
        if !chunk.is_last {
            *incoming = Some(Partial { vote, head, bytes });
            return Ok(None);
        }
        *incoming = None;
        Ok(Some(Snapshot {
            meta: head.into(),
            snapshot: Bytes::from(bytes),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Meta, Term};

    /// Adds a chunk of the leader of `term`. Returns the whole snapshot's bytes after a chunk that ends with a dot.
    fn add(
        to: &IncomingSnapshot,
        term: u64,
        offset: u64,
        text: &'static str,
    ) -> Result<Option<Bytes>, ChunkError> {
        let whole = to.add(SnapshotChunk {
            vote: Vote::new_committed(Term(term), 7),
            head: Meta::default().into(),
            offset,
            bytes: text.into(),
            is_last: text.ends_with('.'),
        });
        Ok(whole?.map(|whole| whole.snapshot))
    }

    #[test]
    fn a_chunk_that_is_sent_again_counts_once() {
        let incoming = IncomingSnapshot::default();
        for (offset, text) in [(0, "ab"), (2, "cd"), (2, "cd")] {
            assert_eq!(add(&incoming, 1, offset, text), Ok(None));
        }
        assert_eq!(add(&incoming, 1, 4, "e."), Ok(Some("abcde.".into())));
    }

    #[test]
    fn a_chunk_continues_neither_a_gap_nor_the_snapshot_of_another_leader() {
        let incoming = IncomingSnapshot::default();
        assert!(add(&incoming, 1, 2, "c.").is_err());
        assert_eq!(add(&incoming, 1, 0, "abcd"), Ok(None));
        assert!(add(&incoming, 1, 5, "f.").is_err());
        assert!(add(&incoming, 2, 4, "e.").is_err());
        assert_eq!(add(&incoming, 2, 0, "x."), Ok(Some("x.".into())));
    }
}
