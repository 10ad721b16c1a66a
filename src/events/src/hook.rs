// SPDX-License-Identifier: Apache-2.0
//! The exporter that passes connects, disconnects and subscriptions to a program's `on_event` hook.

use corqtt_port::bridge::Event;
use futures_util::future::LocalBoxFuture;

use crate::delivery::{Exporter, Loan};

const LOAN_BYTES: usize = 64 << 10;

/// The instance of a program's hooks that gets the events. Its futures do not panic.
pub trait EventHook: Send {
    fn on_event<'a>(&'a mut self, event: &'a Event<'a>) -> LocalBoxFuture<'a, ()>;
}

impl Exporter<Loan> for Box<dyn EventHook> {
    fn loan_bytes(&self) -> usize {
        LOAN_BYTES
    }

    async fn deliver(&mut self, loan: &Loan) {
        for event in loan.decode(|_, entry| entry.event) {
            self.on_event(&event).await;
        }
    }
}
