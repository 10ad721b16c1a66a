// SPDX-License-Identifier: Apache-2.0
//! A simulated UDP socket. Sent datagrams go to the simulated network, which also delivers the received ones.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::tunnel::Writable;

/// How many datagrams may wait to be read. Further ones are dropped, as by a full kernel buffer.
const WAITING_MAX: usize = 256;

/// A callback that gets the destination and the bytes of each datagram that the socket sends.
pub type Post = Box<dyn Fn(SocketAddr, &[u8]) + Send + Sync>;

#[derive(Default)]
struct Waiting {
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    reader: Option<Waker>,
}

/// A simulated, bound UDP socket.
pub struct Socket {
    address: SocketAddr,
    post: Post,
    waiting: Mutex<Waiting>,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Socket {
    /// A socket bound to `address` that passes its outgoing datagrams to `post`.
    #[must_use]
    pub fn new(address: SocketAddr, post: Post) -> Arc<Self> {
        Arc::new(Self {
            address,
            post,
            waiting: Mutex::default(),
        })
    }

    /// Delivers a datagram to this socket, or drops it if too many wait to be read.
    pub fn bring(&self, from: SocketAddr, bytes: Vec<u8>) {
        let mut waiting = self.waiting();
        if waiting.datagrams.len() < WAITING_MAX {
            waiting.datagrams.push_back((from, bytes));
        }
        if let Some(reader) = waiting.reader.take() {
            reader.wake();
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let size = transmit.segment_size.unwrap_or(transmit.contents.len());
        for datagram in transmit.contents.chunks(size.max(1)) {
            (self.post)(transmit.destination, datagram);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut waiting = self.waiting();
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Some((from, bytes)) = waiting.datagrams.pop_front() else {
                break;
            };
            // what does not fit is cut off, as the kernel does
            let len = bytes.len().min(buffer.len());
            buffer[..len].copy_from_slice(&bytes[..len]);
            *meta = RecvMeta::default();
            (meta.addr, meta.len, meta.stride) = (from, len, len);
            count += 1;
        }
        if count == 0 {
            waiting.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    /// True turns off quinn's MTU discovery, whose padded probes would slow the simulation.
    fn may_fragment(&self) -> bool {
        true
    }
}
