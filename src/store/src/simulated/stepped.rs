// SPDX-License-Identifier: Apache-2.0
//! Stands in for the thread of a store without copies. The batches that arrive during one commit form the next commit.

use corqtt_port::doubles::Dice;
use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_shards::{Restored, ToShard};

use super::{Disk, SimulatedStore};
use crate::Opened;
use crate::writer::{ToWriter, Writer};

/// Each process draws one of these as the longest duration of its ordinary commits. One commit in [`STALL_ONE_IN`] may
/// take up to [`STALL_MS`].
const COMMIT_MS: [u64; 3] = [2, 10, 30];
const STALL_MS: u64 = 300;
const STALL_ONE_IN: u64 = 100;

/// A `Writer` on a [`Disk`], whose commits take simulated time.
pub struct SteppedWriter {
    writer: Writer,
    disk: Disk,
    /// A commit was refused because the disk is fenced, so the process has to restart.
    pub is_refused: bool,
    from: Receiver<ToWriter>,
    dice: Dice,
    commit_max_ms: u64,
    /// The batches of the commit in progress, and the time at which it ends.
    begun: Vec<ToWriter>,
    due_ms: u64,
}

impl SteppedWriter {
    /// As [`SimulatedStore::start`].
    pub fn start(
        opened: Opened,
        disk: Disk,
        owner: impl Fn(&str) -> usize + Sync,
        inboxes: &[Sender<ToShard>],
        mut dice: Dice,
    ) -> anyhow::Result<(Self, SimulatedStore, Vec<Restored>)> {
        // the writer's own mailbox stays empty: `turn` hands it the batches
        let (to, from) = mailbox::blocking();
        let (store, writer, restored) =
            SimulatedStore::restore(opened, (to, mailbox::blocking().1), owner, inboxes)?;
        let stepped = Self {
            writer,
            disk,
            is_refused: false,
            from,
            commit_max_ms: COMMIT_MS[dice.roll() as usize % COMMIT_MS.len()],
            dice,
            begun: Vec::new(),
            due_ms: 0,
        };
        Ok((stepped, store, restored))
    }

    /// Whether another node has taken the store over. As with Redis, this process can then read nothing either.
    pub fn is_fenced(&self) -> bool {
        self.disk.is_fenced()
    }

    /// Begins a commit if none is in progress, and finishes it when it is due.
    pub fn turn(&mut self, now_ms: u64) {
        if self.begun.is_empty() {
            self.from.drain(&mut self.begun);
            let stalls = self.dice.roll().is_multiple_of(STALL_ONE_IN);
            let longest_ms = if stalls { STALL_MS } else { self.commit_max_ms };
            self.due_ms = now_ms + self.dice.roll() % longest_ms;
        }
        if self.due_ms <= now_ms {
            self.commit();
        }
    }

    /// Simulates a crash: a random prefix of the unanswered batches is committed, and the rest is lost.
    pub fn kill(mut self) {
        let mut waiting = Vec::new();
        self.from.drain(&mut waiting);
        self.begun.append(&mut waiting);
        let committed = self.dice.roll() as usize % (self.begun.len() + 1);
        for batch in self.begun.drain(committed..) {
            log::debug!("store loses {batch:?}");
        }
        self.commit();
    }

    fn commit(&mut self) {
        if self.disk.is_fenced() {
            self.is_refused |= !self.begun.is_empty();
            return;
        }
        for batch in &self.begun {
            log::debug!("store commits {batch:?}");
        }
        // without heartbeats, an adopter takes the store of a running node too
        if !self.begun.is_empty() {
            self.writer.turn(&mut self.begun);
        }
    }
}
