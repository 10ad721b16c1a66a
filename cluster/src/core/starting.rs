// SPDX-License-Identifier: Apache-2.0
//! Lets a starting node ask its peers to leave its sessions alone for as long as its start makes progress.
//!
//! A [notice](super::notice) of a start only delays an adoption and `holder-timeout`. The node still counts as dead, so no lease
//! or will depends on it.

use std::time::Duration;

use corqtt_port::locks::lock;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::local_node::draw;
use super::notice::{Notice, Notifier};
use super::settings::CoreSettings;
use super::shared::Shared;
use super::starts::StartNotices;
use super::surroundings::{Real, Surroundings};
use crate::entry::NodeId;
use crate::raft::RaftTiming;

/// Notices follow each other after a tenth of `dead-node-timeout`, or after this time.
const PERIOD_MAX: Duration = Duration::from_secs(1);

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
        let notifier = Notifier::new(settings, surroundings).ok()??;
        let notice = Notice::Starting(draw().ok()?.get());
        let mut dials = JoinSet::new();
        loop {
            if has_progressed() {
                dials.spawn(notifier.clone().send(notice));
            }
            if timeout(period, &mut stopped).await.is_ok() {
                // a peer would take a handshake that breaks off for a stranger's
                return timeout(period, dials.join_all()).await.ok().map(drop);
            }
            while dials.try_join_next().is_some() {}
        }
    }
}

impl Shared {
    /// Whether a notice of the node has counted within the last `time`.
    pub(super) fn is_starting(&self, node: NodeId, time: Duration) -> bool {
        lock(&self.starts).is_starting(node, time)
    }

    /// Forgets the starts of nodes that serve again, or were removed. A killed node's row stays live for a while.
    pub(super) fn forget_starts(&self) {
        let is_leader = self.raft.leader() == Some(self.me);
        lock(&self.starts).retain(|node, silence| {
            let row = self.raft.look(|tables| tables.node(node));
            // a node has its links before it asks for a lease, and would meanwhile get an early death
            let may_be_starting = self.peers.link(node).is_none()
                || silence < corqtt_quic::SILENCE_MAX
                || is_leader && lock(&self.detector).is_overdue(node, Instant::now());
            row.is_some_and(|row| !row.is_live || may_be_starting)
        });
    }
}
