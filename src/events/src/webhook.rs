// SPDX-License-Identifier: Apache-2.0
//! One webhook: its buffer, its current endpoint and its health.

mod courier;
mod endpoint;
mod exporter;
mod group;
mod health;
mod signature;
mod waiting;

use std::sync::Arc;

use anyhow::ensure;
use corqtt_port::kernel::{wall_ms, wall_ns};
use serde_json::json;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::buffer::{Buffer, Options, Reader, Writes};
use crate::dead_letters::{DeadLetters, NotResent, OTHER_TENANT};
use crate::lists::Lists;
use crate::room::Refusal;
use courier::Courier;
pub use endpoint::Endpoint;
use exporter::HttpExporter;
pub use health::Health;
use waiting::Waiting;

#[derive(Debug)]
pub struct Webhook {
    node: Arc<str>,
    endpoint: watch::Sender<Arc<Endpoint>>,
    health: Health,
    waiting: Waiting,
}

impl Webhook {
    pub(super) fn start(
        node: Arc<str>,
        endpoint: Arc<Endpoint>,
        dead_letters: Arc<DeadLetters>,
    ) -> anyhow::Result<(Arc<Self>, Buffer)> {
        let settings = endpoint.settings();
        let options = Options {
            owner: format!("webhook {}", settings.name),
            receiver: "the receiver",
            threads: ["webhook-buffer", "webhook-http"],
            file: settings.directory.join("webhook.redb"),
            needs_format_2: true,
            limits: endpoint.limits(),
            writes: Writes::Soon,
            queues: None,
            shards: Vec::new(),
        };
        let health = Health::new(&settings.name);
        let webhook = Arc::new(Self {
            node,
            waiting: Waiting::open(&settings.directory)?,
            endpoint: watch::Sender::new(endpoint),
            health,
        });
        let own = webhook.clone();
        let exporter = async move |readers: Vec<Reader>| {
            let reader = &readers[0];
            let courier = Courier::new(&own.endpoint, &own.health, reader, dead_letters);
            let http = HttpExporter {
                node: &own.node,
                courier: &courier,
                waiting: &own.waiting,
                reader,
            };
            tokio::select! {
                () = reader.feed(http) => {}
                () = own.waiting.retry(&courier) => {}
            }
        };
        let buffer = Buffer::start(options, webhook.health.metrics().clone(), exporter)?;
        Ok((webhook, buffer))
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    pub fn endpoint(&self) -> Arc<Endpoint> {
        self.endpoint.borrow().clone()
    }

    pub const fn health(&self) -> &Health {
        &self.health
    }

    /// Whether the last request has failed, or any client's events wait after a failure.
    pub fn is_failing(&self) -> bool {
        !self.health.is_up() || self.failing_clients() > 0
    }

    /// The waiting clients, except those that are catching up.
    pub fn failing_clients(&self) -> usize {
        self.waiting.failing_clients()
    }

    /// The age of the oldest event in the buffer, or for how long some client has been failing.
    pub fn backlog_age_secs(&self) -> u64 {
        self.health
            .metrics()
            .age_secs()
            .max(self.waiting.failing_secs())
    }

    /// The clients whose events fail while those of others arrive.
    pub fn waiting_clients(&self) -> usize {
        self.waiting.client_count()
    }

    /// The size of those clients' events.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting.bytes()
    }

    /// Those clients' events, and the most bytes that they may have.
    pub(super) fn waiting_lists(&self) -> (Arc<Lists>, u64) {
        (self.waiting.lists(), self.endpoint().settings().disk_bytes)
    }

    /// Stores values of another node's [`Self::waiting_lists`].
    pub(super) async fn store_waiting(
        &self,
        values: Vec<(String, Vec<u8>)>,
    ) -> Result<(), Refusal> {
        let capacity_bytes = self.endpoint().settings().disk_bytes;
        if capacity_bytes == 0 {
            return Err(Refusal::NoDisk);
        }
        self.waiting.store_from_peer(values, capacity_bytes).await
    }

    /// Sends the event `webhook.test` once, past the buffer. Returns the status, or why the request has failed.
    pub async fn test(&self) -> Result<u16, String> {
        let event = json!({"event": "webhook.test", "timestamp": wall_ms(), "node": &*self.node, "clientid": "", "username": ""});
        let id = xxh3_128_with_seed(self.node.as_bytes(), wall_ns());
        let status = self.send_once(id, event.to_string().as_bytes()).await;
        let status = status.map_err(|failure| failure.to_string())?;
        // a change of the endpoint ends the pause
        self.endpoint.send_if_modified(|_| self.health.is_paused());
        Ok(status)
    }

    /// As [`Self::test`], for a dead letter's JSON.
    pub async fn resend(&self, id: u128, event: &[u8]) -> Result<(), NotResent> {
        if !self
            .endpoint()
            .settings()
            .selection
            .covers(group::tenant_in(event).as_deref())
        {
            return Err(NotResent::Refused(OTHER_TENANT.to_owned()));
        }
        match self.send_once(id, event).await {
            Ok(_) => Ok(()),
            Err(failure) if failure.is_outage() => Err(NotResent::Unavailable(failure.to_string())),
            Err(failure) => Err(NotResent::Refused(failure.to_string())),
        }
    }

    async fn send_once(&self, id: u128, event: &[u8]) -> Result<u16, endpoint::Failure> {
        let endpoint = self.endpoint();
        let body = match endpoint.settings().batch {
            1 => event.to_vec(),
            _ => [b"[", event, b"]"].concat(),
        };
        endpoint.post_test(id, body).await
    }

    /// # Errors
    /// The new settings need another file.
    pub(super) fn check_change(&self, new: &Endpoint) -> anyhow::Result<()> {
        let place =
            |to: &Endpoint| (to.settings().disk_bytes > 0).then(|| to.settings().directory.clone());
        ensure!(
            place(&self.endpoint()) == place(new),
            "webhook {}: the place of its buffer has changed; restart the broker to apply that",
            new.settings().name
        );
        Ok(())
    }

    /// Requests that wait to be repeated go to the new endpoint at once.
    pub(super) fn set_endpoint(&self, endpoint: Arc<Endpoint>) {
        self.endpoint.send_replace(endpoint);
    }
}
