// SPDX-License-Identifier: Apache-2.0
//! Salvages the store's tables from a damaged database.

use std::path::Path;

use corqtt_fjall::keyspace_id;

use crate::engine::{EachRow, Result, Salvaged, Table};

/// Calls `each` with every intact row of the `tables` of a damaged database, in order.
pub(crate) fn salvage(database: &Path, tables: &[Table], each: EachRow<'_>) -> Result<Salvaged> {
    let mut with_ids = Vec::new();
    for &table in tables {
        with_ids.push((
            table,
            keyspace_id(database, table as usize, Table::ALL.len())?,
        ));
    }
    let found = corqtt_fjall::salvage(database, &with_ids, each)?;
    Ok(Salvaged {
        incomplete: found.incomplete,
        may_lack_commits: found.may_lack_commits,
        corrected_bits: found.corrected_bits,
    })
}
