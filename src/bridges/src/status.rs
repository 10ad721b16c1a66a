// SPDX-License-Identifier: Apache-2.0
//! What operators see of a bridge: its state, counters and problems. Its [`Health`] has the failures, and logs them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use corqtt_events::delivery::{Health, Problem, Wording};
use corqtt_shards::outputs::Outputs;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::order::Order;

const CAUSE: &str = "connection";
const OF_BRIDGE: Wording = Wording {
    key: "bridge",
    causes: &[CAUSE],
    fails: "bridge disconnected; messages wait, and it keeps trying",
    works: "bridge connected",
    refuses: "a bridge's message is refused, and is kept as a dead letter",
};
const OF_SINK: Wording = Wording {
    key: "sink",
    causes: &[CAUSE],
    fails: "sink disconnected; messages wait, and it keeps trying",
    works: "sink connected",
    refuses: "a sink's message cannot be written, and is kept as a dead letter; corqtt ctl dead-letters says why",
};
/// The most problems of each sort in a report.
const PROBLEMS_MAX: usize = 32;
const CHARS_SHOWN: usize = 200;
/// How long a loss stays a problem.
const RECENT: Duration = Duration::from_secs(60);
/// So many connections in a row, each shorter than [`STABLE`], are a problem.
const FLAPS_MAX: u32 = 3;
const STABLE: Duration = Duration::from_secs(10);

/// The start of a text that another party has chosen.
pub(super) fn shown(text: &str) -> String {
    text.chars().take(CHARS_SHOWN).collect()
}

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
    /// By a sink's upsert.
    Ignored,
}

impl Skip {
    pub(super) const fn name(self) -> &'static str {
        SKIPS[self as usize].0
    }
}

/// By [`Skip`]: its name, and the warning if an operator should act.
const SKIPS: [(&str, Option<&str>); 11] = [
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
        Some(
            "a message is too large; raise the bridge's max-packet-size, or the receiving broker's limit",
        ),
    ),
    (
        "refused",
        Some("the receiving broker refuses a message; check its access rules and its log"),
    ),
    (
        "undeliverable",
        Some(
            "the remote closes the connection at one message, or ignores it, and takes others; check max-packet-size and its access rules",
        ),
    ),
    ("ignored", None),
];

/// What has become of the messages of one direction since the last report.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) forwarded: u64,
    pub(super) skipped: [u64; SKIPS.len()],
    /// Refusals after which the message is sent again.
    pub(super) postponed: u64,
    /// A message with this topic was found to circulate.
    pub(super) looping_topic: Option<String>,
    /// Of the skipped messages, those that became dead letters.
    pub(super) set_aside: [u64; SKIPS.len()],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BridgeState {
    /// This node does not run the bridge.
    #[default]
    Standby,
    Connecting,
    Disconnected,
    Connected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BridgeKind {
    /// To another broker.
    #[default]
    Bridge,
    /// To a database.
    Sink,
}

impl BridgeKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Sink => "sink",
        }
    }
}

/// One direction of a bridge, since its node started.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct BridgeTraffic {
    /// Messages that the receiving broker has accepted.
    pub messages: u64,
    per_second: f64,
    /// Messages that were not forwarded, by reason.
    pub skipped: BTreeMap<String, u64>,
    #[serde(skip)]
    sampled: u64,
}

impl BridgeTraffic {
    pub(super) fn add_skipped(&mut self, why: Skip, count: u64) {
        *self.skipped.entry(why.name().to_owned()).or_default() += count;
    }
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

/// A bridge or a sink, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
pub struct BridgeReport {
    pub name: String,
    #[serde(default)]
    pub kind: BridgeKind,
    /// Empty on a single broker.
    pub node: String,
    pub state: BridgeState,
    /// When the state last changed (RFC 3339).
    since: String,
    /// The address that was connected last, or else the first.
    address: String,
    client_id: String,
    /// The client id of the local session.
    pub session: String,
    /// Messages that wait for the remote, including those in flight.
    pub queued: u64,
    /// The size of the queue, without the messages in flight.
    pub queued_bytes: u64,
    /// Messages that the local session has dropped, for example from a full queue.
    pub queue_dropped: u64,
    pub connects: u64,
    /// Failed attempts to connect, and lost connections.
    pub failures: u64,
    #[serde(rename = "out")]
    pub outbound: BridgeTraffic,
    #[serde(rename = "in")]
    pub inbound: BridgeTraffic,
    last_error: Option<String>,
    last_error_at: Option<String>,
    /// What is wrong now, each with the next step.
    #[serde(default)]
    pub problems: Vec<String>,
    /// The local subscriptions are those of the settings, or are not this node's concern.
    #[serde(skip)]
    pub(super) is_settled: bool,
}

impl BridgeReport {
    /// Its name among the sources of dead letters.
    pub fn source(&self) -> String {
        format!("{}/{}", self.kind.name(), self.name)
    }

    pub(super) fn add_health(&mut self, health: &Health) {
        self.failures = health.errors().iter().map(|(_, count)| count).sum();
        let (at_ms, error) = health.last_error().unzip();
        let at = at_ms.map(|at_ms| SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms));
        (self.last_error, self.last_error_at) = (error, at.map(rfc3339));
    }
}

/// The writing side of a [`BridgeReport`]. The bridge's task owns it.
pub(super) struct Status {
    name: String,
    wording: &'static Wording,
    health: Arc<Health>,
    report: watch::Sender<BridgeReport>,
    sampled_at: Instant,
    /// Why the bridge is not connected, or was not last.
    failure: Option<String>,
    connected_at: Option<Instant>,
    flaps: u32,
    /// What the remote has said on this connection that the operator should act on.
    notices: Vec<String>,
    /// Messages that are gone, and when that last happened.
    losses: BTreeMap<String, Instant>,
}

impl Status {
    pub(super) fn new(order: &Order, outputs: &Outputs) -> Self {
        let (wording, kind, name) = match order {
            Order::Run(bridge) => (&OF_BRIDGE, BridgeKind::Bridge, &*bridge.name),
            Order::RunSink(sink) => (&OF_SINK, BridgeKind::Sink, &*sink.name),
            Order::Remove | Order::Stop => (&OF_BRIDGE, BridgeKind::Bridge, ""),
        };
        let report = BridgeReport {
            name: name.to_owned(),
            kind,
            since: rfc3339(SystemTime::now()),
            session: order.local_id().as_deref().unwrap_or_default().to_owned(),
            ..BridgeReport::default()
        };
        let status = Self {
            name: name.to_owned(),
            wording,
            health: Health::of_session(wording, name, outputs.get(&report.source())).into(),
            report: watch::Sender::new(report),
            sampled_at: Instant::now(),
            failure: None,
            connected_at: None,
            flaps: 0,
            notices: Vec::new(),
            losses: BTreeMap::new(),
        };
        status.describe(order);
        status
    }

    pub(super) const fn health(&self) -> &Arc<Health> {
        &self.health
    }

    pub(super) const fn report(&self) -> &watch::Sender<BridgeReport> {
        &self.report
    }

    pub(super) fn is_standing_by(&self) -> bool {
        self.report.borrow().state == BridgeState::Standby
    }

    pub(super) fn describe(&self, order: &Order) {
        let address = match order {
            Order::Run(bridge) => {
                if bridge.has_client_id {
                    self.set_client_id(&bridge.client_id);
                }
                bridge.endpoints[0].to_string()
            }
            Order::RunSink(sink) => sink.address(),
            Order::Remove | Order::Stop => return,
        };
        self.report.send_modify(|report| report.address = address);
    }

    /// A generated id is known only once the local session is open.
    pub(super) fn set_client_id(&self, client_id: &str) {
        self.report
            .send_modify(|report| report.client_id = client_id.to_owned());
    }

    pub(super) fn settle(&self) {
        self.report.send_modify(|report| report.is_settled = true);
    }

    pub(super) fn connecting(&self) {
        self.enter(BridgeState::Connecting);
    }

    pub(super) fn connected(&mut self, address: String) {
        if self.health.recover(0) || self.flaps < FLAPS_MAX {
            log::info!((self.wording.key) = self.name, address = address; "{}", self.wording.works);
        }
        self.connected_at = Some(Instant::now());
        self.set_problems(Vec::new());
        self.enter(BridgeState::Connected);
        self.report.send_modify(|report| {
            report.address = address;
            report.connects += 1;
        });
    }

    /// An attempt has failed, or the connection is lost.
    pub(super) fn failed(&mut self, error: String) {
        let problem = Problem {
            cause: CAUSE,
            symptom: error.clone(),
            error: error.clone(),
        };
        self.health.handle_failure(0, problem);
        self.enter(BridgeState::Disconnected);
        self.notices.clear();
        if let Some(lasted) = self.connected_at.take().map(|at| at.elapsed()) {
            self.flaps = if lasted < STABLE { self.flaps + 1 } else { 0 };
        }
        self.failure = Some(error);
        self.set_problems(Vec::new());
    }

    /// The bridge should run on this node, but cannot.
    pub(super) fn blocked(&self, error: String) {
        self.report
            .send_modify(|report| report.problems = vec![error.clone()]);
        self.warn(error);
    }

    /// Another node runs the bridge.
    pub(super) fn stand_by(&self) {
        self.report.send_modify(|report| report.problems.clear());
        self.settle();
    }

    /// This node no longer runs the bridge.
    pub(super) fn stopped(&mut self, cause: &str) {
        (self.failure, self.connected_at, self.flaps) = (None, None, 0);
        self.notices.clear();
        self.health.restart();
        let kind = self.wording.key;
        log::info!((kind) = self.name, cause = cause; "{kind} stopped on this node");
        self.enter(BridgeState::Standby);
        self.report.send_modify(|report| {
            report.problems.clear();
            (report.outbound.per_second, report.inbound.per_second) = (0.0, 0.0)
        });
    }

    /// Something is wrong, but the state stays.
    pub(super) fn warn(&self, error: String) {
        self.health.warn(error);
    }

    /// A problem that lasts as long as the connection.
    pub(super) fn notice(&mut self, problem: String) {
        if !self.notices.contains(&problem) && self.notices.len() < PROBLEMS_MAX {
            self.notices.push(problem.clone());
        }
        self.warn(problem);
    }

    /// Forgets the notices of the last connection.
    pub(super) fn clear_notices(&mut self) {
        self.notices.clear();
    }

    /// Publishes all problems. `present` are those that the relay sees now.
    pub(super) fn set_problems(&mut self, mut present: Vec<String>) {
        present.truncate(PROBLEMS_MAX / 2);
        for problem in &present {
            if !self.report.borrow().problems.contains(problem) {
                self.warn(problem.clone());
            }
        }
        let failure = self.failure.clone();
        let connection = match self.connected_at {
            None => Some(failure.unwrap_or_else(|| "it is not connected yet".to_owned())),
            Some(at) if self.flaps >= FLAPS_MAX && at.elapsed() < STABLE => {
                failure.map(|why| format!("it keeps losing its connection: {why}"))
            }
            Some(_) => None,
        };
        self.losses.retain(|_, at| at.elapsed() < RECENT);
        let lasting = self.notices.iter().chain(self.losses.keys()).cloned();
        let problems = connection
            .into_iter()
            .chain(present)
            .chain(lasting)
            .collect();
        self.report.send_modify(|report| report.problems = problems);
    }

    /// As [`Self::add_traffic_and_warn`], without warnings.
    pub(super) fn add_traffic(&mut self, outbound: &Counts, inbound: &Counts) {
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
    }

    pub(super) fn add_traffic_and_warn(&mut self, outbound: &Counts, inbound: &Counts) {
        self.add_traffic(outbound, inbound);
        for (direction, receiver, counts) in [
            ("out", "the remote", outbound),
            ("in", "this broker", inbound),
        ] {
            for (((_, warning), skipped), set_aside) in
                SKIPS.iter().zip(counts.skipped).zip(counts.set_aside)
            {
                match warning {
                    Some(warning) if skipped > set_aside => {
                        self.lost(format!("skipped on the way {direction}: {warning}"))
                    }
                    Some(warning) if skipped > 0 => self.warn(format!(
                        "skipped on the way {direction}, and kept as a dead letter: {warning}"
                    )),
                    _ => {}
                }
            }
            if counts.set_aside[Skip::NoRule as usize] > 0 {
                self.warn(format!(
                    "skipped on the way {direction}, and kept as a dead letter: no rule takes a message that was queued; restore its rule and resend it, or delete it"
                ));
            }
            if counts.postponed > 0 {
                self.warn(no_room(receiver));
            }
            if let Some(topic) = &counts.looping_topic {
                self.lost(format!(
                    "a loop: a message to {:?} keeps coming back on the way {direction}, so its repeats are held back, at QoS 1 and 2 as dead letters; remove the rule that returns it, or use protocol 5 on all bridges",
                    shown(topic)
                ));
            }
        }
    }

    fn lost(&mut self, problem: String) {
        if self.losses.len() < PROBLEMS_MAX || self.losses.contains_key(&problem) {
            self.losses.insert(problem.clone(), Instant::now());
        }
        self.warn(problem);
    }

    fn enter(&self, state: BridgeState) {
        self.report.send_modify(|report| {
            if std::mem::replace(&mut report.state, state) != state {
                report.since = rfc3339(SystemTime::now());
            }
        });
    }
}

pub(super) fn no_room(receiver: &str) -> String {
    format!(
        "{receiver} has no room for a message, so the messages wait; check its queues, store and limits"
    )
}

fn rfc3339(at: SystemTime) -> String {
    humantime::format_rfc3339_seconds(at).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_ends_the_problem_of_having_none() {
        let mut status = Status::new(&Order::Stop, &Outputs::new(""));
        let report = status.report().subscribe();
        status.set_problems(Vec::new());
        assert_eq!(report.borrow().problems, ["it is not connected yet"]);
        status.connected("hub:1883".to_owned());
        assert!(report.borrow().problems.is_empty());
    }
}
