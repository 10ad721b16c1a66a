// SPDX-License-Identifier: Apache-2.0
//! The *home* of an ordered group: its name, its address, and how a job is wrapped for it.
//!
//! A job travels to the home as an ordinary message on the address, so everything that keeps a publisher's order for a persistent
//! session keeps it for the group. Its first User Property is added:
//!
//! | Part | Content |
//! |---|---|
//! | Name | The job's topic |
//! | Value | The format's digit; then [`JobRecord::bucket`] in 3 and the time of arrival in 8 hexadecimal digits |
//!
//! Format 2 differs from format 1 only in saying that the job was sent along a single route, and so has no other copy.

use corqtt_codec::namespace::GROUP_ADDRESS_PREFIX;
use corqtt_codec::{MessageRef, PACKET_BYTES_MAX, TopicName};
use corqtt_topics::{Publisher, Strategy};

use super::buckets::known_bucket;
use super::job::JobRecord;

const USER_PROPERTY: u8 = 0x26;
const VALUE_LENGTH: [u8; 2] = [0, 1 + DIGITS as u8];
const FORMAT_1: u8 = b'1';
const FORMAT_2: u8 = b'2';
const DIGITS: usize = 11;
/// A job leaves this much of a packet for its wrapping, and for the signal that lends it.
const RESERVE_BYTES: usize = 256 << 10;

/// An entry of any segment, without its wrapping.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job<'a> {
    pub(crate) message: MessageRef<'a>,
    pub(crate) record: JobRecord,
}

impl<'a> Job<'a> {
    #[inline]
    pub(crate) fn of_entry(message: MessageRef<'a>, ids: &[u32]) -> Self {
        unwrap(&message).unwrap_or_else(|| Self {
            message,
            record: JobRecord::of_entry(ids),
        })
    }
}

/// What the home's id and its address end with. A second hash makes it infeasible to find the name of another tenant's group.
pub(crate) fn name_of(filter: &str) -> String {
    let first = Publisher::hash(filter);
    let second = Publisher::hash(&format!("{first:x}{filter}"));
    format!("{first:016x}{second:016x}")
}

/// The topic that only the home of the group `filter` subscribes to.
pub(crate) fn address_of(filter: &str) -> String {
    [GROUP_ADDRESS_PREFIX, &name_of(filter)].concat()
}

#[inline]
pub(crate) fn is_address(topic: &str) -> bool {
    topic.starts_with(GROUP_ADDRESS_PREFIX)
}

/// The message for `address`, with its properties in `buffer`. `None`: the job is too large.
pub(crate) fn wrap<'a>(
    job: &Job<'a>,
    (address, is_sole_copy): (&'a str, bool),
    buffer: &'a mut Vec<u8>,
) -> Option<MessageRef<'a>> {
    let (message, topic) = (job.message, job.message.topic.as_str());
    if message.size() + RESERVE_BYTES > PACKET_BYTES_MAX as usize {
        return None;
    }
    buffer.clear();
    buffer.push(USER_PROPERTY);
    buffer.extend(u16::try_from(topic.len()).ok()?.to_be_bytes());
    buffer.extend(topic.as_bytes());
    buffer.extend(VALUE_LENGTH);
    buffer.push(if is_sole_copy { FORMAT_2 } else { FORMAT_1 });
    let value =
        u64::from(job.record.bucket.unwrap_or(0)) << 32 | u64::from(job.record.arrived_secs);
    let digit = |at: usize| b"0123456789abcdef"[(value >> (4 * at)) as usize % 16];
    buffer.extend((0..DIGITS).rev().map(digit));
    buffer.extend(message.properties);
    Some(MessageRef {
        topic: TopicName::trusted(address),
        properties: buffer,
        ..message
    })
}

/// `None` for a message that is not wrapped.
#[inline]
pub(crate) fn unwrap<'a>(message: &MessageRef<'a>) -> Option<Job<'a>> {
    let (topic, [_, value @ ..], properties) = split(message)?;
    Some(Job {
        message: MessageRef {
            topic: TopicName::trusted(str::from_utf8(topic).ok()?),
            properties,
            ..*message
        },
        record: JobRecord {
            arrived_secs: number(&value[3..])?,
            bucket: Some(number(&value[..3])? as u16),
            ..JobRecord::default()
        },
    })
}

/// The bucket of a wrapped job, for a fraction of the cost of [`unwrap`].
#[inline]
pub(crate) fn bucket_of(strategy: Strategy, message: &MessageRef<'_>) -> Option<u16> {
    let (topic, value, _) = split(message)?;
    match strategy {
        Strategy::HashClient => Some(number(&value[1..4])? as u16),
        _ => Some(known_bucket(strategy, str::from_utf8(topic).ok()?, None)),
    }
}

/// Whether a wrapped job was sent along a single route. A home that moves has two.
pub(crate) fn is_sole_copy(message: &MessageRef<'_>) -> bool {
    split(message).is_some_and(|(_, value, _)| value[0] == FORMAT_2)
}

/// The topic, the value, and the job's own properties.
#[inline]
fn split<'a>(message: &MessageRef<'a>) -> Option<(&'a [u8], &'a [u8; 1 + DIGITS], &'a [u8])> {
    if !is_address(message.topic.as_str()) {
        return None;
    }
    let rest = message.properties.strip_prefix(&[USER_PROPERTY])?;
    let (length, rest) = rest.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let (value, own) = rest
        .strip_prefix(&VALUE_LENGTH)?
        .split_first_chunk::<{ 1 + DIGITS }>()?;
    matches!(value, [FORMAT_1 | FORMAT_2, ..]).then_some((topic, value, own))
}

#[inline]
fn number(digits: &[u8]) -> Option<u32> {
    let add = |sum: u32, digit: &u8| Some(sum << 4 | char::from(*digit).to_digit(16)?);
    digits.iter().try_fold(0, add)
}

#[cfg(test)]
mod tests {
    use corqtt_codec::{Message, PublishProperties, TopicFilter};

    use super::*;

    #[test]
    fn both_formats_stay_as_they_are() {
        let message = Message {
            topic: "a/b".into(),
            properties: (*b"\x03\0\x01t").into(),
            ..Message::placeholder()
        };
        let record = JobRecord {
            arrived_secs: 0x6b49_d200,
            bucket: Some(0xfe1),
            ..JobRecord::default()
        };
        let job = Job {
            message: message.as_ref(),
            record,
        };
        let (address, mut buffer) = (address_of("$share/g/a/#"), Vec::new());
        assert_eq!(address, "$#/$groups/0/c496a2723d849b345cc73e307e15544d");
        for (is_sole, properties) in [
            (false, b"\x26\0\x03a/b\0\x0c1fe16b49d200\x03\0\x01t"),
            (true, b"\x26\0\x03a/b\0\x0c2fe16b49d200\x03\0\x01t"),
        ] {
            let wrapped = wrap(&job, (&*address, is_sole), &mut buffer).expect("a small job");
            assert_eq!(wrapped.properties, properties);
            assert!(PublishProperties::may_be_forwarded(wrapped.properties));
            assert_eq!(is_sole_copy(&wrapped), is_sole);
            let read = unwrap(&wrapped).expect("it is wrapped");
            assert_eq!(
                (read.message.to_message(), read.record),
                (message.clone(), record)
            );
            for strategy in [Strategy::HashClient, Strategy::HashTopic, Strategy::Sticky] {
                let bucket = known_bucket(strategy, "a/b", record.bucket);
                assert_eq!(bucket_of(strategy, &wrapped), Some(bucket));
            }
        }
    }

    #[test]
    fn no_client_can_write_or_match_an_address() {
        let address = address_of("$share/g/#");
        assert!(TopicName::parse(&address).is_err());
        for filter in ["#", "+/#", "$+/#"].map(TopicFilter::trusted) {
            assert!(!filter.matches(TopicName::trusted(&address)));
        }
    }
}
