// SPDX-License-Identifier: Apache-2.0
//! Chooses the MQTT version of a connection.
//!
//! Only in 5.0 can a remote say that it refuses a message, so a bridge without `protocol` asks for that first.

use std::collections::BTreeSet;

use corqtt_codec::Version;

#[derive(Clone, Debug)]
pub(crate) struct Versions {
    first: Version,
    may_fall_back: bool,
    /// The addresses, by index, whose last connection was one of 5.0.
    known_as_v5: BTreeSet<usize>,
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
            known_as_v5: BTreeSet::new(),
        }
    }

    pub(super) const fn first(&self) -> Version {
        self.first
    }

    /// Whether 3.1.1 follows if the remote refuses this version.
    pub(super) const fn falls_back(&self, version: Version) -> bool {
        self.may_fall_back && version.is_v5()
    }

    /// Whether 3.1.1 follows if the remote sends no CONNACK of this version. Some brokers refuse 5.0 in that way, but a load
    /// balancer without a backend closes too.
    pub(super) fn falls_back_unanswered(&self, version: Version, endpoint: usize) -> bool {
        self.falls_back(version) && !self.known_as_v5.contains(&endpoint)
    }

    pub(crate) fn note_connection(&mut self, endpoint: usize, version: Version) {
        if version.is_v5() {
            self.known_as_v5.insert(endpoint);
        } else {
            self.known_as_v5.remove(&endpoint);
        }
    }
}
