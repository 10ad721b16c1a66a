// SPDX-License-Identifier: Apache-2.0
//! A dead letter, and the list that keeps it.
//!
//! Each source, such as `bridge/hub` or `group/billing`, has two [lists](List) for each tenant. A value is a [`DeadLetter`] in postcard,
//! so the order and types of its fields belong to the format of spools. In format 2, a message with an expiry or a retry id is
//! followed by these two, as 8 bytes each and 0 for none. A reader of format 1 ignores them.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

/// How the sources of shared groups begin.
pub const GROUP_SOURCE: &str = "group/";
/// What the name of a list to retry begins with. A node of 0.7.0 keeps such a list as that of another source.
const TO_RETRY: &str = "retry:";
/// A source is a part of its spools' ids, whose length the store limits.
const NAME_CHARS_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// When it was set aside (ms since 1970).
    pub at_ms: u64,
    pub reason: String,
    pub content: Content,
    /// A message's payload, or an event's JSON.
    pub payload: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// As a bridge would have published it.
    Message {
        is_outbound: bool,
        topic: String,
        qos: u8,
        retain: bool,
        properties: Vec<u8>,
        /// In ms since 1970.
        #[serde(skip)]
        expires_at_ms: Option<u64>,
        /// Of a bridge's QoS 2 message. Unlike its id in a list, it stays when the letter moves.
        #[serde(skip)]
        retry_id: Option<u64>,
    },
    Event {
        client_id: String,
        id: u128,
    },
    /// An event that Kafka has rejected. The letter's payload is that of a publish.
    Record {
        client_id: String,
        /// Of a publish; empty for any other event.
        topic: String,
        /// The event's entry, without the payload.
        entry: Vec<u8>,
    },
    /// A shared group's message. The group's full filter and the topic are qualified.
    Job {
        group: String,
        topic: String,
        qos: u8,
        properties: Vec<u8>,
        /// The member that had it last, as that writes its id.
        client_id: String,
    },
}

impl DeadLetter {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(self).expect("writing to a vector cannot fail");
        if let Content::Message {
            expires_at_ms,
            retry_id,
            ..
        } = self.content
            && expires_at_ms.or(retry_id).is_some()
        {
            let numbers = [expires_at_ms, retry_id].map(Option::unwrap_or_default);
            bytes.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
        }
        bytes
    }

    /// `None` if the bytes have another format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut letter, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if let Content::Message {
            expires_at_ms,
            retry_id,
            ..
        } = &mut letter.content
        {
            let numbers = rest.as_chunks().0;
            let number = |at: usize| numbers.get(at).copied().map(u64::from_be_bytes);
            [*expires_at_ms, *retry_id] = [0, 1].map(|at| number(at).filter(|number| *number > 0));
        }
        Some(letter)
    }

    /// Letters with the same key keep their order.
    #[must_use]
    pub fn order_key(&self) -> &str {
        match &self.content {
            Content::Message { topic, .. } | Content::Job { topic, .. } => topic,
            Content::Event { client_id, .. } | Content::Record { client_id, .. } => client_id,
        }
    }
}

/// The name of a list of letters, in its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List<'a> {
    pub source: &'a str,
    /// The namespace or the name of the letters' tenant, or empty.
    pub owner: &'a str,
    /// The receiver has accepted nothing since it refused these letters, or has yet to get them once more.
    pub is_to_retry: bool,
}

impl<'a> List<'a> {
    #[must_use]
    pub fn of(name: &'a str) -> Self {
        let rest = name.strip_prefix(TO_RETRY);
        let own = rest.unwrap_or(name);
        let (source, owner) = own.split_once(' ').unwrap_or((own, ""));
        Self {
            source,
            owner,
            is_to_retry: rest.is_some(),
        }
    }

    #[must_use]
    pub fn name(self) -> String {
        let prefix = if self.is_to_retry { TO_RETRY } else { "" };
        prefix.to_owned() + &list_of(self.source, self.owner)
    }
}

/// The name of the [`List`] whose letters come back only by command.
#[must_use]
pub fn list_of(source: &str, owner: &str) -> String {
    format!("{source} {owner}")
}

/// The source of the groups with this name. Clients choose the name, and operators paste the source into a shell, so its ASCII
/// punctuation, spaces and control characters are percent-encoded.
#[must_use]
pub fn source_of_group(name: &str) -> String {
    let mut source = GROUP_SOURCE.to_owned();
    for letter in name.chars().take(NAME_CHARS_MAX) {
        if letter.is_alphanumeric() || "-_.:@".contains(letter) {
            source.push(letter);
        } else {
            for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(source, "%{byte:02X}");
            }
        }
    }
    source
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_its_format() {
        const STORED: &[u8] = b"\x07\x02no\x03\x0a$share/g/j\x01j\x01\x00\x01w\x02{}";
        let letter = DeadLetter {
            at_ms: 7,
            reason: "no".into(),
            content: Content::Job {
                group: "$share/g/j".into(),
                topic: "j".into(),
                qos: 1,
                properties: Vec::new(),
                client_id: "w".into(),
            },
            payload: b"{}".into(),
        };
        assert_eq!(letter.encode(), STORED);
        assert_eq!(DeadLetter::decode(STORED), Some(letter));
    }

    #[test]
    fn a_message_to_retry_keeps_its_format() {
        const FORMAT_1: &[u8] = b"\x07\x02no\x00\x01\x01t\x02\x01\x00\x02{}";
        let stored = |expiry: u8, id: u8| [FORMAT_1, &[0; 7], &[expiry], &[0; 7], &[id]].concat();
        for (bytes, numbers) in [
            (FORMAT_1, [None, None]),
            (&stored(2, 0), [Some(2), None]),
            (&stored(0, 3), [None, Some(3)]),
        ] {
            let letter = DeadLetter::decode(bytes).expect("a letter");
            assert!(
                matches!(letter.content, Content::Message { qos: 2, expires_at_ms, retry_id, .. } if [expires_at_ms, retry_id] == numbers)
            );
            assert_eq!(letter.encode(), bytes);
        }
        let list = List {
            source: "bridge/hub",
            owner: "acme/1",
            is_to_retry: true,
        };
        assert_eq!(List::of("retry:bridge/hub acme/1"), list);
        assert_eq!(list.name(), "retry:bridge/hub acme/1");
    }

    #[test]
    fn a_source_is_one_short_word() {
        assert_eq!(source_of_group("büro 1;%"), "group/büro%201%3B%25");
        assert_eq!(source_of_group(&"g".repeat(60_000)).len(), 106);
    }
}
