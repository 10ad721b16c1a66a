// SPDX-License-Identifier: Apache-2.0
//! Tells other shards and the cluster which filters this shard's clients want.

use smallvec::SmallVec;

use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    /// Tells the partition what became of a client. Publishers on other shards and nodes wait for persistent sessions.
    pub(crate) fn declare(&mut self, session: SessionSlot, persistent: bool, online: bool) {
        let client = session.key();
        self.topics
            .client_changed(client, persistent, online, &mut self.changes);
    }

    /// Tells the other shards what changed in the interest of this one.
    pub(crate) fn spread_interest(&mut self) {
        let interested = self.config.interested();
        for change in self.changes.drain(..) {
            let lanes = self.lanes.iter_mut().take(interested);
            for (shard, lane) in lanes.enumerate() {
                if shard != usize::from(self.me.0) {
                    lane.push_interest(self.me, change.clone());
                }
            }
        }
    }

    /// The other shards that have not confirmed the interest told so far.
    pub(crate) fn unconfirmed_interest(&self) -> SmallVec<[(u8, u64); 2]> {
        let behind = |(shard, lane): (usize, &crate::route::stream::Stream)| {
            (lane.last_interest > lane.marked).then_some((shard as u8, lane.last_interest))
        };
        self.lanes.iter().enumerate().filter_map(behind).collect()
    }
}
