// SPDX-License-Identifier: Apache-2.0
//! What the cluster thread is started with, and the error of a start that fails.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_quic::{Identity, InvalidIdentity};

use crate::entry::Timeouts;
use crate::gossip::Tags;

/// Whether a node founds a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// It joins one.
    No,
    /// If no seed knows of one.
    IfNone,
    /// Without asking.
    Force,
}

/// How a node with an empty Raft directory becomes a member where no operator watches, as under Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinPolicy {
    /// With [`Bootstrap::IfNone`], more than half of the seeds must answer that they have no cluster.
    pub needs_majority: bool,
    /// The node takes the place of a dead member of its own name.
    pub replaces_dead: bool,
}

/// What the cluster's thread needs to begin.
#[derive(Clone)]
pub struct CoreSettings {
    /// This node's name, unlike any other member's.
    pub name: CompactString,
    /// Where raft keeps its log, and the node who it is.
    pub directory: PathBuf,
    /// Gossip listens here, TCP and UDP.
    pub gossip: SocketAddr,
    /// Where the others are told that it does.
    pub gossip_advertise: Option<SocketAddr>,
    /// Links are taken here (UDP).
    pub links: SocketAddr,
    /// Where the others are told to dial.
    pub links_advertise: Option<SocketAddr>,
    /// `HOST:GOSSIP-PORT` of others.
    pub seeds: Vec<String>,
    /// What the others are told beside its name.
    pub tags: Tags,
    /// Packets of gossip that wait to be handled.
    pub queue_depth: usize,
    /// Whether it founds.
    pub bootstrap: Bootstrap,
    /// What it proves itself with.
    pub credentials: Credentials,
    /// Of a cluster that it founds.
    pub timeouts: Timeouts,
    /// While it leads, a member that has been dead for so long is removed; `None`: never.
    pub forget_node: Option<Duration>,
    /// While it leads, sessions of a member that has been silent for so long may begin anew elsewhere.
    pub holder_timeout: Duration,
}

impl fmt::Debug for CoreSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // the secrets are left out on purpose
        f.debug_struct("CoreSettings")
            .field("name", &self.name)
            .field("directory", &self.directory)
            .field("gossip", &self.gossip)
            .field("links", &self.links)
            .field("seeds", &self.seeds)
            .field("bootstrap", &self.bootstrap)
            .finish_non_exhaustive()
    }
}

/// What proves to the others that a node is one of them.
#[derive(Clone)]
pub struct Credentials {
    /// Of the cluster; the first one is shown, all are accepted.
    pub secrets: Vec<String>,
    /// What is shown in place of the first secret; gossip's packets are sealed with that all the same.
    pub certificates: Option<Identity>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // the secrets are left out on purpose
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    pub(super) fn identity(&self) -> Result<Identity, InvalidIdentity> {
        match &self.certificates {
            Some(identity) => Ok(identity.clone()),
            None => Identity::of_secrets(&self.secrets),
        }
    }
}

/// The cluster's thread cannot begin.
#[derive(Debug)]
pub struct CoreError(pub(super) String);

impl fmt::Display for CoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CoreError {}
