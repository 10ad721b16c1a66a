// SPDX-License-Identifier: Apache-2.0
//! The requests by which two nodes compare the digests of their retained messages.
//!
//! The digests are 32 KiB, every node compares them with every other, and they are usually equal. So a hash goes first.

use xxhash_rust::xxh3::xxh3_64;

use super::hello::level_of;
use super::requests::{COMPARE, COMPARE_HASH, JOIN_MAX};
use crate::carrier::Carrier;
use crate::entry::NodeId;
use crate::level::ProtocolLevel;
use crate::raft::{AskError, Peers};

/// Returns the peer's [`Carrier::compare`] of this node's `sums`.
pub(super) async fn ask(peers: &Peers, peer: NodeId, sums: &[u8]) -> Result<Vec<u8>, AskError> {
    if level_of(peers, peer).is_some_and(|level| level >= ProtocolLevel::DIGEST_HASHES) {
        let hash = xxh3_64(sums);
        if let Some(answer) = peers.ask(peer, COMPARE_HASH, &hash, JOIN_MAX).await? {
            return Ok(answer);
        }
    }
    peers.ask(peer, COMPARE, &sums, JOIN_MAX).await
}

/// Compares this node's digests with themselves if they have the peer's `hash`, and so equal the peer's digests. `None`: the
/// peer has to send its digests.
pub(super) fn answer_hash(carrier: &dyn Carrier, hash: u64) -> Option<Vec<u8>> {
    let (_, sums) = carrier.sums();
    (xxh3_64(&sums) == hash).then(|| carrier.compare(&sums))?
}
