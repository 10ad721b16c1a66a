// SPDX-License-Identifier: Apache-2.0
//! Raft's timers, all derived from the time that a follower has to answer.

use std::ops::Range;
use std::time::Duration;

/// Raft's timers. They should be equal on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    timeout: Duration,
}

impl RaftTiming {
    /// A follower has `timeout`, 10 ms at least, to answer a heartbeat.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout: timeout.max(Duration::from_millis(10)),
        }
    }

    /// How long a follower has to answer a heartbeat. A later answer counts as none, and renews no lease.
    #[must_use]
    pub const fn timeout(self) -> Duration {
        self.timeout
    }

    /// How long a leader waits for a quorum to confirm it. Its heartbeat may have to wait for the answer to an earlier one.
    pub(super) fn confirmation(self) -> Duration {
        2 * self.timeout
    }

    pub(super) fn heartbeat_period(self) -> Duration {
        self.timeout * 4 / 5
    }

    /// A follower stands for election when its leader has been silent for this range's `end` plus a random time within the
    /// range. A leader takes no proposal while no quorum has answered it within `end`.
    pub(super) fn election(self) -> Range<Duration> {
        self.timeout * 8 / 5..self.timeout * 14 / 5
    }

    /// After this long without a word from their leader, all voters have stood for election.
    pub(super) fn leader_silence(self) -> Duration {
        2 * self.election().end
    }
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self::new(Duration::from_millis(250))
    }
}
