// SPDX-License-Identifier: Apache-2.0
//! What shards tell each other about their subscribers.

use compact_str::CompactString;

/// A shard of this process, the stream to the cluster's tables, or the stream to another node; 0 to 127. The shards
/// come first, and are at most 64.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub u8);

impl ShardId {
    /// This shard's bit in a set of shards. A set that may have streams to other nodes is a [`StreamSet`](crate::StreamSet).
    #[inline]
    #[must_use]
    pub const fn bit(self) -> u64 {
        1 << (self.0 & 63)
    }
}

/// A shard's or node's current interest in one filter. An interest is a complete state, not a difference, so a repeat
/// changes nothing and only the newest one counts.
///
/// The shard with the subscribers gives its interest to the node's [`RouteIndex`](crate::RouteIndex), or else sends it to
/// every other shard, in order. A lost interest would lose messages, so SUBACK waits until those shards have applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interest {
    /// The whole filter, `$share/GROUP/` included.
    pub filter: CompactString,
    /// The sending shard's subscribers of the filter.
    pub want: Want,
}

impl Interest {
    /// An interest that changes nothing, because no filter is empty. Its acknowledgement says that the receiving shard has
    /// forwarded every message that it matched before the barrier arrived.
    pub const BARRIER: Self = Self {
        filter: CompactString::const_new(""),
        want: Want::Plain {
            any: false,
            persistent: false,
        },
    };
}

/// The part of an [`Interest`] that changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// For a filter that is not shared.
    Plain {
        /// The shard has a subscriber; `false` ends the interest.
        any: bool,
        /// A persistent session subscribes with QoS above 0, so publishers wait for the shard.
        persistent: bool,
    },
    /// For a shared group. Zero members end the interest.
    Group {
        /// Members that are connected.
        online: u32,
        /// Members whose session exists without a connection.
        offline: u32,
        /// Some member's session is persistent and subscribes with QoS above 0.
        persistent: bool,
    },
}
