// SPDX-License-Identifier: Apache-2.0
//! Settings of the MQTT and HTTP listeners, with their certificates.

use std::collections::BTreeMap;

use corqtt_codec::Rewrites;

use super::Builder;
use super::mqtt::has_placeholder;
use crate::choices::{AuthSource, AuthWay, CertificateTenant, CertificateUser, ListenerKind};
use crate::error::Problem;
use crate::layers::{Origin, Values};
use crate::paths;
use crate::sources::SourceSettings;
use crate::value::{Address, Cidr};
use crate::view::View;
use crate::{AuthSettings, HttpSettings, ListenerSettings, ListenerSocket, TlsSettings};

impl Builder<'_> {
    /// All MQTT listeners; those of `mqtt.listeners` come first.
    pub(super) fn listeners(
        &mut self,
        auth: &AuthSettings,
        sources: &SourceSettings,
    ) -> Vec<ListenerSettings> {
        let blocks = self.values.items("mqtt.listeners");
        let (mut found, mut of_found) = (Vec::new(), Vec::new());
        for (origin, values) in blocks {
            if let Some(listener) = self.listener(origin, values, auth) {
                found.push(listener);
                of_found.push(values);
            }
        }
        let has_list = !found.is_empty();
        let values = self.values;
        let plain = |socket, is_named| ListenerSettings {
            is_named,
            ..ListenerSettings::new(socket)
        };

        let kinds: [(_, fn(_) -> _); 2] =
            [("tcp", ListenerSocket::Tcp), ("ws", ListenerSocket::Ws)];
        for (flag, socket) in kinds {
            let key = &format!("mqtt.{flag}");
            let is_named = values.named(key).is_some();
            if let Some(address) = values
                .get::<Option<_>>(key)
                .filter(|_| is_named || !has_list)
            {
                found.push(plain(socket(address), is_named));
            }
        }

        let mut by_flag = Vec::new();
        for (name, kind) in [
            ("--tls", ListenerKind::Tls),
            ("--wss", ListenerKind::Wss),
            ("mqtt.quic", ListenerKind::Quic),
        ] {
            if let Some((address, named)) = values.get::<Option<_>>(name).zip(values.named(name))
                && let Some(tls) = self.tls(kind, &named.origin, None)
            {
                by_flag.push(socket_with_tls(kind, address, tls));
            }
        }
        by_flag.extend(values.path("--unix").map(ListenerSocket::Unix));
        // a copy of the shown settings already lists the listener of a flag
        by_flag.retain(|socket| found.iter().all(|listed| listed.socket != *socket));
        found.extend(by_flag.into_iter().map(|socket| plain(socket, true)));
        if found.is_empty() && !self.program.is_embedded {
            self.problems.push(Problem::new(
                "no listener for clients is on; name one with --tcp=:1883",
            ));
        }
        name_listeners(&mut found);
        if blocks.is_empty() {
            self.check_certificate_is_used(&found);
        }
        self.limit_exposure(&mut found, auth);
        self.sources_of_listeners(sources, &mut found, &of_found);
        self.forward_on_unlisted(&mut found[of_found.len()..]);
        self.warn_of_forwarding_by_all(&found);
        self.check_certificate_proxies(&found, &of_found, auth, sources);
        found
    }

    /// `mqtt.forwarded-from` is only for the WebSocket listeners of `--ws` and `--wss`.
    fn forward_on_unlisted(&mut self, unlisted: &mut [ListenerSettings]) {
        let mut unused = self.values.named("mqtt.forwarded-from");
        for listener in unlisted {
            if let ListenerSocket::Ws(_) | ListenerSocket::Wss(..) = listener.socket {
                listener.forwarded_from = self.values.get("mqtt.forwarded-from");
                unused = None;
            }
        }
        if let Some(named) = unused {
            self.warn(format!(
                "{} does nothing without --ws or --wss; a listener in mqtt.listeners takes a forwarded-from of its own",
                named.origin
            ));
        }
    }

    fn warn_of_forwarding_by_all(&mut self, listeners: &[ListenerSettings]) {
        for ListenerSettings {
            id, forwarded_from, ..
        } in listeners
        {
            if let Some(all) = forwarded_from.iter().find(|range| range.prefix_bits == 0) {
                self.warn(format!(
                    "forwarded-from of listener {id} has {all}, so every client can choose its own address; list only the proxies"
                ));
            }
        }
    }

    /// `blocks` are those of the first `listeners`.
    fn check_certificate_proxies(
        &mut self,
        listeners: &[ListenerSettings],
        blocks: &[&Values],
        auth: &AuthSettings,
        sources: &SourceSettings,
    ) {
        let key = "mqtt.listeners[].proxy-certificates-from";
        for (listener, block) in listeners.iter().zip(blocks) {
            let ranges = &listener.proxy_certificates_from;
            let tls = listener.socket.tls();
            let problem = if ranges.is_empty() {
                continue;
            } else if ranges.iter().any(|range| range.prefix_bits == 0) {
                "a range of all addresses would let everybody log in as any user; list only the load balancers"
            } else if listener.proxy_protocol_from.is_empty() {
                "needs the PROXY header; list the load balancers in proxy-protocol-from too"
            } else if auth.certificate_user != CertificateUser::CommonName {
                "the PROXY header has only the common name; set auth.certificate-user to cn"
            } else if sources.certificate_tenant != CertificateTenant::Off {
                "the PROXY header has no tenant; use the listener's tenant or the users' in place of auth.certificate-tenant"
            } else if listener.auth.unwrap_or(auth.way) == AuthWay::Anonymous {
                "this listener checks no logins; remove auth: 0, or set auth.way"
            } else if tls.is_some_and(|tls| tls.ca_cert.is_some()) {
                "clients without a certificate would log in with the load balancer's; remove this listener's ca-cert"
            } else {
                continue;
            };
            self.problems.extend(block.problem(key, problem));
        }
    }

    /// Given a certificate, comqtt encrypts its tcp and ws listeners, so a comqtt file must not silently yield unencrypted
    /// listeners here. Not needed with `mqtt.listeners`, where each listener states its kind.
    fn check_certificate_is_used(&mut self, listeners: &[ListenerSettings]) {
        let is_on = |name| self.values.get::<Option<Address>>(name).is_some();
        if is_on("--tls") || is_on("--wss") {
            return;
        }
        if !is_on("mqtt.quic") {
            let text = "no listener uses this certificate; name one in mqtt.listeners, or with --tls=:8883 or --wss=:8084, and close \
                 those in the clear with --tcp=off --ws=off if all clients are to be encrypted, as comqtt did";
            return self.refuse("mqtt.tls.server-cert", text);
        }
        let plain = listeners
            .iter()
            .filter(|each| each.socket.tcp_address().is_some());
        let plain = Vec::from_iter(plain.map(|each| each.id.as_str())).join(" and ");
        if plain.is_empty() {
            return;
        }
        let text = format!(
            "applies only to the quic listener, not to {plain} as in comqtt; to encrypt all clients, add --tls=:1883 --wss=:1882 \
             --tcp=off --ws=off, and to keep listeners in the clear, list them in mqtt.listeners"
        );
        // a client of TLS notices a port in the clear, but nobody notices that strangers get in
        match self.values.path("mqtt.tls.ca-cert") {
            Some(_) => self.refuse("mqtt.tls.ca-cert", text),
            None => self.warn(format!("mqtt.tls {text}")),
        }
    }

    /// Builds the listener for one block of `mqtt.listeners`. Returns `None` and records a problem if that is impossible.
    fn listener(
        &mut self,
        origin: &Origin,
        values: &Values,
        auth: &AuthSettings,
    ) -> Option<ListenerSettings> {
        let name = |name: &str| format!("mqtt.listeners[].{name}");
        let kind = values.get(&name("kind"));
        let Some(text) = values.text(&name("address")) else {
            self.problems.push(
                origin.problem("a listener needs an address: HOST:PORT, :PORT, or a path for unix"),
            );
            return None;
        };
        let is_encrypted = matches!(
            kind,
            ListenerKind::Tls | ListenerKind::Wss | ListenerKind::Quic
        );
        let is_websocket = matches!(kind, ListenerKind::Ws | ListenerKind::Wss);
        let has_path = |key: &str| values.path(&name(key)).is_some();
        let certificates = [
            "tls.server-cert",
            "tls.server-key",
            "tls.server-chain",
            "tls.ca-cert",
            "tls.crl",
        ];
        let has_ranges = |key: &str| !values.get::<Vec<Cidr>>(&name(key)).is_empty();
        let mut refuse = |text: &str| self.problems.push(origin.problem(text));
        if !is_encrypted && certificates.into_iter().any(has_path) {
            refuse("tls is for kind: tls, wss or quic; this one would not be encrypted");
        }
        if !is_websocket && !values.texts(&name("allowed-origins")).is_empty() {
            refuse("allowed-origins is for kind: ws or wss");
        }
        if !is_websocket && has_ranges("forwarded-from") {
            refuse("forwarded-from is for kind: ws or wss; other kinds take proxy-protocol-from");
        }
        if !matches!(kind, ListenerKind::Tls | ListenerKind::Wss)
            && values.named(&name("tls.max-record-bytes")).is_some()
        {
            refuse("tls.max-record-bytes is for kind: tls or wss");
        }
        if kind == ListenerKind::Unix && has_ranges("proxy-protocol-from") {
            refuse("proxy-protocol-from is not for kind: unix, whose clients have no address");
        }
        if kind == ListenerKind::Quic && has_ranges("proxy-protocol-from") {
            refuse("proxy-protocol-from is not for kind: quic, which has no PROXY header");
        }
        let listener_auth: Option<AuthWay> = values.get(&name("auth"));
        if listener_auth.is_some_and(|way| way != AuthWay::Anonymous)
            && (auth.source == AuthSource::Free || auth.source_file.is_none())
            && !self.program.has_login_hook
        {
            refuse(
                "auth needs a source of credentials; name it with auth.datasource and auth.conf-path",
            );
        }
        let socket = if kind == ListenerKind::Unix {
            let path = paths::expand(&text, self.conf_dir)
                .map_err(|cause| self.problems.push(origin.problem(cause)));
            ListenerSocket::Unix(path.ok()?)
        } else {
            let Some(address) = Address::read(&text) else {
                self.problems.push(origin.problem(format_args!(
                    "{text:?} is not an address; expected HOST:PORT or :PORT for all interfaces"
                )));
                return None;
            };
            match kind {
                ListenerKind::Ws => ListenerSocket::Ws(address),
                ListenerKind::Tls | ListenerKind::Wss | ListenerKind::Quic => {
                    socket_with_tls(kind, address, self.tls(kind, origin, Some(values))?)
                }
                ListenerKind::Tcp | ListenerKind::Unix => ListenerSocket::Tcp(address),
            }
        };
        Some(ListenerSettings {
            mode: self.socket_mode(kind, values),
            rewrites: self.rewrites(values),
            ..ListenerSettings::read(socket, values)
        })
    }

    fn socket_mode(&mut self, kind: ListenerKind, listener: &Values) -> Option<u32> {
        let key = "mqtt.listeners[].mode";
        let problem = match u32::from_str_radix(&listener.text(key)?, 8) {
            _ if kind != ListenerKind::Unix => "is only for kind: unix",
            Ok(mode @ ..=0o777) => return Some(mode),
            _ => "expected permissions in octal, such as 0660",
        };
        self.problems.extend(listener.problem(key, problem));
        None
    }

    fn rewrites(&mut self, listener: &Values) -> Rewrites {
        let mut rewrites = Rewrites::default();
        for (origin, pair) in listener.items("mqtt.listeners[].rewrite") {
            let pattern = |side| pair.text(&format!("mqtt.listeners[].rewrite[].{side}"));
            let Some((client, broker)) = pattern("client").zip(pattern("broker")) else {
                let text = "a pair needs both client and broker, as in {client: evse/+kind/+id, broker: cp/+id/+kind}";
                self.problems.push(origin.problem(text));
                continue;
            };
            if has_placeholder(&client) || has_placeholder(&broker) {
                let text = "a pattern has no *, %u, %c or {NAME}; write +NAME for a level that varies, in both patterns";
                self.problems.push(origin.problem(text));
                continue;
            }
            let refused = rewrites.add(&client, &broker).err();
            self.problems.extend(refused.map(|why| origin.problem(why)));
        }
        rewrites
    }

    /// A listener's TLS settings. Certificate, key and CA are its own, else those of `mqtt.tls`. Returns `None` and records
    /// a problem if they are incomplete.
    fn tls(
        &mut self,
        kind: ListenerKind,
        origin: &Origin,
        own: Option<&Values>,
    ) -> Option<TlsSettings> {
        let path = |name: &str| {
            own.and_then(|own| own.path(&format!("mqtt.listeners[].tls.{name}")))
                .or_else(|| self.values.path(&format!("mqtt.tls.{name}")))
        };
        let (server_cert, server_key) = (path("server-cert"), path("server-key"));
        let ca_cert = path("ca-cert");
        let Some((server_cert, server_key)) = server_cert.zip(server_key) else {
            self.problems.push(
                origin.problem(
                    "needs a certificate; name mqtt.tls.server-cert and mqtt.tls.server-key",
                ),
            );
            return None;
        };
        let unlisted = Values::default();
        let mut tls = TlsSettings {
            ca_cert,
            server_cert,
            server_key,
            zero_rtt: self.values.bool("mqtt.tls.zero-rtt"),
            ..View::read(own.unwrap_or(&unlisted))
        };
        if tls.crl.is_some() && tls.ca_cert.is_none() {
            self.problems.push(origin.problem(
                "crl needs ca-cert: without it clients show no certificate that could be revoked",
            ));
            return None;
        }
        if kind != ListenerKind::Quic && tls.record_bytes_max.is_none() {
            tls.record_bytes_max = self.values.get("mqtt.tls.max-record-bytes");
        }
        Some(tls)
    }

    pub(super) fn http(&mut self) -> Option<HttpSettings> {
        let address = self.values.get::<Option<_>>("mqtt.http")?;
        let is_named = self.values.named("mqtt.http").is_some();
        let names_dashboard =
            self.values.named("dashboard-enable").is_some() && self.values.bool("dashboard-enable");
        if self.program.is_http_opt_in && !is_named && !names_dashboard {
            return None;
        }
        if !is_named {
            let text = "no address is set for HTTP, so the http listener is open to this machine only; \
                 --http=:8080 opens it, behind its login, to all";
            self.add_notice(log::Level::Info, text.to_owned());
        }
        Some(HttpSettings { address, is_named })
    }
}

fn socket_with_tls(kind: ListenerKind, address: Address, tls: TlsSettings) -> ListenerSocket {
    match kind {
        ListenerKind::Wss => ListenerSocket::Wss(address, tls),
        ListenerKind::Quic => ListenerSocket::Quic(address, tls),
        _ => ListenerSocket::Tls(address, tls),
    }
}

/// Gives each listener its id: `tcp`, `tcp-2` and so on.
fn name_listeners(listeners: &mut [ListenerSettings]) {
    let mut counts = BTreeMap::new();
    for listener in listeners {
        let protocol = listener.socket.protocol();
        listener.id = match counts.entry(protocol).and_modify(|n| *n += 1).or_insert(1) {
            1 => protocol.to_owned(),
            count => format!("{protocol}-{count}"),
        };
    }
}
