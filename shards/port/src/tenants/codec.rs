// SPDX-License-Identifier: Apache-2.0
//! Tenants and their totals are stored, replicated and backed up as entries of the list of bans. No other file knows the format.
//!
//! ```text
//! NUL "t1" NUL name NUL generation NUL time of the change NUL state letter NUL quota,quota,...
//! NUL "t1" NUL NUL "u1" NUL bucket NUL node, and for each tenant: NUL namespace SPACE four counts with commas between
//! ```
//!
//! Totals begin like a tenant without a name, so a release without totals keeps them, and neither shows nor applies them.

use std::fmt::Write;

use corqtt_codec::namespace;

use super::TenantState::{Active, Deleted, Suspended};
use super::{Bucket, TenantRecord, TenantState, TotalsRecord};

pub(crate) const RECORD_PREFIX: &str = "\0t1\0";

const fn letter(state: TenantState) -> &'static str {
    match state {
        Active => "a",
        Suspended => "s",
        Deleted => "d",
    }
}

/// What is kept as an entry of the list of bans, and is no ban.
pub trait Record: Sized {
    fn entry(&self) -> String;
    /// `None` for an entry of another kind.
    fn of_entry(entry: &str) -> Option<Self>;
}

/// Whether an entry of the list of bans is a tenant, its totals or a withdrawal, and so no ban.
#[must_use]
pub fn is_record(entry: &str) -> bool {
    entry.starts_with(RECORD_PREFIX)
}

impl TenantRecord {
    /// What the entries of the tenant `name` begin with.
    #[must_use]
    pub fn prefix(name: &str) -> String {
        format!("{RECORD_PREFIX}{name}\0")
    }
}

impl Record for TenantRecord {
    fn entry(&self) -> String {
        let Self {
            name,
            generation,
            changed_at_ms,
            ..
        } = self;
        let state = letter(self.state);
        let quotas = self.quotas.map(|quota| quota.to_string()).join(",");
        format!("{RECORD_PREFIX}{name}\0{generation}\0{changed_at_ms}\0{state}\0{quotas}")
    }

    fn of_entry(entry: &str) -> Option<Self> {
        let fields: Vec<_> = entry.strip_prefix(RECORD_PREFIX)?.split('\0').collect();
        let [name, generation, changed_at_ms, state, quotas] = fields[..] else {
            return None;
        };
        let quotas: Option<Vec<u64>> = quotas.split(',').map(|quota| quota.parse().ok()).collect();
        Some(Self {
            name: Some(name).filter(|name| namespace::is_name(name))?.into(),
            generation: generation.parse().ok()?,
            changed_at_ms: changed_at_ms.parse().ok()?,
            state: [Active, Suspended, Deleted]
                .into_iter()
                .find(|known| letter(*known) == state)?,
            quotas: quotas?.try_into().ok()?,
        })
    }
}

impl TotalsRecord {
    /// What the entries of one bucket, or of all, begin with.
    #[must_use]
    pub fn prefix(bucket: Option<Bucket>) -> String {
        let bucket = bucket.map(|Bucket(number)| format!("{number}\0"));
        format!("{RECORD_PREFIX}\0u1\0{}", bucket.unwrap_or_default())
    }
}

impl Record for TotalsRecord {
    fn entry(&self) -> String {
        let mut entry = Self::prefix(Some(self.bucket)) + &self.node;
        for (namespace, [a, b, c, d]) in &self.totals {
            let _ = write!(entry, "\0{namespace} {a},{b},{c},{d}");
        }
        entry
    }

    fn of_entry(entry: &str) -> Option<Self> {
        let mut fields = entry.strip_prefix(&Self::prefix(None))?.split('\0');
        let (bucket, node) = (
            Bucket(fields.next()?.parse().ok()?),
            fields.next()?.to_owned(),
        );
        let of_tenant = |field: &str| {
            let (namespace, counts) = field.split_once(' ')?;
            let counts: Option<Vec<u64>> =
                counts.split(',').map(|count| count.parse().ok()).collect();
            Some((namespace.to_owned(), counts?.try_into().ok()?))
        };
        let totals = fields.map(of_tenant).collect::<Option<_>>()?;
        Some(Self {
            bucket,
            node,
            totals,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_of_version_1_is_read_and_written_unchanged() {
        let entry = "\0t1\0acme\x0030172583477117482\x001798425906000\0s\x001,2,3,4,5,6,0";
        let record = TenantRecord::of_entry(entry).expect("a record");
        assert_eq!(record.state, Suspended);
        assert_eq!(record.quotas, [1, 2, 3, 4, 5, 6, 0]);
        assert_eq!(record.entry(), entry);
    }

    #[test]
    fn totals_of_version_1_are_read_and_written_unchanged() {
        let entry = "\0t1\0\0u1\x00128\0n1\0acme/0000000000002a 1,2,3,4";
        let record = TotalsRecord::of_entry(entry).expect("a record");
        assert_eq!((record.bucket, &*record.node), (Bucket::of("acme"), "n1"));
        assert_eq!(record.totals["acme/0000000000002a"], [1, 2, 3, 4]);
        assert_eq!(record.entry(), entry);
        assert_eq!(TenantRecord::of_entry(entry), None);
    }
}
