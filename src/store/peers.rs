// SPDX-License-Identifier: Apache-2.0
//! The rows that only a cluster node has: outbox entries, deduplication watermarks and forwarding records.

use std::sync::Arc;

use corqtt_codec::MessageId;
use corqtt_port::handover::Tenure;
use corqtt_port::outbox::Parcel;
use corqtt_port::routes::Serial;
use corqtt_port::store::Op;
use corqtt_topics::Stamp;
use serde::{Deserialize, Serialize};

use super::engine::Table;
use super::rows::{self, MessageRow, Read, Unreadable, client_key, decode, encode};

pub(crate) const TABLES: [Table; 3] = [Table::Outbox, Table::Marks, Table::Tenures];

/// The operation that restores a row of one of [`TABLES`].
pub(crate) fn op_of(table: Table, key: &[u8], value: &[u8]) -> Read<Op> {
    match table {
        Table::Outbox => Ok(Op::Posted(Box::new(parcel(key, value)?))),
        Table::Tenures => Ok(Op::Tenure(Box::new(tenure(key, value)?))),
        Table::Marks => {
            let MarkRow { number, at_ms } = decode(value)?;
            let stream = rows::number(key)?;
            let serial = Serial { stream, number };
            Ok(Op::Marked { serial, at_ms })
        }
        _ => Err(Unreadable),
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MarkRow {
    pub(crate) number: u64,
    /// When the watermark was last raised (calendar time).
    pub(crate) at_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct ParcelRow<'a> {
    #[serde(borrow)]
    message: MessageRow<'a>,
    /// Stream and number.
    serial: Option<(u64, u64)>,
    publisher: u64,
    plain: bool,
    groups: Vec<&'a str>,
    passed_on: u8,
    /// Time and origin of the stamp.
    retained: Option<(u64, u64)>,
    index: u64,
    only: Option<&'a str>,
    at_ms: u64,
}

/// A peer's entries sort in the order in which they are sent.
pub(crate) fn parcel_key(peer: u64, id: MessageId) -> Vec<u8> {
    [&peer.to_be_bytes()[..], &id.to_bytes()].concat()
}

/// The two parts of [`parcel_key`].
pub(crate) fn split_parcel_key(key: &[u8]) -> Read<(u64, MessageId)> {
    let (peer, id) = key.split_first_chunk().ok_or(Unreadable)?;
    Ok((u64::from_be_bytes(*peer), rows::message_id(id)?))
}

pub(crate) fn parcel_row(parcel: &Parcel) -> Vec<u8> {
    encode(&ParcelRow {
        message: MessageRow::new(&parcel.message),
        serial: parcel.serial.map(|serial| (serial.stream, serial.number)),
        publisher: parcel.publisher,
        plain: parcel.plain,
        groups: parcel.groups.iter().map(|group| &**group).collect(),
        passed_on: parcel.passed_on,
        retained: parcel.retained.map(|stamp| (stamp.time, stamp.origin)),
        index: parcel.index,
        only: parcel.only.as_deref(),
        at_ms: parcel.at_ms,
    })
}

pub(crate) fn parcel(key: &[u8], value: &[u8]) -> Read<Parcel> {
    let (peer, id) = split_parcel_key(key)?;
    let row: ParcelRow<'_> = decode(value)?;
    Ok(Parcel {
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
struct TenureRow<'a> {
    since: u64,
    #[serde(borrow)]
    filters: Vec<&'a str>,
    late: Vec<MessageRow<'a>>,
}

pub(crate) fn tenure_key(client_id: &str, until: u64) -> Vec<u8> {
    client_key(client_id, &until.to_be_bytes())
}

pub(crate) fn tenure_row(tenure: &Tenure) -> Vec<u8> {
    let late = tenure.late.iter();
    encode(&TenureRow {
        since: tenure.since,
        filters: tenure.filters.iter().map(|filter| &**filter).collect(),
        late: late.map(|message| MessageRow::new(message)).collect(),
    })
}

pub(crate) fn tenure(key: &[u8], value: &[u8]) -> Read<Tenure> {
    let (client_id, until) = rows::split_key(key)?;
    let row: TenureRow<'_> = decode(value)?;
    let late = row.late.iter().map(|row| row.message().map(Arc::new));
    Ok(Tenure {
        client_id: client_id.into(),
        since: row.since,
        until: rows::number(until)?,
        late: late.collect::<Read<_>>()?,
        filters: row.filters.into_iter().map(Into::into).collect(),
    })
}
