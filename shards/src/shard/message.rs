// SPDX-License-Identifier: Apache-2.0
//! What other threads send to a shard.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use corqtt_port::admin::Query;
use corqtt_port::auth::Answer;
use corqtt_port::bridge::FromBridge;
use corqtt_port::claims::FromCluster;
use corqtt_port::copies::Difference;
use corqtt_port::departure::Directions;
use corqtt_port::lane::Sender;
use corqtt_port::routes::{Batch, Mark, RetainedAsk, RetainedPage};
use corqtt_port::store::Answer as Stored;
use corqtt_topics::ShardId;
use corqtt_transport::TransportError;

use crate::limits::limited::Limited;
use crate::net::layers::Layered;
use crate::net::listener::Peer;

/// Everything that arrives at a shard from other threads.
#[derive(Debug)]
pub enum ToShard {
    /// From a shard; see [`Batch`].
    Batch(Batch),
    /// From a shard; see [`Mark`].
    Mark(Mark),
    /// From the shard that was sent it: a batch without its items, whose buffers serve the next one. Nothing would be lost
    /// if it were dropped.
    Emptied(ShardId, Batch),
    /// From the shard that accepted it: a connection whose client id belongs here. If it were dropped the client
    /// would see its connection closed, and retry. Bounded by the limit on connections.
    Connection(Box<HandOff>),
    /// From a shard; see [`RetainedAsk`].
    RetainedAsk(RetainedAsk),
    /// From a shard; see [`RetainedPage`].
    RetainedPage(RetainedPage),
    /// From auth; see [`Answer`].
    Auth(Answer),
    /// From auth, when users or rules may have changed: the shard renews the rules of all its clients. Nobody retries.
    Recheck,
    /// From the store; see [`Stored`].
    Store(Stored),
    /// From the Kafka bridge; see [`FromBridge`].
    Bridge(FromBridge),
    /// From the cluster; see [`FromCluster`].
    Told(FromCluster),
    /// From the cluster; see [`Difference`].
    Difference(Difference),
    /// From the cluster: the node of a lane is not there, or keeps nothing, and gets no copies of what is retained. Nobody waits for it any
    /// more.
    Unlinked(ShardId),
    /// From main, once at a start: answer as soon as the other shards know what this one's subscribers want.
    Restored(Sender<ShardId>),
    /// From main, when all shards have answered that: clients may come. Answered when they can.
    Listen(Sender<ShardId>),
    /// From an operator; see [`Query`].
    Admin(Query),
    /// From the cluster; see [`Directions`].
    Directions(Directions),
    /// From main, at SIGTERM: once per step; main waits for the answer, up to the drain timeout.
    Drain(DrainStep, Sender<ShardId>),
    /// From a QUIC listener: a client's address, and what became of it; see [`Relayed`].
    Relayed(Box<(SocketAddr, Relayed)>),
}

/// The two steps of going down; every shard has finished one before any begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainStep {
    /// Stop listening; publish the wills of all clients, to those that are still there.
    Wills,
    /// Deliver what is on its way, say goodbye, close.
    Close,
}

/// A connection on its way to the shard that owns its client id.
#[derive(Debug)]
pub struct HandOff {
    pub(crate) fd: OwnedFd,
    pub(crate) layers: Option<Box<Layered>>,
    /// Its peer counts for the limit of its address.
    pub(crate) address_counted: bool,
    pub(crate) peer: Peer,
    pub(crate) listener: u16,
    /// CONNECT and whatever came behind it; counts against memory-max while it waits in a mailbox.
    pub(crate) bytes: bytes::Bytes,
    /// The place of that CONNECT among all.
    pub(crate) connect_number: u32,
    /// Monotonic ms by which CONNECT is to be answered.
    pub(crate) deadline_ms: u64,
}

/// What became of a client on the thread that terminates its transport.
#[derive(Debug)]
pub enum Relayed {
    /// It opened a stream, which is an MQTT connection of its own.
    Stream {
        /// The listener's place in the configuration.
        listener: u16,
        /// Non-blocking; carries the plain bytes of the stream.
        socket: OwnedFd,
        /// The client's verified certificate (DER), if it showed one.
        certificate: Option<Box<[u8]>>,
    },
    /// A limit ended its connection.
    Limited(Limited),
    /// Its handshake failed.
    Failed(TransportError),
}
