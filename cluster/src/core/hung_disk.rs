// SPDX-License-Identifier: Apache-2.0
//! Notices that this node's disk hangs, and tells the other members, whose leader decides what follows. A full disk under
//! Raft and a stuck shard count as the same.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use corqtt_port::files::{File, Open, files};
use corqtt_port::locks::lock;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::detector::HUNG_REPORT_LIFE;
use super::event::CoreEvent;
use super::requests::HUNG_DISK;
use super::shared::Shared;
use crate::entry::{Incarnation, NodeId};
use crate::level::ProtocolLevel;
use crate::machine::Machine;
use crate::raft::full_disk::waits_for_room;
use crate::replication::MainRaft;
use crate::tick::{TICK, next_tick};

/// The pause between two probes.
const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// The probe's file has this name only for a moment.
const PROBE_FILE: &str = "PROBE";
const LOOK_PERIOD: Duration = TICK.saturating_mul(2);
/// The disk hangs once no probe has ended for so many looks. A time would also run out while the whole process is paused.
const LOOKS_MAX: u32 = 12;

impl Shared {
    /// Watches the disks of these directories, from a thread that `main` starts. Returns only if there is no such thread.
    pub(super) async fn watch_disks(
        self: &Arc<Self>,
        main: &dyn MainRaft,
        directories: [PathBuf; 2],
    ) -> io::Result<()> {
        let (probes, (_stop, stopped)) = (Arc::<AtomicU64>::default(), oneshot::channel());
        main.spawn(Box::pin(probe(directories, probes.clone(), stopped)))?;
        let (mut known, mut looks, mut reporting) = (0, 0, JoinSet::new());
        let mut awaited_shards = false;
        loop {
            next_tick(LOOK_PERIOD).await;
            let ended = probes.load(Relaxed);
            let hand_overs = self.hand_overs.get().and_then(Weak::upgrade);
            // the shards of a stopping node end before this thread
            let awaits_shards = !self.is_stopping()
                && hand_overs.is_some_and(|hand_overs| hand_overs.awaits_shards());
            // a single look may fall into a request
            let is_stuck = std::mem::replace(&mut awaited_shards, awaits_shards) && awaits_shards;
            let fault = if waits_for_room(&self.settings.directory) {
                "disk has no room for raft; free some space"
            } else if is_stuck {
                "shards do not all answer; restart the node"
            } else if std::mem::replace(&mut known, ended) == ended {
                "disk hangs; check the disks of the store and of the raft directory"
            } else {
                if std::mem::take(&mut looks) >= LOOKS_MAX {
                    log::info!("this node works again");
                }
                continue;
            };
            looks = looks.saturating_add(1);
            if looks == LOOKS_MAX {
                log::error!("this node's {fault}; the other nodes adopt its sessions if they can");
            }
            if looks >= LOOKS_MAX {
                while reporting.try_join_next().is_some() {}
                reporting.spawn(self.clone().report_hung_disk());
            }
        }
    }

    /// Tells all members, since this node may not learn of a new leader. It may not be able to apply its own death either.
    async fn report_hung_disk(self: Arc<Self>) {
        lock(&self.detector).handle_hung_disk(self.me, Instant::now());
        if self.raft.look(Machine::protocol_level) < ProtocolLevel::EARLY_DEATHS {
            return;
        }
        let tell =
            |node| (self.peers).ask::<Option<Incarnation>>(node, HUNG_DISK, &(), HUNG_REPORT_LIFE);
        let answers = join_all(self.others().into_iter().map(tell)).await;
        if let Some(boot) = answers.into_iter().flatten().flatten().max() {
            self.emit(CoreEvent::DeclaredDead(boot));
        }
    }

    /// Handles a member's report. Returns its last incarnation if that has ended.
    pub(super) fn handle_hung_disk(&self, node: NodeId) -> Option<Incarnation> {
        lock(&self.detector).handle_hung_disk(node, Instant::now());
        let row = self.raft.look(|tables| tables.node(node));
        row.filter(|row| row.is_dead)?.boot
    }

    pub(super) fn has_hung_disk(&self, node: NodeId) -> bool {
        lock(&self.detector).has_hung_disk(node, Instant::now())
    }
}

/// Counts the probes that have ended. One that fails has ended too: the store and Raft handle their own errors.
async fn probe(
    directories: [PathBuf; 2],
    ended: Arc<AtomicU64>,
    mut stopped: oneshot::Receiver<()>,
) {
    let mut open = [None, None];
    while timeout(PROBE_PERIOD, &mut stopped).await.is_err() {
        for (directory, open) in directories.iter().zip(&mut open) {
            drop(write_and_sync(directory, open));
        }
        ended.fetch_add(1, Relaxed);
    }
}

fn write_and_sync(directory: &Path, open: &mut Option<Box<dyn File>>) -> io::Result<()> {
    let file = match open {
        Some(file) => file,
        None => {
            let path = directory.join(PROBE_FILE);
            let file = files().open(&path, Open::Create)?;
            files().remove_file(&path)?;
            open.insert(file)
        }
    };
    file.write_all_at(&[0], 0)?;
    file.sync()
}
