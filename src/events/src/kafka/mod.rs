// SPDX-License-Identifier: Apache-2.0
//! The Kafka bridge: turns what clients do into comqtt's records and delivers them at least once.
//!
//! The events wait in spools, with a lane for each Kafka topic. The producers are their exporters.

mod client;
mod config;
mod ineffective;
mod letters;
mod metrics;
mod outlet;
mod partitioner;
mod producer;
mod receiver;
mod record;
mod routes;

use std::sync::Arc;

use corqtt_shards::outputs::{Outlet, OutputKind};
use tokio::sync::mpsc;

use crate::dead_letters::DeadLetters;
use crate::delivery::{self, BufferFile, Driver, Options, Reader};
use crate::spools::Spools;
pub use config::Config;
pub use letters::Resender;
pub use metrics::Metrics;
use outlet::KafkaOutlet;

/// The running bridge.
#[derive(Debug)]
pub(crate) struct Kafka {
    pub(crate) driver: Driver,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) resender: Resender,
}

impl Kafka {
    /// Kafka need not be there.
    ///
    /// # Errors
    /// When the buffer of an earlier release cannot be used, or the process has no thread left.
    pub(crate) fn start(
        config: Config,
        spools: &Arc<Spools>,
        dead_letters: Arc<DeadLetters>,
    ) -> anyhow::Result<Self> {
        let (outputs, name) = (spools.outputs(), OutputKind::Kafka.name());
        outputs.configure(
            &[OutputKind::Kafka],
            [(name.to_owned(), config.terms.clone())],
        );
        for warning in config.selector().warnings() {
            log::warn!("{warning}");
        }
        let queue = delivery::Metrics::new(outputs.get(name), false);
        let options = Options {
            lanes: config.routes.other_topics.clone(),
            old: BufferFile::open(&config.directory.join("bridge.redb"), &config.node, &queue)?,
            lists: None,
        };
        let metrics = Arc::new(Metrics::new(queue.clone(), config));
        let own = metrics.clone();
        let (resend_to, resends) = mpsc::channel(1);
        let producers = async move |readers: &[Reader]| {
            producer::run(&own.config, &own.health, &dead_letters, readers, resends).await;
        };
        Ok(Self {
            driver: Driver::start(spools, "kafka-producer", options, queue, producers)?,
            metrics,
            resender: Resender(resend_to),
        })
    }

    pub(crate) fn outlet(&self) -> Box<dyn Outlet> {
        Box::new(KafkaOutlet(self.metrics.clone()))
    }
}
