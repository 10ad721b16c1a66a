// SPDX-License-Identifier: Apache-2.0
//! The shard's epoll set: its mailboxes, its listeners and its clients' sockets.
//!
//! Listeners are level-triggered, and leave the set while they are paused. Everything else is edge-triggered.

use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::ConnectionKey;
use corqtt_port::kernel::boottime_ns;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::SocketFlags;
use rustix::time::Timespec;

use crate::event_loop::wheel::TICK_MS;
use crate::socket::listener::Peer;

/// The most epoll events that one turn takes from the kernel.
const EVENTS_MAX: usize = 512;
/// The most sockets that one turn accepts; at some ten microseconds each this is below a millisecond.
const ACCEPTS_MAX: usize = 64;
/// How long a listener pauses after an error of its own, usually a lack of file descriptors (ms).
const ACCEPT_PAUSE_MS: u64 = 100;
const _: () = assert!(TICK_MS <= ACCEPT_PAUSE_MS);
const KEY_INBOX: u64 = u64::MAX;
const KEY_PAGES: u64 = u64::MAX - 1;
const KEY_PROBES: u64 = u64::MAX - 2;
const KEY_LISTENER: u64 = u64::MAX - 1024;

/// The source of an epoll event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ready {
    /// The mailbox, at which every turn looks anyway.
    Wakeup,
    /// The mailbox for pages of stored queues.
    Pages,
    /// The mailbox for probes.
    Probes,
    /// A listener has connections waiting. The number is its index for [`Poller::accept`].
    Listener(usize),
    Connection(ConnectionKey),
}

/// The result of one accept(2).
#[derive(Debug)]
pub(crate) enum Accepted {
    /// `listener` is the listener's index in the configuration.
    Socket {
        fd: OwnedFd,
        listener: u16,
        peer: Peer,
    },
    /// The connection failed before it was accepted; others may be waiting.
    Aborted,
    /// No connection is pending, the call was interrupted, or this turn has accepted enough.
    Nothing,
    /// The listener is paused, usually because descriptors or memory have run out. [`Poller::resume_listeners`] is due at
    /// `until_ms` (monotonic).
    Paused { until_ms: u64 },
}

#[derive(Debug)]
struct Listening {
    id: Arc<str>,
    /// The listener's index in the configuration.
    number: u16,
    fd: OwnedFd,
    /// When its pause ends (monotonic ms); 0 if it is not paused.
    paused_until_ms: u64,
    /// The listener has been paused, and has accepted nothing since.
    is_failing: bool,
}

pub(crate) struct Poller {
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
    /// When the wait that the driver was told to make ends (monotonic ms), `u64::MAX`: never. `None`: it is not to wait.
    wait_ends_ms: Option<u64>,
    listeners: Vec<Listening>,
    /// Calls of accept(2) that this turn may still make, successful or not.
    accepts_left: usize,
}

impl Poller {
    pub(crate) fn new(inbox: Option<BorrowedFd<'_>>) -> rustix::io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let flags = EventFlags::IN | EventFlags::ET;
        if let Some(fd) = inbox {
            epoll::add(&epoll, fd, EventData::new_u64(KEY_INBOX), flags)?;
        }
        Ok(Self {
            epoll,
            events: Vec::with_capacity(EVENTS_MAX),
            wait_ends_ms: None,
            listeners: Vec::new(),
            accepts_left: 0,
        })
    }

    pub(crate) fn watch_pages(&self, mailbox: BorrowedFd<'_>) -> rustix::io::Result<()> {
        self.watch_mailbox(mailbox, KEY_PAGES)
    }

    pub(crate) fn watch_probes(&self, mailbox: BorrowedFd<'_>) -> rustix::io::Result<()> {
        self.watch_mailbox(mailbox, KEY_PROBES)
    }

    fn watch_mailbox(&self, mailbox: BorrowedFd<'_>, key: u64) -> rustix::io::Result<()> {
        epoll::add(
            &self.epoll,
            mailbox,
            EventData::new_u64(key),
            EventFlags::IN | EventFlags::ET,
        )
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// Sets when the next wait ends at the latest. The deadline is that wait's timeout, not a timer, which would still wake
    /// the shard after an event has made the deadline needless.
    pub(crate) const fn set_wait(&mut self, ends_ms: Option<u64>) {
        self.wait_ends_ms = ends_ms;
    }

    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.wait_ends_ms.filter(|ends_ms| *ends_ms < u64::MAX)
    }

    /// Fetches events, and waits for one until the deadline, and at most `wait` (`None`: as long as it takes).
    pub(crate) fn poll(&mut self, wait: Option<Duration>) -> rustix::io::Result<()> {
        self.events.clear();
        let left =
            |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(boottime_ns() / 1_000_000));
        let wait = self.deadline_ms().map(left).into_iter().chain(wait).min();
        // a timeout too large for `Timespec` becomes no timeout
        let timeout = wait.and_then(|wait| Timespec::try_from(wait).ok());
        let room = rustix::buffer::spare_capacity(&mut self.events);
        match epoll::wait(&self.epoll, room, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// How many events the last [`Poller::poll`] fetched.
    pub(crate) const fn event_count(&self) -> usize {
        self.events.len()
    }

    /// Begins a turn, and returns when it was due (monotonic ms): at the deadline if the shard has waited, otherwise
    /// at `last_ms`, the start of the previous turn.
    pub(crate) fn begin_turn(&mut self, last_ms: u64) -> u64 {
        self.accepts_left = ACCEPTS_MAX;
        self.wait_ends_ms.unwrap_or(last_ms)
    }

    #[inline]
    pub(crate) fn event(&self, index: usize) -> (Ready, EventFlags) {
        let event = self.events[index];
        let ready = match event.data.u64() {
            KEY_INBOX => Ready::Wakeup,
            KEY_PAGES => Ready::Pages,
            KEY_PROBES => Ready::Probes,
            key if key >= KEY_LISTENER => Ready::Listener((key - KEY_LISTENER) as usize),
            key => Ready::Connection(ConnectionKey {
                slot: key as u32,
                generation: (key >> 32) as u32,
            }),
        };
        (ready, event.flags)
    }

    pub(crate) fn watch(&self, socket: &OwnedFd, key: ConnectionKey) -> rustix::io::Result<()> {
        let data = EventData::new_u64(u64::from(key.slot) | u64::from(key.generation) << 32);
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, socket, data, flags)
    }

    /// Removes a socket that stays open from the epoll set. Closing a socket removes it anyway.
    pub(crate) fn unwatch(&self, socket: &OwnedFd) {
        let _ = epoll::delete(&self.epoll, socket);
    }

    /// `number` is the listener's index in the configuration.
    pub(crate) fn add_listener(
        &mut self,
        id: &str,
        number: u16,
        fd: OwnedFd,
    ) -> rustix::io::Result<()> {
        watch_listener(&self.epoll, &fd, self.listeners.len())?;
        self.listeners.push(Listening {
            id: id.into(),
            number,
            fd,
            paused_until_ms: 0,
            is_failing: false,
        });
        Ok(())
    }

    pub(crate) fn accept(&mut self, index: usize, now_ms: u64) -> Accepted {
        if self.accepts_left == 0 {
            return Accepted::Nothing;
        }
        self.accepts_left -= 1;
        let listener = &mut self.listeners[index];
        match rustix::net::acceptfrom_with(
            &listener.fd,
            SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        ) {
            Ok((fd, peer)) => {
                if std::mem::take(&mut listener.is_failing) {
                    log::info!(listener:% = listener.id; "listener goes on");
                }
                // a client of a Unix socket has no address
                let peer = peer
                    .and_then(|peer| SocketAddr::try_from(peer).ok())
                    // an IPv4 client of an IPv6 listener is 192.0.2.7, not ::ffff:192.0.2.7
                    .map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()))
                    .map_or(Peer::Unix, Peer::Ip);
                Accepted::Socket {
                    fd,
                    listener: listener.number,
                    peer,
                }
            }
            Err(Errno::AGAIN | Errno::INTR) => Accepted::Nothing,
            // accept(2) passes on errors of the new connection; the listener itself is fine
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
            ) => Accepted::Aborted,
            Err(errno) => {
                // usually out of descriptors or memory: pause, or the level-triggered event would fire again at once
                if !std::mem::replace(&mut listener.is_failing, true) {
                    log::warn!(listener:% = listener.id, error:% = errno; "listener pauses: accept failed");
                }
                let until_ms = now_ms + ACCEPT_PAUSE_MS;
                listener.paused_until_ms = until_ms;
                let _ = epoll::delete(&self.epoll, &listener.fd);
                Accepted::Paused { until_ms }
            }
        }
    }

    /// Resumes the listeners whose pause is over. Returns when to try again, if one of them fails.
    pub(crate) fn resume_listeners(&mut self, now_ms: u64) -> Option<u64> {
        let mut retry_ms = None;
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            if (1..=now_ms).contains(&listener.paused_until_ms) {
                listener.paused_until_ms = 0;
                if let Err(errno) = watch_listener(&self.epoll, &listener.fd, index) {
                    log::warn!(listener:% = listener.id, error:% = errno; "listener stays paused");
                    listener.paused_until_ms = now_ms + ACCEPT_PAUSE_MS;
                    retry_ms = Some(listener.paused_until_ms);
                }
            }
        }
        retry_ms
    }

    pub(crate) fn close_listeners(&mut self) {
        for listener in self.listeners.drain(..) {
            // the main thread keeps its own descriptor of a Unix socket, so merely closing this descriptor would neither
            // remove the socket from the epoll set nor stop new connections
            let _ = epoll::delete(&self.epoll, &listener.fd);
            let _ = rustix::net::shutdown(&listener.fd, rustix::net::Shutdown::Both);
        }
    }

    pub(crate) fn assert_invariants(&self) {
        for listener in &self.listeners {
            assert!(
                listener.paused_until_ms == 0 || listener.is_failing,
                "a listener is paused without a failure"
            );
        }
    }
}

fn watch_listener(epoll: &OwnedFd, listener: &OwnedFd, index: usize) -> rustix::io::Result<()> {
    let key = EventData::new_u64(KEY_LISTENER + index as u64);
    epoll::add(epoll, listener, key, EventFlags::IN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_at_its_deadline_and_leaves_no_event() {
        let mut poller = Poller::new(None).expect("descriptors");
        poller.set_wait(Some(1));
        poller.poll(None).expect("a timeout");
        assert_eq!((poller.event_count(), poller.begin_turn(0)), (0, 1));
    }
}
