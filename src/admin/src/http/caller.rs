// SPDX-License-Identifier: Apache-2.0
//! What a request says about where it comes from.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::http::header::{AUTHORIZATION, COOKIE, HOST, ORIGIN};
use axum::http::{HeaderMap, request::Parts};
use cookie::Cookie;

use super::error::Failure;

/// Headers that proxies add. Some proxies add none.
const PROXIED: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];
/// The name of the cookie that holds a login's token.
pub(super) const COOKIE_NAME: &str = "token";

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller(pub(super) SocketAddr);

/// Where a request comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Remote {
    /// The connection's address, or the one that a proxy on this machine names.
    pub(super) address: IpAddr,
    /// It comes from loopback, and not through a proxy.
    pub(super) is_local: bool,
}

impl Remote {
    pub(super) fn of(request: &Parts) -> Self {
        let unknown = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let caller = request.extensions.get::<Caller>();
        let address = caller.map_or(unknown, |caller| caller.0.ip().to_canonical());
        let is_proxied = PROXIED
            .iter()
            .any(|name| request.headers.contains_key(*name));
        if !address.is_loopback() || !is_proxied {
            return Self {
                address,
                is_local: address.is_loopback(),
            };
        }
        // only the last entry is the proxy's own word
        let header = request
            .headers
            .get_all("x-forwarded-for")
            .iter()
            .next_back();
        let named =
            header.and_then(|list| list.to_str().ok()?.rsplit(',').next()?.trim().parse().ok());
        Self {
            address: named.unwrap_or(unknown),
            is_local: false,
        }
    }
}

/// The token of a request.
pub(super) enum Credential {
    Bearer(String),
    /// Browsers attach it to requests of other pages too.
    Cookie(String),
}

impl Credential {
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let words = headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.split_once(' '));
        if let Some((_, token)) = words.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        {
            return Some(Self::Bearer(token.trim().to_owned()));
        }
        let lines = headers.get_all(COOKIE).into_iter();
        let cookies =
            lines.flat_map(|line| Cookie::split_parse(String::from_utf8_lossy(line.as_bytes())));
        let ours = cookies
            .flatten()
            .find(|cookie| cookie.name() == COOKIE_NAME && !cookie.value().is_empty())?;
        Some(Self::Cookie(ours.value_trimmed().to_owned()))
    }

    pub(super) fn token(&self) -> &str {
        let (Self::Bearer(token) | Self::Cookie(token)) = self;
        token
    }
}

/// The host and port that the request was sent to.
pub(super) fn authority(request: &Parts) -> Result<&str, Failure> {
    // a request to a proxy names its target in the request line, which counts then (RFC 9112, section 3.2.2)
    let target = request.uri.authority().map(|authority| authority.as_str());
    let mut headers = request.headers.get_all(HOST).iter();
    let header = headers
        .next()
        .map(|header| header.to_str().unwrap_or_default());
    match (target.or(header), headers.next()) {
        (Some(named), None) => Ok(named),
        _ => Err(Failure::bad_request("a request has one Host header")),
    }
}

/// Whether a browser sent the request for a page of another origin.
pub(super) fn is_cross_origin(request: &Parts) -> bool {
    // pages cannot set this header, and it stays true behind a proxy that rewrites Host
    if let Some(site) = request.headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    request.headers.get(ORIGIN).is_some_and(|origin| {
        let page = origin
            .to_str()
            .ok()
            .and_then(|origin| origin.split_once("://"));
        !page
            .zip(authority(request).ok())
            .is_some_and(|((_, page), own)| page.eq_ignore_ascii_case(own))
    })
}
