// SPDX-License-Identifier: Apache-2.0
//! What the API and `/metrics` show of the events.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use corqtt_platform::delivery::NotAccepted;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::webhook::Webhook;
use crate::dead_letters::{Content, DeadLetter, Receivers};
use crate::delivery::Metrics;

#[derive(Debug)]
pub struct Status {
    /// The bytes of the events that wait for the ledger, and the events that had no room to.
    pub held_bytes: AtomicU64,
    pub dropped: AtomicU64,
    /// Connections for which a crash would give no `node_down`, because the ledger had failed or was full.
    pub unrecorded: AtomicU64,
    pub node_down: AtomicU64,
    pub topics: Arc<Metrics>,
    pub(super) webhooks: watch::Sender<Option<Vec<Arc<Webhook>>>>,
    #[cfg(feature = "full")]
    pub(super) kafka: OnceLock<crate::kafka::Resender>,
}

impl Status {
    pub(super) fn new(topics: Arc<Metrics>) -> Self {
        Self {
            held_bytes: 0.into(),
            dropped: 0.into(),
            unrecorded: 0.into(),
            node_down: 0.into(),
            topics,
            webhooks: watch::Sender::default(),
            #[cfg(feature = "full")]
            kafka: OnceLock::new(),
        }
    }

    /// By name; `None` if events have never been on.
    pub fn webhooks(&self) -> Option<Vec<Arc<Webhook>>> {
        self.webhooks.borrow().clone()
    }

    /// `None` without the Kafka bridge.
    #[cfg(feature = "full")]
    pub fn kafka(&self) -> Option<&crate::kafka::Resender> {
        self.kafka.get()
    }
}

impl Receivers for Status {
    fn retry<'a>(
        &'a self,
        source: &'a str,
        letter: &'a DeadLetter,
    ) -> BoxFuture<'a, Option<Result<(), NotAccepted>>> {
        Box::pin(async move {
            match letter.content {
                #[cfg(feature = "full")]
                Content::Record { .. } => Some(self.kafka()?.resend(letter).await),
                Content::Event { id, .. } => {
                    let (name, all) = (source.strip_prefix("webhook/")?, self.webhooks()?);
                    let mut all = all.iter();
                    let webhook = all.find(|each| each.endpoint().settings().name == name)?;
                    Some(webhook.resend(id, &letter.payload).await)
                }
                _ => None,
            }
        })
    }
}
