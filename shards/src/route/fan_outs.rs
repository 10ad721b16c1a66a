// SPDX-License-Identifier: Apache-2.0
//! The fan-outs that are under way.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_topics::{Matches, Publisher, ShardId};

use crate::route::routed::{Routed, Source};
use crate::route::waiter::Waiter;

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
