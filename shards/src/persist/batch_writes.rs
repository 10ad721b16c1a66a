// SPDX-License-Identifier: Apache-2.0
//! Sums up what the messages of one stream batch have added to the store, which decides what the batch's ack waits for.

use corqtt_port::store::Token;
use corqtt_session::Receipt;

use crate::persist::ack_wait::{ReceiptState, Writes};
use crate::persist::receipts::Receipts;
use crate::routed::{Routed, SafeAfter};

/// The writes of the items so far in a batch from another shard or node. [`Writes`] explains the flags.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchWrites {
    stored: bool,
    needs_commit: bool,
    is_deferred: bool,
    /// Counts the unacknowledged copies of all messages of the stream batch.
    receipt: Option<Receipt>,
    /// The token of the store's open batch when the first item was handled.
    began_in: Token,
}

impl BatchWrites {
    /// Starts a stream batch. `open` is the token of the store's open batch.
    pub(crate) const fn begin(&mut self, open: Token) {
        self.began_in = open;
    }

    /// Adds a routed message. `has_intent`: this shard also takes itself off the message's intent record.
    pub(crate) fn add(&mut self, routed: &Routed, has_intent: bool) {
        // a fan-out that continues in later turns does not report its writes, so assume some
        let stored = routed.stored || has_intent || routed.is_fanning_out();
        self.stored |= stored;
        self.needs_commit |= stored && routed.needs_commit() || routed.is_fanning_out();
        self.receipt = routed.receipt.or(self.receipt);
        self.is_deferred |= routed.safe_after == SafeAfter::Backlog;
    }

    /// Adds a message to retain. No subscriber's acknowledgement cancels that write, so it needs a commit.
    pub(crate) const fn add_retained(&mut self) {
        (self.stored, self.needs_commit) = (true, true);
    }

    /// Adds what the later turns of a fan-out have put into the backlog.
    pub(crate) fn add_fan_out(&mut self, routed: &Routed) {
        self.is_deferred |= routed.safe_after == SafeAfter::Backlog;
    }

    #[inline]
    pub(crate) const fn receipt(&self) -> Option<Receipt> {
        self.receipt
    }

    pub(crate) const fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Ends the stream batch and returns its sum. `open` is the token of the store's open batch now.
    pub(crate) fn finish(&mut self, open: Token) -> Self {
        // a receipt waits for one commit, but a stream batch that took several turns may be spread over several commits
        self.needs_commit |= self.stored && self.began_in != open;
        std::mem::take(self)
    }

    /// The sum, with the current state of its receipt.
    pub(super) fn writes(&self, receipts: &Receipts) -> Writes {
        Writes {
            stored: self.stored,
            needs_commit: self.needs_commit,
            is_deferred: self.is_deferred,
            receipt: match self.receipt {
                None => ReceiptState::None,
                Some(receipt) if receipts.is_open(receipt) => ReceiptState::Open(receipt),
                Some(_) => ReceiptState::Done,
            },
        }
    }
}
