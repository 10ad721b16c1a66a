// SPDX-License-Identifier: Apache-2.0
//! Holds back the messages from and to a node that may not use its store, although its link is up.
//!
//! What such a node sends may be stale or uncommitted, and what it is sent belongs to its adopter.

use super::shared::Shared;
use crate::entry::NodeId;
use crate::replication::Readiness;

impl Shared {
    /// Waits until messages may be exchanged with `peer`, or with `is_open` false until they may not.
    pub(super) async fn await_stream_gate(&self, peer: NodeId, is_open: bool) {
        let Some(mut readiness) = self
            .settings
            .replication
            .as_ref()
            .map(|own| own.readiness())
        else {
            return if !is_open {
                std::future::pending().await
            };
        };
        loop {
            let is_confirmed = *readiness.borrow_and_update() > Readiness::Unconfirmed;
            if is_open == (is_confirmed && !self.raft.look(|tables| tables.is_led_elsewhere(peer)))
            {
                return;
            }
            tokio::select! {
                biased;
                Ok(()) = readiness.changed() => {}
                _ = self.next_check() => {}
            }
        }
    }
}
