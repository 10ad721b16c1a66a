// SPDX-License-Identifier: Apache-2.0
//! The nodes that call this one, for the operator's tools.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::locks::lock;
use tokio::time::Instant;

use super::hello::Hello;
use crate::entry::NodeId;

/// A refused node tries again every few seconds for as long as it runs.
const REFUSAL_SHOWN: Duration = Duration::from_secs(15);
const REFUSALS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Callers {
    /// The direct links that peers have dialled. The task of each link holds a clone.
    links: Mutex<BTreeMap<NodeId, Arc<IncomingLink>>>,
    /// By gossip address: the name, the cause and the time of the last refusal.
    refused: Mutex<BTreeMap<SocketAddr, (CompactString, &'static str, Instant)>>,
}

#[derive(Clone, Debug)]
pub(super) struct IncomingLink {
    pub(super) name: CompactString,
    pub(super) from: IpAddr,
    pub(super) advertised: SocketAddr,
}

impl Callers {
    /// The peer counts as a caller for as long as the result lives.
    pub(super) fn add_link(&self, hello: &Hello, from: SocketAddr) -> Arc<IncomingLink> {
        let link = Arc::new(IncomingLink {
            name: hello.name.clone(),
            from: from.ip().to_canonical(),
            advertised: hello.links,
        });
        lock(&self.links).insert(hello.node, link.clone());
        link
    }

    pub(super) fn linked(&self) -> Vec<NodeId> {
        let mut links = lock(&self.links);
        links.retain(|_, link| Arc::strong_count(link) > 1);
        links.keys().copied().collect()
    }

    pub(super) fn link(&self, peer: NodeId) -> Option<IncomingLink> {
        lock(&self.links)
            .get(&peer)
            .map(|link| IncomingLink::clone(link))
    }

    /// The gossip address, the name and the cause of each node that was refused lately.
    pub(super) fn refusals(&self) -> Vec<(SocketAddr, CompactString, &'static str)> {
        let refused = lock(&self.refused);
        let recent = refused
            .iter()
            .filter(|(_, (.., at))| at.elapsed() < REFUSAL_SHOWN);
        recent
            .map(|(address, (name, cause, _))| (*address, name.clone(), *cause))
            .collect()
    }

    pub(super) fn add_refusal(
        &self,
        address: SocketAddr,
        name: CompactString,
        cause: &'static str,
    ) {
        let mut refused = lock(&self.refused);
        refused.retain(|_, (.., at)| at.elapsed() < REFUSAL_SHOWN);
        if refused.len() < REFUSALS_MAX || refused.contains_key(&address) {
            refused.insert(address, (name, cause, Instant::now()));
        }
    }
}
