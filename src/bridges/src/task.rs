// SPDX-License-Identifier: Apache-2.0
//! The life of one bridge or sink on one node: standing by, and running while the node has its session.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::QoS;
use corqtt_platform::backoff::Backoff;
use corqtt_port::kernel;
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use corqtt_shards::BridgeSession;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::dial::Dialer;
use super::driver::Driver;
use super::handshake::disconnect;
use super::host::Host;
use super::identity::{Identity, Rivalry};
use super::letters::Resend;
use super::local::Local;
use super::order::Order;
use super::pacing::Streak;
use super::placement::Placement;
use super::relay::{LeftOpen, Relay};
use super::status::Status;
use super::subscriptions::first_version;

const STANDBY_POLL: Duration = Duration::from_millis(100);
/// The least time between two local connections.
const LOCAL_PAUSE: Duration = Duration::from_secs(1);

/// While a claim waits for an adoption or a hand-over to begin, the session looks vacant. Each further claim would move it again.
const AFTER_CONTENTION: Backoff = Backoff {
    min: Duration::from_secs(2),
    max: Duration::from_secs(16),
};

pub(super) struct Task {
    pub(super) host: Arc<Host>,
    pub(super) orders: watch::Receiver<Order>,
    pub(super) resends: mpsc::Receiver<Resend>,
    pub(super) status: RefCell<Status>,
    /// Of the last relay. If its session has been ended, only the next relay can release these at the remote.
    pub(super) left_open: LeftOpen,
    /// Of the last local session. The next one takes it over if that session has been ended.
    pub(super) identity: Option<Identity>,
    /// Was left to a copy of this site. The session may still have its record.
    pub(super) ceded: Option<Identity>,
}

impl Task {
    pub(super) async fn run(mut self) {
        // the attempts are those of this node to open the session
        let (mut vacant_since, mut attempts) = (None, Streak::default());
        loop {
            let order = self.orders.borrow_and_update().clone();
            let Some(client_id) = order.local_id() else {
                return self.status.get_mut().settle();
            };
            self.status.get_mut().describe(&order);
            let placement = Placement {
                host: self.host.clone(),
                client_id,
            };
            if matches!(order, Order::RunSink(_)) {
                placement.publish_rank();
            }
            let mut pause = STANDBY_POLL;
            // the id is set when the node begins to serve
            match (
                self.host.node_state.broker_id().get().cloned(),
                placement.delay(),
            ) {
                (None, _) => {}
                (Some(_), None) => {
                    vacant_since = None;
                    self.status.get_mut().stand_by();
                }
                (Some(broker_id), Some(mut delay)) => {
                    // the holder needs no hand-over
                    if !delay.is_zero()
                        && let Some(earlier) = attempts.count().checked_sub(1)
                    {
                        delay += AFTER_CONTENTION.pause(earlier);
                    }
                    if vacant_since.get_or_insert_with(Instant::now).elapsed() >= delay {
                        attempts.extend();
                        pause = self.serve(order, placement, broker_id).await;
                        vacant_since = None;
                    }
                }
            }
            let _ = timeout(pause, self.orders.changed()).await;
        }
    }

    /// Runs while this node has the session, and returns the pause before the next attempt.
    async fn serve(&mut self, order: Order, placement: Placement, broker_id: String) -> Duration {
        let began = Instant::now();
        let ended = match order {
            Order::Run(bridge) => self.run_bridge(&bridge, placement, broker_id).await,
            #[cfg(feature = "full")]
            Order::RunSink(sink) => {
                let inputs = (&mut self.orders, &mut self.resends);
                super::sink::run(&sink, &placement, &self.status, inputs).await
            }
            _ => Ok(()),
        };
        let status = self.status.get_mut();
        match ended {
            Ok(()) => Duration::ZERO,
            Err(why) if status.is_standing_by() => {
                status.blocked(format!("cannot open its local session yet: {why}"));
                status.settle();
                LOCAL_PAUSE
            }
            Err(why) => {
                status.stopped(&why);
                // a session that was ended collects nothing until it is opened again
                LOCAL_PAUSE.saturating_sub(began.elapsed())
            }
        }
    }

    /// The will names the client id, which only the open session tells, so a wrong guess costs a second
    /// connection.
    async fn open_for_bridge(
        &mut self,
        bridge: &MqttBridgeSettings,
        broker_id: &str,
    ) -> anyhow::Result<(Identity, Local, BridgeSession)> {
        let site_id = self.host.site_id.as_deref().unwrap_or(broker_id);
        // a bridge that has had a client-id no longer needs the id that all sites once shared
        let last = (self.identity.clone())
            .filter(|last| *last != Identity::Named || !bridge.has_client_id);
        let mut expected = last.unwrap_or_else(|| Identity::generate(site_id, &bridge.name));
        loop {
            let state_topic = expected.apply(bridge).state_topic;
            let (client_id, will) = (bridge.local_id(), state_topic.as_deref());
            let shard = self.host.shard_of(&client_id);
            let (mut local, session) =
                Local::connect(client_id, will, bridge.sees_tenants, shard).await?;
            let recorded = Identity::of_session(&session.subscriptions, bridge);
            expected =
                (recorded.filter(|own| Some(own) != self.ceded.as_ref())).unwrap_or(expected);
            if expected.apply(bridge).state_topic == state_topic {
                self.identity = Some(expected.clone());
                return Ok((expected, local, session));
            }
            local.link.send(&disconnect());
            let _ = timeout(LOCAL_PAUSE, local.link.linger()).await;
        }
    }

    /// The error says why the node does not have the session.
    async fn run_bridge(
        &mut self,
        configured: &MqttBridgeSettings,
        placement: Placement,
        broker_id: String,
    ) -> Result<(), String> {
        let opened = self.open_for_bridge(configured, &broker_id).await;
        let (identity, local, session) = opened.map_err(|error| format!("{error:#}"))?;
        let (settings, status) = (Arc::new(identity.apply(configured)), self.status.get_mut());
        status.connecting();
        status.set_client_id(&settings.client_id);
        if local.has_session {
            self.left_open.clear();
        }
        let rivalry = Rivalry::new(&identity, self.host.site_id.as_deref(), configured);
        let is_queued = |rule: &Rule| rule.qos() > QoS::AtMostOnce && !settings.clean_session;
        let dialer = Dialer {
            keeps_order: local.has_session && settings.inbound.iter().any(is_queued),
            settings: settings.clone(),
            version: first_version(&settings, &session.subscriptions),
            local: local.limits,
            broker_id,
            placement,
            known_as_corqtt: Arc::default(),
        };
        let left_open = std::mem::take(&mut self.left_open);
        let relay = Relay::new(&dialer, &identity, status, (local, session), left_open);
        let mut driver = Driver::new(relay, dialer, identity, rivalry);
        match driver.run(&mut self.orders, &mut self.resends).await {
            Ok(order) => {
                driver.close(&order).await;
                Ok(())
            }
            Err(why) => {
                if driver.rivalry.is_lost() {
                    // copies may be alike in all else
                    let random = kernel::random().unwrap_or_else(|_| kernel::wall_ns());
                    let new = Identity::generate(&random.to_string(), &configured.name);
                    self.ceded = self.identity.replace(new);
                }
                self.left_open = driver.abandon();
                Err(why)
            }
        }
    }
}
