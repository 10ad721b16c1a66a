// SPDX-License-Identifier: Apache-2.0
//! Decides when a starting node accepts clients.
//!
//! The broker is told at most once that clients may connect.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corqtt_port::locks::lock;
use tokio::time::timeout;

use super::Member;
use crate::level::ProtocolLevel;

/// A starting node waits at most this long for the peers' retained messages before it accepts clients.
const RETAINED_WITHIN: Duration = Duration::from_secs(5);
/// With `minority-start`, a starting node that has no lease after this long accepts clean sessions anyway. The time allows a
/// founder to ask its seeds first.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

impl Member {
    /// Lets wills yield, and the shards serve the backlogs of shared groups, once the tables are at the minimum protocol level.
    /// Until then an older release may still be started on this node's store, and would not deliver a backlog.
    pub(super) fn watch_protocol_level(&self) {
        if !self.replica.has_group_backlogs()
            && let Some(proposer) = self.proposer.get()
            && proposer.protocol_level() >= ProtocolLevel::MINIMUM
        {
            self.replica.held_wills().enable();
            self.replica.allow_group_backlogs();
        }
        if !self.replica.has_unix_delays()
            && let Some(proposer) = self.proposer.get()
            && proposer.protocol_level() >= ProtocolLevel::UNIX_DELAYS
        {
            self.replica.allow_unix_delays();
        }
    }

    /// Called whenever the lease is extended. The first call spawns [`Self::open`].
    pub(super) fn may_open(self: &Arc<Self>) {
        if !self.is_comparing.swap(true, Ordering::Relaxed) {
            tokio::spawn(self.clone().open());
        }
    }

    /// If this node has no lease after `CUT_OFF_AFTER`, accepts clients anyway, but only with clean sessions.
    pub(super) async fn open_cut_off(self: Arc<Self>) {
        tokio::time::sleep(CUT_OFF_AFTER).await;
        let mut ready = lock(&self.ready);
        if !self.lease.is_current()
            && let Some(ready) = ready.take()
        {
            log::warn!(
                "this node starts without its cluster, as minority-start says: only clean sessions are let in, and QoS 1 and 2 wait"
            );
            lock(&self.clients).let_in_early();
            // the receiver is gone if the broker is stopping
            let _ = ready.send(());
        }
    }

    /// Accepts clients once this node has its linked peers' retained messages, or [`RETAINED_WITHIN`] has passed.
    async fn open(self: Arc<Self>) {
        let compared = self.exchange.has_retained();
        if timeout(RETAINED_WITHIN, compared).await.is_err() {
            log::warn!(
                "accepting clients although retained messages of other nodes are still missing"
            );
        }
        if let Some(ready) = lock(&self.ready).take() {
            // the receiver is gone if the broker is stopping
            let _ = ready.send(());
        }
    }
}
