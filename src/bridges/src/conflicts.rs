// SPDX-License-Identifier: Apache-2.0
//! Finds the retained topics that both brokers have changed while they were apart, or at the same time.
//!
//! The two changes cross, so each broker would end with the other's value. No timestamp tells which is newer, and the order at
//! the remote is unknown. The remote's value is therefore fetched again once the remote has this broker's change.

use std::collections::HashMap;

use corqtt_codec::{QoS, TopicName};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use xxhash_rust::xxh3::xxh3_64;

use super::crossings::OpenChanges;
use super::flow::{Flow, Position};

const ROUND_MS: u64 = 500;
/// MQTT does not mark the end of the remote's queue, so it counts as sent after this much silence.
const QUIET_MS: u64 = 2000;
/// With a remote that is never silent: how long this broker's changes count as part of the outage, and the time between fetches.
const RECENT_MS: u64 = 30_000;
/// How long the changes are kept at most.
const WATCH_MAX_MS: u64 = 600_000;
const TOPICS_MAX: usize = 1 << 18;
/// Each fetch is a subscription at the remote until the next fetches.
const FETCHES_MAX: usize = 256;

/// A topic whose value is to be fetched.
#[derive(Clone, Debug)]
pub(super) struct Conflict {
    pub(super) local_topic: String,
    pub(super) remote_topic: String,
    pub(super) qos: QoS,
    /// The remote may have no value, and would then send nothing. So this broker's goes first.
    pub(super) clears_first: bool,
}

/// What a restart keeps of a conflict.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) remote_topic: String,
    pub(super) is_deleted_here: bool,
}

/// A retained message of either broker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retained<'a> {
    pub(super) local_topic: &'a str,
    pub(super) remote_topic: &'a str,
    pub(super) payload: &'a [u8],
}

/// The two flows of a bridge, before they get the message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flows {
    outbound: Position,
    inbound: Position,
}

impl Flows {
    pub(super) fn of(outbound: &Flow, inbound: &Flow) -> Self {
        Self {
            outbound: outbound.position(),
            inbound: inbound.position(),
        }
    }
}

/// The last change on each side, as the hash of its payload.
#[derive(Debug, Default)]
struct Changes {
    here: Option<u64>,
    there: Option<u64>,
    /// The round of `here`.
    round: u64,
    conflict: Option<Conflict>,
    is_fetched: bool,
    /// Nothing has come for the topic since its fetch.
    is_awaited: bool,
}

/// From a connection's start, a stall or a crossing until both queues are sent.
#[derive(Debug)]
struct Watch {
    /// The round ends when the local session has got this many acknowledgements.
    until: u64,
    round_ms: u64,
    heard_ms: u64,
    /// When a round last had its turn to fetch.
    fetched_ms: u64,
    /// When the first round ended.
    flushed_ms: Option<u64>,
    /// When the last stall or crossing was seen.
    disturbed_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// The inbound rules that write to the topics of an outbound one.
    shared: Vec<Rule>,
    watch: Option<Watch>,
    round: u64,
    /// By the hash of the local topic. They outlast a connection that ends before the watch.
    topics: HashMap<u64, Changes>,
    /// The latest, which are repeated if the connection ends before the remote has answered.
    fetches: Vec<Conflict>,
    /// A conflict has been found, and not all fetches are answered.
    are_open: bool,
    /// Those that the session has no record of yet.
    found: Vec<Difference>,
    outbound: OpenChanges,
    inbound: OpenChanges,
    /// When those had their last round.
    checked_ms: u64,
}

impl Conflicts {
    pub(super) fn new(settings: &MqttBridgeSettings) -> Self {
        // a shared subscription gets no retained messages
        let shared = (settings.shared_rules()).filter(|rule| !rule.source().is_shared());
        Self {
            shared: shared.cloned().collect(),
            ..Self::default()
        }
    }

    pub(super) const fn are_possible(&self) -> bool {
        !self.shared.is_empty()
    }

    /// Whether the two brokers are known to have different values.
    pub(super) const fn are_open(&self) -> bool {
        self.are_open
    }

    pub(super) fn take_found(&mut self) -> Vec<Difference> {
        std::mem::take(&mut self.found)
    }

    /// Takes up a conflict that was found before a restart.
    pub(super) fn restore(&mut self, difference: &Difference) {
        let local_topic = TopicName::parse(&difference.remote_topic)
            .ok()
            .and_then(|topic| Rule::map(&self.shared, topic))
            .map(|parts| parts.into_iter().collect::<String>());
        let Some(local_topic) = &local_topic else {
            return;
        };
        let message = Retained {
            local_topic,
            remote_topic: &difference.remote_topic,
            payload: b"",
        };
        // the payloads are not known, so these hashes equal neither each other nor that of a repeated change
        let here = match difference.is_deleted_here {
            true => xxh3_64(b""),
            false => 0,
        };
        if let Some(qos) = self.qos_of(message) {
            self.note(message, qos, |changes| {
                (changes.here, changes.there) = (Some(here), Some(1));
            });
        }
    }

    /// Begins to watch a new connection. `until` counts the acknowledgements so far, and the queued messages.
    pub(super) const fn begin(&mut self, until: u64, now_ms: u64) {
        self.watch = Some(Watch {
            until,
            round_ms: now_ms,
            heard_ms: now_ms,
            fetched_ms: now_ms,
            flushed_ms: None,
            disturbed_ms: now_ms,
        });
    }

    pub(super) fn end(&mut self) {
        (self.watch, self.topics, self.fetches) = (None, HashMap::new(), Vec::new());
        self.are_open = false;
    }

    /// The fetches that an ended connection may have left unanswered.
    pub(super) fn open_fetches(&self) -> Vec<Conflict> {
        self.fetches.clone()
    }

    /// Notes a retained message of this broker.
    pub(super) fn note_outbound(&mut self, message: Retained<'_>, flows: Flows, now_ms: u64) {
        let Some(qos) = self.qos_of(message) else {
            return;
        };
        let (topic, payload) = message.hashes();
        self.outbound.add(topic, payload, flows.outbound);
        let crossed = self.inbound.get(topic, flows.inbound);
        if crossed.is_some() {
            self.disturb(now_ms);
        }
        if self.watch.as_ref().is_some_and(|of| of.is_recent(now_ms)) {
            let round = self.round;
            self.note(message, qos, |changes| {
                (changes.here, changes.round) = (Some(payload), round);
                changes.there = crossed.or(changes.there);
            });
        }
    }

    /// Notes a retained message from the remote. Returns whether it may answer a fetch.
    pub(super) fn note_inbound(
        &mut self,
        message: Retained<'_>,
        flows: Flows,
        now_ms: u64,
    ) -> bool {
        let Some(qos) = self.qos_of(message) else {
            return false;
        };
        let ((topic, payload), mut is_fetched) = (message.hashes(), false);
        self.inbound.add(topic, payload, flows.inbound);
        let crossed = self.outbound.get(topic, flows.outbound);
        if crossed.is_some() {
            self.disturb(now_ms);
        }
        if self.watch.is_some() {
            let round = self.round;
            self.note(message, qos, |changes| {
                if crossed.is_some() {
                    (changes.here, changes.round) = (crossed, round);
                }
                (changes.there, changes.is_awaited) = (Some(payload), false);
                is_fetched = changes.is_fetched;
            });
        }
        is_fetched
    }

    /// Called at each tick. A link that stalls parts the brokers as an outage does, although the connection stays.
    pub(super) fn check_stall(&mut self, flows: Flows, now_ms: u64) {
        if !self.are_possible() || now_ms < self.checked_ms + ROUND_MS {
            return;
        }
        self.checked_ms = now_ms;
        self.inbound.end_round(flows.inbound);
        if self.outbound.end_round(flows.outbound) {
            self.disturb(now_ms);
            let room = TOPICS_MAX.saturating_sub(self.topics.len());
            for (topic, payload) in self.outbound.all().take(room) {
                let changes = self.topics.entry(topic).or_default();
                (changes.here, changes.round) = (Some(payload), self.round);
            }
        }
    }

    /// The remote has sent a message, or one of its messages is still under way.
    pub(super) const fn note_traffic(&mut self, now_ms: u64) {
        if let Some(watch) = &mut self.watch {
            watch.heard_ms = now_ms;
        }
    }

    pub(super) fn is_round_due(&self, now_ms: u64) -> bool {
        (self.watch.as_ref()).is_some_and(|watch| now_ms >= watch.round_ms + ROUND_MS)
    }

    /// Ends the round if the remote has what was queued at its start, and returns what to fetch. `Some` also means
    /// that the earlier fetches are over.
    pub(super) fn end_round(
        &mut self,
        acknowledged: u64,
        queued: u64,
        now_ms: u64,
    ) -> Option<Vec<Conflict>> {
        let watch = self.watch.as_mut()?;
        watch.round_ms = now_ms;
        // messages that have expired in the queue are never acknowledged
        if acknowledged < watch.until && queued > 0 {
            return None;
        }
        watch.until = acknowledged + queued;
        let flushed_ms = *watch.flushed_ms.get_or_insert(now_ms);
        self.round += 1;
        let is_overdue = now_ms >= flushed_ms + WATCH_MAX_MS;
        // an answer may wait behind the remote's queue, and a deletion here must not precede that queue
        let is_turn = now_ms >= watch.heard_ms + ROUND_MS
            || now_ms >= watch.fetched_ms + RECENT_MS
                && (is_overdue || !self.topics.values().any(|changes| changes.is_awaited));
        if !is_turn {
            return None;
        }
        let (deletion, mut is_open) = (Some(xxh3_64(b"")), false);
        self.fetches.clear();
        for changes in self.topics.values_mut() {
            changes.is_awaited = false;
            let Some(conflict) = &mut changes.conflict else {
                continue;
            };
            is_open = true;
            // the remote may not have a change of the round that has just ended
            if changes.round + 1 < self.round && self.fetches.len() < FETCHES_MAX {
                conflict.clears_first = changes.here == deletion;
                // a further change here may cross the answer, or the deletion
                changes.there = deletion.filter(|_| conflict.clears_first);
                changes.is_awaited = !conflict.clears_first;
                (changes.here, changes.is_fetched) = (None, true);
                self.fetches.extend(changes.conflict.take());
            }
        }
        watch.fetched_ms = now_ms;
        self.are_open = is_open;
        if !self.fetches.is_empty() {
            watch.heard_ms = now_ms;
        }
        if !is_open && (is_overdue || now_ms >= watch.heard_ms + QUIET_MS) {
            self.end();
        }
        Some(self.fetches.clone())
    }

    fn disturb(&mut self, now_ms: u64) {
        match &mut self.watch {
            Some(watch) => watch.disturbed_ms = now_ms,
            // the first round finds out what is queued
            None => self.begin(0, now_ms),
        }
    }

    /// The QoS of a fetch; `None` if the topic is of no rule for both directions.
    fn qos_of(&self, message: Retained<'_>) -> Option<QoS> {
        let topic = self
            .are_possible()
            .then(|| TopicName::parse(message.remote_topic))?
            .ok()?;
        let rules = (self.shared.iter()).filter(|rule| rule.source().matches(topic));
        rules.map(Rule::qos).max()
    }

    fn note(&mut self, message: Retained<'_>, qos: QoS, change: impl FnOnce(&mut Changes)) {
        let key = xxh3_64(message.local_topic.as_bytes());
        if self.topics.len() >= TOPICS_MAX && !self.topics.contains_key(&key) {
            return;
        }
        let changes = self.topics.entry(key).or_default();
        change(changes);
        let differ = (changes.here.zip(changes.there)).is_some_and(|(here, there)| here != there);
        if differ {
            self.are_open = true;
            self.found.push(Difference {
                remote_topic: message.remote_topic.to_owned(),
                is_deleted_here: changes.here == Some(xxh3_64(b"")),
            });
        }
        changes.conflict = differ.then(|| Conflict {
            local_topic: message.local_topic.to_owned(),
            remote_topic: message.remote_topic.to_owned(),
            qos,
            clears_first: false,
        });
    }
}

impl Retained<'_> {
    /// Of the local topic, and of the payload.
    fn hashes(self) -> (u64, u64) {
        (xxh3_64(self.local_topic.as_bytes()), xxh3_64(self.payload))
    }
}

impl Watch {
    fn is_recent(&self, now_ms: u64) -> bool {
        (self.flushed_ms).is_none_or(|at_ms| now_ms < at_ms.max(self.disturbed_ms) + RECENT_MS)
    }
}
