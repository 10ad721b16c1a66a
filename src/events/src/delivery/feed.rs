// SPDX-License-Identifier: Apache-2.0
//! The loop that takes an output's messages from its queue to its exporter.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Reads a lane of spools, or a sink's session. It lends the oldest messages, which stay in the queue until they are delivered.
#[expect(async_fn_in_trait, reason = "an output stays on its thread")]
pub trait Lender {
    type Loan;

    /// About `bytes` of messages. `None`: there are none now.
    async fn lend(&self, bytes: usize) -> Option<Self::Loan>;

    /// The last loan is delivered.
    async fn end_loan(&self) {}

    /// Returns when [`Self::lend`] may have something.
    async fn await_messages(&self);

    /// Its index among the lanes of its output.
    fn lane(&self) -> usize {
        0
    }

    /// Whether the broker waits for the rest before it ends.
    fn is_stopping(&self) -> bool {
        false
    }

    /// Returns once [`Self::is_stopping`].
    async fn await_stop(&self) {
        std::future::pending().await
    }
}

/// Delivers loans of the type `L`. It gets the next only when it is done with the last.
#[expect(async_fn_in_trait, reason = "an output stays on its thread")]
pub trait Exporter<L> {
    /// About how many bytes the exporter takes at a time. After a crash, that much may be sent again.
    fn loan_bytes(&self) -> usize;

    /// Returns when each message is delivered, stored elsewhere, or dropped by its queue.
    async fn deliver(&mut self, loan: &L);

    /// How long to wait after this loan, so that the next one is not tiny.
    fn linger(&self, _loan: &L) -> Duration {
        Duration::ZERO
    }

    /// How long the queue may stay empty before [`Self::probe`] is called.
    fn probe_after(&self) -> Duration {
        Duration::MAX
    }

    /// Checks the receiver, so that a problem shows before messages wait for it.
    async fn probe(&mut self) {}
}

/// Never returns.
pub async fn feed<L: Lender>(lender: &L, mut exporter: impl Exporter<L::Loan>) {
    loop {
        let Some(loan) = lender.lend(exporter.loan_bytes()).await else {
            let waited = timeout(exporter.probe_after(), lender.await_messages());
            if waited.await.is_err() {
                exporter.probe().await;
            }
            continue;
        };
        exporter.deliver(&loan).await;
        lender.end_loan().await;
        let linger = exporter.linger(&loan);
        drop(loan);
        if !linger.is_zero() {
            sleep(linger).await;
        }
    }
}
