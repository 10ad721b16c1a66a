// SPDX-License-Identifier: Apache-2.0
//! A follower's work: it answers the named leader, and applies committed entries to its engine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::simulation::{reached, scaled};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::log::{RECORD_BYTES, index_of};
use super::machine::snapshot;
use super::protocol::{Answer, Request, Response, rows_of};
use super::replica::LocalReplica;
use crate::machine::ReplicaId;
use crate::raft::history::LeaderLog;
use crate::raft::wire::AppendResponse;
use crate::threads::run_blocking;

/// A follower leaves this much of the disk to its node's own store, unless its group has no majority without it.
pub(crate) const FREE_BYTES_MIN: u64 = 64 << 20;
/// Committed entries are applied together after this long. Most rows of a queue that is read are then gone again.
const APPLY_PERIOD: Duration = Duration::from_millis(200);
/// Without new entries the engine is only asked to reclaim room, at pauses that double up to this.
const RECLAIM_PERIOD_MAX: Duration = Duration::from_secs(3);
/// Further entries wait while the engine is this far behind, which an adoption would have to make up.
const UNAPPLIED_BYTES_MAX: u64 = 64 << 20;
const APPLIED_POLL: Duration = Duration::from_millis(5);
/// The pause before an engine without room is tried again.
const FULL_RETRY: Duration = Duration::from_secs(2);

/// An encoded request, and where its response goes.
pub(super) type Incoming = (Bytes, oneshot::Sender<Response>);

impl LocalReplica {
    /// Answers requests in the order of their arrival, until the sender is dropped.
    pub(super) async fn serve(self: &Arc<Self>, mut requests: mpsc::Receiver<Incoming>) {
        while let Some((request, reply)) = requests.recv().await {
            // the replica that replaces a node's stale store frees room in the end
            let is_full =
                self.log().free_bytes() < FREE_BYTES_MIN && self.owner != self.host.view().me;
            let is_full = is_full || self.following().is_full;
            let answer = self.answer(request, is_full).await;
            // the link may have ended
            drop(reply.send(Response { is_full, answer }));
        }
    }

    /// This is the fence: a leader that is paused or cut off gets no answer once another one is named.
    fn follows(&self, sender: ReplicaId) -> bool {
        self.host
            .view()
            .nodes
            .get(&self.owner)
            .is_some_and(|owner| {
                let placement = &owner.placement;
                let follows = placement.leader == sender
                    && placement.replicas.contains_key(&self.id())
                    && !placement.is_primary(self.owner, self.id());
                if sender != placement.leader {
                    reached("a replica refuses a leader that is not named");
                    assert!(!follows, "rule 1: a replica answers only the named leader");
                }
                follows
            })
    }

    async fn answer(self: &Arc<Self>, request: Bytes, is_full: bool) -> Option<Answer> {
        let (sender, request, mut rows) = Request::decode(&request)?;
        while !rows.is_empty() && self.is_far_behind() {
            reached("entries wait for a follower's engine");
            sleep(APPLIED_POLL).await;
        }
        self.follows(sender).then_some(())?;
        if matches!(request, Request::Vote(_)) {
            // openraft refuses votes while its last leader's lease lasts, which a restart ends
            self.stop_raft().await;
        }
        let raft = self
            .check(self.start_raft().await)
            .filter(|_| self.follows(sender))?;
        match request {
            Request::Probe => {
                let log = self.log();
                Some(Answer::Last(log.last(), log.checksum(log.last())))
            }
            Request::Vote(request) => {
                Some(Answer::Vote(raft.vote(request.into()).await.ok()?.into()))
            }
            Request::Append {
                is_needed: false, ..
            }
            | Request::Page(_)
                if is_full =>
            {
                reached("a follower without room refuses");
                None
            }
            Request::Append {
                mut request,
                sizes,
                purged,
                ..
            } => {
                self.check_history(&LeaderLog::of_entries(&request))?;
                let bytes = rows.len() as u64 + RECORD_BYTES * request.entries.len() as u64;
                let reserved = self.log().reserve(bytes);
                self.check(reserved)?;
                for (slot, size) in rows_of(&mut request.entries).zip(sizes) {
                    *slot = (size <= rows.len()).then(|| rows.split_to(size))?;
                }
                self.following().leader_purged = purged;
                let (arrived_at, committed) = (Instant::now(), request.committed);
                let response = raft.append_entries(request.into()).await;
                self.log().drop_cached();
                let response = AppendResponse::from(response.ok()?);
                // a new leader names no committed entry until it has committed one
                let has_all = committed.is_some() && self.log().last() >= committed;
                if has_all && response == AppendResponse::Success {
                    self.following().current_at = Some(arrived_at);
                }
                Some(Answer::Append(response))
            }
            Request::Page(index) => {
                let engine = self.engine.clone()?;
                if self.needs_snapshot(index)? {
                    self.check(run_blocking(move || engine.write_page(index, &rows)).await)?;
                }
                Some(Answer::Written)
            }
            Request::Install(vote, meta) => {
                if self.needs_snapshot(index_of(meta.last_log_id))? {
                    reached("a snapshot is installed");
                    self.log().snapshot = meta.clone();
                }
                let installed = raft.install_full_snapshot(vote, snapshot(meta)).await;
                Some(Answer::Installed(installed.ok()?.vote))
            }
        }
    }

    /// Rule 10: the engine cannot undo what it has applied, so a replica with another history fails, and is replaced.
    fn check_history(&self, leader: &LeaderLog<'_>) -> Option<()> {
        let committed = {
            let log = self.log();
            log.id_at(log.committed())
        };
        if committed.is_some_and(|own| leader.lacks(own)) {
            self.fail("it has entries that its store does not have, as after a restore from disk images of different age");
            return None;
        }
        Some(())
    }

    fn is_far_behind(&self) -> bool {
        let (following, log) = (*self.following(), self.log());
        !following.is_full
            && following.applied < log.committed()
            && log.bytes_after(following.applied) > scaled(UNAPPLIED_BYTES_MAX)
    }

    /// False if the snapshot at `index` is installed. A replica takes one snapshot in its life: with a second one it would
    /// keep its vote while its rows are inconsistent. It fails instead, and a new replica takes its place.
    fn needs_snapshot(&self, index: u64) -> Option<bool> {
        let purged = self.log().purged();
        match purged {
            None if [0, index].contains(&self.source().synced()) => Some(true),
            Some(_) if self.log().committed() >= index => Some(false),
            _ => {
                reached("a replica would need a second snapshot");
                self.fail("it is further behind than its leader's log reaches");
                None
            }
        }
    }

    /// A full disk only holds the replica up. Any other error ends it.
    fn check<T>(&self, outcome: io::Result<T>) -> Option<T> {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        match &outcome {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
                reached("a follower's write finds the disk full");
                self.following().is_full = true;
            }
            Err(error) => {
                debug_assert_ne!(
                    error.kind(),
                    StorageFull,
                    "rule 6: a full disk ends no replica"
                );
                reached("a replica fails on an error");
                self.fail(error);
            }
            Ok(_) => {}
        }
        outcome.ok()
    }

    /// Applies committed entries to the engine, and never returns.
    pub(super) async fn apply(&self) {
        let Some(engine) = &self.engine else {
            return std::future::pending().await;
        };
        let (mut progress, mut idle) = (self.writer.progress().subscribe(), APPLY_PERIOD);
        loop {
            let committed = self.log().committed();
            let pause = loop {
                let (engine, log) = (engine.clone(), self.writer.log().clone());
                let Some(applied) =
                    self.check(run_blocking(move || engine.apply(&log, committed)).await)
                else {
                    break FULL_RETRY;
                };
                let mut following = self.following();
                (following.applied, following.is_full) = (applied, false);
                if applied >= committed {
                    break APPLY_PERIOD;
                }
            };
            if pause == FULL_RETRY {
                sleep(pause).await;
                continue;
            }
            let more = progress.wait_for(|now| now.committed > committed);
            if timeout(idle, more).await.is_err() {
                // only this loop finds out that a full disk has room again
                idle = match self.following().is_full {
                    true => APPLY_PERIOD,
                    false => RECLAIM_PERIOD_MAX.min(2 * idle),
                };
                continue;
            }
            idle = APPLY_PERIOD;
            let is_near = self.log().bytes_after(committed) < scaled(UNAPPLIED_BYTES_MAX) / 8;
            sleep(if is_near { pause } else { APPLIED_POLL }).await;
        }
    }
}
