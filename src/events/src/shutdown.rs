// SPDX-License-Identifier: Apache-2.0
//! The exporters' part in a shutdown. They read from the shards, so all but the last step come before those end.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use corqtt_shards::outputs::OutputKind;

use crate::Events;
use crate::delivery::Driver;
use crate::intake::Input;

/// How long a stopping broker waits for the ledger.
const LEDGER_MAX: Duration = Duration::from_secs(1);
/// How long a node lets receivers that work take their backlog, and then end their loans, before it hands its spools over.
const DELIVERY_MAX: Duration = Duration::from_secs(1);
const LOAN_MAX: Duration = Duration::from_secs(3);
/// How long a stopping broker sends to a hook, and to a webhook whose backlog the store keeps.
const LAST_REQUESTS_MAX: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(5);

impl Events {
    /// Whether the last disconnects have to reach anybody.
    pub fn has_exporters(&self) -> bool {
        self.drivers().next().is_some()
    }

    /// After the last client has gone: waits until the spools have the events that waited for the ledger.
    pub fn release(&self) {
        self.ask(Input::Release);
    }

    /// Before spools are handed over, since their new holder would send a loan again. The exporters stay paused until
    /// [`Self::flush`], or a client's last events would overtake those that have moved.
    pub fn pause(&self, deadline: Instant) {
        if self.spools.orders.borrow().is_paused {
            return;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        wait(DELIVERY_MAX.min(left / 8), || {
            !self.drivers().any(Driver::is_delivering)
        });
        self.spools
            .orders
            .send_modify(|orders| orders.is_paused = true);
        wait(LOAN_MAX.min(left / 4), || {
            !self.drivers().any(Driver::has_loan)
        });
    }

    /// Sends on until the queues are empty, their receivers fail, or a third of the time until `deadline` is left. Then lets
    /// the ledger catch up.
    pub fn flush(&self, deadline: Instant) {
        let began = Instant::now();
        self.spools
            .orders
            .send_modify(|orders| (orders.is_paused, orders.is_stopping) = (false, true));
        let is_done = |driver: &Driver| {
            let output = driver.metrics().output();
            let may_stay = match output.kind() {
                OutputKind::Events => true,
                kind => kind == OutputKind::Webhook && driver.unstored_count() == 0,
            };
            driver.is_flushed() || may_stay && began.elapsed() >= LAST_REQUESTS_MAX
        };
        if self.spools.orders.borrow().is_open {
            wait(deadline.saturating_duration_since(began) * 2 / 3, || {
                self.drivers().all(is_done)
            });
        }
        self.ask(Input::Settle);
    }

    /// Ends the events thread and the exporters.
    pub fn stop(self) {
        self.ask(Input::Stop);
        for driver in self.drivers() {
            let (output, lost) = (driver.metrics().output(), driver.unstored_count());
            let (name, kept) = (&**output.name(), output.size().count.saturating_sub(lost));
            if kept > 0 {
                log::info!(output = name, events = kept; "events stay in the store for the next start");
            }
            if lost > 0 && output.kind() != OutputKind::Events {
                log::error!(output = name, events = lost; "events are lost: they reached neither their receiver nor a store");
            }
        }
    }

    fn drivers(&self) -> impl Iterator<Item = &Driver> {
        let drivers = self
            .webhooks
            .values()
            .map(|(_, driver)| driver)
            .chain(&self.topics)
            .chain(&self.hook);
        #[cfg(feature = "full")]
        let drivers = drivers.chain(self.kafka.iter().map(|kafka| &kafka.driver));
        drivers
    }

    /// Waits until the events thread has dropped the sender, or for [`LEDGER_MAX`].
    fn ask(&self, input: fn(mpsc::Sender<()>) -> Input) {
        if self.inputs.is_none() {
            let (pending, done) = mpsc::channel();
            self.intake.send(input(pending));
            let _ = done.recv_timeout(LEDGER_MAX);
        }
    }
}

fn wait(within: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + within;
    while !is_done() && Instant::now() < deadline && !corqtt_port::threads::is_broken() {
        std::thread::sleep(POLL);
    }
}
