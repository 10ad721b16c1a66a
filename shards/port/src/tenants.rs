// SPDX-License-Identifier: Apache-2.0
//! What is stored about tenants: their definitions, and the totals of their traffic.

mod codec;

use std::collections::BTreeMap;

use corqtt_codec::namespace;

pub(crate) use self::codec::RECORD_PREFIX;
pub use self::codec::{Record, is_record};

/// What a quota limits. The order is part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    Connections,
    Sessions,
    Subscriptions,
    QueuedBytes,
    RetainedBytes,
    MessageRate,
    ByteRate,
}

impl Quota {
    pub const COUNT: usize = 7;
    pub const ALL: [Self; Self::COUNT] = [
        Self::Connections,
        Self::Sessions,
        Self::Subscriptions,
        Self::QueuedBytes,
        Self::RetainedBytes,
        Self::MessageRate,
        Self::ByteRate,
    ];
    /// The first so many are held by sessions, and the nodes' uses add up. Every node has all retained messages.
    pub const SHARED: usize = 4;

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Sessions => "sessions",
            Self::Subscriptions => "subscriptions",
            Self::QueuedBytes => "queued_bytes",
            Self::RetainedBytes => "retained_bytes",
            Self::MessageRate => "messages_per_second",
            Self::ByteRate => "bytes_per_second",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TenantState {
    Active = 1,
    Suspended,
    /// The record stays, so that a node that was down deletes its part of the data.
    Deleted,
}

/// One version of a tenant. A change adds a record, and then removes the older ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantRecord {
    pub name: Box<str>,
    pub generation: u64,
    /// Unix time.
    pub changed_at_ms: u64,
    pub state: TenantState,
    /// By [`Quota`]; 0: no limit.
    pub quotas: [u64; Quota::COUNT],
}

impl TenantRecord {
    /// An active tenant without quotas, in a later generation than `former`. `random` separates two that are made in one
    /// second, such as in two clusters whose data may meet in a restore.
    #[must_use]
    pub fn new(name: &str, former: Option<&Self>, now_ms: u64, random: u64) -> Self {
        let generation = (now_ms / 1000) << 24 | random >> 40;
        Self {
            name: name.into(),
            generation: generation.max(former.map_or(0, |former| former.generation + 1)),
            changed_at_ms: now_ms,
            state: TenantState::Active,
            quotas: [0; Quota::COUNT],
        }
    }

    #[must_use]
    pub fn namespace(&self) -> String {
        namespace::of(&self.name, self.generation)
    }

    /// Unix time.
    #[must_use]
    pub const fn created_at_ms(&self) -> u64 {
        (self.generation >> 24) * 1000
    }

    /// Of a name's records, the highest counts. Every node chooses the same, and no change revives a deleted tenant.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        let is_deleted = self.state == TenantState::Deleted;
        (
            self.generation,
            is_deleted,
            self.changed_at_ms,
            self.state,
            self.quotas,
        )
    }
}

/// The tenants whose totals share an entry. With 251 buckets, 50,000 tenants fill an entry to half its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bucket(u8);

impl Bucket {
    /// Takes a tenant's name or namespace. The hash (FNV-1a) is part of the format.
    #[must_use]
    pub fn of(tenant: &str) -> Self {
        let mix = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Self((namespace::tenant(tenant).bytes().fold(0x811c_9dc5, mix) % 251) as u8)
    }
}

/// The counts only grow, so of two versions of an entry the higher count is right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TotalsRecord {
    pub bucket: Bucket,
    /// The node's name; empty for a single broker.
    pub node: String,
    /// The counts of messages and bytes, by namespace.
    pub totals: BTreeMap<String, [u64; 4]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_used_again_outranks_its_past_whatever_the_clock_says() {
        let mut former = TenantRecord::new("acme", None, 9_000_000, u64::MAX);
        former.state = TenantState::Deleted;
        let again = TenantRecord::new("acme", Some(&former), 1000, 0);
        assert!(again.rank() > former.rank());
    }
}
