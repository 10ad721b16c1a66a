// SPDX-License-Identifier: Apache-2.0
//! The packet identifier (section 2.2.1 of 5.0, 2.3.1 of 3.1.1).

use std::num::NonZeroU16;

/// A packet identifier, 1 to 65,535 `[MQTT-2.3.1-1] [MQTT5-2.2.1-3]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketId(pub NonZeroU16);

impl PacketId {
    /// `None` for 0.
    #[inline]
    #[must_use]
    pub const fn new(id: u16) -> Option<Self> {
        match NonZeroU16::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// The number on the wire.
    #[inline]
    #[must_use]
    pub const fn value(self) -> u16 {
        self.0.get()
    }
}
