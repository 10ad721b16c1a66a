// SPDX-License-Identifier: Apache-2.0
//! Sums up what the messages of one stream batch have added to the store, which decides what the batch's ack waits for.

use corqtt_port::store::Token;
use corqtt_session::Receipt;

use crate::route::routed::Routed;

/// What the store is to have of a batch of another shard or node, as far as that is done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchWrites {
    /// Something.
    pub(crate) stored: bool,
    /// Not only messages of sessions that count for the receipt.
    pub(crate) needs_commit: bool,
    pub(crate) receipt: Option<Receipt>,
    /// Some of it is in the backlog.
    pub(crate) is_deferred: bool,
    /// The store's batch that gathered when the first item was handled.
    pub(crate) began_in: Token,
}

impl BatchWrites {
    /// One more message of the batch went where it should.
    pub(crate) fn add(&mut self, routed: &Routed, has_intent: bool) {
        // of what goes on nobody tells it
        let stored = routed.stored || has_intent || routed.continues;
        self.stored |= stored;
        self.needs_commit |= stored && routed.needs_commit || routed.continues;
        self.receipt = routed.receipt.or(self.receipt);
        self.is_deferred |= routed.is_deferred;
    }

    /// The batch is complete, and `next` is the token of the store's batch that gathers now.
    pub(crate) fn finish(&mut self, next: Token) -> Self {
        // a receipt waits for one commit, and a batch that took several turns may be in more
        self.needs_commit |= self.stored && self.began_in != next;
        std::mem::take(self)
    }
}
