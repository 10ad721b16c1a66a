// SPDX-License-Identifier: Apache-2.0
//! Lists a partition's filters for operators, from a cursor that stays valid while filters come and go.

use super::Partition;

/// One slot of the partition. A free slot has an empty filter and no subscribers.
#[derive(Clone, Copy, Debug)]
pub struct Listed<'a> {
    /// The cursor with which a listing starts at this slot.
    pub cursor: u64,
    /// Including any `$share/GROUP/`.
    pub filter: &'a str,
    /// Subscribers on this shard.
    pub subscribers: u64,
    /// One bit for each other shard or node with subscribers, up to stream 63. Omits interest that only the route index
    /// holds.
    pub elsewhere: u64,
}

impl Partition {
    /// Cursors from this one on name slots of shared groups; those below it name slots of plain filters.
    pub const FIRST_GROUP_CURSOR: u64 = 1 << 32;

    /// The slots from the cursor `from` on; 0 is the beginning. A filter keeps its slot as long as it exists.
    pub fn list(&self, from: u64) -> impl Iterator<Item = Listed<'_>> {
        let slot = |cursor: u64| u32::try_from(cursor).unwrap_or(u32::MAX);
        let plain = self.filters.slots_from(slot(from));
        let plain = plain.map(|(at, entry)| Listed {
            cursor: at.into(),
            filter: &entry.filter,
            subscribers: self.filters.subscribers(at).len() as u64,
            elsewhere: self.remotes.shards_at(entry.remotes).shards.low_bits(),
        });
        let groups = self
            .groups
            .slots_from(slot(from.saturating_sub(Self::FIRST_GROUP_CURSOR)));
        plain.chain(groups.map(|(at, group)| Listed {
            cursor: Self::FIRST_GROUP_CURSOR + u64::from(at),
            filter: &group.full,
            subscribers: group.member_count().into(),
            elsewhere: group.remote_streams().low_bits(),
        }))
    }

    /// How many clients of this shard subscribe to exactly this filter, which may be a shared one.
    #[must_use]
    pub fn subscriber_count(&self, filter: &str) -> u64 {
        if let Some(group) = self.groups.find(filter) {
            return self.groups.group(group).member_count().into();
        }
        let entry = self.filters.find(filter);
        entry.map_or(0, |entry| self.filters.subscribers(entry).len() as u64)
    }
}
