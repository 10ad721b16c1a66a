// SPDX-License-Identifier: Apache-2.0
//! Accepts connections and registers their sockets.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use corqtt_port::kernel::boottime_ns;
use corqtt_transport::Transport;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;

use crate::limits::limited::Limited;
use crate::net::layers::Layered;
use crate::net::listener::Peer;
use crate::shard::budget::STEPS_PER_LOOK;
use crate::shard::poller::KEY_LISTENER;
use crate::shard::wheel::{TICK_MS, Timer, Wheel};
use crate::shard::{Listening, Shard};
use crate::slot::ConnectionSlot;

/// Sockets accepted in a turn; at some ten microseconds each this is below a millisecond.
pub(crate) const ACCEPTS_MAX: usize = 64;
/// How long a listener rests when the process has no file descriptor left (ms).
const ACCEPT_PAUSE_MS: u64 = 100;
const _: () = assert!(TICK_MS <= ACCEPT_PAUSE_MS);

impl Shard {
    /// Opens all listeners.
    pub(crate) fn listen(&mut self) -> rustix::io::Result<()> {
        self.opened = true;
        let config = self.config.clone();
        for (index, listener) in config.listeners.iter().enumerate() {
            let Some(fd) = listener.bound.open(self.me.0)? else {
                continue;
            };
            let key = KEY_LISTENER + self.listeners.len() as u64;
            epoll::add(&self.epoll, &fd, EventData::new_u64(key), EventFlags::IN)?;
            self.listeners.push(Listening {
                id: listener.id.as_str().into(),
                number: index as u16,
                fd,
                paused_until_ms: 0,
                is_failing: false,
            });
        }
        Ok(())
    }

    pub(crate) fn accept(&mut self, index: usize) {
        if self.draining.is_some() {
            return;
        }
        let mut accepted = 0;
        while self.accepts > 0 {
            // what is left waits in the kernel, whose event comes again
            if accepted > 0 && accepted % STEPS_PER_LOOK == 0 && self.is_late() {
                return;
            }
            accepted += 1;
            self.accepts -= 1;
            let listener = &mut self.listeners[index];
            let flags = rustix::net::SocketFlags::NONBLOCK | rustix::net::SocketFlags::CLOEXEC;
            match rustix::net::acceptfrom_with(&listener.fd, flags) {
                Ok((fd, peer)) => {
                    if std::mem::take(&mut listener.is_failing) {
                        log::info!(listener:% = listener.id; "listener goes on");
                    }
                    let number = listener.number;
                    // a client of a unix socket has no name of its own
                    let peer = peer
                        .and_then(|peer| SocketAddr::try_from(peer).ok())
                        // 192.0.2.7 and not ::ffff:192.0.2.7, whatever the listener's address is
                        .map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()))
                        .map_or(Peer::Unix, Peer::Ip);
                    let layers = self.config.listeners[usize::from(number)].layers(peer.ip());
                    // whom a load balancer speaks for is counted once it says so
                    let address = if layers.proxy { None } else { peer.ip() };
                    if !self.admit(number, address, peer) {
                        continue;
                    }
                    let timeout = self.config.limits.connect_timeout;
                    // the turn may have begun before the client came, and nobody is closed too early
                    let now_ms = boottime_ns().div_ceil(1_000_000);
                    let deadline_ms = now_ms + timeout.as_millis() as u64;
                    match Transport::new(&layers) {
                        Ok(transport) => {
                            let layers = transport.map(|each| Box::new(Layered::new(each)));
                            let counted = address.is_some();
                            self.adopt(fd, layers, peer, number, deadline_ms, counted);
                        }
                        Err(error) => {
                            self.admission.leave(number, address);
                            log::warn!(remote:% = peer, error:% = error; "connection refused");
                        }
                    }
                }
                Err(Errno::AGAIN | Errno::INTR) => return,
                // accept(2): what became of the connection before it was accepted
                Err(
                    Errno::CONNABORTED
                    | Errno::NETDOWN
                    | Errno::PROTO
                    | Errno::NOPROTOOPT
                    | Errno::HOSTDOWN
                    | Errno::NONET
                    | Errno::HOSTUNREACH
                    | Errno::OPNOTSUPP
                    | Errno::NETUNREACH
                    | Errno::PERM,
                ) => {}
                Err(errno) => {
                    // out of descriptors or memory: rest, or the level-triggered event would come at once again
                    if !std::mem::replace(&mut listener.is_failing, true) {
                        log::warn!(listener:% = listener.id, error:% = errno; "listener pauses: accept failed");
                    }
                    self.counters.limited.count(Limited::Descriptors);
                    listener.paused_until_ms = self.now.mono_ms + ACCEPT_PAUSE_MS;
                    let _ = epoll::delete(&self.epoll, &listener.fd);
                    let tick = Wheel::tick_of(listener.paused_until_ms);
                    self.wheel.insert(tick, Timer::Accept);
                    return;
                }
            }
        }
    }

    /// A connection was accepted: is there room for it? If not it is counted, and closed by dropping it.
    pub(crate) fn admit(
        &mut self,
        listener: u16,
        address: Option<IpAddr>,
        peer: impl Display,
    ) -> bool {
        let admitted = self
            .memory_for_connection()
            .and_then(|()| self.admission.admit(listener, address));
        if let Err(limit) = admitted {
            self.metrics.connection_refused(limit);
            self.limited(limit, peer);
        }
        admitted.is_ok()
    }

    /// Registers a socket; it belongs to this shard from now on.
    pub(crate) fn adopt(
        &mut self,
        fd: OwnedFd,
        layers: Option<Box<Layered>>,
        peer: Peer,
        listener: u16,
        deadline_ms: u64,
        address_counted: bool,
    ) -> Option<ConnectionSlot> {
        let slot = self
            .connections
            .add(fd, layers, peer, listener, deadline_ms, address_counted);
        let key = self.connections.key(slot);
        let data = EventData::new_u64(u64::from(key.slot) | u64::from(key.generation) << 32);
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        let fd = self.connections[slot].fd.as_ref();
        let added = fd.map(|fd| epoll::add(&self.epoll, fd, data, flags));
        if let Some(Err(errno)) = added {
            log::warn!(remote:% = peer, error:% = errno; "connection refused: it cannot be watched");
            self.forget(slot);
            return None;
        }
        self.connection_deadline(slot, deadline_ms);
        Some(slot)
    }

    /// Takes a socket out of the epoll set, to hand it to another shard.
    pub(crate) fn unwatch(&mut self, slot: ConnectionSlot) -> Option<OwnedFd> {
        let fd = self.connections[slot].fd.take()?;
        let _ = epoll::delete(&self.epoll, &fd);
        Some(fd)
    }

    pub(crate) fn resume_listeners(&mut self) {
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            if listener.paused_until_ms != 0 && listener.paused_until_ms <= self.now.mono_ms {
                listener.paused_until_ms = 0;
                let key = EventData::new_u64(KEY_LISTENER + index as u64);
                match epoll::add(&self.epoll, &listener.fd, key, EventFlags::IN) {
                    Ok(()) => {}
                    Err(errno) => {
                        log::warn!(listener:% = listener.id, error:% = errno; "listener stays paused");
                        listener.paused_until_ms = self.now.mono_ms + ACCEPT_PAUSE_MS;
                        let tick = Wheel::tick_of(listener.paused_until_ms);
                        self.wheel.insert(tick, Timer::Accept);
                    }
                }
            }
        }
    }
}
