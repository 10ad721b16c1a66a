// SPDX-License-Identifier: Apache-2.0
//! The life of one bridge on one node: standing by, and running while the node has the bridge's session.

use std::sync::Arc;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use corqtt_settings::bridges::MqttBridgeSettings;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::dial::Dialer;
use super::driver::{Driver, Order};
use super::host::Host;
use super::letters::Resend;
use super::local::Local;
use super::placement::Placement;
use super::relay::{LeftOpen, Relay};
use super::status::Status;

const STANDBY_POLL: Duration = Duration::from_millis(100);
/// The least time between two local connections.
const LOCAL_PAUSE: Duration = Duration::from_secs(1);

/// While a slow hand-over runs, the session looks vacant. Without this, the nodes would keep taking it from each other.
const AFTER_CONTENTION: Backoff = Backoff {
    min: Duration::from_secs(2),
    max: Duration::from_secs(16),
};
/// Attempts that lie further apart are no contention.
const CONTENTION_SPAN: Duration = Duration::from_secs(60);

pub(super) struct Task {
    pub(super) host: Arc<Host>,
    pub(super) orders: watch::Receiver<Order>,
    pub(super) resends: mpsc::Receiver<Resend>,
    pub(super) status: Status,
    /// Of the last relay. If its session has been ended, only the next relay can release these at the remote.
    pub(super) left_open: LeftOpen,
}

/// This node's recent attempts to open the session.
#[derive(Default)]
struct Attempts {
    count: u32,
    last: Option<Instant>,
}

impl Attempts {
    fn recent(&self) -> u32 {
        self.last
            .filter(|at| at.elapsed() < CONTENTION_SPAN)
            .map_or(0, |_| self.count)
    }

    fn note(&mut self) {
        (self.count, self.last) = (self.recent().saturating_add(1), Some(Instant::now()));
    }

    fn extra_delay(&self) -> Duration {
        self.recent()
            .checked_sub(1)
            .map_or(Duration::ZERO, |earlier| AFTER_CONTENTION.pause(earlier))
    }
}

impl Task {
    pub(super) async fn run(mut self) {
        let (mut vacant_since, mut attempts) = (None, Attempts::default());
        loop {
            let Order::Run(settings) = self.orders.borrow_and_update().clone() else {
                return self.status.settle();
            };
            self.status.describe(&settings);
            let placement = Placement::new(self.host.clone(), settings.local_id());
            let mut pause = STANDBY_POLL;
            // the id is set when the node begins to serve
            match (
                self.host.admission.broker_id().get().cloned(),
                placement.delay(),
            ) {
                (None, _) => {}
                (Some(_), None) => {
                    vacant_since = None;
                    self.status.stand_by();
                }
                (Some(broker_id), Some(mut delay)) => {
                    // the holder needs no hand-over
                    if !delay.is_zero() {
                        delay += attempts.extra_delay();
                    }
                    if vacant_since.get_or_insert_with(Instant::now).elapsed() >= delay {
                        attempts.note();
                        pause = self.serve(settings, placement, broker_id).await;
                        vacant_since = None;
                    }
                }
            }
            let _ = timeout(pause, self.orders.changed()).await;
        }
    }

    /// Runs the bridge for one local connection, and returns the pause before the next.
    async fn serve(
        &mut self,
        settings: Arc<MqttBridgeSettings>,
        placement: Placement,
        broker_id: String,
    ) -> Duration {
        let shard = self.host.probes[(self.host.owner)(&settings.local_id())].clone();
        let (local, session) = match Local::connect(&settings, shard).await {
            Ok(connected) => connected,
            Err(error) => {
                self.status
                    .blocked(format!("cannot open its local session yet: {error:#}"));
                self.status.settle();
                return LOCAL_PAUSE;
            }
        };
        if local.has_session {
            self.left_open.clear();
        }
        self.status.connecting();
        let dialer = Dialer {
            settings: settings.clone(),
            local: local.limits,
            broker_id,
            placement,
        };
        let relay = Relay::new(
            settings,
            &mut self.status,
            (local, session),
            &dialer.broker_id,
            &self.host,
            std::mem::take(&mut self.left_open),
        );
        let began = Instant::now();
        let mut driver = Driver::new(relay, dialer);
        match driver.run(&mut self.orders, &mut self.resends).await {
            Ok(order) => {
                driver.close(&order).await;
                Duration::ZERO
            }
            Err(why) => {
                self.left_open = driver.abandon();
                self.status.stopped(&why);
                // a session that was ended collects nothing until the bridge is back
                LOCAL_PAUSE.saturating_sub(began.elapsed())
            }
        }
    }
}
