// SPDX-License-Identifier: Apache-2.0
//! The state of one connection.

use std::os::fd::OwnedFd;

use corqtt_codec::Version;
use corqtt_session::Output;
use corqtt_transport::Carry;
use rustix::net::{AddressFamily, sockopt};

use crate::access::privileges::Privileges;
use crate::event_loop::wheel::Earliest;
use crate::limits::announced::Announcement;
use crate::mqtt::pending::Pending;
use crate::slot::SessionSlot;
use crate::socket::keep_alive;
use crate::socket::layers::Layered;
use crate::socket::listener::Peer;

const _: () = assert!(size_of::<Connection>() <= 144);

/// In place of a listener's index: the connection is one of this broker's bridges.
pub(crate) const BRIDGE_LISTENER: u16 = u16::MAX;
/// What Linux lets a TCP connection's buffers grow to by default.
const TCP_BUFFER_BYTES: u64 = 4608 << 10;

/// Where a connection stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The slot is free.
    Free,
    /// CONNECT has not come, or was refused at once.
    Opening,
    /// CONNECT has come; CONNACK waits, for example for the auth provider, the cluster or the store.
    Connecting,
    /// A CONNACK has accepted the client.
    Live,
    /// The broker closes its side after the last output. Further input is discarded until the client closes or the linger
    /// time ends.
    Lingering,
}

/// A connection: one slot, owned by this shard.
#[derive(Debug)]
pub(crate) struct Connection {
    /// `None` for the reader of a sink, and once the slot is free.
    pub(crate) fd: Option<OwnedFd>,
    pub(crate) generation: u32,
    pub(crate) session: SessionSlot,
    pub(crate) stage: Stage,
    pub(crate) version: Version,
    /// Until CONNECT, those of its listener.
    pub(crate) privileges: Privileges,
    pub(crate) announcement: Announcement,
    /// On the list of connections with output to flush.
    pub(crate) dirty: bool,
    /// On a list of connections to read.
    pub(crate) ready: bool,
    /// The socket or the layers may have bytes (edge-triggered: true until a read came back short).
    pub(crate) readable: bool,
    /// The peer has closed or reset. The socket is read until it reports the end.
    pub(crate) hangup: bool,
    /// The last write found no room; EPOLLOUT will come.
    pub(crate) write_blocked: bool,
    /// Decoding waits until the packet in `pending` can continue.
    pub(crate) asking: bool,
    /// Decoding waits for a large fan-out of the client's last message.
    pub(crate) fanning_out: bool,
    /// Decoding waits for `publish-rate`, or for the node's lease.
    pub(crate) throttled: bool,
    /// Reading waits until fewer acknowledgements are pending, less output is buffered, or a long batch of writes has left
    /// for the store.
    pub(crate) paused: bool,
    /// On the list of connections to close.
    pub(crate) closing: bool,
    /// How many PUBACK and PUBCOMP packets the current read has brought.
    pub(crate) acked: u8,
    /// Some of its subscriptions still get retained messages.
    pub(crate) paging: bool,
    /// QoS 0 messages wait in its overflow queue.
    pub(crate) overflows: bool,
    /// The address of `peer` counts against `connections-per-ip` until the connection ends. False without an IP address, and
    /// until a PROXY header or a reverse proxy has given the client's.
    pub(crate) address_counted: bool,
    pub(crate) listener: u16,
    /// The sequence number of its CONNECT on this node; 0 before CONNECT.
    pub(crate) connect_number: u32,
    /// The read that brought CONNECT brought further bytes.
    pub(crate) has_bytes_after_connect: bool,
    /// 0: no keep-alive.
    pub(crate) keep_alive_secs: u16,
    /// Monotonic ms. For `Live`, when the keep-alive last restarted; for the other stages, their deadline.
    pub(crate) clock_ms: u64,
    /// The slot's earliest entry in the timer wheel. It outlives the connection.
    pub(crate) timer: Earliest,
    pub(crate) carry: Carry,
    pub(crate) out: Option<Box<Output>>,
    pub(crate) pending: Option<Box<Pending>>,
    /// The PROXY, TLS and WebSocket layers, or a QUIC client's certificate; `None` if there is none, or none is left.
    pub(crate) layers: Option<Box<Layered>>,
    pub(crate) peer: Peer,
}

impl Connection {
    /// Stops the decoding of packets until `pending` is answered.
    pub(crate) fn wait_for(&mut self, pending: Pending) {
        self.asking = true;
        self.pending = Some(Box::new(pending));
    }

    /// A TLS handshake is under way.
    #[inline]
    pub(crate) fn is_handshaking(&self) -> bool {
        self.layers
            .as_ref()
            .is_some_and(|layers| layers.transport.is_handshaking())
    }

    /// Returns true once after each flight that the broker has sent in a TLS handshake that is still under way.
    #[inline]
    pub(crate) fn take_answered(&mut self) -> bool {
        let is_handshaking = self.is_handshaking();
        let layers = self.layers.as_mut().filter(|_| is_handshaking);
        layers.is_some_and(|layers| std::mem::take(&mut layers.is_answered))
    }

    /// Sets the keep-alive, and leaves the silence within it to the client.
    pub(crate) fn set_keep_alive(&mut self, secs: u16) {
        self.keep_alive_secs = secs;
        if let Some(fd) = &self.fd {
            keep_alive::allow_silence(fd, secs);
        }
    }

    /// Closes the socket.
    pub(crate) fn close_socket(&mut self) {
        if let Some(fd) = self.fd.take() {
            keep_alive::close(fd, self.keep_alive_secs);
        }
    }

    /// Restarts the keep-alive timeout.
    #[inline]
    pub(crate) fn note_activity(&mut self, now_ms: u64) {
        if self.stage == Stage::Live {
            self.clock_ms = now_ms;
        }
    }

    /// Whether decoding is stopped until an answer, the end of a fan-out, or the end of throttling.
    #[inline]
    pub(crate) const fn decoding_waits(&self) -> bool {
        self.asking || self.fanning_out || self.throttled
    }

    /// Whether backpressure holds its PUBLISH.
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.pending.as_deref(), Some(Pending::Held(_)))
    }

    /// Whether decoding is stopped at a PUBLISH that acknowledgements and pings may overtake.
    pub(crate) fn reads_ahead(&self) -> bool {
        let pending = self.pending.as_deref();
        matches!(pending, Some(Pending::Held(_) | Pending::Routes { .. }))
    }

    /// Whether any input waits behind CONNECT, even if only the layers' own.
    pub(crate) fn has_more_than_connect(&self) -> bool {
        self.has_bytes_after_connect
            || self.layers.as_deref().is_some_and(Layered::has_input)
            || !matches!(self.carry, Carry::Empty)
            || self.unread_bytes() > 0
    }

    /// The input that waits in the kernel.
    pub(crate) fn unread_bytes(&self) -> u64 {
        let unread = |fd| rustix::io::ioctl_fionread(fd).ok();
        self.fd.as_ref().and_then(unread).unwrap_or(0)
    }

    /// What the kernel's buffers take although the client reads nothing. A QUIC stream is relayed through a Unix socket.
    pub(crate) fn kernel_bytes(&self) -> u64 {
        let is_unix = |fd: &&OwnedFd| sockopt::socket_domain(fd) == Ok(AddressFamily::UNIX);
        let unix = self.fd.as_ref().filter(is_unix);
        let size = unix.and_then(|fd| sockopt::socket_send_buffer_size(fd).ok());
        size.map_or(TCP_BUFFER_BYTES, |size| size as u64)
    }
}
