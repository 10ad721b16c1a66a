// SPDX-License-Identifier: Apache-2.0
//! A node's decoded copy of the cluster's users, so that a change of one user decodes one record.

use std::collections::BTreeMap;

use corqtt_cluster::Proposer;

use super::imports;
use super::records::{Recorded, own_users};

#[derive(Default)]
pub(super) struct Latest {
    users: BTreeMap<String, Recorded>,
    /// Of the list of imports; `None` before the first update.
    list_version: Option<u64>,
    /// The highest version of a user's own record.
    own_version: u64,
}

impl Latest {
    pub(super) const fn users(&self) -> &BTreeMap<String, Recorded> {
        &self.users
    }

    /// Returns the users whose records have changed. `None`: those of any may have.
    pub(super) fn update(&mut self, cluster: &Proposer) -> Result<Option<Vec<String>>, String> {
        let list_version = Some(cluster.record(imports::LIST).map_or(0, |it| it.version));
        if list_version != self.list_version {
            let users = imports::users(cluster)?;
            *self = Self {
                own_version: highest_own_version(&users).unwrap_or(0),
                users,
                list_version,
            };
            return Ok(None);
        }
        // these are later than that list, and so than each import
        let news = own_users(cluster, self.own_version)?;
        self.own_version = highest_own_version(&news).unwrap_or(self.own_version);
        let names = news.keys().cloned().collect();
        self.users.extend(news);
        Ok(Some(names))
    }
}

fn highest_own_version(users: &BTreeMap<String, Recorded>) -> Option<u64> {
    users.values().map(|user| user.own_version).max()
}
