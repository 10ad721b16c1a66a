// SPDX-License-Identifier: Apache-2.0
//! What the cluster thread of a simulated process has in place of a socket, Raft and gossip.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use corqtt_cluster::{
    CoreError, CoreSettings, GossipSettings, Gossiping, Identity, NodeId, OnApplied, Peers,
    RaftNode, Surroundings,
};
use corqtt_port::doubles::Dice;
use corqtt_quic::Endpoint;
use corqtt_quic::doubles::Socket;
use corqtt_settings::Settings;

use super::consensus::{Log, Replica};
use super::network::{SendQueue, address};
use super::presence::Gossip;
use super::{BoxFuture, lock};

pub(super) const GOSSIP_PORT: u16 = 7946;
pub(super) const LINKS_PORT: u16 = 8946;
/// The tenants of the scenario's clients and of their neighbours. Each is also the name of its listener's socket.
pub(super) const TENANTS: [&str; 2] = ["clients", "neighbours"];

/// What all nodes of a world share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) send_queue: SendQueue,
    pub(super) gossip: Gossip,
    pub(super) log: Log,
    pub(super) identity: Identity,
    pub(super) settings: Settings,
    /// `None`: no run reaches the limits of stored queues.
    pub(super) limits_stored_queues: bool,
    /// The number of peers that each node has.
    pub(super) peers: usize,
    pub(super) has_tenants: bool,
    /// The nodes' wall clocks differ by less than a tenth of a lease, as the manual requires.
    pub(super) clocks_agree: bool,
}

/// A process's simulated socket, Raft and gossip.
pub(super) struct SimulatedSurroundings {
    number: usize,
    shared: Shared,
    socket: Arc<Socket>,
    seed: [u8; 32],
    replica: Mutex<Option<Arc<Replica>>>,
    peers: Mutex<Option<Arc<Peers>>>,
}

impl SimulatedSurroundings {
    pub(super) fn new(number: usize, shared: &Shared, dice: &mut Dice) -> Arc<Self> {
        let from = address(number, LINKS_PORT);
        let send_queue = shared.send_queue.clone();
        let post = Box::new(move |to, bytes: &[u8]| send_queue.put(from, to, bytes));
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&dice.roll().to_le_bytes());
        Arc::new(Self {
            number,
            shared: shared.clone(),
            socket: Socket::new(from, post),
            seed,
            replica: Mutex::default(),
            peers: Mutex::default(),
        })
    }

    pub(super) fn bring(&self, from: SocketAddr, bytes: Vec<u8>) {
        self.socket.bring(from, bytes);
    }

    /// Closes the link that this node dialled to `other`. The node will dial again.
    pub(super) fn unlink(&self, other: NodeId) {
        let peers = lock(&self.peers).clone();
        if let Some(link) = peers.and_then(|peers| peers.link(other)) {
            link.close("simulated");
        }
    }

    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        lock(&self.replica).clone()
    }
}

impl Surroundings for SimulatedSurroundings {
    fn endpoint(&self, _: &CoreSettings, identity: &Identity) -> Result<Endpoint, CoreError> {
        let endpoint = Endpoint::simulated(self.socket.clone(), self.seed, identity);
        Ok(endpoint.expect("a socket that cannot fail"))
    }

    fn raft<'a>(
        &'a self,
        me: NodeId,
        _: &'a Path,
        peers: Arc<Peers>,
        on_applied: OnApplied,
    ) -> BoxFuture<'a, Result<RaftNode, CoreError>> {
        let replica = self.shared.log.open(me, on_applied);
        *lock(&self.replica) = Some(replica.clone());
        *lock(&self.peers) = Some(peers.clone());
        Box::pin(async move { Ok(RaftNode::over(me, peers, replica)) })
    }

    fn gossip(&self, settings: GossipSettings) -> BoxFuture<'_, Result<Gossiping, CoreError>> {
        let joined = self.shared.gossip.join(self.number, settings);
        Box::pin(async { Ok(joined) })
    }
}
