// SPDX-License-Identifier: Apache-2.0
//! The buffer of Kafka or of a webhook that a release before 0.7.0 has left, in format 1, 2 or 3.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `chunks` | the lane's name, offset | one or more [entries](crate::delivery::Entry) |
//!
//! An offset counts the bytes that entered its lane before the chunk. Only damage leaves gaps between a lane's chunks.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_codec::Message;
use corqtt_shards::outputs::{Chunk, Lane, Layout};
use redb::TableDefinition;

use super::entry::{Entry, Origin};
use super::lanes::Lanes;
use super::metrics::Metrics;
use crate::file::{Schema, fill_table};
use crate::migration::{RowKey, Rows, Table};
use crate::spools::Spools;

const CHUNKS: Table = TableDefinition::new("chunks");
/// The file's chunks fill their output up to this part, which leaves room for new events. The rest is delivered from the file.
const FILLED_PART: f64 = 0.75;

#[derive(Debug)]
pub(crate) struct BufferFile {
    rows: Arc<Rows>,
    node: String,
    metrics: Arc<Metrics>,
}

impl BufferFile {
    /// `None` if nothing is left at `path`.
    ///
    /// # Errors
    /// The file exists, and cannot be used.
    pub(crate) fn open(
        path: &Path,
        node: &str,
        metrics: &Arc<Metrics>,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let schema: Schema = |new, row| fill_table(new, CHUNKS, row);
        let what = format!("the buffer of {}", metrics.output().name());
        let Some(rows) = Rows::open(path, [&what, "buffer.path"], 3, (CHUNKS, schema))? else {
            return Ok(None);
        };
        // a damaged file is replaced when it is read
        let bytes = rows.spanned_bytes().unwrap_or(0);
        metrics.file_bytes.store(bytes, Relaxed);
        log::info!(path:% = path.display(), bytes = bytes; "an earlier release has left events, which are sent first");
        Ok(Some(Arc::new(Self {
            rows,
            node: node.to_owned(),
            metrics: metrics.clone(),
        })))
    }

    /// Moves the chunks of `lanes` into the store, while that has room. A crash repeats one page, with the same ids.
    pub(super) async fn move_into(&self, spools: &Spools, lanes: &Lanes) {
        let (output, mut last) = (self.metrics.output(), None);
        while output.is_stored()
            && output.used_part() < FILLED_PART
            && let Some(mut rows) = self.read(lanes, last.take()).await
            && let Some(name) = rows.first().map(|((name, _), _)| name.clone())
        {
            rows.retain(|((own, _), _)| *own == name);
            let count = |message: &Message| {
                Chunk::read(&message.as_ref()).map_or(1, |chunk| chunk.count.max(1))
            };
            let (keys, chunks): (Vec<_>, _) = rows
                .into_iter()
                .map(|(key, message)| (key, (count(&message), message)))
                .unzip();
            last = keys.last().cloned();
            if spools
                .append(output, Lane::new(Layout::Log, &name), chunks, None)
                .await
                .is_err()
                || !self.remove(keys).await
            {
                return;
            }
        }
    }

    /// A page of the chunks of `lanes` behind `after`. Their stamps are their offsets, which lie below those of any new chunk.
    pub(super) async fn read(
        &self,
        lanes: &Lanes,
        after: Option<RowKey>,
    ) -> Option<Vec<(RowKey, Message)>> {
        let lanes = lanes.clone();
        let rows = self
            .rows
            .read(after, move |name| lanes.contains(name))
            .await;
        self.metrics
            .disk_errors
            .fetch_add(rows.is_none().into(), Relaxed);
        let chunk = |(key, entries): (RowKey, Vec<u8>)| {
            let message = self.chunk(key.1, &entries);
            (key, message)
        };
        Some(rows?.into_iter().map(chunk).collect())
    }

    /// False if the chunks stay in the file.
    pub(super) async fn remove(&self, keys: Vec<RowKey>) -> bool {
        let removed = self.rows.remove(keys).await;
        self.metrics
            .disk_errors
            .fetch_add(removed.is_none().into(), Relaxed);
        let subtract = |left: u64| left.saturating_sub(removed.unwrap_or(0));
        self.metrics.file_bytes.update(Relaxed, Relaxed, subtract);
        if !self.rows.path().exists() {
            // what is still counted lay in the gaps that damage has left
            self.metrics
                .count_damaged(self.metrics.file_bytes.swap(0, Relaxed));
        }
        removed.is_some()
    }

    /// Each entry gets its origin, which gives a webhook's event the id that it had.
    fn chunk(&self, offset: u64, old: &[u8]) -> Message {
        let (mut entries, mut count, mut at_ms, mut bytes) =
            (Vec::with_capacity(old.len() * 5 / 4), 0, None, 0);
        for entry in Entry::all(
            old,
            Origin {
                node: &self.node,
                offset,
            },
        ) {
            entry.origin.encode(&mut entries);
            entries.extend_from_slice(entry.event_bytes);
            at_ms.get_or_insert(entry.event.at_ms);
            (count, bytes) = (count + 1, bytes + entry.bytes);
        }
        self.metrics.count_damaged((old.len() - bytes) as u64);
        let chunk = Chunk {
            node: &self.node,
            stamp: offset,
            at_ms: at_ms.unwrap_or(0),
            count,
            entries: &entries,
        };
        chunk.with_message(|message| message.to_message())
    }
}
