// SPDX-License-Identifier: Apache-2.0
//! `--check`: validates the settings, and prints what would run with them.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, anyhow};
use corqtt_admin::Http;
use corqtt_auth as auth;
use corqtt_bridges as bridges;
use corqtt_cluster::is_member_directory;
use corqtt_events as events;
use corqtt_events::kafka;
use corqtt_redis::Connector;
use corqtt_settings::{
    ExtendedSettings, Level, Limit, Settings, SettingsError, StorageSync, StorageWay,
    without_secrets,
};
use corqtt_tls as tls;
use corqtt_transport::websocket::Origins;

/// What `--check` prints, and its exit code: 0 if no problem is found, else 1. Files and certificates are read; no address
/// is bound, no server is contacted and no store is opened.
#[must_use]
pub fn report(read: &Result<Settings, SettingsError>) -> (String, u8) {
    report_extended(&read.clone().map(Into::into))
}

/// Like [`report`], and also covers what only [`ExtendedSettings`] has: the roster file, listener options and access
/// warnings.
#[must_use]
pub fn report_extended(read: &Result<ExtendedSettings, SettingsError>) -> (String, u8) {
    let problems: Vec<String> = match read {
        Ok(settings) => match read_files(settings, corqtt_node::missing_here(settings)) {
            Ok((auth, bridge)) => return (would_run(settings, auth.as_ref(), bridge.as_ref()), 0),
            Err(problems) => problems,
        },
        Err(error) => error.problems().iter().map(ToString::to_string).collect(),
    };
    let mut text = String::from("corqtt would not start:\n");
    for problem in problems {
        line(&mut text, format_args!("  {problem}"));
    }
    (text, 1)
}

/// Reads the files that the settings name. The error has their problems, behind the `errors` that are known already.
pub(super) fn read_files(
    settings: &ExtendedSettings,
    mut errors: Vec<anyhow::Error>,
) -> Result<(Option<auth::Config>, Option<kafka::Config>), Vec<String>> {
    if settings.storage.way == StorageWay::Redis
        && let Err(error) = Connector::new(&settings.redis)
    {
        errors.push(anyhow!("redis: {error}"));
    }
    errors.extend(
        settings
            .http
            .iter()
            .filter_map(|http| Http::check(http, settings).err()),
    );
    errors.extend(
        settings
            .unusable_reasons()
            .into_iter()
            .map(anyhow::Error::msg),
    );
    errors.extend(bridges::check(&settings.mqtt_bridges));
    errors.extend(settings.sinks.iter().filter_map(|sink| {
        corqtt_sinks::check(sink)
            .with_context(|| format!("sink {}", sink.name))
            .err()
    }));
    errors.extend(start_errors(settings));
    errors.extend(events::Config::read(&settings.events).err());
    let roster_file = settings.roster_file.as_deref();
    errors.extend(roster_file.and_then(|path| corqtt_node::cluster::roster::read(path).err()));
    let auth = auth::Config::read(settings).map_err(|error| errors.push(error));
    let bridge = kafka::Config::of(settings).map_err(|error| {
        errors.extend(error.problems().iter().cloned().map(anyhow::Error::msg));
    });
    match (auth, bridge, errors.as_slice()) {
        (Ok(auth), Ok(bridge), []) => Ok((auth, bridge)),
        _ => Err(errors.iter().map(|error| format!("{error:#}")).collect()),
    }
}

/// Looks for errors in certificates, allowed origins, cluster secrets and directories that would stop a start.
fn start_errors(settings: &ExtendedSettings) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    for listener in &settings.listeners {
        let id = &listener.id;
        if let Some(files) = listener.socket.tls() {
            errors.extend(
                tls::terms(files, None)
                    .with_context(|| format!("listener {id}"))
                    .err(),
            );
        }
        let origins = Origins::new(listener.allowed_origins.iter().map(String::as_str), false);
        errors.extend(
            origins
                .with_context(|| format!("listener {id}: allowed-origins"))
                .err(),
        );
    }
    let cluster = settings.cluster.as_ref();
    if let Some(files) = cluster.and_then(|cluster| cluster.tls.as_ref()) {
        errors.extend(tls::identity(files).context("cluster.tls").err());
    }
    let secret_file = cluster.and_then(|cluster| cluster.secret_file.as_deref());
    if let Some(Ok(secrets)) = secret_file.map(corqtt_node::cluster::secrets::read) {
        errors.extend(
            corqtt_cluster::Identity::of_secrets(&secrets)
                .context("--cluster-secret-file")
                .err(),
        );
    }
    if cluster.is_none() && is_member_directory(&settings.raft_dir) {
        let directory = settings.raft_dir.display();
        errors.push(anyhow!("{directory} belongs to a node of a cluster; name its --members, or remove that directory"));
    }
    let is_embedded = matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall);
    let directories = [
        (
            "--storage-path",
            is_embedded.then_some(&*settings.storage.path),
        ),
        ("--raft-dir", cluster.map(|_| &*settings.raft_dir)),
        (
            "--log-file",
            settings.log.file.as_deref().and_then(Path::parent),
        ),
    ];
    let events = &settings.events;
    let of_ledger = (
        "events.path",
        (events.has_topics || !events.webhooks.is_empty()).then_some(&*events.directory),
    );
    let of_webhooks = events
        .webhooks
        .iter()
        .map(|of| ("events.webhooks.buffer.path", Some(&*of.directory)));
    for (flag, directory) in directories
        .into_iter()
        .chain([of_ledger])
        .chain(of_webhooks)
    {
        let existing = directory.and_then(|path| path.ancestors().find(|path| path.exists()));
        if let Some(file) = existing.filter(|path| !path.is_dir()) {
            errors.push(anyhow!(
                "{flag}: {} is a file, but a directory is needed; choose another path",
                file.display()
            ));
        }
    }
    errors
}

fn would_run(
    settings: &ExtendedSettings,
    auth: Option<&auth::Config>,
    bridge: Option<&kafka::Config>,
) -> String {
    let mut text = format!("corqtt {} would run:\n", env!("CARGO_PKG_VERSION"));
    let mut item = |name: &str, value: std::fmt::Arguments<'_>| {
        line(&mut text, format_args!("  {name}: {value}"))
    };

    item("node", format_args!("{}", settings.node_name));
    match &settings.cluster {
        None => item("cluster", format_args!("off, a single node")),
        Some(cluster) => item(
            "cluster",
            format_args!(
                "gossip {ip}:{}, links {ip}:{}, {} seeds",
                cluster.gossip_port,
                cluster.peer_port,
                cluster.members.len(),
                ip = cluster.bind_ip,
            ),
        ),
    }
    for listener in &settings.listeners {
        let mut text = format!("{} {}", listener.id, listener.socket.address());
        if let Some(bytes) = settings.record_bytes_max.get(&listener.id) {
            text.push_str(&format!(", records of at most {bytes} bytes"));
        }
        if let Some(ranges) = settings.forwarded_from.get(&listener.id) {
            let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
            text.push_str(&format!(", X-Forwarded-For from {}", ranges.join(" ")));
        }
        if let Some(tenant) = settings.sources.tenants.get(&listener.id) {
            text += &format!(", tenant {tenant}");
        }
        item("listener", format_args!("{text}"));
    }
    for of in &settings.mqtt_bridges {
        item(
            "mqtt bridge",
            format_args!(
                "{} to {}, rules: {} out, {} in",
                of.name,
                of.endpoints[0],
                of.outbound.len(),
                of.inbound.len()
            ),
        );
    }
    for sink in &settings.sinks {
        item("sink", format_args!("{} to {}", sink.name, sink.address()));
        for statement in corqtt_sinks::create_statements(sink) {
            item("  needs", format_args!("{statement}"));
        }
    }
    if let Some(http) = &settings.http {
        item("http", format_args!("{}", http.address));
    }
    match settings.shards {
        Some(shards) => item(
            "shards",
            format_args!("{shards}, {} driver", settings.runtime),
        ),
        None => item(
            "shards",
            format_args!("one per CPU, {} driver", settings.runtime),
        ),
    }
    if let Some(cpus) = &settings.cpus {
        item("cpus", format_args!("{cpus:?}"));
    }
    match (settings.storage.way, settings.storage.sync) {
        (way @ (StorageWay::Memory | StorageWay::Redis), _) => item("store", format_args!("{way}")),
        (way, sync) => {
            let path = settings.storage.path.display();
            match sync {
                StorageSync::Always => {
                    item("store", format_args!("{way} in {path}, synced always"))
                }
                StorageSync::Every(every) => item(
                    "store",
                    format_args!("{way} in {path}, synced every {every:?}"),
                ),
                StorageSync::Never => item("store", format_args!("{way} in {path}, never synced")),
            }
        }
    }
    match auth {
        Some(auth) => item("clients", format_args!("{}", auth.summary())),
        None => item("clients", format_args!("{}", settings.auth.way)),
    }
    if let Some(bridge) = bridge {
        item("bridge", format_args!("{bridge}"));
    }
    if settings.events.has_topics {
        item("events", format_args!("below $SYS/brokers/"));
    }
    for webhook in &settings.events.webhooks {
        let events: Vec<_> = webhook
            .selection
            .events
            .iter()
            .map(|name| name.name())
            .collect();
        let (name, url) = (&webhook.name, without_secrets(webhook.url.expose()));
        let signed = if webhook.secret_file.is_some() {
            "signed"
        } else {
            "not signed"
        };
        item(
            "webhook",
            format_args!("{name} to {url}, {signed}: {}", events.join(" ")),
        );
    }
    match settings.limits.connections {
        Limit::Derived if settings.has_quic() => item(
            "connections",
            format_args!("limit of open files less 512 or more, halved for QUIC"),
        ),
        Limit::Derived => item(
            "connections",
            format_args!("limit of open files less 512 or more"),
        ),
        Limit::None => item("connections", format_args!("no limit")),
        Limit::Max(max) => item("connections", format_args!("{max}")),
    }
    if settings.log.level == Level::Off {
        item("log", format_args!("off"));
    } else {
        let files = [
            &settings.log.file,
            &settings.log.info_file,
            &settings.log.error_file,
        ];
        let console = settings.log.console.then(|| "console".to_owned());
        let files = files
            .into_iter()
            .flatten()
            .map(|file| file.display().to_string());
        let outputs: Vec<String> = console.into_iter().chain(files).collect();
        item(
            "log",
            format_args!(
                "{}, {}, to {}",
                settings.log.level.filter().as_str().to_lowercase(),
                settings.log.format,
                outputs.join(" and ")
            ),
        );
    }

    if !settings.named.is_empty() {
        text.push_str("named settings:\n");
        for named in &settings.named {
            line(
                &mut text,
                format_args!(
                    "  {} = {} ({})",
                    named.name,
                    named.value.escape_debug(),
                    named.origin
                ),
            );
        }
    }
    let notices = settings.notices.iter().map(|notice| &notice.text);
    let notices = notices.filter(|text| !settings.access_warnings.contains(text));
    let expiring = tls::expiry::warnings();
    let notes: Vec<_> = notices.chain(&expiring).collect();
    if !notes.is_empty() {
        text.push_str("notes:\n");
        for note in notes {
            line(&mut text, format_args!("  {note}"));
        }
    }
    // warnings come last, where they are hardest to miss
    let of_settings = settings.access_warnings.iter().map(String::as_str);
    for warning in of_settings.chain(auth.into_iter().flat_map(auth::Config::warnings)) {
        line(&mut text, format_args!("WARNING: {warning}"));
    }
    text
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    // writing to a String cannot fail
    let _ = writeln!(text, "{line}");
}
