// SPDX-License-Identifier: Apache-2.0
//! The interface through which the exchange reaches this node's shards.

use corqtt_port::copies::Difference;
use corqtt_port::routes::{Batch, Mark};
use corqtt_topics::ShardId;

/// The shards of this node, as seen from here. Must not wait.
pub trait Shards: Send + Sync + 'static {
    /// For a shard, from the lane that the batch names.
    fn batch(&self, shard: ShardId, batch: Batch);
    /// To a shard, from the lane that the mark names.
    fn mark(&self, shard: ShardId, mark: Mark);
    /// To a shard.
    fn difference(&self, shard: ShardId, difference: Difference);
    /// To a shard: there is no link to the node of a lane, or the node keeps nothing.
    fn unlinked(&self, shard: ShardId, lane: ShardId);
}
