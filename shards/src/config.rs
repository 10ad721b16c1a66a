// SPDX-License-Identifier: Apache-2.0
//! A shard's configuration: plain values that are checked already.

mod groups;
mod mqtt;

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use corqtt_codec::Rewrites;
use corqtt_port::calendar::Calendar;
use corqtt_port::locks::{read_lock, write_lock};
use corqtt_topics::{ShardId, StreamSet};
use corqtt_transport::Layers;
use corqtt_transport::tls::Terms;
use corqtt_transport::websocket::{Origins, ReverseProxies};

pub use self::groups::{DeclaredGroup, GroupSettings};
pub use self::mqtt::{Capabilities, Limits, MqttSettings, Options, Overlapping};
use crate::socket::listener::Bound;

/// How a shard waits for work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// A glommio executor that waits on io_uring.
    Glommio,
    /// A plain thread in `epoll_wait`.
    Epoll,
}

/// A listener that main has bound already, so that its address is known to be free.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The listener's name in the log.
    pub id: String,
    /// The address that main has reserved.
    pub bound: Arc<Bound>,
    /// The networks of load balancers. A connection from one of them begins with a PROXY header.
    pub proxies: Networks,
    /// The load balancers whose PROXY header may name a verified client certificate.
    pub certificate_proxies: Networks,
    /// The reverse proxies whose `X-Forwarded-For` names the address of a WebSocket client.
    pub reverse_proxies: Option<Arc<Networks>>,
    /// The tenant of all its clients.
    pub tenant: Option<String>,
    /// The user name of each client replaces its client id.
    pub username_as_client_id: bool,
    /// The certificates of a TLS listener.
    pub certificates: Option<Arc<Certificates>>,
    /// How its clients' topics are rewritten; `None` without any pair.
    pub rewrites: Option<Arc<Rewrites>>,
    /// The allowed origins of a WebSocket listener.
    pub origins: Option<Arc<Origins>>,
    /// Connections at once over all shards and all listeners of this name; 0: no limit of its own.
    pub connections_max: usize,
}

impl Listener {
    /// Plain TCP without limits of its own.
    #[must_use]
    pub fn plain(id: &str, bound: Arc<Bound>) -> Self {
        Self {
            id: id.to_owned(),
            bound,
            proxies: Networks::default(),
            certificate_proxies: Networks::default(),
            reverse_proxies: None,
            tenant: None,
            username_as_client_id: false,
            certificates: None,
            rewrites: None,
            origins: None,
            connections_max: 0,
        }
    }

    /// The layers for a new connection from this address; `None` stands for a Unix socket.
    #[must_use]
    pub fn layers(&self, from: Option<IpAddr>) -> Layers {
        Layers {
            proxy: from.is_some_and(|from| self.proxies.contains(from)),
            tls: self.certificates.as_ref().map(|each| each.current()),
            websocket: self.origins.clone(),
        }
    }
}

/// A listener's TLS settings. Every new connection reads them, and a reload replaces them.
#[derive(Debug)]
pub struct Certificates {
    terms: RwLock<Arc<Terms>>,
    revoking_reloads: AtomicU64,
}

impl Certificates {
    /// Starts with these settings.
    #[must_use]
    pub const fn new(terms: Arc<Terms>) -> Self {
        Self {
            terms: RwLock::new(terms),
            revoking_reloads: AtomicU64::new(0),
        }
    }

    /// The settings for a new connection.
    #[must_use]
    pub fn current(&self) -> Arc<Terms> {
        read_lock(&self.terms).clone()
    }

    /// Replaces the settings for new connections. Open connections keep theirs, but their certificates are checked again.
    pub fn exchange(&self, terms: Arc<Terms>) {
        let may_revoke = terms.revocations.is_some();
        *write_lock(&self.terms) = terms;
        self.revoking_reloads
            .fetch_add(may_revoke.into(), Ordering::Release);
    }

    /// How often settings that may revoke a certificate have replaced the earlier ones.
    pub(crate) fn revoking_reloads(&self) -> u64 {
        self.revoking_reloads.load(Ordering::Acquire)
    }
}

/// Addresses with a common prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// Any address in the network.
    pub address: IpAddr,
    /// The prefix length.
    pub prefix_bits: u8,
}

impl Network {
    /// Whether an address is in it. An IPv4 address that arrived on an IPv6 socket counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let differing = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        differing >= u32::from(self.prefix_bits)
    }
}

/// The address ranges of trusted proxies.
#[derive(Clone, Debug, Default)]
pub struct Networks(pub Vec<Network>);

impl ReverseProxies for Networks {
    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }
}

/// Everything a shard needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// The number of shards, 1 to 64.
    pub shards: u8,
    /// The number of streams to peers; 0 without a cluster. Streams are numbered: first the shards, then the cluster state,
    /// then the peers. There are at most [`StreamSet::CAPACITY`] in all.
    pub nodes: u8,
    /// How shards wait.
    pub runtime: Runtime,
    /// A CPU per shard; empty: not pinned.
    pub cpus: Vec<usize>,
    /// Every shard listens on each TCP listener. Only shard 0 listens on a Unix socket, and a QUIC listener has its own
    /// thread.
    pub listeners: Vec<Listener>,
    /// The shards' block of the settings.
    pub mqtt: MqttSettings,
    /// The key of the hash that assigns client ids and retained topics to shards, so that a client cannot aim at a shard.
    /// Drawn at start, or kept by the store.
    pub hash_seed: u64,
    /// How often the broker has started on its store before.
    pub start: u32,
    /// The clock by which sessions and messages expire.
    pub calendar: Calendar,
    /// Returns the process's memory in bytes. Its excess over what the shards count also counts against `memory-max`, up to
    /// a cap. With `None`, only what clients hold counts.
    pub taken_bytes: Option<fn() -> u64>,
}

impl Config {
    /// The number of streams that a shard has, including the one to itself.
    #[must_use]
    pub const fn stream_count(&self) -> u8 {
        if self.nodes == 0 {
            self.shards
        } else {
            self.shards + 1 + self.nodes
        }
    }

    /// The stream that carries a shard's subscribed filters to the cluster state; `None` without a cluster.
    pub(crate) fn routes_stream(&self) -> Option<ShardId> {
        (self.nodes > 0).then_some(ShardId(self.shards))
    }

    /// Whether a stream leads to a peer.
    pub(crate) const fn is_node(&self, stream: ShardId) -> bool {
        stream.0 > self.shards
    }

    /// The shards of this node.
    #[inline]
    pub(crate) const fn local_shards(&self) -> StreamSet {
        StreamSet::from_bits(u64::MAX >> (64 - self.shards as u32))
    }

    /// The streams to peers, including those that no peer uses.
    pub(crate) fn peer_streams(&self) -> impl Iterator<Item = ShardId> + use<> {
        (self.shards + 1..self.stream_count()).map(ShardId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(address: &str, prefix_bits: u8) -> Network {
        Network {
            address: address.parse().expect("an address"),
            prefix_bits,
        }
    }

    fn contains(network: Network, address: &str) -> bool {
        network.contains(address.parse().expect("an address"))
    }

    #[test]
    fn a_network_holds_what_has_its_prefix() {
        assert!(contains(network("10.1.0.0", 16), "10.1.255.1"));
        assert!(!contains(network("10.1.0.0", 16), "10.2.0.1"));
        assert!(contains(network("127.0.0.1", 32), "127.0.0.1"));
        assert!(!contains(network("127.0.0.1", 32), "127.0.0.2"));
        assert!(contains(network("fd00::", 8), "fdff::1"));
        assert!(!contains(network("fd00::", 8), "fe00::1"));
    }

    #[test]
    fn a_prefix_of_nothing_holds_all_of_its_family() {
        assert!(contains(network("0.0.0.0", 0), "203.0.113.7"));
        assert!(!contains(network("0.0.0.0", 0), "::1"));
        assert!(contains(network("::", 0), "::1"));
    }

    #[test]
    fn a_mapped_address_counts_as_what_it_maps() {
        assert!(contains(network("10.0.0.0", 8), "::ffff:10.2.3.4"));
    }
}
