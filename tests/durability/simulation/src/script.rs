// SPDX-License-Identifier: Apache-2.0
//! Steps that the scripted scenarios share. Each runs the world until its result is there, and fails after a timeout.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corqtt_store::simulated::{Disk, Disks};

use super::coverage::Coverage;
use super::history::trace;
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};

/// Longer than any scenario, so that no session is given up and started afresh.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(600);

impl World {
    /// Founds a cluster whose stores outlive their nodes, and lets it settle.
    pub(super) fn found_with_stores(&mut self) -> anyhow::Result<()> {
        let disks = Arc::new(Disks(
            (0..NODES).map(|_| Disk::with_pages_of(2048)).collect(),
        ));
        for node in &mut self.nodes {
            node.give_disk(&disks, false, HOLDER_TIMEOUT);
        }
        self.found()?;
        self.turn_until(DELIVERY_MS, |_| false);
        Ok(())
    }

    /// Returns the connection once its CONNACK has come.
    pub(super) fn admit(&mut self, options: ConnectOptions) -> anyhow::Result<usize> {
        let client_id = options.client_id.clone();
        let connection = self.connect(options);
        let connection = connection.context("an open node takes connections")?;
        let is_live = |world: &Self| world.history.is_live(connection);
        ensure!(
            self.turn_until(DELIVERY_MS, is_live),
            "{client_id} is not let in"
        );
        Ok(connection)
    }

    pub(super) fn await_answers(&mut self) -> anyhow::Result<()> {
        self.turn_until(FOUNDED_MS, |world| world.unanswered().is_none());
        let unanswered = self.unanswered();
        unanswered.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
    }

    /// The line that a scenario prints for its seed.
    pub(super) fn summary(&self, faults: usize) -> String {
        let publishes = self.history.publishes.iter();
        let coverage = Coverage {
            faults,
            acknowledged: publishes.filter(|each| each.answered.is_some()).count(),
        };
        format!("{coverage}, trace {:016x}", trace(&self.history))
    }
}
