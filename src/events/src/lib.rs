// SPDX-License-Identifier: Apache-2.0
//! Reports what clients do: as presence topics, to webhooks, to [Kafka](kafka), and to a program's hook.
//!
//! ```text
//!                     ┌─► webhook ─► HTTP
//! shards ─► spools ───┼─► topics ──► shards
//!   │ ▲               └─► Kafka
//!   ▼ │
//! events thread ─► ledger: Raft, or a file
//! ```
//!
//! Nothing runs, and the shards are not told, until the settings ask for events.
// What only the parts that are left out use stays, and the linker drops it.
#![cfg_attr(not(feature = "full"), allow(unused))]

mod checkpoints;
mod config;
pub mod dead_letters;
pub mod delivery;
mod file;
pub mod growth;
mod healing;
mod hook;
mod intake;
mod json;
#[cfg(feature = "full")]
pub mod kafka;
mod keeper;
mod ledger;
mod lists;
mod migration;
mod outlets;
mod shutdown;
mod spools;
mod status;
mod thread;
mod throttle;
mod topics;
mod webhook;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
#[cfg(feature = "full")]
use corqtt_cluster::{OrphanCursor, Proposer};
use corqtt_port::mailbox::Sender;
use corqtt_settings::{EventName, Settings, StorageWay};
use corqtt_shards::outputs::{Exporters, Outlet, Output, OutputKind, Terms};
use corqtt_shards::{Probe, QueueFull};
use tokio::sync::mpsc::UnboundedReceiver;

pub use config::Config;
use dead_letters::DeadLetters;
use delivery::{Driver, Metrics};
pub use hook::EventHook;
pub use intake::ShardOf;
use intake::{Input, Intake};
use ledger::Ledger;
use outlets::{PRESENCE, SelectingOutlet};
pub use spools::Spools;
pub use status::Status;
pub use webhook::{Endpoint, Waiting, Webhook};

/// The names of the outputs that only this process has a use for.
const TOPICS: &str = "events/topics";
const HOOK: &str = "events/hook";

/// The main thread's handle to the events. Dropping it ends the exporters.
pub struct Events {
    spools: Arc<Spools>,
    dead_letters: Arc<DeadLetters>,
    intake: Arc<Intake>,
    /// Until the events thread runs.
    inputs: Option<UnboundedReceiver<Input>>,
    /// The directory of a single broker's ledger, until that is open.
    ledger_directory: Option<PathBuf>,
    has_store: bool,
    #[cfg(feature = "full")]
    kafka: Option<kafka::Kafka>,
    topics: Option<Driver>,
    hook: Option<Driver>,
    webhooks: BTreeMap<String, (Arc<Webhook>, Driver)>,
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Events {
    /// The shards of these probes must not run yet.
    ///
    /// # Errors
    /// The dead letters of an earlier release cannot be used.
    pub fn new(settings: &Settings, probes: Vec<Sender<Probe>>) -> anyhow::Result<Self> {
        let spools = Spools::new(&settings.node_name, probes);
        let terms = Terms {
            queue_full: Some(QueueFull::DropOldest),
            is_in_memory: true,
            ..Terms::default()
        };
        let outputs = spools.outputs();
        outputs.configure(
            &[OutputKind::Events],
            [TOPICS, HOOK].map(|name| (name.to_owned(), terms.clone())),
        );
        let (intake, inputs) = Intake::new(Status::new(Metrics::new(outputs.get(TOPICS), true)));
        let dead_letters = DeadLetters::open(&settings.events, spools.clone())?;
        dead_letters.add_receivers(&intake.status);
        Ok(Self {
            dead_letters,
            spools,
            intake: Arc::new(intake),
            inputs: Some(inputs),
            ledger_directory: settings
                .cluster
                .is_none()
                .then(|| settings.events.directory.clone()),
            has_store: settings.storage.way != StorageWay::Memory,
            #[cfg(feature = "full")]
            kafka: None,
            topics: None,
            hook: None,
            webhooks: BTreeMap::new(),
        })
    }

    /// Before the first [`Self::apply`]. Kafka need not be there.
    ///
    /// # Errors
    /// When the buffer of an earlier release cannot be used, or the process has no thread left.
    #[cfg(feature = "full")]
    pub fn add_kafka(&mut self, config: kafka::Config) -> anyhow::Result<()> {
        let kafka = kafka::Kafka::start(config, &self.spools, self.dead_letters.clone())?;
        let _ = self.intake.status.kafka.set(kafka.resender.clone());
        self.kafka = Some(kafka);
        Ok(())
    }

    /// Before the first [`Self::apply`]. Returns the hook's queue.
    ///
    /// # Errors
    /// When the process has no thread left.
    pub fn add_hook(&mut self, hook: Box<dyn EventHook>) -> anyhow::Result<Arc<Output>> {
        let output = self.spools.outputs().get(HOOK);
        let metrics = Metrics::new(output.clone(), true);
        self.hook = Some(Driver::feed(&self.spools, "hook-events", metrics, hook)?);
        if self.ledger_directory.is_some() && !self.has_store {
            self.intake.send(Input::Ledger(Ledger::Nowhere));
        }
        Ok(output)
    }

    pub fn status(&self) -> Arc<Status> {
        self.intake.status.clone()
    }

    pub fn dead_letters(&self) -> Arc<DeadLetters> {
        self.dead_letters.clone()
    }

    pub const fn spools(&self) -> &Arc<Spools> {
        &self.spools
    }

    #[cfg(feature = "full")]
    pub fn kafka_metrics(&self) -> Option<Arc<kafka::Metrics>> {
        self.kafka.as_ref().map(|kafka| kafka.metrics.clone())
    }

    /// Whether there are or were webhooks, presence topics, a hook, or sequences for Kafka.
    pub fn is_running(&self) -> bool {
        self.intake.status.webhooks.borrow().is_some()
    }

    /// Puts the settings in force, before the shards start or at SIGHUP. A webhook that is left out keeps its queue.
    ///
    /// # Errors
    /// The ledger or a buffer of an earlier release cannot be opened. The earlier settings then stay.
    pub fn apply(&mut self, config: Config) -> anyhow::Result<()> {
        let mut outlets = Vec::<Box<dyn Outlet>>::new();
        #[cfg(feature = "full")]
        outlets.extend(self.kafka.as_ref().map(kafka::Kafka::outlet));
        let has_presence =
            config.has_presence() || outlets.iter().any(|outlet| outlet.is_sequenced());
        let is_running = has_presence
            || self.hook.is_some()
            || !config.endpoints.is_empty()
            || self.is_running();
        if !is_running && outlets.is_empty() {
            return Ok(());
        }
        let mut added = BTreeMap::new();
        for endpoint in &config.endpoints {
            let name = &endpoint.settings().name;
            if !self.webhooks.contains_key(name) {
                added.insert(
                    name.clone(),
                    Webhook::start(&self.spools, endpoint.clone(), self.dead_letters.clone())?,
                );
            }
        }
        if has_presence || self.hook.is_some() {
            self.start_presence(has_presence || self.has_store, config.has_topics)?;
        }

        let terms = config
            .endpoints
            .iter()
            .map(|endpoint| endpoint.settings().output());
        self.spools
            .outputs()
            .configure(&[OutputKind::Webhook], terms);
        // the drivers that stay in `former` end with it
        let mut former = std::mem::take(&mut self.webhooks);
        former.append(&mut added);
        let output = |driver: &Driver| driver.metrics().output().clone();
        let topics = self.topics.as_ref().filter(|_| config.has_topics);
        outlets.extend(topics.map(|topics| SelectingOutlet::of_events(output(topics), &PRESENCE)));
        let hooked = [PRESENCE, [EventName::Subscribed, EventName::Unsubscribed]].concat();
        outlets.extend(
            self.hook
                .as_ref()
                .map(|hook| SelectingOutlet::of_events(output(hook), &hooked)),
        );
        for endpoint in config.endpoints {
            let (name, (webhook, driver)) = former
                .remove_entry(&endpoint.settings().name)
                .expect("each name is running, and is listed once");
            webhook.set_endpoint(endpoint);
            outlets.push(SelectingOutlet::of_webhook(webhook.clone()));
            self.webhooks.insert(name, (webhook, driver));
        }
        let webhooks = self.webhooks.values().map(|(webhook, _)| webhook.clone());
        self.intake
            .status
            .webhooks
            .send_replace(is_running.then(|| webhooks.collect()));
        self.announce(outlets);
        Ok(())
    }

    /// Returns what to call once clients may connect. An event that was published earlier could miss a subscriber.
    pub fn opener(&self, shard_of: ShardOf) -> impl FnOnce() + Send + use<> {
        let (intake, spools) = (self.intake.clone(), self.spools.clone());
        let dead_letters = self.dead_letters.clone();
        move || {
            dead_letters.clone().migrate();
            let heal = async move || healing::heal_all(dead_letters).await;
            if let Err(error) = thread::spawn("dead-letters", heal) {
                log::error!(error:% = error; "refused messages are sent again only by command until the next start");
            }
            intake.send(Input::Open(shard_of));
            spools.orders.send_modify(|orders| orders.is_open = true);
        }
    }

    /// Keeps the ledger in the cluster, from the opening on.
    #[cfg(feature = "full")]
    pub fn join(&self, cluster: Proposer) {
        let ledger = Ledger::Cluster(cluster, OrphanCursor::default());
        self.intake.send(Input::Ledger(ledger));
    }

    fn start_presence(&mut self, needs_ledger: bool, has_topics: bool) -> anyhow::Result<()> {
        if let Some(directory) = self.ledger_directory.as_ref().filter(|_| needs_ledger) {
            let ledger = Ledger::open(directory, self.spools.outputs().node(), self.status())?;
            self.intake.pass_sequence(ledger.highest_sequence());
            self.intake.send(Input::Ledger(ledger));
            self.ledger_directory = None;
        }
        if has_topics && self.topics.is_none() {
            self.topics = Some(topics::start(
                &self.spools,
                self.intake.status.topics.clone(),
            )?);
        }
        if let Some(inputs) = self.inputs.take() {
            let keeper = keeper::Keeper::new(self.intake.clone(), self.spools.clone());
            thread::spawn("events", async move || keeper.run(inputs).await)
                .context("no thread for the events")?;
        }
        Ok(())
    }

    /// Tells the events thread and the shards who wants the events.
    fn announce(&self, outlets: Vec<Box<dyn Outlet>>) {
        let sequenced = outlets.iter().filter(|outlet| outlet.takes_disconnects());
        self.intake.send(Input::Outputs(
            sequenced.map(|outlet| outlet.output().clone()).collect(),
        ));
        let exporters = Exporters {
            outlets: outlets.into(),
            // it stays, since the ledger must hear of the end of each connection that it has
            ledger: self.inputs.is_none().then(|| self.intake.clone() as _),
        };
        for shard in self.spools.probes() {
            shard.push(Probe::Exporters(exporters.clone()));
        }
    }
}
