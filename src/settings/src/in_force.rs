// SPDX-License-Identifier: Apache-2.0
//! The effective settings in the shape of the YAML file, with secrets masked. Apart from the secrets, saving the
//! result as a settings file changes nothing.

use serde_json::{Map, Value as Json, json};

use super::Settings;
use super::layers::Values;
use super::row::{Preset, Row};
use super::table::ROWS;
use super::value::{Kind, Value};

const FORWARDED_FROM: &str = "mqtt.forwarded-from";

/// The flags that open a listener and have no key in the file, each with the listener's kind.
const LISTENERS: [(&str, &str); 3] = [("--tls", "tls"), ("--wss", "wss"), ("--unix", "unix")];

/// Builds the document. A key that is not written is null if it has no default, or one that depends on other things.
pub(super) fn document(settings: &Settings, values: &Values) -> Json {
    let mut document = Json::Object(keys_below(settings, values, ""));
    let by_flag = LISTENERS.into_iter().filter_map(|(flag, kind)| {
        let named = values
            .named(flag)
            .filter(|named| named.value != Value::Off)?;
        let mut listener = json!({"kind": kind, "address": named.shown});
        if let Some(proxies) = values.named(FORWARDED_FROM).filter(|_| kind == "wss") {
            listener["forwarded-from"] = json!(proxies.shown);
        }
        Some(listener)
    });
    let by_flag = Vec::from_iter(by_flag);
    // a list of listeners would turn off those that are on by default
    if !by_flag.is_empty() {
        for listener in settings.listeners.iter().filter(|each| !each.is_named) {
            document["mqtt"][listener.socket.protocol()] = json!(listener.socket.address());
        }
    }
    if let Json::Array(listeners) = &mut document["mqtt"]["listeners"] {
        for new in by_flag {
            let is_same = |listed: &Json| {
                ["kind", "address"]
                    .iter()
                    .all(|key| listed[key] == new[key])
            };
            if !listeners.iter().any(is_same) {
                listeners.push(new);
            }
        }
    }
    document
}

/// The keys that begin with `prefix`, which is empty or the path of a list with `[].` behind it.
fn keys_below(settings: &Settings, values: &Values, prefix: &str) -> Map<String, Json> {
    let mut found = Map::new();
    let mut last_list = "";
    for row in ROWS.iter().filter(|row| !is_left_out(settings, row)) {
        let Some((path, key)) = row
            .key
            .and_then(|path| Some((path, path.strip_prefix(prefix)?)))
        else {
            continue;
        };
        let Some((list, _)) = key.split_once("[].") else {
            let value = match (values.named(path), row.default) {
                (Some(_), _) | (None, Preset::Is(_)) => of_row(values, row),
                (None, _) => derived(settings, path).unwrap_or_default(),
            };
            // a settings file with an empty tenant is refused
            if !(value.is_null() && key == "tenant") {
                put(&mut found, key, value);
            }
            continue;
        };
        if std::mem::replace(&mut last_list, list) != list {
            let items = values.items(&format!("{prefix}{list}")).iter();
            let items =
                items.map(|(_, item)| keys_below(settings, item, &format!("{prefix}{list}[].")));
            put(&mut found, list, items.collect());
        }
    }
    found
}

/// Whether to omit a row, because listing it would switch cluster mode on or cause a warning.
fn is_left_out(settings: &Settings, row: &Row) -> bool {
    let of_cluster = row.key.is_some_and(|key| key.starts_with("cluster."));
    // the document has the included file's values
    row.key == Some("include") || row.unused.is_some() || of_cluster && settings.cluster.is_none()
}

/// Inserts a value at a dotted key, and creates the enclosing blocks as needed.
fn put(block: &mut Map<String, Json>, key: &str, value: Json) {
    match key.split_once('.') {
        None => {
            block.insert(key.to_owned(), value);
        }
        Some((name, rest)) => {
            let inner = block
                .entry(name)
                .or_insert_with(|| Json::Object(Map::new()));
            if let Json::Object(inner) = inner {
                put(inner, rest, value);
            }
        }
    }
}

/// The explicit value of a row, or its default.
fn of_row(values: &Values, row: &Row) -> Json {
    let (value, shown) = values.effective(row);
    match (value, row.kind) {
        (Value::Absent, _) => Json::Null,
        (Value::Bool(is_on), _) => json!(is_on),
        (Value::Number(number), _) => json!(number),
        // use the level's name, since flags and files number the levels differently
        (Value::Level(level), _) => json!(level.filter().as_str().to_lowercase()),
        (Value::Choice(index), Kind::Choice(choices)) => json!(choices[index].name()),
        (Value::Map(pairs), Kind::SecretMap) => pairs
            .into_iter()
            .map(|(key, _)| (key, json!(shown)))
            .collect(),
        (Value::Map(pairs), _) => pairs
            .into_iter()
            .map(|(key, text)| (key, json!(text)))
            .collect(),
        // a query may hold a token
        (Value::Texts(urls), _) if row.key == Some("mqtt.bridges[].address") => urls
            .iter()
            .map(|url| {
                url.split_once('?')
                    .map_or_else(|| url.clone(), |(start, _)| format!("{start}?***"))
            })
            .collect(),
        (Value::Texts(texts), _) => json!(texts),
        (Value::Cpus(cpus), _) => json!(cpus),
        _ => json!(shown),
    }
}

/// The derived values that are shown all the same: those by which the other nodes know this one, and who needs a login.
fn derived(settings: &Settings, key: &str) -> Option<Json> {
    let cluster = settings.cluster.as_ref();
    Some(match key {
        // a single broker's document has no `cluster.node-name` that the path could follow
        "storage-path" if cluster.is_none() && settings.names("cluster.node-name") => {
            json!(settings.storage.path.display().to_string())
        }
        "cluster.node-name" => json!(settings.node_name),
        "cluster.advertise-addr" => json!(cluster?.advertise_ip.to_string()),
        "cluster.advertise-port" => json!(cluster?.advertise_port),
        "cluster.peer-port" => json!(cluster?.peer_port),
        "cluster.raft-dir" => json!(settings.raft_dir.display().to_string()),
        // a copy with the first as false would trust loopback without the second
        "dashboard.require-login" => json!(settings.login.requires_login),
        "dashboard.trust-loopback" => json!(settings.login.trusts_loopback),
        _ => return None,
    })
}
