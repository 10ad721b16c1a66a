// SPDX-License-Identifier: Apache-2.0
//! Typed indexes into a shard's tables of connections, sessions and unconfirmed routes.
//!
//! Slots are reused. Whatever keeps one beyond the current call must allow for that, for example by keeping its generation.

use corqtt_port::ConnectionKey;
use corqtt_topics::ClientKey;

macro_rules! slot {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) struct $name(u32);

        impl $name {
            /// No slot. It takes less room than an `Option`, in tables with a million rows.
            pub(crate) const NONE: Self = Self(u32::MAX);

            #[inline]
            pub(crate) const fn new(index: usize) -> Self {
                Self(index as u32)
            }

            #[inline]
            pub(crate) const fn index(self) -> usize {
                self.0 as usize
            }
        }
    };
}

slot! {
    /// A row of the connection table.
    ConnectionSlot
}

slot! {
    /// A row of the session table, and the session's key in the subscription trie.
    SessionSlot
}

impl ConnectionSlot {
    #[inline]
    pub(crate) const fn of(key: ConnectionKey) -> Self {
        Self(key.slot)
    }

    #[inline]
    pub(crate) const fn key(self, generation: u32) -> ConnectionKey {
        ConnectionKey {
            slot: self.0,
            generation,
        }
    }
}

impl SessionSlot {
    #[inline]
    pub(crate) const fn of(client: ClientKey) -> Self {
        Self(client.0)
    }

    #[inline]
    pub(crate) const fn key(self) -> ClientKey {
        ClientKey(self.0)
    }
}

/// The number of an announcement of routes, in two bytes for the session's row. The number wraps, so a very old mark can
/// cause one needless wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteMark(u16);

impl RouteMark {
    pub(crate) const NONE: Self = Self(0);
    /// The bit that every other mark has beside its number.
    const IS_SET: u16 = 1 << 15;

    pub(crate) const fn new(number: u16) -> Self {
        Self(number | Self::IS_SET)
    }

    /// The announcement's index in a list that begins with the number `first`.
    pub(crate) fn index_from(self, first: u16) -> Option<usize> {
        (self != Self::NONE).then(|| usize::from(self.0.wrapping_sub(first) & !Self::IS_SET))
    }
}
