// SPDX-License-Identifier: Apache-2.0
//! The events thread: records the shards' connections in the ledger, forgets those that have ended, and reports orphans.
//!
//! The thread waits for no disk and no receiver. It has at most one update of the ledger under way.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use corqtt_port::bridge::{Event, Kind};
use corqtt_port::kernel::wall_ms;
use corqtt_shards::outputs::{LedgerChanges, Output, RowId};
use corqtt_shards::{Probe, SpoolRequest};
use futures_channel::oneshot;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::checkpoints::{self, Checkpoints};
use super::intake::{Input, Intake, ShardOf};
use super::ledger::{Ledger, LedgerRow, Update};
use crate::spools::Spools;
use crate::throttle::Throttle;

/// How often checkpoints advance, and the ledger is searched for orphans.
const TICK: Duration = Duration::from_millis(100);
/// The least time between two updates of the ledger. In a cluster, each costs every node a sync.
const UPDATE_PAUSE: Duration = Duration::from_millis(20);
/// About the most bytes that an update adds, and that it removes, because other Raft entries wait behind a large one.
const UPDATE_BYTES_MAX: usize = 128 << 10;
const ROW_OVERHEAD_BYTES: usize = 16;
const ORPHANS_PER_TICK: usize = 8192;
/// Orphans stay in the ledger while the presence topics use this much of their room, so that they do not overflow it.
const UNPUBLISHED_PART_MAX: f64 = 0.25;
const INPUTS_PER_PASS: usize = 256;

pub(super) struct Keeper {
    intake: Arc<Intake>,
    spools: Arc<Spools>,
    /// Those that get `client.disconnected`.
    outputs: Vec<Arc<Output>>,
    ledger: Option<Ledger>,
    /// The ledger is left alone until clients may connect.
    shard_of: Option<ShardOf>,
    /// The connections that the next updates add.
    unrecorded: VecDeque<(Box<str>, LedgerRow)>,
    checkpoints: Checkpoints,
    update: JoinSet<Vec<RowId>>,
    /// One for each shard that has yet to take the last orphans.
    orphans: Vec<oneshot::Receiver<()>>,
    next_update_at: Instant,
    next_tick_at: Instant,
    releasing: Option<mpsc::Sender<()>>,
    settling: Option<mpsc::Sender<()>>,
    /// The number of dropped events as of the last warning.
    warned_of: u64,
    warnings: Throttle,
}

impl Keeper {
    pub(super) fn new(intake: Arc<Intake>, spools: Arc<Spools>) -> Self {
        Self {
            intake,
            spools,
            outputs: Vec::new(),
            ledger: None,
            shard_of: None,
            unrecorded: VecDeque::new(),
            checkpoints: Checkpoints::default(),
            update: JoinSet::new(),
            orphans: Vec::new(),
            next_update_at: Instant::now(),
            next_tick_at: Instant::now(),
            releasing: None,
            settling: None,
            warned_of: 0,
            warnings: Throttle::default(),
        }
    }

    pub(super) async fn run(mut self, mut inbox: UnboundedReceiver<Input>) {
        let mut inputs = Vec::new();
        loop {
            let wake_at = self.advance(Instant::now());
            tokio::select! {
                biased;
                Some(Ok(rows)) = self.update.join_next() => self.handle_recorded(rows),
                _ = inbox.recv_many(&mut inputs, INPUTS_PER_PASS) => {}
                () = sleep_until(wake_at) => {}
            }
            for input in inputs.drain(..) {
                match input {
                    Input::Changes(changes) => self.handle_changes(changes),
                    Input::Outputs(outputs) => self.outputs = outputs,
                    Input::Ledger(ledger) => self.ledger = Some(ledger),
                    // the orphans of the last run come before their clients' new connects
                    Input::Open(shard_of) => {
                        (self.shard_of, self.next_tick_at) = (Some(shard_of), Instant::now())
                    }
                    Input::Release(pending) => self.releasing = Some(pending),
                    Input::Settle(pending) => self.settling = Some(pending),
                    Input::Stop(_pending) => return,
                }
            }
            // the update and the checkpoint must get on even if the inbox is never empty
            tokio::task::yield_now().await;
        }
    }

    fn handle_changes(&mut self, changes: LedgerChanges) {
        for (client_id, row) in changes.begun {
            let row = LedgerRow::new(row.sequence, row.number, &row.username, &row.remote);
            self.unrecorded.push_back((client_id, row));
        }
        for (row, is_orphan) in changes.ended {
            self.checkpoints.add(row, is_orphan);
        }
        let status = &self.intake.status;
        status.held_bytes.fetch_add(changes.held_bytes, Relaxed);
        status.dropped.fetch_add(changes.dropped, Relaxed);
    }

    fn handle_recorded(&self, rows: Vec<RowId>) {
        let Some(shard_of) = &self.shard_of else {
            return;
        };
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for (client_id, sequence) in rows {
            self.intake.pass_sequence(sequence);
            by_shard
                .entry(shard_of(&client_id))
                .or_default()
                .push((client_id, sequence));
        }
        for (shard, rows) in by_shard {
            self.spools.probes()[shard].push(Probe::Spool(SpoolRequest::Recorded(rows)));
        }
    }

    /// Does what is due, and returns when to look again.
    fn advance(&mut self, now: Instant) -> Instant {
        if now >= self.next_tick_at {
            self.next_tick_at = now + TICK;
            self.report_orphans();
            self.advance_checkpoints();
            self.warn_of_drops();
        }
        if now >= self.next_update_at && self.update.is_empty() {
            self.begin_update(now);
        }
        if self.intake.status.held_bytes.load(Relaxed) == 0 {
            self.releasing = None;
            self.settling
                .take_if(|_| self.update.is_empty() && self.checkpoints.is_empty());
        }
        if now < self.next_update_at {
            self.next_update_at
        } else {
            self.next_tick_at
        }
    }

    /// A client's own shard reports it, which keeps the order of its events.
    fn report_orphans(&mut self) {
        let (Some(ledger), Some(shard_of)) = (&mut self.ledger, &self.shard_of) else {
            return;
        };
        self.intake.pass_sequence(ledger.highest_sequence());
        self.orphans
            .retain_mut(|taken| taken.try_recv() == Ok(None));
        let status = &self.intake.status;
        if !self.orphans.is_empty() || status.topics.output().used_part() > UNPUBLISHED_PART_MAX {
            return;
        }
        let (at_ms, mut by_shard) = (wall_ms(), BTreeMap::<_, Vec<_>>::new());
        for (node, client_id, row) in ledger.next_orphans(ORPHANS_PER_TICK) {
            let kind = Kind::Disconnected {
                sequence: row.sequence + 1,
                remote: &row.remote,
                reason: "node_down",
                cause: "broker: its node is down",
                node: Some(&node),
            };
            Event::new(at_ms, &client_id, &row.username, kind)
                .encode(by_shard.entry(shard_of(&client_id)).or_default());
            status.node_down.fetch_add(1, Relaxed);
        }
        for (shard, events) in by_shard {
            let (reply_to, taken) = oneshot::channel();
            self.spools.probes()[shard].push(Probe::Spool(SpoolRequest::Orphans(events, reply_to)));
            self.orphans.push(taken);
        }
    }

    fn advance_checkpoints(&mut self) {
        let Some(ledger) = &self.ledger else { return };
        let watch = || checkpoints::watch(&self.spools, &self.outputs, ledger.safe_at());
        let given_up = self.checkpoints.advance(watch);
        if given_up > 0 {
            self.intake
                .status
                .unrecorded
                .fetch_add(given_up as u64, Relaxed);
            log::warn!(clients = given_up; "too many disconnects wait for a receiver, and the oldest are now in its queue only; check the webhooks and Kafka");
        }
    }

    fn begin_update(&mut self, now: Instant) {
        let Some(ledger) = self.ledger.as_ref().filter(|_| self.shard_of.is_some()) else {
            return;
        };
        let update = Update {
            added: take_rows(
                || self.unrecorded.pop_front(),
                |row| row.username.len() + row.remote.len(),
            ),
            removed: take_rows(|| self.checkpoints.poll_removable(), |_| 0),
            has_sinks: !self.outputs.is_empty(),
        };
        if ledger.is_changed_by(&update) {
            self.update.spawn(ledger.update(update));
            self.next_update_at = now + UPDATE_PAUSE;
        }
    }

    fn warn_of_drops(&mut self) {
        let dropped = self.intake.status.dropped.load(Relaxed);
        if dropped > self.warned_of && self.warnings.is_due() {
            log::warn!(events = dropped - self.warned_of; "events are dropped before they reach a queue; check the load, and that this node reaches its cluster's majority");
            self.warned_of = dropped;
        }
    }
}

/// Takes rows until they have [`UPDATE_BYTES_MAX`].
fn take_rows<T>(
    mut next: impl FnMut() -> Option<(Box<str>, T)>,
    text_bytes: fn(&T) -> usize,
) -> Vec<(Box<str>, T)> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while bytes < UPDATE_BYTES_MAX
        && let Some(row) = next()
    {
        bytes += row.0.len() + text_bytes(&row.1) + ROW_OVERHEAD_BYTES;
        rows.push(row);
    }
    rows
}
