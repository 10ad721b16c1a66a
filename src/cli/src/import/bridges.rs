// SPDX-License-Identifier: Apache-2.0
//! Translates each `connection` into a block of `mqtt.bridges`.

use std::collections::BTreeSet;
use std::path::Path;

use corqtt_settings::{Host, host_name};

use super::directive::{Directive, Section, address, is_name_char, split_word, words};
use super::files::Files;
use super::general::PACKET_BYTES_MAX;
use super::report::Report;
use super::yaml::{Item, Map, Node};
use super::{authorities, leftovers};

/// Leaves room for the suffix that makes a name unique.
const NAME_CHARS_MAX: usize = 100;
/// mosquitto raises a shorter keep-alive to this.
const KEEPALIVE_SECS_MIN: i64 = 5;
const INFLIGHT_MAX: i64 = 8192;
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs";

pub(super) fn translate(
    bridges: Vec<(Directive, Section)>,
    inflight_max: i64,
    settings: &mut Map,
    files: &mut Files,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (mut items, mut names) = (Vec::new(), BTreeSet::new());
    for (connection, mut section) in bridges {
        let name = unique_name(connection.first_word(), &mut names);
        if name != connection.first_word() {
            report.note(&connection, format!("the bridge is named {name}"));
        }
        let block = bridge(
            &name,
            &connection,
            &mut section,
            inflight_max,
            files,
            report,
        )?;
        items.push(Item {
            block,
            is_commented_out: leftovers::list(&mut section, report),
        });
    }
    if !items.is_empty() {
        settings.set("mqtt.bridges", Node::List(items));
    }
    Ok(())
}

/// A valid name of a bridge, which is also safe in the name of a file.
fn unique_name(written: &str, taken: &mut BTreeSet<String>) -> String {
    let valid = |(index, c): (usize, char)| match c.is_ascii_alphanumeric()
        || index > 0 && is_name_char(c)
    {
        true => c,
        false => '_',
    };
    let base: String = written
        .char_indices()
        .take(NAME_CHARS_MAX)
        .map(valid)
        .collect();
    let (mut name, mut count) = (base.clone(), 1);
    while !taken.insert(name.clone()) {
        count += 1;
        name = format!("{base}-{count}");
    }
    name
}

fn bridge(
    name: &str,
    connection: &Directive,
    section: &mut Section,
    inflight_max: i64,
    files: &mut Files,
    report: &mut Report,
) -> anyhow::Result<Map> {
    let topics = section.all("topic");
    let Some(addresses) = section.only("address")?.filter(|_| !topics.is_empty()) else {
        return Err(connection.error("a bridge needs an address line and a topic line"));
    };
    let is_tls = ["bridge_cafile", "bridge_capath", "bridge_psk"]
        .into_iter()
        .any(|name| section.has(name));
    let protocols = [("mqttv31", "3.1"), ("mqttv311", "3.1.1"), ("mqttv50", "5")];
    // the remote may have a session and rules for mosquitto's default id
    let client_id = section
        .text("remote_clientid")?
        .unwrap_or_else(|| format!("{}.{}", host_name(), connection.first_word()));

    let mut block = Map::default();
    block.set("name", name);
    block.set("address", urls(&addresses, is_tls)?);
    let protocol = section.choice("bridge_protocol_version", &protocols)?;
    block.set("protocol", protocol.unwrap_or("3.1.1"));
    block.set("client-id", client_id);
    if let Some(username) = section.text("remote_username")? {
        block.set("username", username);
        if let Some(password) = section.text("remote_password")? {
            block.set(
                "password-file",
                files.add_secret(&format!("bridge-{name}.secret"), password + "\n"),
            );
        }
    }
    let keepalive = section.number("keepalive_interval", 0..=65_535)?;
    let packet_bytes = section.number("bridge_max_packet_size", 0..=i64::MAX)?;
    block.set_some(
        "keepalive",
        keepalive.map(|secs| format!("{}s", secs.max(KEEPALIVE_SECS_MIN))),
    );
    block.set_some(
        "max-packet-size",
        packet_bytes.filter(|max| (1..PACKET_BYTES_MAX).contains(max)),
    );
    // a remote that has worked with mosquitto's window may drop what exceeds it
    block.set_some(
        "max-inflight",
        Some(inflight_max.min(INFLIGHT_MAX)).filter(|max| *max > 0),
    );
    block.set_some("clean-session", section.switch("cleansession")?);
    block.set_some("try-private", section.switch("try_private")?);
    block.set_some("retain", section.switch("bridge_outgoing_retain")?);
    block.set(
        "notifications",
        section.switch("notifications")?.unwrap_or(true),
    );
    block.set_some("notification-topic", section.text("notification_topic")?);
    block.set_some(
        "notifications-local-only",
        section.switch("notifications_local_only")?,
    );
    if is_tls {
        tls(connection, section, &mut block, files, report)?;
    }
    block.set(
        "topics",
        Node::List(topics.iter().map(rule).collect::<Result<_, _>>()?),
    );
    Ok(block)
}

fn urls(line: &Directive, is_tls: bool) -> anyhow::Result<Node> {
    let scheme = if is_tls { "mqtts" } else { "mqtt" };
    let url = |word: &str| {
        // mosquitto's default port is the same with TLS
        let (host, port) = word.rsplit_once(':').unwrap_or((word, "1883"));
        let address =
            address(host, port).filter(|address| address.host != Host::All && address.port != 0)?;
        Some(format!("{scheme}://{address}"))
    };
    match words(&line.value).map(url).collect::<Option<Vec<_>>>() {
        Some(urls) if !urls.is_empty() => Ok(Node::texts(&urls)),
        _ => Err(line.error("expected HOST or HOST:PORT, with spaces between several")),
    }
}

fn tls(
    connection: &Directive,
    section: &mut Section,
    block: &mut Map,
    files: &mut Files,
    report: &mut Report,
) -> anyhow::Result<()> {
    let cafile = section.path("bridge_cafile")?;
    // the system's authorities are corqtt's default, and a copy of them would go stale
    let capath = section
        .only("bridge_capath")?
        .filter(|line| cafile.is_some() || Path::new(&line.value) != Path::new(SYSTEM_AUTHORITIES));
    let ca_cert = authorities::ca_cert(cafile, capath, files, report)?;
    if ca_cert.is_some() {
        report.note(connection, "if the remote's certificate is of version 1, or has its host only as common name, name that certificate itself in tls.ca-cert");
    }
    block.set_some("tls.ca-cert", ca_cert);
    block.set_some("tls.client-cert", section.path("bridge_certfile")?);
    block.set_some("tls.client-key", section.path("bridge_keyfile")?);
    block.set_some(
        "tls.alpn",
        section
            .text("bridge_alpn")?
            .map(|name| Node::texts(&[name])),
    );
    Ok(())
}

/// `topic FILTER [DIRECTION [QOS [LOCAL-PREFIX [REMOTE-PREFIX]]]]`, where `""` is empty.
fn rule(line: &Directive) -> anyhow::Result<Item> {
    let quoted = line
        .value
        .strip_prefix('"')
        .and_then(|rest| rest.split_once('"'));
    let (filter, rest) = quoted.unwrap_or_else(|| split_word(&line.value));
    let mut words = words(rest);
    let direction = words.next().unwrap_or("out").to_ascii_lowercase();
    if !matches!(&*direction, "out" | "in" | "both") {
        return Err(line.error("expected out, in or both after the filter"));
    }
    let Ok(qos @ 0..=2) = words.next().unwrap_or("0").parse::<i64>() else {
        return Err(line.error("expected QoS 0, 1 or 2 after the direction"));
    };
    let mut block = Map::default();
    block.set("filter", filter);
    block.set("direction", direction);
    block.set("qos", qos);
    for key in ["local-prefix", "remote-prefix"] {
        block.set_some(key, words.next().filter(|prefix| *prefix != "\"\""));
    }
    Ok(block.into())
}
