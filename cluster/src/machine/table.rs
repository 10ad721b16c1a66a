// SPDX-License-Identifier: Apache-2.0
//! A hash table with a running digest, by which nodes can compare their contents.

use std::hash::{Hash, Hasher};

use compact_str::CompactString;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::Xxh3Default;

/// Rows by key. Tables with equal rows have equal digests, whatever the order of insertion.
#[derive(Clone, Debug)]
pub(crate) struct Table<V> {
    /// The rows lie side by side. In a plain hash table, the empty buckets would take as much memory again.
    rows: IndexMap<CompactString, V, RandomState>,
    pub(super) digest: u64,
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self {
            rows: IndexMap::default(),
            digest: 0,
        }
    }
}

fn digest_of(key: &str, row: &impl Hash) -> u64 {
    let mut hasher = Xxh3Default::new();
    key.hash(&mut hasher);
    row.hash(&mut hasher);
    hasher.finish()
}

impl<V: Hash> Table<V> {
    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        self.rows.get(key)
    }

    pub(crate) fn insert(&mut self, key: CompactString, row: V) -> Option<V> {
        self.digest = self.digest.wrapping_add(digest_of(&key, &row));
        let (at, old) = self.rows.insert_full(key, row);
        if let Some((old, (key, _))) = old.as_ref().zip(self.rows.get_index(at)) {
            self.digest = self.digest.wrapping_sub(digest_of(key, old));
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<V> {
        let row = self.rows.swap_remove(key)?;
        self.digest = self.digest.wrapping_sub(digest_of(key, &row));
        Some(row)
    }

    /// The keys of the rows that satisfy `is`. They are sorted, so that every node processes them in the same order.
    pub(crate) fn names(&self, mut is: impl FnMut(&V) -> bool) -> Vec<CompactString> {
        let mut names: Vec<_> = self
            .rows
            .iter()
            .filter(|(_, row)| is(row))
            .map(|(name, _)| name.clone())
            .collect();
        names.sort_unstable();
        names
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&CompactString, &V)> {
        self.rows.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }
}

impl<V: Serialize> Serialize for Table<V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(&self.rows)
    }
}

impl<'de, V: Deserialize<'de> + Hash> Deserialize<'de> for Table<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let rows = IndexMap::<CompactString, V, RandomState>::deserialize(from)?;
        let digests = rows.iter().map(|(key, row)| digest_of(key, row));
        let digest = digests.fold(0, u64::wrapping_add);
        Ok(Self { rows, digest })
    }
}

/// The size and digest of a table, by which nodes can be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableMetrics {
    pub rows: usize,
    /// A hash over all rows. Equal tables have equal digests.
    pub digest: u64,
}

pub(super) fn metrics<V: Hash>(table: &Table<V>) -> TableMetrics {
    TableMetrics {
        rows: table.len(),
        digest: table.digest,
    }
}

pub(super) fn sum(tables: impl Iterator<Item = TableMetrics>) -> TableMetrics {
    tables.fold(TableMetrics::default(), |sum, table| TableMetrics {
        rows: sum.rows + table.rows,
        digest: sum.digest.wrapping_add(table.digest),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_depends_on_the_rows_alone() {
        let mut one = Table::default();
        one.insert("a".into(), 1);
        one.insert("b".into(), 2);
        one.insert("a".into(), 3);
        let mut other = Table::default();
        other.insert("c".into(), 9);
        other.insert("b".into(), 2);
        other.insert("a".into(), 3);
        assert_ne!(one.digest, other.digest);
        assert_eq!(other.remove("c"), Some(9));
        assert_eq!(one.digest, other.digest);
        other.insert("b".into(), 4);
        assert_ne!(one.digest, other.digest);
        other.remove("a");
        other.remove("b");
        assert_eq!(other.digest, 0);
    }
}
