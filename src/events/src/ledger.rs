// SPDX-License-Identifier: Apache-2.0
//! The record of the connections that a consumer may believe to be open, kept where it outlives this process.
//!
//! A cluster has the ledger in its replicated tables, and a single broker in a file.

mod file;
#[cfg(not(feature = "full"))]
mod row;

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

#[cfg(feature = "full")]
pub(crate) use corqtt_cluster::LedgerRow;
#[cfg(feature = "full")]
use corqtt_cluster::{OrphanCursor, Proposer};
use corqtt_platform::blocking::blocking;
use corqtt_port::locks::lock;
use corqtt_shards::outputs::RowId;
use futures_util::future::BoxFuture;

use super::status::Status;
use crate::checkpoints::Progress;
use file::{Contents, LedgerFile};
#[cfg(not(feature = "full"))]
pub(crate) use row::LedgerRow;

#[derive(Debug)]
pub(super) enum Ledger {
    /// For a hook in a broker without a store, which writes no file.
    Nowhere,
    #[cfg(feature = "full")]
    Cluster(Proposer, OrphanCursor),
    File {
        file: Arc<Mutex<LedgerFile>>,
        at_start: Contents,
        node: Box<str>,
        status: Arc<Status>,
    },
}

#[derive(Debug)]
pub(super) struct Update {
    pub(super) added: Vec<(Box<str>, LedgerRow)>,
    pub(super) removed: Vec<RowId>,
    /// Whether this node can report orphans.
    pub(super) has_sinks: bool,
}

impl Ledger {
    pub(super) fn open(directory: &Path, node: &str, status: Arc<Status>) -> anyhow::Result<Self> {
        let (file, at_start) = LedgerFile::open(directory)?;
        Ok(Self::File {
            file: Arc::new(file.into()),
            at_start,
            node: node.into(),
            status,
        })
    }

    /// The highest sequence that other nodes or earlier processes have used.
    pub(super) fn highest_sequence(&self) -> u64 {
        match self {
            #[cfg(feature = "full")]
            Self::Cluster(proposer, _) => proposer.highest_sequence(),
            Self::File { at_start, .. } => at_start.highest_sequence,
            Self::Nowhere => 0,
        }
    }

    /// When a disconnect needs its row no more. A store without copies may be lost for good while its cluster lives on.
    pub(super) const fn safe_at(&self) -> Progress {
        match self {
            #[cfg(feature = "full")]
            Self::Cluster(..) => Progress::Delivered,
            Self::File { .. } | Self::Nowhere => Progress::Durable,
        }
    }

    /// The next rows of ended processes that this one is to report, as (node, client id, row).
    pub(super) fn next_orphans(
        &mut self,
        count_max: usize,
    ) -> Vec<(Box<str>, Box<str>, LedgerRow)> {
        match self {
            #[cfg(feature = "full")]
            Self::Cluster(proposer, cursor) => proposer.ledger_orphans(cursor, count_max),
            Self::Nowhere => Vec::new(),
            Self::File { at_start, node, .. } => {
                let rows = std::iter::from_fn(|| at_start.orphans.pop_first()).take(count_max);
                rows.map(|((_, client_id), row)| (node.clone(), client_id, row))
                    .collect()
            }
        }
    }

    pub(super) fn is_changed_by(&self, update: &Update) -> bool {
        #[cfg(feature = "full")]
        if matches!(self, Self::Cluster(proposer, _) if proposer.ledger_has_sinks() == Some(!update.has_sinks))
        {
            return true;
        }
        !update.added.is_empty() || !update.removed.is_empty()
    }

    /// Makes the update durable, and yields the final sequence of each added row.
    pub(super) fn update(&self, update: Update) -> BoxFuture<'static, Vec<RowId>> {
        let (added, removed, has_sinks) = (update.added, update.removed, update.has_sinks);
        match self {
            Self::Nowhere => Box::pin(std::future::ready(as_proposed(added))),
            #[cfg(feature = "full")]
            Self::Cluster(proposer, _) => {
                let proposer = proposer.clone();
                Box::pin(async move {
                    let clients: Vec<_> = added
                        .iter()
                        .map(|(client_id, _)| client_id.clone())
                        .collect();
                    let sequences = proposer.update_ledger(added, removed, has_sinks).await;
                    clients.into_iter().zip(sequences).collect()
                })
            }
            Self::File { file, status, .. } => {
                let (file, status) = (file.clone(), status.clone());
                Box::pin(blocking(move || {
                    // a failing disk must not stop the events
                    if !lock(&file).update(&added, &removed) {
                        status.unrecorded.fetch_add(added.len() as u64, Relaxed);
                    }
                    as_proposed(added)
                }))
            }
        }
    }
}

fn as_proposed(added: Vec<(Box<str>, LedgerRow)>) -> Vec<RowId> {
    added
        .into_iter()
        .map(|(client_id, row)| (client_id, row.sequence))
        .collect()
}
