// SPDX-License-Identifier: Apache-2.0
//! Brings the retained messages of both brokers in line after the remote has lost its session.
//!
//! The queue goes first, since it has this broker's changes. Then the remote's retained messages are fetched, and last this
//! broker's are sent again. In any other order, an old value of a `both` rule would replace a new one.

use std::collections::HashSet;

use corqtt_codec::{Message, TopicName};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use xxhash_rust::xxh3::xxh3_64;

/// MQTT does not mark the last retained message, so they count as fetched after this much silence.
const QUIET_MS: u64 = 500;
const FETCH_MAX_MS: u64 = 30_000;
/// A queue that was sent within this time is short enough that the bridge sees each further change at once.
const CAUGHT_UP_MS: u64 = 2000;
const CHANGED_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    InLine,
    Flushing {
        /// Ends when the local session has got this many acknowledgements.
        until: u64,
        since_ms: u64,
    },
    Fetching {
        since_ms: u64,
        heard_ms: u64,
    },
}

pub(super) enum Action {
    /// Call [`Resync::begin`] with what has been queued meanwhile.
    Flush,
    /// Subscribe at the remote again, to these rules.
    Fetch(Vec<Rule>),
    /// Subscribe here again.
    Send,
}

#[derive(Debug)]
pub(super) struct Resync {
    outbound: Vec<Rule>,
    /// The inbound rules that write to the topics of an outbound one.
    shared: Vec<Rule>,
    phase: Phase,
    /// The hashes of the topics that have changed here since the last flush began.
    changed: HashSet<u64>,
}

impl Resync {
    pub(super) fn new(settings: &MqttBridgeSettings) -> Self {
        Self {
            outbound: settings.outbound.clone(),
            shared: settings.shared_rules().cloned().collect(),
            phase: Phase::InLine,
            changed: HashSet::new(),
        }
    }

    pub(super) const fn is_flushing(&self) -> bool {
        matches!(self.phase, Phase::Flushing { .. })
    }

    /// Begins, or begins again. `queued` messages follow the `acknowledged` ones.
    pub(super) fn begin(&mut self, acknowledged: u64, queued: u64, now_ms: u64) {
        self.changed.clear();
        self.phase = match queued {
            // on a new connection, the first SUBSCRIBE fetches
            0 if !self.is_flushing() => Phase::Fetching {
                since_ms: now_ms,
                heard_ms: now_ms,
            },
            _ => Phase::Flushing {
                until: acknowledged + queued,
                since_ms: now_ms,
            },
        };
    }

    /// Notes a retained message of this broker.
    pub(super) fn note_change(&mut self, topic: TopicName<'_>) {
        if self.phase != Phase::InLine && self.changed.len() < CHANGED_MAX {
            self.changed.insert(xxh3_64(topic.as_str().as_bytes()));
        }
    }

    /// The queue is empty. Messages that have expired in it were never acknowledged.
    pub(super) const fn handle_flushed(&mut self) {
        if let Phase::Flushing { until, .. } = &mut self.phase {
            *until = 0;
        }
    }

    /// Retained messages follow their SUBACK, so the wait for it is no silence.
    pub(super) const fn handle_suback(&mut self, now_ms: u64) {
        if let Phase::Fetching { heard_ms, .. } = &mut self.phase {
            *heard_ms = now_ms;
        }
    }

    /// Whether the retained messages of this filter at the remote are not wanted yet.
    pub(super) fn defers(&self, filter: &str) -> bool {
        self.is_flushing()
            && self
                .shared
                .iter()
                .any(|rule| rule.source().full() == filter)
    }

    /// Notes a retained message from the remote. Returns whether it may be older than a change here. `is_v5`: during a flush
    /// the subscriptions ask for no stored message.
    pub(super) fn may_be_outdated(&mut self, message: &Message, is_v5: bool, now_ms: u64) -> bool {
        // no broker stores an empty one
        let may_be_stored = !message.payload.is_empty();
        match &mut self.phase {
            Phase::InLine => false,
            Phase::Flushing { .. } => {
                may_be_stored
                    && !is_v5
                    && TopicName::parse(&message.topic)
                        .is_ok_and(|topic| Rule::map(&self.outbound, topic).is_some())
            }
            Phase::Fetching { heard_ms, .. } => {
                *heard_ms = now_ms;
                may_be_stored && self.changed.contains(&xxh3_64(message.topic.as_bytes()))
            }
        }
    }

    /// `is_busy`: an inbound message is under way.
    pub(super) fn advance(
        &mut self,
        acknowledged: u64,
        is_busy: bool,
        now_ms: u64,
    ) -> Option<Action> {
        match self.phase {
            Phase::Flushing { until, since_ms } if acknowledged >= until => {
                if now_ms > since_ms + CAUGHT_UP_MS && !self.shared.is_empty() {
                    return Some(Action::Flush);
                }
                self.phase = Phase::Fetching {
                    since_ms: now_ms,
                    heard_ms: now_ms,
                };
                Some(Action::Fetch(self.shared.clone()))
            }
            Phase::Fetching { since_ms, heard_ms }
                if self.shared.is_empty()
                    || !is_busy && now_ms >= heard_ms + QUIET_MS
                    || now_ms >= since_ms + FETCH_MAX_MS =>
            {
                (self.phase, self.changed) = (Phase::InLine, HashSet::new());
                Some(Action::Send)
            }
            _ => None,
        }
    }
}
