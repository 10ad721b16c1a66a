// SPDX-License-Identifier: Apache-2.0
//! The interface through which the exchange reaches this node's shards.

use corqtt_port::replica::Difference;
use corqtt_port::routes::{Batch, CumulativeAck};
use corqtt_topics::ShardId;

/// Sends to this node's shards. No method may block.
pub trait Shards: Send + Sync + 'static {
    /// Sends a shard a batch on the stream that `batch.from` names.
    fn batch(&self, shard: ShardId, batch: Batch);
    /// Sends a shard a cumulative ack for its stream to the peer, or to the tables, that the ack names.
    fn mark(&self, shard: ShardId, ack: CumulativeAck);
    /// Tells a shard in which buckets a peer's retained messages differ.
    fn difference(&self, shard: ShardId, difference: Difference);
    /// Tells a shard that the peer of a stream has lost its link or has stalled.
    fn unlinked(&self, shard: ShardId, stream_id: ShardId);
    /// Tells a shard whether the peer of a stream lags.
    fn lagging(&self, shard: ShardId, stream_id: ShardId, is_lagging: bool);
}
