// SPDX-License-Identifier: Apache-2.0
//! A tenant's definition, and its entry in the list of bans, through which it is stored, replicated and backed up.
//!
//! ```text
//! NUL "t1" NUL name NUL generation NUL time of the change NUL state letter NUL quota,quota,...
//! ```

use corqtt_codec::namespace::{self, RECORD_PREFIX};

const STATES: [(TenantState, &str); 3] = [
    (TenantState::Active, "a"),
    (TenantState::Suspended, "s"),
    (TenantState::Deleted, "d"),
];

/// What a quota limits. The order is part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    pub(super) const SHARED: usize = 4;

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
#[non_exhaustive]
pub enum TenantState {
    Active = 1,
    Suspended,
    /// The record stays, so that a node that was down deletes its part of the data.
    Deleted,
}

/// One version of a tenant. A change adds a record, and then removes the older ones.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

    #[must_use]
    pub fn entry(&self) -> String {
        let Self {
            name,
            generation,
            changed_at_ms,
            ..
        } = self;
        let state = STATES[self.state as usize - 1].1;
        let quotas = self.quotas.map(|quota| quota.to_string()).join(",");
        format!("{RECORD_PREFIX}{name}\0{generation}\0{changed_at_ms}\0{state}\0{quotas}")
    }

    /// `None` for an entry that is a ban.
    #[must_use]
    pub fn of_entry(entry: &str) -> Option<Self> {
        let fields: Vec<_> = entry.strip_prefix(RECORD_PREFIX)?.split('\0').collect();
        let [name, generation, changed_at_ms, state, quotas] = fields[..] else {
            return None;
        };
        let quotas: Option<Vec<u64>> = quotas.split(',').map(|quota| quota.parse().ok()).collect();
        Some(Self {
            name: Some(name).filter(|name| namespace::is_name(name))?.into(),
            generation: generation.parse().ok()?,
            changed_at_ms: changed_at_ms.parse().ok()?,
            state: STATES.iter().find(|(_, letter)| *letter == state)?.0,
            quotas: quotas?.try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let entry = "\0t1\0acme\x0030172583477117482\x001798425906000\0s\x001,2,3,4,5,6,0";
        let record = TenantRecord::of_entry(entry).expect("a record");
        assert_eq!(record.state, TenantState::Suspended);
        assert_eq!(record.quotas, [1, 2, 3, 4, 5, 6, 0]);
        assert_eq!(record.entry(), entry);
    }

    #[test]
    fn a_name_that_is_used_again_outranks_its_past_whatever_the_clock_says() {
        let mut former = TenantRecord::new("acme", None, 9_000_000, u64::MAX);
        former.state = TenantState::Deleted;
        let again = TenantRecord::new("acme", Some(&former), 1000, 0);
        assert!(again.rank() > former.rank());
    }
}
