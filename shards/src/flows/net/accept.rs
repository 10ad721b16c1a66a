// SPDX-License-Identifier: Apache-2.0
//! Accepts connections and registers their sockets.

use std::net::IpAddr;
use std::os::fd::OwnedFd;

use corqtt_port::kernel::boottime_ns;
use corqtt_session::Cause;
use corqtt_transport::Transport;
use corqtt_transport::websocket::ReverseProxies;

use crate::limited::Limited;
use crate::net::reason::Why;
use crate::shard::Shard;
use crate::socket::layers::Layered;
use crate::socket::listener::Peer;

use crate::event_loop::poller::Accepted;
use crate::event_loop::wheel::Timer;
use crate::slot::ConnectionSlot;

/// A turn accepts this many connections of each listener even if that takes longer than its slice.
const ACCEPTS_MIN: usize = 4;

impl Shard {
    /// Opens this shard's listening sockets.
    pub(crate) fn listen(&mut self) -> rustix::io::Result<()> {
        self.lifecycle.open();
        for (number, listener) in (0..).zip(&self.config.listeners) {
            if let Some(fd) = listener.bound.open(self.me.0)? {
                self.poller.add_listener(&listener.id, number, fd)?;
            }
        }
        Ok(())
    }

    /// Accepts pending connections, except during shutdown. What the turn has no time for stays in the kernel, which reports
    /// the listener again.
    pub(crate) fn accept(&mut self, index: usize) {
        if self.lifecycle.is_draining() {
            return;
        }
        let ends_ns = self.budget.slice_ends_ns();
        for attempts in 1_usize.. {
            match self.poller.accept(index, self.now.mono_ms) {
                Accepted::Socket { fd, listener, peer } => self.open_connection(fd, listener, peer),
                Accepted::Aborted => {}
                Accepted::Nothing => return,
                Accepted::Paused { until_ms } => {
                    self.metrics.count_limited(Limited::Descriptors);
                    return self.timers.schedule(until_ms, Timer::Accept);
                }
            }
            if attempts >= ACCEPTS_MIN && boottime_ns() >= ends_ns {
                return;
            }
        }
    }

    fn open_connection(&mut self, fd: OwnedFd, listener: u16, peer: Peer) {
        let own = &self.config.listeners[usize::from(listener)];
        let layers = own.layers(peer.ip());
        let trusts_certificate =
            (peer.ip()).is_some_and(|from| own.certificate_proxies.contains(from));
        let proxies = own
            .reverse_proxies
            .clone()
            .filter(|_| layers.websocket.is_some())
            .zip(peer.address());
        let is_from_proxy = proxies
            .as_ref()
            .is_some_and(|(proxies, from)| proxies.contains(from.ip().to_canonical()));
        // behind a load balancer or reverse proxy, the client's address is counted when its header arrives
        let address = peer.ip().filter(|_| !layers.proxy && !is_from_proxy);
        if !self.admit(listener, address, peer) {
            return;
        }
        let timeout = self.config.mqtt.limits.connect_timeout;
        // reads the clock, because the turn may have begun before the client came, which would shorten its timeout
        let now_ms = boottime_ns().div_ceil(1_000_000);
        let deadline_ms = now_ms + timeout.as_millis() as u64;
        match Transport::new(&layers) {
            Ok(transport) => {
                let mut transport = match proxies {
                    Some((proxies, from)) => {
                        transport.map(|each| each.with_reverse_proxies(proxies, from))
                    }
                    None => transport,
                };
                if let Some(transport) = transport.as_mut().filter(|_| trusts_certificate) {
                    transport.trust_proxy_certificate();
                }
                let layers = transport.map(|each| Box::new(Layered::new(each)));
                self.adopt(fd, layers, peer, listener, deadline_ms, address.is_some());
            }
            Err(error) => {
                self.node.leave(listener, address);
                log::warn!(remote:% = peer, error:% = error; "connection refused");
            }
        }
    }

    pub(crate) fn resume_listeners(&mut self) {
        if let Some(retry_ms) = self.poller.resume_listeners(self.now.mono_ms) {
            self.timers.schedule(retry_ms, Timer::Accept);
        }
    }

    /// Counts an accepted connection against the limits. Returns false if a limit refuses it; the refusal is counted, and
    /// the caller closes the socket by dropping it.
    pub(crate) fn admit(&mut self, listener: u16, address: Option<IpAddr>, peer: Peer) -> bool {
        let admitted = self
            .memory_for_connection()
            .and_then(|()| self.node.admit(listener, address));
        if let Err(limit) = admitted {
            self.metrics.connection_refused(limit);
            let (cause, why) = (Cause::ConnectionLimit, Why::Limit(limit));
            self.record_early_refusal(cause, Some(listener), peer, &why);
            let attempts = self.operators.attempts_mut();
            attempts.failed(listener, (cause, why), 0, self.now.mono_ms);
            self.report_limit_reached(limit, peer);
        }
        admitted.is_ok()
    }

    /// Makes a socket this shard's. `None`: epoll has refused the socket, which is closed.
    pub(crate) fn adopt(
        &mut self,
        fd: OwnedFd,
        layers: Option<Box<Layered>>,
        peer: Peer,
        listener: u16,
        deadline_ms: u64,
        address_counted: bool,
    ) -> Option<ConnectionSlot> {
        let slot = self.connections.add(
            Some(fd),
            layers,
            peer,
            listener,
            deadline_ms,
            address_counted,
        );
        let key = self.connections.key(slot);

        let fd = self.connections[slot].fd.as_ref();
        let added = fd.map(|fd| self.poller.watch(fd, key));
        if let Some(Err(errno)) = added {
            log::warn!(remote:% = peer, error:% = errno; "connection refused: cannot add its socket to epoll");
            self.forget(slot);
            return None;
        }
        self.connection_deadline(slot, deadline_ms);
        Some(slot)
    }
}
