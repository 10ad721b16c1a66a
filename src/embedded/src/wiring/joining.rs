// SPDX-License-Identifier: Apache-2.0
//! A node's wait for its cluster, and what systemd is told meanwhile.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use corqtt_cluster::Proposer;
use corqtt_platform::notify::Notifier;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without a leader, the start counts as done. The peers may stay down, and the machine's boot waits for it.
const LEADERLESS_MAX: Duration = Duration::from_secs(15);

pub(super) struct Joining {
    joined: Receiver<()>,
    notifier: Arc<Notifier>,
    /// Extends systemd's start timeout. `None` once the start counts as done.
    start_extension: Option<Sender<()>>,
}

impl Joining {
    pub(super) const fn new(
        joined: Receiver<()>,
        notifier: Arc<Notifier>,
        start_extension: Sender<()>,
    ) -> Self {
        Self {
            joined,
            notifier,
            start_extension: Some(start_extension),
        }
    }

    /// Returns whether the node has joined. Otherwise it never will, or is stopping.
    pub(super) fn wait(&mut self, cluster: &Proposer) -> bool {
        let (mut had_leader_at, mut told) = (Instant::now(), None);
        loop {
            match self.joined.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.is_ok(),
            }
            let reason = cluster.not_ready_reason();
            let status = || {
                let reason = reason.unwrap_or("it has a leader, and is catching up");
                format!("not serving, waiting for its cluster: {reason}")
            };
            if self.start_extension.is_none() {
                if reason != told {
                    self.notifier.status(&status());
                }
            } else if reason.is_none() {
                had_leader_at = Instant::now();
            } else if had_leader_at.elapsed() >= LEADERLESS_MAX {
                self.start_extension = None;
                self.notifier.ready(&status());
            }
            told = reason;
        }
    }
}
