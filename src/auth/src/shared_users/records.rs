// SPDX-License-Identifier: Apache-2.0
//! The cluster's records about users: their latest entries, their retired passwords, and the roles and common rules.

use std::collections::{BTreeMap, BTreeSet};

use corqtt_cluster::Proposer;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::changeovers;
use crate::passwd::definitions::Definitions;
use crate::passwd::edit::Entry;

/// The keys of all records whose value is a [`Change`] begin with this.
pub(crate) const CHANGE: &str = "auth/change/";
/// The key of the roles and common rules, with the version of their format.
pub(crate) const DEFINITIONS: &str = "auth/change/definitions/1";
/// Retired passwords that are kept for one user. Beyond that the oldest is forgotten.
const RETIRED_MAX: usize = 64;
const DIGEST_BYTES: usize = 16;

/// The value of a record, as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) enum Change {
    /// The whole entry of a key of a users file.
    File(String, #[serde(with = "changeovers")] Entry),
    /// A key that has changed in a server.
    Server(String),
    /// The keys of the parts of all imports that count. See [`super::imports`].
    Imports(Vec<String>),
    /// From protocol level 11 on. See [`super::definitions`].
    Definitions(Definitions),
}

impl Change {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has no map")
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(value).map_err(|_| "it comes from a later release".to_owned())
    }
}

/// A record to set, if its version is still `replaces`.
pub(crate) struct Proposal {
    pub(crate) key: String,
    pub(crate) value: Vec<u8>,
    pub(crate) replaces: u64,
}

/// The cluster's entry of a user.
#[derive(Default)]
pub(super) struct Recorded {
    pub(super) entry: Entry,
    /// Of the user's own record, or of the part of an import, whichever is later.
    pub(super) version: u64,
    /// Of the user's own record; 0 without one.
    pub(super) own_version: u64,
}

pub(crate) fn user_key(name: &str) -> String {
    format!("{CHANGE}file/{name}")
}

pub(crate) fn retired_key(name: &str) -> String {
    format!("auth/retired/1/{name}")
}

/// Each user's retired passwords, in hex.
pub(crate) fn all_retired(cluster: &Proposer) -> BTreeMap<String, String> {
    let prefix = retired_key("");
    let records = cluster.records_after(&prefix, 0).into_iter();
    records
        .map(|(key, record)| (key[prefix.len()..].to_owned(), hex::encode(record.value)))
        .collect()
}

/// The users who have a record of their own, with a version above `after`.
pub(super) fn own_users(
    cluster: &Proposer,
    after: u64,
) -> Result<BTreeMap<String, Recorded>, String> {
    let mut users = BTreeMap::new();
    for (_, record) in cluster.records_after(&user_key(""), after) {
        if let Change::File(name, entry) = Change::decode(&record.value)? {
            let version = record.version;
            users.insert(
                name,
                Recorded {
                    entry,
                    version,
                    own_version: version,
                },
            );
        }
    }
    Ok(users)
}

/// The first bytes of the SHA-256 of a password as the file stores it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PasswordDigest([u8; DIGEST_BYTES]);

impl PasswordDigest {
    pub(super) fn of(stored: &str) -> Self {
        let digest = digest(&SHA256, stored.as_bytes());
        Self(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// A user's retired passwords. The record's value is their digests, the oldest first.
pub(super) struct Retired {
    key: String,
    digests: Vec<[u8; DIGEST_BYTES]>,
    version: u64,
}

impl Retired {
    pub(super) fn of(cluster: &Proposer, name: &str) -> Self {
        let key = retired_key(name);
        let record = cluster.record(&key);
        let (value, version) = record.map_or((Vec::new(), 0), |it| (it.value, it.version));
        Self {
            digests: value.as_chunks().0.to_vec(),
            key,
            version,
        }
    }

    pub(super) fn has(&self, stored: &str) -> bool {
        self.digests.contains(&PasswordDigest::of(stored).0)
    }

    /// The record with these passwords too; `None` if it has them all.
    pub(super) fn with(self, passwords: &BTreeSet<PasswordDigest>) -> Option<Proposal> {
        let added: Vec<_> = passwords
            .iter()
            .take(RETIRED_MAX)
            .map(|digest| digest.0)
            .collect();
        if added.iter().all(|digest| self.digests.contains(digest)) {
            return None;
        }
        let mut digests = self.digests;
        digests.retain(|digest| !added.contains(digest));
        digests.extend(added);
        Some(Proposal {
            value: digests[digests.len().saturating_sub(RETIRED_MAX)..].concat(),
            key: self.key,
            replaces: self.version,
        })
    }
}
