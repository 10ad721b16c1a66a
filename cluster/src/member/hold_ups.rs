// SPDX-License-Identifier: Apache-2.0
//! Says since when the cluster has held a will up. A retained will yields to a message on its topic whose connection began
//! after that time.
//!
//! The time is never before the will's own connection began, so the will yields neither to that connection's messages nor to
//! those of an earlier one.

use std::time::Duration;

use corqtt_port::kernel::wall_ms;
use corqtt_port::store;
use corqtt_wire::{date_will, encode_will, is_deferred, will_date_ms};

use super::Member;
use crate::entry::{NodeId, Will};
use crate::machine::Machine;

/// A connection may have ended this many times `dead-node-timeout` before its node was last heard: the node may have been
/// cut off from the leader alone, or have restarted.
const UNNOTICED_TIMEOUTS: u32 = 4;

const fn millis(span: Duration) -> u64 {
    span.as_millis() as u64
}

impl Member {
    /// The row for a will that a shard announces now.
    pub(super) fn will_row(&self, will: &store::Will, username: Option<&str>) -> Will {
        let mut message = encode_will(will, username);
        if will.message.retain {
            date_will(&mut message, wall_ms());
        }
        Will {
            delay_secs: will.delay_secs,
            message,
        }
    }

    /// Records in the will of a client that is being redirected when a single broker would have published it.
    pub(super) fn date_deferred_will(&self, will: &mut Will) {
        if let Some(date_ms) = self.date_ms(will) {
            let due_ms = match will.delay_secs {
                // the client may be at another node already, and that node's clock may be behind
                0 => wall_ms().saturating_sub(millis(self.proposer().settle_time())),
                secs => wall_ms() + u64::from(secs) * 1000,
            };
            date_will(&mut will.message, due_ms.max(date_ms));
        }
    }

    /// For a will of a connection to `node` that is deferred or has just become due; `None` if it yields to nothing.
    pub(super) fn held_since_ms(&self, node: NodeId, will: &Will) -> Option<u64> {
        let date_ms = self.date_ms(will)?;
        if is_deferred(&will.message) {
            return Some(date_ms);
        }
        let proposer = self.proposer();
        // gossip still shows a node that was declared dead early
        let hand_overs = self.hand_overs.get().filter(|_| node != proposer.me());
        let silence = hand_overs.map_or(Duration::ZERO, |hand_overs| hand_overs.silent_for(node));
        let heard_ms = wall_ms().saturating_sub(millis(silence));
        let due_ms = match will.delay_secs {
            0 => {
                let dead_node = proposer.with_tables(Machine::timeouts)?.dead_node;
                heard_ms.saturating_sub(millis(dead_node * UNNOTICED_TIMEOUTS))
            }
            // a Will Delay Interval is no hold-up
            secs => heard_ms + u64::from(secs) * 1000,
        };
        Some(due_ms.max(date_ms))
    }

    /// A time by which the will's connection had begun. A retained will without a date was stored by a release before 0.6.0,
    /// or announced by a node that learned the protocol level at most a lease after this one.
    fn date_ms(&self, will: &Will) -> Option<u64> {
        will_date_ms(&will.message).or_else(|| {
            let since_ms = self.replica.held_wills().since_ms()?;
            Some(since_ms + millis(self.proposer().settle_time()))
        })
    }
}
