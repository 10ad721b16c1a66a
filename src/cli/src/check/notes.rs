// SPDX-License-Identifier: Apache-2.0
//! The notes of `--check` on defaults that can surprise a site with these settings.

use corqtt_settings::{
    Address, AuthWay, Limit, ListenerSettings, ListenerSocket, Settings, StorageWay,
};

pub(super) fn of_settings(settings: &Settings, has_kafka: bool) -> Vec<String> {
    let mut notes = socket_notes(settings);
    notes.extend(local_callers_note(settings));
    notes.extend(memory_store_notes(settings, has_kafka));
    notes.extend(unbounded_queue_note(settings));
    notes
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
    let copying = match settings.cluster {
        Some(_) => "copy that file to every node, ",
        None => "",
    };
    let token = format!(
        "give each script a token: run `corqtt dashboard token {file} NAME --role=admin` as the broker's user, {naming}{copying}\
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
