// SPDX-License-Identifier: Apache-2.0
//! The dead letters, or the events of a webhook's failing clients, in format 1.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `values` | the list's name, id | the value |

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corqtt_shards::outputs::Size;
use redb::TableDefinition;

use super::rows::{Rows, Table};
use crate::file::{Schema, fill_table};
use crate::lists::Lists;

const VALUES: Table = TableDefinition::new("values");
/// The time between two attempts to write to a full store.
const STORE_RETRY: Duration = Duration::from_secs(1);

impl Rows {
    /// `None` if nothing is left at `path`. `names` are what the file is, and the setting of its place.
    ///
    /// # Errors
    /// The file exists, and cannot be used.
    pub(crate) fn open_lists(path: &Path, names: [&str; 2]) -> anyhow::Result<Option<Arc<Self>>> {
        let schema: Schema = |new, row| fill_table(new, VALUES, row);
        Self::open(path, names, 1, (VALUES, schema))
    }

    /// Gives `lists` all values under their ids. `convert` makes the new list and value of the old ones. The file keeps
    /// the values unless the store has them.
    pub(crate) async fn move_into(
        self: &Arc<Self>,
        lists: &Lists,
        convert: impl Fn(&str, Vec<u8>) -> (String, Vec<u8>),
    ) {
        let mut last = None;
        while let Some(rows) = self
            .read(last.take(), |_| true)
            .await
            .filter(|rows| !rows.is_empty())
        {
            let (mut keys, mut by_list) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
            for (key, value) in rows {
                let (list, value) = convert(&key.0, value);
                by_list.entry(list).or_default().push((key.1, value));
                keys.push(key);
            }
            for (list, values) in &by_list {
                while insert_missing(lists, list, values).await.is_none() {
                    tokio::time::sleep(STORE_RETRY).await;
                }
            }
            last = keys.last().cloned();
            if lists.output().is_stored() {
                self.remove(keys).await;
            }
        }
    }
}

/// The list has some of the values already if the last process ended between the store's commit and the file's.
async fn insert_missing(lists: &Lists, list: &str, values: &[(u64, Vec<u8>)]) -> Option<()> {
    let (ids, count) = (values.first()?.0..=values.last()?.0, values.len() as u64);
    let known = lists
        .read(
            &[list.into()],
            ids,
            Size {
                count,
                bytes: u64::MAX,
            },
        )
        .await
        .ok()?;
    let mut missing = Vec::new();
    for (id, value) in values {
        if known.binary_search_by_key(id, |known| known.id).is_err() {
            missing.push((list, *id, &**value));
        }
    }
    lists.insert(missing, None).await.ok()
}
