// SPDX-License-Identifier: Apache-2.0
//! The fan-outs that are under way.
//!
//! They are served one after the other, oldest first. A source has at most one, so its messages keep their order.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_port::ConnectionKey;
use corqtt_topics::{Matches, Publisher, ShardId};

use crate::route::routed::{Routed, Source};
use crate::route::waiter::Waiter;

/// Large fan-outs under way; above this no more publishes are decoded.
const FAN_OUTS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct FanOuts {
    running: VecDeque<FanOut>,
    /// Those that are over and whose sources wait for the commit.
    finished: Vec<FanOut>,
}

impl FanOuts {
    pub(crate) fn push(&mut self, fan_out: FanOut) {
        self.running.push_back(fan_out);
    }

    pub(crate) fn pop(&mut self) -> Option<FanOut> {
        self.running.pop_front()
    }

    /// Undoes [`FanOuts::pop`].
    pub(crate) fn put_back(&mut self, fan_out: FanOut) {
        self.running.push_front(fan_out);
    }

    /// Sets what follows the fan-out that began last.
    pub(crate) fn set_next(&mut self, next: Next) {
        if let Some(fan_out) = self.running.back_mut() {
            fan_out.next = next;
        }
    }

    pub(crate) fn await_commit(&mut self, fan_out: FanOut) {
        self.finished.push(fan_out);
    }

    pub(crate) const fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    pub(crate) fn take_finished(&mut self) -> Vec<FanOut> {
        std::mem::take(&mut self.finished)
    }

    /// None is running.
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.is_empty() || self.has_finished()
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.running.len() >= FAN_OUTS_MAX
    }

    /// The broker's own messages, such as wills, have used up their half of the limit. The other half is for clients.
    pub(crate) fn is_full_for_broker(&self) -> bool {
        let is_own = |fan_out: &&FanOut| fan_out.source == Source::Broker;
        self.running.iter().filter(is_own).count() >= FAN_OUTS_MAX / 2
    }

    /// The indexes of the Raft log at which the running ones were matched.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = u64> {
        self.running.iter().map(|fan_out| fan_out.routed.index)
    }

    /// The fan-outs of one connection become those of another. False: there were none.
    pub(crate) fn reassign(&mut self, old: ConnectionKey, new: ConnectionKey) -> bool {
        let mut has_any = false;
        for fan_out in self.running.iter_mut().chain(&mut self.finished) {
            if fan_out.source == Source::Client(old) {
                fan_out.source = Source::Client(new);
                has_any = true;
            }
        }
        has_any
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(
            self.running
                .iter()
                .all(|each| each.position <= each.matches.hits.len())
        );
        assert!(self.finished.iter().all(|each| each.is_one_commit));
    }
}

/// A message that still goes to many local subscribers, or to many groups. Its source waits, so nothing overtakes it.
#[derive(Debug)]
pub(crate) struct FanOut {
    pub(crate) message: Arc<Message>,
    pub(crate) id: Option<MessageId>,
    /// Subscribers, as they were when the message was matched.
    pub(crate) matches: Matches,
    /// So many of them have had it.
    pub(crate) position: usize,
    /// Sessions that had begun by then; later ones may have taken the places of those that were meant.
    pub(crate) begun: u64,
    pub(crate) publisher: Publisher,
    pub(crate) source: Source,
    pub(crate) next: Next,
    /// Nobody can be told any more that it is refused.
    pub(crate) is_accepted: bool,
    /// The batch that gathers waits for its end.
    pub(crate) is_one_commit: bool,
    pub(crate) routed: Routed,
}

/// What follows when a message went to everybody.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    /// The acknowledgement of its publisher, which waits for this among others.
    Release(Waiter),
    /// The batches of that shard go on.
    Batches { from: ShardId, item: u64 },
    /// Nothing.
    Nothing,
}
