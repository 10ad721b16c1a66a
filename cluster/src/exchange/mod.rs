// SPDX-License-Identifier: Apache-2.0
//! Connects this node's shards with the cluster: subscriptions go to the tables, publishes to peers, and acks come back.
//!
//! ```text
//!  shard ─ interest ─► OwnRoutes ─► deltas ─► tables            settled ────► ack to the shard
//!  shard ─ publish ──► wire ─► Stream (per peer and shard)      peer's ack ─► ack to the shard
//!  tables ─ Route ───► interest ─┐
//!  peer ── Stream ─► wire ───────┴► Merge (per peer and shard) ─► shard ─ ack ─► applied index, or ack to the peer
//! ```
//!
//! A shard's streams are identified by `ShardId`s: first this node's shards, then the tables, then one slot for each peer.

mod anti_entropy;
mod carrier;
mod groups;
mod held_acks;
mod intake;
mod late_wills;
mod merge;
mod peer_syncs;
mod progress;
mod reroute;
mod routes;
mod shards;
mod source;
mod state;
mod streams;

pub use carrier::ExchangeCarrier;
pub use intake::Intake;
pub use merge::{Merge, SourceAck};
pub use shards::Shards;
pub use state::Exchange;
