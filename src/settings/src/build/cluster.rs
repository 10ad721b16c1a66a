// SPDX-License-Identifier: Apache-2.0
//! Settings of cluster mode: addresses, seeds, timeouts and link certificates.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

#[cfg(feature = "full")]
use corqtt_cluster::{TAGS_BYTES_MAX, tags_bytes};

use super::{Builder, seconds, to};
use crate::choices::{MinorityPublish, OutboxFull, RaftBootstrap};
use crate::error::Problem;
use crate::layers::Named;
use crate::value::Value;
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
    /// `None` outside cluster mode. Seeds in `members`, a `raft-bootstrap` other than false, or a `cluster` block in
    /// the file switch that mode on.
    pub(super) fn cluster(&mut self) -> Option<ClusterSettings> {
        let values = self.values;
        let mut members = values.addresses("cluster.members");
        let raft_bootstrap = values.chosen("cluster.raft-bootstrap", RaftBootstrap::nth);
        let is_on =
            !members.is_empty() || raft_bootstrap != RaftBootstrap::No || values.has_cluster_block;
        if !is_on {
            let idle = values
                .all_named()
                .filter(|(row, _)| row.is_for_clusters() && row.unused.is_none())
                .filter(|(_, named)| named.value != Value::Choice(RaftBootstrap::No as usize));
            for (_, Named { origin, .. }) in idle {
                self.warn(format!("{origin} does nothing outside cluster mode"));
            }
            return None;
        }
        let port = |name: &str| values.number(name).map(to::<u16>);
        let bind_ip = self
            .own_ip("cluster.bind-addr", &mut members)
            .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let advertise_ip = self.own_ip("cluster.advertise-addr", &mut members);
        let gossip_port = port("cluster.bind-port").unwrap_or_default();
        for seed in members.iter_mut().filter(|seed| seed.port == 0) {
            seed.port = gossip_port;
        }
        let peer_port = self.peer_port(gossip_port);
        let lease = seconds(values, "cluster.lease");
        let dead_node_timeout = seconds(values, "cluster.dead-node-timeout");
        let secret_file = values.path("cluster.secret-file");
        let mut refuse = |name: &str, text: &str| {
            let unnamed = || Problem::new(format!("{name}: {text}"));
            let problem = values.problem(name, text).unwrap_or_else(unnamed);
            self.problems.push(problem);
        };
        if dead_node_timeout < 3 * lease {
            let text = format!("{dead_node_timeout:?} is below three leases of {lease:?}");
            refuse("cluster.dead-node-timeout", &text);
        }
        let node_forget_timeout = values.duration("cluster.node-forget-timeout");
        if node_forget_timeout.is_some_and(|timeout| timeout < dead_node_timeout) {
            let text = format!(
                "it is below cluster.dead-node-timeout, {dead_node_timeout:?}: a node that restarts would be removed; never removes none"
            );
            refuse("cluster.node-forget-timeout", &text);
        }
        if !bind_ip.is_loopback() && secret_file.is_none() {
            let text = "nodes link on loopback only without a shared secret; name one with --cluster-secret-file";
            refuse("cluster.bind-addr", text);
        }
        let bootstrap_majority = values.bool("cluster.bootstrap-majority");
        if bootstrap_majority && raft_bootstrap == RaftBootstrap::Yes && members.is_empty() {
            let text = "there are no seeds to ask; list every node with --members, this one too";
            refuse("cluster.bootstrap-majority", text);
        }
        let advertise_ip = advertise_ip.unwrap_or(bind_ip);
        if advertise_ip.is_unspecified() {
            let text = format!(
                "{advertise_ip} is no address that other nodes can dial; name one of this machine with --advertise-ip"
            );
            refuse("cluster.advertise-addr", &text);
        }
        let of_tls = ["ca-cert", "node-cert", "node-key"];
        let of_tls = of_tls.map(|name| values.path(&format!("cluster.tls.{name}")));
        let tls = match of_tls {
            [Some(ca_cert), Some(node_cert), Some(node_key)] => Some(LinkTlsSettings {
                ca_cert,
                node_cert,
                node_key,
                name: values.text("cluster.tls.name").unwrap_or_default(),
            }),
            [None, None, None] => None,
            _ => {
                let text = "links need all of ca-cert, node-cert and node-key, or none of them";
                refuse("cluster.tls.ca-cert", text);
                None
            }
        };
        let tags = values.map("cluster.tags");
        #[cfg(feature = "full")]
        let tags_bytes = tags_bytes(&tags);
        #[cfg(feature = "full")]
        if tags_bytes > TAGS_BYTES_MAX {
            let text = format!(
                "{tags_bytes} bytes are more than the {TAGS_BYTES_MAX} that gossip has room for"
            );
            refuse("cluster.tags", &text);
        }
        Some(ClusterSettings {
            bind_ip,
            advertise_ip,
            gossip_port,
            advertise_port: port("cluster.advertise-port").unwrap_or(gossip_port),
            peer_port,
            members,
            raft_bootstrap,
            bootstrap_majority,
            replace_dead: values.bool("cluster.replace-dead"),
            secret_file,
            tls,
            server_reference: values.address("cluster.server-reference"),
            dead_node_timeout,
            node_forget_timeout,
            lease,
            raft_timeout: seconds(values, "cluster.raft-timeout"),
            fence_timeout: seconds(values, "cluster.fence-timeout"),
            link_stall: seconds(values, "cluster.link-stall"),
            holder_timeout: seconds(values, "cluster.holder-timeout"),
            outbox_bytes: values.number("cluster.outbox-bytes").unwrap_or_default(),
            outbox_full: values.chosen("cluster.outbox-full", OutboxFull::nth),
            minority_publish: values.chosen("cluster.minority-publish", MinorityPublish::nth),
            minority_start: values.bool("cluster.minority-start"),
            will_row_bytes_max: values.number("cluster.will-row-max").unwrap_or_default(),
            queue_depth: values.number("cluster.queue-depth").unwrap_or_default(),
            tags,
        })
    }

    /// The address that `key` names. Debian resolves a machine's own name to 127.0.1.1, which no other machine can dial. Such a
    /// name then stands for the address from which a seed on another machine is reached, also among the `seeds`.
    fn own_ip(&mut self, key: &str, seeds: &mut [Address]) -> Option<IpAddr> {
        let (ip, named) = (self.values.ip(key)?, self.values.named(key));
        let written = named.and_then(|named| Address::read(&format!("{}:0", named.shown.trim())));
        let is_name = |of: &Address| matches!(of.host, Host::Name(_)) && !of.is_loopback();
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
        self.note(log::Level::Info, text);
        for seed in seeds.iter_mut().filter(|seed| seed.host == written.host) {
            seed.host = Host::Ip(found);
        }
        Some(found)
    }

    /// The port for links: `peer-port`, else comqtt's `grpc-port`, else 10000 above the gossip port.
    fn peer_port(&mut self, gossip_port: u16) -> u16 {
        let values = self.values;
        let named = values.number("cluster.peer-port").map(to::<u16>);
        let by_grpc = values.number("cluster.grpc-port").map(to::<u16>);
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
