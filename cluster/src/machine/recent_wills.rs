// SPDX-License-Identifier: Apache-2.0
//! The ids of wills that may still reach a subscriber, even if they have no row.
//!
//! Such a will is not announced yet, or is superseded (its client has connected again), or was published and may have a copy
//! in an outbox or on a stalled link. The ids are replicated, so a node that restarts or catches up from a snapshot knows
//! them too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::NodeId;

/// How many wills are remembered in all, and for one client. The oldest is dropped beyond that.
const WILLS_MAX: usize = 1 << 16;
const OF_CLIENT_MAX: usize = 32;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RecentWills {
    /// Keyed by the hash of the client id and a serial number.
    wills: BTreeMap<(u64, u64), RecentWill>,
    /// The hash of the client id for each serial number.
    clients: BTreeMap<u64, u64>,
    last_serial: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct RecentWill {
    pub(super) name: u64,
    pub(super) stage: WillStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum WillStage {
    /// The claim of the will's connection was granted.
    Claimed,
    /// The given node has published the will.
    Published(NodeId),
    /// A later connection of the will's client has received its CONNACK.
    Superseded,
}

impl RecentWills {
    /// Records a will as the newest one. A superseded will stays superseded.
    pub(super) fn insert(&mut self, client_id: &str, name: u64, stage: WillStage) {
        let client = xxh3_64(client_id.as_bytes());
        let known = self.remove(client_id, name);
        let superseded = known.filter(|will| will.stage == WillStage::Superseded);
        let will = superseded.unwrap_or(RecentWill { name, stage });
        self.last_serial += 1;
        self.clients.insert(self.last_serial, client);
        self.wills.insert((client, self.last_serial), will);
        let surplus = self.numbered(client_id).nth_back(OF_CLIENT_MAX);
        if let Some((serial, _)) = surplus {
            self.evict(serial);
        }
        if self.clients.len() > WILLS_MAX
            && let Some(&oldest) = self.clients.keys().next()
        {
            self.evict(oldest);
        }
    }

    /// Forgets a will that now has a row of its own, unless the will is superseded.
    pub(super) fn handle_announced(&mut self, client_id: &str, name: u64) {
        if !self.is_superseded(client_id, name) {
            self.remove(client_id, name);
        }
    }

    pub(super) fn of(&self, client_id: &str) -> impl Iterator<Item = RecentWill> {
        self.numbered(client_id).map(|(_, will)| will)
    }

    pub(super) fn is_superseded(&self, client_id: &str, name: u64) -> bool {
        self.of(client_id)
            .any(|will| will.name == name && will.stage == WillStage::Superseded)
    }

    /// The superseded wills of all clients.
    pub(super) fn superseded(&self) -> impl Iterator<Item = u64> {
        let superseded = self
            .wills
            .values()
            .filter(|will| will.stage == WillStage::Superseded);
        superseded.map(|will| will.name)
    }

    /// A client's wills with their serial numbers, the oldest first.
    fn numbered(&self, client_id: &str) -> impl DoubleEndedIterator<Item = (u64, RecentWill)> {
        let client = xxh3_64(client_id.as_bytes());
        let own = self.wills.range((client, 0)..=(client, u64::MAX));
        own.map(|((_, serial), will)| (*serial, *will))
    }

    fn remove(&mut self, client_id: &str, name: u64) -> Option<RecentWill> {
        let (serial, _) = self
            .numbered(client_id)
            .find(|(_, will)| will.name == name)?;
        self.evict(serial)
    }

    fn evict(&mut self, serial: u64) -> Option<RecentWill> {
        let client = self.clients.remove(&serial)?;
        self.wills.remove(&(client, serial))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(wills: &RecentWills, client_id: &str) -> Vec<u64> {
        wills.of(client_id).map(|will| will.name).collect()
    }

    #[test]
    fn a_client_keeps_its_last_wills() {
        let mut wills = RecentWills::default();
        wills.insert("other", 100, WillStage::Claimed);
        for name in 0..=OF_CLIENT_MAX as u64 {
            wills.insert("c", name, WillStage::Claimed);
        }
        assert_eq!(names(&wills, "c"), Vec::from_iter(1..=OF_CLIENT_MAX as u64));
        assert_eq!(names(&wills, "other"), [100]);
    }

    #[test]
    fn the_oldest_will_of_all_gives_way() {
        let mut wills = RecentWills::default();
        for name in 0..=WILLS_MAX as u64 {
            wills.insert(&name.to_string(), name, WillStage::Claimed);
        }
        assert_eq!((names(&wills, "0"), names(&wills, "1")), (vec![], vec![1]));
        assert_eq!(wills.wills.len(), WILLS_MAX);
    }

    #[test]
    fn a_superseded_will_stays_so_when_it_is_announced_and_published_late() {
        let mut wills = RecentWills::default();
        wills.insert("c", 1, WillStage::Superseded);
        wills.handle_announced("c", 1);
        wills.insert("c", 1, WillStage::Claimed);
        assert_eq!(wills.superseded().collect::<Vec<_>>(), [1]);
    }
}
