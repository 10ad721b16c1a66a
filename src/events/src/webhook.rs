// SPDX-License-Identifier: Apache-2.0
//! One webhook: its buffer, its current endpoint and its health.

mod endpoint;
mod health;
mod signature;
mod sink;

use std::sync::Arc;

use anyhow::ensure;
use corqtt_port::kernel::{wall_ms, wall_ns};
use serde_json::json;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::buffer::{Buffer, Options, Reader, Writes};
pub use endpoint::Endpoint;
pub use health::Health;
use sink::HttpSink;

#[derive(Debug)]
pub struct Webhook {
    node: Arc<str>,
    endpoint: watch::Sender<Arc<Endpoint>>,
    health: Health,
}

impl Webhook {
    pub(super) fn start(
        node: Arc<str>,
        endpoint: Arc<Endpoint>,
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
            endpoint: watch::Sender::new(endpoint),
            health,
        });
        let own = webhook.clone();
        let sink = async move |readers: Vec<Reader>| {
            let reader = &readers[0];
            reader
                .feed(HttpSink::new(&own.node, &own.endpoint, &own.health, reader))
                .await;
        };
        let buffer = Buffer::start(options, webhook.health.metrics().clone(), sink)?;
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

    /// Sends the event `webhook.test` once, past the buffer. Returns the status, or why the request has failed.
    pub async fn test(&self) -> Result<u16, String> {
        let endpoint = self.endpoint();
        let event = json!({"event": "webhook.test", "timestamp": wall_ms(), "node": &*self.node, "clientid": "", "username": ""});
        let body = if endpoint.settings().batch > 1 {
            json!([event])
        } else {
            event
        };
        let id = xxh3_128_with_seed(self.node.as_bytes(), wall_ns());
        endpoint
            .post_test(id, body.to_string().into_bytes())
            .await
            .map_err(|failure| failure.to_string())
    }

    /// # Errors
    /// The new settings need another file.
    pub(super) fn check_change(&self, new: &Endpoint) -> anyhow::Result<()> {
        let place =
            |of: &Endpoint| (of.settings().disk_bytes > 0).then(|| of.settings().directory.clone());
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
