// SPDX-License-Identifier: Apache-2.0
//! The state of one connection.

use std::os::fd::OwnedFd;

use corqtt_codec::Version;
use corqtt_session::Output;
use corqtt_transport::Carry;

use crate::mqtt::pending::Pending;
use crate::net::layers::Layered;
use crate::net::listener::Peer;
use crate::shard::wheel::Earliest;
use crate::slot::SessionSlot;

const _: () = assert!(size_of::<Connection>() <= 144);

/// Where a connection stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The slot is free.
    Free,
    /// CONNECT has not come.
    Opening,
    /// CONNECT came; auth or store have not answered.
    Connecting,
    /// CONNACK was sent.
    Live,
    /// We said goodbye; what still comes is thrown away until the client closes or a moment has passed.
    Lingering,
}

/// A connection: one slot, owned by this shard.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(super) fd: Option<OwnedFd>,
    pub(crate) generation: u32,
    pub(crate) session: SessionSlot,
    pub(crate) stage: Stage,
    pub(crate) version: Version,
    /// Level bit 0x80 in CONNECT.
    pub(crate) bridge: bool,
    /// In `dirty`.
    pub(crate) dirty: bool,
    /// In the ready list.
    pub(crate) ready: bool,
    /// The socket may have bytes (edge-triggered: true until a read came back short).
    pub(crate) readable: bool,
    /// The peer closed or reset: read until the end says so.
    pub(crate) hangup: bool,
    /// The last write found no room; EPOLLOUT will come.
    pub(crate) write_blocked: bool,
    /// Decoding waits for an answer (auth).
    pub(crate) asking: bool,
    /// Decoding waits for a large fan-out of its last message.
    pub(crate) fanning_out: bool,
    /// Decoding waits for a token of publish-rate.
    pub(crate) throttled: bool,
    /// Decoding waits until acknowledgements leave the session, or output the socket.
    pub(crate) paused: bool,
    /// In the list of those that are to be closed.
    pub(crate) closing: bool,
    /// PUBACK and PUBCOMP packets in this read.
    pub(crate) acked: u8,
    /// Subscriptions of it still get retained messages.
    pub(crate) paging: bool,
    /// The address of `peer` was admitted, and leaves with the connection. False where a PROXY header or a reverse
    /// proxy is still to tell the client's, and where there is none.
    pub(crate) address_counted: bool,
    pub(crate) listener: u16,
    /// Its place among the CONNECT packets of this node, by the shard that read it first; 0: it has not come.
    pub(crate) connect_number: u32,
    /// More came with CONNECT.
    pub(crate) has_bytes_after_connect: bool,
    /// Seconds; 0: none.
    pub(crate) keep_alive_secs: u16,
    /// Monotonic ms: when the last sign of life came; for `Opening` and `Lingering` when that ends.
    pub(crate) clock_ms: u64,
    /// Of this slot: outlives the connection.
    pub(crate) timer: Earliest,
    pub(crate) carry: Carry,
    pub(crate) out: Option<Box<Output>>,
    pub(crate) pending: Option<Box<Pending>>,
    /// What lies between the socket and MQTT; `None`: nothing.
    pub(crate) layers: Option<Box<Layered>>,
    pub(crate) peer: Peer,
}

impl Connection {
    /// A TLS handshake is under way.
    #[inline]
    pub(crate) fn is_handshaking(&self) -> bool {
        self.layers
            .as_ref()
            .is_some_and(|layers| layers.transport.is_handshaking())
    }

    /// A TLS handshake is under way, and this is the first that comes behind our answer.
    #[inline]
    pub(crate) fn take_answered(&mut self) -> bool {
        let is_handshaking = self.is_handshaking();
        let layers = self.layers.as_mut().filter(|_| is_handshaking);
        layers.is_some_and(|layers| std::mem::take(&mut layers.is_answered))
    }

    /// A sign of life: keep-alive begins again.
    #[inline]
    pub(crate) fn note_activity(&mut self, now_ms: u64) {
        if self.stage == Stage::Live {
            self.clock_ms = now_ms;
        }
    }

    /// Nothing of it is decoded until something else has happened.
    #[inline]
    pub(crate) const fn decoding_waits(&self) -> bool {
        self.asking || self.fanning_out || self.throttled
    }

    /// Its PUBLISH waits for room on the way to a peer or to the store.
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.pending.as_deref(), Some(Pending::Held(_)))
    }

    /// The client has sent more than CONNECT, or may have below its layers.
    pub(crate) fn has_more_than_connect(&self) -> bool {
        let unread = |fd| rustix::io::ioctl_fionread(fd).is_ok_and(|bytes| bytes > 0);
        self.has_bytes_after_connect
            || self.layers.is_some()
            || !matches!(self.carry, Carry::Empty)
            || self.fd.as_ref().is_some_and(unread)
    }
}
