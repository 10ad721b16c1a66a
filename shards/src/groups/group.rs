// SPDX-License-Identifier: Apache-2.0
//! A group that has a backlog on this shard or another, or whose members have left messages.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::QoS;
use corqtt_port::store::Token;
use corqtt_topics::{ShardId, Strategy, Subscription};
use smallvec::SmallVec;

use super::borrower::Borrower;
use super::owner::Owner;
use super::remotes::Remotes;
use super::segments::Segments;
use super::signal::{Place, Signal};
use crate::slot::SessionSlot;

/// Declined messages are served again after this long, since rules may have changed. A new member or a reload shortens that to the pause.
const RETRY_MS: u64 = 600_000;
const RETRY_PAUSE_MS: u64 = 2000;

/// A connected member on this shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) session: SessionSlot,
    pub(crate) subscription: Subscription,
}

impl Member {
    pub(crate) fn acknowledges(self) -> bool {
        self.subscription.qos > QoS::AtMostOnce
    }
}

/// A group's members, as the routes had them at their last change. Segments count only in `remotes`.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) strategy: Strategy,
    /// Sorted by session slot.
    pub(crate) online: Vec<Member>,
    /// The number of members on this shard, connected or not.
    pub(crate) count: u32,
    /// One of those has subscribed at QoS 1 or 2.
    pub(crate) acknowledges: bool,
    /// The sessions that are not in `online` and have messages in flight.
    pub(crate) absent: Vec<SessionSlot>,
    /// The other shards and nodes, each with the number of its connected members and of all.
    pub(crate) remotes: SmallVec<(ShardId, u32, u32), 4>,
    /// One of those has reported a member since.
    pub(crate) has_others: bool,
}

impl Members {
    /// The sessions of this shard that may have messages of the group in flight.
    pub(crate) fn holders(&self) -> impl Iterator<Item = SessionSlot> {
        let online = self.online.iter().map(|member| member.session);
        online.chain(self.absent.iter().copied())
    }

    /// The connected members on all shards and nodes.
    pub(crate) fn online_total(&self) -> u32 {
        let remotes = self.remotes.iter().map(|(_, online, _)| online);
        self.online.len() as u32 + remotes.sum::<u32>()
    }
}

/// A shard's parts in an ordered group.
#[derive(Debug, Default)]
pub(crate) struct Order {
    pub(crate) owner: Option<Box<Owner>>,
    pub(crate) borrower: Option<Box<Borrower>>,
    /// The signals that have come since the group was last served, also from this shard.
    pub(crate) inbox: VecDeque<(Place, Signal)>,
}

/// When things have happened or are due, in monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Times {
    /// The last report to all.
    pub(crate) broadcast_ms: Option<u64>,
    /// No changes are reported before this.
    pub(crate) next_report_ms: u64,
    /// Since when the reports do not add up to the connected members in the routes.
    pub(crate) incomplete_ms: Option<u64>,
    /// The same for the statuses of an ordered group.
    pub(crate) unnamed_ms: Option<u64>,
    /// Since when the group is known to have no member.
    pub(crate) memberless_ms: Option<u64>,
    /// Since when this shard's segments are parked.
    pub(crate) parked_ms: Option<u64>,
    /// Since when an ordered group has no home, and when this shard last claimed that.
    pub(crate) homeless_ms: Option<u64>,
    pub(crate) claimed_ms: Option<u64>,
    /// When the declined messages were last served again, and whether a member has connected or rules have changed since.
    retried_ms: u64,
    may_have_reader: bool,
}

impl Times {
    pub(crate) const fn retry_declined_soon(&mut self) {
        self.may_have_reader = true;
    }

    /// Leaves the members time to get their new rules.
    pub(crate) const fn retry_declined_after_pause(&mut self, now_ms: u64) {
        if !self.may_have_reader {
            (self.retried_ms, self.may_have_reader) = (now_ms, true);
        }
    }

    pub(crate) const fn handle_retried(&mut self, now_ms: u64) {
        (self.retried_ms, self.may_have_reader) = (now_ms, false);
    }

    /// When the declined messages are served again. Those that have waited for `patience_ms` are then set aside.
    pub(crate) fn retry_ms(&self, patience_ms: Option<u64>) -> u64 {
        match self.may_have_reader {
            true => self.retried_ms + RETRY_PAUSE_MS,
            false => self.retried_ms + patience_ms.unwrap_or(RETRY_MS).min(RETRY_MS),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// `$share/GROUP/FILTER`
    pub(crate) filter: Arc<str>,
    pub(crate) segments: Segments,
    pub(crate) members: Members,
    /// The routes have changed since `members` was made.
    pub(crate) is_stale: bool,
    pub(crate) remotes: Remotes,
    /// The id of the remote that this shard asks for messages.
    pub(crate) source: Option<u64>,
    pub(crate) order: Order,
    /// The commit after which the home on this shard gets its route.
    pub(crate) home_commit: Option<Token>,
    /// The round-robin counters among the members and among the remotes.
    pub(crate) turn: usize,
    pub(crate) remote_turn: usize,
    pub(crate) times: Times,
}

impl Group {
    pub(crate) fn new(filter: Arc<str>) -> Self {
        Self {
            filter,
            is_stale: true,
            ..Self::default()
        }
    }

    /// Whether a member has subscribed at QoS 1 or 2, on this shard or on one that has reported.
    pub(crate) fn has_acknowledging_member(&self) -> bool {
        self.members.acknowledges || self.remotes.any(|report| report.acknowledges)
    }

    /// Whether a key of an ordered group has lately waited for a job that no connected member may get.
    pub(crate) fn has_declined_key(&self) -> bool {
        let owner = self.order.owner.as_ref();
        owner.is_some_and(|owner| !owner.declined.is_empty())
    }
}
