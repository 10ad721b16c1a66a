// SPDX-License-Identifier: Apache-2.0
//! The Kafka bridge: turns what clients do into comqtt's records and delivers them at least once.
//!
//! ```text
//!           batches            loans                     records
//! shards ────────────► buffer ────────► producer ─────────────────► Kafka
//!        ◄────────────  │ ▲   ◄──────── (one per Kafka topic)
//!          "durable"    ▼ │    "done"
//!                       disk
//! ```
//!
//! The buffer has a thread of its own because it waits for the disk. The producers share a second thread, so that
//! formatting and compressing records delays no acknowledgement.

mod buffer;
mod config;
mod disk;
mod health;
mod kafka;
mod metrics;
mod partitioner;
mod producer;
mod queue;
mod record;
mod reserve;
mod routes;
mod sender;

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use corqtt_port::bridge::{Backlog, Batch, FromBridge, Port, Sink};
use corqtt_port::mailbox::{self, Sender};
use corqtt_shards::ToShard;
use tokio::sync::watch;

use buffer::{Buffer, Input};
pub(crate) use config::Config;
use config::Full;
pub(crate) use metrics::Metrics;
use reserve::Reserve;

/// Sending ends this long before the deadline of a stop, to leave time for the buffer's last commit.
const LAST_COMMIT: Duration = Duration::from_secs(1);
/// How long a slow disk may take beyond that deadline.
const DISK_GRACE: Duration = Duration::from_secs(5);

/// The running bridge.
#[derive(Debug)]
pub(crate) struct Bridge {
    buffer: Sender<Input>,
    metrics: Arc<Metrics>,
    stopping: watch::Sender<bool>,
    /// Disconnects when the buffer's thread has ended.
    ended: mpsc::Receiver<()>,
}

impl Bridge {
    /// Opens the buffer, starts the threads and attaches the bridge to the shards of these inboxes, which must not
    /// run yet. Kafka need not be there.
    ///
    /// # Errors
    /// When the buffer's directory cannot be used, or the process has no thread left.
    pub(crate) fn start(config: Config, shards: &[Sender<ToShard>]) -> anyhow::Result<Self> {
        let config = Arc::new(config);
        let refuses_above = (config.buffer.full == Full::Refuse).then(|| config.capacity_bytes());
        let backlog = Arc::new(Backlog::new(refuses_above));
        let place = format!(
            "topic {} at {}",
            config.routes.default_topic(),
            config.kafka.brokers.join(", ")
        );
        let metrics = Arc::new(Metrics::new(backlog.clone(), place));
        let reserve = Arc::new(Reserve::new(config.clone(), backlog.clone()));
        let (to_buffer, inbox) = mailbox::blocking();
        let (stopping, is_stopping) = watch::channel(false);
        let (ending, ended) = mpsc::channel();

        let buffer = Buffer::open(config.clone(), metrics.clone(), shards.to_vec())?;
        let producers = producer::Parts {
            config: config.clone(),
            metrics: metrics.clone(),
            reserve: reserve.clone(),
            buffer: to_buffer.clone(),
            is_stopping,
        };
        producer::start(producers, buffer.queue_count()).context("no thread for the bridge")?;
        let run = move || {
            buffer.run(&inbox);
            drop(ending);
        };
        let thread = std::thread::Builder::new().name("bridge-buffer".to_owned());
        thread.spawn(run).context("no thread for the bridge")?;

        for (shard, inbox) in shards.iter().enumerate() {
            let (buffer, reserve) = (to_buffer.clone(), reserve.clone());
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
            buffer: to_buffer,
            metrics,
            stopping,
            ended,
        })
    }

    pub(crate) fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// Writes the buffer to disk, then sends on until it is empty, Kafka fails or `deadline` has passed.
    pub(crate) fn stop(self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        let last_commit = (left / 4).min(LAST_COMMIT);
        self.buffer.push(Input::Stop(deadline - last_commit));
        self.stopping.send_replace(true);
        if self.ended.recv_timeout(left + DISK_GRACE) == Err(mpsc::RecvTimeoutError::Timeout) {
            log::error!("the bridge's disk did not answer in time; records in memory are lost");
        }
    }
}

#[derive(Debug)]
struct ShardSink {
    shard: usize,
    buffer: Sender<Input>,
    reserve: Arc<Reserve>,
}

impl Sink for ShardSink {
    fn push(&self, batch: Batch) {
        let shard = self.shard;
        self.buffer.push(Input::Batch { shard, batch });
    }

    fn admits(&self, topic: Option<&str>, bytes: usize) -> bool {
        self.reserve.admits(topic, bytes)
    }
}
