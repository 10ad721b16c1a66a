// SPDX-License-Identifier: Apache-2.0
//! Copies bytes between one QUIC stream and its socket on a shard. An idle stream holds no buffer.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, Bytes};
use quinn::{RecvStream, SendStream};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{Shutdown, shutdown};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::probes::KeepAlive;

const READ_BYTES: usize = 64 * 1024;
/// How long a stream outlives its socket, for the client to take the last bytes.
pub(super) const LINGER: Duration = Duration::from_secs(5);
/// How long a client has to read its last packets and close by itself, as on TCP.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Runs until the shard has closed its end and the client has the last bytes, or the client reads no more.
pub(super) async fn relay(
    mut send: SendStream,
    mut receive: RecvStream,
    socket: UnixStream,
    keep_alive: KeepAlive,
) {
    copy(&mut send, &mut receive, &socket, keep_alive).await;
    // A client that acknowledges nothing must not hold a file descriptor that no limit counts any more.
    drop(socket);
    if timeout(LINGER, send.stopped()).await.is_err() {
        let _ = abort(&mut send);
    }
}

async fn copy(
    send: &mut SendStream,
    receive: &mut RecvStream,
    socket: &UnixStream,
    mut keep_alive: KeepAlive,
) {
    let mut inbound = pin!(to_shard(receive, socket, &mut keep_alive));
    let mut outbound = pin!(to_client(socket, send));
    tokio::select! {
        // The shard sees the end of the stream, and closes.
        () = &mut inbound => drop(outbound.await),
        sent = &mut outbound => {
            if sent.is_err() {
                // The client's DISCONNECT may still wait in the stream.
                let _ = timeout(LINGER, inbound).await;
            } else if !is_closed(socket) {
                // The shard has sent its last packet, and waits for the client's end.
                let _ = timeout(READ_TIMEOUT, inbound).await;
            }
        }
    }
}

async fn to_shard(receive: &mut RecvStream, socket: &UnixStream, keep_alive: &mut KeepAlive) {
    while let Ok(Some(chunk)) = receive.read_chunk(READ_BYTES, true).await {
        keep_alive.handle_bytes(&chunk.bytes);
        if write(socket, chunk.bytes).await.is_err() {
            break;
        }
    }
    // This fails only if the shard has closed already.
    let _ = shutdown(socket, Shutdown::Write);
}

async fn to_client(socket: &UnixStream, send: &mut SendStream) -> io::Result<()> {
    // A shard that closes with unread bytes causes a reset, which is an end like any other.
    while let Ok(Some(bytes)) = read(socket).await {
        let mut chunks = [bytes];
        while !chunks[0].is_empty() {
            match timeout(LINGER, send.write_chunks(&mut chunks)).await {
                Ok(written) => _ = written?,
                // The shard decides how long a client may stall.
                Err(_) if is_closed(socket) => return abort(send),
                Err(_) => {}
            }
        }
    }
    Ok(send.finish()?)
}

/// Resets the stream, which frees the bytes that the client has not acknowledged.
fn abort(send: &mut SendStream) -> io::Result<()> {
    Ok(send.reset(0_u32.into())?)
}

/// `None`: the shard sends no more.
async fn read(socket: &UnixStream) -> io::Result<Option<Bytes>> {
    loop {
        socket.readable().await?;
        let read = SCRATCH.with_borrow_mut(|scratch| {
            let count = socket.try_read(scratch)?;
            io::Result::Ok((count > 0).then(|| Bytes::copy_from_slice(&scratch[..count])))
        });
        match read {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return read,
        }
    }
}

async fn write(socket: &UnixStream, mut bytes: Bytes) -> io::Result<()> {
    while !bytes.is_empty() {
        socket.writable().await?;
        match socket.try_write(&bytes) {
            Ok(count) => bytes.advance(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether the shard has closed its end, whatever is still to be read from it.
fn is_closed(socket: &UnixStream) -> bool {
    let mut asked = [PollFd::new(socket, PollFlags::empty())];
    poll(&mut asked, Some(&Timespec::default())).is_ok_and(|found| found > 0)
}
