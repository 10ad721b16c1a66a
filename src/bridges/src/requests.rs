// SPDX-License-Identifier: Apache-2.0
//! The packets that a bridge sends to the remote on its own behalf, and when it repeats those that have failed.
//!
//! The local session chooses the packet ids of messages. A request takes an id half the range away from those, and no message
//! is sent while a request is open.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::time::Duration;

use corqtt_codec::PacketId;
use corqtt_platform::backoff::Backoff;

use super::subscriptions::Change;

/// Each attempt may cost the connection.
const RETRY: Backoff = Backoff {
    min: Duration::from_secs(5),
    max: Duration::from_secs(300),
};

pub(super) enum Request {
    Change(Change),
    /// With its topic.
    State(String),
    Release,
}

impl Request {
    /// The filter or topic, if the request is repeated after a failure.
    pub(super) fn subject(&self) -> Option<&str> {
        match self {
            Self::Change(Change {
                filter: subject, ..
            })
            | Self::State(subject) => Some(subject),
            Self::Release => None,
        }
    }
}

/// The open requests of a connection, each with its number.
#[derive(Default)]
pub(super) struct Requests {
    open: BTreeMap<PacketId, (u64, Request)>,
    count: u64,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn oldest(&self) -> Option<&(u64, Request)> {
        self.open.values().min_by_key(|(number, _)| *number)
    }

    pub(super) fn has_open_request(&self, subject: &str) -> bool {
        self.open
            .values()
            .any(|(_, request)| request.subject() == Some(subject))
    }

    pub(super) fn answer(&mut self, id: PacketId) -> Option<Request> {
        Some(self.open.remove(&id)?.1)
    }

    /// `message_id` is the packet id of the latest message.
    pub(super) fn free_id(&self, message_id: u16) -> PacketId {
        // a repeated answer must not meet the next request
        let first = message_id.wrapping_add(u16::MAX / 2 + (self.count % 4096) as u16);
        let mut ids = (0..=u16::MAX).filter_map(|offset| PacketId::new(first.wrapping_add(offset)));
        ids.find(|id| !self.open.contains_key(id))
            .unwrap_or(PacketId(NonZeroU16::MAX))
    }

    pub(super) fn add(&mut self, id: PacketId, request: Request) {
        self.count += 1;
        self.open.insert(id, (self.count, request));
    }
}

/// The filters and the state topic that the remote does not take. The bridge works without them meanwhile.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<String, Retry>);

#[derive(Debug, Default)]
struct Retry {
    failures: u32,
    at_ms: u64,
    /// `None`: one connection has ended at the request, which may be chance.
    problem: Option<String>,
}

impl Retries {
    pub(super) fn refused(&mut self, subject: &str, problem: String, now_ms: u64) {
        let retry = self.0.entry(subject.to_owned()).or_default();
        retry.at_ms = now_ms + RETRY.pause(retry.failures).as_millis() as u64;
        (retry.failures, retry.problem) = (retry.failures.saturating_add(1), Some(problem));
    }

    /// A connection has ended with this request as its oldest. Returns whether that has happened before.
    pub(super) fn is_repeated_loss(&mut self, subject: &str) -> bool {
        let is_repeated = self.0.contains_key(subject);
        self.0.entry(subject.to_owned()).or_default();
        is_repeated
    }

    pub(super) fn accepted(&mut self, subject: &str) {
        self.0.remove(subject);
    }

    pub(super) fn is_waiting(&self, subject: &str, now_ms: u64) -> bool {
        self.0
            .get(subject)
            .is_some_and(|retry| now_ms < retry.at_ms)
    }

    pub(super) fn due(&self, now_ms: u64) -> Vec<String> {
        let due = self.0.iter().filter(|(_, retry)| retry.at_ms <= now_ms);
        due.map(|(subject, _)| subject.clone()).collect()
    }

    pub(super) fn hurry(&mut self) {
        self.0.values_mut().for_each(|retry| retry.at_ms = 0);
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.0.values().filter_map(|retry| retry.problem.clone())
    }
}
