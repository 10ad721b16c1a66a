// SPDX-License-Identifier: Apache-2.0
//! Stored queues: those of sessions, and outboxes.
//!
//! ```text
//!   queues      name ─────────────────► record: queue id, range, counts, packet ids in flight
//!   chunks      queue id, last number ► consecutive entries
//!   bodies      message id ───────────► a message that is large, or in several queues
//!   references  message id ───────────► how many entries refer to that body
//!   discarded   queue id ─────────────► a queue whose chunks are still being deleted
//! ```
//!
//! A queue id is never used again, so a queue is renamed or discarded by changing its record alone. Nothing here keeps
//! anything in memory for every message.

mod allowance;
mod arrivals;
mod changes;
mod format;
mod load;
mod seal;

pub(crate) use allowance::{Allowance, Growth};
pub(crate) use arrivals::Arrivals;
pub(crate) use changes::{Item, QueueChanges};
pub(crate) use format::{
    DiscardedRow, QueueRecord, Recount, ReferenceRow, entries, name_key, name_of, split_chunk_key,
};
pub(crate) use load::{Loaded, Part, Selection, StoredMessage, load};

use super::engine::{Engine, Result, Table, read_all};
use super::rows::decode;
use crate::stored_number;

/// Keys in [`Table::Meta`]: the highest queue id so far, and the size of all bodies.
pub(crate) const LAST_QUEUE_ID: &[u8] = b"queue-id";
pub(crate) const BODY_BYTES: &[u8] = b"body-bytes";

/// Sums over all queues of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueTotals {
    last_id: u64,
    /// The messages in all queues but the outboxes, including those in flight.
    pub(crate) messages: u64,
    /// The size of those messages' entries, and of all bodies.
    entry_bytes: u64,
    body_bytes: u64,
    /// The rows of [`Table::Discarded`].
    pub(crate) discarded: u64,
    /// Commits leave the chunks of discarded queues alone.
    pub(crate) defers_deletion: bool,
}

impl QueueTotals {
    pub(crate) fn read(engine: &dyn Engine) -> Result<Self> {
        let mut totals = Self {
            last_id: stored_number(engine, LAST_QUEUE_ID)?.unwrap_or(0),
            body_bytes: stored_number(engine, BODY_BYTES)?.unwrap_or(0),
            ..Self::default()
        };
        read_all(engine, Table::Queues, &[], |key, value| {
            let (messages, bytes) = share_of_totals(key, &decode(value)?);
            totals.messages += messages;
            totals.entry_bytes += bytes;
            Result::Ok(())
        })?;
        read_all(engine, Table::Discarded, &[], |_, _| {
            totals.discarded += 1;
            Result::Ok(())
        })?;
        Ok(totals)
    }

    /// What counts against `queued-bytes`, with the [`Allowance`].
    pub(crate) const fn bytes(&self) -> u64 {
        self.entry_bytes + self.body_bytes
    }
}

/// The messages and entry bytes that the queue with this key adds to the totals.
fn share_of_totals(key: &[u8], record: &QueueRecord) -> (u64, u64) {
    if format::is_outbox(key) {
        (0, 0)
    } else {
        (record.messages, record.entry_bytes)
    }
}
