// SPDX-License-Identifier: Apache-2.0
//! The options of each table, which are fixed when it is created. A new database has them from its [image](super::image).

use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::config::{FilterPolicy, PartitioningPolicy, PinningPolicy};
use fjall::{CompressionType, KeyspaceCreateOptions, KvSeparationOptions};

use super::reclaim::BULK_TABLES;
use crate::engine::Table;

/// A value of a bulk table lies in a blob file from this size on.
const BLOB_BYTES_MIN: u32 = 256;
/// A blob file is rewritten once this part of it is deleted, which keeps the files below 1.5 times their live rows.
const STALE_PART: f32 = 0.3;
/// One compaction rewrites this part of such files, rounded down. It holds up the other compactions, and needs room for its copies.
const REWRITTEN_PART: f32 = 0.34;
/// So the two stale files that no compaction takes are small.
const BLOB_FILE_BYTES: u64 = 16 << 20;
/// The size of the files with the keys of tables that grow with the queues. A flush has few keys, but of all queues, so
/// every few flushes the whole first level is rewritten. That level has four such files.
const BULK_FILE_BYTES: u64 = 1 << 20;

pub(super) fn table_options(table: Table) -> KeyspaceCreateOptions {
    let mut options = KeyspaceCreateOptions::default();
    if BULK_TABLES.contains(&table) || table == Table::References {
        // nothing that grows with the number of rows stays in memory
        let compaction = Leveled::default().with_table_target_size(BULK_FILE_BYTES);
        options = options
            .compaction_strategy(Arc::new(compaction))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(false));
    }
    if BULK_TABLES.contains(&table) {
        let blobs = KvSeparationOptions::default()
            .separation_threshold(BLOB_BYTES_MIN)
            .staleness_threshold(STALE_PART)
            .age_cutoff(REWRITTEN_PART)
            .file_target_size(BLOB_FILE_BYTES)
            .compression(CompressionType::None);
        options = options.with_kv_separation(Some(blobs));
    }
    if table == Table::Chunks {
        // chunks are only read by range
        options = options.filter_policy(FilterPolicy::disabled());
    }
    options
}
