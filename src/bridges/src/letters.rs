// SPDX-License-Identifier: Apache-2.0
//! A bridge's side of the node's dead letters: storing them, and sending them again.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corqtt_codec::{Message, ReasonCode};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters};
use corqtt_port::kernel::wall_ms;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::handshake::describe;
use super::status::Skip;

/// A message that a flow has set aside.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) why: Skip,
    pub(super) reason: Option<ReasonCode>,
    pub(super) message: Message,
}

/// A dead letter on its way to the remote again.
pub(super) struct Resend {
    pub(super) message: Message,
    pub(super) reply_to: oneshot::Sender<Result<(), String>>,
}

/// Stores one batch at a time.
pub(super) struct Writer {
    store: Arc<DeadLetters>,
    source: String,
    batch: Option<BoxFuture<'static, ()>>,
}

impl Writer {
    pub(super) fn new(store: Arc<DeadLetters>, bridge: &str) -> Self {
        Self {
            store,
            source: format!("bridge/{bridge}"),
            batch: None,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.batch.is_none()
    }

    pub(super) fn begin(&mut self, outbound: Vec<Letter>, inbound: Vec<Letter>) {
        let at_ms = wall_ms();
        let letters = outbound
            .into_iter()
            .map(|letter| (letter, true))
            .chain(inbound.into_iter().map(|letter| (letter, false)));
        let letters = letters.map(
            |(
                Letter {
                    why,
                    reason,
                    message,
                },
                is_outbound,
            )| DeadLetter {
                at_ms,
                reason: match reason {
                    Some(reason) => format!("{}: {}", why.name(), describe(reason, None)),
                    None => why.name().to_owned(),
                },
                content: Content::Message {
                    is_outbound,
                    topic: message.topic.into(),
                    qos: message.qos.bits(),
                    retain: message.retain,
                    properties: message.properties.into(),
                },
                payload: message.payload.into(),
            },
        );
        self.batch = Some(
            self.store
                .clone()
                .put(self.source.clone(), letters.collect())
                .boxed(),
        );
    }

    /// Ready when a batch has been stored.
    pub(super) fn poll_stored(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(batch) = &mut self.batch else {
            return Poll::Pending;
        };
        ready!(batch.poll_unpin(cx));
        self.batch = None;
        Poll::Ready(())
    }
}
