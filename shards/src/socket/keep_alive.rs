// SPDX-License-Identifier: Apache-2.0
//! Keeps the kernel from probing or ending a connection within its client's MQTT keep-alive.
//!
//! Errors are ignored: a Unix socket has no such timers, and a socket that is being reset needs none.

use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_user_timeout};

/// TCP keep-alive probes a client's host after this idle time. Accepted sockets inherit it from their listener.
pub(crate) const PROBES_AFTER: Duration = Duration::from_secs(60);
/// With the default `tcp_retries2`, Linux gives up on unacknowledged bytes after about this long (ms).
const RETRANSMISSIONS_MS: u32 = 900_000;

/// One and a half times the keep-alive, in ms: the silence at which the broker itself ends a connection.
const fn silence_ms(keep_alive_secs: u16) -> u32 {
    keep_alive_secs as u32 * 1500
}

/// A keep-alive of 0 changes nothing, since only the probes find such a client dead.
pub(crate) fn allow_silence(fd: &OwnedFd, keep_alive_secs: u16) {
    let silence_ms = silence_ms(keep_alive_secs);
    if Duration::from_millis(silence_ms.into()) >= PROBES_AFTER {
        let _ = set_socket_keepalive(fd, false);
    }
    if silence_ms > RETRANSMISSIONS_MS {
        let _ = set_tcp_user_timeout(fd, silence_ms);
    }
}

/// Closes a socket, whose unsent bytes the kernel then keeps no longer than those of any other.
pub(crate) fn close(fd: OwnedFd, keep_alive_secs: u16) {
    if silence_ms(keep_alive_secs) > RETRANSMISSIONS_MS {
        let _ = set_tcp_user_timeout(&fd, 0);
    }
}
