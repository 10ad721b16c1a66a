// SPDX-License-Identifier: Apache-2.0
//! The events thread: passes the shards' events through the sequencer to the buffers, and keeps the ledger.
//!
//! The thread waits for no disk and no receiver. It has at most one update of the ledger under way.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use corqtt_port::bridge::{Action, Audience, Batch, Event, Kind};
use corqtt_port::kernel::wall_ms;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::checkpoints::{Checkpoints, RowId};
use super::confirmations::{BatchId, Confirmations};
use super::intake::{Input, Intake};
use super::ledger::{Ledger, Update};
use super::outlets::Outlets;
use super::sequencer::{Output, Sequencer, emit_numbered};
use crate::buffer::Throttle;

/// How often checkpoints advance, and the ledger is searched for orphans.
const TICK: Duration = Duration::from_millis(100);
/// The least time between two updates of the ledger. In a cluster, each costs every node a sync.
const UPDATE_PAUSE: Duration = Duration::from_millis(20);
/// About the most bytes that an update adds, and that it removes, because other Raft entries wait behind a large one.
const UPDATE_BYTES_MAX: usize = 128 << 10;
const ROW_OVERHEAD_BYTES: usize = 16;
const ORPHANS_PER_TICK: usize = 8192;
/// Orphans stay in the ledger while this much waits to be published, so that they do not overflow the topics' buffer.
const UNPUBLISHED_BYTES_MAX: u64 = 16 << 20;
const INPUTS_PER_PASS: usize = 256;

pub(super) fn start(intake: Arc<Intake>, inputs: UnboundedReceiver<Input>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let to_stop = intake.clone();
    corqtt_port::threads::at_halt(move || to_stop.send(Input::Stop(mpsc::channel().0)));
    let run = move || runtime.block_on(Dispatcher::new(intake).run(inputs));
    corqtt_port::threads::spawn("events", run).map(drop)
}

#[derive(Debug)]
struct Dispatcher {
    intake: Arc<Intake>,
    sequencer: Sequencer<Tag>,
    outputs: Outputs,
    ledger: Option<Ledger>,
    /// The ledger is left alone until clients may connect.
    is_open: bool,
    update: JoinSet<Vec<RowId>>,
    next_update_at: Instant,
    next_tick_at: Instant,
    settling: Option<mpsc::Sender<()>>,
    /// The number of dropped events as of the last warning.
    warned_of: u64,
    warnings: Throttle,
}

#[derive(Clone, Copy, Debug)]
struct Tag {
    audience: Audience,
    /// Set if an acknowledgement waits until the bridge has the event.
    awaited: Option<BatchId>,
}

/// What comes after the sequencer.
#[derive(Debug, Default)]
struct Outputs {
    outlets: Outlets,
    confirmations: Confirmations,
    checkpoints: Checkpoints,
}

impl Output<Tag> for Outputs {
    fn emit(&mut self, tag: Tag, event: &Event<'_>, bytes: &[u8]) {
        self.outlets.push(tag.audience, event, bytes);
        if let Some(batch) = tag.awaited {
            self.confirmations.release(batch);
        }
        if let Kind::Disconnected { sequence, node, .. } = event.kind {
            self.checkpoints
                .add((event.client_id.into(), sequence - 1), node.is_some());
        }
    }
}

impl Outputs {
    fn flush(&mut self) {
        self.outlets.push_to_writers();
        for (shard, number) in self.confirmations.take_due() {
            self.outlets.confirm(shard, number);
        }
    }
}

impl Dispatcher {
    fn new(intake: Arc<Intake>) -> Self {
        Self {
            intake,
            sequencer: Sequencer::new(),
            outputs: Outputs::default(),
            ledger: None,
            is_open: false,
            update: JoinSet::new(),
            next_update_at: Instant::now(),
            next_tick_at: Instant::now(),
            settling: None,
            warned_of: 0,
            warnings: Throttle::default(),
        }
    }

    async fn run(mut self, mut inbox: UnboundedReceiver<Input>) {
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
                    Input::Batch {
                        shard,
                        batch,
                        audiences,
                    } => self.handle_batch(shard, &batch, &audiences),
                    Input::Outlets(outlets) => {
                        std::mem::replace(&mut self.outputs.outlets, outlets).push_to_writers()
                    }
                    Input::Ledger(ledger) => self.ledger = Some(ledger),
                    // the orphans of the last run come before their clients' new connects
                    Input::Open => (self.is_open, self.next_tick_at) = (true, Instant::now()),
                    Input::Settle(pending) => self.settling = Some(pending),
                    Input::Stop(_pending) => return self.finish(),
                }
            }
            self.outputs.flush();
            if !self.update.is_empty() {
                // the update must get on even if the inbox is never empty
                tokio::task::yield_now().await;
            }
        }
    }

    fn handle_batch(&mut self, shard: usize, batch: &Batch, audiences: &[Audience]) {
        let (id, backlog) = ((shard, batch.number), &self.intake.status.intake);
        let numbers_bridge = self.outputs.outlets.numbers_bridge();
        for ((event, bytes), &(mut audience)) in Event::all(&batch.entries).zip(audiences) {
            if audience.bridge && !numbers_bridge {
                self.outputs.outlets.push(Audience::BRIDGE, &event, bytes);
                audience.bridge = false;
            }
            // the bridge's entries are bounded by its own backlog
            if audience.events && !audience.bridge && !self.sequencer.has_room(&event) {
                backlog.count_dropped(1);
            } else if audience != Audience::NOBODY {
                let is_publish = matches!(event.kind, Kind::Action(Action::Publish(_)));
                let awaited = (batch.is_awaited && audience.bridge && is_publish).then_some(id);
                if let Some(id) = awaited {
                    self.outputs.confirmations.hold(id);
                }
                self.sequencer
                    .handle(Tag { audience, awaited }, event, bytes, &mut self.outputs);
            }
        }
        if batch.is_awaited {
            self.outputs.confirmations.expect(id);
        }
        self.report_held();
        backlog.arrived(batch.entries.len() as u64);
        backlog.remove(batch.entries.len() as u64);
    }

    fn handle_recorded(&mut self, rows: Vec<RowId>) {
        for (client_id, sequence) in rows {
            self.intake.pass_sequence(sequence);
            self.sequencer
                .handle_recorded(&client_id, sequence, &mut self.outputs);
        }
        self.report_held();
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
        if self.settling.is_some() && self.is_settled() {
            self.settling = None;
        }
        if now < self.next_update_at {
            self.next_update_at
        } else {
            self.next_tick_at
        }
    }

    fn report_orphans(&mut self) {
        let Some(ledger) = self.ledger.as_mut().filter(|_| self.is_open) else {
            return;
        };
        self.intake.pass_sequence(ledger.highest_sequence());
        if self.outputs.outlets.unpublished_bytes() > UNPUBLISHED_BYTES_MAX {
            return;
        }
        let (at_ms, tag) = (
            wall_ms(),
            Tag {
                audience: Audience::EVENTS,
                awaited: None,
            },
        );
        for (node, client_id, row) in ledger.next_orphans(ORPHANS_PER_TICK) {
            let kind = Kind::Disconnected {
                sequence: 0,
                remote: &row.remote,
                reason: "node_down",
                cause: "broker: its node is down",
                node: Some(&node),
            };
            emit_numbered(
                tag,
                Event::new(at_ms, &client_id, &row.username, kind),
                row.sequence,
                &mut self.outputs,
            );
            self.intake.status.node_down.fetch_add(1, Relaxed);
        }
        self.outputs.flush();
    }

    fn advance_checkpoints(&mut self) {
        let Some(ledger) = &self.ledger else { return };
        let buffers = self.outputs.outlets.of_disconnects();
        let watch = || {
            buffers
                .map(|buffer| buffer.watch(ledger.safe_at()))
                .collect()
        };
        let given_up = self.outputs.checkpoints.advance(watch);
        if given_up > 0 {
            self.intake
                .status
                .unrecorded
                .fetch_add(given_up as u64, Relaxed);
            log::warn!(clients = given_up; "too many disconnects wait for a receiver, and the oldest are now in this node's buffer only; check the webhooks and Kafka");
        }
    }

    fn begin_update(&mut self, now: Instant) {
        let Some(ledger) = self.ledger.as_ref().filter(|_| self.is_open) else {
            return;
        };
        let update = Update {
            added: take_rows(
                || self.sequencer.poll_row(),
                |row| row.username.len() + row.remote.len(),
            ),
            removed: take_rows(|| self.outputs.checkpoints.poll_removable(), |_| 0),
            has_sinks: self.outputs.outlets.of_disconnects().next().is_some(),
        };
        if ledger.is_changed_by(&update) {
            self.update.spawn(ledger.update(update));
            self.next_update_at = now + UPDATE_PAUSE;
        }
    }

    /// Shards that have ended publish no topics. Those disconnects stay in the ledger, and are reported as `node_down`.
    fn is_settled(&self) -> bool {
        self.sequencer.held_bytes() == 0
            && self.update.is_empty()
            && (self.outputs.checkpoints.is_empty() || self.outputs.outlets.unpublished_bytes() > 0)
    }

    fn report_held(&self) {
        self.intake
            .status
            .held_bytes
            .store(self.sequencer.held_bytes() as u64, Relaxed);
    }

    fn warn_of_drops(&mut self) {
        let dropped = self.intake.status.intake.dropped();
        if dropped > self.warned_of && self.warnings.is_due() {
            log::warn!(events = dropped - self.warned_of; "events are dropped before they reach a buffer; check the load, and that this node reaches its cluster's majority");
            self.warned_of = dropped;
        }
    }

    fn finish(mut self) {
        let lost = self.sequencer.finish(&mut self.outputs);
        self.outputs.flush();
        if lost > 0 {
            log::warn!(events = lost; "the connects and disconnects of the last clients are not sent, because they could not be recorded in time");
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
