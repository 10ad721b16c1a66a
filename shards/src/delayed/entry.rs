// SPDX-License-Identifier: Apache-2.0
//! A delayed message as its queue has it. The id of the queue has the version of this format.
//!
//! The topic and the properties are the message's own. The payload begins with a header.
//!
//! * In format 1, the expiry time lies a century after the due time, so that hand-overs, backups and reboots convert that between
//!   calendars as they do for any message.
//! * Format 2 is for a Unix time, which must not be converted. It has no expiry time, and the due time follows the header.
//!
//! The hash of the publisher's auth source is the one subscription identifier of the queue's entry, which release 0.7.0 ignores.

use std::fmt;
use std::str::FromStr;

use corqtt_codec::{Message, MessageRef, Payload, QoS};
use corqtt_port::kernel::wall_ms;
use corqtt_topics::Publisher;
use serde::{Deserialize, Serialize};

use super::schedule::{Clock, Schedule};

const CENTURY_MS: u64 = 36_500 * 24 * 3600 * 1000;
const RANDOM_DIGITS: usize = 8;

/// Names a delayed message on all nodes. The ids of one node rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DelayedId {
    pub(crate) stamp: u64,
    pub(crate) random: u32,
}

impl fmt::Display for DelayedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}{:0RANDOM_DIGITS$x}", self.stamp, self.random)
    }
}

impl FromStr for DelayedId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_at_checked(text.len().saturating_sub(RANDOM_DIGITS));
        let (stamp, random) = parts.unwrap_or_default();
        Ok(Self {
            stamp: u64::from_str_radix(stamp, 16)?,
            random: u32::from_str_radix(random, 16)?,
        })
    }
}

/// The order in which a shard's delayed messages of one clock leave their queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    pub(crate) clock: Clock,
    pub(crate) leaves_ms: u64,
    id: DelayedId,
}

impl Turn {
    /// No turn of that clock is earlier.
    pub(crate) fn earliest(clock: Clock) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// The time until this turn, when the calendar is at `calendar_ms`. Negative if the turn is overdue.
    pub(crate) fn wait_ms(self, calendar_ms: u64) -> i64 {
        let now_ms = match self.clock {
            Clock::Calendar => calendar_ms,
            Clock::Unix => wall_ms(),
        };
        self.leaves_ms.wrapping_sub(now_ms).cast_signed()
    }
}

/// Stands for the name of an auth source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SourceHash(u32);

impl SourceHash {
    /// The default source has the empty name.
    pub(crate) fn of(source: &str) -> Self {
        Self(Publisher::hash(source) as u32)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub id: DelayedId,
    pub schedule: Schedule,
    /// The publisher's, qualified; empty for an operator.
    pub client_id: &'a str,
    pub username: &'a str,
    /// The publisher's login has proved `username`, so sinks may take it.
    pub is_user_proved: bool,
    /// `None` for an operator, and if release 0.7.0 has stored the message.
    pub(crate) source: Option<SourceHash>,
    /// The Message Expiry Interval, which begins when the message is published.
    pub expiry_secs: Option<u32>,
    /// Its `expires_at_ms` has no meaning.
    pub message: MessageRef<'a>,
}

#[derive(Serialize, Deserialize)]
struct Header<'a> {
    id: DelayedId,
    ticks: u32,
    qos: u8,
    retain: bool,
    expiry_secs: Option<u32>,
    client_id: &'a str,
    username: &'a str,
    is_user_proved: bool,
}

impl<'a> Entry<'a> {
    /// `None` if the message is of another format.
    #[must_use]
    pub fn read(stored: MessageRef<'a>, ids: &[u32]) -> Option<Self> {
        let (header, payload) =
            postcard::take_from_bytes::<Header<'a>>(stored.payload.bytes).ok()?;
        let (clock, (due_ms, payload)) = match stored.expires_at_ms {
            Some(at_ms) => (Clock::Calendar, (at_ms.saturating_sub(CENTURY_MS), payload)),
            None => (Clock::Unix, postcard::take_from_bytes::<u64>(payload).ok()?),
        };
        Some(Self {
            id: header.id,
            schedule: Schedule {
                clock,
                due_ms,
                ticks: header.ticks,
            },
            client_id: header.client_id,
            username: header.username,
            is_user_proved: header.is_user_proved,
            source: ids.first().copied().map(SourceHash),
            expiry_secs: header.expiry_secs,
            message: MessageRef {
                qos: QoS::from_bits(header.qos)?,
                retain: header.retain,
                payload: Payload::borrowed(payload),
                ..stored
            },
        })
    }

    /// When a stored message leaves a queue of this level. One of another format leaves at once.
    pub(crate) fn turn_of(stored: MessageRef<'a>, level: u8) -> Turn {
        Self::read(stored, &[]).map_or_else(Turn::default, |entry| entry.turn(level))
    }

    /// The payload of the stored message.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let header = Header {
            id: self.id,
            ticks: self.schedule.ticks,
            qos: self.message.qos.bits(),
            retain: self.message.retain,
            expiry_secs: self.expiry_secs,
            client_id: self.client_id,
            username: self.username,
            is_user_proved: self.is_user_proved,
        };
        let bytes = match self.schedule.clock {
            Clock::Calendar => postcard::to_vec(&header),
            Clock::Unix => postcard::to_vec(&(header, self.schedule.due_ms)),
        };
        let mut bytes = bytes.expect("a plain value");
        bytes.extend_from_slice(self.message.payload.bytes);
        bytes
    }

    /// The subscription identifiers of the stored message.
    pub(crate) fn ids(&self) -> &[u32] {
        (self.source.as_ref()).map_or(&[], |hash| std::slice::from_ref(&hash.0))
    }

    /// The stored message. `encoded` is from [`Self::encode`].
    pub(crate) const fn stored(&self, encoded: &'a [u8]) -> MessageRef<'a> {
        MessageRef {
            qos: QoS::AtLeastOnce,
            retain: false,
            expires_at_ms: match self.schedule.clock {
                Clock::Calendar => Some(self.schedule.due_ms + CENTURY_MS),
                Clock::Unix => None,
            },
            payload: Payload::borrowed(encoded),
            ..self.message
        }
    }

    pub(crate) fn turn(&self, level: u8) -> Turn {
        Turn {
            clock: self.schedule.clock,
            leaves_ms: self.schedule.leaves_ms(level),
            id: self.id,
        }
    }

    pub(crate) fn to_message(self, expires_at_ms: Option<u64>) -> Message {
        Message {
            expires_at_ms,
            ..self.message.to_message()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let encoded = b"\xac\x02\x2a\x18\x02\x01\x01\x3c\x01c\x03ann\x01on";
        assert_format(Clock::Calendar, encoded);
    }

    #[test]
    fn format_2_is_read_and_written() {
        let encoded = b"\xac\x02\x2a\x18\x02\x01\x01\x3c\x01c\x03ann\x01\x88\x27on";
        assert_format(Clock::Unix, encoded);
    }

    fn assert_format(clock: Clock, encoded: &[u8]) {
        let message = Message {
            retain: true,
            payload: b"on".as_slice().into(),
            ..Message::placeholder()
        };
        let entry = Entry {
            id: "12c0000002a".parse().expect("an id"),
            schedule: Schedule {
                clock,
                due_ms: 5000,
                ticks: 24,
            },
            client_id: "c",
            username: "ann",
            is_user_proved: true,
            source: Some(SourceHash::of("")),
            expiry_secs: Some(60),
            message: message.as_ref(),
        };
        assert_eq!(entry.encode(), encoded);
        assert_eq!(entry.ids(), [0x38d3_94c2]);
        let read = Entry::read(entry.stored(encoded), entry.ids()).expect("an entry");
        assert_eq!(read.source, entry.source);
        assert_eq!(read.id.to_string(), "12c0000002a");
        assert_eq!(
            (read.schedule, read.expiry_secs),
            (entry.schedule, Some(60))
        );
        assert_eq!((read.client_id, read.username), ("c", "ann"));
        assert_eq!(read.to_message(None), message);
    }
}
