// SPDX-License-Identifier: Apache-2.0
//! Binds the addresses of the MQTT listeners, and loads their certificates.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use corqtt_settings::{self as settings, Address, Cidr, ListenerSettings, ListenerSocket};
use corqtt_shards::{Bound, Listener, Network, Networks, bind, bind_udp, bind_unix, open_each};
use corqtt_tls::ListenerCertificates;
use corqtt_transport::websocket::Origins;

/// Fails if two listeners have the same TCP address. With SO_REUSEPORT both binds can succeed, and the kernel would spread
/// the connections over both. The check of the settings did not resolve host names; this one sees the bound addresses.
pub fn distinct(
    listeners: &[Listener],
    http: impl Iterator<Item = SocketAddr>,
) -> anyhow::Result<()> {
    let of_clients = listeners.iter();
    let of_clients =
        of_clients.filter_map(|each| Some((each.id.as_str(), each.bound.ip()?.into())));
    let of_http = http.map(|address| ("http", address.into()));
    let all: Vec<(&str, Address)> = of_clients.chain(of_http).collect();
    match settings::shared_addresses(&all).into_iter().next() {
        Some(text) => Err(anyhow::Error::msg(text)),
        None => Ok(()),
    }
}

/// Binds a listener's addresses, of which a host name may have several. Appends its certificates to `certificates`.
pub(super) fn listen(
    listener: &ListenerSettings,
    certificates: &mut Vec<ListenerCertificates>,
) -> anyhow::Result<Vec<Listener>> {
    let id = &listener.id;
    let resolve = |address: &Address| {
        let resolved = address.resolve();
        resolved.with_context(|| format!("listener {id}: {address} cannot be resolved"))
    };
    let bound: Vec<Bound> = match &listener.socket {
        ListenerSocket::Tcp(address)
        | ListenerSocket::Ws(address)
        | ListenerSocket::Tls(address, _)
        | ListenerSocket::Wss(address, _) => {
            open_each(resolve(address)?, |address| bind(id, address))?
        }
        ListenerSocket::Unix(path) => {
            let mode = listener.mode.unwrap_or(ListenerSettings::DEFAULT_MODE);
            vec![bind_unix(id, path, mode)?]
        }
        ListenerSocket::Quic(address, _) => {
            open_each(resolve(address)?, |address| bind_udp(id, address))?
        }
    };
    let read = |files| ListenerCertificates::read(id, files);
    let tls = listener.socket.tls().map(read).transpose();
    let tls = tls.with_context(|| format!("listener {id}"))?;
    certificates.extend(tls.clone());
    let is_websocket = matches!(
        listener.socket,
        ListenerSocket::Ws(_) | ListenerSocket::Wss(..)
    );
    let listeners = bound.into_iter().map(|bound| {
        let is_loopback = bound.ip().is_none_or(|address| address.ip().is_loopback());
        let allowed = listener.allowed_origins.iter().map(String::as_str);
        let origins = Origins::new(allowed, is_loopback)
            .with_context(|| format!("listener {id}: allowed-origins"))?;
        Ok(Listener {
            id: id.clone(),
            bound: Arc::new(bound),
            proxies: networks(&listener.proxy_protocol_from),
            certificate_proxies: networks(&listener.proxy_certificates_from),
            reverse_proxies: (!listener.forwarded_from.is_empty())
                .then(|| Arc::new(networks(&listener.forwarded_from))),
            tenant: listener.tenant.clone(),
            username_as_client_id: listener.username_as_client_id,
            certificates: tls.as_ref().map(ListenerCertificates::certificates),
            rewrites: (!listener.rewrites.pairs().is_empty())
                .then(|| Arc::new(listener.rewrites.clone())),
            origins: is_websocket.then(|| Arc::new(origins)),
            connections_max: listener
                .connections_max
                .map_or(0, |max| usize::try_from(max).unwrap_or(usize::MAX)),
        })
    });
    listeners.collect()
}

fn networks(ranges: &[Cidr]) -> Networks {
    let network = |range: &Cidr| Network {
        address: range.network,
        prefix_bits: range.prefix_bits,
    };
    Networks(ranges.iter().map(network).collect())
}
