// SPDX-License-Identifier: Apache-2.0
//! The life of one bridge on one node: standing by, and running while the node has the bridge's session.

use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::Proposer;
use corqtt_events::dead_letters::DeadLetters;
use corqtt_port::mailbox::Sender;
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_shards::{Admission, Probe};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::dial::Dialer;
use super::driver::{Driver, Order};
use super::letters::Resend;
use super::local::Local;
use super::placement::Placement;
use super::relay::{LeftOpen, Relay};
use super::status::Status;

const STANDBY_POLL: Duration = Duration::from_millis(100);
/// The least time between two local connections.
const LOCAL_PAUSE: Duration = Duration::from_secs(1);

/// What bridges need of their node.
pub struct Host {
    pub probes: Vec<Sender<Probe>>,
    /// The index of the shard that owns a client id.
    pub owner: Box<dyn Fn(&str) -> usize + Send + Sync>,
    pub cluster: Option<Proposer>,
    pub admission: Arc<Admission>,
    pub topic_levels_max: Option<u16>,
    pub dead_letters: Arc<DeadLetters>,
}

pub(super) struct Task {
    pub(super) host: Arc<Host>,
    pub(super) orders: watch::Receiver<Order>,
    pub(super) resends: mpsc::Receiver<Resend>,
    pub(super) status: Status,
    /// Of the last relay. If its session has been ended, only the next relay can release these at the remote.
    pub(super) left_open: LeftOpen,
}

impl Task {
    pub(super) async fn run(mut self) {
        let mut vacant_since = None;
        loop {
            let Order::Run(settings) = self.orders.borrow_and_update().clone() else {
                return self.status.settle();
            };
            self.status.describe(&settings);
            let placement = Placement::new(self.host.cluster.clone(), settings.local_id());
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
                (Some(broker_id), Some(delay)) => {
                    if vacant_since.get_or_insert_with(Instant::now).elapsed() >= delay {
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
