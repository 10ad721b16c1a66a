// SPDX-License-Identifier: Apache-2.0
//! Keeps events until an `Exporter` has delivered them. The Kafka bridge, each webhook and the presence topics have a buffer.
//!
//! ```text
//!           batches            loans
//! Writer ────────────► buffer ────────► Reader ──► Exporter ──► Kafka, HTTP or the shards
//!        ◄────────────  │ ▲   ◄──────── (one per queue)
//!          "durable"    ▼ │    "done"
//!                       disk
//! ```
//!
//! A buffer has a thread of its own because it waits for the disk. Its exporters share a second thread, so that formatting
//! and sending delay no acknowledgement and no other buffer.

mod disk;
mod entry;
mod file;
mod metrics;
mod options;
mod queue;
mod reader;
mod tally;
mod thread;
mod throttle;
mod transfer;

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use corqtt_port::bridge::Batch;
use corqtt_port::mailbox::{self, Sender};
use tokio::sync::{oneshot, watch};

pub(crate) use entry::Origin;
pub(crate) use file::{DatabaseFile, Schema, insert_encoded};
pub use metrics::Metrics;
pub(crate) use options::{Limits, Options, Queues, Writes};
pub(crate) use queue::Loan;
pub(crate) use reader::{Exporter, Reader};
pub(crate) use thread::Progress;
use thread::{BufferThread, Input};
pub(crate) use throttle::Throttle;
pub(crate) use transfer::{Position, Transfers};

/// Sending ends this long before the deadline of a stop, to leave time for the buffer's last commit.
const LAST_COMMIT: Duration = Duration::from_secs(1);
/// How long a slow disk may take beyond that deadline.
const DISK_GRACE: Duration = Duration::from_secs(5);

/// A running buffer with its exporters. Dropping it waits for the end of [`Self::stop`], or else stops it at once.
#[derive(Debug)]
pub(crate) struct Buffer {
    owner: String,
    writer: Writer,
    stopping: watch::Sender<bool>,
    deadline: Option<Instant>,
    /// Disconnects when the buffer's thread has ended.
    ended: mpsc::Receiver<()>,
}

impl Buffer {
    /// Opens the buffer and starts its threads. `exporters` gets a reader for each queue, and runs on a Tokio runtime.
    ///
    /// # Errors
    /// When the buffer's directory cannot be used, or the process has no thread left.
    pub(crate) fn start(
        options: Options,
        metrics: Arc<Metrics>,
        exporters: impl AsyncFnOnce(Vec<Reader>) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (owner, names) = (options.owner.clone(), options.threads);
        let no_thread = || format!("no thread for {owner}");
        let thread = BufferThread::open(options, metrics.clone())?;
        let (inputs, inbox) = mailbox::blocking();
        let (stopping, mut is_stopping) = watch::channel(false);
        let (ending, ended) = mpsc::channel();
        let reader = |queue| Reader {
            queue,
            inputs: inputs.clone(),
            is_stopping: is_stopping.clone(),
            metrics: metrics.clone(),
        };
        let readers = (0..thread.queue_count()).map(reader).collect();

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .with_context(no_thread)?;
        let send = move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _dropped = is_stopping.wait_for(|_| false) => {}
                    () = exporters(readers) => {}
                }
            });
        };
        let keep = move || {
            thread.run(&inbox);
            drop(ending);
        };
        let [of_buffer, of_exporters] = names;
        corqtt_port::threads::spawn(of_exporters, send).with_context(no_thread)?;
        corqtt_port::threads::spawn(of_buffer, keep).with_context(no_thread)?;
        Ok(Self {
            owner,
            writer: Writer { inputs, metrics },
            stopping,
            deadline: None,
            ended,
        })
    }

    pub(crate) const fn writer(&self) -> &Writer {
        &self.writer
    }

    /// `limits` must not switch the disk on or off.
    pub(crate) fn set_limits(&self, limits: Limits) {
        self.writer.inputs.push(Input::Limits(limits));
    }

    /// The buffer goes to disk, and is sent on until it is empty, its exporters fail or `deadline` has passed.
    pub(crate) fn stop(&mut self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        self.writer
            .inputs
            .push(Input::Stop(deadline - (left / 4).min(LAST_COMMIT)));
        self.stopping.send_replace(true);
        self.deadline = Some(deadline);
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let now = Instant::now();
        if self.deadline.is_none() {
            self.stop(now);
        }
        let left = self.deadline.unwrap_or(now).saturating_duration_since(now);
        if self.ended.recv_timeout(left + DISK_GRACE) == Err(mpsc::RecvTimeoutError::Timeout) {
            log::error!(
                "{}'s disk did not answer in time; records in memory are lost",
                self.owner
            );
        }
    }
}

/// Adds entries to a buffer, from any thread. The caller has added their bytes to the buffer's `Backlog`.
#[derive(Clone, Debug)]
pub struct Writer {
    inputs: Sender<Input>,
    metrics: Arc<Metrics>,
}

impl Writer {
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) fn transfers(&self) -> Transfers {
        Transfers {
            inputs: self.inputs.clone(),
            metrics: self.metrics.clone(),
        }
    }

    pub(crate) fn push_batch(&self, shard: usize, batch: Batch) {
        self.inputs.push(Input::Batch { shard, batch });
    }

    /// Adds entries for which no shard waits.
    pub(crate) fn push(&self, entries: Vec<u8>) {
        self.push_batch(
            0,
            Batch {
                number: 0,
                is_awaited: false,
                entries,
            },
        );
    }

    /// The receiver completes when all entries so far have made `progress` or were dropped, or the buffer has ended.
    pub(crate) fn watch(&self, progress: Progress) -> oneshot::Receiver<()> {
        let (reply, done) = oneshot::channel();
        self.inputs.push(Input::Watch { progress, reply });
        done
    }
}
