// SPDX-License-Identifier: Apache-2.0
//! Publishes as bytes: a batch's items, each as an entry of a stream.
//!
//! ```text
//!  body     awaited u8 | entry ...          one frame; the frame gives the number of entries, at least one
//!  entry    flags u16                       QoS, retain, delivery flags, and which of the following fields are present
//!           publisher u64                   client id's hash; if absent, the previous entry's (likewise the topic)
//!           expiry u64                      ms by the sender's calendar
//!           stamp: time u64, origin u64     the timestamp of a retained message
//!           index u64                       Raft log index when the sender routed it; if absent, the previous entry's, or 0
//!           serial: stream u64, number u64  lets the receiver recognise a message that is sent twice
//!           only                            length u32, bytes: the one client that a forwarded message is for
//!           topic | properties | groups     each: length u32, bytes; a group is a full filter, ended by a NUL
//!           payload                         length u32, bytes
//! ```
//!
//! All numbers are little-endian. `awaited` is 1 if the sender waits for the ack, otherwise 0.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use corqtt_codec::{PublishProperties, QoS, TopicFilter, TopicName};
use corqtt_port::routes::{
    Batch, Item, Label, PASSED_ON_MAX, Publish, SHARED_PAYLOAD_BYTES_MIN, Serial,
};
use corqtt_topics::{ShardId, Stamp};

use crate::InvalidWire;

/// A body ends after the entry that takes it to this size. A body of about this size fits a core's cache, and is too small
/// for the allocator to map from the kernel.
const BODY_BYTES_MAX: usize = 64 << 10;
/// A payload of at least this many bytes may share the buffer of its frame. Shorter payloads are copied.
pub const ZERO_COPY_BYTES_MIN: usize = 512 << 10;

/// No entry is shorter than its flags and the length of its payload (bytes).
const ENTRY_BYTES_MIN: usize = 6;
/// The usual size of an entry's fixed fields, for sizing buffers.
const ENTRY_BYTES_USUAL: usize = 32;
/// Timestamps must be below this value, so that a later timestamp always exists.
const STAMP_TIME_MAX: u64 = 1 << 63;
/// The limit on a message's properties plus payload: MQTT's largest Remaining Length. The topic does not count towards it,
/// because the publisher may have used an alias.
const MESSAGE_BYTES_MAX: usize = 268_435_455;

const QOS: u16 = 0b11;
const RETAIN: u16 = 1 << 2;
const PLAIN: u16 = 1 << 3;
const PASSED_ON: u16 = 0b11 << 4;
const PUBLISHER: u16 = 1 << 6;
const EXPIRES: u16 = 1 << 7;
const STAMPED: u16 = 1 << 8;
const TOPIC: u16 = 1 << 9;
const PROPERTIES: u16 = 1 << 10;
const GROUPS: u16 = 1 << 11;
const INDEX: u16 = 1 << 12;
const SERIAL: u16 = 1 << 13;
const ONLY: u16 = 1 << 14;
const ACCEPTED: u16 = 1 << 15;
/// The flags that need no field and no label. An entry with no other flags has only its payload, which is usual after an
/// entry of the same publisher and topic.
const FIELDLESS: u16 = QOS | RETAIN | PLAIN | PASSED_ON;
const _: () = assert!(PASSED_ON_MAX as u16 <= PASSED_ON >> PASSED_ON.trailing_zeros());

/// The encoded entries of one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The number of entries, at least one.
    pub count: u32,
    pub bytes: Bytes,
}

/// Encodes a batch's publishes, in order, into one or more frame bodies.
///
/// # Panics
/// If the batch has an item that is not a publish. Skipping that item would shift the numbers of the others.
#[must_use]
pub fn encode_publishes(batch: &Batch) -> Vec<Body> {
    let mut bodies = Vec::new();
    let mut items = batch.items.iter().map(|item| match item {
        Item::Publish(publish) => publish,
        _ => panic!("nodes are told interest and retained messages otherwise"),
    });
    let mut room = batch.bytes() + batch.items.len() * ENTRY_BYTES_USUAL;
    while items.len() > 0 {
        let mut bytes = Vec::with_capacity(room.min(BODY_BYTES_MAX + SHARED_PAYLOAD_BYTES_MIN));
        bytes.put_u8(batch.is_awaited.into());
        let (mut count, mut before) = (0, None);
        while bytes.len() < BODY_BYTES_MAX
            && let Some(publish) = items.next()
        {
            match before {
                Some(before) if has_only_payload(publish, before) => {
                    let payload = batch.text_of(&publish.small);
                    let [a, b] = fieldless_flags(publish).to_le_bytes();
                    let [c, d, e, f] = (payload.len() as u32).to_le_bytes();
                    bytes.extend_from_slice(&[a, b, c, d, e, f]);
                    bytes.extend_from_slice(payload);
                }
                _ => put_entry(&mut bytes, batch, publish, before),
            }
            (count, before) = (count + 1, Some(publish));
        }
        room = room.saturating_sub(bytes.len());
        let bytes = bytes.into();
        bodies.push(Body { count, bytes });
    }
    bodies
}

/// Whether the entry of `publish` needs no field but a small payload, after that of `before`.
#[inline]
fn has_only_payload(publish: &Publish, before: &Publish) -> bool {
    publish.topic == before.topic
        && publish.publisher == before.publisher
        && publish.index == before.index
        && publish.properties.is_empty()
        && publish.groups.is_empty()
        && publish.expires_at_ms.is_none()
        && publish.retained.is_none()
        && publish.label.is_none()
        && publish.large.is_none()
}

#[inline]
fn fieldless_flags(publish: &Publish) -> u16 {
    publish.qos as u16
        | u16::from(publish.passed_on) << PASSED_ON.trailing_zeros()
        | is(RETAIN, publish.retain)
        | is(PLAIN, publish.plain)
}

const fn is(flag: u16, is_so: bool) -> u16 {
    if is_so { flag } else { 0 }
}

#[inline(never)]
fn put_entry(bytes: &mut Vec<u8>, batch: &Batch, publish: &Publish, before: Option<&Publish>) {
    let label = publish.label.as_deref();
    let serial = label.and_then(|label| label.serial);
    let only = label.and_then(|label| label.only.as_deref());
    let flags = fieldless_flags(publish)
        | is(
            PUBLISHER,
            before.is_none_or(|before| before.publisher != publish.publisher),
        )
        | is(EXPIRES, publish.expires_at_ms.is_some())
        | is(STAMPED, publish.retained.is_some())
        | is(
            INDEX,
            before.map_or(0, |before| before.index) != publish.index,
        )
        | is(SERIAL, serial.is_some())
        | is(ONLY, only.is_some())
        | is(ACCEPTED, label.is_some_and(|label| label.is_accepted))
        | is(
            TOPIC,
            before.is_none_or(|before| before.topic != publish.topic),
        )
        | is(PROPERTIES, !publish.properties.is_empty())
        | is(GROUPS, !publish.groups.is_empty());
    bytes.put_u16_le(flags);
    if flags & PUBLISHER != 0 {
        bytes.put_u64_le(publish.publisher);
    }
    if let Some(at_ms) = publish.expires_at_ms {
        bytes.put_u64_le(at_ms);
    }
    if let Some(stamp) = &publish.retained {
        bytes.put_u64_le(stamp.time);
        bytes.put_u64_le(stamp.origin);
    }
    if flags & INDEX != 0 {
        bytes.put_u64_le(publish.index);
    }
    if let Some(serial) = serial {
        bytes.put_u64_le(serial.stream);
        bytes.put_u64_le(serial.number);
    }
    if let Some(only) = only {
        put_long(bytes, only.as_bytes());
    }
    if flags & TOPIC != 0 {
        put_long(bytes, batch.name_of(&publish.topic).as_bytes());
    }
    if flags & PROPERTIES != 0 {
        put_long(bytes, batch.text_of(&publish.properties));
    }
    if flags & GROUPS != 0 {
        put_long(bytes, batch.name_of(&publish.groups).as_bytes());
    }
    match &publish.large {
        Some(large) => put_long(bytes, large),
        None => put_long(bytes, batch.text_of(&publish.small)),
    }
}

fn put_long(into: &mut Vec<u8>, bytes: &[u8]) {
    into.put_u32_le(bytes.len() as u32);
    into.put_slice(bytes);
}

/// Decodes the body of a frame with `count` entries, at least one, whose numbers begin at `first`. The first `known` entries
/// were received before and are left out. `from` becomes the batch's sender. `ahead_ms` is how far the sender's calendar is
/// ahead of this node's.
///
/// # Errors
/// The bytes are not what [`encode_publishes`] writes.
pub fn decode_publishes(
    bytes: &Bytes,
    count: u32,
    first: u64,
    known: u32,
    from: ShardId,
    ahead_ms: i64,
) -> Result<Batch, InvalidWire> {
    let (is_awaited, mut rest) = match bytes.split_first() {
        Some((0, rest)) => (false, rest),
        Some((1, rest)) => (true, rest),
        _ => return Err(InvalidWire::Count),
    };
    // only a body's last entry can go beyond `BODY_BYTES_MAX`, which bounds the count before memory is reserved for it
    let possible = rest.len().min(BODY_BYTES_MAX) / ENTRY_BYTES_MIN + 1;
    if count == 0 || count as usize > possible {
        return Err(InvalidWire::Count);
    }
    let items = count.saturating_sub(known) as usize;
    let mut batch = Batch {
        items: Vec::with_capacity(items),
        text: Vec::with_capacity(
            rest.len()
                .min(items * (ENTRY_BYTES_MIN + SHARED_PAYLOAD_BYTES_MIN)),
        ),
        is_awaited,
        ..Batch::new(from, first + u64::from(known.min(count)))
    };
    let (mut before, mut stored_topic) = (None, None);
    let mut at = 0;
    while at < count {
        let entry = take_entry(&mut rest, before.as_ref()).ok_or(InvalidWire::Entry(at))?;
        if at >= known {
            // consecutive entries with the same topic share one copy of the topic
            let topic = match stored_topic {
                Some(stored_topic) if entry.flags & TOPIC == 0 => stored_topic,
                _ => batch.put_topic(entry.topic),
            };
            stored_topic = Some(topic.clone());
            let shared = topic.clone();
            let publish = publish_of(&entry, topic, bytes, &mut batch, ahead_ms);
            (batch.items).push(Item::Publish(publish.ok_or(InvalidWire::Entry(at))?));
            at += take_payloads(&mut rest, count - at - 1, &entry, shared, &mut batch);
        }
        before = Some(entry);
        at += 1;
    }
    if rest.is_empty() {
        Ok(batch)
    } else {
        Err(InvalidWire::Count)
    }
}

/// Decodes up to `count_max` entries whose only field is a small payload; they have the publisher, topic and index of
/// `before`. Returns their number. Any other entry, valid or not, is left to [`take_entry`].
#[inline(never)]
fn take_payloads(
    rest: &mut &[u8],
    count_max: u32,
    before: &Entry<'_>,
    topic: Range<u32>,
    batch: &mut Batch,
) -> u32 {
    let (mut count, mut bytes) = (0, *rest);
    let text_start = batch.text.len();
    while count < count_max
        && let Some((&[a, b, c, d, e, f], behind)) = bytes.split_first_chunk()
        && let flags = u16::from_le_bytes([a, b])
        && let length = u32::from_le_bytes([c, d, e, f]) as usize
        && flags & !FIELDLESS == 0
        && length < SHARED_PAYLOAD_BYTES_MIN
        && let Some(qos) = QoS::from_bits((flags & QOS) as u8)
        && let Some(behind) = behind.get(length..)
    {
        let end = (text_start + rest.len() - behind.len()) as u32;
        batch.items.push(Item::Publish(Publish {
            small: end - length as u32..end,
            qos,
            retain: flags & RETAIN != 0,
            plain: flags & PLAIN != 0,
            passed_on: passed_on(flags),
            index: before.index,
            ..Publish::new(topic.clone(), before.publisher)
        }));
        (count, bytes) = (count + 1, behind);
    }
    // one copy of the whole entries is cheaper than one copy for each payload
    batch.put_text(&rest[..rest.len() - bytes.len()]);
    *rest = bytes;
    count
}

const fn passed_on(flags: u16) -> u8 {
    ((flags & PASSED_ON) >> PASSED_ON.trailing_zeros()) as u8
}

struct Entry<'a> {
    flags: u16,
    publisher: u64,
    expires_at_ms: Option<u64>,
    stamp: Option<Stamp>,
    index: u64,
    serial: Option<Serial>,
    only: Option<&'a str>,
    topic: &'a str,
    properties: &'a [u8],
    groups: &'a str,
    payload: &'a [u8],
}

/// Reads and validates the next entry. An invalid topic, property or group would otherwise reach clients.
fn take_entry<'a>(rest: &mut &'a [u8], before: Option<&Entry<'a>>) -> Option<Entry<'a>> {
    let flags = rest.try_get_u16_le().ok()?;
    let has = |flag| flags & flag != 0;
    let publisher = match before {
        Some(before) if !has(PUBLISHER) => before.publisher,
        _ => rest.try_get_u64_le().ok()?,
    };
    let mut expires_at_ms = None;
    if has(EXPIRES) {
        expires_at_ms = Some(rest.try_get_u64_le().ok()?);
    }
    let mut stamp = None;
    if has(STAMPED) {
        let time = rest.try_get_u64_le().ok()?;
        let origin = rest.try_get_u64_le().ok()?;
        stamp = (time < STAMP_TIME_MAX).then_some(Stamp { time, origin });
        stamp?;
    }
    let mut index = before.map_or(0, |before| before.index);
    if has(INDEX) {
        index = rest.try_get_u64_le().ok()?;
    }
    let mut serial = None;
    if has(SERIAL) {
        let stream = rest.try_get_u64_le().ok()?;
        let number = rest.try_get_u64_le().ok()?;
        serial = Some(Serial { stream, number });
    }
    let mut only = None;
    if has(ONLY) {
        only = Some(take_text(rest)?);
    }
    let topic = match before {
        Some(before) if !has(TOPIC) => before.topic,
        _ => TopicName::parse_qualified(take_text(rest)?).ok()?.as_str(),
    };
    let mut properties = &[][..];
    if has(PROPERTIES) {
        properties = take_long(rest)?;
    }
    let mut groups = "";
    if has(GROUPS) {
        groups = take_text(rest)?;
    }
    let payload = take_long(rest)?;
    let is_group =
        |group: &str| TopicFilter::parse_qualified(group).is_ok_and(TopicFilter::is_shared);
    let is_good = (properties.is_empty() || PublishProperties::may_be_forwarded(properties))
        && (groups.is_empty() || groups.strip_suffix('\0')?.split('\0').all(is_group))
        && properties.len() + payload.len() <= MESSAGE_BYTES_MAX;
    is_good.then_some(Entry {
        flags,
        publisher,
        expires_at_ms,
        stamp,
        index,
        serial,
        only,
        topic,
        properties,
        groups,
        payload,
    })
}

fn take_long<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u32_le().ok()?;
    rest.split_off(..length as usize)
}

fn take_text<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    std::str::from_utf8(take_long(rest)?).ok()
}

fn publish_of(
    entry: &Entry<'_>,
    topic: Range<u32>,
    bytes: &Bytes,
    batch: &mut Batch,
    ahead_ms: i64,
) -> Option<Publish> {
    let payload = entry.payload;
    let is_large = payload.len() >= SHARED_PAYLOAD_BYTES_MIN;
    // share the frame's buffer only if the payload is at least half of it, so that a long-lived payload pins little else
    let large = || match payload.len() >= ZERO_COPY_BYTES_MIN.max(bytes.len() / 2) {
        true => bytes.slice_ref(payload),
        false => Bytes::copy_from_slice(payload),
    };
    Some(Publish {
        qos: QoS::from_bits((entry.flags & QOS) as u8)?,
        retain: entry.flags & RETAIN != 0,
        plain: entry.flags & PLAIN != 0,
        publisher: entry.publisher,
        expires_at_ms: entry.expires_at_ms.map(|at_ms| match at_ms {
            corqtt_codec::EXPIRES_AT_ONCE => at_ms,
            _ => at_ms.saturating_add_signed(ahead_ms.saturating_neg()),
        }),
        id: None,
        is_owed: false,
        passed_on: passed_on(entry.flags),
        retained: entry.stamp.map(Box::new),
        index: entry.index,
        label: (entry.flags & (SERIAL | ONLY | ACCEPTED) != 0).then(|| {
            Arc::new(Label {
                serial: entry.serial,
                only: entry.only.map(Into::into),
                is_accepted: entry.flags & ACCEPTED != 0,
                ..Label::default()
            })
        }),
        topic,
        properties: batch.put_text(entry.properties),
        groups: match entry.groups {
            "" => batch.put_groups([]),
            groups => batch.put_groups(groups.split_terminator('\0')),
        },
        large: is_large.then(large),
        small: batch.put_text(if is_large { &[] } else { payload }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: ShardId = ShardId(3);
    /// Payload Format Indicator 1.
    const UTF8: &[u8] = &[1, 1];

    fn batch(count: usize, payload: &[u8], properties: &[u8], groups: &str) -> Batch {
        let mut batch = Batch {
            is_awaited: true,
            ..Batch::new(ShardId(0), 5)
        };
        for number in 0..count {
            let large = payload.len() >= SHARED_PAYLOAD_BYTES_MIN;
            let topic = batch.put_topic(&format!("topic/{number}"));
            // appended unchecked, so that tests can pass invalid groups
            let groups_start = batch.names.len() as u32;
            batch.names.push_str(groups);
            let publish = Publish {
                groups: groups_start..batch.names.len() as u32,
                topic,
                properties: batch.put_text(properties),
                small: batch.put_text(if large { &[] } else { payload }),
                large: large.then(|| Bytes::copy_from_slice(payload)),
                qos: QoS::ExactlyOnce,
                retain: number % 2 == 0,
                plain: number % 3 == 0,
                expires_at_ms: (number % 2 == 1).then_some(1_000_500),
                publisher: number as u64,
                id: None,
                is_owed: false,
                passed_on: PASSED_ON_MAX,
                retained: (number % 2 == 0).then(|| {
                    Box::new(Stamp {
                        time: 1 << 60,
                        origin: number as u64,
                    })
                }),
                index: 0,
                label: None,
            };
            batch.items.push(Item::Publish(publish));
        }
        batch
    }

    fn decode(bytes: &Bytes, count: u32) -> Result<Batch, InvalidWire> {
        decode_publishes(bytes, count, 1, 0, ME, 0)
    }

    /// Describes each publish by its contents, independently of where its bytes are stored.
    fn shown(batch: &Batch) -> Vec<String> {
        let show = |item: &Item| {
            let Item::Publish(publish) = item else {
                panic!("{item:?}")
            };
            let message = batch.message(publish);
            format!(
                "{message:?} {:?} {} {} {:?}",
                batch.text_of(&publish.groups),
                publish.publisher,
                publish.plain,
                publish.retained
            )
        };
        batch.items.iter().map(show).collect()
    }

    #[test]
    fn publishes_come_out_as_they_went_in_by_a_clock_that_is_behind() {
        for payload in [
            &b""[..],
            b"small",
            &vec![7; SHARED_PAYLOAD_BYTES_MIN],
            &vec![8; 200_000],
        ] {
            let sent = batch(10, payload, UTF8, "$share/g/a/#\0$share/h/+\0");
            let (mut first, mut came) = (5, Vec::new());
            for body in encode_publishes(&sent) {
                let got = decode_publishes(&body.bytes, body.count, first, 0, ME, 999_400)
                    .expect("its own bytes");
                assert_eq!((got.first, got.from, got.is_awaited), (first, ME, true));
                first += u64::from(body.count);
                came.extend(shown(&got));
            }
            let expected: Vec<_> = shown(&sent)
                .into_iter()
                .map(|shown| shown.replace("1000500", "1100"))
                .collect();
            assert_eq!(came, expected);
        }
    }

    #[test]
    fn only_a_long_payload_keeps_the_body_that_it_came_in() {
        for (payload, is_shared) in [
            (SHARED_PAYLOAD_BYTES_MIN, false),
            (ZERO_COPY_BYTES_MIN - 1, false),
            (ZERO_COPY_BYTES_MIN, true),
        ] {
            let body = encode_publishes(&batch(1, &vec![7; payload], b"", "")).remove(0);
            let _got = decode(&body.bytes, 1).expect("its own bytes");
            assert_eq!(body.bytes.is_unique(), !is_shared, "{payload}");
        }
    }

    #[test]
    fn what_came_before_is_left_out() {
        let sent = batch(4, b"payload", UTF8, "");
        let body = encode_publishes(&sent).remove(0);
        let got = decode_publishes(&body.bytes, 4, 10, 3, ME, 0).expect("its own bytes");
        assert_eq!((got.first, &shown(&got)[..]), (13, &shown(&sent)[3..]));
        let got = decode_publishes(&body.bytes, 4, 10, 4, ME, 0).expect("its own bytes");
        assert_eq!((got.first, got.items.len()), (14, 0));
    }

    #[test]
    fn a_body_is_not_much_longer_than_it_should_be() {
        let bodies = encode_publishes(&batch(300, &[9; 2000], UTF8, ""));
        assert!(bodies.len() > 1);
        for body in &bodies {
            assert!(body.bytes.len() < BODY_BYTES_MAX + 4096);
        }
        assert_eq!(bodies.iter().map(|body| body.count).sum::<u32>(), 300);
    }

    #[test]
    fn bytes_that_are_cut_or_changed_are_refused_or_are_another_message() {
        for payload in [&b"payload"[..], &[7; SHARED_PAYLOAD_BYTES_MIN]] {
            let sent = batch(3, payload, UTF8, "$share/g/a\0");
            let body = encode_publishes(&sent).remove(0);
            for end in 0..body.bytes.len() {
                decode(&body.bytes.slice(..end), body.count).expect_err("it is cut");
            }
            let longer = [&body.bytes[..], &[0]].concat();
            decode(&longer.into(), body.count).expect_err("it is longer");
            for count in [0, 2, 4, u32::MAX] {
                decode(&body.bytes, count).expect_err("another count");
            }
            let mut read = 0;
            // most bytes of a long payload do not affect decoding, so sample them
            let step = if payload.len() < 100 { 1 } else { 13 };
            for at in (0..body.bytes.len()).step_by(step) {
                for bit in 0..8 {
                    let mut changed = body.bytes.to_vec();
                    changed[at] ^= 1 << bit;
                    let Ok(got) = decode(&changed.clone().into(), body.count) else {
                        continue;
                    };
                    read += 1;
                    // whatever decodes must survive another round trip unchanged
                    let again = encode_publishes(&got).remove(0);
                    let same = decode(&again.bytes, again.count).expect("its own bytes");
                    assert_eq!(shown(&same), shown(&got));
                }
            }
            assert!(read > 0, "payloads may be anything");
        }
    }

    #[test]
    fn what_would_break_a_client_is_refused() {
        let refused = |sent: &Batch| {
            let body = encode_publishes(sent).remove(0);
            let error = decode(&body.bytes, 1).expect_err("it is refused");
            assert_eq!(error, InvalidWire::Entry(0));
        };
        let mut wildcard = batch(1, b"", UTF8, "");
        wildcard.names.replace_range(..1, "#");
        refused(&wildcard);
        for groups in ["a/b\0", "$share/g/a", "$share/g\0"] {
            refused(&batch(1, b"", UTF8, groups));
        }
        // a topic alias, an expiry interval, a truncated property, and a duplicate property
        for properties in [&[0x23, 0, 1][..], &[0x02, 0, 0, 0, 1], &[1], &[1, 1, 1, 1]] {
            refused(&batch(1, b"", properties, ""));
        }
    }

    #[test]
    fn a_count_that_cannot_be_makes_no_room() {
        let bytes = Bytes::from(vec![0; 1 << 20]);
        let possible = (BODY_BYTES_MAX / ENTRY_BYTES_MIN + 1) as u32;
        assert_eq!(decode(&bytes, possible + 1).err(), Some(InvalidWire::Count));
        assert_eq!(decode(&bytes, possible).err(), Some(InvalidWire::Entry(0)));
    }
}
