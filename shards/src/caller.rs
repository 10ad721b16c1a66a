// SPDX-License-Identifier: Apache-2.0
//! How an answer gets back to an operator.

use corqtt_port::inspect::Refusal;
use corqtt_session::TransferredMessage;
use futures_channel::oneshot;

/// Takes the answer to a [`Probe`](crate::Probe).
pub type ReplyTo<T> = oneshot::Sender<T>;

/// What has become of an operator's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Another shard owns the client id or topic, or there is no such client or ban.
    NotHere,
    /// The order was not carried out, or not completely.
    Refused(Refusal),
}

/// Messages in flight or queued, oldest first.
#[derive(Debug)]
pub struct QueuePage {
    pub messages: Vec<TransferredMessage>,
    /// The sequence number at which the next page begins; `None` at the end.
    pub next: Option<u64>,
}

/// Answers, unless the operator has stopped waiting.
pub(crate) fn reply<T>(reply_to: ReplyTo<T>, answer: T) {
    drop(reply_to.send(answer));
}
