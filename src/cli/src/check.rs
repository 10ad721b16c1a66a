// SPDX-License-Identifier: Apache-2.0
//! `--check`: validates the settings, and prints what would run with them.

mod notes;
mod upgrade;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use corqtt_admin::Http;
use corqtt_auth as auth;
use corqtt_bridges as bridges;
use corqtt_cluster::is_member_directory;
use corqtt_events as events;
use corqtt_events::kafka;
use corqtt_redis::Connector;
use corqtt_settings::ineffective::{self, Selector};
use corqtt_settings::{
    Level, Limit, OPTIONAL_DIRS, OPTIONAL_VARIABLES, Settings, SettingsError, StorageSync,
    StorageWay, without_secrets,
};
use corqtt_tls as tls;
use corqtt_transport::websocket::Origins;

/// What `--check` prints, and its exit code: 0 if no problem is found, else 1. Files and certificates are read; no address
/// is bound, no server is contacted and no store is opened.
#[must_use]
pub fn report(read: &Result<Settings, SettingsError>) -> (String, u8) {
    let (unchecked, problems): (Vec<String>, Vec<String>) = match read {
        Ok(settings) => match read_files(settings, corqtt_node::missing_here(settings)) {
            Ok((auth, bridge)) => return (would_run(settings, auth.as_ref(), bridge.as_ref()), 0),
            Err(problems) => {
                let folders = unmounted_folders();
                (problems.into_iter()).partition(|text| {
                    names_file_below(text, &folders) || names_optional_variable(text)
                })
            }
        },
        Err(error) => {
            let problems = error.problems().iter().map(ToString::to_string);
            problems.partition(|text| names_optional_variable(text))
        }
    };
    let mut text = String::from(match problems.is_empty() {
        true => "corqtt has found no error, but could not read all files:\n",
        false => "corqtt would not start:\n",
    });
    for problem in &problems {
        text += &format!("  {problem}\n");
    }
    for problem in unchecked {
        text += &format!("  not checked: {problem}\n");
    }
    (text, u8::from(!problems.is_empty()))
}

/// Those of the optional folders that are missing or empty. An empty volume of Kubernetes has entries that begin with `..`.
fn unmounted_folders() -> Vec<PathBuf> {
    let listed = std::env::var_os(OPTIONAL_DIRS).unwrap_or_default();
    let is_empty = |folder: &PathBuf| match folder.read_dir() {
        Ok(entries) => {
            (entries.flatten()).all(|entry| entry.file_name().as_encoded_bytes().starts_with(b".."))
        }
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    let folders = std::env::split_paths(&listed).flat_map(std::path::absolute);
    folders.filter(is_empty).collect()
}

fn names_file_below(problem: &str, folders: &[PathBuf]) -> bool {
    let words = problem.split([' ', ':', ',', ';', '"', '(', ')']);
    let paths = words.filter(|word| word.contains('/'));
    (paths.flat_map(std::path::absolute))
        .any(|path| folders.iter().any(|folder| path.starts_with(folder)))
}

/// Whether the problem is that a path needs a variable which may be unset here. `*` stands for all variables.
fn names_optional_variable(problem: &str) -> bool {
    let unset = (problem.split_once("the environment variable "))
        .and_then(|(_, rest)| rest.split_once(" is not set"));
    let listed = std::env::var(OPTIONAL_VARIABLES).unwrap_or_default();
    unset.is_some_and(|(name, _)| listed.split(':').any(|each| each == name || each == "*"))
}

/// Reads the files that the settings name. The error has their problems, behind the `errors` that are known already.
pub(super) fn read_files(
    settings: &Settings,
    mut errors: Vec<anyhow::Error>,
) -> Result<(Option<auth::Config>, Option<kafka::Config>), Vec<String>> {
    if settings.storage.way == StorageWay::Redis
        && let Err(error) = Connector::new(&settings.redis)
    {
        errors.push(anyhow!("redis: {error}"));
    }
    if let Some(http) = &settings.http {
        errors.extend(Http::check(http, settings).err());
    }
    let unusable = settings.unusable_reasons();
    errors.extend(unusable.into_iter().map(anyhow::Error::msg));
    errors.extend(bridges::check(&settings.mqtt_bridges));
    errors.extend(settings.sinks.iter().filter_map(|sink| {
        corqtt_sinks::check(sink)
            .with_context(|| format!("sink {}", sink.name))
            .err()
    }));
    errors.extend(start_errors(settings));
    errors.extend(corqtt_store::check_engine(settings).err());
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
fn start_errors(settings: &Settings) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    let mut note = |error: Option<anyhow::Error>, what: &str| {
        errors.extend(error.map(|error| error.context(what.to_owned())))
    };
    for listener in &settings.listeners {
        let id = &listener.id;
        if let Some(files) = listener.socket.tls() {
            let read = tls::ListenerCertificates::read(id, files);
            note(read.err(), &format!("listener {id}"));
        }
        let origins = Origins::new(listener.allowed_origins.iter().map(String::as_str), false);
        let what = format!("listener {id}: allowed-origins");
        note(origins.err().map(Into::into), &what);
    }
    let cluster = settings.cluster.as_ref();
    if let Some(files) = cluster.and_then(|cluster| cluster.tls.as_ref()) {
        note(tls::identity(files).err(), "cluster.tls");
    }
    let secret_file = cluster.and_then(|cluster| cluster.secret_file.as_deref());
    if let Some(Ok(secrets)) = secret_file.map(corqtt_node::cluster::secrets::read) {
        let identity = corqtt_cluster::Identity::of_secrets(&secrets);
        note(identity.err().map(Into::into), "--cluster-secret-file");
    }
    if cluster.is_none() && is_member_directory(&settings.raft_dir) {
        let directory = settings.raft_dir.display();
        errors.push(anyhow!("{directory} belongs to a node of a cluster; name its --members, or remove that directory"));
    }
    let (events, mut directories) = (&settings.events, Vec::<(_, &Path)>::new());
    if matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall) {
        directories.push(("--storage-path", &settings.storage.path));
    }
    directories.extend(cluster.map(|_| ("--raft-dir", &*settings.raft_dir)));
    let of_log = settings.log.file.as_deref().and_then(Path::parent);
    directories.extend(of_log.map(|path| ("--log-file", path)));
    if events.has_topics || !events.webhooks.is_empty() {
        directories.push(("events.path", &events.directory));
    }
    for (flag, directory) in directories {
        let existing = directory.ancestors().find(|path| path.exists());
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
    settings: &Settings,
    auth: Option<&auth::Config>,
    bridge: Option<&kafka::Config>,
) -> String {
    let mut text = format!("corqtt {} would run:\n", env!("CARGO_PKG_VERSION"));
    let mut item = |name: &str, value: &dyn Display| text += &format!("  {name}: {value}\n");
    list_addresses(settings, &mut item);
    list_shards_and_store(settings, &mut item);
    match auth {
        Some(auth) => item("clients", &auth.summary()),
        None => item("clients", &settings.auth.way),
    }
    if let Some(bridge) = bridge {
        item("bridge", bridge);
    }
    list_events(settings, &mut item);
    list_limit_and_log(settings, &mut item);
    add_remarks(&mut text, settings, auth, bridge);
    text
}

fn list_addresses(settings: &Settings, item: &mut impl FnMut(&str, &dyn Display)) {
    item("node", &settings.node_name);
    let cluster = settings.cluster.as_ref().map(|cluster| {
        let (ip, gossip, links) = (cluster.bind_ip, cluster.gossip_port, cluster.peer_port);
        let seeds = cluster.members.len();
        format!("gossip {ip}:{gossip}, links {ip}:{links}, {seeds} seeds")
    });
    let cluster = cluster.as_deref().unwrap_or("off, a single node");
    item("cluster", &cluster);
    for listener in &settings.listeners {
        let mut text = format!("{} {}", listener.id, listener.socket.address());
        if let Some(bytes) = listener.socket.tls().and_then(|tls| tls.record_bytes_max) {
            text += &format!(", records of at most {bytes} bytes");
        }
        for (what, ranges) in [
            ("X-Forwarded-For", &listener.forwarded_from),
            ("client certificates", &listener.proxy_certificates_from),
        ] {
            if !ranges.is_empty() {
                let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
                text += &format!(", {what} from {}", ranges.join(" "));
            }
        }
        if let Some(tenant) = &listener.tenant {
            text += &format!(", tenant {tenant}");
        }
        item("listener", &text);
        for pair in listener.rewrites.pairs() {
            item("  rewrites", pair);
        }
    }
    for bridge in &settings.mqtt_bridges {
        let rules = format!("{} out, {} in", bridge.outbound.len(), bridge.inbound.len());
        let (name, remote) = (&bridge.name, &bridge.endpoints[0]);
        let text = format!("{name} to {remote}, rules: {rules}");
        item("mqtt bridge", &text);
    }
    for sink in &settings.sinks {
        item("sink", &format!("{} to {}", sink.name, sink.address()));
        for statement in corqtt_sinks::create_statements(sink) {
            item("  needs", &statement);
        }
    }
    if let Some(http) = &settings.http {
        item("http", &http.address);
    }
}

fn list_shards_and_store(settings: &Settings, item: &mut impl FnMut(&str, &dyn Display)) {
    let shards = settings.shards.map(|count| count.to_string());
    let shards = shards.as_deref().unwrap_or("one per CPU");
    item("shards", &format!("{shards}, {} driver", settings.runtime));
    if let Some(cpus) = &settings.cpus {
        item("cpus", &format!("{cpus:?}"));
    }
    let sync = match settings.storage.sync {
        StorageSync::Always => "synced always",
        StorageSync::Every(every) => &format!("synced every {every:?}"),
        StorageSync::Never => "never synced",
    };
    let path = settings.storage.path.display();
    match settings.storage.way {
        way @ (StorageWay::Memory | StorageWay::Redis) => item("store", &way),
        way => item("store", &format!("{way} in {path}, {sync}")),
    }
}

fn list_events(settings: &Settings, item: &mut impl FnMut(&str, &dyn Display)) {
    if settings.events.has_topics {
        item("events", &"below $SYS/brokers/");
    }
    for webhook in &settings.events.webhooks {
        let events = webhook.selection.events.iter().map(|name| name.name());
        let events = Vec::from_iter(events).join(" ");
        let (name, url) = (&webhook.name, without_secrets(webhook.url.expose()));
        let signed = webhook
            .secret_file
            .as_ref()
            .map_or("not signed", |_| "signed");
        item("webhook", &format!("{name} to {url}, {signed}: {events}"));
    }
}

fn list_limit_and_log(settings: &Settings, item: &mut impl FnMut(&str, &dyn Display)) {
    let connections = match settings.limits.connections {
        Limit::Derived if settings.has_quic() => {
            "limit of open files less 512 or more, halved for QUIC"
        }
        Limit::Derived => "limit of open files less 512 or more",
        Limit::None => "no limit",
        Limit::Max(max) => &max.to_string(),
    };
    item("connections", &connections);
    let log = &settings.log;
    if log.level == Level::Off {
        item("log", &"off");
    } else {
        let console = log.console.then(|| "console".to_owned());
        let files = [&log.file, &log.info_file, &log.error_file].into_iter();
        let files = files.flatten().map(|file| file.display().to_string());
        let outputs = Vec::from_iter(console.into_iter().chain(files)).join(" and ");
        let level = log.level.filter().as_str().to_lowercase();
        item("log", &format!("{level}, {}, to {outputs}", log.format));
    }
}

fn add_remarks(
    text: &mut String,
    settings: &Settings,
    auth: Option<&auth::Config>,
    bridge: Option<&kafka::Config>,
) {
    if !settings.named.is_empty() {
        text.push_str("named settings:\n");
        for named in &settings.named {
            let (name, value, origin) = (&named.name, named.value.escape_debug(), &named.origin);
            *text += &format!("  {name} = {value} ({origin})\n");
        }
    }
    let selectors = ineffective::selectors(&settings.in_force);
    let selectors = selectors.iter().chain(bridge.map(kafka::Config::selector));
    let mut warnings = Vec::from_iter(selectors.flat_map(Selector::warnings));
    warnings.extend_from_slice(&settings.access_warnings);
    let notices = settings.notices.iter().map(|notice| &notice.text);
    let notices = notices.filter(|text| !warnings.contains(text));
    let expiring = tls::expiry::warnings();
    let of_rules = auth.map(|auth| auth.notes(settings)).unwrap_or_default();
    let of_logins = auth.map(|auth| auth.login_notes(settings));
    let of_defaults = notes::of_settings(settings, bridge.is_some());
    let of_upgrade = upgrade::notes(settings, bridge.is_some());
    let notes: Vec<_> = notices
        .chain(&expiring)
        .chain(&of_rules)
        .chain(of_logins.iter().flatten())
        .chain(&of_defaults)
        .chain(&of_upgrade)
        .collect();
    if !notes.is_empty() {
        text.push_str("notes:\n");
        for note in notes {
            *text += &format!("  {note}\n");
        }
    }
    // warnings come last, where they are hardest to miss
    let of_settings = warnings.iter().map(String::as_str);
    for warning in of_settings.chain(auth.into_iter().flat_map(auth::Config::warnings)) {
        *text += &format!("WARNING: {warning}\n");
    }
}
