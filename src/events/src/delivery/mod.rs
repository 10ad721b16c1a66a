// SPDX-License-Identifier: Apache-2.0
//! The driver of webhooks, Kafka and sinks: it reads their queues, and owns backoff, health, the rule of blame and dead letters.
//!
//! ```text
//! spools ──► Queue ──► Reader ──┐ loans
//!         (one for each lane)   ├──────► Exporter ──► Sender ──► Receiver (Kafka, HTTP or a database)
//! session ──► SessionReader ────┘            └──────► the shards or a hook
//! ```

mod buffer_file;
mod entry;
mod feed;
mod health;
mod lanes;
mod loan;
mod metrics;
mod oldest;
mod queue;
mod reader;
mod sender;
mod session;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::Context;
use corqtt_shards::outputs::Layout;
use tokio::sync::watch;

pub(crate) use self::buffer_file::BufferFile;
pub(crate) use self::entry::{Entry, Origin};
pub use self::feed::{Exporter, Lender, feed};
pub use self::health::{Health, Problem, Wording};
use self::lanes::Lanes;
pub(crate) use self::loan::Loan;
pub use self::metrics::Metrics;
use self::queue::Queue;
pub(crate) use self::reader::Reader;
pub use self::sender::{Pass, Receiver, Sender, Sequence};
pub use self::session::{SessionLoan, SessionReader};
use crate::lists::Lists;
use crate::spools::Spools;

/// How long the end of a driver waits for its thread, which a program's hook can keep busy.
const END_MAX: Duration = Duration::from_secs(5);

/// What differs between outputs.
#[derive(Debug, Default)]
pub(crate) struct Options {
    /// The lanes beside the default one that have a reader of their own.
    pub(crate) lanes: Vec<String>,
    /// What a release before 0.7.0 has left.
    pub(crate) old: Option<Arc<BufferFile>>,
    /// The output's lists, from which it also drops when it is full.
    pub(crate) lists: Option<Arc<Lists>>,
}

/// The running exporters of one output. Dropping it ends them, and what they were sending stays in the spools.
#[derive(Debug)]
pub(crate) struct Driver {
    metrics: Arc<Metrics>,
    alive: Option<mpsc::Receiver<()>>,
    end: Option<tokio::sync::oneshot::Sender<()>>,
}

impl Driver {
    /// Runs one exporter, for an output that has only the default lane.
    ///
    /// # Errors
    /// When the process has no thread left.
    pub(crate) fn feed(
        spools: &Arc<Spools>,
        thread: &'static str,
        metrics: Arc<Metrics>,
        exporter: impl Exporter<Loan> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let feed = async move |readers: &[Reader]| readers[0].feed(exporter).await;
        Self::start(spools, thread, Options::default(), metrics, feed)
    }

    /// `exporters` gets a reader for the default lane and one for each of `options.lanes`, and runs on a Tokio runtime.
    ///
    /// # Errors
    /// When the process has no thread left.
    pub(crate) fn start(
        spools: &Arc<Spools>,
        thread: &'static str,
        options: Options,
        metrics: Arc<Metrics>,
        exporters: impl AsyncFnOnce(&[Reader]) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let no_thread = || format!("no thread for {}", metrics.output().name());
        let (grown, growth) = watch::channel(());
        metrics.output().on_growth(move || grown.send_replace(()));
        let own = options.lanes.iter().map(|name| Lanes::One(name.clone()));
        let lanes = [Lanes::AllBut(options.lanes.clone())]
            .into_iter()
            .chain(own);
        let reader = |(position, lanes)| {
            let queue = Queue::new(spools.clone(), metrics.clone(), lanes, options.old.clone());
            Reader::new(position, queue, growth.clone())
        };
        let readers = Vec::from_iter(lanes.enumerate().map(reader));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .with_context(no_thread)?;
        let ((end, ended), (running, alive)) = (tokio::sync::oneshot::channel(), mpsc::channel());
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = ended => {}
                    () = oldest::keep_within_limit(&readers, options.lists.as_deref()) => {}
                    () = exporters(&readers) => {}
                }
            });
            drop((readers, options.old, running));
        };
        corqtt_port::threads::spawn(thread, run).with_context(no_thread)?;
        Ok(Self {
            metrics,
            alive: Some(alive),
            end: Some(end),
        })
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Whether a receiver that works has yet to get entries.
    pub(crate) fn is_delivering(&self) -> bool {
        self.metrics.is_up.load(Relaxed) && self.metrics.logged().bytes > 0
    }

    /// Whether a receiver that works has yet to answer for a loan.
    pub(crate) fn has_loan(&self) -> bool {
        self.metrics.is_up.load(Relaxed) && self.metrics.loans.load(Relaxed) > 0
    }

    /// The events that end with the process.
    pub(crate) fn unstored_count(&self) -> u64 {
        let count = |layout| {
            self.metrics.output().with_lanes(layout, |lanes| {
                let unstored = lanes
                    .flat_map(|(_, spools)| spools)
                    .filter(|spool| !spool.is_stored);
                unstored.map(|spool| spool.size.count).sum::<u64>()
            })
        };
        count(Layout::Log) + count(Layout::List)
    }

    /// Whether a stopping broker need wait no longer. A receiver that fails is given up, unless the settings keep its queue
    /// out of the store.
    pub(crate) fn is_flushed(&self) -> bool {
        let is_in_memory =
            || (self.metrics.output().terms()).is_some_and(|terms| terms.is_in_memory);
        self.metrics.logged().bytes == 0
            || self.metrics.has_given_up.load(Relaxed) && !is_in_memory()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.end = None;
        let _ = self.alive.take().map(|alive| alive.recv_timeout(END_MAX));
    }
}
