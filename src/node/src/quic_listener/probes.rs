// SPDX-License-Identifier: Apache-2.0
//! Decides when a QUIC connection is probed. Within a client's MQTT keep-alive the listener stays silent, unless the client's
//! own idle timeout would end the connection.

use std::time::Duration;

use quinn::VarInt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::config::CONNECTION_WINDOW_BYTES;

/// With a keep-alive of 0, only probes find a client dead.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBED_SILENCE_MAX: Duration = Duration::from_secs(60);
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The bytes of a CONNECT up to its keep-alive, with the longest Remaining Length and the protocol name of MQTT 3.1.
const HEAD_BYTES_MAX: usize = 1 + 4 + 2 + 6 + 2 + 2;

/// The keep-alive (s) of each stream of a connection that has begun a CONNECT.
pub(super) type KeepAlives = watch::Sender<Vec<u16>>;

/// Finds the keep-alive in the first bytes of a stream, and has it count until this is dropped.
pub(super) struct KeepAlive {
    all: KeepAlives,
    head: Vec<u8>,
    secs: Option<u16>,
}

impl KeepAlive {
    pub(super) const fn new(all: KeepAlives) -> Self {
        Self {
            all,
            head: Vec::new(),
            secs: None,
        }
    }

    pub(super) fn handle_bytes(&mut self, bytes: &[u8]) {
        if self.secs.is_some() {
            return;
        }
        let room = HEAD_BYTES_MAX - self.head.len();
        self.head.extend(bytes.iter().take(room));
        self.secs = keep_alive_secs(&self.head);
        if let Some(secs) = self.secs {
            self.all.send_modify(|all| all.push(secs));
        }
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.all.send_if_modified(|all| {
            let own = all.iter().position(|secs| Some(*secs) == self.secs);
            own.map(|at| all.swap_remove(at)).is_some()
        });
    }
}

/// Whether these bytes are a CONNECT at all is left to the shard.
fn keep_alive_secs(head: &[u8]) -> Option<u16> {
    let length_bytes = 1 + head.get(1..)?.iter().position(|byte| *byte < 0x80)?;
    let (name_bytes, rest) = head.get(1 + length_bytes..)?.split_first_chunk()?;
    // behind the protocol's name come its level and the flags
    let rest = rest.get(usize::from(u16::from_be_bytes(*name_bytes)) + 2..)?;
    Some(u16::from_be_bytes(*rest.first_chunk()?))
}

/// Probes the connection as its streams need it, and returns when a client with a keep-alive of 0 has stopped answering.
pub(super) async fn until_dead(
    connection: &quinn::Connection,
    keep_alives: &KeepAlives,
    idle_timeout: Option<Duration>,
) {
    let mut changes = keep_alives.subscribe();
    let (mut received, mut heard_at) = (0, Instant::now());
    loop {
        let shortest = changes.borrow_and_update().iter().copied().min();
        let interval = shortest.and_then(|secs| interval(secs, idle_timeout));
        let waited = timeout(interval.unwrap_or(Duration::MAX), changes.changed()).await;
        let before = std::mem::replace(&mut received, connection.stats().udp_rx.datagrams);
        if waited.is_ok() || received > before {
            heard_at = Instant::now();
        }
        if shortest == Some(0) && heard_at.elapsed() >= PROBED_SILENCE_MAX {
            return;
        }
        if waited.is_err() {
            probe(connection);
        }
    }
}

/// `None`: the client's own packets keep the connection open.
fn interval(keep_alive_secs: u16, idle_timeout: Option<Duration>) -> Option<Duration> {
    let of_client = idle_timeout.map(|idle| (idle / 2).max(PROBE_INTERVAL_MIN));
    if keep_alive_secs == 0 {
        return Some(of_client.map_or(PROBE_INTERVAL, |own| own.min(PROBE_INTERVAL)));
    }
    let silence = Duration::from_millis(u64::from(keep_alive_secs) * 1500);
    of_client.filter(|_| idle_timeout < Some(silence))
}

/// quinn sends PING frames only at an interval that is fixed before the handshake. A window that has grown is announced with
/// MAX_DATA, which the client has to acknowledge just the same.
fn probe(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES - 1));
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
}
