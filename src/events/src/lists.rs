// SPDX-License-Identifier: Apache-2.0
//! Named lists of values in a redb file, in format 1. The file is made for the first value.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `values` | the list's name, id | the value |
//!
//! An id is the time of the append (µs since 1970), or else one more than the highest so far. Every change is synced.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Mutex;

use corqtt_port::kernel::wall_ns;
use corqtt_port::locks::lock;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use crate::buffer::{DatabaseFile, Schema, insert_encoded};
use crate::room::{self, Refusal};
use crate::size::Size;

const VALUES: TableDefinition<'static, (&str, u64), &[u8]> = TableDefinition::new("values");
pub(crate) const ALL: RangeInclusive<u64> = 0..=u64::MAX;

/// A list's name, and a value's id.
pub(crate) type Key = (String, u64);
/// Selects the values of these owners, or with `None` all.
pub(crate) type Owners<'a> = Option<&'a [String]>;

/// The size of one list, by the owners of its values.
pub(crate) type Shares = BTreeMap<String, Size>;

/// The methods that return a `Result` block.
#[derive(Debug)]
pub(crate) struct Lists {
    path: PathBuf,
    /// For errors: what the file is, and the setting of its place.
    names: [&'static str; 2],
    /// Empty for a value without an owner.
    owner_of: fn(&[u8]) -> &str,
    file: Mutex<File>,
    /// Of the lists that are not empty. Never locked across disk I/O.
    sizes: Mutex<BTreeMap<String, Shares>>,
}

#[derive(Debug, Default)]
struct File {
    open: Option<DatabaseFile>,
    is_usable: bool,
    last_id: u64,
}

impl Lists {
    pub(crate) fn open(
        path: PathBuf,
        names: [&'static str; 2],
        owner_of: fn(&[u8]) -> &str,
    ) -> anyhow::Result<Self> {
        let lists = Self {
            path,
            names,
            owner_of,
            file: Mutex::default(),
            sizes: Mutex::default(),
        };
        let is_closed = |file: &DatabaseFile| file.database().is_err();
        if lists.path.exists()
            && let Err(error) = lists.with_database(|_, _| Ok(()))
            && !lists
                .file
                .lock()
                .is_ok_and(|file| file.open.as_ref().is_some_and(is_closed))
        {
            return Err(error);
        }
        Ok(lists)
    }

    pub(crate) fn sizes(&self) -> BTreeMap<String, Size> {
        let sizes = lock(&self.sizes);
        let sum =
            |(list, shares): (&String, &Shares)| (list.clone(), shares.values().copied().sum());
        sizes.iter().map(sum).collect()
    }

    /// By list.
    pub(crate) fn shares(&self) -> BTreeMap<String, Shares> {
        lock(&self.sizes).clone()
    }

    pub(crate) fn contains(&self, list: &str) -> bool {
        lock(&self.sizes).contains_key(list)
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.sizes).len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.size().bytes
    }

    /// Of all lists.
    pub(crate) fn size(&self) -> Size {
        let sizes = lock(&self.sizes);
        sizes.values().flat_map(Shares::values).copied().sum()
    }

    /// Appends each value to its list, in one commit.
    pub(crate) fn append(&self, values: &[(impl AsRef<str>, Vec<u8>)]) -> anyhow::Result<()> {
        self.with_database(|database, last_id| {
            let transaction = database.begin_write()?;
            let mut table = transaction.open_table(VALUES)?;
            *last_id = (wall_ns() / 1000).max(*last_id);
            for (list, value) in values {
                *last_id += 1;
                table.insert((list.as_ref(), *last_id), value.as_slice())?;
            }
            drop(table);
            transaction.commit()?;
            let mut sizes = lock(&self.sizes);
            for (list, value) in values {
                self.add(sizes.entry(list.as_ref().to_owned()).or_default(), value);
            }
            Ok(())
        })
    }

    /// As [`Self::append`], for values that another node hands over. They must fit into `capacity_bytes`.
    pub(crate) fn append_from_peer(
        &self,
        values: &[(String, Vec<u8>)],
        capacity_bytes: u64,
    ) -> Result<(), Refusal> {
        let bytes = values.iter().map(|(_, value)| value.len() as u64).sum();
        room::check(self.bytes(), bytes, capacity_bytes)?;
        self.append(values)
            .map_err(|error| Refusal::Failed(format!("{error:#}")))
    }

    /// A list's first values within `ids`, until they reach the count or the bytes of `most`.
    pub(crate) fn read(
        &self,
        list: &str,
        ids: RangeInclusive<u64>,
        owners: Owners<'_>,
        most: Size,
    ) -> anyhow::Result<Vec<(u64, Vec<u8>)>> {
        if !self.contains(list) || ids.is_empty() {
            return Ok(Vec::new());
        }
        self.with_database(|database, _| {
            let table = database.begin_read()?.open_table(VALUES)?;
            let (mut found, mut size) = (Vec::new(), Size::default());
            for row in table.range((list, *ids.start())..=(list, *ids.end()))? {
                let (key, value) = row?;
                if !self.is_selected(owners, value.value()) {
                    continue;
                }
                size.add(value.value());
                found.push((key.value().1, value.value().to_vec()));
                if size.count >= most.count || size.bytes >= most.bytes {
                    break;
                }
            }
            Ok(found)
        })
    }

    /// Removes a list's first values within `ids`, until they reach `bytes`. Returns their number.
    pub(crate) fn remove(
        &self,
        list: &str,
        ids: RangeInclusive<u64>,
        owners: Owners<'_>,
        bytes: u64,
    ) -> anyhow::Result<u64> {
        if !self.contains(list) {
            return Ok(0);
        }
        self.with_database(|database, _| {
            let transaction = database.begin_write()?;
            let mut table = transaction.open_table(VALUES)?;
            let (mut removed, mut shares, mut last) =
                (Size::default(), Shares::new(), *ids.start());
            for row in table.range((list, *ids.start())..=(list, *ids.end()))? {
                let (key, value) = row?;
                if !self.is_selected(owners, value.value()) {
                    continue;
                }
                removed.add(value.value());
                self.add(&mut shares, value.value());
                last = key.value().1;
                if removed.bytes >= bytes {
                    break;
                }
            }
            table.retain_in((list, *ids.start())..=(list, last), |_, value| {
                !self.is_selected(owners, value)
            })?;
            drop(table);
            transaction.commit()?;
            self.subtract(list, &shares);
            Ok(removed.count)
        })
    }

    /// The file's first values, list by list, until they reach `bytes`.
    pub(crate) fn first(&self, bytes: u64) -> anyhow::Result<Vec<(Key, Vec<u8>)>> {
        if self.len() == 0 {
            return Ok(Vec::new());
        }
        self.with_database(|database, _| {
            let (mut found, mut size) = (Vec::new(), Size::default());
            for row in database.begin_read()?.open_table(VALUES)?.iter()? {
                let (key, value) = row?;
                let (list, id) = key.value();
                size.add(value.value());
                found.push(((list.to_owned(), id), value.value().to_vec()));
                if size.bytes >= bytes {
                    break;
                }
            }
            Ok(found)
        })
    }

    /// Removes those of these values that are still there, in one commit.
    pub(crate) fn remove_each(&self, keys: &[Key]) -> anyhow::Result<()> {
        self.with_database(|database, _| {
            let transaction = database.begin_write()?;
            let mut table = transaction.open_table(VALUES)?;
            let mut removed = BTreeMap::<&str, Shares>::new();
            for (list, id) in keys {
                if let Some(value) = table.remove((list.as_str(), *id))? {
                    self.add(removed.entry(list).or_default(), value.value());
                }
            }
            drop(table);
            transaction.commit()?;
            for (list, shares) in removed {
                self.subtract(list, &shares);
            }
            Ok(())
        })
    }

    /// Removes the values of all lists for which `keeps` is false.
    pub(crate) fn retain(&self, mut keeps: impl FnMut(&[u8]) -> bool) -> anyhow::Result<()> {
        if self.len() == 0 {
            return Ok(());
        }
        self.with_database(|database, last_id| {
            let (transaction, mut is_changed) = (database.begin_write()?, false);
            transaction.open_table(VALUES)?.retain(|_, value| {
                let is_kept = keeps(value);
                is_changed |= !is_kept;
                is_kept
            })?;
            if is_changed {
                transaction.commit()?;
                self.count(database, last_id)?;
            }
            Ok(())
        })
    }

    fn is_selected(&self, owners: Owners<'_>, value: &[u8]) -> bool {
        owners.is_none_or(|owners| owners.iter().any(|owner| owner == (self.owner_of)(value)))
    }

    fn add(&self, shares: &mut Shares, value: &[u8]) {
        let owner = (self.owner_of)(value).to_owned();
        shares.entry(owner).or_default().add(value);
    }

    fn subtract(&self, list: &str, removed: &Shares) {
        let mut sizes = lock(&self.sizes);
        let Some(shares) = sizes.get_mut(list) else {
            return;
        };
        for (owner, removed) in removed {
            if let Some(mut size) = shares
                .remove(owner)
                .filter(|size| size.count > removed.count)
            {
                size.count -= removed.count;
                size.bytes -= removed.bytes;
                shares.insert(owner.clone(), size);
            }
        }
        if shares.is_empty() {
            sizes.remove(list);
        }
    }

    /// After an error the file is opened again, which also repairs it.
    fn with_database<T>(
        &self,
        work: impl FnOnce(&Database, &mut u64) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut file = lock(&self.file);
        let file = &mut *file;
        let was_usable = std::mem::take(&mut file.is_usable);
        let open = match &mut file.open {
            Some(open) if was_usable => open,
            Some(open) => open.reopen().map(|()| open)?,
            closed => closed.insert(self.create()?),
        };
        if !was_usable {
            self.count(open.database()?, &mut file.last_id)?;
        }
        let outcome = work(open.database()?, &mut file.last_id);
        file.is_usable = outcome.is_ok();
        outcome
    }

    fn create(&self) -> anyhow::Result<DatabaseFile> {
        let schema = Schema {
            create_tables: |new| new.open_table(VALUES).map(drop),
            insert: |new, table, key, value| insert_encoded(new, VALUES, (table, key, value)),
        };
        DatabaseFile::open(&self.path, self.names[0], self.names[1], 1..=1, schema)
    }

    fn count(&self, database: &Database, last_id: &mut u64) -> anyhow::Result<()> {
        let mut sizes = BTreeMap::<String, Shares>::new();
        for row in database.begin_read()?.open_table(VALUES)?.iter()? {
            let (key, value) = row?;
            let (list, id) = key.value();
            self.add(sizes.entry(list.to_owned()).or_default(), value.value());
            *last_id = id.max(*last_id);
        }
        *lock(&self.sizes) = sizes;
        Ok(())
    }
}
