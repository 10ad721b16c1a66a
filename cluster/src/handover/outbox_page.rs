// SPDX-License-Identifier: Apache-2.0
//! A page of an outbox on its way between a member and an adopter.

use corqtt_codec::MessageId;
use corqtt_port::calendar::Calendar;
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::routes::Batch;
use corqtt_topics::ShardId;
use corqtt_wire::{decode_publishes, encode_publishes};
use serde::{Deserialize, Serialize};

use super::{HandOverError, Outcome};

/// The id of the last outbox entry of a page. Sent back with the next request, it tells the shard that the page is stored.
pub(crate) type Receipt = Option<[u8; MessageId::BYTES]>;

/// A page of an outbox, encoded as for a stream between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Packed {
    /// Frame bodies, each with its number of entries.
    bodies: Vec<(u32, Vec<u8>)>,
    /// The calendar time of the outbox's node, to which the messages' expiry times refer.
    now_ms: u64,
}

impl Packed {
    pub(super) fn new(entries: &[OutboxEntry], calendar: Calendar) -> Self {
        let mut batch = Batch::new(ShardId(0), 1);
        for entry in entries {
            let item = entry.put(&mut batch, true);
            batch.items.push(item);
        }
        let bodies = encode_publishes(&batch);
        // the whole page leaves its outbox once the receiver confirms it
        debug_assert_eq!(
            bodies.iter().map(|body| body.count as usize).sum::<usize>(),
            entries.len()
        );
        let bodies = bodies.into_iter();
        Self {
            bodies: bodies.map(|body| (body.count, body.bytes.into())).collect(),
            now_ms: calendar.now_ms(),
        }
    }

    pub(super) fn unpack(self, calendar: Calendar) -> Outcome<Vec<Batch>> {
        let ahead_ms = self.now_ms.wrapping_sub(calendar.now_ms()).cast_signed();
        let read = |(count, body): (u32, Vec<u8>)| {
            decode_publishes(&body.into(), count, 1, 0, ShardId(0), ahead_ms)
        };
        let batches: Result<_, _> = self.bodies.into_iter().map(read).collect();
        batches.map_err(|_| HandOverError::Unreadable)
    }
}
