// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

use crate::Partition;

impl Partition {
    #[deprecated(note = "renamed to `online_streams`")]
    #[must_use]
    pub fn online_lanes(&self, full_filter: &str) -> u64 {
        self.online_streams(full_filter)
    }
}
