// SPDX-License-Identifier: Apache-2.0
//! Builds [`Settings`] from the values that were read, with the checks that span several values.
//!
//! A value that could not be read is already recorded as a `Problem`, and is ignored here. Building therefore always
//! finishes, and all problems are reported together.

mod access;
mod auth;
mod bridges;
mod cluster;
mod events;
mod exposure;
mod groups;
mod listeners;
mod logging;
mod login;
mod mqtt;
mod sinks;
mod sources;
mod storage;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use self::storage::redis;
use super::choices::BridgeWay;
use super::compared::Compared;
use super::error::Problem;
use super::kept_name::Holder;
use super::layers::{Named, Sources, Values};
use super::value::{Value, is_node_name};
use super::view::View;
use super::{BridgeSettings, Notice, Program, Settings, SettingsError, shared_addresses};
use super::{in_force, ineffective, kept_name};

impl Sources<'_> {
    /// Builds the settings. `problems` are those that were found while the sources were read.
    pub(super) fn settings(
        &self,
        host_name: &str,
        mut problems: Vec<Problem>,
    ) -> Result<Settings, SettingsError> {
        let mut notices = Vec::new();
        let values = &self.layered(&mut notices, &mut problems);
        // the checks would miss each key that the included file has
        if values.lacks_included
            && let Some(error) = SettingsError::of(std::mem::take(&mut problems))
        {
            return Err(error);
        }
        Builder {
            program: self.program,
            values,
            host_name,
            conf_dir: self.conf_dir(),
            problems,
            notices,
        }
        .settings()
    }
}

pub(super) struct Builder<'a> {
    pub(super) program: &'a Program,
    pub(super) values: &'a Values,
    pub(super) host_name: &'a str,
    pub(super) conf_dir: Option<&'a Path>,
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Vec<Notice>,
}

impl Builder<'_> {
    pub(super) fn settings(mut self) -> Result<Settings, SettingsError> {
        self.warn_of_unused();
        let node_name = self.node_name();
        let folder = self.data_folder(&node_name);
        let storage = self.storage(&folder);
        let mut auth = self.auth();
        let sources = self.sources(&mut auth);
        let listeners = self.listeners(&auth, &sources);
        let access_warnings = self.access_warnings(&auth, &listeners);
        let mqtt_bridges = self.mqtt_bridges(&listeners);
        let sinks = self.sinks(&mqtt_bridges);
        let http = self.http();
        let bridge = self.bridge();
        let cluster = self.cluster();
        let roster_file = self.values.path("cluster.roster-file");
        let roster_file = roster_file.filter(|_| cluster.is_some());
        let replicas = self.replicas(storage.way);
        let mqtt = self.mqtt(&storage);
        let limits = self.limits();
        let login = self.login(&storage.path);
        let events = self.events(&storage.path);
        let log = self.log();
        let values = self.values;
        let raft_dir = values.path("cluster.raft-dir");
        let mut settings = Settings {
            raft_dir: raft_dir
                .unwrap_or_else(|| PathBuf::from("data").join(&node_name).join("raft")),
            listeners,
            http,
            mqtt,
            limits,
            storage,
            auth,
            redis: redis(values),
            bridge,
            cluster,
            login,
            log,
            notices: std::mem::take(&mut self.notices),
            named: values.shown(),
            node_name,
            conf_dir: self.conf_dir.map(Path::to_owned),
            events,
            roster_file,
            replicas,
            mqtt_bridges,
            sinks,
            access_warnings,
            sources,
            compared: Compared::of(values),
            paths: values.paths(),
            ..View::read(values)
        };
        settings.in_force = in_force::document(&settings, values);
        self.check_together(&settings);
        for selector in ineffective::selectors(&settings.in_force) {
            let level = log::Level::Warn;
            let notices = selector.warnings().map(|text| Notice { level, text });
            settings.notices.extend(notices);
        }
        SettingsError::of(self.problems).map_or(Ok(settings), Err)
    }

    /// The checks that span several blocks.
    fn check_together(&mut self, settings: &Settings) {
        let shared = shared_addresses(&settings.tcp_addresses()).into_iter();
        self.problems.extend(shared.map(Problem::new));
        if let (Some(shards), Some(cpus)) = (settings.shards, &settings.cpus)
            && cpus.len() < shards.get()
        {
            self.problems.push(Problem::new(format!(
                "{shards} shards cannot be pinned to {} CPUs; name one CPU per shard",
                cpus.len()
            )));
        }
        let sparkplug = "mqtt.options.sparkplug-aware";
        if settings.mqtt.options.is_sparkplug_aware && !settings.mqtt.capabilities.retain {
            let text = "needs retained messages; leave out retain-available: false";
            self.refuse(sparkplug, text);
        }
    }

    fn warn(&mut self, text: String) {
        self.add_notice(log::Level::Warn, text);
    }

    fn add_notice(&mut self, level: log::Level, text: String) {
        self.notices.push(Notice { level, text });
    }

    /// Reports a problem with a setting, if that is named.
    fn refuse(&mut self, name: &str, text: impl Display) {
        self.problems.extend(self.values.problem(name, text));
    }

    /// Warns of each setting that corqtt ignores, if it is set to anything but false or off.
    fn warn_of_unused(&mut self) {
        for (row, Named { value, origin, .. }) in self.values.all_named() {
            let is_off = matches!(value, Value::Bool(false) | Value::Off);
            if let Some(why) = row.unused.filter(|_| !is_off) {
                self.warn(format!("{origin} is accepted and does nothing: {why}"));
            }
        }
    }

    fn node_name(&mut self) -> String {
        let Some(name) = self.values.text("cluster.node-name") else {
            return self
                .member_name()
                .unwrap_or_else(|| self.host_name.to_owned());
        };
        if !is_node_name(&name) {
            self.refuse("cluster.node-name", format_args!("{name:?} is not a node name; expected up to 128 letters, digits, dots, dashes and underscores, with no dot or dash first"));
        }
        name
    }

    /// The name under which a cluster knows this node, if its folder in `data/` tells.
    fn member_name(&mut self) -> Option<String> {
        let raft_dir = self.values.path("cluster.raft-dir");
        let holder = Holder::Member {
            raft_dir: raft_dir.as_deref(),
        };
        let kept = kept_name::read().filter(|name| holder.has_data_in(name));
        kept.or_else(|| self.is_clustered().then(|| self.find_folder(holder))?)
    }

    /// The folder in `data/` that is the default of `storage-path`.
    fn data_folder(&mut self, node_name: &str) -> String {
        let follows_host = self.values.named("cluster.node-name").is_none() && !self.is_clustered();
        let mut kept = follows_host.then(kept_name::read).flatten();
        if follows_host && kept.is_none() && self.has_embedded_store() {
            kept = self.find_folder(Holder::SingleBroker);
        }
        kept.unwrap_or_else(|| node_name.to_owned())
    }

    /// See [`Holder::find_folder`]. `None` with a `storage-path`.
    fn find_folder(&mut self, holder: Holder<'_>) -> Option<String> {
        if self.values.named("storage-path").is_some() {
            return None;
        }
        let found = holder.find_folder(self.host_name);
        found
            .map_err(|text| self.problems.push(Problem::new(text)))
            .ok()?
    }

    fn bridge(&mut self) -> Option<BridgeSettings> {
        let values = self.values;
        let way = values.get("bridge-way");
        if way == BridgeWay::Off {
            return None;
        }
        let Some(file) = values.path("bridge-path") else {
            let text = "needs the bridge's file; name it with bridge-path";
            self.refuse("bridge-way", text);
            return None;
        };
        Some(BridgeSettings { way, file })
    }
}
