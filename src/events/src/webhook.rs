// SPDX-License-Identifier: Apache-2.0
//! One webhook: its queue, its current endpoint and its health.

mod courier;
mod endpoint;
mod exporter;
mod group;
mod health;
mod signature;
mod waiting;

use std::sync::Arc;

use corqtt_port::kernel::{wall_ms, wall_ns};
use serde_json::json;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::dead_letters::{DeadLetters, NotResent, OTHER_TENANT};
use crate::delivery::{BufferFile, Driver, Metrics, Options, Orders, Reader};
use crate::lists::Lists;
use crate::spools::Spools;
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
        host: (&Arc<Spools>, &watch::Sender<Orders>),
        endpoint: Arc<Endpoint>,
        dead_letters: Arc<DeadLetters>,
    ) -> anyhow::Result<(Arc<Self>, Driver)> {
        let (settings, outputs) = (endpoint.settings(), host.0.outputs());
        let metrics = Metrics::new(outputs.get(&settings.output().0), true);
        let lists = Arc::new(Lists::new(host.0.clone(), metrics.output().clone()));
        let options = Options {
            old: BufferFile::open(
                &settings.directory.join("webhook.redb"),
                outputs.node(),
                &metrics,
            )?,
            lists: Some(lists.clone()),
            ..Options::new("webhook-http")
        };
        let webhook = Arc::new(Self {
            node: outputs.node().into(),
            health: Health::new(&settings.name, metrics.clone()),
            waiting: Waiting::open(lists, &settings.directory)?,
            endpoint: watch::Sender::new(endpoint),
        });
        let own = webhook.clone();
        let exporter = async move |readers: &[Reader]| {
            let reader = &readers[0];
            let courier = Courier::new(&own.endpoint, &own.health, reader, dead_letters);
            let http = HttpExporter {
                courier: &courier,
                waiting: &own.waiting,
                reader,
            };
            reader.await_open().await;
            own.waiting.migrate().await;
            tokio::select! {
                () = reader.feed(http) => {}
                () = own.waiting.retry(&courier, reader) => {}
            }
        };
        Ok((webhook, Driver::start(host, options, metrics, exporter)?))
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

    /// The age of the oldest event in the queue, or for how long some client has been failing.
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

    pub(super) fn is_client_waiting(&self, client_id: &str) -> bool {
        self.waiting.contains(client_id)
    }

    /// Sends the event `webhook.test` once, past the queue. Returns the status, or why the request has failed.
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

    /// Requests that wait to be repeated go to the new endpoint at once.
    pub(super) fn set_endpoint(&self, endpoint: Arc<Endpoint>) {
        self.endpoint.send_replace(endpoint);
    }
}
