// SPDX-License-Identifier: Apache-2.0
//! Reads the settings once at start into typed structs. Flags override the environment, which overrides the file.
//!
//! ```text
//! argv ──────────┐
//! CORQTT_* ──────┼─> layers ─> values (one per row of the table) ─> build ─> Settings
//! file (YAML) ───┘                 │                                  │
//!                                  └──> every problem, with its origin ┴─> SettingsError
//! ```
//!
//! `table` declares each setting. The blocks of [`Settings`] are views of that table, in which a field names its key.
//! The shards define their own block, [`MqttSettings`], so there the row names its field.

pub mod agreement;
pub mod args;
mod auth_mode;
pub mod bridges;
mod build;
mod choices;
pub mod command_line;
pub mod compared;
mod document;
mod error;
mod events;
mod fields;
mod in_force;
pub mod ineffective;
pub mod kept_name;
mod layers;
mod listener;
mod nearest;
mod outputs;
mod paths;
mod program;
mod quantity;
pub mod reload;
mod reloaded;
mod row;
pub mod side_file;
mod side_keys;
pub mod sinks;
pub mod sources;
pub mod subcommand;
mod syntax;
mod table;
pub mod text;
mod typed;
mod unusable;
mod value;
mod view;
mod yaml;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use corqtt_shards::MqttSettings;

use crate::bridges::MqttBridgeSettings;
use crate::command_line::Args;
use crate::compared::Compared;
use crate::sinks::SinkSettings;
use crate::sources::SourceSettings;
use crate::view::view;

pub use choices::{
    AuthSource, AuthWay, BridgeWay, BufferFull, CertificateTenant, CertificateUser, EventName,
    Leave, LogFormat, RaftBootstrap, Runtime, StorageWay, TlsVersion,
};
pub use document::{help, manual, reference};
pub use error::{Problem, SettingsError};
pub use value::{Address, Cidr, Host, Level, Secret, is_node_name, without_secrets};

pub use events::{EventSettings, Selection, WebhookSettings};
pub use listener::{ListenerSettings, ListenerSocket, TlsSettings, shared_addresses};
pub(crate) use nearest::{nearest, typo_distance_max};
pub use program::Program;
pub use quantity::bytes as read_size;
pub use reloaded::{mqtt_after_reload, take_reloaded};
pub use unusable::is_member_directory;
pub(crate) use value::read_bool;

view! {
    /// The broker's validated settings, with defaults filled in.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Settings {
        /// Unique in a cluster. Defaults to the host name.
        pub node_name: String,
        /// `None`: one shard per entry of `cpus`, or else one per usable CPU, less one in cluster mode; from 1 to 64.
        pub shards: Option<NonZeroUsize> = "shards",
        /// The CPUs to pin the shards to, in the order of the shards. `None`: the process's CPU affinity decides.
        pub cpus: Option<Vec<usize>> = "cpus",
        /// Makes some HTTP routes, such as `/api/v1/node/config`, answer as comqtt does.
        pub comqtt_api: bool = "comqtt-api",
        pub runtime: Runtime = "runtime",
        pub leave: Leave = "leave",
        pub listeners: Vec<ListenerSettings>,
        /// `None`: the HTTP listener is off.
        pub http: Option<HttpSettings>,
        /// The shards' block. `limits.connections_max` and `limits.memory_bytes_max` depend on the machine, and are 0 here.
        pub mqtt: MqttSettings as View,
        pub limits: LimitSettings as View,
        pub sys_topic_interval: Duration = "mqtt.options.sys-topic-resend-interval",
        pub has_mosquitto_sys_topics: bool = "mqtt.options.mosquitto-sys-topics",
        /// Whether the counters of `$SYS` and of the statistics go on after a restart.
        pub resumes_counters: bool = "mqtt.options.capabilities.compatibilities.restore-sys-info-restart",
        pub storage: StorageSettings as View,
        pub auth: AuthSettings as View,
        pub sources: SourceSettings,
        pub redis: RedisSettings as View,
        /// None: no bridge.
        pub bridge: Option<BridgeSettings>,
        /// None: a single node.
        pub cluster: Option<ClusterSettings>,
        /// The directory of the node's cluster state. If it holds such state, the node refuses to start outside cluster mode.
        pub raft_dir: PathBuf,
        /// The file with the names of the nodes that the cluster is meant to have. `None` if it is not set, or outside
        /// cluster mode.
        pub roster_file: Option<PathBuf>,
        /// `cluster.replicas`: 1 or 3. `None`: the cluster keeps its value.
        pub replicas: Option<u8>,
        /// What this node may fail together with.
        pub zone: Option<String> = "cluster.zone",
        pub drain_delay: Duration = "cluster.drain-delay",
        pub events: EventSettings as View,
        pub mqtt_bridges: Vec<MqttBridgeSettings>,
        pub sinks: Vec<SinkSettings>,
        pub has_dashboard: bool = "dashboard-enable",
        pub login: LoginSettings as View,
        pub log: LogSettings as View,
        /// Messages about the settings, to be logged once logging has started.
        pub notices: Vec<Notice>,
        /// Warnings that clients get more access than the operator probably meant. Each is also in `notices`.
        pub access_warnings: Vec<String>,
        /// The settings that were set explicitly outside lists of blocks, in the order of the table, with secrets masked.
        pub named: Vec<NamedSetting>,
        /// The effective settings in the shape of the YAML file, with secrets masked.
        pub in_force: serde_json::Value,
        pub compared: Compared,
        /// The folder of the settings file, which `${CORQTT_CONF_DIR}` stands for.
        pub conf_dir: Option<PathBuf>,
        /// The settings files, and every path that they name.
        pub paths: Vec<PathBuf>,
    }
}

/// The HTTP interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    pub address: Address,
    pub is_named: bool,
}

/// A limit whose default depends on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The default. The comment on each `Limit` field says how it is computed.
    Derived,
    None,
    Max(u64),
}

view! {
    /// The limits that are not the shards' alone. [`MqttSettings`] has the others.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct LimitSettings {
        /// Derived: RLIMIT_NOFILE minus a reserve of at least 512; half of that with a QUIC listener.
        pub connections: Limit = "mqtt.limits.connections" | "mqtt.options.capabilities.maximum-clients",
        /// Derived: half of the machine's or the cgroup's memory.
        pub memory_bytes: Limit = "mqtt.limits.memory-max",
        /// The bytes in all stored queues of the node. Derived: a share of the disk space that was free at the store's first
        /// start; with Redis, `memory-max`.
        pub queued_bytes: Limit = "mqtt.limits.queued-bytes",
        pub store_bytes: Option<u64> = "mqtt.limits.store-bytes",
        pub drain_timeout: Duration = "mqtt.limits.drain-timeout",
    }
}

view! {
    /// Where sessions and messages are stored.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct StorageSettings {
        pub way: StorageWay = "storage-way",
        /// The location of an embedded store.
        pub path: PathBuf,
        pub sync: StorageSync = "storage-sync",
    }
}

/// When an embedded store is flushed to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageSync {
    Always,
    Every(Duration),
    Never,
}

view! {
    /// Who may connect, and what they may do.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AuthSettings {
        pub way: AuthWay = "auth.way",
        pub source: AuthSource = "auth.datasource",
        /// The file that configures the auth source.
        pub source_file: Option<PathBuf> = "auth.conf-path",
        /// A users file that is missing counts as empty.
        pub users_optional: bool = "auth.users-optional",
        pub blacklist_file: Option<PathBuf> = "auth.blacklist-path",
        pub certificate_user: CertificateUser = "auth.certificate-user",
    }
}

view! {
    /// How redis is reached.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RedisSettings {
        /// `HOST:PORT`, or a URL, which may hold a password.
        pub address: Secret = "redis.options.addr",
        pub username: Option<String> = "redis.options.username",
        pub password: Option<Secret> = "redis.options.password",
        pub database: u16 = "redis.options.db",
        pub prefix: String = "redis.prefix",
        /// How many Redis replicas must have a write before it counts as durable.
        pub replicas: u8 = "redis.replicas",
        /// With Sentinel, host and port of `address` are not used.
        pub sentinel: Option<SentinelSettings>,
        /// The TLS settings. `None`: TLS is used only with a `rediss://` address.
        pub tls: Option<RedisTlsSettings>,
    }
}

view! {
    /// The Sentinels that name the Redis master.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct SentinelSettings {
        pub master_name: String = "redis.sentinel.master-name",
        pub addresses: Vec<Address> = "redis.sentinel.addrs",
        pub username: Option<String> = "redis.sentinel.username",
        pub password: Option<Secret> = "redis.sentinel.password",
    }
}

view! {
    /// TLS to Redis and its Sentinels.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct RedisTlsSettings {
        /// The CAs that the server's certificate is checked against. `None`: those of the system.
        pub ca_cert: Option<PathBuf> = "redis.tls.ca-cert",
        pub client_cert: Option<PathBuf> = "redis.tls.client-cert",
        pub client_key: Option<PathBuf> = "redis.tls.client-key",
    }
}

impl RedisTlsSettings {
    /// These settings if TLS is on, else `None`. Naming a file turns TLS on, as `enable` does.
    pub fn if_used(self, is_enabled: bool) -> Option<Self> {
        (is_enabled || self != Self::default()).then_some(self)
    }
}

/// The Kafka bridge. `file` is its configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeSettings {
    pub way: BridgeWay,
    pub file: PathBuf,
}

view! {
    /// This node's cluster settings.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ClusterSettings {
        pub bind_ip: IpAddr = "cluster.bind-addr",
        pub advertise_ip: IpAddr = "cluster.advertise-addr" | "cluster.bind-addr",
        pub gossip_port: u16 = "cluster.bind-port",
        pub advertise_port: u16 = "cluster.advertise-port" | "cluster.bind-port",
        pub peer_port: u16,
        pub members: Vec<Address> = "cluster.members",
        pub raft_bootstrap: RaftBootstrap = "cluster.raft-bootstrap",
        /// With `raft-bootstrap: true`, the node founds a cluster only if more than half of itself and `members` have none.
        pub bootstrap_majority: bool = "cluster.bootstrap-majority",
        /// A node without cluster state may replace a dead member of the same name.
        pub replace_dead: bool = "cluster.replace-dead",
        /// The file with the cluster's shared secret. `None` is allowed only if `bind_ip` is a loopback address.
        pub secret_file: Option<PathBuf> = "cluster.secret-file",
        /// `None`: links authenticate with the shared secret.
        pub tls: Option<LinkTlsSettings>,
        pub server_reference: Option<Address> = "cluster.server-reference",
        pub dead_node_timeout: Duration = "cluster.dead-node-timeout",
        /// The time after which a dead node is removed. `None`: no timeout removes it. The leader's value applies.
        pub node_forget_timeout: Option<Duration> = "cluster.node-forget-timeout",
        pub lease: Duration = "cluster.lease",
        pub raft_timeout: Duration = "cluster.raft-timeout",
        pub link_stall: Duration = "cluster.link-stall",
        pub holder_timeout: Duration = "cluster.holder-timeout",
        pub minority_start: bool = "cluster.minority-start",
        pub queue_depth: u64 = "cluster.queue-depth",
        pub tags: BTreeMap<String, String> = "cluster.tags",
    }
}

view! {
    /// The certificates with which nodes authenticate their links.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct LinkTlsSettings {
        /// The CA that signs every node's certificate.
        pub ca_cert: PathBuf = "cluster.tls.ca-cert",
        pub node_cert: PathBuf = "cluster.tls.node-cert",
        pub node_key: PathBuf = "cluster.tls.node-key",
        /// The name that every node's certificate must contain.
        pub name: String = "cluster.tls.name",
    }
}

view! {
    /// Who may use the HTTP interface. It applies with and without the dashboard's pages.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LoginSettings {
        /// Where the broker keeps its own files about logins.
        pub directory: PathBuf,
        pub users_file: Option<PathBuf> = "dashboard.users-file",
        pub secret_file: Option<PathBuf> = "dashboard.secret-file",
        pub tokens_file: Option<PathBuf> = "dashboard.tokens-file",
        /// Without users, an admin with a random password is created.
        pub creates_first_admin: bool = "dashboard-enable",
        /// Callers on loopback need a login for every route.
        pub requires_login: bool,
        /// Unless `requires_login`, callers on loopback need no local token.
        pub trusts_loopback: bool,
        pub has_public_metrics: bool = "dashboard.public-metrics",
        pub allowed_origins: Vec<String> = "dashboard.allowed-origins",
        /// The certificate for HTTPS. `None`: plain HTTP.
        pub tls: Option<TlsSettings>,
    }
}

view! {
    /// What is logged, in which form, and where to.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct LogSettings {
        pub level: Level = "log.level",
        pub format: LogFormat = "log.format",
        pub console: bool,
        /// The file for lines of all levels.
        pub file: Option<PathBuf> = "log.filename",
        /// The file for lines below error level.
        pub info_file: Option<PathBuf> = "log.info-file",
        /// The file for errors.
        pub error_file: Option<PathBuf> = "log.error-file",
        pub rotation: Rotation as View,
    }
}

view! {
    /// When a log file is rotated, and how rotated files are compressed and removed.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Rotation {
        pub size_bytes: u64 = "log.maxsize"
            => |megabytes: u64| megabytes << 20,
        pub age_max: Option<Duration> = "log.max-age"
            => |age: Duration| (!age.is_zero()).then_some(age),
        pub backups_max: Option<usize> = "log.max-backups",
        pub compress: bool = "log.compress",
    }
}

/// A line for the operator about the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub level: log::Level,
    pub text: String,
}

/// An explicitly set setting, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedSetting {
    /// The setting's key in the file, or its flag if it has no key.
    pub name: String,
    pub value: String,
    /// Where it was written: `--tcp`, `CORQTT_TCP` or `corqtt.yml:12`.
    pub origin: String,
}

impl Settings {
    pub fn has_quic(&self) -> bool {
        let mut sockets = self.listeners.iter().map(|listener| &listener.socket);
        sockets.any(|socket| matches!(socket, ListenerSocket::Quic(..)))
    }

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
    pub fn load_for(
        program: &Program,
        args: &Args,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, SettingsError> {
        let mut problems = Vec::new();
        let environment = layers::corqtt_variables(environment, &mut problems);
        let file = match &program.yaml {
            Some(yaml) => Some(layers::FileText {
                name: "YAML".to_owned(),
                text: text::Text::decode(yaml.as_bytes()).lossy().into_owned(),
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

    /// The protocol of the listener with this id; `tcp` for an unknown id.
    #[must_use]
    pub fn protocol_of(&self, listener: &str) -> &'static str {
        let found = self.listeners.iter().find(|each| each.id == listener);
        found.map_or("tcp", |listener| listener.socket.protocol())
    }

    /// Whether an earlier release may have run this site. Only an embedded store can show that none has.
    pub fn may_have_run(&self) -> bool {
        let path = &self.storage.path;
        !self.is_on_disk() || path.exists() && !path.join(CREATOR_FILE).exists()
    }

    /// The empty file that marks the store as this release's, if a start would create that store.
    pub fn mark_of_new_store(&self) -> Option<PathBuf> {
        let path = &self.storage.path;
        (self.is_on_disk() && !kept_name::has_store(path)).then(|| path.join(CREATOR_FILE))
    }

    const fn is_on_disk(&self) -> bool {
        matches!(self.storage.way, StorageWay::Redb | StorageWay::Fjall)
    }

    /// Whether the operator has set this key.
    pub fn names(&self, key: &str) -> bool {
        self.named.iter().any(|named| named.name == key)
    }

    /// Logs the warnings and notices about these settings. Call it once, after logging has started.
    pub fn log_notices(&self) {
        for reason in self.unusable_reasons() {
            log::warn!("{reason}");
        }
        for notice in &self.notices {
            log::log!(notice.level, "{}", notice.text);
        }
    }
}

const CREATOR_FILE: &str = "created-by-0.8";

/// The variable that lists folders which `--check` may find empty. It is no setting.
pub const OPTIONAL_DIRS: &str = "CORQTT_CHECK_OPTIONAL_DIRS";
/// The same for variables which `--check` may find unset.
pub const OPTIONAL_VARIABLES: &str = "CORQTT_CHECK_OPTIONAL_VARIABLES";

/// The host name if it is a valid node name, otherwise `corqtt`.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if is_node_name(name) {
        name.to_owned()
    } else {
        "corqtt".to_owned()
    }
}

/// The names of all flags, including actions such as `--help`.
pub(crate) fn flags() -> impl Iterator<Item = &'static str> {
    let settings = table::ROWS.iter().filter_map(|row| row.flag);
    settings.chain(table::ACTIONS.iter().map(|&(name, _)| name))
}

/// Whether this flag is an action such as `--help` or `--check`, rather than a setting.
pub(crate) fn is_action(flag: &str) -> bool {
    table::ACTIONS.iter().any(|&(name, _)| name == flag)
}
