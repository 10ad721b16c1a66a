// SPDX-License-Identifier: Apache-2.0
//! The interface between a lane and the exporter that delivers it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::Orders;
use super::entry::Entry;
use super::lanes::Lanes;
use super::loan::Loan;
use super::metrics::Metrics;
use super::queue::Queue;
use crate::spools::RETRY;

/// Delivers the entries of one lane. It gets the next [`Loan`] only when it is done with the last.
pub(crate) trait Exporter {
    /// About how many bytes the exporter takes at a time. After a crash, that much may be sent again.
    fn loan_bytes(&self) -> usize;

    /// Returns when each entry is delivered, stored elsewhere, or dropped by its queue.
    async fn deliver(&mut self, loan: &Loan);

    /// How long to wait after a loan of `bytes`, so that the next one is not tiny.
    fn linger(&self, _bytes: usize) -> Duration {
        Duration::ZERO
    }

    /// How long the lane may stay empty before [`Self::probe`] is called.
    fn probe_after(&self) -> Duration {
        Duration::MAX
    }

    /// Checks the receiver, so that a problem shows before entries wait for it.
    async fn probe(&mut self) {}
}

/// An exporter's end of its lane.
#[derive(Debug)]
pub(crate) struct Reader {
    /// 0 for the default lane, and then those of [`Options::lanes`](super::Options::lanes).
    pub(crate) position: usize,
    lanes: Lanes,
    queue: Mutex<Queue>,
    orders: watch::Receiver<Orders>,
    growth: watch::Receiver<()>,
    metrics: Arc<Metrics>,
}

impl Reader {
    pub(super) fn new(
        position: usize,
        lanes: Lanes,
        queue: Queue,
        (orders, growth): (watch::Receiver<Orders>, watch::Receiver<()>),
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            position,
            lanes,
            queue: queue.into(),
            orders,
            growth,
            metrics,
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
    pub(crate) async fn feed(&self, mut exporter: impl Exporter) {
        self.await_open().await;
        self.queue.lock().await.migrate(&self.lanes).await;
        let mut growth = self.growth();
        loop {
            self.await_unpaused().await;
            growth.mark_unchanged();
            self.metrics.loans.fetch_add(1, Relaxed);
            let loan = self
                .queue
                .lock()
                .await
                .lend(&self.lanes, exporter.loan_bytes())
                .await;
            if let Some(loan) = &loan {
                exporter.deliver(loan).await;
                self.queue.lock().await.end_loan().await;
            }
            self.metrics.loans.fetch_sub(1, Relaxed);
            match loan.map(|loan| exporter.linger(loan.bytes())) {
                Some(Duration::ZERO) => {}
                Some(linger) => sleep(linger).await,
                None if self.has_entries().await => drop(timeout(RETRY, growth.changed()).await),
                None => {
                    if timeout(exporter.probe_after(), self.await_entries(&mut growth))
                        .await
                        .is_err()
                    {
                        exporter.probe().await;
                    }
                }
            }
        }
    }

    /// Adds about `bytes` of further entries to the current loan, and returns those. `None`: there are none now.
    pub(crate) async fn extend_loan(&self, bytes: usize) -> Option<Loan> {
        if self.orders.borrow().is_paused {
            return None;
        }
        self.queue.lock().await.lend(&self.lanes, bytes).await
    }

    /// See [`Loan::decode`].
    pub(crate) fn decode<'a, T>(
        &self,
        loan: &'a Loan,
        item: impl FnMut(u64, Entry<'a>) -> T,
    ) -> Vec<T> {
        loan.decode(&self.metrics, item)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.orders.borrow().is_stopping
    }

    /// Lets a stopping broker end without delivering the rest.
    pub(crate) fn give_up(&self) {
        self.metrics.has_given_up.store(true, Relaxed);
    }

    /// Waits between two attempts. A stop that began after the last attempt did ends the pause.
    pub(crate) async fn pause(&self, pause: Duration, was_stopping: bool) {
        let _ = timeout(
            pause,
            self.await_orders(|orders| orders.is_stopping && !was_stopping),
        )
        .await;
    }

    pub(super) fn oldest_ms(&self) -> Option<u64> {
        let spools = self.lanes.spools(self.metrics.output());
        spools
            .iter()
            .map(|spool| spool.oldest_ms.unwrap_or(0))
            .min()
    }

    pub(super) async fn drop_oldest(&self, bytes: usize) -> bool {
        self.queue
            .lock()
            .await
            .drop_oldest(&self.lanes, bytes)
            .await
    }

    async fn has_entries(&self) -> bool {
        self.oldest_ms().is_some() || self.queue.lock().await.has_file_chunks()
    }

    /// The other lanes' growth wakes this one too.
    async fn await_entries(&self, growth: &mut watch::Receiver<()>) {
        while self.oldest_ms().is_none() {
            if growth.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn await_orders(&self, are_met: impl FnMut(&Orders) -> bool) {
        if self.orders.clone().wait_for(are_met).await.is_err() {
            // the driver is about to end
            std::future::pending::<()>().await;
        }
    }
}
