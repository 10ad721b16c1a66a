// SPDX-License-Identifier: Apache-2.0
//! The type that new settings go into. [`Settings`] is public and exhaustive, so a new field would break its users.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use corqtt_shards::{GroupSettings, Options};

use super::bridges::MqttBridgeSettings;
use super::compared::Compared;
use super::events::EventSettings;
use super::sinks::SinkSettings;
use super::sources::SourceSettings;
use super::{Cidr, Limit, Program, Settings, SettingsError, host_name, layers};
use crate::command_line::Args;

/// [`Settings`], and the keys that it has no field for. `named`, `notices` and `in_force` in `base` cover those keys too.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ExtendedSettings {
    pub base: Settings,
    /// By the id of a WebSocket listener: the reverse proxies whose `X-Forwarded-For` is believed.
    pub forwarded_from: BTreeMap<String, Vec<Cidr>>,
    /// By the id of a TLS listener: the largest TLS record that it sends, including header and authentication tag.
    pub record_bytes_max: BTreeMap<String, usize>,
    /// By the id of a listener: the load balancers that verify client certificates.
    #[doc(hidden)]
    pub proxy_certificates_from: BTreeMap<String, Vec<Cidr>>,
    /// By the id of a listener with TLS: the file from which its chain is completed.
    #[doc(hidden)]
    pub server_chains: BTreeMap<String, PathBuf>,
    /// The folder of the settings file, which `${CORQTT_CONF_DIR}` stands for.
    #[doc(hidden)]
    pub conf_dir: Option<PathBuf>,
    /// The file with the names of the nodes that the cluster is meant to have. `None` if it is not set, or outside
    /// cluster mode.
    pub roster_file: Option<PathBuf>,
    #[doc(hidden)]
    pub events: EventSettings,
    /// `cluster.replicas`: 1 or 3. `None`: the cluster keeps its value.
    pub replicas: Option<u8>,
    /// `cluster.zone`: what this node may fail together with.
    pub zone: Option<String>,
    #[doc(hidden)]
    pub drain_delay: Duration,
    #[doc(hidden)]
    pub mqtt_bridges: Vec<MqttBridgeSettings>,
    #[doc(hidden)]
    pub sinks: Vec<SinkSettings>,
    #[doc(hidden)]
    pub groups: GroupSettings,
    /// `mqtt.options.mosquitto-sys-topics`.
    pub has_mosquitto_sys_topics: bool,
    /// The settings whose rows name a field of the shards' options.
    #[doc(hidden)]
    pub options: Options,
    /// Warnings that clients get more access than the operator probably meant. Each is also in `base.notices`.
    pub access_warnings: Vec<String>,
    /// The limits of the queues in a store. Those in `base.limits` apply to all other queues.
    pub stored_queues: StoredQueueLimits,
    #[doc(hidden)]
    pub sources: SourceSettings,
    #[doc(hidden)]
    pub compared: Compared,
    /// The settings files, and every path that they name.
    #[doc(hidden)]
    pub paths: Vec<PathBuf>,
}

/// The limits of the queues of stored sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredQueueLimits {
    /// The messages in one queue. `None`: no limit.
    pub messages: Option<u64>,
    /// The bytes in one queue. `None`: no limit.
    pub bytes: Option<u64>,
    /// The bytes in all queues of the node. Derived: a share of the disk space that was free at the store's first start;
    /// with Redis, `memory-max`.
    pub node_bytes: Limit,
}

impl StoredQueueLimits {
    /// `queue-messages` and `queue-bytes` replace the defaults only if they were set explicitly.
    pub(super) fn of(settings: &Settings, node_bytes: Limit) -> Self {
        let mut limits = Self {
            node_bytes,
            ..Self::default()
        };
        if settings.names("mqtt.limits.queue-messages") {
            limits.messages = settings.limits.queue_messages;
        }
        if settings.names("mqtt.limits.queue-bytes") {
            limits.bytes = settings.limits.queue_bytes;
        }
        limits
    }
}

impl Default for StoredQueueLimits {
    fn default() -> Self {
        Self {
            messages: None,
            bytes: Some(1 << 30),
            node_bytes: Limit::Derived,
        }
    }
}

impl ExtendedSettings {
    /// Loads the settings from the flags, the environment variables, and the file that either of them names.
    ///
    /// # Errors
    ///
    /// All problems of the settings together.
    pub fn load(
        args: &Args,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, SettingsError> {
        Self::load_for(&Program::default(), args, environment)
    }

    /// As [`Self::load`], for a program that is built on the broker.
    #[doc(hidden)]
    pub fn load_for(
        program: &Program,
        args: &Args,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, SettingsError> {
        let mut problems = Vec::new();
        let environment = layers::corqtt_variables(environment, &mut problems);
        let file = match program.yaml.clone() {
            Some(text) => Some(layers::FileText {
                name: "YAML".to_owned(),
                text,
                path: None,
            }),
            None => layers::read_file(args, &environment, &mut problems),
        };
        let sources = layers::Sources {
            program,
            flags: &args.flags,
            environment: &environment,
            file: file.as_ref(),
        };
        sources.settings(&host_name(), problems)
    }
}

/// The keys that [`Settings`] has no field for get their defaults.
impl From<Settings> for ExtendedSettings {
    fn from(base: Settings) -> Self {
        Self {
            stored_queues: StoredQueueLimits::of(&base, Limit::Derived),
            sources: SourceSettings::single(&base.auth),
            events: EventSettings {
                has_topics: false,
                directory: base.storage.path.join("events"),
                dead_letter_bytes: 0,
                webhooks: Vec::new(),
            },
            base,
            forwarded_from: BTreeMap::new(),
            record_bytes_max: BTreeMap::new(),
            proxy_certificates_from: BTreeMap::new(),
            server_chains: BTreeMap::new(),
            conf_dir: None,
            roster_file: None,
            replicas: None,
            zone: None,
            drain_delay: layers::Values::default().get("cluster.drain-delay"),
            mqtt_bridges: Vec::new(),
            sinks: Vec::new(),
            groups: GroupSettings::default(),
            has_mosquitto_sys_topics: false,
            options: layers::Values::default().options(),
            access_warnings: Vec::new(),
            compared: Compared::default(),
            paths: Vec::new(),
        }
    }
}

impl Deref for ExtendedSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.base
    }
}
