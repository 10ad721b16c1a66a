// SPDX-License-Identifier: Apache-2.0
//! What the API and `/metrics` show of the events.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use corqtt_port::bridge::Backlog;
use tokio::sync::watch;

use super::webhook::Webhook;
use crate::buffer::Metrics;

#[derive(Debug, Default)]
pub struct Status {
    /// The events on their way from the shards. It also counts those that are dropped before any buffer.
    pub intake: Backlog,
    /// The events that wait for the ledger.
    pub held_bytes: AtomicU64,
    /// Connections for which a crash would give no `node_down`, because the ledger had failed or was full.
    pub unrecorded: AtomicU64,
    pub node_down: AtomicU64,
    pub topics: Arc<Metrics>,
    pub(super) webhooks: watch::Sender<Option<Vec<Arc<Webhook>>>>,
}

impl Status {
    /// By name; `None` if events have never been on.
    pub fn webhooks(&self) -> Option<Vec<Arc<Webhook>>> {
        self.webhooks.borrow().clone()
    }
}
