// SPDX-License-Identifier: Apache-2.0
//! Compares the settings that must be the same on all nodes.
//!
//! Values travel between nodes as digests. Only keys and node names leave this file for a caller of the API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use corqtt_port::locks::lock;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::compared::{Compared, is_within};

const DIGEST_BYTES: usize = 12;
/// The key under which the cluster secrets in force are compared.
const SECRETS: &str = "cluster.secret-file";

/// One node's side of the comparison.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Releases have different keys and defaults, so only nodes of one release compare.
    release: String,
    digests: BTreeMap<String, String>,
    /// `cluster.may-differ`.
    may_differ: Vec<String>,
}

fn digest_of(bytes: &[u8]) -> String {
    hex::encode(&digest(&SHA256, bytes).as_ref()[..DIGEST_BYTES])
}

impl Profile {
    pub fn digest(&self) -> String {
        digest_of(&serde_json::to_vec(self).expect("its keys are strings"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Lacks,
    Alone,
    Differs,
}

/// A key in which this node is outnumbered, or tied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub key: String,
    pub kind: Kind,
    /// The largest group of nodes that agree on another value.
    pub others: Vec<String>,
}

#[derive(Default)]
pub struct Agreement(Mutex<State>);

#[derive(Default)]
struct State {
    own: Compared,
    /// The nodes that have answered the last poll.
    peers: BTreeMap<String, Profile>,
    /// `cluster.may-differ` of all nodes, as of that poll.
    may_differ: Vec<String>,
    /// For each key that differs: the nodes' digests, and since when they are so. A rollout keeps changing them.
    unchanged: BTreeMap<String, (String, Instant)>,
}

impl Agreement {
    pub fn new(own: Compared) -> Self {
        Self(Mutex::new(State {
            own,
            ..State::default()
        }))
    }

    /// Takes over what SIGHUP has applied.
    pub fn take_reloaded(&self, newer: &Compared, applied: &Value) {
        lock(&self.0).own.take_reloaded(newer, applied);
    }

    /// `secrets` are the cluster secrets in force. Their order counts, since a node uses the first.
    pub fn set_secrets(&self, secrets: &[String]) {
        let mut state = lock(&self.0);
        state.own.insert(SECRETS.to_owned(), &secrets.join("\n"));
    }

    /// `settings` are those in force, and `add_files` adds what the files of the auth sources have.
    pub fn profile(&self, add_files: impl FnOnce(&mut Compared), settings: &Value) -> Profile {
        let mut own = lock(&self.0).own.clone();
        add_files(&mut own);
        let digests = own
            .iter()
            .map(|(key, value)| (key.to_owned(), digest_of(value.expose().as_bytes())));
        let may_differ = Vec::deserialize(&settings["cluster"]["may-differ"]);
        Profile {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            digests: digests.collect(),
            may_differ: may_differ.unwrap_or_default(),
        }
    }

    /// Whether a node that has answered the last poll has this key, and the key is not meant to differ.
    pub fn has_peer_with(&self, key: &str) -> bool {
        let State {
            peers, may_differ, ..
        } = &*lock(&self.0);
        peers.values().any(|peer| peer.digests.contains_key(key))
            && !may_differ.iter().any(|block| is_within(key, block))
    }

    /// The names in the list `block` of the other nodes. `None`: too few of the cluster's `members` have answered to tell.
    pub fn names_at_peers(&self, block: &str, members: usize) -> Option<BTreeSet<String>> {
        let State {
            peers, may_differ, ..
        } = &*lock(&self.0);
        let overlaps = |other: &String| is_within(block, other) || is_within(other, block);
        let needed = match may_differ.iter().any(overlaps) {
            true => members,
            false => members / 2 + 1,
        };
        let keys = peers.values().flat_map(|peer| peer.digests.keys());
        let names = keys.filter_map(|key| key.strip_prefix(block)?.strip_prefix('.'));
        (peers.len() + 1 >= needed).then(|| names.map(str::to_owned).collect())
    }

    pub fn set_peers(&self, own: &Profile, peers: BTreeMap<String, Profile>) {
        let mut state = lock(&self.0);
        state.may_differ = peers
            .values()
            .chain([own])
            .flat_map(|node| node.may_differ.clone())
            .collect();
        state.peers = peers;
    }

    /// Each with the time for which no node has changed that key, started or stopped.
    pub fn differences(&self, own: &Profile) -> Vec<(Difference, Duration)> {
        let State {
            peers, unchanged, ..
        } = &mut *lock(&self.0);
        let differences = compare(own, peers);
        unchanged.retain(|key, _| differences.iter().any(|difference| difference.key == *key));
        let aged = |difference: Difference| {
            let key = &difference.key;
            let of_peers = peers
                .iter()
                .map(|(name, peer)| (name, peer.digests.get(key)));
            let state = format!("{:?}", (own.digests.get(key), Vec::from_iter(of_peers)));
            let known = unchanged.entry(key.clone());
            let known = known.or_insert_with(|| (state.clone(), Instant::now()));
            if known.0 != state {
                *known = (state, Instant::now());
            }
            (difference, known.1.elapsed())
        };
        differences.into_iter().map(aged).collect()
    }
}

impl std::fmt::Debug for Agreement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agreement").finish_non_exhaustive()
    }
}

/// If the cluster secrets of `node` are outnumbered or tied: the nodes that agree on others.
pub fn other_secrets(node: &str, all: &BTreeMap<String, Profile>) -> Option<Vec<String>> {
    let mut peers = all.clone();
    let own = peers.remove(node)?;
    let mut differences = compare(&own, &peers).into_iter();
    Some(differences.find(|found| found.key == SECRETS)?.others)
}

fn compare(own: &Profile, peers: &BTreeMap<String, Profile>) -> Vec<Difference> {
    let peers = Vec::from_iter(peers.iter().filter(|(_, peer)| peer.release == own.release));
    let all = || peers.iter().map(|(_, peer)| *peer).chain([own]);
    let keys: BTreeSet<&String> = all().flat_map(|node| node.digests.keys()).collect();
    // a missing sink is named once, and not with each of its keys
    let mut left_out: BTreeSet<&String> = all().flat_map(|node| &node.may_differ).collect();
    let mut differences = Vec::new();
    for key in keys {
        let mut groups: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
        for (name, peer) in &peers {
            let group = groups.entry(peer.digests.get(key)).or_default();
            group.push((*name).clone());
        }
        let value = own.digests.get(key);
        let agreeing = 1 + groups.remove(&value).map_or(0, |names| names.len());
        let largest = groups.into_iter().max_by_key(|(_, names)| names.len());
        let Some((theirs, others)) = largest.filter(|(_, names)| names.len() >= agreeing) else {
            continue;
        };
        if left_out.iter().any(|block| is_within(key, block)) {
            continue;
        }
        let kind = match (value, theirs) {
            (None, _) => Kind::Lacks,
            (_, None) => Kind::Alone,
            _ => Kind::Differs,
        };
        if kind != Kind::Differs {
            left_out.insert(key);
        }
        let key = key.clone();
        differences.push(Difference { key, kind, others });
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(pairs: &str) -> Profile {
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        Profile {
            release: String::new(),
            digests: pairs
                .map(|(key, digest)| (key.into(), digest.into()))
                .collect(),
            may_differ: Vec::new(),
        }
    }

    fn found(own: &Profile, peers: &[&Profile]) -> Vec<(String, Kind)> {
        let named = ["a", "b"].into_iter().zip(peers);
        let peers = named.map(|(name, peer)| (name.to_owned(), (*peer).clone()));
        let differences = compare(own, &peers.collect()).into_iter();
        differences.map(|found| (found.key, found.kind)).collect()
    }

    #[test]
    fn only_the_node_that_is_outnumbered_reports_and_names_a_block_once() {
        let (usual, odd) = (
            profile("limit=1 sinks.x= sinks.x.url=u"),
            profile("limit=2"),
        );
        let wanted = [
            ("limit".into(), Kind::Differs),
            ("sinks.x".into(), Kind::Lacks),
        ];
        assert_eq!(found(&odd, &[&usual, &usual]), wanted);
        assert_eq!(found(&usual, &[&usual, &odd]), []);
        assert_eq!(found(&usual, &[&odd])[1], ("sinks.x".into(), Kind::Alone));
    }

    #[test]
    fn another_release_and_what_may_differ_are_not_compared() {
        let (own, mut other) = (
            profile("sinks.x=1 sinks.xy=1"),
            profile("sinks.x=2 sinks.xy=2"),
        );
        other.may_differ = vec!["sinks.x".to_owned()];
        assert_eq!(found(&own, &[&other]), [("sinks.xy".into(), Kind::Differs)]);
        other.release = "next".to_owned();
        assert_eq!(found(&own, &[&other]), []);
    }
}
