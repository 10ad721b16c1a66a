// SPDX-License-Identifier: Apache-2.0
//! The handle through which a [hand-over](crate::backlogs) empties or fills a buffer.

use std::sync::Arc;

use anyhow::Context;
use corqtt_port::mailbox::Sender;
use tokio::sync::oneshot;

use super::entry::Origin;
use super::metrics::Metrics;
use super::thread::{Input, Transfer};
use crate::room::Refusal;
use crate::size::Size;

#[derive(Clone, Debug)]
pub(crate) struct Transfers {
    pub(super) inputs: Sender<Input>,
    pub(super) metrics: Arc<Metrics>,
}

/// A queue's oldest entries, as another node is to store them.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) entries: Vec<u8>,
    pub(crate) has_disk: bool,
    pub(crate) end: Position,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Position {
    queue: usize,
    offset: u64,
}

impl Transfers {
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) async fn size(&self) -> Size {
        self.ask(Transfer::Count).await.unwrap_or_default()
    }

    /// Lends nothing more to the exporters, until [`Self::resume`] or the stop. Returns whether one still has a loan.
    pub(crate) async fn pause(&self) -> bool {
        self.ask(Transfer::Pause).await.unwrap_or_default()
    }

    pub(crate) fn resume(&self) {
        self.inputs.push(Input::Transfer(Transfer::Resume));
    }

    /// `None` if the buffer is empty. `node` is this node's name.
    pub(crate) async fn oldest(&self, node: &str) -> anyhow::Result<Option<Outgoing>> {
        let oldest = self.ask(Transfer::Read).await;
        let Some(oldest) = oldest.context("the buffer has ended")?? else {
            return Ok(None);
        };
        let mut entries = Vec::new();
        oldest.copy.decode(&self.metrics, |offset, entry| {
            entry.encode_for_peer(Origin { node, offset }, &mut entries);
        });
        Ok(Some(Outgoing {
            entries,
            has_disk: oldest.has_disk,
            end: Position {
                queue: oldest.queue,
                offset: oldest.copy.end(),
            },
        }))
    }

    pub(crate) fn remove_below(&self, Position { queue, offset }: Position) {
        let remove = Transfer::Remove { queue, end: offset };
        self.inputs.push(Input::Transfer(remove));
    }

    /// Returns when the entries of a peer's [`Outgoing`] are durable.
    pub(crate) async fn store_peer_entries(
        &self,
        entries: Vec<u8>,
        needs_disk: bool,
    ) -> Result<(), Refusal> {
        let store = |reply| Transfer::Store {
            entries,
            needs_disk,
            reply,
        };
        self.ask(store).await.unwrap_or(Err(Refusal::NotConfigured))
    }

    /// `None` if the buffer has ended, as after a reload that removes its webhook.
    async fn ask<T>(&self, transfer: impl FnOnce(oneshot::Sender<T>) -> Transfer) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.inputs.push(Input::Transfer(transfer(reply)));
        answer.await.ok()
    }
}
