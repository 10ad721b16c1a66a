// SPDX-License-Identifier: Apache-2.0
//! The encoding of a session in a hand-over: a version byte, then postcard. Expiry times are sent as remaining durations.
//!
//! From protocol level 11 on, the messages of the jobs that have had their PUBREC follow the session, if there are any.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Message, PacketId, PublishProperties, QoS, TopicFilter, TopicName, Version};
use corqtt_port::handover::{Delivery, Filter, SessionCopy, TransferredMessage};
use corqtt_port::paging::MovingPage;
use corqtt_port::store::Terms;
use corqtt_topics::Subscription;
use serde::{Deserialize, Serialize};

use crate::{InvalidWire, VERSION, as_bytes, decode, decode_will, encode_will};

/// Sequence numbers must be below this value, so that a next one always exists.
const SEQ_MAX: u64 = 1 << 63;

/// Encodes the subscriptions of a session.
#[must_use]
pub fn encode_filters(filters: &[Filter]) -> Vec<u8> {
    encode(&filters.iter().map(FilterFields::new).collect::<Vec<_>>())
}

/// Decodes the subscriptions of a session.
///
/// # Errors
/// The bytes are not what [`encode_filters`] writes.
pub fn decode_filters(bytes: &[u8]) -> Result<Vec<Filter>, InvalidWire> {
    let fields: Vec<FilterFields<'_>> = decode(bytes, VERSION, InvalidWire::Session)?;
    let filters = fields.iter().map(FilterFields::filter);
    filters.collect::<Option<_>>().ok_or(InvalidWire::Session)
}

/// Encodes a session without its subscriptions. `now_ms` is the old holder's calendar time.
#[must_use]
pub fn encode_session(copy: &SessionCopy, now_ms: u64) -> Vec<u8> {
    let (will, messages) = (copy.will.as_ref(), copy.messages.iter());
    let fields = SessionFields {
        username: copy.terms.username.as_deref(),
        version: copy.terms.version as u8,
        expiry_secs: copy.terms.expiry_secs,
        left_ago_ms: copy.left_ago_ms,
        will: will.map(|will| (encode_will(will, None), will.delay_secs)),
        messages: messages
            .map(|each| TransferredFields::new(each, now_ms))
            .collect(),
        received: copy.received.iter().map(|id| id.0).collect(),
    };
    let released = copy.messages.iter().filter(|each| each.is_released);
    let jobs = ReleasedJobs::from_iter(released.filter_map(|each| {
        Some((
            each.packet_id?.0,
            MessageFields::new(each.message.as_deref()?, now_ms),
        ))
    }));
    match jobs.is_empty() {
        true => encode(&fields),
        false => encode(&(fields, jobs)),
    }
}

/// Decodes a session. `now_ms` is the new holder's calendar time.
///
/// # Errors
/// The bytes are not what [`encode_session`] writes.
pub fn decode_session(bytes: &[u8], now_ms: u64) -> Result<SessionCopy, InvalidWire> {
    let (fields, jobs): (SessionFields<'_>, _) = decode(bytes, VERSION, InvalidWire::Session)
        .map(|fields| (fields, ReleasedJobs::new()))
        .or_else(|_| decode(bytes, VERSION, InvalidWire::Session))?;
    fields.copy(&jobs, now_ms).ok_or(InvalidWire::Session)
}

/// Encodes a page of a session's queue. `now_ms` is the old holder's calendar time.
#[must_use]
pub fn encode_page(page: &MovingPage, now_ms: u64) -> Vec<u8> {
    let messages = page.messages.iter();
    let messages: Vec<_> = messages
        .map(|queued| TransferredFields::new(queued, now_ms))
        .collect();
    encode(&(page.upto, page.is_last, messages))
}

/// Decodes a page of a session's queue. `now_ms` is the new holder's calendar time.
///
/// # Errors
/// The bytes are not what [`encode_page`] writes, or a message is in flight.
pub fn decode_page(bytes: &[u8], now_ms: u64) -> Result<MovingPage, InvalidWire> {
    let (upto, is_last, messages): (u64, bool, Vec<TransferredFields<'_>>) =
        decode(bytes, VERSION, InvalidWire::Session)?;
    let waiting = |fields: TransferredFields<'_>| {
        let queued = fields.transferred(now_ms);
        queued.filter(|queued| queued.packet_id.is_none())
    };
    let messages: Option<_> = messages.into_iter().map(waiting).collect();
    let messages = messages
        .filter(|_| upto < SEQ_MAX)
        .ok_or(InvalidWire::Session)?;
    Ok(MovingPage::new(upto, is_last, messages))
}

fn encode(fields: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(fields, vec![VERSION]).expect("a session is a plain value")
}

#[derive(Serialize, Deserialize)]
struct FilterFields<'a> {
    filter: &'a str,
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    id: Option<NonZeroU32>,
    wants_retained: bool,
}

impl<'a> FilterFields<'a> {
    fn new(source: &'a Filter) -> Self {
        Self {
            filter: &source.filter,
            qos: source.subscription.qos.bits(),
            no_local: source.subscription.no_local,
            retain_as_published: source.subscription.retain_as_published,
            id: source.subscription.id,
            wants_retained: source.wants_retained,
        }
    }

    fn filter(&self) -> Option<Filter> {
        Some(Filter {
            filter: TopicFilter::parse_qualified(self.filter)
                .ok()?
                .full()
                .into(),
            subscription: Subscription {
                qos: QoS::from_bits(self.qos)?,
                no_local: self.no_local,
                retain_as_published: self.retain_as_published,
                id: self.id,
            },
            wants_retained: self.wants_retained,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct SessionFields<'a> {
    #[serde(borrow)]
    username: Option<&'a str>,
    version: u8,
    expiry_secs: u32,
    left_ago_ms: u64,
    /// The encoded will, and its delay (s).
    will: Option<(Vec<u8>, u32)>,
    messages: Vec<TransferredFields<'a>>,
    received: Vec<NonZeroU16>,
}

/// By packet id.
type ReleasedJobs<'a> = BTreeMap<NonZeroU16, MessageFields<'a>>;

impl SessionFields<'_> {
    fn copy(self, jobs: &ReleasedJobs<'_>, now_ms: u64) -> Option<SessionCopy> {
        let in_flight = self.messages.iter().filter_map(|each| each.packet_id);
        if !are_distinct(in_flight) || !are_distinct(self.received.iter().copied()) {
            return None;
        }
        let mut versions = [Version::V31, Version::V311, Version::V5].into_iter();
        let will = self
            .will
            .map(|(will, delay_secs)| decode_will(&will, delay_secs));
        let messages = self.messages.into_iter().map(|fields| {
            let job = fields.packet_id.and_then(|id| jobs.get(&id));
            let mut moved = fields.transferred(now_ms)?;
            if let Some(job) = job {
                moved.message = Some(Arc::new(job.message(now_ms)?));
            }
            Some(moved)
        });
        Some(SessionCopy {
            terms: Terms {
                username: self.username.map(Into::into),
                version: versions.find(|version| *version as u8 == self.version)?,
                expiry_secs: self.expiry_secs,
            },
            left_ago_ms: self.left_ago_ms,
            will: will.transpose().ok()?.map(|(will, _)| will),
            messages: messages.collect::<Option<_>>()?,
            received: self.received.into_iter().map(PacketId).collect(),
        })
    }
}

fn are_distinct(mut ids: impl Iterator<Item = NonZeroU16>) -> bool {
    let mut seen = BTreeSet::new();
    ids.all(|id| seen.insert(id))
}

#[derive(Serialize, Deserialize)]
struct TransferredFields<'a> {
    seq: u64,
    #[serde(borrow)]
    message: Option<MessageFields<'a>>,
    qos: u8,
    retain: bool,
    ids: Option<Box<[u32]>>,
    group: Option<&'a str>,
    packet_id: Option<NonZeroU16>,
}

impl<'a> TransferredFields<'a> {
    fn new(queued: &'a TransferredMessage, now_ms: u64) -> Self {
        let message = queued.message.as_deref().filter(|_| !queued.is_released);
        Self {
            seq: queued.seq,
            message: message.map(|message| MessageFields::new(message, now_ms)),
            qos: queued.delivery.qos.bits(),
            retain: queued.delivery.retain,
            ids: queued.delivery.ids.clone(),
            group: queued.delivery.group.as_deref(),
            packet_id: queued.packet_id.map(|id| id.0),
        }
    }

    fn transferred(self, now_ms: u64) -> Option<TransferredMessage> {
        let message = match (self.message, self.packet_id) {
            (Some(fields), _) => Some(Arc::new(fields.message(now_ms)?)),
            (None, Some(_)) => None,
            (None, None) => return None,
        };
        Some(TransferredMessage {
            seq: Some(self.seq).filter(|seq| *seq < SEQ_MAX)?,
            is_released: message.is_none(),
            message,
            delivery: Delivery {
                qos: QoS::from_bits(self.qos).filter(|qos| *qos > QoS::AtMostOnce)?,
                retain: self.retain,
                ids: self.ids,
                group: self.group.map(Into::into),
            },
            packet_id: self.packet_id.map(PacketId),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct MessageFields<'a> {
    qos: u8,
    retain: bool,
    expires_in_ms: Option<u64>,
    topic: &'a str,
    #[serde(serialize_with = "as_bytes")]
    properties: &'a [u8],
    #[serde(serialize_with = "as_bytes")]
    payload: &'a [u8],
}

impl<'a> MessageFields<'a> {
    fn new(message: &'a Message, now_ms: u64) -> Self {
        Self {
            qos: message.qos.bits(),
            retain: message.retain,
            expires_in_ms: message
                .expires_at_ms
                .map(|at_ms| at_ms.saturating_sub(now_ms)),
            topic: &message.topic,
            properties: &message.properties,
            payload: &message.payload,
        }
    }

    fn message(&self, now_ms: u64) -> Option<Message> {
        let properties =
            Some(self.properties).filter(|block| PublishProperties::may_be_forwarded(block));
        Some(Message {
            topic: TopicName::parse_qualified(self.topic).ok()?.as_str().into(),
            qos: QoS::from_bits(self.qos)?,
            retain: self.retain,
            properties: properties?.into(),
            expires_at_ms: self.expires_in_ms.map(|ms| now_ms.saturating_add(ms)),
            payload: Bytes::copy_from_slice(self.payload),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(expires_at_ms: u64) -> SessionCopy {
        let message = Message {
            expires_at_ms: Some(expires_at_ms),
            ..Message::placeholder()
        };
        let delivery = Delivery {
            qos: QoS::ExactlyOnce,
            retain: true,
            ids: Some([7].into()),
            group: Some("$share/g/t".into()),
        };
        let released = TransferredMessage {
            seq: 1,
            message: None,
            delivery,
            packet_id: PacketId::new(9),
            is_released: true,
        };
        let queued = TransferredMessage {
            seq: 2,
            message: Some(Arc::new(message)),
            packet_id: None,
            is_released: false,
            ..released.clone()
        };
        SessionCopy {
            terms: Terms {
                username: Some("u".into()),
                version: Version::V5,
                expiry_secs: 60,
            },
            left_ago_ms: 3,
            will: None,
            messages: vec![released, queued],
            received: PacketId::new(4).into_iter().collect(),
        }
    }

    #[test]
    fn a_message_keeps_the_time_that_it_had_left_whatever_the_clocks_say() {
        let bytes = encode_session(&copy(1_500), 1_000);
        assert_eq!(decode_session(&bytes, 90_000), Ok(copy(90_500)));
    }

    #[test]
    fn the_message_of_a_released_job_follows_the_form_of_level_10() {
        let (without, mut with) = (copy(1), copy(1));
        with.messages[0].message = with.messages[1].message.clone();
        let bytes = encode_session(&with, 0);
        assert!(bytes.starts_with(&encode_session(&without, 0)));
        assert_eq!(decode_session(&bytes, 0), Ok(with));
    }

    #[test]
    fn a_session_that_is_cut_short_is_refused() {
        let bytes = encode_session(&copy(1), 0);
        for end in 0..bytes.len() {
            assert_eq!(decode_session(&bytes[..end], 0), Err(InvalidWire::Session));
        }
    }

    #[test]
    fn two_messages_with_one_packet_id_are_refused() {
        let mut copy = copy(1);
        copy.messages[1].packet_id = copy.messages[0].packet_id;
        let bytes = encode_session(&copy, 0);
        assert_eq!(decode_session(&bytes, 0), Err(InvalidWire::Session));
    }
}
