// SPDX-License-Identifier: Apache-2.0
//! One backlog of this node, behind the same steps whether a buffer holds it, a file of lists, or both.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use corqtt_platform::blocking::blocking;
use tokio::time::sleep;

use super::inventory::{DEAD_LETTERS, KAFKA, WEBHOOK};
use super::page::{Base64, Content, Page, unreadable};
use crate::buffer::{Position, Transfers};
use crate::dead_letters::DeadLetters;
use crate::lists::{Key, Lists};
use crate::room::{self, Refusal};
use crate::size::Size;
use crate::webhook::Webhook;

/// A buffer whose receiver works is behind when its oldest entry has this age.
const BEHIND_SECS: u64 = 2;
const LOAN_POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(super) enum Backlog {
    Kafka(Transfers),
    /// With the events of its waiting clients.
    Webhook(Arc<Webhook>, Transfers),
    DeadLetters(Arc<DeadLetters>),
}

/// Where a page is in its backlog.
#[derive(Debug, Hash)]
pub(super) enum Place {
    Buffer(Position),
    Lists(Vec<Key>),
}

impl Backlog {
    /// Names the same backlog on all nodes.
    pub(super) fn source(&self) -> String {
        match self {
            Self::Kafka(_) => KAFKA.to_owned(),
            Self::Webhook(webhook, _) => format!("{WEBHOOK}{}", webhook.endpoint().settings().name),
            Self::DeadLetters(_) => DEAD_LETTERS.to_owned(),
        }
    }

    /// Events move from a buffer into lists, so this order misses none.
    pub(super) async fn size(&self) -> Size {
        let mut sizes = Vec::new();
        if let Some(buffer) = self.buffer() {
            sizes.push(buffer.size().await);
        }
        sizes.extend(self.lists().map(|(lists, _)| lists.size()));
        sizes.into_iter().sum()
    }

    /// False if the backlog is only what passes through a buffer on its way to a receiver that keeps up.
    pub(super) fn is_behind(&self) -> bool {
        let is_late = |buffer: &Transfers| buffer.metrics().age_secs() >= BEHIND_SECS;
        self.buffer().is_some_and(is_late)
            || self.lists().is_some_and(|(lists, _)| lists.len() > 0)
            || !self.is_receiver_up()
    }

    pub(super) fn is_being_delivered(&self) -> bool {
        let has_entries = |buffer: &Transfers| buffer.metrics().backlog.total_bytes() > 0;
        self.is_receiver_up() && self.buffer().is_some_and(has_entries)
    }

    /// Keeps the exporters from sending what is handed over. One whose receiver works has `loan_max` to end its loan, of
    /// which a peer would otherwise send the delivered part again.
    pub(super) async fn pause(&self, loan_max: Duration) {
        let deadline = Instant::now() + loan_max;
        while let Some(buffer) = self.buffer()
            && buffer.pause().await
            && self.is_receiver_up()
            && Instant::now() < deadline
        {
            sleep(LOAN_POLL).await;
        }
    }

    pub(super) fn resume(&self) {
        if let Some(buffer) = self.buffer() {
            buffer.resume();
        }
    }

    /// `None` if the backlog is empty. A client's waiting events are older than those in the buffer, so they come first.
    pub(super) async fn read_oldest_page(
        &self,
        node: &str,
    ) -> anyhow::Result<Option<(Page, Place)>> {
        let page = |content, place| (Page::new(self.source(), (node, &place), content), place);
        if let Some((lists, capacity_bytes)) = self.lists() {
            let rows = blocking(move || lists.first(room::page_bytes(capacity_bytes))).await?;
            if !rows.is_empty() {
                let split =
                    |(key, value): (Key, Vec<u8>)| ((key.0.clone(), Base64::encode(&value)), key);
                let (values, keys) = rows.into_iter().map(split).unzip();
                return Ok(Some(page(Content::Values(values), Place::Lists(keys))));
            }
        }
        let Some(buffer) = self.buffer() else {
            return Ok(None);
        };
        Ok(buffer.oldest(node).await?.map(|oldest| {
            let content = Content::Entries {
                entries: Base64::encode(&oldest.entries),
                needs_disk: oldest.has_disk,
            };
            page(content, Place::Buffer(oldest.end))
        }))
    }

    pub(super) async fn remove_page(&self, place: Place) -> anyhow::Result<()> {
        match (place, self.buffer(), self.lists()) {
            (Place::Buffer(end), Some(buffer), _) => buffer.remove_below(end),
            (Place::Lists(keys), _, Some((lists, _))) => {
                blocking(move || lists.remove_each(&keys)).await?;
            }
            _ => unreachable!("a place comes from `oldest` of the same backlog"),
        }
        Ok(())
    }

    /// Returns when a peer's page is durable.
    pub(super) async fn store_peer_page(&self, content: &Content) -> Result<(), Refusal> {
        match content {
            Content::Entries {
                entries,
                needs_disk,
            } => {
                let buffer = self.buffer().ok_or_else(unreadable)?;
                buffer
                    .store_peer_entries(entries.decode()?, *needs_disk)
                    .await
            }
            Content::Values(encoded) => {
                let mut values = Vec::new();
                for (list, value) in encoded {
                    values.push((list.clone(), value.decode()?));
                }
                match self {
                    Self::Webhook(webhook, _) => webhook.store_waiting(values).await,
                    Self::DeadLetters(letters) => letters.clone().store_from_peer(values).await,
                    Self::Kafka(_) => Err(unreadable()),
                }
            }
        }
    }

    fn is_receiver_up(&self) -> bool {
        match self {
            Self::Kafka(buffer) => buffer.metrics().is_up.load(Relaxed),
            Self::Webhook(webhook, _) => webhook.health().is_up(),
            Self::DeadLetters(_) => false,
        }
    }

    const fn buffer(&self) -> Option<&Transfers> {
        match self {
            Self::Kafka(buffer) | Self::Webhook(_, buffer) => Some(buffer),
            Self::DeadLetters(_) => None,
        }
    }

    /// With the most bytes that they may have.
    fn lists(&self) -> Option<(Arc<Lists>, u64)> {
        match self {
            Self::Kafka(_) => None,
            Self::Webhook(webhook, _) => Some(webhook.waiting_lists()),
            Self::DeadLetters(letters) => Some(letters.lists()),
        }
    }
}
