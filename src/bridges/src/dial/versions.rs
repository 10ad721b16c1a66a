// SPDX-License-Identifier: Apache-2.0
//! Chooses the MQTT version of a connection.
//!
//! Only in 5.0 can a remote say that it refuses a message, so a bridge without `protocol` asks for that first.

use corqtt_codec::Version;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions {
    first: Version,
    may_fall_back: bool,
}

impl Versions {
    pub(crate) const fn new(written: Option<Version>, prefers_v5: bool) -> Self {
        let first = match written {
            Some(version) => version,
            None if prefers_v5 => Version::V5,
            None => Version::V311,
        };
        Self {
            first,
            may_fall_back: written.is_none(),
        }
    }

    pub(super) const fn first(self) -> Version {
        self.first
    }

    /// Whether 3.1.1 follows if the remote refuses this version. A close is no refusal: a load balancer without a backend closes
    /// too.
    pub(super) const fn falls_back(self, version: Version) -> bool {
        self.may_fall_back && version.is_v5()
    }
}
