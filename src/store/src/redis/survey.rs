// SPDX-License-Identifier: Apache-2.0
//! Finds other nodes' stores and risky Redis settings, for warnings. Hosted Redis may deny INFO, CONFIG and SCAN.

use std::collections::{BTreeSet, HashMap};

use corqtt_port::kernel::wall_ms;
use redis::{InfoDict, cmd};

use super::connection::MasterConnection;
use crate::calendar::ALIVE_WALL;
use crate::engine::Table;
use crate::rows;

/// The search for other nodes' stores sends at most this many SCAN commands, each for about [`SCAN_KEYS`] keys.
const SCANS_MAX: usize = 100;
const SCAN_KEYS: usize = 10_000;
const OTHERS_MAX: usize = 64;
/// A store with sessions and without a heartbeat for this long has no running broker, which would write one every 10 s.
const SILENCE_MS: u64 = 30_000;

/// The settings of Redis that can lose data; `None` where Redis does not tell.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Durability {
    eviction_policy: Option<String>,
    has_append_only_file: Option<bool>,
}

impl Durability {
    pub(super) fn of(connection: &MasterConnection) -> Self {
        let info = connection
            .ask(|connection| cmd("INFO").query::<InfoDict>(connection))
            .ok();
        let setting = |field: &str, name: &str| {
            let reported = info.as_ref().and_then(|info| info.get::<String>(field));
            reported.or_else(|| {
                let mut get = cmd("CONFIG");
                get.arg("GET").arg(name);
                let answer =
                    connection.ask(|connection| get.query::<HashMap<String, String>>(connection));
                answer.ok()?.remove(name)
            })
        };
        let append_only = setting("aof_enabled", "appendonly");
        Self {
            eviction_policy: setting("maxmemory_policy", "maxmemory-policy"),
            has_append_only_file: append_only.map(|value| matches!(&*value, "1" | "yes")),
        }
    }

    pub(super) fn warn(&self, place: &str) {
        if self.has_append_only_file == Some(false) {
            log::warn!(place = place; "redis has no append-only file, so a restart of Redis loses acknowledged messages; set appendonly yes and appendfsync always there");
        }
        match self.eviction_policy.as_deref() {
            Some(policy) if policy.starts_with("allkeys") => {
                log::error!(place = place, policy = policy; "redis may evict sessions and messages when its memory is full; set maxmemory-policy noeviction there");
            }
            Some(_) => {}
            None => {
                log::warn!(place = place; "cannot learn the eviction policy, because Redis denies INFO and CONFIG; make sure that it has maxmemory-policy noeviction and appendonly yes");
            }
        }
    }
}

/// The store of another node name under the same prefix.
pub(crate) struct OtherStore {
    pub(crate) node: String,
    pub(crate) has_sessions: bool,
    /// The store's last heartbeat is younger than [`SILENCE_MS`].
    pub(crate) is_recent: bool,
}

pub(super) fn other_stores(
    connection: &MasterConnection,
    prefix: &str,
    place: &str,
) -> Vec<OtherStore> {
    let mut pattern = String::new();
    for character in prefix.chars() {
        if "\\*?[]".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern.push_str(":*:writer");
    let (mut nodes, mut cursor) = (BTreeSet::new(), 0_u64);
    for _ in 0..SCANS_MAX {
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(&pattern);
        scan.arg("COUNT").arg(SCAN_KEYS);
        let Ok((next, keys)) =
            connection.ask(|connection| scan.query::<(u64, Vec<String>)>(connection))
        else {
            log::info!(place = place; "a new store begins; Redis denies SCAN, so data of another node name would go unnoticed");
            break;
        };
        let names = keys.iter().filter_map(|key| {
            let rest = key.strip_prefix(prefix)?.strip_prefix(':')?;
            // a name with a colon belongs to a longer prefix
            rest.strip_suffix(":writer")
                .filter(|node| !node.contains(':'))
        });
        nodes.extend(names.map(str::to_owned));
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    let describe = |node: String| {
        let key = |table: Table| format!("{prefix}:{node}:{}", table.name());
        let mut query = redis::pipe();
        query.cmd("EXISTS").arg(key(Table::Sessions));
        query.cmd("HGET").arg(key(Table::Meta)).arg(ALIVE_WALL);
        let answer =
            connection.ask(|connection| query.query::<(bool, Option<Vec<u8>>)>(connection));
        let (has_sessions, alive) = answer.unwrap_or((true, None));
        let alive_ms = alive.and_then(|bytes| rows::number(&bytes).ok());
        OtherStore {
            node,
            has_sessions,
            is_recent: alive_ms.is_some_and(|at| wall_ms().saturating_sub(at) < SILENCE_MS),
        }
    };
    nodes.into_iter().take(OTHERS_MAX).map(describe).collect()
}
