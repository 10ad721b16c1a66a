// SPDX-License-Identifier: Apache-2.0
//! A node's totals of some tenants, as an entry in the list of bans, through which they are stored, replicated and backed up.
//!
//! ```text
//! NUL "t1" NUL NUL "u1" NUL bucket NUL node, and for each tenant: NUL namespace SPACE four counts with commas between
//! ```
//!
//! It begins like the record of a tenant without a name, so a release without totals keeps it, and neither shows nor applies it.

use std::collections::BTreeMap;
use std::fmt::Write;

use corqtt_codec::namespace::{self, RECORD_PREFIX};

use super::traffic::Traffic;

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
#[non_exhaustive]
pub struct TotalsRecord {
    pub bucket: Bucket,
    /// The node's name; empty for a single broker.
    pub node: String,
    /// By namespace.
    pub totals: BTreeMap<String, Traffic>,
}

impl TotalsRecord {
    #[must_use]
    pub const fn new(bucket: Bucket, node: String, totals: BTreeMap<String, Traffic>) -> Self {
        Self {
            bucket,
            node,
            totals,
        }
    }

    /// What the entries of one bucket, or of all, begin with.
    #[must_use]
    pub fn prefix(bucket: Option<Bucket>) -> String {
        let bucket = bucket.map(|Bucket(number)| format!("{number}\0"));
        format!("{RECORD_PREFIX}\0u1\0{}", bucket.unwrap_or_default())
    }

    #[must_use]
    pub fn entry(&self) -> String {
        let mut entry = Self::prefix(Some(self.bucket)) + &self.node;
        for (namespace, [a, b, c, d]) in &self.totals {
            let _ = write!(entry, "\0{namespace} {a},{b},{c},{d}");
        }
        entry
    }

    /// `None` for any other entry.
    #[must_use]
    pub fn of_entry(entry: &str) -> Option<Self> {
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
        Some(Self::new(
            bucket,
            node,
            fields.map(of_tenant).collect::<Option<_>>()?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::TenantRecord;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let entry = "\0t1\0\0u1\x00128\0n1\0acme/0000000000002a 1,2,3,4";
        let record = TotalsRecord::of_entry(entry).expect("a record");
        assert_eq!((record.bucket, &*record.node), (Bucket::of("acme"), "n1"));
        assert_eq!(record.totals["acme/0000000000002a"], [1, 2, 3, 4]);
        assert_eq!(record.entry(), entry);
        assert_eq!(TenantRecord::of_entry(entry), None);
    }
}
