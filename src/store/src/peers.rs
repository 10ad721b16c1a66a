// SPDX-License-Identifier: Apache-2.0
//! The tables that only a cluster node writes: outbox entries, deduplication watermarks and forwarding records.

use std::sync::Arc;

use corqtt_codec::MessageId;
use corqtt_port::handover::ForwardingRecord;
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::routes::Serial;
use corqtt_port::store::Op;
use corqtt_topics::Stamp;
use serde::{Deserialize, Serialize};

use super::engine::Table;
use super::rows::{self, MessageRow, Read, Unreadable, client_key, decode, encode};

pub(crate) const TABLES: [Table; 3] = [Table::Outbox, Table::Watermarks, Table::ForwardingRecords];

/// The operation that restores a row of one of [`TABLES`].
pub(crate) fn op_of(table: Table, key: &[u8], value: &[u8]) -> Read<Op> {
    match table {
        Table::Outbox => Ok(Op::Posted(Box::new(outbox_entry(key, value)?))),
        Table::ForwardingRecords => Ok(Op::Tenure(Box::new(forwarding_record(key, value)?))),
        Table::Watermarks => {
            let WatermarkRow { number, at_ms } = decode(value)?;
            let stream = rows::number(key)?;
            let serial = Serial { stream, number };
            Ok(Op::Marked { serial, at_ms })
        }
        _ => Err(Unreadable),
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WatermarkRow {
    pub(crate) number: u64,
    /// When the watermark was last raised (calendar time).
    pub(crate) at_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct OutboxRow<'a> {
    #[serde(borrow)]
    message: MessageRow<'a>,
    /// The stream id and the number in that stream, by which the peer drops duplicates.
    serial: Option<(u64, u64)>,
    publisher: u64,
    plain: bool,
    groups: Vec<&'a str>,
    passed_on: u8,
    /// For a retained message, the time and origin of its stamp.
    retained: Option<(u64, u64)>,
    index: u64,
    only: Option<&'a str>,
    at_ms: u64,
}

/// The key of an outbox entry. A peer's entries are adjacent, and sorted by message id.
pub(crate) fn outbox_key(peer: u64, id: MessageId) -> Vec<u8> {
    [&peer.to_be_bytes()[..], &id.to_bytes()].concat()
}

/// The two parts of [`outbox_key`].
pub(crate) fn split_outbox_key(key: &[u8]) -> Read<(u64, MessageId)> {
    let (peer, id) = key.split_first_chunk().ok_or(Unreadable)?;
    Ok((u64::from_be_bytes(*peer), rows::message_id(id)?))
}

pub(crate) fn outbox_row(entry: &OutboxEntry) -> Vec<u8> {
    encode(&OutboxRow {
        message: MessageRow::new(&entry.message),
        serial: entry.serial.map(|serial| (serial.stream, serial.number)),
        publisher: entry.publisher,
        plain: entry.plain,
        groups: entry.groups.iter().map(|group| &**group).collect(),
        passed_on: entry.passed_on,
        retained: entry.retained.map(|stamp| (stamp.time, stamp.origin)),
        index: entry.index,
        only: entry.only.as_deref(),
        at_ms: entry.at_ms,
    })
}

pub(crate) fn outbox_entry(key: &[u8], value: &[u8]) -> Read<OutboxEntry> {
    let (peer, id) = split_outbox_key(key)?;
    outbox_entry_of(peer, id, value)
}

/// The reverse of [`outbox_row`].
pub(crate) fn outbox_entry_of(peer: u64, id: MessageId, value: &[u8]) -> Read<OutboxEntry> {
    let row: OutboxRow<'_> = decode(value)?;
    Ok(OutboxEntry {
        peer,
        id,
        serial: row.serial.map(|(stream, number)| Serial { stream, number }),
        message: Arc::new(row.message.message()?),
        publisher: row.publisher,
        plain: row.plain,
        groups: row.groups.into_iter().map(Into::into).collect(),
        passed_on: row.passed_on,
        retained: row.retained.map(|(time, origin)| Stamp { time, origin }),
        index: row.index,
        only: row.only.map(Into::into),
        at_ms: row.at_ms,
    })
}

#[derive(Debug, Serialize, Deserialize)]
struct ForwardingRow<'a> {
    since: u64,
    #[serde(borrow)]
    filters: Vec<&'a str>,
    late: Vec<MessageRow<'a>>,
}

pub(crate) fn forwarding_key(client_id: &str, until: u64) -> Vec<u8> {
    client_key(client_id, &until.to_be_bytes())
}

pub(crate) fn forwarding_row(record: &ForwardingRecord) -> Vec<u8> {
    let late = record.late.iter();
    encode(&ForwardingRow {
        since: record.since,
        filters: record.filters.iter().map(|filter| &**filter).collect(),
        late: late.map(|message| MessageRow::new(message)).collect(),
    })
}

pub(crate) fn forwarding_record(key: &[u8], value: &[u8]) -> Read<ForwardingRecord> {
    let (client_id, until) = rows::split_key(key)?;
    let row: ForwardingRow<'_> = decode(value)?;
    let late = row.late.iter().map(|row| row.message().map(Arc::new));
    Ok(ForwardingRecord {
        client_id: client_id.into(),
        since: row.since,
        until: rows::number(until)?,
        late: late.collect::<Read<_>>()?,
        filters: row.filters.into_iter().map(Into::into).collect(),
    })
}
