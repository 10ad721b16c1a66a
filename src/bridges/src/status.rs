// SPDX-License-Identifier: Apache-2.0
//! What operators see of a bridge: its state, counters and last error, and the log lines about them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Instant, SystemTime};

use corqtt_settings::bridges::MqttBridgeSettings;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use utoipa::ToSchema;

/// How many different errors are remembered, so that none is logged twice.
const LOGGED_MAX: usize = 32;

/// Why a message was not forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Skip {
    Offline,
    Overflow,
    Expired,
    Loop,
    Duplicate,
    NoRule,
    InvalidTopic,
    TooLarge,
    Refused,
    Undeliverable,
}

/// By [`Skip`]: its name, and the warning if an operator should act.
const SKIPS: [(&str, Option<&str>); 10] = [
    ("offline", None),
    (
        "overflow",
        Some("QoS 0 messages come faster than they can be forwarded; use QoS 1 to queue them"),
    ),
    ("expired", None),
    ("loop", None),
    ("duplicate", None),
    ("no-rule", None),
    (
        "invalid-topic",
        Some("a topic is empty, too long or too deep with its new prefix; check the rules"),
    ),
    (
        "too-large",
        Some("a message is too large; raise the receiving broker's maximum packet size"),
    ),
    (
        "refused",
        Some("the receiving broker refuses a message; check its access rules and its log"),
    ),
    (
        "undeliverable",
        Some(
            "the remote closes the connection at one message and takes others; check max-packet-size and its access rules",
        ),
    ),
];

/// What has become of the messages of one direction since the last report.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) forwarded: u64,
    pub(super) skipped: [u64; SKIPS.len()],
    /// Refusals after which the message is sent again.
    pub(super) postponed: u64,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum BridgeState {
    /// This node does not run the bridge.
    #[default]
    Standby,
    Connecting,
    Disconnected,
    Connected,
}

/// One direction of a bridge, since its node started.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BridgeTraffic {
    /// Messages that the receiving broker has accepted.
    pub messages: u64,
    per_second: f64,
    /// Messages that were not forwarded, by reason.
    pub skipped: BTreeMap<String, u64>,
    #[serde(skip)]
    sampled: u64,
}

impl Default for BridgeTraffic {
    fn default() -> Self {
        Self {
            messages: 0,
            per_second: 0.0,
            skipped: SKIPS.map(|(name, _)| (name.to_owned(), 0)).into(),
            sampled: 0,
        }
    }
}

/// A bridge, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BridgeReport {
    pub name: String,
    /// Empty on a single broker.
    pub node: String,
    pub state: BridgeState,
    /// When the state last changed (RFC 3339).
    since: String,
    /// The address that was connected last, or else the first.
    address: String,
    client_id: String,
    /// The client id of the local session.
    pub(crate) session: String,
    /// Messages that wait for the remote, including those in flight.
    pub queued: u64,
    /// The size of the queue, without the messages in flight.
    pub queued_bytes: u64,
    /// Messages that the local session has dropped, for example from a full queue.
    pub(crate) queue_dropped: u64,
    pub connects: u64,
    /// Failed attempts to connect, and lost connections.
    pub failures: u64,
    #[serde(rename = "out")]
    pub outbound: BridgeTraffic,
    #[serde(rename = "in")]
    pub inbound: BridgeTraffic,
    last_error: Option<String>,
    last_error_at: Option<String>,
    /// The local subscriptions are those of the settings, or are not this node's concern.
    #[serde(skip)]
    pub(super) is_settled: bool,
}

/// The writing side of a [`BridgeReport`]. The bridge's task owns it.
pub(super) struct Status {
    name: String,
    report: watch::Sender<BridgeReport>,
    logged: VecDeque<String>,
    sampled_at: Instant,
}

impl Status {
    pub(super) fn new(settings: &MqttBridgeSettings, report: watch::Sender<BridgeReport>) -> Self {
        let mut status = Self {
            name: settings.name.clone(),
            report,
            logged: VecDeque::new(),
            sampled_at: Instant::now(),
        };
        status.report.send_modify(|report| report.since = now());
        status.describe(settings);
        status
    }

    pub(super) fn describe(&mut self, settings: &MqttBridgeSettings) {
        self.report.send_modify(|report| {
            report.name.clone_from(&settings.name);
            report.client_id.clone_from(&settings.client_id);
            report.session = settings.local_id().to_string();
            report.address = settings.endpoints[0].to_string();
        });
    }

    pub(super) fn settle(&self) {
        self.report.send_modify(|report| report.is_settled = true);
    }

    pub(super) fn connecting(&self) {
        self.enter(BridgeState::Connecting);
    }

    pub(super) fn connected(&mut self, address: String) {
        log::info!(bridge = self.name, address = address; "bridge connected");
        self.logged.clear();
        self.enter(BridgeState::Connected);
        self.report.send_modify(|report| {
            report.address = address;
            report.connects += 1;
        });
    }

    /// An attempt has failed, or the connection is lost.
    pub(super) fn failed(&mut self, error: String) {
        self.report.send_modify(|report| report.failures += 1);
        self.enter(BridgeState::Disconnected);
        self.log_once(
            "bridge disconnected; messages wait, and it keeps trying",
            error,
        );
    }

    /// This node no longer runs the bridge.
    pub(super) fn stopped(&self, cause: &str) {
        log::info!(bridge = self.name, cause = cause; "bridge stopped on this node");
        self.enter(BridgeState::Standby);
        self.report.send_modify(|report| {
            (report.outbound.per_second, report.inbound.per_second) = (0.0, 0.0)
        });
    }

    /// Something is wrong, but the state stays.
    pub(super) fn warn(&mut self, error: String) {
        self.log_once("bridge has a problem", error);
    }

    pub(super) fn count(&mut self, outbound: &Counts, inbound: &Counts) {
        let secs = self.sampled_at.elapsed().as_secs_f64();
        let is_sample_due = secs >= 1.0;
        if is_sample_due {
            self.sampled_at = Instant::now();
        }
        self.report.send_modify(|report| {
            for (traffic, counts) in [
                (&mut report.outbound, outbound),
                (&mut report.inbound, inbound),
            ] {
                traffic.messages += counts.forwarded;
                for ((name, _), count) in SKIPS
                    .iter()
                    .zip(counts.skipped)
                    .filter(|(_, count)| *count > 0)
                {
                    *traffic.skipped.entry((*name).to_owned()).or_default() += count;
                }
                if is_sample_due {
                    traffic.per_second =
                        ((traffic.messages - traffic.sampled) as f64 / secs).round();
                    traffic.sampled = traffic.messages;
                }
            }
        });
        for (direction, receiver, counts) in [
            ("out", "the remote", outbound),
            ("in", "this broker", inbound),
        ] {
            for warning in SKIPS
                .iter()
                .zip(counts.skipped)
                .filter_map(|((_, warning), count)| warning.filter(|_| count > 0))
            {
                self.warn(format!("skipped on the way {direction}: {warning}"));
            }
            if counts.postponed > 0 {
                self.warn(format!("{receiver} has no room for a message, so the messages wait; check its queues, store and limits"));
            }
        }
    }

    fn enter(&self, state: BridgeState) {
        self.report.send_modify(|report| {
            if std::mem::replace(&mut report.state, state) != state {
                report.since = now();
            }
        });
    }

    fn log_once(&mut self, line: &str, error: String) {
        if !self.logged.contains(&error) {
            log::warn!(bridge = self.name, error = error; "{line}");
            self.logged.truncate(LOGGED_MAX - 1);
            self.logged.push_front(error.clone());
        }
        self.report.send_modify(|report| {
            (report.last_error, report.last_error_at) = (Some(error), Some(now()))
        });
    }
}

fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}
