// SPDX-License-Identifier: Apache-2.0
//! What other threads send to a shard.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use corqtt_port::auth::{Answer, Deletion, Grant};
use corqtt_port::claims::FromCluster;
use corqtt_port::departure::Directions;
use corqtt_port::mailbox::Sender;
use corqtt_port::replica::Difference;
use corqtt_port::routes::{Batch, CumulativeAck, RetainedAsk, RetainedPage};
use corqtt_port::store::Answer as Stored;
use corqtt_topics::ShardId;
use corqtt_transport::TransportError;

use crate::limited::Limited;
use crate::socket::layers::Layered;
use crate::socket::listener::Peer;

/// Everything that arrives at a shard from other threads.
#[derive(Debug)]
pub enum ToShard {
    /// From a shard, or from a peer through the cluster thread; see [`Batch`].
    Batch(Batch),
    /// From a shard or the cluster: a cumulative ack; see [`CumulativeAck`].
    Mark(CumulativeAck),
    /// From the receiver of a batch: the batch without its items, so that its buffers are reused. Nothing is lost if this is
    /// dropped.
    Emptied(ShardId, Batch),
    /// From another shard: a connection that it accepted, and whose client id belongs here. If this message were dropped,
    /// the client would see its connection closed, and retry. The limit on connections bounds these messages.
    Connection(Box<HandOff>),
    /// From a shard; see [`RetainedAsk`].
    RetainedAsk(RetainedAsk),
    /// From a shard; see [`RetainedPage`].
    RetainedPage(RetainedPage),
    /// From auth; see [`Answer`].
    Auth(Answer),
    /// From auth, when users or rules may have changed: the shard renews the rules of all its clients. Sent once per change.
    Recheck,
    /// From auth; see [`Deletion`].
    Deletion(Deletion),
    /// From the store; see [`Stored`].
    Store(Stored),
    /// From the cluster thread; see [`FromCluster`].
    Told(FromCluster),
    /// From the cluster; see [`Difference`].
    Difference(Difference),
    /// From the cluster: the link of this stream is down or stalled, so publishers stop waiting for the peer to confirm its
    /// copies of retained messages.
    Unlinked(ShardId),
    /// From the cluster: whether the peer of this stream *lags*, so that this shard's outbox waits for it no longer. Sent at each
    /// change, and once for each link.
    Lagging(ShardId, bool),
    /// Once at start, with a store or a cluster. The shard answers when the other shards and the cluster's routes know its
    /// interest.
    Restored(Sender<ShardId>),
    /// Follows when all shards have answered `Restored`. The shard opens its listeners unless it is draining, and then
    /// answers.
    Listen(Sender<ShardId>),
    /// From the cluster; see [`Directions`].
    Directions(Directions),
    /// From main, at shutdown: once per step; main waits for the answer, up to the drain timeout.
    Drain(DrainStep, Sender<ShardId>),
    /// From a QUIC listener: a client's address, and what became of it; see [`Relayed`].
    Relayed(Box<(SocketAddr, Relayed)>),
}

/// The two steps of a shutdown. Every shard finishes one step before any shard begins the next, unless the drain times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainStep {
    /// Stop listening, and publish the wills while subscribers are still connected. Wills that are left to the cluster are
    /// skipped, and so are delayed wills that the store keeps.
    Wills,
    /// Deliver the messages on their way, send DISCONNECT, and close. The shard goes on serving its spools.
    Disconnect,
    /// As `Disconnect`, and then end once the store has everything.
    Close,
}

/// A connection on its way to the shard that owns its client id.
#[derive(Debug)]
pub struct HandOff {
    pub(crate) fd: OwnedFd,
    pub(crate) layers: Option<Box<Layered>>,
    /// The client's address counts against `connections-per-ip`.
    pub(crate) address_counted: bool,
    pub(crate) peer: Peer,
    pub(crate) listener: u16,
    /// The CONNECT and the bytes read after it. They count against `memory-max` while they wait in a mailbox.
    pub(crate) bytes: bytes::Bytes,
    /// The CONNECT's sequence number on this node.
    pub(crate) connect_number: u32,
    /// Monotonic ms by which CONNECT is to be answered.
    pub(crate) deadline_ms: u64,
    /// `Some` if the client has logged in already, and that has given it another id.
    pub(crate) grant: Option<Box<Grant>>,
}

/// What became of a QUIC client on the listener's thread, which terminates the transport.
#[derive(Debug)]
pub enum Relayed {
    /// It opened a stream, which is an MQTT connection of its own.
    Stream {
        /// The listener's index in the configuration.
        listener: u16,
        /// Non-blocking; carries the plain bytes of the stream.
        socket: OwnedFd,
        /// The client's verified chain, as `corqtt_transport::tls::pack_chain` joins it, if it showed one.
        chain: Option<Box<[u8]>>,
    },
    /// A limit ended its connection.
    Limited(Limited),
    /// Its handshake failed.
    Failed(TransportError),
}
