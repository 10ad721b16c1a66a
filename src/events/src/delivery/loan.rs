// SPDX-License-Identifier: Apache-2.0
//! The oldest entries of a lane, while its exporter delivers them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_codec::Message;
use corqtt_shards::outputs::Chunk;

use super::entry::Entry;
use super::metrics::Metrics;

/// A *position* counts the bytes that the lane's reader has lent before an entry.
#[derive(Debug)]
pub(crate) struct Loan {
    pub(super) position: u64,
    pub(super) chunks: Vec<Arc<Message>>,
    pub(super) dropped_below: Arc<AtomicU64>,
    pub(super) metrics: Arc<Metrics>,
}

impl Loan {
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.payload.len()).sum()
    }

    /// Entries below this position were dropped since they were lent. The exporter counts those that it has not sent.
    pub(crate) fn dropped_below(&self) -> u64 {
        self.dropped_below.load(Relaxed)
    }

    /// Makes an item of each entry and its position. Reports what is damaged.
    pub(crate) fn decode<'a, T>(&'a self, mut item: impl FnMut(u64, Entry<'a>) -> T) -> Vec<T> {
        let (mut items, mut position) = (Vec::new(), self.position);
        for message in &self.chunks {
            let end = position + message.payload.len() as u64;
            for entry in Chunk::read(&Message::as_ref(message))
                .into_iter()
                .flat_map(Entry::all_of)
            {
                let bytes = entry.bytes as u64;
                items.push(item(position, entry));
                position += bytes;
            }
            self.metrics
                .count_damaged(end - std::mem::replace(&mut position, end));
        }
        items
    }
}
