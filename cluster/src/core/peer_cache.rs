// SPDX-License-Identifier: Apache-2.0
//! The members' last known gossip addresses, in the file `members` of the Raft directory. With them a restarted node finds
//! its cluster without a seed, even from a new address. Without the file it needs a seed, or a peer that finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use corqtt_port::atomic_file::{self, Durability, Ownership};

use crate::entry::NodeId;

/// The last known gossip address of each other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerCache {
    path: PathBuf,
    known: BTreeMap<NodeId, SocketAddr>,
}

impl PeerCache {
    /// Reads the cache that the last process wrote. Unreadable lines are skipped, and an unreadable file counts as empty.
    pub(super) fn read(directory: &Path) -> Self {
        let path = directory.join("members");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let known = text.lines().filter_map(|line| {
            let (node, address) = line.split_once(' ')?;
            let node = NodeId::new(u64::from_str_radix(node, 16).ok()?)?;
            Some((node, address.parse().ok()?))
        });
        let known = known.collect();
        Self { path, known }
    }

    /// Records the `seen` addresses and forgets nodes that are not `members`. Returns whether the cache has changed.
    pub(super) fn handle_seen(
        &mut self,
        seen: impl IntoIterator<Item = (NodeId, SocketAddr)>,
        members: &BTreeSet<NodeId>,
    ) -> bool {
        let mut now = self.known.clone();
        now.extend(seen);
        now.retain(|node, _| members.contains(node));
        let is_new = now != self.known;
        self.known = now;
        is_new
    }

    pub(super) fn write(&self) -> io::Result<()> {
        let lines = self.known.iter();
        let text: String = lines
            .map(|(node, address)| format!("{:016x} {address}\n", node.0))
            .collect();
        atomic_file::replace(
            &self.path,
            &[text.as_bytes()],
            Ownership::Process,
            Durability::Unsynced,
        )
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.known.iter().map(|(node, address)| (*node, *address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_known_after_a_restart_and_others_are_not() {
        let node = |id| NodeId::new(id).expect("it is not 0");
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let directory = crate::testing::Directory::new();
        let mut cache = PeerCache::read(directory.path());
        let members = BTreeSet::from([node(1), node(2)]);
        let seen = [(node(1), at(1)), (node(2), at(2)), (node(3), at(3))];
        assert!(cache.handle_seen(seen, &members));
        assert!(!cache.handle_seen([(node(1), at(1))], &members));
        assert!(cache.handle_seen([(node(1), at(4))], &members));
        cache.write().expect("it is written");
        let mut again = PeerCache::read(directory.path());
        assert_eq!(again, cache);
        assert!(again.iter().eq([(node(1), at(4)), (node(2), at(2))]));
        assert!(again.handle_seen([], &BTreeSet::from([node(1)])));
        fs::write(directory.path().join("members"), "x\n1 2\n0 127.0.0.1:1\n").expect("a file");
        assert_eq!(PeerCache::read(directory.path()).iter().count(), 0);
    }
}
