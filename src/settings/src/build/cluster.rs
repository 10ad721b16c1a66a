// SPDX-License-Identifier: Apache-2.0
//! Settings of cluster mode: addresses, seeds, timeouts and link certificates.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

#[cfg(feature = "full")]
use corqtt_cluster::{TAGS_BYTES_MAX, tags_bytes};

use super::Builder;
use crate::choices::RaftBootstrap;
use crate::error::Problem;
use crate::layers::Named;
use crate::value::Value;
use crate::view::View;
use crate::{Address, ClusterSettings, Host, LinkTlsSettings};

/// The default link port is this much above the gossip port.
const PEER_PORT_ABOVE_GOSSIP: u16 = 10_000;

/// The address from which this machine reaches `seed`, unless that is on loopback. Connecting a UDP socket sends nothing.
fn source_address(seed: &Address) -> Option<IpAddr> {
    let resolved = seed.resolve().ok()?.into_iter().map(|found| found.ip());
    let remote = resolved.filter(|ip| !ip.is_loopback());
    let remote = remote.min_by_key(IpAddr::is_ipv6)?;
    let any = match remote {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, seed.port.max(1))).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

impl Builder<'_> {
    pub(super) fn is_clustered(&self) -> bool {
        let cluster = ClusterSettings::read(self.values);
        !cluster.members.is_empty()
            || cluster.raft_bootstrap != RaftBootstrap::No
            || self.values.has_cluster_block
    }

    /// `None` outside cluster mode. Seeds in `members`, a `raft-bootstrap` other than false, or a `cluster` block in
    /// the file switch that mode on.
    pub(super) fn cluster(&mut self) -> Option<ClusterSettings> {
        let values = self.values;
        let mut cluster = ClusterSettings::read(values);
        if !self.is_clustered() {
            let idle = values
                .all_named()
                .filter(|(row, _)| row.is_for_clusters() && row.unused.is_none())
                .filter(|(_, named)| named.value != Value::Choice(RaftBootstrap::No as usize));
            for (_, Named { origin, .. }) in idle {
                self.warn(format!("{origin} does nothing outside cluster mode"));
            }
            return None;
        }
        let seeds = &mut cluster.members;
        let bind_ip = self.own_ip("cluster.bind-addr", seeds);
        cluster.bind_ip = bind_ip.unwrap_or(cluster.bind_ip);
        let advertise_ip = self.own_ip("cluster.advertise-addr", seeds);
        cluster.advertise_ip = advertise_ip.unwrap_or(cluster.bind_ip);
        for seed in seeds.iter_mut().filter(|seed| seed.port == 0) {
            seed.port = cluster.gossip_port;
        }
        cluster.peer_port = self.peer_port(cluster.gossip_port);
        self.check_timeouts(&cluster);
        self.check_reachable(&cluster);
        cluster.tls = self.link_tls();
        #[cfg(feature = "full")]
        self.check_tags(&cluster);
        Some(cluster)
    }

    fn check_timeouts(&mut self, cluster: &ClusterSettings) {
        let (lease, dead) = (cluster.lease, cluster.dead_node_timeout);
        if dead < 3 * lease {
            let text = format!("{dead:?} is below three leases of {lease:?}");
            self.refuse_even_default("cluster.dead-node-timeout", &text);
        }
        if cluster
            .node_forget_timeout
            .is_some_and(|forget| forget < dead)
        {
            let text = format!(
                "it is below cluster.dead-node-timeout, {dead:?}: a node that restarts would be removed; never removes none"
            );
            self.refuse_even_default("cluster.node-forget-timeout", &text);
        }
    }

    /// Checks that this node and the others can reach each other.
    fn check_reachable(&mut self, cluster: &ClusterSettings) {
        if !cluster.bind_ip.is_loopback() && cluster.secret_file.is_none() {
            let text = "nodes link on loopback only without a shared secret; name one with --cluster-secret-file";
            self.refuse_even_default("cluster.bind-addr", text);
        }
        if cluster.advertise_ip.is_unspecified() {
            let text = format!(
                "{} is no address that other nodes can dial; name one of this machine with --advertise-ip",
                cluster.advertise_ip
            );
            self.refuse_even_default("cluster.advertise-addr", &text);
        }
    }

    fn link_tls(&mut self) -> Option<LinkTlsSettings> {
        let files = ["ca-cert", "node-cert", "node-key"];
        match files.map(|name| self.values.named(&format!("cluster.tls.{name}"))) {
            [Some(_), Some(_), Some(_)] => Some(View::read(self.values)),
            [None, None, None] => None,
            _ => {
                let text = "links need all of ca-cert, node-cert and node-key, or none of them";
                self.refuse_even_default("cluster.tls.ca-cert", text);
                None
            }
        }
    }

    #[cfg(feature = "full")]
    fn check_tags(&mut self, cluster: &ClusterSettings) {
        let bytes = tags_bytes(&cluster.tags);
        if bytes > TAGS_BYTES_MAX {
            let text = format!(
                "{bytes} bytes are more than the {TAGS_BYTES_MAX} that gossip has room for"
            );
            self.refuse_even_default("cluster.tags", &text);
        }
    }

    /// Reports a problem with a setting: where it is named, or else under its key.
    fn refuse_even_default(&mut self, name: &str, text: &str) {
        let unnamed = || Problem::new(format!("{name}: {text}"));
        let problem = self.values.problem(name, text).unwrap_or_else(unnamed);
        self.problems.push(problem);
    }

    /// The address that `key` names. Debian resolves a machine's own name to 127.0.1.1, which no other machine can dial. Such a
    /// name then stands for the address from which a seed on another machine is reached, also among the `seeds`.
    fn own_ip(&mut self, key: &str, seeds: &mut [Address]) -> Option<IpAddr> {
        let ip = self.values.get::<Option<IpAddr>>(key)?;
        let named = self.values.named(key);
        let written = named.and_then(|named| Address::read(&format!("{}:0", named.shown.trim())));
        let is_name =
            |address: &Address| matches!(address.host, Host::Name(_)) && !address.is_loopback();
        let Some((written, named)) = written.filter(is_name).zip(named) else {
            return Some(ip);
        };
        let is_other = |seed: &&Address| seed.host != written.host && !seed.is_loopback();
        let others = Vec::from_iter(seeds.iter().filter(is_other).cloned());
        let has_secret = self.values.named("cluster.secret-file").is_some();
        if !ip.is_loopback() || others.is_empty() || !has_secret {
            return Some(ip);
        }
        let (origin, name) = (&named.origin, &named.shown);
        let Some(found) = others.iter().find_map(source_address) else {
            self.warn(format!(
                "{origin}: {name} is {ip} on this machine, so nodes on other machines cannot reach this one; correct /etc/hosts, or name an IP address"
            ));
            return Some(ip);
        };
        let text = format!("{origin}: {name} is {ip} on this machine, so {found} is used instead");
        self.add_notice(log::Level::Info, text);
        for seed in seeds.iter_mut().filter(|seed| seed.host == written.host) {
            seed.host = Host::Ip(found);
        }
        Some(found)
    }

    /// The port for links: `peer-port`, else comqtt's `grpc-port`, else 10000 above the gossip port.
    fn peer_port(&mut self, gossip_port: u16) -> u16 {
        let values = self.values;
        let named: Option<u16> = values.get("cluster.peer-port");
        let by_grpc: Option<u16> = values.get("cluster.grpc-port");
        if let (Some(grpc_port), Some(grpc)) = (by_grpc, values.named("cluster.grpc-port")) {
            match named {
                Some(peer_port) if peer_port != grpc_port => {
                    self.problems.push(grpc.origin.problem(format_args!(
                        "{grpc_port} is another port than the peer-port {peer_port}; leave it out"
                    )))
                }
                _ => {
                    self.warn(format!(
                        "{} is read as the port of QUIC links, --peer-port",
                        grpc.origin
                    ));
                }
            }
        }
        let above_gossip = || {
            gossip_port.checked_add(PEER_PORT_ABOVE_GOSSIP).unwrap_or_else(|| {
                self.problems.push(Problem::new(format!("there is no port 10000 above the gossip port {gossip_port} for links; name --peer-port")));
                0
            })
        };
        named.or(by_grpc).unwrap_or_else(above_gossip)
    }
}
