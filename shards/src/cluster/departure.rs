// SPDX-License-Identifier: Apache-2.0
//! Whether this node sends its clients elsewhere, and how far that has come.

use corqtt_port::departure::{Departure, Directions};

/// One shard's part in sending clients away.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    pub(super) directions: Directions,
    /// References given so far: the other nodes take turns.
    pub(super) referred: usize,
    /// Since when the node is drained (monotonic ms); the wheel has an entry as long as this is set.
    pub(super) drained_since_ms: Option<u64>,
    /// The connection slot that was looked at last.
    pub(super) looked_at: usize,
}

impl Redirects {
    /// Other nodes take the sessions.
    pub(crate) fn is_for_good(&self) -> bool {
        self.directions.departure == Some(Departure::Leaving)
    }
}
