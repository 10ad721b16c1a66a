// SPDX-License-Identifier: Apache-2.0
//! Tests of the settings as a whole: the precedence of sources, every row of the table, and checks across settings.

use std::collections::BTreeMap;
use std::path::Path;

use corqtt_topics::Strategy;
use serde_json::json;

use super::layers::{FileText, Sources};
use super::row::{Preset, Row};
use super::table::ROWS;
use super::value::{Dialect, Kind, Raw, Value};
use super::*;

/// A flag and its value.
type Flag<'text> = (&'static str, &'text str);

fn resolve(
    flags: &[Flag<'_>],
    variables: &[(&str, &str)],
    yaml: &str,
) -> Result<Settings, SettingsError> {
    let flags: Vec<_> = flags
        .iter()
        .map(|&(flag, text)| (flag, text.to_owned()))
        .collect();
    let environment: BTreeMap<_, _> = variables
        .iter()
        .map(|&(name, text)| (name.to_owned(), text.to_owned()))
        .collect();
    let file = FileText {
        path: None,
        name: "c.yml".into(),
        text: yaml.into(),
    };
    Sources {
        program: &Program::default(),
        flags: &flags,
        environment: &environment,
        file: Some(&file),
    }
    .settings("host1", Vec::new())
}

fn from_yaml(yaml: &str) -> Settings {
    resolve(&[], &[], yaml).unwrap_or_else(|error| panic!("{yaml}\n{error}"))
}

fn problems(flags: &[Flag<'_>], yaml: &str) -> Vec<String> {
    match resolve(flags, &[], yaml) {
        Ok(_) => Vec::new(),
        Err(error) => error.problems().iter().map(ToString::to_string).collect(),
    }
}

/// The settings without the fields that depend on how they were written.
fn meaning(mut settings: Settings) -> Settings {
    settings.named.clear();
    settings.notices.clear();
    settings.in_force = serde_json::Value::Null;
    settings.access_warnings.clear();
    // these repeat what is written, and would hide a setting that has no effect
    settings.compared = Compared::default();
    settings.paths.clear();
    settings
}

// --- the table itself

#[test]
fn names_of_settings_are_unique() {
    let mut keys: Vec<&str> = table::keys().collect();
    let mut flags: Vec<&str> = flags().collect();
    for names in [&mut keys, &mut flags] {
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
    }
}

#[test]
fn every_default_is_a_value_of_its_kind() {
    for row in ROWS {
        if let Some(text) = row.default.text() {
            for dialect in [Dialect::File, Dialect::CommandLine] {
                let read = row.kind.read(&Raw::Scalar(text.into()), dialect);
                assert!(read.is_ok(), "{}: {text}: {read:?}", row.name());
            }
        }
    }
}

#[test]
fn every_bound_fits_its_type() {
    for row in ROWS {
        if let Kind::Number { min, max } = row.kind
            && let Some(key) = row.key
            && !key.starts_with("mqtt.listeners")
        {
            for bound in [min, max] {
                let yaml = Tree::default().with(key, &bound.to_string()).yaml();
                // problems are fine (a port twice), a panic is not
                let _ = resolve(&[("members", "a.example:7946")], &[], &yaml);
            }
        }
    }
}

/// The content of a YAML file: each value by its dotted key.
#[derive(Default, Clone)]
struct Tree(BTreeMap<String, String>);

impl Tree {
    fn with(mut self, key: &str, value: &str) -> Self {
        self.0.insert(key.to_owned(), value.to_owned());
        self
    }

    fn without(mut self, key: &str) -> Self {
        self.0.remove(key);
        self
    }

    fn yaml(&self) -> String {
        let pairs: Vec<(Vec<&str>, &str)> = self
            .0
            .iter()
            .map(|(key, value)| (key.split('.').collect(), value.as_str()))
            .collect();
        block(&pairs, 0)
    }
}

/// A flow mapping of the pairs, whose paths have the first `depth` names in common.
fn block(pairs: &[(Vec<&str>, &str)], depth: usize) -> String {
    let mut text = String::from("{");
    for group in pairs.chunk_by(|(a, _), (b, _)| a[depth] == b[depth]) {
        let name = group[0].0[depth];
        let value = if group[0].0.len() == depth + 1 {
            group[0].1.to_owned()
        } else {
            block(group, depth + 1)
        };
        match name.strip_suffix("[]") {
            Some(name) => text.push_str(&format!("{name}: [{value}], ")),
            None => text.push_str(&format!("{name}: {value}, ")),
        }
    }
    text + "}"
}

/// A configuration that enables every feature, so that each setting has an effect.
fn full() -> Tree {
    [
        ("auth.way", "username"),
        ("auth.datasource", "file"),
        ("auth.conf-path", "users.yml"),
        ("bridge-way", "kafka"),
        ("bridge-path", "bridge.yml"),
        ("cluster.members", "[b.example:7946]"),
        ("cluster.tls.ca-cert", "ca.pem"),
        ("cluster.tls.node-cert", "cert.pem"),
        ("cluster.tls.node-key", "key.pem"),
        ("dashboard.tls.server-cert", "cert.pem"),
        ("dashboard.tls.server-key", "key.pem"),
        ("events.webhooks[].name", "backend"),
        ("events.webhooks[].url", "https://b.example"),
        ("events.webhooks[].tls.client-cert", "cert.pem"),
        ("events.webhooks[].tls.client-key", "key.pem"),
        ("log.filename", "a.log"),
        ("log.output", "both"),
        ("mqtt.listeners[].address", "\":8084\""),
        ("mqtt.bridges[].name", "hub"),
        ("mqtt.bridges[].address", "mqtts://hub.example"),
        ("mqtt.bridges[].username", "site"),
        ("mqtt.bridges[].tls.client-cert", "cert.pem"),
        ("mqtt.bridges[].tls.client-key", "key.pem"),
        ("mqtt.bridges[].topics[].filter", "a"),
        ("mqtt.listeners[].kind", "wss"),
        ("mqtt.listeners[].rewrite[].client", "old"),
        ("mqtt.listeners[].rewrite[].broker", "new"),
        ("mqtt.shared.declared[].group", "workers"),
        ("mqtt.shared.declared[].filter", "jobs"),
        ("mqtt.tls.ca-cert", "ca.pem"),
        ("mqtt.tls.server-cert", "cert.pem"),
        ("mqtt.tls.server-key", "key.pem"),
        ("redis.sentinel.addrs", "[s.example:26379]"),
        ("redis.sentinel.master-name", "main"),
        ("storage-way", "redis"),
    ]
    .iter()
    .fold(Tree::default(), |tree, (key, value)| tree.with(key, value))
}

/// As [`full`], with `auth.sources`, which excludes `auth.datasource`.
fn full_with_sources() -> Tree {
    full()
        .without("auth.datasource")
        .without("auth.conf-path")
        .with("auth.sources[].datasource", "file")
        .with("auth.sources[].conf-path", "users.yml")
}

/// As [`full`], with a sink of the kind that takes this key.
fn full_with_sink(key: &str) -> Tree {
    let has = |parts: &[&str]| parts.iter().any(|part| key.contains(part));
    let target: &[_] = if has(&["postgresql", "columns"]) {
        &[
            ("postgresql.url", "postgresql://u@a"),
            ("columns", "{a: payload, b: topic}"),
            ("postgresql.unique", "a"),
            ("postgresql.keep-last-by", "a"),
        ]
    } else if has(&["bucket", "org", "token"]) {
        &[("influxdb.url", "https://b"), ("influxdb.bucket", "b")]
    } else {
        &[
            ("influxdb.url", "https://b"),
            ("influxdb.database", "d"),
            ("influxdb.username", "u"),
            ("influxdb.password-file", "p"),
        ]
    };
    let common = [
        ("name", "s"),
        ("topics", "t"),
        ("tls.client-cert", "cert.pem"),
        ("tls.client-key", "key.pem"),
    ];
    let pairs = common.iter().chain(target);
    pairs.fold(full(), |tree, (key, value)| {
        tree.with(&format!("sinks[].{key}"), value)
    })
}

/// A value for a setting that differs from `now`, or from the default if `now` is `None`.
fn other_value(row: &Row, now: Option<&str>) -> String {
    let now = now.or_else(|| row.default.text());
    let differs = |text: &String| Some(text.as_str()) != now;
    match row.key {
        Some("mqtt.bridges[].address") => return "wss://hub.example".into(),
        Some("events.webhooks[].events") => return "message.publish".into(),
        Some("mqtt.listeners[].sources") => return "file".into(),
        Some("sinks[].postgresql.url") => return "postgresql://u@b".into(),
        Some("sinks[].columns" | "sinks[].tags" | "sinks[].fields") => return "{a: topic}".into(),
        Some(
            "sinks[].time"
            | "sinks[].each"
            | "sinks[].only.has"
            | "sinks[].fields-from"
            | "sinks[].field-name",
        ) => return "payload.a".into(),
        Some("sinks[].only.equals") => return "{topic: [a, b]}".into(),
        Some("sinks[].postgresql.unique" | "sinks[].postgresql.keep-last-by") => return "b".into(),
        Some("mqtt.shared.windows" | "mqtt.shared.attempts" | "mqtt.shared.ack-timeouts") => {
            return "{workers: 7}".into();
        }
        Some("mqtt.listeners[].mode") => return "0600".into(),
        Some("cluster.lease") => return "3s".into(),
        Some("cluster.will-row-max") => return "1MiB".into(),
        Some(key) if key.ends_with("proxy") => return "http://a.example:3128".into(),
        Some(key) if key.ends_with("max-record-bytes") => return "1KiB".into(),
        Some("mqtt.listeners[].address") => return "\":4321\"".into(),
        _ => {}
    }
    match row.kind {
        Kind::Bool => (now != Some("true")).to_string(),
        Kind::Number { min, max } => [4321.min(max), min]
            .map(|number| number.to_string())
            .into_iter()
            .find(differs)
            .expect("a range has two numbers"),
        Kind::Choice(choices) => choices
            .iter()
            .rev()
            .map(|choice| choice.name().to_owned())
            .find(differs)
            .expect("a choice has two words"),
        Kind::Duration {
            unit: value::Unit::Millis,
            max: ..33_000,
            ..
        } => "330ms".into(),
        Kind::Duration { .. } | Kind::DurationOrNever { .. } => "33s".into(),
        Kind::Bytes { .. } => "2MiB".into(),
        Kind::Sync => "250".into(),
        Kind::Level => "error".into(),
        Kind::Text | Kind::Secret => "other".into(),
        Kind::Path => "/other/path".into(),
        Kind::Listen => "127.0.0.1:4321".into(),
        Kind::HostPort | Kind::HostPorts => "h.example:4321".into(),
        Kind::RedisAddress => "10.0.0.1:6380".into(),
        Kind::Ip => "127.0.0.2".into(),
        Kind::Cpus => "[1, 0]".into(),
        Kind::Cidrs => "10.0.0.0/8".into(),
        Kind::Filters => "a/+".into(),
        Kind::Texts | Kind::Url => "https://a.example".into(),
        // the value must also be a valid strategy, for `mqtt.shared.groups`
        Kind::Map | Kind::SecretMap => "{zone: random}".into(),
    }
}

#[test]
fn a_sentinel_without_a_port_has_the_usual_one() {
    let settings = from_yaml("redis: {sentinel: {master-name: main, addrs: [a, b:7]}}");
    let sentinel = settings.redis.sentinel.expect("it is named");
    let ports = sentinel.addresses.iter().map(|address| address.port);
    assert_eq!(ports.collect::<Vec<_>>(), [26379, 7]);
}

#[test]
fn groups_choose_by_strategies_that_there_are() {
    let shared = |yaml: &str| resolve(&[], &[], &format!("mqtt: {{shared: {yaml}}}"));
    let settings = shared("{strategy: random, groups: {a: sticky, b: hash-topic}}").expect("good");
    assert_eq!(settings.mqtt.groups.strategy, Strategy::Random);
    let of_groups: Vec<_> = settings.mqtt.groups.strategies.into_iter().collect();
    assert_eq!(
        of_groups,
        [
            ("a".to_owned(), Strategy::Sticky),
            ("b".to_owned(), Strategy::HashTopic)
        ]
    );
    let error = shared("{groups: {a: stickey}}").expect_err("there is no such one");
    let text = error.problems()[0].to_string();
    assert!(
        text.contains("group a: \"stickey\" is no strategy; expected one of round-robin, random"),
        "{text}"
    );
}

#[test]
fn groups_get_windows_and_are_declared() {
    let yaml = "mqtt: {shared: {windows: {a: 1000}, declared: [{group: a, filter: jobs/#}, {group: a, filter: jobs/#, tenant: acme}]}}";
    let groups = resolve(&[], &[], yaml).expect("good").mqtt.groups;
    assert_eq!(groups.window("$share/a/other"), Some(1000));
    assert_eq!(groups.window("$share/b/other"), None);
    let declared = [None, Some("acme".to_owned())]
        .map(|tenant| corqtt_shards::DeclaredGroup::new("a", "jobs/#", tenant));
    assert_eq!(groups.declared, declared);
}

#[test]
fn a_wrong_window_or_declaration_is_refused_with_the_next_step() {
    let long = format!("declared: [{{group: a, filter: {}}}]", "j".repeat(5000));
    #[rustfmt::skip]
    let cases = [
        ("windows: {a: 0}", "expected 1 to 65535"),
        ("windows: {a: 65536}", "expected 1 to 65535"),
        ("max-attempts: 2", "expected 3 to 65535, or 0"),
        ("attempts: {a: 1}", "expected 3 to 65535, or 0"),
        ("windows: {$share/a/j: 5}", "is no name of a group"),
        ("declared: [{group: a}]", "needs group and filter"),
        ("declared: [{group: a+, filter: j}]", "is no name of a group"),
        ("declared: [{group: a, filter: $share/a/j}]", "without $share/NAME/"),
        ("declared: [{group: a, filter: j#}]", "filter is not valid"),
        ("declared: [{group: a, filter: $SYS/broker/uptime}]", "never wait"),
        ("declared: [{group: a, filter: $tenants/acme}]", "names no topic"),
        ("declared: [{group: a, filter: j, tenant: '*'}]", "a name has 1 to 64"),
        ("declared: [{group: a, filter: j}, {group: a, filter: j}]", "declared twice"),
        (&long, "too long"),
    ];
    for (yaml, wanted) in cases {
        let error = resolve(&[], &[], &format!("mqtt: {{shared: {{{yaml}}}}}")).expect_err(yaml);
        let text = error.problems()[0].to_string();
        assert!(text.contains(wanted), "{text}");
    }
}

#[test]
fn what_is_in_force_is_told_without_secrets() {
    let yaml = "auth: {way: anonymous}
mqtt:
  shared: {strategy: random, groups: {a: sticky}}
  limits: {memory-max: 1GiB, queue-messages: 7}
  listeners: [{address: \":1884\", max-connections: 5}, {kind: ws, address: \"10.0.0.1:80\"}]
redis: {options: {addr: \"rediss://u:geheim@h:6379\", password: geheim}}";
    let settings = resolve(&[("raft-bootstrap", "true")], &[], yaml).expect("good");
    let in_force = &settings.in_force;
    let at = |path: &str| {
        in_force
            .pointer(path)
            .unwrap_or_else(|| panic!("{path} is told"))
    };
    for (path, expected) in [
        ("/mqtt/shared/strategy", json!("random")),
        ("/mqtt/shared/groups", json!({"a": "sticky"})),
        ("/mqtt/limits/memory-max", json!("1GiB")),
        ("/mqtt/limits/queue-messages", json!(7)),
        ("/mqtt/limits/queue-bytes", json!(null)),
        ("/mqtt/listeners/0/kind", json!("tcp")),
        ("/mqtt/listeners/0/max-connections", json!(5)),
        ("/mqtt/listeners/1/kind", json!("ws")),
        ("/mqtt/tcp", json!(null)),
        ("/mqtt/http", json!(null)),
        ("/mqtt/options/capabilities/retain-available", json!(true)),
        ("/cluster/raft-bootstrap", json!("true")),
        ("/cluster/node-name", json!("host1")),
        ("/cluster/peer-port", json!(17946)),
        ("/cluster/raft-dir", json!("data/host1/raft")),
        ("/storage-path", json!(null)),
        ("/redis/options/addr", json!("rediss://***@h:6379")),
        ("/redis/options/password", json!("***")),
        ("/shards", serde_json::Value::Null),
    ] {
        assert_eq!(at(path), &expected, "{path}");
    }
    assert!(!in_force.to_string().contains("geheim"));
}

#[test]
fn what_is_in_force_can_be_a_settings_file() {
    let tls = "tls: {server-cert: a, server-key: b}";
    let list = format!(
        "{{log: {{level: 4}}, mqtt: {{{tls}, listeners: [{{address: ':1', proxy-protocol-from: [10.0.0.0/8]}}]}}}}"
    );
    let tls = format!("{{mqtt: {{{tls}}}}}");
    let with_postgres = full_with_sink("postgresql").yaml();
    let with_influx = full_with_sink("influxdb").yaml();
    let with_sources = full_with_sources().without("auth.way").yaml();
    let everything = |settings: Settings| {
        let mut settings = meaning(settings);
        // the saved file lists the listeners of flags, and beside a list it names the default ones too
        if settings.listeners.iter().any(|listener| listener.is_named) {
            for listener in &mut settings.listeners {
                listener.is_named = true;
            }
        }
        settings.listeners.sort_by(|a, b| a.id.cmp(&b.id));
        settings
    };
    for (flags, yaml) in [
        (&[][..], ""),
        (&[], &*with_postgres),
        (&[], &*with_influx),
        (&[], &*with_sources),
        (&[("redis", "h:1")], ""),
        (&[("unix", "/run/c")], ""),
        (
            &[("auth-way", "1"), ("auth-ds", "file"), ("auth-path", "u")],
            "",
        ),
        (&[("level", "1"), ("env", "1"), ("storage-sync", "5")], ""),
        (
            &[
                ("cpus", "0-2"),
                ("shards", "2"),
                ("ws", "off"),
                ("http", "off"),
            ],
            "",
        ),
        (
            &[("tls", ":8883"), ("wss", ":8084"), ("unix", "/run/c")],
            &*tls,
        ),
        (
            &[("tls", ":8883"), ("tls", "off"), ("unix", "/run/c")],
            &*list,
        ),
        (
            &[
                ("members", "10.0.0.1:7946,b:7946"),
                ("raft-bootstrap", "force"),
            ],
            "",
        ),
    ] {
        let before = resolve(flags, &[], yaml).expect("good");
        let file = before
            .in_force
            .to_string()
            .replace("\"***\"", "\"postgresql://u@a\"");
        let after = from_yaml(&file);
        let news = after.notices.iter().filter(|notice| {
            // a notice begins with the origin of its setting, which is now the file
            let is_same = |old: &Notice| {
                notice
                    .text
                    .ends_with(old.text.trim_start_matches("--redis"))
            };
            !before.notices.iter().any(is_same) && !notice.text.contains("clients are anonymous")
        });
        assert_eq!(news.count(), 0, "{:?}", after.notices);
        assert_eq!(everything(after), everything(before), "{file}");
    }
}

#[test]
fn a_revocation_list_needs_an_authority() {
    let listener =
        "{kind: tls, address: \":8883\", tls: {server-cert: s.pem, server-key: s.key, crl: r.pem}}";
    let yaml = format!("mqtt: {{listeners: [{listener}]}}");
    let error = resolve(&[], &[], &yaml).expect_err("nobody is judged by it");
    assert!(
        error.problems()[0]
            .to_string()
            .contains("crl needs ca-cert")
    );
}

#[test]
fn every_setting_works_through_the_file_and_through_its_flag_alike() {
    let meaning = |settings: Settings| Settings {
        // the comparison of nodes reads this key from the settings in force
        in_force: settings.in_force["cluster"]["may-differ"].clone(),
        ..meaning(settings)
    };
    let base_flags = [("tls", ":8883"), ("wss", ":8085")];
    // these two name settings files, and are no settings themselves
    let names_a_file = |row: &Row| row.flag == Some("conf") || row.key == Some("include");
    for row in ROWS
        .iter()
        .filter(|row| row.unused.is_none() && !names_a_file(row))
    {
        let name = row.name();
        let key = row.key.unwrap_or("");
        let full = if key.contains("sources") {
            full_with_sources()
        } else if key.starts_with("sinks") {
            full_with_sink(key)
        } else if key == "mqtt.listeners[].mode" {
            full().with("mqtt.listeners[].kind", "unix")
        } else if key.ends_with("proxy-certificates-from") {
            full()
                .without("mqtt.tls.ca-cert")
                .with("auth.certificate-user", "cn")
                .with("mqtt.listeners[].proxy-protocol-from", "10.0.0.0/8")
        } else {
            full()
        };
        let base = resolve(&base_flags, &[], &full.yaml()).expect("the full settings are good");
        let value = other_value(row, full.0.get(key).map(String::as_str));
        let rest = full.without(key);
        let mut seen = Vec::new();
        for key in [row.key, row.also].into_iter().flatten() {
            let yaml = rest.clone().with(key, &value).yaml();
            let settings =
                resolve(&base_flags, &[], &yaml).unwrap_or_else(|error| panic!("{yaml}\n{error}"));
            let shown: Vec<_> = settings
                .named
                .iter()
                .filter(|named| named.name == name)
                .collect();
            if !key.contains("[]") {
                assert!(
                    matches!(shown[..], [named] if named.origin == "c.yml:1"),
                    "{name}: {shown:?}"
                );
            }
            seen.push(meaning(settings));
        }
        if let Some(flag) = row.flag {
            let text = value.trim_matches(['[', ']']);
            let mut flags = base_flags.to_vec();
            flags.retain(|&(other, _)| other != flag);
            flags.push((flag, text));
            let settings = resolve(&flags, &[], &rest.yaml())
                .unwrap_or_else(|error| panic!("--{flag}={text}\n{error}"));
            seen.push(meaning(settings));
            let variable = row.variable().expect("a flag has a variable");
            let settings = resolve(
                &flags[..flags.len() - 1],
                &[(&variable, text)],
                &rest.yaml(),
            );
            seen.push(meaning(settings.expect("a variable is as good as a flag")));
        }
        for settings in &seen {
            assert_ne!(
                *settings,
                meaning(base.clone()),
                "{name}={value} changes nothing"
            );
            assert_eq!(*settings, seen[0], "{name}={value} means different things");
        }
    }
}

#[test]
fn settings_that_are_only_accepted_say_so() {
    for row in ROWS.iter().filter(|row| row.unused.is_some()) {
        let key = row.key.expect("these are keys of comqtt's file");
        let yaml = full().with(key, &other_value_or_same(row)).yaml();
        let settings = from_yaml(&yaml);
        let texts = settings
            .notices
            .iter()
            .filter(|notice| {
                // a listener's key is reported without the `[]`, so compare only its end
                let leaf = key.rsplit("[]").next().unwrap_or(key);
                notice
                    .text
                    .contains(&format!("{leaf} is accepted and does nothing"))
            })
            .count();
        assert_eq!(texts, 1, "{key}");
    }
}

/// Like `other_value`, but takes the first of a row's choices, because an unused row may have no second one.
fn other_value_or_same(row: &Row) -> String {
    match row.kind {
        Kind::Choice(choices) => choices[0].name().to_owned(),
        _ => other_value(row, None),
    }
}

// --- the documentation made from the table

#[test]
fn the_documented_tables_have_a_row_for_every_setting() {
    let manual = manual().replace('\\', "");
    for row in ROWS {
        let name = row.name();
        let name = format!("{}`", name.rsplit('.').next().unwrap_or(&name));
        let text = row.unused.unwrap_or(row.meaning);
        let is_it = |line: &str| line.contains(&name) && line.contains(text);
        assert!(manual.lines().any(is_it), "{name}");
    }
}

#[test]
fn the_documented_file_changes_nothing() {
    assert_eq!(from_yaml(&reference()), from_yaml(""));
}

#[test]
fn the_documented_defaults_are_the_defaults() {
    let uncommented: String = reference()
        .lines()
        .map(|line| {
            let text = line.trim_start();
            let indent = &line[..line.len() - text.len()];
            match text.strip_prefix('#') {
                None => format!("{line}\n"),
                Some(rest) if rest.starts_with(' ') || rest.is_empty() => String::new(),
                // the listener needs a port that differs from that of `mqtt.tcp`
                Some("address:") => format!("{indent}address: \":1884\"\n"),
                // an empty tenant is refused
                Some("tenant:") => String::new(),
                Some(rest) => format!("{indent}{rest}\n"),
            }
        })
        .collect();
    // a source, a rewrite, a bridge, a declared group, a sink and a webhook have keys without a default
    let uncommented = uncommented
        .replace("    - name:\n      datasource:\n      conf-path:\n", "")
        .replacen(
            "- name:\n      address: \":1884\"",
            "- name: a\n      address: mqtt://a",
            1,
        )
        .replace("        - client:\n          broker:\n", "")
        .replace("- filter:", "- filter: a")
        .replace("- group:\n        filter:", "- group: a\n        filter: a")
        .replace("- name:\n    topics:", "- name: s\n    topics: t")
        .replace(
            "postgresql:\n      url:",
            "postgresql:\n      url: postgresql://u@a",
        )
        .replace("- name:\n      url:", "- name: a\n      url: http://a");
    let documented = from_yaml(&uncommented);
    let default = from_yaml(
        "{cluster: , sinks: [{name: s, topics: t, postgresql: {url: 'postgresql://u@a'}}],
        events: {webhooks: [{name: a, url: 'http://a'}]},
        mqtt: {listeners: [{address: ':1884'}], shared: {declared: [{group: a, filter: a}]},
        bridges: [{name: a, address: 'mqtt://a', topics: [{filter: a}]}]}}",
    );
    assert_eq!(meaning(documented), meaning(default));
}

#[test]
fn help_names_every_flag() {
    let help = help();
    for flag in flags() {
        assert!(help.contains(&format!("  --{flag}")), "{flag}");
    }
}

#[test]
fn help_says_which_flags_do_nothing() {
    let help = help();
    let words: Vec<&str> = help.split_whitespace().collect();
    let help = words.join(" ");
    for row in ROWS.iter().filter(|row| row.flag.is_some()) {
        if let Some(why) = row.unused {
            let wanted = format!("{} accepted and unused: {why} --", row.meaning);
            assert!(help.contains(&wanted), "{wanted}");
        }
    }
}

// --- sources

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let yaml = "{auth: {way: 0}, mqtt: {tcp: ':1'}}";
    let variable = [("CORQTT_TCP", ":2")];
    let port = |settings: Result<Settings, SettingsError>| {
        settings.expect("good").listeners[0].socket.address()
    };
    assert_eq!(port(resolve(&[("tcp", ":3")], &variable, yaml)), ":3");
    assert_eq!(port(resolve(&[], &variable, yaml)), ":2");
    assert_eq!(port(resolve(&[], &[], yaml)), ":1");
    assert_eq!(port(resolve(&[], &[], "")), "127.0.0.1:1883");
}

#[test]
fn flags_about_the_log_override_other_keys_of_the_file() {
    let log = |flag, yaml| {
        let settings = resolve(&[flag], &[], yaml);
        settings.expect("good").log
    };
    let format = log(("env", "1"), "{log: {format: text}}").format;
    assert_eq!(format, LogFormat::Json);
    let files = log(("log-file", "a.log"), "{log: {output: 0}}");
    assert!(files.console && files.file.is_some());
}

#[test]
fn a_level_is_numbered_as_its_source_numbers_it() {
    for (text, flag, key) in [
        ("0", Level::Debug, Level::Info),
        ("4", Level::Error, Level::Warn),
        ("warn", Level::Warn, Level::Warn),
    ] {
        let by_flag = resolve(&[("level", text)], &[], "").expect("a level");
        assert_eq!(by_flag.log.level, flag, "--level={text}");
        assert_eq!(
            from_yaml(&format!("{{log: {{level: {text}}}}}")).log.level,
            key,
            "log.level: {text}"
        );
    }
    assert_eq!(from_yaml("{log: {level: -4}}").log.level, Level::Debug);
    assert_eq!(from_yaml("{log: {enable: false}}").log.level, Level::Off);
}

#[test]
fn levels_of_comqtts_older_files_are_numbered_as_those_of_the_flag() {
    for older in ["info-file: a", "error-file: a", "sampler: {burst: 3}"] {
        for (text, level) in [
            ("-1", Level::Debug),
            ("0", Level::Debug),
            ("1", Level::Info),
            ("2", Level::Warn),
            ("3", Level::Error),
            ("4", Level::Error),
            ("7", Level::Off),
            ("warn", Level::Warn),
            // the numbers of comqtt's newer files also work
            ("-4", Level::Debug),
            ("8", Level::Error),
        ] {
            let yaml = format!("{{log: {{level: {text}, {older}}}}}");
            assert_eq!(from_yaml(&yaml).log.level, level, "{yaml}");
        }
    }
    assert_eq!(problems(&[], "{log: {level: 1}}").len(), 1);
    assert_eq!(problems(&[], "{log: {level: 9, info-file: a}}").len(), 1);
}

#[test]
fn mistyped_variables_are_refused_and_strangers_told() {
    let strangers = [
        ("CORQTT_SOMETHING_ELSE", "1"),
        ("CORQTT_PORT", "tcp://10.0.0.1:1883"),
        ("CORQTT_PORT_1883_TCP_ADDR", "10.0.0.1"),
        ("CORQTT_SERVICE_HOST", "10.0.0.1"),
        ("CORQTT_WS_SERVICE_PORT_WS", "1882"),
        ("CORQTT_RAFT_PORT", "tcp://10.0.0.1:8946"),
    ];
    let settings = resolve(&[], &strangers, "").expect("strangers are no errors");
    let warnings: Vec<_> = settings
        .notices
        .iter()
        .filter(|notice| notice.level == log::Level::Warn)
        .map(|notice| notice.text.as_str())
        .collect();
    assert_eq!(
        warnings,
        ["the environment variable CORQTT_SOMETHING_ELSE is unknown and not used"]
    );
    for (mistyped, meant) in [
        ("CORQTT_TPC", "CORQTT_TCP"),
        ("CORQTT_RATF_PORT", "CORQTT_RAFT_PORT"),
        ("CORQTT_STORAGE_WYA", "CORQTT_STORAGE_WAY"),
    ] {
        let error = resolve(&[], &[(mistyped, "1")], "").expect_err("it is mistyped");
        assert_eq!(
            error.to_string(),
            format!("unknown environment variable {mistyped}; the nearest known one is {meant}")
        );
    }
    // variables of other software are not mistaken for typos
    for other in ["CORQTT_TAG", "CORQTT_UID", "CORQTT_DB", "CORQTT_ENV_FILE"] {
        resolve(&[], &[(other, "1")], "").expect("a stranger is no error");
    }
}

#[test]
fn environment_variables_are_sorted_out() {
    use std::os::unix::ffi::OsStringExt;
    let mut found = Vec::new();
    let variables = layers::corqtt_variables(
        [
            (OsString::from("CORQTT_TCP"), OsString::from(":1")),
            (OsString::from("CORQTT_WS"), OsString::new()),
            (OsString::from("PATH"), OsString::from("/bin")),
            (
                OsString::from("CORQTT_LEVEL"),
                OsString::from_vec(vec![0xff]),
            ),
        ],
        &mut found,
    );
    assert_eq!(
        variables.into_iter().collect::<Vec<_>>(),
        [("CORQTT_TCP".into(), ":1".into())]
    );
    assert_eq!(found.len(), 1);
}

// --- problems name their origin

#[test]
fn problems_of_the_file_name_key_and_line() {
    let table = [
        (
            "mqtt:\n  tpc: 1\n",
            "c.yml:2: unknown key mqtt.tpc; the nearest known key is mqtt.tcp",
        ),
        (
            "# x\n\nlogs:\n  level: 1\n",
            "c.yml:3: unknown key logs; the nearest known key is log",
        ),
        (
            "mqtt:\n  options:\n    receive-maximum: 3\n",
            "c.yml:3: unknown key mqtt.options.receive-maximum; the nearest known key is mqtt.options.capabilities.receive-maximum",
        ),
        (
            "mqtt:\n  listeners:\n    - kind: tcp\n      adress: ':1'\n      address: ':1'\n",
            "c.yml:4: unknown key mqtt.listeners.adress; the nearest known key is mqtt.listeners.address",
        ),
        (
            "shards: two\n",
            "c.yml:1: shards: \"two\" is not valid; expected a whole number from 1 to 64",
        ),
        (
            "mqtt:\n  limits:\n    memory-max: 512\n",
            "c.yml:3: mqtt.limits.memory-max: is too little for any client; name 1MiB or more, like 512MiB",
        ),
        (
            "shards: 0\n",
            "c.yml:1: shards: \"0\" is not valid; expected a whole number from 1 to 64",
        ),
        (
            "shards: -1\n",
            "c.yml:1: shards: \"-1\" is not valid; expected a whole number from 1 to 64",
        ),
        (
            "\nshards:\n  - 1\n",
            "c.yml:2: shards: \"1\" is not valid; expected a whole number from 1 to 64",
        ),
        (
            "runtime: tokio\n",
            "c.yml:1: runtime: \"tokio\" is not valid; expected auto, glommio, epoll",
        ),
        (
            "mqtt:\n  limits:\n    connect-timeout: 10 parsecs\n",
            "c.yml:3: mqtt.limits.connect-timeout: \"10 parsecs\" is not valid; expected a duration like 500ms, 10s, 5m, 2h or 1d, \
             or a number of seconds, from 1 to 3600 seconds",
        ),
        (
            "mqtt:\n  limits:\n    queue-bytes: 1.5\n",
            "c.yml:3: mqtt.limits.queue-bytes: \"1.5\" is not valid; expected a size like 512KiB, 64MiB or 1GiB, or a number of bytes",
        ),
        (
            "mqtt: 1883\n",
            "c.yml:1: mqtt is a block of keys, not a value",
        ),
        (
            "mqtt:\n  tcp: {port: 1}\n",
            "c.yml:2: mqtt.tcp: \"port=1\" is not valid; expected HOST:PORT, :PORT for all interfaces, or off",
        ),
        (
            "mqtt:\n  tcp: [[1]]\n",
            "c.yml:2: mqtt.tcp takes texts, not blocks",
        ),
        (
            "mqtt:\n  listeners: tcp\n",
            "c.yml:2: mqtt.listeners is a list of blocks",
        ),
        (
            "mqtt:\n  listeners:\n    - tcp\n",
            "c.yml:3: each item of mqtt.listeners is a block of keys",
        ),
        (
            "mqtt:\n  listeners:\n    - kind: tcp\n",
            "c.yml:3: mqtt.listeners: a listener needs an address: HOST:PORT, :PORT, or a path for unix",
        ),
        ("- 1\n", "c.yml:1: a settings file is a block of keys"),
        (
            "shards: 1\nshards: 2\n",
            "c.yml:2: the key shards is there twice, first in line 1",
        ),
        (
            "auth-way: 0\nauth:\n  way: 0\n",
            "c.yml:3: auth.way is there twice, first in line 1",
        ),
        (
            "shards: 1\n---\nshards: 2\n",
            "c.yml:3: a second document; a settings file has one",
        ),
        (
            "cpus: &a [*a]\n",
            "c.yml:1: an alias must refer to a value that ends before it",
        ),
        (
            "{a: {b: }}\n",
            "c.yml:1: unknown key a; configs/SETTINGS.md lists the keys",
        ),
    ];
    for (yaml, expected) in table {
        let found = problems(&[], yaml);
        assert_eq!(found.first().map(String::as_str), Some(expected), "{yaml}");
    }
}

#[test]
fn what_is_not_yaml_is_told_with_its_line() {
    for yaml in ["a: [1", "mqtt:\n  tcp: '", "a: b: c", "\t- x", "*x", "%"] {
        let found = problems(&[], yaml);
        assert!(
            found.len() == 1 && found[0].starts_with("c.yml:"),
            "{yaml:?}: {found:?}"
        );
    }
    let deep = "[".repeat(100_000);
    assert!(!problems(&[], &deep).is_empty());
}

#[test]
fn problems_of_flags_name_the_flag() {
    let table = [
        (
            "level",
            "9",
            "--level: \"9\" is not valid; expected 0 debug",
        ),
        (
            "tcp",
            "1883",
            "--tcp: \"1883\" is not valid; expected HOST:PORT",
        ),
        ("tcp", "::1:1883", "--tcp: \"::1:1883\" is not valid"),
        (
            "tcp",
            "127.0.0.999:1",
            "--tcp: \"127.0.0.999:1\" is not valid",
        ),
        ("tcp", ":65536", "--tcp: \":65536\" is not valid"),
        ("cpus", "3-1", "--cpus: \"3-1\" is not valid"),
        ("cpus", "1,1", "--cpus: \"1,1\" is not valid"),
        (
            "node-name",
            "a/b",
            "--node-name: \"a/b\" is not a node name",
        ),
        (
            "members",
            "7946",
            "--members: \"7946\" is not valid; expected a list of HOST:PORT",
        ),
        ("storage-sync", "0", "--storage-sync: \"0\" is not valid"),
        ("storage-sync", "2h", "--storage-sync: \"2h\" is not valid"),
        ("redis", "localhost", "--redis: \"localhost\" is not valid"),
    ];
    for (flag, text, expected) in table {
        let found = problems(&[(flag, text)], "");
        assert!(
            found
                .first()
                .is_some_and(|found| found.starts_with(expected)),
            "{found:?}"
        );
    }
}

#[test]
fn every_problem_is_told_at_once() {
    let found = problems(&[("level", "9"), ("cpus", "x")], "{shards: x, runtime: x}");
    assert_eq!(found.len(), 4, "{found:?}");
}

#[test]
fn a_wrong_command_line_has_its_own_exit_code() {
    let code = |flags: &[Flag<'_>], yaml| resolve(flags, &[], yaml).expect_err("wrong").exit_code();
    assert_eq!(code(&[("level", "9")], ""), 2);
    assert_eq!(code(&[("tcp", "off"), ("ws", "off")], ""), 1);
    assert_eq!(code(&[], "shards: x"), 1);
}

// --- features that are on or off

#[test]
fn features_can_be_switched_off_explicitly() {
    let yaml = "{storage-way: 0, bridge-way: 0, bridge-path: x, dashboard-enable: false, mqtt: {ws: off, http: '', tls: {ca-cert: , zero-rtt: false}}, auth: {way: 0, datasource: 0}}";
    let flags = [("raft-bootstrap", "false"), ("grpc-enable", "false")];
    let settings = resolve(&flags, &[], yaml).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(settings.cluster, None);
    assert_eq!(settings.http, None);
}

#[test]
fn an_empty_cluster_block_switches_cluster_mode_on() {
    assert!(from_yaml("cluster:\n").cluster.is_some());
}

#[test]
fn the_defaults_are_fjall_and_two_listeners() {
    let settings = from_yaml("");
    assert_eq!(settings.storage.way, StorageWay::Fjall);
    assert_eq!(settings.listeners.len(), 2);
}

#[test]
fn an_existing_redb_store_keeps_its_engine_unless_another_is_named() {
    let directory = std::env::temp_dir().join(format!("corqtt-engine-{}", std::process::id()));
    std::fs::create_dir_all(directory.join("fjall")).expect("a directory");
    let path = directory.to_str().expect("a UTF-8 path");
    let way = |flags: &[Flag<'_>]| {
        let mut flags = flags.to_vec();
        flags.push(("storage-path", path));
        let settings = resolve(&flags, &[], "").expect("good");
        let way = settings.storage.way;
        assert_eq!(
            settings.in_force["storage-way"].is_null(),
            !settings.names("storage-way")
        );
        way
    };
    assert_eq!(way(&[]), StorageWay::Fjall);
    std::fs::write(directory.join("corqtt.redb"), "").expect("a file");
    assert_eq!(way(&[]), StorageWay::Redb);
    assert_eq!(way(&[("storage-way", "fjall")]), StorageWay::Fjall);
    assert_eq!(way(&[("redis", "h:1")]), StorageWay::Redis);
    std::fs::remove_dir_all(&directory).expect("it can be removed");
}

#[test]
fn stored_queues_have_their_own_defaults_unless_a_limit_is_named() {
    let limits_with = |limits: &str| {
        let yaml = format!("mqtt: {{limits: {{{limits}}}}}");
        let settings = resolve(&[], &[], &yaml).expect("good");
        let stored = settings.mqtt.limits;
        (
            stored.stored_messages_max,
            stored.stored_bytes_max,
            settings.limits.queued_bytes,
        )
    };
    assert_eq!(limits_with(""), (0, 0, Limit::Derived));
    assert_eq!(
        limits_with("queue-messages: 100000, queue-bytes: 64MiB, queued-bytes: 2GiB"),
        (100_000, 64 << 20, Limit::Max(2 << 30))
    );
    assert_eq!(
        limits_with("queue-messages: 0, queue-bytes: 0, queued-bytes: 0"),
        (0, 0, Limit::None)
    );
    let clean = from_yaml("").mqtt.session;
    assert_eq!(clean.queue_messages_max, 100_000);
    assert_eq!(clean.queue_bytes_max, 64 << 20);
}

// --- what depends on several settings

#[test]
fn a_certificate_that_no_listener_uses_is_an_error() {
    let certificate = "tls: {server-cert: a, server-key: b}";
    for yaml in [
        // comqtt would encrypt this tcp listener
        format!("{{mqtt: {{tcp: ':1883', {certificate}}}}}"),
        format!("{{mqtt: {{listeners: [{{address: ':8883', {certificate}}}]}}}}"),
    ] {
        let error = resolve(&[], &[], &yaml).expect_err("it would be plain");
        assert!(error.to_string().contains("tls"), "{error}");
        assert!(error.to_string().contains("encrypted"), "{error}");
    }
}

#[test]
fn an_unnamed_listener_is_open_to_this_machine_only_while_clients_are_anonymous() {
    let settings = from_yaml("");
    assert_eq!(settings.listeners[0].socket.address(), "127.0.0.1:1883");
    for flag in ["--tcp=:1883", "--ws=:1882", "--http=:8080"] {
        let is_of = |notice: &Notice| notice.text.contains(flag);
        assert!(settings.notices.iter().any(is_of), "{flag}");
    }
    let named = resolve(&[("tcp", ":1883")], &[], "auth: {way: 0}").expect("good");
    assert_eq!(
        named.listeners[0].socket,
        ListenerSocket::Tcp(Address::read(":1883").expect("an address"))
    );
    assert_eq!(open_listeners(&named).as_deref(), Some("tcp :1883"));
    let with_auth = from_yaml("{auth: {way: 1, datasource: 5, conf-path: users.yml}}");
    assert_eq!(with_auth.listeners[0].socket.address(), ":1883");
    assert_eq!(open_listeners(&with_auth), None);
}

/// The listeners that the warning about anonymous clients names.
fn open_listeners(settings: &Settings) -> Option<String> {
    let mut notices = settings.notices.iter();
    let found = notices.find_map(|notice| {
        let rest = notice.text.split_once("whoever reaches ")?.1;
        assert_eq!(notice.level, log::Level::Warn);
        Some(rest.split_once(" may publish")?.0.to_owned())
    });
    assert!(notices.all(|notice| !notice.text.contains("whoever reaches ")));
    found
}

#[test]
fn listeners_that_everybody_may_use_are_warned_of() {
    let certificates = "server-cert: a, server-key: b";
    let open_among = |listeners: &str| {
        let tls = format!("tls: {{{certificates}}}");
        open_listeners(&from_yaml(&format!(
            "{{auth: {{way: 0}}, mqtt: {{{tls}, listeners: [{listeners}]}}}}"
        )))
    };
    for closed in [
        "{address: '127.0.0.1:1'}, {kind: ws, address: '[::1]:2'}, {address: 'localhost:3'}",
        "{kind: unix, address: /run/c}",
        "{kind: tls, address: ':1', tls: {ca-cert: c}}, {kind: wss, address: ':2', tls: {ca-cert: c}}",
    ] {
        assert_eq!(open_among(closed), None, "{closed}");
    }
    let open = "{address: '127.0.0.1:1'}, {address: '10.0.0.1:2'}, {kind: ws, address: ':3'}, {kind: tls, address: ':4'}";
    assert_eq!(
        open_among(open).as_deref(),
        Some("tcp-2 10.0.0.1:2, ws :3, tls :4")
    );
    assert_eq!(open_listeners(&from_yaml("")), None);
}

#[test]
fn a_list_of_listeners_is_all_there_is_beside_named_ones() {
    let yaml = "{mqtt: {listeners: [{address: ':1'}, {kind: tcp, address: 'localhost:2', max-connections: 5}, {kind: unix, address: /run/c}]}}";
    let ids = |settings: &Settings| {
        settings
            .listeners
            .iter()
            .map(|one| one.id.clone())
            .collect::<Vec<_>>()
    };
    let settings = from_yaml(yaml);
    assert_eq!(ids(&settings), ["tcp", "tcp-2", "unix"]);
    assert_eq!(settings.listeners[1].connections_max, Some(5));
    let with_named = resolve(&[("tcp", ":3")], &[], yaml).expect("good");
    assert_eq!(ids(&with_named), ["tcp", "tcp-2", "unix", "tcp-3"]);
    assert_eq!(
        problems(&[("tcp", "off"), ("ws", "off")], ""),
        ["no listener for clients is on; name one with --tcp=:1883"]
    );
}

#[test]
fn a_tls_listener_needs_a_certificate() {
    assert_eq!(
        problems(&[("tls", ":8883")], ""),
        ["--tls: needs a certificate; name mqtt.tls.server-cert and mqtt.tls.server-key"]
    );
    let yaml = "{mqtt: {tls: {server-cert: c, server-key: k}, listeners: [{kind: tls, address: ':1', tls: {server-cert: own, min-version: 1.3}}]}}";
    let ListenerSocket::Tls(_, tls) = from_yaml(yaml).listeners[0].socket.clone() else {
        panic!("a TLS listener");
    };
    assert_eq!(
        (tls.server_cert, tls.server_key),
        ("own".into(), "k".into())
    );
    assert_eq!(tls.min_version, TlsVersion::Tls13);
}

#[test]
fn comqtts_three_commands_are_understood() {
    let commands: [&[Flag<'_>]; 3] = [
        &[
            ("node-name", "c01"),
            ("gossip-port", "7946"),
            ("raft-port", "8946"),
            ("raft-bootstrap", "true"),
        ],
        &[
            ("node-name", "c02"),
            ("gossip-port", "7947"),
            ("raft-port", "8947"),
            ("members", "localhost:7946"),
            ("redis", "localhost:6379"),
            ("tcp", ":1885"),
            ("ws", ":1886"),
            ("http", ":8081"),
        ],
        &[
            ("node-name", "c03"),
            ("gossip-port", "7948"),
            ("raft-port", "8948"),
            ("members", "localhost:7946"),
            ("grpc-port", "17948"),
        ],
    ];
    for (flags, peer_port) in commands.into_iter().zip([17_946, 17_947, 17_948]) {
        let settings = resolve(flags, &[], "").unwrap_or_else(|error| panic!("{error}"));
        let cluster = settings.cluster.expect("cluster mode is on");
        assert_eq!(cluster.peer_port, peer_port);
        assert_eq!(
            settings.raft_dir,
            Path::new("data").join(&settings.node_name).join("raft")
        );
    }
}

#[test]
fn a_cluster_is_checked_as_a_whole() {
    let table: &[(&[Flag<'_>], &str, &str)] = &[
        (
            &[],
            "{cluster: {lease: 4}}",
            "cluster.dead-node-timeout: 10s is below three leases of 4s",
        ),
        (
            &[],
            "{cluster: {replicas: 2}}",
            "c.yml:1: cluster.replicas: two copies have no majority once one is lost; use 1 or 3",
        ),
        (
            &[],
            "{cluster: {node-forget-timeout: 0}}",
            "c.yml:1: cluster.node-forget-timeout: it is below cluster.dead-node-timeout, 10s",
        ),
        (
            &[("bind-ip", "10.0.0.1")],
            "",
            "--bind-ip: nodes link on loopback only without a shared secret",
        ),
        (
            &[],
            "{cluster: {tls: {node-cert: a.pem}}}",
            "cluster.tls.ca-cert: links need all of ca-cert, node-cert and node-key",
        ),
        (
            &[("bind-ip", "0.0.0.0"), ("cluster-secret-file", "secret")],
            "",
            "cluster.advertise-addr: 0.0.0.0 is no address that other nodes can dial",
        ),
        (
            &[],
            &format!("{{cluster: {{tags: {{zone: {}}}}}}}", "x".repeat(400)),
            "c.yml:1: cluster.tags: 408 bytes are more than the 400",
        ),
        (
            &[("gossip-port", "60000")],
            "",
            "there is no port 10000 above the gossip port 60000",
        ),
        (
            &[("grpc-port", "5"), ("peer-port", "6")],
            "",
            "--grpc-port: 5 is another port than the peer-port 6",
        ),
    ];
    for (flags, yaml, expected) in table {
        let mut flags = flags.to_vec();
        flags.push(("raft-bootstrap", "force"));
        let found = problems(&flags, yaml);
        assert!(
            matches!(&found[..], [one] if one.starts_with(expected)),
            "{found:?}"
        );
    }
    let idle =
        resolve(&[("gossip-port", "7000"), ("node-name", "a")], &[], "").expect("a single node");
    let texts: Vec<_> = idle
        .notices
        .iter()
        .map(|notice| notice.text.as_str())
        .collect();
    assert!(
        texts.contains(&"--gossip-port does nothing outside cluster mode"),
        "{texts:?}"
    );
    assert_eq!(idle.node_name, "a");
}

#[test]
fn flags_for_another_store_are_warned_of() {
    let idle = |flags: &[Flag<'_>], yaml| {
        let settings = resolve(flags, &[], yaml).expect("good");
        let notices = settings.notices.into_iter().map(|notice| notice.text);
        let idle = notices.filter(|text| text.contains(" does nothing with the "));
        idle.collect::<Vec<_>>()
    };
    let (memory, redb, redis) = (
        ("storage-way", "0"),
        ("storage-way", "1"),
        ("storage-way", "3"),
    );
    let (password, sync) = (("redis-pass", "x"), ("storage-sync", "5"));
    assert_eq!(
        idle(&[memory, sync, password], ""),
        [
            "--storage-sync does nothing with the memory store",
            "--redis-pass does nothing with the memory store"
        ]
    );
    assert_eq!(
        idle(&[redb, sync, password], ""),
        ["--redis-pass does nothing with the redb store"]
    );
    assert_eq!(
        idle(&[redis, sync, password], ""),
        ["--storage-sync does nothing with the redis store"]
    );
    assert!(idle(&[("redis", "h:1"), password], "").is_empty());
    // no warning for keys in the file: comqtt's files list the keys of all stores
    let file =
        "{storage-way: 0, storage-path: comqtt.db, redis: {options: {db: 0}, prefix: comqtt}}";
    assert!(idle(&[], file).is_empty());
}

#[test]
fn a_file_of_comqtts_shape_is_understood() {
    let yaml = "\
storage-way: 3  # redis
bridge-way: 0
bridge-path: ./cmd/config/bridge-kafka.yml
auth:
  way: 0
  datasource: 1
  conf-path: ./cmd/config/auth-redis.yml
cluster:
  discovery-way: 0
  node-name: c01
  bind-addr: 127.0.0.1
  bind-port: 7946
  advertise-addr: # the default
  advertise-port:
  members: [127.0.0.1:7946]
  queue-depth: 10240
  raft-impl: 0
  raft-port: 8946
  raft-dir: data/c01
  raft-bootstrap: true
  grpc-enable: true
  grpc-port: 17946
  inbound-pool-size: 40960
  outbound-pool-size: 40960
  inout-pool-nonblocking: false
mqtt:
  tcp: :1883
  ws: :1882
  http: :8080
  tls:
    ca-cert:
    server-cert:
    server-key:
  options:
    client-write-buffer-size: 2048
    client-read-buffer-size: 2048
    sys-topic-resend-interval: 1
    capabilities:
      compatibilities:
        obscure-not-authorized: true
      maximum-message-expiry-interval: 86400
      maximum-session-expiry-interval: 4294967295
      maximum-client-writes-pending: 65535
      maximum-packet-size: 0
      receive-maximum: 1024
      maximum-qos: 2
      retain-available: 1
      shared-sub-available: 0
      minimum-protocol-version: 3
redis:
  options:
    addr: 127.0.0.1:6379
    username:
    password: secret
    db: 0
  prefix: comqtt
log:
  enable: true
  env: 0
  caller: false
  info-file: ./logs/comqtt-info.log
  error-file: ./logs/comqtt-error.log
  thirdparty-file: ./logs/thirdparty.log
  maxsize: 100
  max-age: 30
  max-backups: 10
  localtime: true
  compress: true
  level: 0
  sampler:
    burst: 3
    period: 1
";
    let settings = from_yaml(yaml);
    assert_eq!(settings.storage.way, StorageWay::Redis);
    let capabilities = &settings.mqtt.capabilities;
    assert_eq!(capabilities.message_expiry_max_secs, 86_400);
    assert_eq!(capabilities.packet_bytes_max, 268_435_460);
    assert!(settings.mqtt.options.obscure_not_authorized);
    assert!(capabilities.retain && !capabilities.shared);
    let cluster = settings.cluster.expect("cluster mode is on");
    assert_eq!(
        cluster.members,
        [Address::read("127.0.0.1:7946").expect("an address")]
    );
    assert_eq!(
        settings.log.rotation.age_max,
        Some(Duration::from_secs(30 * 86_400))
    );
    assert_eq!(
        settings.log.info_file,
        Some("./logs/comqtt-info.log".into())
    );
    assert_eq!(settings.log.level, Level::Debug);
}

#[test]
fn connections_and_maximum_clients_are_one_limit() {
    let both = |a: u32, b: u32| {
        format!(
            "{{mqtt: {{limits: {{connections: {a}}}, options: {{capabilities: {{maximum-clients: {b}}}}}}}}}"
        )
    };
    assert_eq!(from_yaml(&both(5, 5)).limits.connections, Limit::Max(5));
    assert_eq!(problems(&[], &both(5, 6)).len(), 1);
    assert_eq!(
        from_yaml("{mqtt: {options: {capabilities: {maximum-clients: 6}}}}")
            .limits
            .connections,
        Limit::Max(6)
    );
    assert_eq!(
        from_yaml("{mqtt: {limits: {connections: 0}}}")
            .limits
            .connections,
        Limit::None
    );
    assert_eq!(from_yaml("").limits.connections, Limit::Derived);
}

#[test]
fn log_files_are_used_when_they_are_named() {
    let log = |yaml: &str| from_yaml(yaml).log;
    assert!(log("").console && log("").file.is_none());
    let both = log("{log: {filename: a.log}}");
    assert!(both.console && both.file.is_some());
    assert!(!log("{log: {filename: a.log, output: 1}}").console);
    assert!(log("{log: {filename: a.log, output: 0}}").file.is_none());
    assert!(log("{log: {output: 1, filename: ''}}").console);
    assert_eq!(log("{log: {env: 1}}").format, LogFormat::Json);
    assert_eq!(log("{log: {env: 1, format: 0}}").format, LogFormat::Text);
}

#[test]
fn more_shards_than_cpus_are_refused() {
    assert_eq!(problems(&[("shards", "3"), ("cpus", "0,1")], "").len(), 1);
    let settings = resolve(&[("shards", "2"), ("cpus", "2-3,0")], &[], "").expect("good");
    assert_eq!(settings.cpus, Some(vec![2, 3, 0]));
}

#[test]
fn secrets_are_not_shown() {
    let flags = [
        ("redis", "redis://me:hidden@h:1/0"),
        ("redis-pass", "hidden"),
    ];
    let settings = resolve(&flags, &[], "").expect("good");
    assert!(!format!("{settings:?}").contains("hidden"));
    assert_eq!(settings.redis.password.expect("named").expose(), "hidden");
}

// --- kinds

#[test]
fn durations_and_sizes_have_units() {
    let seconds = Kind::Duration {
        unit: value::Unit::Seconds,
        min: 0,
        max: u64::MAX,
    };
    for (text, millis) in [
        ("10", 10_000),
        ("500ms", 500),
        ("10s", 10_000),
        ("2 m", 120_000),
        ("1h", 3_600_000),
        ("1d", 86_400_000),
    ] {
        let read = seconds.read(&Raw::Scalar(text.into()), Dialect::File);
        assert_eq!(
            read,
            Ok(Value::Duration(Duration::from_millis(millis))),
            "{text}"
        );
    }
    let bytes = Kind::Bytes {
        min: 0,
        max: u64::MAX,
    };
    for (text, count) in [
        ("7", 7),
        ("7B", 7),
        ("64KiB", 65_536),
        ("64 mib", 67_108_864),
        ("1GB", 1_000_000_000),
        ("16777215TiB", 16_777_215 << 40),
    ] {
        assert_eq!(
            bytes.read(&Raw::Scalar(text.into()), Dialect::File),
            Ok(Value::Bytes(count)),
            "{text}"
        );
    }
    for text in [
        "",
        "x",
        "1.5",
        "-1",
        "1 furlong",
        "99999999999999999999",
        "18446744073709551615TiB",
        "1,000",
        "100.000",
        "1 30s",
        "18446744073709551615s 1000ms",
    ] {
        assert!(
            bytes
                .read(&Raw::Scalar(text.into()), Dialect::File)
                .is_err(),
            "{text}"
        );
        assert!(
            seconds
                .read(&Raw::Scalar(text.into()), Dialect::File)
                .is_err(),
            "{text}"
        );
    }
}

#[test]
fn addresses_are_read_and_shown_alike() {
    for text in [
        ":1883",
        "127.0.0.1:0",
        "[::1]:1883",
        "broker.example:1883",
        "0.0.0.0:1",
        "a_b:1",
    ] {
        assert_eq!(
            Address::read(text)
                .map(|address| address.to_string())
                .as_deref(),
            Some(text)
        );
    }
    for text in [
        "",
        ":",
        "1883",
        "h:",
        "h:x",
        "h:+1",
        "::1:5",
        "[::1]",
        "[1.2.3.4]:5",
        "a b:1",
        "1.2.3:4",
        "-a:1",
        "h:70000",
    ] {
        assert_eq!(Address::read(text), None, "{text}");
    }
    let all = Address::read(":7").expect("an address");
    assert_eq!(
        all.resolve().expect("no name"),
        ["[::]:7".parse().expect("an address")]
    );
    assert!(!all.is_loopback() && Address::loopback(7).is_loopback());
}

#[test]
fn ranges_of_addresses_have_a_prefix_that_fits() {
    let range = Cidr::read("10.0.0.0/8").expect("a range");
    assert_eq!(
        (range.network.to_string(), range.prefix_bits),
        ("10.0.0.0".into(), 8)
    );
    assert_eq!(Cidr::read("192.0.2.1").expect("one").prefix_bits, 32);
    assert_eq!(Cidr::read("::1").expect("one").prefix_bits, 128);
    let mapped = Cidr::read("::ffff:10.0.0.0/104").expect("a range");
    assert_eq!(mapped, range);
    for text in [
        "10.0.0.0/33",
        "::/129",
        "10/8",
        "x",
        "10.0.0.0/",
        "10.0.0.0/-1",
    ] {
        assert_eq!(Cidr::read(text), None, "{text}");
    }
}

#[test]
fn a_reload_keeps_the_options_that_need_a_restart() {
    let before = from_yaml(
        "mqtt: {limits: {out-buffer: 2MiB}, options: {overlapping-subscriptions: one-copy, sparkplug-aware: true}}",
    );
    assert!(!before.mqtt.options.grows_out_buffer);
    let after = mqtt_after_reload(&before.mqtt, &from_yaml("").mqtt).options;
    assert_eq!(after.overlapping, corqtt_shards::Overlapping::OneCopy);
    assert!(after.is_sparkplug_aware);
    assert!(after.grows_out_buffer);
}

/// What the API and corqtt.yml show of a key that is not written can be written without any effect.
#[test]
fn writing_a_shown_default_changes_nothing() {
    let around = [
        Tree::default(),
        Tree::default().with("log.env", "json"),
        Tree::default().with("redis.options.addr", "h:1"),
        full_with_sources().without("auth.way"),
        full_with_sink("postgresql"),
        full_with_sink("influxdb"),
    ];
    for tree in around {
        let before = meaning(from_yaml(&tree.yaml()));
        for row in ROWS {
            let (Some(key), Preset::Is(default)) = (row.key, row.default) else {
                continue;
            };
            // an item of a list, and the `cluster` block, have an effect by being there
            let item = key.rsplit_once("[].").map(|(list, _)| list);
            let block = item.or_else(|| key.starts_with("cluster.").then_some("cluster."));
            let is_there = |block| tree.0.keys().any(|written| written.starts_with(block));
            if !tree.0.contains_key(key) && block.is_none_or(is_there) {
                let yaml = tree.clone().with(key, &format!("'{default}'")).yaml();
                assert_eq!(meaning(from_yaml(&yaml)), before, "{key}");
            }
        }
    }
}

#[test]
fn a_copy_with_a_masked_secret_is_refused() {
    for (key, value) in [
        ("redis.options.password", "p"),
        ("redis.options.addr", "'redis://u:p@h'"),
        ("mqtt.bridges[].password", "p"),
        ("mqtt.bridges[].address", "'wss://h/mqtt?token=t'"),
        ("mqtt.bridges[].proxy", "'http://u:p@h:3128'"),
        ("events.webhooks[].url", "'https://h/hook'"),
        ("events.webhooks[].headers", "{Authorization: t}"),
    ] {
        let copy = from_yaml(&full().with(key, value).yaml()).in_force;
        let found = problems(&[], &copy.to_string());
        let expected = format!("{}: *** stands for a secret", key.replace("[]", ""));
        assert!(found[0].contains(&expected), "{key}: {found:?}");
    }
}

#[test]
fn a_single_broker_that_is_named_shows_the_path_of_its_store() {
    let before = resolve(&[("node-name", "n1")], &[], "").expect("good");
    let after = from_yaml(&before.in_force.to_string());
    assert_eq!(after.storage, before.storage);
}

#[test]
fn a_copy_beside_the_same_flags_has_the_same_listeners() {
    let flags = [("tls", ":8883"), ("wss", ":8084"), ("unix", "/run/c")];
    let yaml = "{mqtt: {tls: {server-cert: c, server-key: k}}}";
    let before = resolve(&flags, &[], yaml).expect("good");
    let after = resolve(&flags, &[], &before.in_force.to_string()).expect("good");
    assert_eq!(after.listeners.len(), before.listeners.len());
    let shown = after.in_force["mqtt"]["listeners"].as_array();
    assert_eq!(shown.map(Vec::len), Some(flags.len()));
}
