// SPDX-License-Identifier: Apache-2.0
//! Drives a relay: sockets, timers, reconnects, and the return from a fallback address.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::time::Duration;

use corqtt_port::kernel;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::dial::{Dialer, Pass};
use super::flow::Blame;
use super::identity::{Identity, Rivalry};
use super::letters::Resend;
use super::order::Order;
use super::pacing::BACKOFF;
use super::relay::{LeftOpen, Lost, Relay};

const TICK: Duration = Duration::from_millis(100);
/// How long each step of closing waits for a broker.
const CLOSE_STEP: Duration = Duration::from_secs(1);
/// After an end that counts against one message or request. The next connection tells more, and the others wait for that.
const COUNTED_PAUSE: Duration = Duration::from_millis(50);
/// How often a bridge on a fallback looks for its first address. The time doubles after each return that fails.
const RETURN_MIN: Duration = Duration::from_secs(5);
const RETURN_MAX: Duration = Duration::from_secs(300);

enum Dialing {
    Ended(Box<Pass>),
    FirstAddressIsBack,
}

pub(super) struct Driver<'a> {
    relay: Relay<'a>,
    dialer: Dialer,
    identity: Identity,
    pub(super) rivalry: Rivalry,
    dialing: BoxFuture<'static, Dialing>,
    /// The end of the pause before the next pass.
    dials_at: Instant,
    /// Failed attempts since the last established connection.
    failures: u32,
    return_interval: Duration,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        relay: Relay<'a>,
        dialer: Dialer,
        identity: Identity,
        rivalry: Rivalry,
    ) -> Self {
        Self {
            relay,
            dialer,
            identity,
            rivalry,
            dialing: pending().boxed(),
            dials_at: Instant::now(),
            failures: 0,
            return_interval: RETURN_MIN,
        }
    }

    /// Runs until an order ends these settings, and returns that order. The error says why the local connection has to end.
    pub(super) async fn run(
        &mut self,
        orders: &mut watch::Receiver<Order>,
        resends: &mut mpsc::Receiver<Resend>,
    ) -> Result<Order, String> {
        self.dial_after(Duration::ZERO);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut paced, mut is_settled) = (pin!(sleep(Duration::ZERO)), false);
        loop {
            let turn_ms = now_ms();
            if let Err(lost) = self.relay.turn(turn_ms).await {
                self.handle_lost(lost)?;
                continue;
            }
            if !is_settled && self.relay.is_subscribed() {
                is_settled = true;
                self.relay.status.settle();
            }
            let next_ms = self.relay.poll_timeout(turn_ms);
            if let Some(at_ms) = next_ms {
                paced
                    .as_mut()
                    .reset(Instant::now() + Duration::from_millis(at_ms - turn_ms));
            }
            let outcome = tokio::select! {
                biased;
                Ok(()) = orders.changed() => match orders.borrow_and_update().clone() {
                    Order::Run(settings) if self.identity.apply(&settings) == *self.dialer.settings => {
                        is_settled = false;
                        self.retry_now();
                        Ok(())
                    }
                    order => return Ok(order),
                },
                _ = ticks.tick() => self.relay.handle_tick(now_ms()).await,
                Some(resend) = resends.recv(), if self.relay.takes_resend() => {
                    self.relay.resend(resend).await;
                    Ok(())
                }
                dialing = &mut self.dialing => self.handle_dialing(dialing).await,
                exchanged = poll_fn(|cx| self.relay.poll_exchange(cx)) => exchanged,
                () = &mut paced, if next_ms.is_some() => Ok(()),
            };
            outcome.or_else(|lost| self.handle_lost(lost))?;
        }
    }

    /// Follows an error of [`Self::run`].
    pub(super) fn abandon(self) -> LeftOpen {
        self.relay.abandon(now_ms())
    }

    /// Carries out the order that [`Self::run`] has returned.
    pub(super) async fn close(mut self, order: &Order) {
        self.dialing = pending().boxed();
        let is_removed = matches!(order, Order::Remove);
        if is_removed {
            self.relay.unsubscribe(now_ms());
        }
        // each broker repeats what a lost connection has left open
        let _ = self.close_remote().await;
        if is_removed
            || matches!(order, Order::Run(next) if self.identity.apply(next).state_topic != self.dialer.settings.state_topic)
        {
            self.relay.publish_local_state("");
        }
        let _ = self.finish_flights().await;
        self.relay.status.stopped(order.cause());
        if matches!(order, Order::Stop) {
            self.relay.status.settle();
            // a stopping node hands over only the sessions of connected clients
            while poll_fn(|cx| self.relay.poll_exchange(cx)).await.is_ok()
                && self.relay.turn(now_ms()).await.is_ok()
            {}
        } else {
            let _ = timeout(CLOSE_STEP, self.relay.disconnect_local().linger()).await;
        }
    }

    async fn close_remote(&mut self) -> Result<(), Lost> {
        self.relay.is_draining = true;
        let finished = self.finish_flights().await;
        if let Some(mut link) = self.relay.disconnect_remote(now_ms()) {
            let _ = timeout(CLOSE_STEP, link.linger()).await;
        }
        finished
    }

    /// Waits a moment for the acknowledgements on their way, so that a planned close repeats no message.
    async fn finish_flights(&mut self) -> Result<(), Lost> {
        let finished = async {
            loop {
                self.relay.turn(now_ms()).await?;
                if self.relay.is_idle() {
                    return Ok(());
                }
                poll_fn(|cx| self.relay.poll_exchange(cx)).await?;
            }
        };
        timeout(CLOSE_STEP, finished).await.unwrap_or(Ok(()))
    }

    async fn handle_dialing(&mut self, dialing: Dialing) -> Result<(), Lost> {
        let Dialing::Ended(pass) = dialing else {
            self.return_interval = RETURN_MAX.min(2 * self.return_interval);
            self.dial_after(Duration::ZERO);
            self.relay.status.connecting();
            return self.close_remote().await;
        };
        self.relay.is_in_doubt |= pass.is_in_doubt;
        let Some(dialed) = pass.dialed else {
            self.fail(pass.errors.join(". "));
            return Ok(());
        };
        self.relay.status.clear_notices();
        if dialed.endpoint == 0 {
            (self.dialing, self.return_interval) = (pending().boxed(), RETURN_MIN);
        } else {
            self.relay.status.notice(pass.errors.join(". "));
            let (dialer, pause) = (self.dialer.clone(), self.return_interval);
            self.dialing = Box::pin(async move {
                loop {
                    sleep(pause).await;
                    if dialer.clone().reaches_first_address().await {
                        return Dialing::FirstAddressIsBack;
                    }
                }
            });
        }
        self.relay.attach(dialed, now_ms()).await;
        Ok(())
    }

    fn handle_lost(&mut self, lost: Lost) -> Result<(), String> {
        let (why, blame) = match lost {
            Lost::Local(why) => return Err(why),
            Lost::Remote(why) => (why, Blame::Nobody),
            Lost::InFlight(why) => (why, Blame::InFlight),
            Lost::TakenOver(why) => {
                self.rivalry.takeovers.extend();
                if self.rivalry.is_lost() {
                    return Err(
                        "a copy of this site has its client id, so it takes a new one".to_owned(),
                    );
                }
                (why, Blame::Nobody)
            }
        };
        if let Some((remote, is_counted)) = self.relay.detach(blame, now_ms()) {
            let why = self
                .relay
                .obstacle()
                .filter(|_| blame != Blame::Nobody && is_counted)
                .unwrap_or(why);
            if remote.is_established {
                self.failures = 0;
            }
            self.fail(format!(
                "{}: {why}",
                self.dialer.settings.endpoints[remote.endpoint]
            ));
            if is_counted {
                self.dial_after(COUNTED_PAUSE);
            }
        }
        Ok(())
    }

    fn fail(&mut self, error: String) {
        self.relay.status.failed(error);
        let pause = BACKOFF.jittered(self.failures, kernel::random().unwrap_or_default());
        self.failures = self.failures.saturating_add(1);
        self.dial_after(pause);
    }

    fn retry_now(&mut self) {
        self.failures = 0;
        self.relay.retry_requests();
        if self.dials_at > Instant::now() {
            self.dial_after(Duration::ZERO);
        }
    }

    fn dial_after(&mut self, pause: Duration) {
        let dialer = self.dialer.clone();
        self.dials_at = Instant::now() + pause;
        self.dialing = Box::pin(async move {
            sleep(pause).await;
            Dialing::Ended(Box::new(dialer.try_addresses().await))
        });
    }
}

fn now_ms() -> u64 {
    kernel::boottime_ns() / 1_000_000
}
