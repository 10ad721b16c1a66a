// SPDX-License-Identifier: Apache-2.0
//! One webhook: its queue, its current endpoint and its health.

mod endpoint;
mod exporter;
mod group;
mod receiver;
mod signature;
mod waiting;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use corqtt_platform::delivery::{NotAccepted, OTHER_TENANT};
use corqtt_port::kernel::{wall_ms, wall_ns};
use corqtt_port::locks::lock;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::dead_letters::DeadLetters;
use crate::delivery::{BufferFile, Driver, Health, Metrics, Options, Reader, Sender};
use crate::lists::Lists;
use crate::spools::Spools;
pub use endpoint::Endpoint;
use receiver::{HttpReceiver, WORDING};
pub use waiting::Waiting;

#[derive(Debug)]
pub struct Webhook {
    node: Arc<str>,
    /// Its name among the sources of dead letters.
    source: String,
    endpoint: Mutex<Arc<Endpoint>>,
    health: Health,
    /// Events of the current loan keep failing, whatever became of the last request.
    is_held_up: AtomicBool,
    waiting: Waiting,
}

impl Webhook {
    pub(super) fn start(
        spools: &Arc<Spools>,
        endpoint: Arc<Endpoint>,
        dead_letters: Arc<DeadLetters>,
    ) -> anyhow::Result<(Arc<Self>, Driver)> {
        let (settings, outputs) = (endpoint.settings(), spools.outputs());
        let metrics = Metrics::new(outputs.get(&settings.output().0), true);
        let lists = Arc::new(Lists::new(spools.clone(), metrics.output().clone()));
        let options = Options {
            old: BufferFile::open(
                &settings.directory.join("webhook.redb"),
                outputs.node(),
                &metrics,
            )?,
            lists: Some(lists.clone()),
            lanes: Vec::new(),
        };
        let webhook = Arc::new(Self {
            node: outputs.node().into(),
            source: format!("webhook/{}", settings.name),
            health: Health::new(&WORDING, &settings.name, metrics.clone(), 1),
            is_held_up: false.into(),
            waiting: Waiting::open(lists, &settings.directory)?,
            endpoint: Mutex::new(endpoint),
        });
        let own = webhook.clone();
        let exporter = async move |readers: &[Reader]| {
            let (reader, webhook) = (&readers[0], &*own);
            let senders = [exporter::BACKOFF, waiting::BACKOFF]
                .map(|backoff| Sender::new(reader, &webhook.health, &dead_letters, backoff));
            let [for_queue, for_lists] = senders
                .each_ref()
                .map(|sender| HttpReceiver { webhook, sender });
            reader.await_open().await;
            webhook.waiting.migrate().await;
            tokio::select! {
                () = reader.feed(for_queue) => {}
                () = webhook.waiting.retry(for_lists) => {}
            }
        };
        let driver = Driver::start(spools, "webhook-http", options, metrics, exporter)?;
        Ok((webhook, driver))
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    pub fn endpoint(&self) -> Arc<Endpoint> {
        lock(&self.endpoint).clone()
    }

    pub const fn health(&self) -> &Health {
        &self.health
    }

    /// The clients whose events fail while those of others arrive.
    pub const fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    /// Whether the last request has failed, or any client's events wait after a failure.
    pub fn is_failing(&self) -> bool {
        !self.health.is_up()
            || self.is_held_up.load(Relaxed)
            || self.endpoint().held_for().is_some()
            || self.waiting.failing_clients() > 0
    }

    /// The receiver has answered 410.
    pub fn is_paused(&self) -> bool {
        self.endpoint().is_paused()
    }

    /// The age of the oldest event in the queue, or for how long some client has been failing.
    pub fn backlog_age_secs(&self) -> u64 {
        self.health
            .metrics()
            .age_secs()
            .max(self.waiting.failing_secs())
    }

    /// Sends the event `webhook.test` once, past the queue. Returns the status, or why the request has failed.
    pub async fn test(&self) -> Result<u16, String> {
        let event = json!({"event": "webhook.test", "timestamp": wall_ms(), "node": &*self.node, "clientid": "", "username": ""});
        let id = xxh3_128_with_seed(self.node.as_bytes(), wall_ns());
        let endpoint = self.endpoint();
        let status = endpoint.test(id, event.to_string().as_bytes()).await;
        let status = status.map_err(|failure| failure.to_string())?;
        if endpoint.end_pause() {
            self.health.resume();
        }
        Ok(status)
    }

    /// Sends a dead letter's JSON once, past the queue.
    pub async fn resend(&self, id: u128, event: &[u8]) -> Result<(), NotAccepted> {
        let (endpoint, tenant) = (self.endpoint(), group::tenant_in(event));
        if !endpoint.settings().selection.covers(tenant.as_deref()) {
            return Err(NotAccepted::Refused(OTHER_TENANT.to_owned()));
        }
        if endpoint.held_for().is_some() {
            let why = "the receiver has asked for a pause, with 410 or Retry-After";
            return Err(NotAccepted::Failed(why.to_owned()));
        }
        endpoint
            .resend(id, event)
            .await
            .map_err(|answer| answer.map_failure(|failure| failure.to_string()))?;
        self.health.metrics().sent.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Requests that wait to be repeated go to the new endpoint at once.
    pub(super) fn set_endpoint(&self, endpoint: Arc<Endpoint>) {
        *lock(&self.endpoint) = endpoint;
        self.health.resume();
    }
}
