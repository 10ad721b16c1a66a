// SPDX-License-Identifier: Apache-2.0
//! Keeps a broker from starting empty beside a store of the other embedded engine.

use anyhow::ensure;
use corqtt_settings::{Settings, StorageWay};

use crate::damage::aside;
use crate::exists;

/// Looks for both engines' stores in `storage-path`, and opens neither.
///
/// # Errors
/// A start would begin a new store beside the other engine's, or would have to guess which of two has the data.
pub fn check_engine(settings: &Settings) -> anyhow::Result<()> {
    let (way, path) = (settings.storage.way, &settings.storage.path);
    let other = match way {
        StorageWay::Fjall => StorageWay::Redb,
        StorageWay::Redb => StorageWay::Fjall,
        StorageWay::Memory | StorageWay::Redis => return Ok(()),
    };
    if !exists(other, path) {
        return Ok(());
    }
    ensure!(
        exists(way, path) || aside::is_pending(path),
        "{} has a {other} store, and storage-way {way} would start empty beside it; name --storage-way={other}, move the data with \
         corqtt store dump and load, or name another --storage-path",
        path.display()
    );
    ensure!(
        settings.names("storage-way"),
        "{} has both a fjall and a redb store; name the one with your data in --storage-way, or move the other away; \
         corqtt store check --storage-way=WAY counts what each has",
        path.display()
    );
    Ok(())
}
