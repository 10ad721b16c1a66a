// SPDX-License-Identifier: Apache-2.0
//! Reads one lane of an output's spools.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::feed::{Exporter, Lender, feed};
use super::lanes::Lanes;
use super::loan::Loan;
use super::metrics::Metrics;
use super::queue::Queue;
use crate::spools::{Orders, RETRY};

/// An exporter's end of its lane.
#[derive(Debug)]
pub(crate) struct Reader {
    /// 0 for the default lane, and then those of [`Options::lanes`](super::Options::lanes).
    position: usize,
    lanes: Lanes,
    queue: Mutex<Queue>,
    orders: watch::Receiver<Orders>,
    growth: watch::Receiver<()>,
    /// Has changed if a spool has grown since the last loan was asked for.
    growth_since_loan: Mutex<watch::Receiver<()>>,
    metrics: Arc<Metrics>,
}

impl Reader {
    pub(super) fn new(position: usize, queue: Queue, growth: watch::Receiver<()>) -> Self {
        Self {
            position,
            lanes: queue.lanes.clone(),
            orders: queue.spools.orders.subscribe(),
            metrics: queue.metrics.clone(),
            queue: queue.into(),
            growth_since_loan: growth.clone().into(),
            growth,
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Changes when any spool of the output has got more.
    pub(crate) fn growth(&self) -> watch::Receiver<()> {
        self.growth.clone()
    }

    pub(crate) async fn await_open(&self) {
        self.await_orders(|orders| orders.is_open).await;
    }

    pub(crate) async fn await_unpaused(&self) {
        self.await_orders(|orders| !orders.is_paused).await;
    }

    /// Lends the lane's entries to `exporter`. Never returns.
    pub(crate) async fn feed(&self, exporter: impl Exporter<Loan>) {
        self.await_open().await;
        self.queue.lock().await.migrate().await;
        feed(self, exporter).await;
    }

    /// Adds about `bytes` of further entries to the current loan, and returns those. `None`: there are none now.
    pub(crate) async fn extend_loan(&self, bytes: usize) -> Option<Loan> {
        if self.orders.borrow().is_paused {
            return None;
        }
        self.queue.lock().await.lend(bytes).await
    }

    pub(super) fn oldest_ms(&self) -> Option<u64> {
        let spools = self.lanes.spools(self.metrics.output());
        spools
            .iter()
            .map(|spool| spool.oldest_ms.unwrap_or(0))
            .min()
    }

    pub(super) async fn drop_oldest(&self, bytes: usize) -> bool {
        self.queue.lock().await.drop_oldest(bytes).await
    }

    async fn await_orders(&self, are_met: impl FnMut(&Orders) -> bool) {
        // the queue keeps the sender alive
        let _ = self.orders.clone().wait_for(are_met).await;
    }
}

impl Lender for Reader {
    type Loan = Loan;

    async fn lend(&self, bytes: usize) -> Option<Loan> {
        self.await_unpaused().await;
        self.growth_since_loan.lock().await.mark_unchanged();
        self.metrics.loans.fetch_add(1, Relaxed);
        let loan = self.queue.lock().await.lend(bytes).await;
        self.metrics.loans.fetch_sub(loan.is_none().into(), Relaxed);
        loan
    }

    async fn end_loan(&self) {
        self.queue.lock().await.end_loan().await;
        self.metrics.loans.fetch_sub(1, Relaxed);
    }

    async fn await_messages(&self) {
        let mut growth = self.growth_since_loan.lock().await;
        if self.oldest_ms().is_some() || self.queue.lock().await.has_file_chunks() {
            // they cannot be read yet
            return drop(timeout(RETRY, growth.changed()).await);
        }
        // the other lanes' growth wakes this one too
        while self.oldest_ms().is_none() {
            if growth.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn lane(&self) -> usize {
        self.position
    }

    fn is_stopping(&self) -> bool {
        self.orders.borrow().is_stopping
    }

    async fn await_stop(&self) {
        self.await_orders(|orders| orders.is_stopping).await;
    }
}
