// SPDX-License-Identifier: Apache-2.0
//! What a shard records about a session for operators only.

use crate::mqtt::problems::{Problem, ProblemKind, Problems};
use crate::socket::listener::Peer;

/// The unit of [`Activity::sampled_at`], which wraps after 35 minutes. The sweep samples every session before that.
const TICK_MS: u64 = 32;
/// A rate is measured over at least this time.
const WINDOW_MS: u64 = 900;
/// A shorter measurement only moves a rate towards its result, so that a client that sends in bursts keeps its rank.
const SMOOTHING_MS: f32 = 3000.0;
/// A lower rate counts as 0.
const RATE_MIN: f32 = 0.01;

// every idle connection pays for this
const _: () = assert!(size_of::<Activity>() <= 56);

/// The bytes that one connection has received and sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

/// The number and rate of messages in one direction.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    total: u64,
    /// The low bits of `total` at the last sample.
    sampled: u32,
    per_sec: f32,
}

impl Meter {
    #[inline]
    pub(crate) const fn add(&mut self, messages: u64) {
        self.total += messages;
    }

    pub(crate) const fn total(&self) -> u64 {
        self.total
    }

    pub(crate) const fn per_sec(&self) -> f32 {
        self.per_sec
    }

    fn sample(&mut self, elapsed_ms: u64) {
        let before = std::mem::replace(&mut self.sampled, self.total as u32);
        let measured = self.sampled.wrapping_sub(before) as f32 * 1000.0 / elapsed_ms as f32;
        self.per_sec += (measured - self.per_sec) * (elapsed_ms as f32 / SMOOTHING_MS).min(1.0);
        if self.per_sec < RATE_MIN {
            self.per_sec = 0.0;
        }
    }
}

/// What a connection has found of its client's session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Start {
    #[default]
    Resumed,
    /// The client has asked to resume one, and there was none.
    Missing,
    Clean,
}

/// A session's counters, and its current or last connection.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) connected_at_ms: u64,
    pub(crate) keep_alive_secs: u16,
    pub(crate) start: Start,
    pub(crate) reconnects: u16,
    pub(crate) received: Meter,
    pub(crate) sent: Meter,
    sampled_at: u16,
    /// 0 after an acknowledgement. Otherwise 1 plus the seconds since a sample first found messages in flight.
    unacknowledged: u8,
    /// `None` while all its fields are empty, as for an idle client's first connection.
    pub(crate) past: Option<Box<Past>>,
}

/// What a session remembers beyond its current connection.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// The peer of the last connection that has ended. `traffic` is that connection's too.
    pub(crate) peer: Option<Peer>,
    pub(crate) traffic: Traffic,
    pub(crate) problems: Problems,
    pub(crate) delayed: DelayedMessages,
    sent_id: Option<Box<str>>,
}

/// The delayed messages that a client has published.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DelayedMessages {
    pub(crate) count: u64,
    /// Calendar time.
    pub(crate) last_due_ms: u64,
}

impl DelayedMessages {
    pub(crate) fn add(&mut self, due_ms: u64) {
        self.count += 1;
        self.last_due_ms = self.last_due_ms.max(due_ms);
    }
}

impl Activity {
    /// Counts a new connection. `ended` is the activity of the client's previous session, if that has ended recently.
    pub(crate) fn connect(&mut self, ended: Option<Self>, wall_ms: u64, mono_ms: u64) {
        if let Some(ended) = ended {
            // a client that reconnects for each message keeps its rate
            self.received = ended.received;
            (self.connected_at_ms, self.reconnects, self.sampled_at) =
                (ended.connected_at_ms, ended.reconnects, ended.sampled_at);
            self.past = self.past.take().or(ended.past);
        }
        if std::mem::replace(&mut self.connected_at_ms, wall_ms) == 0 {
            self.sampled_at = (mono_ms / TICK_MS) as u16;
        } else {
            self.reconnects = self.reconnects.saturating_add(1);
        }
        self.unacknowledged = 0;
    }

    /// The client id of the last CONNECT, if the user name has replaced it.
    pub(crate) fn sent_id(&self) -> Option<&str> {
        self.past.as_ref()?.sent_id.as_deref()
    }

    pub(crate) fn set_sent_id(&mut self, sent_id: Option<Box<str>>) {
        if sent_id.is_some() || self.past.is_some() {
            self.past.get_or_insert_default().sent_id = sent_id;
        }
    }

    /// Updates the rates, unless the last sample is too recent. `awaits_acks`: the client is connected, with messages in flight.
    pub(crate) fn sample(&mut self, awaits_acks: bool, mono_ms: u64) {
        let now = (mono_ms / TICK_MS) as u16;
        let elapsed_ms = u64::from(now.wrapping_sub(self.sampled_at)) * TICK_MS;
        if elapsed_ms < WINDOW_MS {
            return;
        }
        self.sampled_at = now;
        self.received.sample(elapsed_ms);
        self.sent.sample(elapsed_ms);
        self.unacknowledged = match self.unacknowledged {
            _ if !awaits_acks => 0,
            0 => 1,
            before => (u64::from(before) + (elapsed_ms + 500) / 1000)
                .try_into()
                .unwrap_or(u8::MAX),
        };
    }

    #[inline]
    pub(crate) const fn note_ack(&mut self) {
        self.unacknowledged = 0;
    }

    pub(crate) const fn unacknowledged_secs(&self) -> u8 {
        self.unacknowledged.saturating_sub(1)
    }

    pub(crate) fn problems(&self) -> &[Problem] {
        self.past.as_ref().map_or(&[], |past| past.problems.all())
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.problems()
            .iter()
            .filter(|problem| matches!(problem.kind, ProblemKind::Dropped(_)))
            .map(|problem| problem.count)
            .sum()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.problems()
            .iter()
            .map(|problem| problem.count)
            .sum::<u64>()
            - self.dropped()
    }
}
