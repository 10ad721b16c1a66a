// SPDX-License-Identifier: Apache-2.0
//! Frees what past traffic has left behind. This runs once a second, because a store at rest may commit nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_port::tombstone_epochs::TombstoneEpochs;

use super::Writer;
use crate::engine::{Result, Table};
use crate::index::WriteBatch;

/// The most tombstones that are deleted in a second, in one commit that the shards' batches have to wait for.
const DELETED_TOMBSTONES_MAX: usize = 8192;

impl Writer {
    /// Without this, tombstones stay up to their limits.
    pub(crate) fn set_tombstone_epochs(&mut self, epochs: Arc<TombstoneEpochs>) {
        self.tombstone_epochs = epochs;
    }

    pub(super) fn reclaim_log_and_tombstones(&mut self) -> Result<()> {
        if let Some(tombstones) = self.index.tombstones_mut() {
            tombstones.set_epoch(self.tombstone_epochs.current());
            (self.metrics.tombstones).store(tombstones.len() as u64, Relaxed);
        }
        if self.full.is_some() || self.outage.is_some() {
            return Ok(());
        }
        self.index.age_removals();
        // the check of the size also reclaims space
        self.is_size_current &= !self.engine.has_garbage();
        match self.engine.release_log() {
            Ok(()) => self.delete_obsolete_tombstones(),
            Err(error) => self.postpone((error, Vec::new(), None)).map(drop),
        }
    }

    fn delete_obsolete_tombstones(&mut self) -> Result<()> {
        let Some(tombstones) = self.index.tombstones_mut() else {
            return Ok(());
        };
        let obsolete = tombstones.obsolete(self.tombstone_epochs.obsolete_below());
        let mut writes = WriteBatch::default();
        for key in obsolete.take(DELETED_TOMBSTONES_MAX) {
            writes.remove(Table::Meta, key);
        }
        if !writes.is_empty() {
            // this commit lacks the answered batches, whose sync must stay due
            let unsynced_since = self.unsynced_since;
            self.commit_rows(writes)?;
            self.unsynced_since = unsynced_since.or(self.unsynced_since);
        }
        Ok(())
    }
}
