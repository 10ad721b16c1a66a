// SPDX-License-Identifier: Apache-2.0
//! The *allowance*: the part of the stored queues that transfers have brought, which does not count against `queued-bytes`.
//!
//! * A queue's allowance grows with each transfer into it, and is never more than the queue's size.
//! * The store's allowance grows with the space that transfers take, and is never more than the sum over the queues. The two
//!   differ because queues share messages.
//!
//! Both change in the commit that changes the queue, so a restart loses neither.

use std::collections::{HashMap, HashSet};

use super::QueueRecord;
use super::seal::Write;
use crate::engine::{Engine, Result, Table, read_all};
use crate::rows::{self, decode};
use crate::stored_number;

/// Keys in [`Table::Meta`]: the store's allowance, and the prefix to a queue's id for that queue's.
const OF_STORE: &[u8] = b"queue-allowance";
const OF_QUEUE: &[u8] = b"queue-allowance/";

/// The committed allowances.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    /// By queue id; none is 0.
    queues: HashMap<u64, u64, foldhash::fast::RandomState>,
    queues_bytes: u64,
    bytes: u64,
    /// What the store's row had beyond `queues_bytes` when it was read. Release 0.5.0 had no rows for the queues.
    unassigned_bytes: u64,
    /// The ids whose rows have outlived their queues, as after a repair.
    stale: Vec<u64>,
}

/// What one commit adds to the queues, and how it changes the allowances.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    transferred_bytes: u64,
    published_bytes: u64,
    /// Queue ids with their new allowances.
    queues: Vec<(u64, u64)>,
    queues_bytes: u64,
    bytes: u64,
}

impl Allowance {
    pub(crate) fn read(engine: &dyn Engine) -> Result<Self> {
        let mut all = Self::default();
        let mut stored = Vec::new();
        read_all(engine, Table::Meta, OF_QUEUE, |key, value| {
            stored.push((rows::number(&key[OF_QUEUE.len()..])?, rows::number(value)?));
            Result::Ok(())
        })?;
        if !stored.is_empty() {
            let existing = queue_ids(engine)?;
            for (id, bytes) in stored {
                if existing.contains(&id) {
                    all.queues.insert(id, bytes);
                    all.queues_bytes += bytes;
                } else {
                    all.stale.push(id);
                }
            }
        }
        let bytes = stored_number(engine, OF_STORE)?.unwrap_or(0);
        all.bytes = bytes.min(all.queues_bytes);
        all.unassigned_bytes = bytes - all.bytes;
        Ok(all)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) const fn unassigned_bytes(&self) -> u64 {
        self.unassigned_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    fn of_queue(&self, id: u64) -> u64 {
        self.queues.get(&id).copied().unwrap_or(0)
    }

    /// The queue's allowance as a part of [`QueueRecord::bytes`], which is how its session counts.
    pub(crate) fn of_session(&self, record: &QueueRecord) -> u64 {
        let part = u128::from(record.bytes) * u128::from(self.of_queue(record.id));
        (part / u128::from(record.stored_bytes_max().max(1))) as u64
    }

    pub(crate) fn committed(&mut self, growth: &Growth) {
        for &(id, bytes) in &growth.queues {
            match bytes {
                0 => self.queues.remove(&id),
                _ => self.queues.insert(id, bytes),
            };
        }
        if self.queues.is_empty() {
            self.queues.shrink_to_fit();
        }
        (self.queues_bytes, self.bytes) = (growth.queues_bytes, growth.bytes);
        self.stale = Vec::new();
    }
}

/// The queues that take space. A discarded one does until its chunks are deleted.
fn queue_ids(engine: &dyn Engine) -> Result<HashSet<u64>> {
    let mut ids = HashSet::new();
    read_all(engine, Table::Queues, &[], |_, value| {
        ids.insert(decode::<QueueRecord>(value)?.id);
        Result::Ok(())
    })?;
    read_all(engine, Table::Discarded, &[], |key, _| {
        ids.insert(rows::number(key)?);
        Result::Ok(())
    })?;
    Ok(ids)
}

impl Growth {
    /// The space that new messages have taken, as opposed to transfers.
    pub(crate) const fn published_bytes(&self) -> u64 {
        self.published_bytes
    }

    /// Counts the space of a new entry or body.
    pub(super) const fn add(&mut self, bytes: u64, is_transfer: bool) {
        match is_transfer {
            true => self.transferred_bytes += bytes,
            false => self.published_bytes += bytes,
        }
    }

    /// Notes a queue's size after the commit, and what transfers have added to it. Called once for a queue.
    pub(super) fn resize(&mut self, before: &Allowance, id: u64, size: u64, transferred: u64) {
        let former = before.of_queue(id);
        let bytes = size.min(former + transferred);
        if bytes != former {
            self.queues.push((id, bytes));
        }
    }

    /// Writes the allowances that have changed.
    pub(super) fn seal(&mut self, before: &Allowance, write: Write<'_>) {
        self.queues.extend(before.stale.iter().map(|id| (*id, 0)));
        let row = |bytes: u64| (bytes > 0).then(|| bytes.to_be_bytes().into());
        self.queues_bytes = before.queues_bytes;
        for &(id, bytes) in &self.queues {
            self.queues_bytes = self.queues_bytes - before.of_queue(id) + bytes;
            write(
                Table::Meta,
                &[OF_QUEUE, &id.to_be_bytes()].concat(),
                row(bytes),
            );
        }
        self.bytes = self.queues_bytes.min(before.bytes + self.transferred_bytes);
        if self.bytes != before.bytes {
            write(Table::Meta, OF_STORE, row(self.bytes));
        }
    }
}
