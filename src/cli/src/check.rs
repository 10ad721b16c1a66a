// SPDX-License-Identifier: Apache-2.0
//! `--check`: validates the settings, and prints what would run with them.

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
    Address, AuthWay, Level, Limit, ListenerSettings, ListenerSocket, OPTIONAL_DIRS,
    OPTIONAL_VARIABLES, Settings, SettingsError, StorageSync, StorageWay, without_secrets,
};
use corqtt_tls as tls;
use corqtt_topics::Strategy;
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

/// Says for what loopback is not enough, unless the settings have chosen that.
fn local_callers_note(settings: &Settings) -> Option<String> {
    let is_open = |listener: &ListenerSettings| {
        let is_local = match &listener.socket {
            ListenerSocket::Quic(address, _) => address.is_loopback(),
            socket => socket.tcp_address().is_none_or(Address::is_loopback),
        };
        is_local && listener.auth.unwrap_or(settings.auth.way) == AuthWay::Anonymous
    };
    let login = &settings.login;
    if settings.http.is_none() || login.requires_login {
        return None;
    }
    let (file, naming) = match &login.tokens_file {
        Some(file) => (file.display().to_string(), ""),
        None => ("FILE".to_owned(), "set dashboard.tokens-file to FILE, "),
    };
    let token = format!(
        "give each script a token: run `corqtt dashboard token {file} NAME --role=admin` as the broker's user, {naming}\
         and let the script send the header Authorization: Bearer TOKEN"
    );
    if !settings.listeners.iter().all(is_open) {
        return login.tokens_file.is_none().then(|| {
            format!("every change over HTTP needs a login, also to drain or remove a node from this machine; {token}")
        });
    }
    let has_chosen = login.trusts_loopback || settings.names("dashboard.trust-loopback");
    (!has_chosen).then(|| {
        format!(
            "HTTP callers on this machine need a login for messages, clients and changes, except corqtt ctl as the broker's user; \
             write dashboard.require-login: false to trust every local program and proxy, or {token}"
        )
    })
}

/// Names the Unix sockets whose mode is not written.
fn socket_notes(settings: &Settings) -> Vec<String> {
    let notes = settings.listeners.iter().filter_map(|listener| {
        let (ListenerSocket::Unix(path), None) = (&listener.socket, listener.mode) else {
            return None;
        };
        Some(format!(
            "only the broker's user and group may connect to {}; add other clients' users to that group, or, once this release \
             is installed, give the socket mode: \"0666\" in mqtt.listeners to admit every local user; that list replaces the default listeners, so name those there too",
            path.display()
        ))
    });
    notes.collect()
}

/// Names what the memory store cannot keep for bridges and outputs.
fn memory_store_notes(settings: &Settings, has_kafka: bool) -> Vec<String> {
    if settings.storage.way != StorageWay::Memory {
        return Vec::new();
    }
    let without_id = (settings.mqtt_bridges.iter()).filter(|bridge| !bridge.has_client_id);
    let mut notes = Vec::from_iter(without_id.map(|bridge| {
        format!("bridge {}: the memory store cannot keep a client id, so one is derived; write client-id for a fixed one", bridge.name)
    }));
    if has_kafka || !settings.events.webhooks.is_empty() {
        notes.push("with the memory store, the queues of webhooks and Kafka and the dead letters are in memory, and a restart loses them; choose another storage-way to keep them".to_owned());
    }
    notes
}

fn refusal_note(settings: &Settings, has_kafka: bool) -> Option<String> {
    let has_receiver = has_kafka
        || !settings.events.webhooks.is_empty()
        || !settings.sinks.is_empty()
        || (settings.mqtt_bridges.iter()).any(|bridge| !bridge.outbound.is_empty());
    has_receiver.then(|| {
        "a message that an output's receiver refuses becomes a dead letter at once, and loses its place in the order if it is accepted later; \
         dead letters that fill half of their output's share stop its queue, so delete or resend them, or give the output drop-oldest"
            .to_owned()
    })
}

/// Names the settings with which one abandoned session can fill the store before `queued-bytes` trims its queue.
fn unbounded_queue_note(settings: &Settings) -> Option<String> {
    let limits = &settings.limits;
    let room = match (settings.storage.way, limits.queued_bytes) {
        (StorageWay::Memory, _) => return None,
        _ if settings.names("mqtt.limits.queue-bytes") => return None,
        (_, Limit::None) => "the store",
        (StorageWay::Redis, Limit::Derived) => "a Redis with less memory than memory-max",
        (_, Limit::Derived) if limits.store_bytes.is_some() => "store-bytes",
        _ => return None,
    };
    Some(format!(
        "one offline client's queue can fill {room}, and publishers are then refused; set mqtt.limits.queued-bytes below that, or limit each \
         queue with queue-bytes"
    ))
}

/// Names a `memory-max` of which the store takes so much that small retained messages get less than three quarters.
fn retained_memory_note(settings: &Settings) -> Option<String> {
    const SMALL_BYTES: u64 = 1152 << 20;
    let memory_max = corqtt_platform::memory::limit(settings.limits.memory_bytes);
    let is_small = (1..SMALL_BYTES).contains(&memory_max);
    (is_small && settings.storage.way != StorageWay::Memory).then(|| {
        "retained messages leave a part of memory-max to the store; raise it if they take more than a third of it".to_owned()
    })
}

/// Tells a site that has settings for shared groups what has changed for their jobs.
fn group_notes(settings: &Settings) -> Vec<String> {
    let groups = &settings.mqtt.groups;
    let has_groups = !groups.declared.is_empty()
        || (settings.named.iter()).any(|named| named.name.starts_with("mqtt.shared."));
    let mut notes = Vec::new();
    if has_groups
        && (groups.attempts_max > 0 || groups.attempts_maxima.values().any(|max| *max > 0))
    {
        notes.push("a shared group's job becomes a dead letter after max-attempts, or after ack-timeout if no worker may get it, even if no other job succeeds; \
            so an outage that crashes every worker sets jobs aside, unless you write mqtt.shared.max-attempts: 0".to_owned());
    }
    for (name, window) in groups.windows.iter().filter(|(_, window)| *window > 1) {
        let strategy = groups.strategies.get(name).unwrap_or(&groups.strategy);
        if matches!(strategy, Strategy::HashClient | Strategy::HashTopic) {
            notes.push(format!("group {name}: one key takes at most half of the window of {window}; a worker that acknowledges only full batches needs a window of two batches"));
        }
    }
    notes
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
    let of_http = local_callers_note(settings);
    let of_sockets = socket_notes(settings);
    let of_rules = auth.map(|auth| auth.notes(settings)).unwrap_or_default();
    let of_logins = auth.map(|auth| auth.login_notes(settings));
    let mut of_store = memory_store_notes(settings, bridge.is_some());
    of_store.extend(unbounded_queue_note(settings));
    of_store.extend(retained_memory_note(settings));
    let of_groups = group_notes(settings);
    let of_outputs = refusal_note(settings, bridge.is_some());
    let notes: Vec<_> = notices
        .chain(&expiring)
        .chain(&of_rules)
        .chain(of_logins.iter().flatten())
        .chain(&of_sockets)
        .chain(&of_http)
        .chain(&of_store)
        .chain(&of_outputs)
        .chain(&of_groups)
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
