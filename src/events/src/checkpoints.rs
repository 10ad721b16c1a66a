// SPDX-License-Identifier: Apache-2.0
//! Decides when the ledger may forget an ended connection: once every exporter has its disconnect safe.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corqtt_shards::outputs::{Lane, Layout, Output, RowId};
use foldhash::HashMap;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use crate::spools::Spools;

/// While a receiver is away, at most twice this many of the node's ended connections stay in the ledger.
const ENDED_MAX: usize = 250_000;

/// How often a checkpoint looks at the spools.
const POLL: Duration = Duration::from_millis(20);

/// How far a disconnect has to come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Stored or delivered.
    Durable,
    Delivered,
}

/// The receiver completes when all entries so far in the default lanes of `outputs`, which have the disconnects, have made
/// `progress` or were dropped. Needs a Tokio runtime.
pub(super) fn watch(
    spools: &Arc<Spools>,
    outputs: &[Arc<Output>],
    progress: Progress,
) -> Receiver<()> {
    let (lane, mut left) = (Lane::new(Layout::Log, ""), Vec::new());
    for output in outputs {
        left.extend(
            output
                .spools(&lane)
                .into_iter()
                .map(|spool| (output.clone(), spool)),
        );
    }
    let (spools, (reached, watch)) = (spools.clone(), oneshot::channel());
    tokio::spawn(async move {
        if progress == Progress::Durable
            && left.iter().any(|(_, spool)| spool.is_stored)
            && spools.commit().await
        {
            left.retain(|(_, spool)| !spool.is_stored);
        }
        loop {
            left.retain(|(output, then)| {
                output
                    .spools(&lane)
                    .iter()
                    .any(|now| now.id == then.id && now.first_seq <= then.last_seq)
            });
            if left.is_empty() || reached.is_closed() {
                let _ = reached.send(());
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    });
    watch
}

/// Rows move from `ended` and `orphans` through `watched` to `removable`.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// By client id, since the ledger has only a client's latest connection to this node.
    ended: HashMap<Box<str>, u64>,
    orphans: Vec<RowId>,
    watched: Vec<RowId>,
    /// Open while a spool still has a disconnect of `watched`.
    watch: Option<Receiver<()>>,
    removable: VecDeque<RowId>,
}

impl Checkpoints {
    pub(super) fn add(&mut self, (client_id, sequence): RowId, is_orphan: bool) {
        match is_orphan {
            true => self.orphans.push((client_id, sequence)),
            false => drop(self.ended.insert(client_id, sequence)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_unwatched() && self.watched.is_empty() && self.removable.is_empty()
    }

    /// Ends the current checkpoint if it is reached, and begins the next with `watch`. The spools must have all added
    /// disconnects. Returns the number of rows that are given up because too many wait.
    pub(super) fn advance(&mut self, watch: impl FnOnce() -> Receiver<()>) -> usize {
        self.watch
            .take_if(|watch| watch.try_recv() != Err(TryRecvError::Empty));
        let given_up = match self.watch.is_none() {
            true => 0,
            false if self.ended.len() < ENDED_MAX => return 0,
            false => self.watched.len(),
        };
        self.removable.extend(std::mem::take(&mut self.watched));
        if self.has_unwatched() {
            self.watched = std::mem::take(&mut self.orphans);
            self.watched.extend(std::mem::take(&mut self.ended));
            self.watch = Some(watch());
        }
        given_up
    }

    pub(super) fn poll_removable(&mut self) -> Option<RowId> {
        self.removable.pop_front()
    }

    fn has_unwatched(&self) -> bool {
        !self.ended.is_empty() || !self.orphans.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::channel;

    use super::*;

    #[test]
    fn a_row_waits_for_its_checkpoint_unless_too_many_follow() {
        let mut checkpoints = Checkpoints::default();
        let (_stuck, watch) = channel();
        checkpoints.add(("c".into(), 2), false);
        checkpoints.advance(|| watch);
        assert_eq!(checkpoints.advance(|| channel().1), 0);
        assert_eq!(checkpoints.poll_removable(), None);
        for number in 0..ENDED_MAX {
            checkpoints.add((number.to_string().into(), 4), false);
        }
        assert_eq!(checkpoints.advance(|| channel().1), 1);
        assert_eq!(checkpoints.poll_removable(), Some(("c".into(), 2)));
        assert_eq!(checkpoints.poll_removable(), None);
    }
}
