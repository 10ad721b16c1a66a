// SPDX-License-Identifier: Apache-2.0
//! What travels between the nodes of a cluster beside raft, as bytes: which stream it is, and the publishes on it.
//!
//! ```text
//!  header   version u8 | postcard of StreamHeader     once, when a link begins to carry a stream
//!  body     entries, one per publish                  a quic frame, any number of times
//! ```
//!
//! Entries are in the order of the source shard's batch, and each is one entry of the stream, so marks need no numbers of
//! their own. An expiry is by the sender's clock, whose time the header tells each time a link begins to carry the stream:
//! what remains of it would stand still while a frame waits for a link. A message's name (`MessageId`) does not travel: it
//! means something to one node's store only. What is to be retained has its stamp: a time that only the order of stamps gives
//! a meaning, so it travels as it is.
#![forbid(unsafe_code)]

mod publishes;
mod sessions;

use std::fmt;
use std::sync::Arc;

use corqtt_codec::{Message, PublishProperties, QoS, TopicName};
use corqtt_port::store::Will;
use serde::{Deserialize, Serialize};

pub use publishes::{Body, KEPT_IN_PLACE_BYTES_MIN, decode_publishes, encode_publishes};
pub use sessions::{decode_filters, decode_session, encode_filters, encode_session};

/// The version of streams, which they say in their header, and of sums.
const VERSION: u8 = 4;
/// That of wills, which lie in the tables.
const WILL_VERSION: u8 = 2;

const QOS: u8 = 0b0000_0011;
const RETAIN: u8 = 0b0000_0100;
const DEFERRED: u8 = 0b0000_1000;

/// Which stream a link begins to carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamHeader {
    /// The raft id of its sender.
    pub node: u64,
    /// The store that its sender keeps it in; drawn once.
    pub store: u64,
    /// Drawn once, and never used again.
    pub stream: u64,
    /// The shard whose publishes it carries, and how many shards its sender has.
    pub shard: u8,
    /// As above.
    pub shards: u8,
    /// The sender's wall clock at this moment (ms).
    pub now_ms: u64,
}

/// Bytes that are not what they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidWire {
    /// Of another version.
    Version(u8),
    /// A header that cannot be read.
    Header,
    /// An entry that cannot be read; its place in the body, from 0.
    Entry(u32),
    /// More or fewer entries than the frame says.
    Count,
    /// A will that cannot be read.
    Will,
    /// A session that is handed over and cannot be read.
    Session,
}

impl fmt::Display for InvalidWire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(
                f,
                "a stream of version {version}, this node knows {VERSION}: it needs the release of its peers"
            ),
            Self::Header => f.write_str("a stream's header that cannot be read"),
            Self::Entry(at) => write!(f, "entry {at} of a frame cannot be read"),
            Self::Will => f.write_str("a will that cannot be read"),
            Self::Session => f.write_str("a session that cannot be read"),
            Self::Count => f.write_str("a frame with more or fewer entries than it says"),
        }
    }
}

impl std::error::Error for InvalidWire {}

impl StreamHeader {
    /// As bytes, below 1 KiB.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![VERSION]).expect("a header is a plain value")
    }

    /// The header of those bytes.
    ///
    /// # Errors
    /// When they are none that this version knows.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidWire> {
        let header: Self = decode(bytes, VERSION, InvalidWire::Header)?;
        let is_good = header.shard < header.shards && header.shards <= 64;
        is_good.then_some(header).ok_or(InvalidWire::Header)
    }
}

/// A byte with the version, then postcard to the end.
fn decode<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    version: u8,
    malformed: InvalidWire,
) -> Result<T, InvalidWire> {
    let (&found, rest) = bytes.split_first().ok_or(malformed)?;
    if found != version {
        return Err(InvalidWire::Version(found));
    }
    match postcard::take_from_bytes(rest) {
        Ok((fields, [])) => Ok(fields),
        _ => Err(malformed),
    }
}

/// At once, where serde would go through a slice one by one.
fn as_bytes<S: serde::Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// Sums or bits that two nodes compare.
#[must_use]
pub fn encode_words(words: &[u64]) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    bytes
}

/// The words of those bytes.
///
/// # Errors
/// When they are none that this version knows.
pub fn decode_words(bytes: &[u8]) -> Result<Vec<u64>, InvalidWire> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => match rest.as_chunks() {
            (words, []) => Ok(words.iter().map(|word| u64::from_le_bytes(*word)).collect()),
            _ => Err(InvalidWire::Count),
        },
        Some((version, _)) => Err(InvalidWire::Version(*version)),
        None => Err(InvalidWire::Count),
    }
}

#[derive(Serialize, Deserialize)]
struct WillFields<'a> {
    flags: u8,
    name: u64,
    expiry_secs: Option<u32>,
    #[serde(borrow)]
    user: Option<&'a str>,
    topic: &'a str,
    #[serde(serialize_with = "as_bytes")]
    properties: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    payload: &'a [u8],
}

/// A will without its delay, and the user name of its client, for the tables of every node.
#[must_use]
pub fn encode_will(will: &Will, user: Option<&str>) -> Vec<u8> {
    let message = &will.message;
    let retain = if message.retain { RETAIN } else { 0 };
    let fields = WillFields {
        flags: message.qos as u8 | retain,
        name: will.name,
        expiry_secs: will.expiry_secs,
        user,
        topic: message.topic.as_str(),
        properties: &message.properties,
        payload: &message.payload,
    };
    postcard::to_extend(&fields, vec![WILL_VERSION]).expect("a will is a plain value")
}

/// Notes in the bytes of a will that its client was sent away: it is void if the client comes to any node in time.
pub fn defer_will(bytes: &mut [u8]) {
    if let [WILL_VERSION, flags, ..] = bytes {
        *flags |= DEFERRED;
    }
}

/// Whether [`defer_will`] was called on them.
#[must_use]
pub const fn is_deferred(bytes: &[u8]) -> bool {
    matches!(bytes, [WILL_VERSION, flags, ..] if *flags & DEFERRED != 0)
}

/// The id that the copies of an encoded will carry; `None`: the bytes are no will.
#[must_use]
pub fn will_name(bytes: &[u8]) -> Option<u64> {
    let fields: WillFields<'_> = decode(bytes, WILL_VERSION, InvalidWire::Will).ok()?;
    Some(fields.name)
}

/// The will of those bytes, to be sent after `delay_secs`, and as whom.
///
/// # Errors
/// When they are none that this version knows.
pub fn decode_will(bytes: &[u8], delay_secs: u32) -> Result<(Will, Option<Arc<str>>), InvalidWire> {
    let fields: WillFields<'_> = decode(bytes, WILL_VERSION, InvalidWire::Will)?;
    let qos = QoS::from_bits(fields.flags & QOS).ok_or(InvalidWire::Will)?;
    let is_good = fields.flags & !(QOS | RETAIN | DEFERRED) == 0
        && TopicName::parse(fields.topic).is_ok()
        && PublishProperties::may_be_forwarded(fields.properties);
    if !is_good {
        return Err(InvalidWire::Will);
    }
    let message = Message {
        topic: fields.topic.into(),
        qos,
        retain: fields.flags & RETAIN != 0,
        properties: fields.properties.into(),
        expires_at_ms: None,
        payload: fields.payload.to_vec().into(),
    };
    let will = Will {
        message: Arc::new(message),
        delay_secs,
        expiry_secs: fields.expiry_secs,
        name: fields.name,
    };
    Ok((will, fields.user.map(Into::into)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Payload Format Indicator 1.
    const UTF8: &[u8] = &[1, 1];

    #[test]
    fn a_will_comes_out_as_it_went_in() {
        let will = Will {
            message: Arc::new(Message {
                topic: "a/b".into(),
                qos: QoS::ExactlyOnce,
                retain: true,
                properties: UTF8.into(),
                expires_at_ms: None,
                payload: b"gone".to_vec().into(),
            }),
            delay_secs: 7,
            expiry_secs: Some(60),
            name: 0,
        };
        for user in [None, Some("alice")] {
            let decoded = decode_will(&encode_will(&will, user), 7);
            assert_eq!(decoded, Ok((will.clone(), user.map(Into::into))));
        }
        let bytes = encode_will(&will, Some("alice"));
        for end in 0..bytes.len() {
            assert!(decode_will(&bytes[..end], 7).is_err(), "{end}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode_will(&longer, 7), Err(InvalidWire::Will));
        let later = [&[WILL_VERSION + 1], &bytes[1..]].concat();
        assert_eq!(
            decode_will(&later, 7),
            Err(InvalidWire::Version(WILL_VERSION + 1))
        );
    }

    #[test]
    fn a_will_for_no_topic_is_refused() {
        for topic in ["", "a/#", "a/+/b"] {
            let fields = WillFields {
                flags: 0,
                expiry_secs: None,
                user: None,
                topic,
                properties: &[],
                payload: b"x",
                name: 0,
            };
            let bytes = postcard::to_extend(&fields, vec![WILL_VERSION]).expect("plain");
            assert_eq!(decode_will(&bytes, 0), Err(InvalidWire::Will), "{topic}");
        }
    }

    #[test]
    fn words_come_out_as_they_went_in() {
        let words = [1, u64::MAX, 0];
        let bytes = encode_words(&words);
        assert_eq!(decode_words(&bytes), Ok(words.to_vec()));
        assert_eq!(decode_words(&bytes[..9 + 7]), Err(InvalidWire::Count));
        let old = decode_words(&[VERSION - 1]);
        assert_eq!(old, Err(InvalidWire::Version(VERSION - 1)));
    }

    #[test]
    fn a_header_comes_out_as_it_went_in_and_another_version_is_named() {
        let header = StreamHeader {
            node: u64::MAX,
            store: 1,
            stream: 2,
            shard: 3,
            shards: 4,
            now_ms: 5,
        };
        let mut bytes = header.encode();
        assert_eq!(StreamHeader::decode(&bytes), Ok(header));
        let cut = StreamHeader::decode(&bytes[..bytes.len() - 1]);
        assert_eq!(cut, Err(InvalidWire::Header));
        for (shard, shards) in [(4, 4), (0, 0), (0, 65)] {
            let wrong = StreamHeader {
                shard,
                shards,
                ..header
            };
            let read = StreamHeader::decode(&wrong.encode());
            assert_eq!(read, Err(InvalidWire::Header));
        }
        bytes[0] = VERSION + 1;
        let error = StreamHeader::decode(&bytes).expect_err("another version");
        assert_eq!(error, InvalidWire::Version(VERSION + 1));
    }
}
