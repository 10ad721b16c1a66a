// SPDX-License-Identifier: Apache-2.0
//! The handle through which the broker proposes entries and reads the cluster's state, from any thread.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corqtt_port::handover::SessionKind;
use corqtt_port::locks::lock;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::admin::{AdminRequest, Body};
use super::announce::{Pushed, held_bytes};
use super::metrics::{CoreMetrics, StatisticsAsked};
use super::requests::{self, HandOverService};
use super::shared::Shared;
use super::status::CoreStatus;
use crate::entry::{ClientEntry, Delta, Entry, NodeId, Timeouts};
use crate::level::ProtocolLevel;
use crate::machine::{ClientRow, Machine};
use crate::raft::{Agreed, AskError, BatchError, Peers, RaftFailure};

/// While more than this many bytes of deltas wait to be announced, the node refuses new clients.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// Proposes entries and reads the cluster's state, from any thread.
#[derive(Clone, derive_more::Debug)]
#[debug("Proposer {{ .. }}")]
pub struct Proposer {
    pub(super) pushed: mpsc::UnboundedSender<Pushed>,
    pub(super) shared: Arc<Shared>,
    pub(super) runtime: Handle,
}

impl Proposer {
    /// Queues changes of this node's rows, to be announced in this order. Returns the last delta's *ticket*, a sequence
    /// number that [`crate::CoreEvent::Settled`] refers to.
    pub fn push(&self, deltas: Vec<Delta>) -> u64 {
        // the lock is held while sending, so that the queue is in ticket order
        let mut tickets = lock(&self.shared.tickets);
        *tickets += deltas.len() as u64;
        let queued_bytes = &self.shared.queued_bytes;
        queued_bytes.fetch_add(held_bytes(&deltas), Ordering::Relaxed);
        // the receiver is gone once the node shuts down
        let _ = self.pushed.send((*tickets, deltas));
        *tickets
    }

    /// Whether so many deltas wait to be announced that new clients must be refused. That happens, for example, when nothing
    /// has been committed for a long time.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.shared.queued_bytes.load(Ordering::Relaxed) > QUEUED_BYTES_MAX
    }

    /// Reports that all shards have applied the entries up to `index`.
    pub fn applied(&self, index: u64) {
        self.shared.shards_applied.send_if_modified(|applied| {
            let is_later = index > *applied;
            *applied = index.max(*applied);
            is_later
        });
    }

    /// Proposes an entry, on the caller's runtime.
    ///
    /// # Errors
    /// The leader cannot decode the entry, this node's Raft has stopped, or `limit` has passed. In the last two cases the
    /// entry may still be committed.
    pub async fn propose(&self, entry: &Entry, limit: Duration) -> Result<Agreed, RaftFailure> {
        self.shared.raft.propose(entry, limit).await
    }

    /// Proposes an entry in one of this node's next batches. It may wait `queued_max` for its turn, and `in_flight_max` from
    /// then on for its answer.
    ///
    /// # Errors
    /// When either time is over, or the proposal fails for good. The error says whether the entry may still be applied.
    pub async fn propose_batched(
        &self,
        entry: ClientEntry,
        queued_max: Duration,
        in_flight_max: Duration,
    ) -> Result<Agreed, BatchError> {
        let batcher = &self.shared.batcher;
        batcher.propose(entry, queued_max, in_flight_max).await
    }

    /// The protocol level that every member speaks, as far as this node has applied the log.
    #[must_use]
    pub fn protocol_level(&self) -> ProtocolLevel {
        self.shared.raft.look(Machine::protocol_level)
    }

    /// This node's Raft id.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.shared.me
    }

    /// The row of a client id, if it has one, and the log index as of which that holds.
    #[must_use]
    pub fn client(&self, client_id: &str) -> (Option<ClientRow>, u64) {
        let look = |tables: &Machine| (tables.client(client_id).cloned(), tables.applied());
        self.shared.raft.look(look)
    }

    /// Calls `look` with this node's tables.
    pub(crate) fn with_tables<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        self.shared.raft.look(look)
    }

    /// Waits until `holds` is true for the tables, or Raft has stopped.
    pub(crate) async fn await_tables(&self, holds: impl Fn(&Machine) -> bool) {
        self.shared
            .await_tables(|tables| holds(tables).then_some(()))
            .await;
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// All members but this node.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.shared.others()
    }

    /// Registers the service that answers the peers' hand-over requests.
    pub(crate) fn answer_with(&self, hand_overs: Weak<dyn HandOverService>) {
        let _ = self.shared.hand_overs.set(hand_overs);
    }

    /// The names of the dead nodes of which this node leaves sessions unadopted for lack of room.
    #[must_use]
    pub fn unadopted_for_room(&self) -> Vec<String> {
        let hand_overs = self.shared.hand_overs.get().and_then(Weak::upgrade);
        hand_overs.map_or_else(Vec::new, |hand_overs| hand_overs.unadopted_for_room())
    }

    /// Whether a hand-over of the client's session is running.
    #[must_use]
    pub fn is_handing_over(&self, client_id: &str) -> bool {
        self.with_tables(|tables| tables.move_of(client_id).is_some())
    }

    /// Waits until a bridge's new incoming messages cannot overtake its earlier ones, for `holder-timeout` at most.
    pub async fn await_bridge_order(&self) {
        if let Some(hand_overs) = self.shared.hand_overs.get().and_then(Weak::upgrade) {
            // the task is cancelled when the node stops
            let _ = self.runtime.spawn(hand_overs.hold_bridge()).await;
        }
    }

    /// Whether the tables say that a client id is banned.
    #[must_use]
    pub fn is_banned(&self, client_id: &str) -> bool {
        self.shared.raft.look(|tables| tables.is_banned(client_id))
    }

    /// The entries in the list of bans that begin with `prefix`.
    #[must_use]
    pub fn bans_beginning(&self, prefix: &str) -> Vec<compact_str::CompactString> {
        self.with_tables(|tables| tables.bans_beginning(prefix))
    }

    /// Waits until this node has applied the entry at `index`. Returns false if Raft stops first.
    pub async fn applied_here(&self, index: u64) -> bool {
        self.shared.await_applied(index).await
    }

    /// Counts the persistent sessions that `node` holds, which would be lost with its store.
    #[must_use]
    pub fn sessions_held_by(&self, node: NodeId) -> usize {
        self.shared.sessions_held_by(node)
    }

    /// How many of [`Self::sessions_held_by`] are not the broker's own.
    #[must_use]
    pub fn clients_held_by(&self, node: NodeId) -> usize {
        self.shared.clients_held_by(node)
    }

    /// Whether `node` holds a session of this kind.
    #[must_use]
    pub fn holds_kind(&self, node: NodeId, kind: SessionKind) -> bool {
        let raft = &self.shared.raft;
        raft.look(|tables| tables.held_of_kind(node, kind).next().is_some())
    }

    /// Counts the clients that are connected to any node.
    #[must_use]
    pub fn clients_connected(&self) -> usize {
        self.shared.raft.look(Machine::clients_connected)
    }

    /// Spawns a task on the cluster thread. The task must not block, and ends with that thread.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.runtime.spawn(task).abort_handle()
    }

    /// The cluster, as this node sees it now.
    #[must_use]
    pub fn status(&self) -> CoreStatus {
        self.shared.status()
    }

    /// The timeouts in force, if the founder's differ from this node's settings.
    #[must_use]
    pub fn overriding_timeouts(&self) -> Option<Timeouts> {
        Some(self.shared.timeouts()).filter(|timeouts| *timeouts != self.shared.settings.timeouts)
    }

    /// Why this node knows no leader, with advice for the operator; `None` if it knows one.
    #[must_use]
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        self.shared.not_ready_reason()
    }

    /// The names or addresses of the members and seeds that have another cluster secret.
    #[must_use]
    pub fn nodes_with_other_secret(&self) -> Vec<String> {
        Vec::from_iter(self.shared.with_other_secret())
    }

    /// The cluster's metrics, as this node sees them now.
    #[must_use]
    pub fn metrics(&self) -> CoreMetrics {
        self.shared.metrics()
    }

    /// The peers' requests for this node's statistics. Only the first caller gets any.
    #[must_use]
    pub fn statistics_asked(&self) -> mpsc::Receiver<StatisticsAsked> {
        self.shared.statistics.asked()
    }

    /// The admin API's requests from peers. Only the first caller gets any.
    #[must_use]
    pub fn admin_requests(&self) -> mpsc::Receiver<AdminRequest> {
        self.shared.admin.requests.open()
    }

    /// Sends a request to a peer's admin API.
    ///
    /// # Errors
    /// When there is no link to the peer, or no usable response arrives within `limit`.
    pub async fn ask_admin(
        &self,
        peer: NodeId,
        request: &[u8],
        limit: Duration,
    ) -> Result<Vec<u8>, AskError> {
        self.peers()
            .ask(peer, requests::ADMIN, &Body(request.to_vec()), limit)
            .await
            .map(|Body(bytes)| bytes)
    }

    /// Joins the node at a gossip address, `HOST:PORT`. The result is the cause of a failure, or `None`.
    pub async fn join_gossip(&self, address: String) -> Option<String> {
        match self.shared.admin.joins.call(address).await {
            Some(mut failures) => failures.pop().map(|(_, cause)| cause),
            None => Some("gossip is busy".to_owned()),
        }
    }

    /// The names and gossip addresses of this node and of all that gossip shows alive, members or not.
    #[must_use]
    pub fn nodes_seen(&self) -> Vec<(String, SocketAddr)> {
        let (own, seen) = (&self.shared.settings, lock(&self.shared.seen));
        let alive = seen.values().filter(|peer| peer.is_alive);
        let all = alive.map(|peer| (peer.name.to_string(), peer.gossip));
        let own_gossip = own.gossip_advertise.unwrap_or(own.gossip);
        all.chain([(own.name.to_string(), own_gossip)]).collect()
    }

    /// Records that an operator wants this node to leave its cluster for good when it stops.
    pub fn order_leave(&self) {
        self.shared.admin.is_to_leave.store(true, Ordering::SeqCst);
    }

    /// Whether [`Self::order_leave`] was called.
    #[must_use]
    pub fn is_to_leave(&self) -> bool {
        self.shared.admin.is_to_leave.load(Ordering::SeqCst)
    }

    /// Fetches a peer's encoded statistics.
    ///
    /// # Errors
    /// There is no link to the peer, or no usable answer arrives within `limit`.
    pub async fn statistics_of(&self, peer: NodeId, limit: Duration) -> Result<Vec<u8>, AskError> {
        self.peers()
            .ask(peer, requests::STATISTICS, &(), limit)
            .await
    }
}
