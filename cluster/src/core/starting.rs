// SPDX-License-Identifier: Apache-2.0
//! Lets a starting node ask its peers to leave its sessions alone for as long as its start makes progress.
//!
//! The node has no links yet, so each *notice* is the hello of a link that the peer then closes. A notice only delays an
//! adoption and `holder-timeout`. The node still counts as dead, so no lease or will depends on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::local_node::{draw, member_of};
use super::peer_cache::PeerCache;
use super::settings::CoreSettings;
use super::shared::Shared;
use super::surroundings::{Real, Surroundings};
use crate::entry::NodeId;
use crate::raft::{RaftTiming, network};
use crate::threads::lock;

/// A notice begins with this byte, where a hello has its version.
const NOTICE: u8 = 0x81;
/// Notices follow each other after a tenth of `dead-node-timeout`, or after this time.
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// Until a node has served again, its notices count for this many times `dead-node-timeout`, and from this many processes.
const TIMEOUTS_MAX: u32 = 30;
const PROCESSES_MAX: u8 = 2;

/// Ends the notices when it is dropped.
#[doc(hidden)]
#[derive(Debug)]
pub struct StartNotices {
    _stop: oneshot::Sender<()>,
}

impl StartNotices {
    /// Sends notices from a thread of its own. `has_progressed` says whether the start has got on since its last call.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn begin(
        settings: CoreSettings,
        has_progressed: impl FnMut() -> bool + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        corqtt_port::threads::spawn("starting", move || {
            let real = Real(RaftTiming::default());
            runtime.block_on(Self::send(&settings, &real, has_progressed, stopped));
        })?;
        Ok(Self { _stop: stop })
    }

    /// Sends notices on the caller's runtime. Ends early if there is nobody to tell, or at an error that the start meets too.
    pub async fn send(
        settings: &CoreSettings,
        surroundings: &dyn Surroundings,
        mut has_progressed: impl FnMut() -> bool,
        mut stopped: oneshot::Receiver<()>,
    ) -> Option<()> {
        let period = PERIOD_MAX.min(settings.timeouts.dead_node / 10);
        // a start that ends or fails sooner needs no notice
        timeout(period, &mut stopped).await.err()?;
        let peers =
            Some(PeerCache::read(&settings.directory).links()).filter(|of| !of.is_empty())?;
        let (node, _) = member_of(&settings.directory).ok()?;
        let notice = postcard::to_extend(&(node, draw().ok()?.get()), vec![NOTICE]).ok()?;
        let identity = settings.credentials.identity().ok()?.of_node(node.0.get());
        let on_any_port = CoreSettings {
            links: SocketAddr::new(settings.links.ip(), 0),
            ..settings.clone()
        };
        let endpoint = Arc::new(surroundings.endpoint(&on_any_port, &identity).ok()?);
        let mut dials = JoinSet::new();
        loop {
            if has_progressed() {
                for &peer in &peers {
                    let (endpoint, notice) = (endpoint.clone(), notice.clone());
                    dials.spawn(async move { drop(endpoint.dial(peer, &notice).await) });
                }
            }
            if timeout(period, &mut stopped).await.is_ok() {
                // a peer would take a handshake that breaks off for a stranger's
                return timeout(period, dials.join_all()).await.ok().map(drop);
            }
            while dials.try_join_next().is_some() {}
        }
    }
}

/// The members that have sent notices since they last served.
#[derive(Debug, Default)]
pub(super) struct Starts(BTreeMap<NodeId, Start>);

#[derive(Debug)]
struct Start {
    first_at: Instant,
    /// The last notice that counted.
    counted_at: Instant,
    heard_at: Instant,
    /// The random number of the last process, and how many there were.
    process: u64,
    processes: u8,
}

impl Shared {
    /// Returns false unless `hello` is a notice.
    pub(super) fn handle_notice(&self, hello: &[u8]) -> bool {
        let notice = hello.strip_prefix(&[NOTICE]).map(network::read);
        let Some(Ok((node, process))) = notice else {
            return false;
        };
        let Some(row) = self.raft.look(|tables| tables.node(node)) else {
            return true;
        };
        let (now, wait_max) = (Instant::now(), TIMEOUTS_MAX * self.timeouts().dead_node);
        let mut starts = lock(&self.starts);
        let start = starts.0.entry(node).or_insert_with(|| {
            log::info!(node = row.name.as_str(); "a node is starting: its sessions wait for it");
            Start {
                first_at: now,
                counted_at: now,
                heard_at: now,
                process,
                processes: 1,
            }
        });
        if std::mem::replace(&mut start.process, process) != process {
            start.processes = start.processes.saturating_add(1);
        }
        if start.processes <= PROCESSES_MAX && now < start.first_at + wait_max {
            start.counted_at = now;
        } else if start.counted_at == start.heard_at {
            log::warn!(node = row.name.as_str(); "a node starts too slowly or too often, and its sessions wait no longer; look at its log");
        }
        start.heard_at = now;
        true
    }

    /// Whether a notice of the node has counted within the last `time`.
    pub(super) fn is_starting(&self, node: NodeId, time: Duration) -> bool {
        let starts = lock(&self.starts);
        (starts.0.get(&node)).is_some_and(|start| start.counted_at.elapsed() < time)
    }

    /// Forgets the starts of nodes that serve again, or were removed. A killed node's row stays live for a while.
    pub(super) fn forget_starts(&self) {
        lock(&self.starts).0.retain(|node, start| {
            self.raft
                .look(|tables| tables.node(*node))
                .is_some_and(|row| {
                    !row.is_live
                        || self.peers.link(*node).is_none()
                        || start.heard_at.elapsed() < corqtt_quic::SILENCE_MAX
                })
        });
    }
}
