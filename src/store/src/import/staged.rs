// SPDX-License-Identifier: Apache-2.0
//! The temporary copy of one node's store, from which an import reads.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use corqtt_codec::Message;
use corqtt_port::integrity::DamageFlag;
use corqtt_port::orphan::{ForwardTargets, OrphanedStore};
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::routes::Batch;
use corqtt_topics::ShardId;

use crate::backup::StoreInfo;
use crate::budget::Budget;
use crate::engine::{Engine, Reader, Table, try_each, while_prefix};
use crate::fjall::Fjall;
use crate::orphan::AdoptedStore;
use crate::{FORMAT, STARTS, check, paging, row_list, rows, stored_number};

/// Names the new store in outboxes. No node has this Raft id.
pub(super) const MERGED: u64 = 0;
/// The most stale sessions that one commit ends.
const RELEASED_AT_ONCE: usize = 1024;

/// Messages for a shared group or for a session that has moved go to the new store, which has all sessions.
fn targets() -> ForwardTargets {
    ForwardTargets {
        heir: MERGED,
        members: vec![MERGED],
        index: 0,
    }
}

/// A store that is still getting its pages.
pub(super) struct Loading(pub(super) Box<dyn Engine>);

impl Loading {
    pub(super) fn create(directory: &Path, budget: Budget) -> anyhow::Result<Self> {
        let create = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)?;
            let engine = Fjall::open(directory, budget.into(), DamageFlag::of(directory))?;
            anyhow::Ok(Self(Box::new(engine)))
        };
        create().with_context(|| format!("{} cannot be made", directory.display()))
    }

    pub(super) fn load_page(&mut self, page: &[u8]) -> anyhow::Result<()> {
        let mut rows = Vec::new();
        row_list::decode(page, &mut rows)?;
        for &(table, key, value) in &rows {
            let value = value.unwrap_or_default();
            if (table, key) == (Table::Meta, FORMAT) {
                let format = rows::number(value)?;
                ensure!(
                    format == rows::FORMAT,
                    "the backup has a store of format {format}, and this build knows {}: use the release that wrote it",
                    rows::FORMAT
                );
            }
            ensure!(
                !key.is_empty() && check::read(table, key, value).is_ok(),
                "a row of the table {} cannot be read: use the release that wrote the backup",
                table.name()
            );
        }
        Ok(self.0.commit(&mut rows.into_iter(), false)?)
    }

    /// Replays the intent records, and ends the stale sessions.
    pub(super) fn open(self, info: &StoreInfo, taken_at_ms: u64) -> anyhow::Result<Staged> {
        let reader = self.0.reader()?;
        let starts = stored_number(&*self.0, STARTS)?.unwrap_or(0);
        // the adoption counts as one more start
        let starts = u32::try_from(starts.saturating_add(1))?;
        let mut store = AdoptedStore::open(self.0, "the backup", paging::limits(0), None)?;
        store.settle(&targets())?;
        for stale in info.stale.chunks(RELEASED_AT_ONCE) {
            let stale = stale
                .iter()
                .map(|stale| (stale.client_id.clone(), stale.epoch, stale.fate));
            store.release_all(&stale.collect::<Vec<_>>(), &targets())?;
        }
        let offset_ms = taken_at_ms.wrapping_sub(info.calendar_ms).cast_signed();
        Ok(Staged {
            reader,
            store,
            node: info.node,
            starts,
            offset_ms,
        })
    }
}

pub(super) struct Staged {
    pub(super) reader: Box<dyn Reader>,
    store: Box<dyn OrphanedStore>,
    node: Option<u64>,
    /// Every message id in the store has a lower `start`.
    pub(super) starts: u32,
    /// Turns a time of this store's calendar into one of the new store's.
    pub(super) offset_ms: i64,
}

impl Staged {
    /// Calls `each` with every row whose key begins with `prefix`, until the first error.
    pub(super) fn read(
        &self,
        table: Table,
        prefix: &[u8],
        each: impl FnMut(&[u8], &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        try_each(
            |each| {
                self.reader
                    .scan_from(table, prefix, &mut while_prefix(prefix, each))
            },
            each,
        )
    }

    /// Empties the outbox for `peer`, a page at a time. The messages expire by the new store's calendar.
    pub(super) fn drain_outbox(
        &mut self,
        peer: u64,
        mut each: impl FnMut(&mut [OutboxEntry]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut page = self.store.parcels(peer, &[])?;
        while !page.is_empty() {
            for entry in &mut page {
                shift_expiry(&mut entry.message, self.offset_ms);
            }
            each(&mut page)?;
            page = self.store.parcels(peer, &page)?;
        }
        Ok(())
    }

    /// Queues a page of another store's outbox, without the QoS 2 messages that had arrived already.
    fn receive(&mut self, page: &mut [OutboxEntry]) -> anyhow::Result<()> {
        let mut batch = Batch::new(ShardId(0), 0);
        for entry in page {
            shift_expiry(&mut entry.message, self.offset_ms.saturating_neg());
            let item = entry.put(&mut batch, true);
            batch.items.push(item);
        }
        self.store.receive(batch, &targets())?;
        Ok(self.store.settle(&targets())?)
    }
}

/// Gives each store what the others have for it. One pass is enough, because nothing is forwarded but to [`MERGED`].
pub(super) fn deliver_outboxes(stores: &mut [Staged]) -> anyhow::Result<()> {
    for from in 0..stores.len() {
        for to in 0..stores.len() {
            if let Ok([from, to]) = stores.get_disjoint_mut([from, to])
                && let Some(peer) = to.node
            {
                from.drain_outbox(peer, |page| to.receive(page))?;
            }
        }
    }
    Ok(())
}

pub(super) fn shift_expiry(message: &mut Arc<Message>, offset_ms: i64) {
    if let Some(at_ms) = message.expires_at_ms {
        Arc::make_mut(message).expires_at_ms = Some(at_ms.saturating_add_signed(offset_ms));
    }
}
