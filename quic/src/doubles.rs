// SPDX-License-Identifier: Apache-2.0
//! A socket without a kernel: what is sent is handed to whoever simulates the network, who brings what comes.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// Datagrams that wait to be read, as in a kernel's buffer; what comes beyond is dropped.
const WAITING_MAX: usize = 256;

/// Takes a datagram from this socket, and to whom it is.
pub type Post = Box<dyn Fn(SocketAddr, &[u8]) + Send + Sync>;

#[derive(Default)]
struct Waiting {
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    reader: Option<Waker>,
}

/// A bound socket.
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
    /// With an address, and what takes what it sends.
    #[must_use]
    pub fn new(address: SocketAddr, post: Post) -> Arc<Self> {
        Arc::new(Self {
            address,
            post,
            waiting: Mutex::default(),
        })
    }

    /// A datagram has come.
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

    /// So nobody probes for larger packets, whose padding takes long to read.
    fn may_fragment(&self) -> bool {
        true
    }
}

/// There is always room.
#[derive(Debug)]
struct Writable;

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
