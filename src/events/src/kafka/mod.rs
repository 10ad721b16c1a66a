// SPDX-License-Identifier: Apache-2.0
//! The Kafka bridge: turns what clients do into comqtt's records and delivers them at least once.
//!
//! The events wait in a `Buffer`, with a queue for each Kafka topic. The producers are its exporters.

mod client;
mod config;
mod health;
mod ineffective;
mod metrics;
mod partitioner;
mod producer;
mod record;
mod reserve;
mod routes;
mod sender;

use std::sync::Arc;
use std::time::Instant;

use corqtt_port::bridge::{Backlog, Batch, FromBridge, Port, Sink};
use corqtt_port::mailbox::Sender;
use corqtt_settings::BufferFull;
use corqtt_shards::ToShard;

use crate::buffer::{Buffer, Options, Writer};
pub use config::Config;
pub use metrics::Metrics;
use reserve::Reserve;

/// The running bridge.
#[derive(Debug)]
pub struct KafkaSink {
    buffer: Buffer,
    metrics: Arc<Metrics>,
    has_sequence: bool,
}

impl KafkaSink {
    /// Opens the buffer, starts the threads and attaches the bridge to the shards of these inboxes, which must not
    /// run yet. Kafka need not be there.
    ///
    /// # Errors
    /// When the buffer's directory cannot be used, or the process has no thread left.
    pub fn start(config: Config, shards: &[Sender<ToShard>]) -> anyhow::Result<Self> {
        let config = Arc::new(config);
        let refuses_above =
            (config.buffer.limits.full == BufferFull::Refuse).then(|| config.capacity_bytes());
        let backlog = Arc::new(Backlog::new(refuses_above));
        let place = format!(
            "topic {} at {}",
            config.routes.default_topic,
            config.kafka.brokers.join(", ")
        );
        for warning in config.selector().warnings() {
            log::warn!("{warning}");
        }
        let metrics = Metrics::new(backlog.clone(), place, config.selector().clone());
        let metrics = Arc::new(metrics);
        let reserve = Arc::new(Reserve::new(config.clone(), backlog.clone()));
        let options = Options {
            owner: "the bridge".to_owned(),
            receiver: "Kafka",
            threads: ["kafka-buffer", "kafka-producer"],
            file: config.buffer.directory.join("bridge.redb"),
            needs_format_2: config.has_sequence,
            limits: config.buffer.limits,
            writes: config.writes(),
            queues: Some(config.routes.clone()),
            shards: shards.to_vec(),
        };
        let parts = producer::Parts {
            config: config.clone(),
            metrics: metrics.clone(),
            reserve: reserve.clone(),
        };
        let producers = async move |readers: Vec<_>| producer::run(&parts, &readers).await;
        let buffer = Buffer::start(options, metrics.buffer.clone(), producers)?;

        for (shard, inbox) in shards.iter().enumerate() {
            let (buffer, reserve) = (buffer.writer().clone(), reserve.clone());
            inbox.push(ToShard::Bridge(FromBridge::Attach(Box::new(Port {
                topics: config.topics.clone(),
                filters: config.filters.clone(),
                acks_wait: config.acks_wait,
                backlog: backlog.clone(),
                sink: Box::new(ShardSink {
                    shard,
                    buffer,
                    reserve,
                }),
            }))));
        }
        Ok(Self {
            buffer,
            metrics,
            has_sequence: config.has_sequence,
        })
    }

    /// Where the events thread puts the bridge's entries, and whether connects and disconnects are to have a `sequence`.
    pub fn input(&self) -> (Writer, bool) {
        (self.buffer.writer().clone(), self.has_sequence)
    }

    pub fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// Writes the buffer to disk, then sends on until it is empty, Kafka fails or `deadline` has passed.
    pub fn stop(mut self, deadline: Instant) {
        self.buffer.stop(deadline);
    }
}

#[derive(Debug)]
struct ShardSink {
    shard: usize,
    buffer: Writer,
    reserve: Arc<Reserve>,
}

impl Sink for ShardSink {
    fn push(&self, batch: Batch) {
        self.buffer.push_batch(self.shard, batch);
    }

    fn admits(&self, topic: Option<&str>, bytes: usize) -> bool {
        self.reserve.admits(topic, bytes)
    }
}
