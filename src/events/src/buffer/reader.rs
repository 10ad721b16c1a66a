// SPDX-License-Identifier: Apache-2.0
//! The interface between a queue of a buffer and the exporter that delivers it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_port::mailbox::Sender;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::entry::Entry;
use super::metrics::Metrics;
use super::queue::Loan;
use super::thread::Input;

/// Delivers the entries of one queue. It gets the next [`Loan`] only when it is done with the last.
pub(crate) trait Exporter {
    /// About how many bytes the exporter takes at a time. After a crash, that much may be sent again.
    fn loan_bytes(&self) -> usize;

    /// Returns when each entry is delivered, rejected by the receiver, or dropped by the buffer.
    async fn deliver(&mut self, loan: &Loan);

    /// How long the queue may stay empty before [`Self::probe`] is called.
    fn probe_after(&self) -> Duration {
        Duration::MAX
    }

    /// Checks the receiver, so that a problem shows before entries wait for it.
    async fn probe(&mut self) {}
}

/// An exporter's end of its queue.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The queue's position: the default queue, then those of [`Queues::names`](super::Queues::names), then former ones.
    pub(crate) queue: usize,
    pub(super) inputs: Sender<Input>,
    pub(super) is_stopping: watch::Receiver<bool>,
    pub(super) metrics: Arc<Metrics>,
}

impl Reader {
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Lends the queue's entries to `exporter` until the buffer has ended.
    pub(crate) async fn feed(&self, mut exporter: impl Exporter) {
        loop {
            let (reply, mut next) = oneshot::channel();
            let (queue, request) = (self.queue, (exporter.loan_bytes(), reply));
            self.inputs.push(Input::Next { queue, request });
            let loan = loop {
                match timeout(exporter.probe_after(), &mut next).await {
                    Ok(Ok(loan)) => break loan,
                    Ok(Err(_)) => return,
                    Err(_) => exporter.probe().await,
                }
            };
            exporter.deliver(&loan).await;
        }
    }

    /// Adds about `bytes` of further entries to the current loan, and returns those. `None`: there are none now.
    pub(crate) async fn extend_loan(&self, bytes: usize) -> Option<Loan> {
        let (reply, more) = oneshot::channel();
        let (queue, request) = (self.queue, (bytes, reply));
        self.inputs.push(Input::More { queue, request });
        more.await.ok()
    }

    /// See [`Loan::decode`].
    pub(crate) fn decode<'a, T>(
        &self,
        loan: &'a Loan,
        item: impl FnMut(u64, Entry<'a>) -> T,
    ) -> Vec<T> {
        loan.decode(&self.metrics, item)
    }

    /// Counts unsent entries below [`Loan::dropped_below`], unless another node has taken them.
    pub(crate) fn count_dropped(&self, entries: u64) {
        if !self.metrics.has_handed_over.load(Relaxed) {
            self.metrics.backlog.count_dropped(entries);
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Lets a stopping buffer end without this queue's backlog, if the disk has that.
    pub(crate) fn give_up(&self) {
        self.inputs.push(Input::Failed { queue: self.queue });
    }

    /// Waits between two attempts. A stop that began after the last attempt did ends the pause.
    pub(crate) async fn pause(&self, pause: Duration, was_stopping: bool) {
        if was_stopping {
            return sleep(pause).await;
        }
        let _ = timeout(pause, self.is_stopping.clone().wait_for(|is| *is)).await;
    }
}
