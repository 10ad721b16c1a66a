// SPDX-License-Identifier: Apache-2.0
//! The address of a client behind reverse proxies, from `X-Forwarded-For`.
//!
//! Each proxy appends the address that it got the request from. Only the entries that trusted proxies wrote can be
//! believed, so the list is read from the right. A client can write anything further left.

use std::fmt::Debug;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use super::WebSocketError;

/// The reverse proxies that a listener trusts.
pub trait ReverseProxies: Debug + Send + Sync + RefUnwindSafe {
    /// Whether `address` is a trusted proxy. An IPv4 address is never given in its IPv6 form.
    fn contains(&self, address: IpAddr) -> bool;
}

/// Finds a request's client address from its sender and the listener's trusted proxies.
#[derive(Debug)]
pub(crate) struct Forwarding {
    proxies: Arc<dyn ReverseProxies>,
    /// The socket's peer address, or the address in a PROXY header.
    pub(crate) peer: SocketAddr,
    /// The client's address, known once the request is accepted.
    client: Option<SocketAddr>,
}

impl Forwarding {
    pub(crate) const fn new(proxies: Arc<dyn ReverseProxies>, peer: SocketAddr) -> Self {
        Self {
            proxies,
            peer,
            client: None,
        }
    }

    /// Whether the peer is a trusted reverse proxy. Only then is its `X-Forwarded-For` read.
    pub(crate) fn is_trusted(&self) -> bool {
        self.proxies.contains(self.peer.ip().to_canonical())
    }

    pub(crate) const fn client(&self) -> Option<SocketAddr> {
        self.client
    }

    /// Determines the client's address: the rightmost of the `X-Forwarded-For` `entries` that is no trusted proxy. If all
    /// entries are trusted proxies, it is the leftmost. Without entries, it is `peer`.
    pub(super) fn follow<'a>(
        &mut self,
        entries: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> Result<(), WebSocketError> {
        let (mut client, mut is_proxy) = (self.peer, true);
        for entry in entries.rev() {
            match address(entry) {
                Some(address) if is_proxy => {
                    client = address;
                    is_proxy = self.proxies.contains(address.ip());
                }
                Some(_) => {}
                // the client's address is already found; further left, a proxy in the client's own network may withhold an
                // address
                None if !is_proxy && (entry.is_empty() || entry == b"unknown") => {}
                None => return Err(WebSocketError::ForwardedFor),
            }
        }
        self.client = Some(client);
        Ok(())
    }
}

/// Parses one entry of `X-Forwarded-For`: `192.0.2.7`, `2001:db8::7` or `[2001:db8::7]`, which get port 0; `192.0.2.7:4711`
/// or `[2001:db8::7]:4711`.
fn address(entry: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(entry).ok()?;
    let bracketed = || {
        let inner = text.strip_prefix('[')?.strip_suffix(']')?;
        inner.parse::<Ipv6Addr>().ok().map(IpAddr::V6)
    };
    let (ip, port) = match text.parse::<SocketAddr>() {
        Ok(address) => (address.ip(), address.port()),
        Err(_) => (text.parse().ok().or_else(bracketed)?, 0),
    };
    Some(SocketAddr::new(ip.to_canonical(), port))
}
