// SPDX-License-Identifier: Apache-2.0
//! The stored queues of an orphaned store, which its adopter reads and empties a page at a time.

use std::collections::BTreeMap;

use corqtt_port::handover::TransferredMessage;
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::paging::{MovingPage, QueueName, QueueOp, Read};

use super::engine::{Engine, Result, Table, read_all};
use super::queues::{Loaded, Part, QueueRecord, Selection, load, name_key, name_of};
use super::reads::{self, report_damage};
use super::rows::decode;

/// Reads the queues of an orphaned store.
#[derive(Debug)]
pub(super) struct OrphanedQueues {
    /// The dead node's name, for logs.
    node: String,
    page_bytes: usize,
    /// By peer: the removals of the outbox page that was read last.
    removals: BTreeMap<u64, Vec<QueueOp>>,
}

impl OrphanedQueues {
    pub(super) fn new(node: &str, page_bytes: usize) -> Self {
        Self {
            node: node.to_owned(),
            page_bytes,
            removals: BTreeMap::new(),
        }
    }

    /// Whether a queue takes more than a sixteenth of a page. Many copies are in memory at once.
    pub(super) fn is_long(&self, record: &QueueRecord) -> bool {
        record.range().memory_bytes() > self.page_bytes as u64 / 16
    }

    /// The page of a queue above the sequence number `after`, with or without its messages in flight.
    pub(super) fn page(
        &self,
        engine: &dyn Engine,
        name: &QueueName,
        part: Part,
        after: u64,
    ) -> Result<MovingPage> {
        let Some(record) = reads::record(engine, name)?.filter(|queue| after < queue.last) else {
            return Ok(MovingPage::new(after, true, Vec::new()));
        };
        let selection = Selection {
            from: after + 1,
            bytes_max: self.page_bytes,
            ..Selection::of(&record, part)
        };
        let loaded = load(engine, &[selection])?;
        let upto = loaded.first().map_or(record.last, |loaded| loaded.upto);
        let messages = self.transferred(name, loaded);
        Ok(MovingPage::new(upto, upto >= record.last, messages))
    }

    /// A session's messages in flight, and then those above the sequence number `after`.
    pub(super) fn rest(
        &self,
        engine: &dyn Engine,
        name: &QueueName,
        after: u64,
    ) -> Result<Vec<TransferredMessage>> {
        let Some(record) = reads::record(engine, name)? else {
            return Ok(Vec::new());
        };
        let mut selections = Selection::in_flight(&record);
        selections.extend((after < record.last).then_some(Selection {
            from: after + 1,
            ..Selection::of(&record, Part::Waiting)
        }));
        Ok(self.transferred(name, load(engine, &selections)?))
    }

    fn transferred(&self, name: &QueueName, loaded: Vec<Loaded>) -> Vec<TransferredMessage> {
        let damaged: usize = loaded.iter().map(|loaded| loaded.damaged.len()).sum();
        if damaged > 0 {
            report_damage(&self.node, name, damaged as u64);
        }
        let messages = loaded.into_iter().flat_map(|loaded| loaded.messages);
        let messages = messages.map(|stored| TransferredMessage {
            seq: stored.seq,
            is_released: stored.is_released(),
            message: stored.message,
            delivery: stored.delivery,
            packet_id: stored.flight.map(|flight| flight.packet_id),
        });
        messages.collect()
    }

    /// The operations that remove the last page of [`Self::outbox_page`] for this peer; none if there was none.
    pub(super) fn take_removals(&mut self, peer: u64) -> Vec<QueueOp> {
        self.removals.remove(&peer).unwrap_or_default()
    }

    /// The first page of the stored outboxes for a peer; `None` if there are none. The page is empty if all its rows are
    /// damaged.
    pub(super) fn outbox_page(
        &mut self,
        engine: &dyn Engine,
        peer: u64,
    ) -> Result<Option<Vec<OutboxEntry>>> {
        let key = name_key(&QueueName::Outbox { peer, shard: 0 }).into_owned();
        let mut first = None;
        read_all(
            engine,
            Table::Queues,
            &key[..key.len() - 1],
            |key, value| {
                first.get_or_insert((name_of(key)?, decode::<QueueRecord>(value)?));
                Result::Ok(())
            },
        )?;
        let Some((queue, record)) = first else {
            return Ok(None);
        };
        let read = Read::new(queue.clone(), record.first, record.last, self.page_bytes);
        let page = reads::page(engine, &read)?;
        if !page.damaged.is_empty() {
            report_damage(&self.node, &queue, page.damaged.len() as u64);
        }
        let numbers = page.entries.iter().map(|(seq, _)| *seq).chain(page.damaged);
        let remove = |seq| QueueOp::Remove {
            queue: queue.clone(),
            seq,
        };
        let mut removals: Vec<QueueOp> = numbers.map(remove).collect();
        if removals.is_empty() {
            // the record counts messages that the store has lost
            removals.push(QueueOp::Discard(queue));
        }
        self.removals.insert(peer, removals);
        let entries = page.entries.into_iter().map(|(_, entry)| entry);
        Ok(Some(entries.collect()))
    }
}
