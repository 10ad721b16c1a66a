// SPDX-License-Identifier: Apache-2.0
//! The cluster's records of imported users.
//!
//! One large Raft entry would hold up the leader's heartbeats, and a record for each user would not be one change. So an import
//! is stored in *parts*, which count only once the one record [`LIST`] names them. A part never changes while it counts, and its
//! version is that of its users.

use std::collections::{BTreeMap, BTreeSet};

use corqtt_cluster::Proposer;

use super::records::{self, Change, Recorded};
use crate::fingerprint;
use crate::passwd::edit::{Entries, Entry};

/// Begins with [`records::CHANGE`], so that the nodes follow it.
pub(crate) const LIST: &str = "auth/change/imports";
const PART: &str = "auth/import/1/";
/// A part ends with the user who takes it beyond this size.
const PART_BYTES: usize = 256 << 10;

/// The value of its record is one line of JSON for each user.
struct Part {
    key: String,
    version: u64,
    users: Vec<(String, Entry)>,
}

/// The keys and values of the parts of a new import.
pub(crate) fn split(entries: &Entries) -> Vec<(String, Vec<u8>)> {
    let (import, mut parts) = (
        hex::encode(fingerprint::random()),
        Vec::<(String, Vec<u8>)>::new(),
    );
    for user in entries {
        if parts
            .last()
            .is_none_or(|(_, value)| value.len() >= PART_BYTES)
        {
            parts.push((format!("{PART}{import}/{}", parts.len()), Vec::new()));
        }
        let (_, value) = parts.last_mut().expect("one was pushed");
        serde_json::to_writer(&mut *value, &user).expect("it has no map");
        value.push(b'\n');
    }
    parts
}

fn listed(cluster: &Proposer) -> Result<Vec<String>, String> {
    match cluster
        .record(LIST)
        .map(|record| Change::decode(&record.value))
        .transpose()?
    {
        Some(Change::Imports(keys)) => Ok(keys),
        _ => Ok(Vec::new()),
    }
}

fn decode(value: &[u8]) -> Result<Vec<(String, Entry)>, String> {
    let users = serde_json::Deserializer::from_slice(value).into_iter::<(String, Entry)>();
    // the parser's error could quote a password
    users
        .collect::<Result<_, _>>()
        .map_err(|_| "an import comes from a later release".to_owned())
}

/// The parts that count.
fn parts(cluster: &Proposer) -> Result<Vec<Part>, String> {
    let read = |key: String| {
        let record = cluster.record(&key)?;
        let version = record.version;
        Some(decode(&record.value).map(|users| Part {
            key,
            version,
            users,
        }))
    };
    listed(cluster)?.into_iter().filter_map(read).collect()
}

/// The latest entry of each user who was changed or imported.
pub(super) fn users(cluster: &Proposer) -> Result<BTreeMap<String, Recorded>, String> {
    let mut users = records::own_users(cluster, 0)?;
    for part in parts(cluster)? {
        for (name, entry) in part.users {
            let known = users.entry(name).or_default();
            if known.version < part.version {
                (known.entry, known.version) = (entry, part.version);
            }
        }
    }
    Ok(users)
}

/// The keys of the parts that have the latest entry of some user.
pub(crate) fn needed(cluster: &Proposer) -> Result<Vec<String>, String> {
    let users = users(cluster)?;
    let versions = BTreeSet::from_iter(users.values().map(|user| user.version));
    let parts = parts(cluster)?.into_iter();
    Ok(parts
        .filter(|part| versions.contains(&part.version))
        .map(|part| part.key)
        .collect())
}

/// The keys and versions of the parts that can never count again: [`LIST`] was set after them, and lacks them.
pub(crate) fn abandoned(cluster: &Proposer) -> Result<Vec<(String, u64)>, String> {
    let list_version = cluster.record(LIST).map_or(0, |record| record.version);
    let listed = BTreeSet::from_iter(listed(cluster)?);
    let mut parts = cluster.records_after(PART, 0);
    parts.retain(|(key, record)| {
        record.version < list_version && !record.value.is_empty() && !listed.contains(key.as_str())
    });
    Ok(parts
        .into_iter()
        .map(|(key, record)| (key.to_string(), record.version))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwd::user::User;

    #[test]
    fn format_1_stays_readable() {
        let part =
            b"[\"ann\",{\"password\":\"a\",\"allow\":null,\"acl\":[],\"roles\":[\"pump\"]}]\n";
        let users = decode(part).expect("format 1");
        assert_eq!(users[0].1.as_ref().expect("a user").roles, ["pump"]);
        assert_eq!(split(&Entries::from_iter(users))[0].1, part);
        assert!(
            matches!(Change::decode(br#"{"Imports":["k"]}"#), Ok(Change::Imports(keys)) if keys == ["k"])
        );
    }

    #[test]
    fn small_parts_hold_every_user_once() {
        let entries = (0..20_000).map(|number| (format!("u{number}"), Some(User::default())));
        let entries = Entries::from_iter(entries);
        let parts = split(&entries);
        assert!(
            parts.len() > 1
                && parts
                    .iter()
                    .all(|(_, value)| value.len() < PART_BYTES + 100)
        );
        let users = parts
            .iter()
            .flat_map(|(_, value)| decode(value).expect("a part"));
        assert!(users.eq(entries));
    }
}
