// SPDX-License-Identifier: Apache-2.0
//! The settings of the cluster thread, and its error type.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_quic::{Identity, InvalidIdentity};

use super::roster::Roster;
use crate::entry::Timeouts;
use crate::gossip::Tags;
use crate::raft::RaftTiming;
use crate::replication::Replication;

/// Whether a node that belongs to no cluster founds one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// Never founds a cluster; only joins one.
    No,
    /// Founds a cluster if no node shows one, and no node with a lower id would found one.
    IfNone,
    /// Founds a cluster without asking the seeds.
    Force,
}

/// How a node with an empty Raft directory becomes a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinPolicy {
    /// With [`Bootstrap::IfNone`], more than half of this node and its seeds must have no cluster.
    pub needs_majority: bool,
    /// The node takes the place of a dead member of its own name.
    pub replaces_dead: bool,
}

/// The settings of the cluster thread.
#[derive(Clone, derive_more::Debug)]
// the secrets are left out on purpose
#[debug(
    "CoreSettings {{ name: {name:?}, directory: {directory:?}, gossip: {gossip:?}, links: {links:?}, seeds: {seeds:?}, bootstrap: {bootstrap:?}, .. }}"
)]
pub struct CoreSettings {
    /// This node's name, which must be unique among the members.
    pub name: CompactString,
    /// The Raft directory, which holds the log, the snapshot and this node's identity.
    pub directory: PathBuf,
    /// The address on which gossip listens, for TCP and UDP.
    pub gossip: SocketAddr,
    /// The gossip address that other nodes are told; `None` uses `gossip`.
    pub gossip_advertise: Option<SocketAddr>,
    /// The UDP address on which links are accepted.
    pub links: SocketAddr,
    /// The address that other nodes are told to dial; `None` uses `links`, with gossip's IP address in place of a wildcard.
    pub links_advertise: Option<SocketAddr>,
    /// The gossip addresses of other nodes, as `HOST:PORT`.
    pub seeds: Vec<String>,
    /// The operator's labels for this node, which gossip spreads.
    pub tags: Tags,
    /// How many gossip packets may wait to be handled.
    pub queue_depth: usize,
    pub bootstrap: Bootstrap,
    pub credentials: Credentials,
    /// The timeouts for a cluster that this node founds. An existing cluster keeps its own.
    pub timeouts: Timeouts,
    /// As leader, this node removes a member that has been dead for this long; `None`: never.
    pub forget_node: Option<Duration>,
    /// As leader, this node lets clients begin new sessions elsewhere when their holder has been silent for this long, or
    /// for 1.1 leases if that is longer.
    pub holder_timeout: Duration,
    pub timing: RaftTiming,
    pub join_policy: JoinPolicy,
    pub roster: Option<Roster>,
    /// For a node with an embedded store.
    pub replication: Option<Arc<Replication>>,
}

/// What a node uses to prove to other nodes that it belongs to the cluster.
#[derive(Clone, derive_more::Debug)]
// the secrets are left out on purpose
#[debug("Credentials {{ .. }}")]
pub struct Credentials {
    /// The cluster's secrets. This node uses the first, and accepts all.
    pub secrets: Vec<String>,
    /// Certificates that replace the secrets in TLS handshakes. Gossip's packets are still encrypted with the first secret.
    pub certificates: Option<Identity>,
}

impl Credentials {
    pub(super) fn identity(&self) -> Result<Identity, InvalidIdentity> {
        match &self.certificates {
            Some(identity) => Ok(identity.clone()),
            None => Identity::of_secrets(&self.secrets),
        }
    }
}

/// Why the cluster thread cannot start, or cannot use new credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CoreError(pub(super) String);

pub(super) fn failed(error: impl fmt::Display) -> CoreError {
    CoreError(error.to_string())
}
