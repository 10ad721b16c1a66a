// SPDX-License-Identifier: Apache-2.0
//! The running broker: the threads that it owns, and reloading of their files.

use std::sync::Arc;

use corqtt_port::lane::Sender;
use corqtt_shards::{Driven, ToShard};

use super::listeners::Shown;
use crate::auth::Authority;
use crate::bridge::Bridge;
use crate::cluster::Cluster;
use crate::edge::Edge;
use crate::quic_listener::QuicListeners;
use crate::reload::Outcome;
use crate::settings::Leave;
use crate::store::Keeper;
use crate::tls;

/// The running broker.
#[derive(Debug)]
pub struct Broker {
    pub(super) shards: Vec<Driven>,
    pub(super) inboxes: Vec<Sender<ToShard>>,
    pub(super) certificates: Vec<Shown>,
    pub(super) edge: Edge,
    /// Dropped after the shards have ended, so that their last packets reach the clients.
    pub(super) _quic: Option<QuicListeners>,
    /// `None`: everybody may do everything.
    pub(super) authority: Option<Authority>,
    /// `None`: sessions end with the process.
    pub(super) keeper: Option<Keeper>,
    /// `None`: a node by itself.
    pub(super) cluster: Option<Cluster>,
    /// `None`: nothing is sent to Kafka.
    pub(super) bridge: Option<Bridge>,
    /// How it takes leave of its cluster.
    pub(super) leave: Leave,
}

impl Broker {
    /// Clients can connect: in a cluster not before this node is in it.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.edge.is_serving()
    }

    /// Why this node cannot stay in its cluster, if that is what stops the broker.
    pub(crate) fn exclusion(&self) -> Option<&str> {
        self.cluster.as_ref()?.exclusion()
    }

    /// Reads every file again that may change under a running broker. What cannot be used changes nothing, and nobody is
    /// disconnected.
    #[must_use]
    pub fn reload(&self) -> Vec<Outcome> {
        let certificates = self.certificates.iter().map(|shown| {
            let (what, of) = ("certificates", shown.id.as_str());
            match tls::terms(&shown.files, Some(&shown.certificates.current())) {
                Ok(terms) => {
                    shown.certificates.exchange(Arc::new(terms));
                    Outcome::taken_over(what, of)
                }
                Err(error) => Outcome::kept(what, of, format!("{error:#}")),
            }
        });
        let of_cluster = self.cluster.as_ref().and_then(Cluster::reload);
        let of_auth = self.authority.iter().flat_map(Authority::reload);
        certificates
            .chain(of_cluster)
            .chain(of_auth)
            .chain(self.edge.reload())
            .collect()
    }
}
