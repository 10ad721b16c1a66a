// SPDX-License-Identifier: Apache-2.0
//! Translates one listener: its address, WebSocket and TLS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use corqtt_codec::namespace::{NAME_RULE, is_name};
use corqtt_settings::{Address, Host};

use super::access::{Access, Certificate};
use super::authorities::Authorities;
use super::directive::{Directive, Section, address, words};
use super::files::Files;
use super::leftovers;
use super::report::Report;
use super::yaml::{Item, Map, Node};

/// A listener's directives, with the line that opens it. The listener of local-only mode has no such line.
pub(super) type Declared = (Option<Directive>, Socket, Section);

/// Where mosquitto listens if its configuration has no listener.
pub(super) const LOCAL_ONLY: &str = "localhost:1883";
const UNSEEN_CERTIFICATES: &str = "the import cannot see your clients' certificates, so check one with `openssl x509 -noout -text`: \
unlike mosquitto, corqtt refuses X.509 version 1, CA:TRUE, a critical certificatePolicies, P-521 keys, ECDSA with SHA-512 and \
more than three intermediates";

pub(super) enum Socket {
    Tcp(Address),
    Unix(PathBuf),
}

impl Socket {
    pub(super) fn of_listener(line: &Directive) -> anyhow::Result<Self> {
        match (line.number(0..=65_535)?, words(&line.value).nth(1)) {
            (0, Some(path)) => Ok(Self::Unix(line.absolute(path)?)),
            (0, None) => Err(line.error("port 0 needs the path of a Unix socket")),
            (port, host) => Self::tcp(line, host.unwrap_or_default(), port),
        }
    }

    pub(super) fn of_default(section: &mut Section) -> anyhow::Result<Self> {
        let port = section.number("port", 1..=65_535)?.unwrap_or(1883);
        match section.only("bind_address")? {
            Some(line) => Self::tcp(&line, line.first_word(), port),
            None => Ok(Self::Tcp(Address {
                host: Host::All,
                port: port.try_into()?,
            })),
        }
    }

    pub(super) fn local_only() -> Self {
        Self::Tcp(Address::read(LOCAL_ONLY).expect("the constant is an address"))
    }

    fn tcp(line: &Directive, host: &str, port: i64) -> anyhow::Result<Self> {
        address(host, port)
            .map(Self::Tcp)
            .ok_or_else(|| line.error("expected an IP address or a host name to listen on"))
    }

    /// For a WebSocket listener, mosquitto takes a name as that of a network interface. Returns why corqtt cannot listen there.
    fn resolve_interface(&mut self, is_websocket: bool) -> Option<&'static str> {
        let Self::Tcp(address) = self else {
            return None;
        };
        match &address.host {
            Host::Name(name) if name == "lo" => address.host = Host::Ip(Ipv4Addr::LOCALHOST.into()),
            Host::Name(name) if is_websocket && !name.contains('.') && !address.is_loopback() => {
                return Some("corqtt binds to addresses; name the address of the interface");
            }
            _ => {}
        }
        None
    }

    /// Applies `socket_domain`. Returns why more clients could reach this socket in corqtt than in mosquitto, if they could.
    fn narrow(&mut self, is_ipv6: Option<bool>) -> Option<&'static str> {
        let Self::Tcp(address) = self else {
            return None;
        };
        let ip: IpAddr = match (&address.host, is_ipv6) {
            (Host::Ip(ip), _) => *ip,
            (_, None) => return None,
            (Host::All, Some(false)) => Ipv4Addr::UNSPECIFIED.into(),
            (Host::All, Some(true)) => Ipv6Addr::UNSPECIFIED.into(),
            (_, Some(false)) if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            (_, Some(true)) if address.is_loopback() => Ipv6Addr::LOCALHOST.into(),
            _ => {
                return Some(
                    "corqtt binds a host name with IPv4 and IPv6; name an IP address instead of socket_domain",
                );
            }
        };
        address.host = Host::Ip(ip);
        (ip == Ipv6Addr::UNSPECIFIED).then_some(
            "on [::] corqtt also accepts IPv4; name one IPv6 address, or add a listener on 0.0.0.0 with the same port and directives",
        )
    }
}

pub(super) struct Listener {
    /// The line that opens it; `None` in local-only mode.
    pub(super) origin: Option<Directive>,
    pub(super) socket: Socket,
    pub(super) access: Access,
    pub(super) item: Item,
}

impl Listener {
    pub(super) fn read(
        origin: Option<Directive>,
        mut socket: Socket,
        access: Access,
        section: &mut Section,
        files: &mut Files,
        report: &mut Report,
    ) -> anyhow::Result<Self> {
        let is_ipv6 = section.choice("socket_domain", &[("ipv4", false), ("ipv6", true)])?;
        let is_websocket =
            section.choice("protocol", &[("mqtt", false), ("websockets", true)])? == Some(true);
        let of_interface = socket.resolve_interface(is_websocket);
        let mut obstacle = of_interface.or_else(|| socket.narrow(is_ipv6));
        let is_tls = ["certfile", "keyfile"]
            .into_iter()
            .all(|name| section.has(name));

        let mut block = Map::default();
        match &socket {
            Socket::Unix(path) => {
                block.set("kind", "unix");
                block.set("address", path.clone());
                if is_tls || is_websocket {
                    obstacle = Some(
                        "corqtt has neither TLS nor WebSocket on a Unix socket; use a TCP port",
                    );
                }
            }
            Socket::Tcp(address) => {
                let kind = match (is_websocket, is_tls) {
                    (false, false) => "tcp",
                    (false, true) => "tls",
                    (true, false) => "ws",
                    (true, true) => "wss",
                };
                block.set("kind", kind);
                block.set("address", address.to_string());
                let origins = section.all("websockets_origin");
                if is_websocket && !origins.is_empty() {
                    let origins = Vec::from_iter(origins.iter().map(Directive::first_word));
                    block.set("allowed-origins", Node::texts(&origins));
                } else if is_websocket && address.is_loopback() {
                    // mosquitto checks no Origin, and corqtt's default would refuse the pages behind a reverse proxy
                    block.set("allowed-origins", Node::texts(&["*"]));
                }
            }
        }
        if let (Socket::Tcp(address), Some(origin)) = (&socket, &origin)
            && is_websocket
            && matches!(address.host, Host::Ip(IpAddr::V4(_)))
        {
            report.note(origin, "corqtt listens only on this address; mosquitto with libwebsockets may have listened on all, so remove the address if clients use another");
        }
        let connections = section.number("max_connections", -1..=i64::MAX)?;
        block.set_some("max-connections", connections.filter(|&max| max > 0));
        if section.enabled("use_username_as_clientid")?.is_some() {
            block.set("username-as-client-id", true);
        }

        let mut listener = Self {
            origin,
            socket,
            access,
            item: block.into(),
        };
        if let Some(obstacle) = obstacle {
            listener.comment_out(obstacle, report);
        }
        if is_tls {
            listener.read_tls(section, files, report)?;
        }
        if let Some(line) = section.last("mount_point") {
            listener.mount(&line, report);
        }
        listener.item.is_commented_out |= leftovers::list(section, report);
        Ok(listener)
    }

    /// A mount point becomes a tenant, unless rules would then mean something else.
    fn mount(&mut self, line: &Directive, report: &mut Report) {
        let name = line.value.strip_suffix('/').unwrap_or_default();
        if !is_name(name) {
            return self.comment_out(
                &format!("a mount point becomes a tenant if it is a name and a slash; {NAME_RULE}"),
                report,
            );
        }
        self.item.block.set("tenant", name);
        report.note(line, format!("the listener's clients are in the tenant {name}, and are refused until you set mqtt.http and run `corqtt ctl tenants add {name}`, which outlasts a restart only if storage-way is not memory; other listeners and bridges reach its topics only as $tenants/{name}/, see docs/tenants.md"));
        if self.access.has_rules() {
            self.comment_out("mosquitto's rules include the mount point, and a tenant's do not; remove it from the rules", report);
        }
    }

    fn read_tls(
        &mut self,
        section: &mut Section,
        files: &mut Files,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let block = &mut self.item.block;
        let certfile = section.path("certfile")?;
        block.set_some("tls.server-cert", certfile.clone());
        block.set_some("tls.server-key", section.path("keyfile")?);
        if let Some(line) = section.last("tls_version") {
            match line.choice(&[
                ("tlsv1.3", Some("1.3")),
                ("tlsv1.2", Some("1.2")),
                ("tlsv1.1", None),
                ("tlsv1", None),
            ])? {
                Some(version) => block.set("tls.min-version", version),
                None => report.note(&line, "clients need TLS 1.2 or 1.3"),
            }
        }
        let uses_identity = section.enabled("use_identity_as_username")?.is_some();
        let mut authorities = Authorities::read(section)?;
        let chain = certfile.and_then(|own| authorities.server_chain(&own, files, report));
        let has_chain = chain.is_some();
        block.set_some("tls.server-chain", chain);
        let Some(required) = section.enabled("require_certificate")? else {
            // `ca-cert` would require a certificate of every client
            for line in authorities.lines().filter(|_| !has_chain) {
                report.note(line, "unused without require_certificate, since the certfile's chain needs nothing from it");
            }
            if uses_identity {
                self.comment_out(
                    "use_identity_as_username admits nobody here; add require_certificate true",
                    report,
                );
            }
            return Ok(());
        };
        report.note(&required, UNSEEN_CERTIFICATES);
        let crl = section.path("crlfile")?;
        block.set_some("tls.crl", crl.clone());
        match authorities.file(files, report)? {
            Some(path) => block.set("tls.ca-cert", path),
            None => self.comment_out(
                "require_certificate admits nobody here; add a cafile",
                report,
            ),
        }
        if let Some(why) = authorities.difference(crl.as_deref()) {
            self.comment_out(
                &format!("corqtt would admit other clients than mosquitto, since {why}"),
                report,
            );
        }
        self.access.certificate = Some(if uses_identity {
            // mosquitto prefers the common name to the subject
            section.all("use_subject_as_username");
            Certificate::ReplacesLogin
        } else {
            Certificate::BesideLogin
        });
        Ok(())
    }

    pub(super) fn comment_out(&mut self, why: &str, report: &mut Report) {
        self.item.is_commented_out = true;
        let origin = self.origin.as_ref().expect(
            "in local-only mode there is one listener, without TLS or an address of its own",
        );
        report.problem(origin, format!("the listener is commented out: {why}"));
    }
}
