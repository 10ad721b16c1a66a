// SPDX-License-Identifier: Apache-2.0
//! Decides when a node that starts lets clients in.
//!
//! The broker is told once at most.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::Member;
use crate::threads::lock;

/// A node that starts lets clients in without all retained messages after so long.
const RETAINED_WITHIN: Duration = Duration::from_secs(5);
/// With `minority-start`, a node is cut off at its start when it has no lease after so long; a founder asks its seeds first.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

impl Member {
    /// Its rows are in the tables, and it may trust them.
    pub(super) fn may_open(self: &Arc<Self>) {
        if !std::mem::replace(&mut lock(&self.waiting).is_comparing, true) {
            tokio::spawn(self.clone().open());
        }
    }

    /// Clients may come though nobody can be asked, but only those whose sessions end with them.
    pub(super) async fn open_cut_off(self: Arc<Self>) {
        tokio::time::sleep(CUT_OFF_AFTER).await;
        let mut waiting = lock(&self.waiting);
        if !self.lease.is_current()
            && let Some(tell) = waiting.tell.take()
        {
            log::warn!(
                "this node starts without its cluster, as minority-start says: only clean sessions are let in, and QoS 1 and 2 wait"
            );
            lock(&self.clients).let_in_early();
            // nobody listens any more if the broker stops
            let _ = tell.send(());
        }
    }

    /// Clients may come, once this node has what the others retain.
    async fn open(self: Arc<Self>) {
        let compared = self.exchange.has_retained();
        if timeout(RETAINED_WITHIN, compared).await.is_err() {
            log::warn!(
                "accepting clients although retained messages of other nodes are still missing"
            );
        }
        if let Some(tell) = lock(&self.waiting).tell.take() {
            // nobody listens any more if the broker stops
            let _ = tell.send(());
        }
    }
}
