// SPDX-License-Identifier: Apache-2.0
//! Lets a process without links tell its node's peers something. A *notice* is the hello of a link that the peer then closes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::locks::lock;
use corqtt_quic::Endpoint;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::local_node::{LocalNode, draw, member_of};
use super::peer_cache::PeerCache;
use super::recovery;
use super::settings::CoreSettings;
use super::shared::Shared;
use super::surroundings::{Real, Surroundings};
use crate::entry::{Incarnation, NodeId};
use crate::raft::network;

/// A notice begins with one of these bytes, where a hello has its version. The node's id and a number follow.
const STARTING: u8 = 0x81;
const CRASHED: u8 = 0x82;
/// A peer that is down delays the restart after a crash by this long.
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);
/// A node whose store was adopted serves nobody until it has all of it back. Beyond this size, a restart is much quicker.
const ADOPTED_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Notice {
    /// The process with this random number is making progress with its start.
    Starting(u64),
    /// No process runs on the node's Raft directory, which has got as far as this incarnation.
    Crashed(Incarnation),
}

/// Sends notices to the peers that the Raft directory remembers.
#[derive(Clone)]
pub(super) struct Notifier {
    node: NodeId,
    endpoint: Arc<Endpoint>,
    peers: Vec<SocketAddr>,
}

impl Notifier {
    /// `None` if there is nobody to tell.
    pub(super) fn new(
        settings: &CoreSettings,
        surroundings: &dyn Surroundings,
    ) -> io::Result<Option<Self>> {
        let peers = PeerCache::read(&settings.directory).links();
        if peers.is_empty() {
            return Ok(None);
        }
        let (node, _) = member_of(&settings.directory)?;
        let identity = settings.credentials.identity().map_err(io::Error::other)?;
        let on_any_port = CoreSettings {
            links: SocketAddr::new(settings.links.ip(), 0),
            ..settings.clone()
        };
        let endpoint = surroundings.endpoint(&on_any_port, &identity.of_node(node.0.get()));
        Ok(Some(Self {
            node,
            endpoint: Arc::new(endpoint.map_err(io::Error::other)?),
            peers,
        }))
    }

    /// Returns when each peer has answered or has been given up.
    pub(super) async fn send(self, notice: Notice) {
        let (kind, number) = match notice {
            Notice::Starting(process) => (STARTING, process),
            Notice::Crashed(boot) => (CRASHED, boot.0),
        };
        let hello = postcard::serialize_with_flavor(&(self.node, number), vec![kind])
            .expect("a notice is a plain value");
        join_all(
            self.peers
                .iter()
                .map(|peer| self.endpoint.dial(*peer, &hello)),
        )
        .await;
    }
}

/// Tells the peers that the node's process has ended, so that its leader need not wait for the end of its lease. A node with a large
/// store asks them instead to wait for its restart.
///
/// # Errors
/// The node is running, or its Raft directory or credentials cannot be used.
pub fn announce_crash(settings: &CoreSettings, store_bytes: u64) -> io::Result<()> {
    // held to the end, so that no process begins to use the incarnation that is announced
    let _proof = recovery::lock(&settings.directory)?;
    let notice = match store_bytes > ADOPTED_BYTES_MAX {
        true => Notice::Starting(draw()?.get()),
        false => Notice::Crashed(LocalNode::last_incarnation(&settings.directory)?),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        if let Some(notifier) = Notifier::new(settings, &Real(settings.timing))? {
            // a peer that misses the notice only waits longer
            let _ = timeout(ANNOUNCE_MAX, notifier.send(notice)).await;
        }
        Ok(())
    })
}

impl Shared {
    /// Returns false unless `hello` is a notice.
    pub(super) fn handle_notice(&self, hello: &[u8]) -> bool {
        let Some((&kind @ (STARTING | CRASHED), rest)) = hello.split_first() else {
            return false;
        };
        let Ok((node, number)) = network::read(rest) else {
            return false;
        };
        match self.raft.look(|tables| tables.node(node)) {
            Some(row) if kind == STARTING => {
                let dead_node = self.timeouts().dead_node;
                lock(&self.starts).handle_notice(node, &row.name, number, dead_node);
            }
            Some(row) if !row.is_dead => {
                log::warn!(node = row.name.as_str(); "a node's supervisor reports that it has crashed");
                lock(&self.detector).handle_crash(node, Incarnation(number), Instant::now());
            }
            _ => {}
        }
        true
    }
}
