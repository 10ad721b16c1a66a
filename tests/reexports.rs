// SPDX-License-Identifier: Apache-2.0
//! A program that uses every released item that `corqtt` re-exports from another crate. It only has to compile.
//!
//! cargo-semver-checks cannot follow such a re-export, so scripts/test/rust-api.sh leaves these items to this file. Add what a
//! release adds, and never change a line.
#![expect(deprecated, reason = "deprecated items are released too")]
#![expect(clippy::type_complexity, reason = "signatures are spelled out")]

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::ops::{Deref, RangeInclusive};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corqtt::args::{Args, ClusterCommand, StoreCommand, UsageError};
use corqtt::logging::{LogError, LogHandle};
use corqtt::notify::Notifier;
use corqtt::process::Signals;
use corqtt::reload::Outcome;
use corqtt::settings::side_file::{self, Block, Field};
use corqtt::settings::{
    Address, AuthSettings, AuthSource, AuthWay, BridgeSettings, BridgeWay, Capabilities,
    CertificateUser, Cidr, ClusterSettings, Compatibilities, DashboardSettings, ExtendedSettings,
    GroupStrategy, Host, HttpSettings, Leave, Level, Limit, LimitSettings, LinkTlsSettings,
    ListenerSettings, ListenerSocket, LogFormat, LogSettings, LoginSettings, MinorityPublish,
    Missing, NamedSetting, Notice, OutboxFull, Part, Parts, Problem, QueueFull, RaftBootstrap,
    RedisSettings, RedisTlsSettings, Rotation, Runtime, Secret, SentinelSettings, Settings,
    SettingsError, SharedSettings, StorageSettings, StorageSync, StorageWay, StoredQueueLimits,
    TlsSettings, TlsVersion,
};
use corqtt::{args, check, logging, reload, settings, tls, wiring};

/// Each function or constant has this type.
macro_rules! types {
    ($($item:path: $type:ty;)+) => {
        const fn _types<'a>(_: &'a ()) {
            $(let _: $type = $item;)+
        }
    };
}

/// The struct has exactly these fields, and can be built from them.
macro_rules! all_fields {
    ($name:ident: $($field:ident: $type:ty),+) => {
        const _: fn($name) -> $name = |$name { $($field),+ }| {
            $(let $field: $type = $field;)+
            $name { $($field),+ }
        };
    };
}

/// The struct has these fields, and may gain others.
macro_rules! some_fields {
    ($name:ident: $($field:ident: $type:ty),+) => {
        const _: fn($name) = |of| {
            $(let _: $type = of.$field;)+
        };
    };
}

/// The enum has exactly these variants; with `; _`, it may gain others.
macro_rules! variants {
    ($name:ident: $($variant:ident $({ $($field:tt: $type:ty),+ })?),+ $(; $rest:tt)?) => {
        const _: fn($name) = |of| match of {
            $($name::$variant { .. } => {
                // building the variant shows that it has these fields and no other
                let _ = || $name::$variant { $($($field: any::<$type>()),+)? };
            })+
            $($rest => {})?
        };
    };
}

/// Each type has these traits.
macro_rules! implement {
    ([$($bounds:tt)+]: $($type:ty),+) => {
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$type>();)+
        };
    };
}

fn any<T>() -> T {
    unreachable!("nothing here runs")
}

/// The auto traits of plain data.
trait Plain: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> Plain for T {}

const fn _are_const(field: &Field<'_>) -> (bool, usize) {
    (field.is_present(), field.line())
}

#[cfg(feature = "doubles")]
const _: fn() -> std::process::ExitCode = corqtt::simulation::main;

types! {
    LogHandle::reopen: fn(&LogHandle);
    LogHandle::lines_dropped: fn(&LogHandle) -> u64;
    LogHandle::flush: fn(&LogHandle, Duration) -> bool;
    LogHandle::shutdown: fn(&LogHandle);
    logging::start: fn(&LogSettings) -> Result<LogHandle, LogError>;
    logging::log_panics: fn(&LogHandle);
    Outcome::taken_over: fn(&'static str, &str) -> Outcome;
    Outcome::kept: fn(&'static str, &str, String) -> Outcome;
    Outcome::log: fn(&Outcome);
    reload::settings: fn(&Args, &Settings) -> Option<Outcome>;
    side_file::read: fn(&Path, fn(&mut Block<'_>) -> u8) -> Result<u8, SettingsError>;
    side_file::parse: fn(&str, &str, fn(&mut Block<'_>) -> u8) -> Result<u8, SettingsError>;
    side_file::read_text: fn(&Path) -> io::Result<String>;
    side_file::read_bytes: fn(&Path) -> io::Result<Vec<u8>>;
    Block::take: fn(&mut Block<'a>, &'static str) -> Field<'a>;
    Block::ignore_rest: fn(&mut Block<'a>);
    Block::paths: fn(&Block<'a>) -> Vec<PathBuf>;
    Block::refuse: fn(&Block<'a>, u8);
    Field::is_present: fn(&Field<'a>) -> bool;
    Field::line: fn(&Field<'a>) -> usize;
    Field::refuse: fn(&Field<'a>, u8);
    Field::required: fn(Field<'a>) -> Field<'a>;
    Field::parse: fn(&Field<'a>, &str, fn(&str) -> Option<u8>) -> Option<u8>;
    Field::text: fn(&Field<'a>) -> Option<String>;
    Field::secret: fn(&Field<'a>) -> Option<Secret>;
    Field::path: fn(&Field<'a>) -> Option<PathBuf>;
    Field::bool: fn(&Field<'a>) -> Option<bool>;
    Field::number: fn(&Field<'a>, RangeInclusive<u8>) -> Option<u8>;
    Field::duration: fn(&Field<'a>, u64) -> Option<Duration>;
    Field::bytes: fn(&Field<'a>, RangeInclusive<u64>) -> Option<u64>;
    Field::block: fn(Field<'a>) -> Block<'a>;
    Field::entries: fn(Field<'a>) -> Vec<(String, Field<'a>)>;
    Field::items: fn(Field<'a>) -> Vec<Field<'a>>;
    AuthSource::name: fn(AuthSource) -> &'static str;
    AuthWay::name: fn(AuthWay) -> &'static str;
    BridgeWay::name: fn(BridgeWay) -> &'static str;
    CertificateUser::name: fn(CertificateUser) -> &'static str;
    GroupStrategy::name: fn(GroupStrategy) -> &'static str;
    Leave::name: fn(Leave) -> &'static str;
    LogFormat::name: fn(LogFormat) -> &'static str;
    MinorityPublish::name: fn(MinorityPublish) -> &'static str;
    OutboxFull::name: fn(OutboxFull) -> &'static str;
    QueueFull::name: fn(QueueFull) -> &'static str;
    RaftBootstrap::name: fn(RaftBootstrap) -> &'static str;
    Runtime::name: fn(Runtime) -> &'static str;
    StorageWay::name: fn(StorageWay) -> &'static str;
    TlsVersion::name: fn(TlsVersion) -> &'static str;
    settings::help: fn() -> String;
    settings::manual: fn() -> String;
    settings::reference: fn() -> String;
    SettingsError::problems: fn(&SettingsError) -> &[Problem];
    SettingsError::exit_code: fn(&SettingsError) -> u8;
    ExtendedSettings::load: fn(&Args, Vec<(OsString, OsString)>) -> Result<ExtendedSettings, SettingsError>;
    Address::loopback: fn(u16) -> Address;
    Address::overlaps: fn(&Address, &Address) -> bool;
    Address::is_loopback: fn(&Address) -> bool;
    Address::resolve: fn(&Address) -> io::Result<Vec<SocketAddr>>;
    Level::filter: fn(Level) -> log::LevelFilter;
    Secret::expose: fn(&Secret) -> &str;
    Part::name: fn(Part) -> &'static str;
    Parts::BUILT: Parts;
    Parts::has: fn(Parts, Part) -> bool;
    Settings::load: fn(&Args, Vec<(OsString, OsString)>) -> Result<Settings, SettingsError>;
    Settings::protocol_of: fn(&Settings, &str) -> &'static str;
    Settings::log_notices: fn(&Settings);
    ListenerSocket::tcp_address: fn(&ListenerSocket) -> Option<&Address>;
    ListenerSocket::protocol: fn(&ListenerSocket) -> &'static str;
    ListenerSocket::address: fn(&ListenerSocket) -> String;
    tls::terms: fn(&TlsSettings, Option<&corqtt_transport::tls::Terms>) -> anyhow::Result<corqtt_transport::tls::Terms>;
    tls::identity: fn(&LinkTlsSettings) -> anyhow::Result<corqtt_cluster::Identity>;
    wiring::missing_here: fn(&Settings) -> Vec<anyhow::Error>;
    args::STORE_HELP: &str;
    args::parse: fn(Vec<OsString>) -> Result<Args, UsageError>;
    check::report: fn(&Result<Settings, SettingsError>) -> (String, u8);
    check::report_extended: fn(&Result<ExtendedSettings, SettingsError>) -> (String, u8);
    Notifier::from_environment: fn() -> Notifier;
    Notifier::watchdog: fn(&Notifier) -> Option<Duration>;
    Notifier::ready: fn(&Notifier, &str);
    Notifier::reloading: fn(&Notifier);
    Notifier::stopping: fn(&Notifier, Duration);
    Notifier::alive: fn(&Notifier);
}

some_fields! { ExtendedSettings:
    base: Settings, forwarded_from: BTreeMap<String, Vec<Cidr>>, record_bytes_max: BTreeMap<String, usize>,
    roster_file: Option<PathBuf>, replicas: Option<u8>, zone: Option<String>, access_warnings: Vec<String>,
    stored_queues: StoredQueueLimits
}
some_fields! { StoredQueueLimits: messages: Option<u64>, bytes: Option<u64>, node_bytes: Limit }
all_fields! { Address: host: Host, port: u16 }
all_fields! { Cidr: network: IpAddr, prefix_bits: u8 }
all_fields! { Missing: part: Part, text: String }
all_fields! { Settings:
    node_name: String, shards: Option<NonZeroUsize>, cpus: Option<Vec<usize>>, comqtt_api: bool, runtime: Runtime,
    leave: Leave, listeners: Vec<ListenerSettings>, http: Option<HttpSettings>, shared: SharedSettings,
    limits: LimitSettings, capabilities: Capabilities, compatibilities: Compatibilities, sys_topic_interval: Duration,
    client_read_buffer_bytes: Option<u64>, client_write_buffer_bytes: Option<u64>, storage: StorageSettings,
    auth: AuthSettings, redis: RedisSettings, bridge: Option<BridgeSettings>, cluster: Option<ClusterSettings>,
    raft_dir: PathBuf, dashboard: Option<DashboardSettings>, login: LoginSettings, log: LogSettings,
    notices: Vec<Notice>, missing: Vec<Missing>, named: Vec<NamedSetting>, in_force: serde_json::Value
}
all_fields! { ListenerSettings:
    id: String, socket: ListenerSocket, is_named: bool, proxy_protocol_from: Vec<Cidr>, connections_max: Option<u64>,
    auth: Option<AuthWay>, allowed_origins: Vec<String>
}
all_fields! { TlsSettings:
    ca_cert: Option<PathBuf>, server_cert: PathBuf, server_key: PathBuf, min_version: TlsVersion, crl: Option<PathBuf>,
    zero_rtt: bool
}
all_fields! { HttpSettings: address: Address, is_named: bool }
all_fields! { SharedSettings: strategy: GroupStrategy, groups: BTreeMap<String, GroupStrategy> }
all_fields! { LimitSettings:
    connections: Limit, connections_per_ip: Option<u64>, connects_per_sec: Option<u64>, connect_timeout: Duration,
    queue_messages: Option<u64>, queue_bytes: Option<u64>, queue_full: QueueFull, out_buffer_bytes: Option<u64>,
    publishes_per_sec: Option<u64>, subscriptions: Option<u64>, topic_levels: Option<u16>,
    retained_messages: Option<u64>, retained_bytes: Option<u64>, alias_bytes: Option<u64>, memory_bytes: Limit,
    store_bytes: Option<u64>, drain_timeout: Duration
}
all_fields! { Capabilities:
    message_expiry_max_secs: Option<u32>, shortens_retained: bool, session_expiry_max_secs: u32,
    writes_pending_max: Option<u32>, packet_bytes_max: u32, receive_maximum: u16, topic_alias_maximum: u16,
    maximum_qos: u8, retain_available: bool, wildcard_sub_available: bool, sub_id_available: bool,
    shared_sub_available: bool, minimum_protocol_version: u8, inflight_max: u16, keepalive_max_secs: Option<u16>
}
all_fields! { Compatibilities:
    obscure_not_authorized: bool, passive_client_disconnect: bool, always_return_response: bool,
    restore_sys_info_restart: bool, no_inherited_properties_on_ack: bool
}
all_fields! { StorageSettings: way: StorageWay, path: PathBuf, sync: StorageSync }
all_fields! { AuthSettings:
    way: AuthWay, source: AuthSource, source_file: Option<PathBuf>, users_optional: bool,
    blacklist_file: Option<PathBuf>, certificate_user: CertificateUser
}
all_fields! { RedisSettings:
    address: Secret, username: Option<String>, password: Option<Secret>, database: u16, prefix: String, replicas: u8,
    sentinel: Option<SentinelSettings>, tls: Option<RedisTlsSettings>
}
all_fields! { SentinelSettings:
    master_name: String, addresses: Vec<Address>, username: Option<String>, password: Option<Secret>
}
all_fields! { RedisTlsSettings: ca_cert: Option<PathBuf>, client_cert: Option<PathBuf>, client_key: Option<PathBuf> }
all_fields! { BridgeSettings: way: BridgeWay, file: PathBuf }
all_fields! { ClusterSettings:
    bind_ip: IpAddr, advertise_ip: IpAddr, gossip_port: u16, advertise_port: u16, peer_port: u16, members: Vec<Address>,
    raft_bootstrap: RaftBootstrap, bootstrap_majority: bool, replace_dead: bool, secret_file: Option<PathBuf>,
    tls: Option<LinkTlsSettings>, server_reference: Option<Address>, dead_node_timeout: Duration,
    node_forget_timeout: Option<Duration>, lease: Duration, raft_timeout: Duration, fence_timeout: Duration,
    link_stall: Duration, holder_timeout: Duration, outbox_bytes: u64, outbox_full: OutboxFull,
    minority_publish: MinorityPublish, minority_start: bool, will_row_bytes_max: u64, queue_depth: u64,
    tags: BTreeMap<String, String>
}
all_fields! { LinkTlsSettings: ca_cert: PathBuf, node_cert: PathBuf, node_key: PathBuf, name: String }
all_fields! { DashboardSettings: secret_file: Option<PathBuf>, users_file: Option<PathBuf> }
some_fields! { LoginSettings:
    directory: PathBuf, users_file: Option<PathBuf>, secret_file: Option<PathBuf>, tokens_file: Option<PathBuf>,
    creates_first_admin: bool, requires_login: bool, has_public_metrics: bool, allowed_origins: Vec<String>,
    tls: Option<TlsSettings>
}
all_fields! { LogSettings:
    level: Level, format: LogFormat, console: bool, file: Option<PathBuf>, info_file: Option<PathBuf>,
    error_file: Option<PathBuf>, rotation: Rotation
}
all_fields! { Rotation: size_bytes: u64, age_max: Option<Duration>, backups_max: Option<usize>, compress: bool }
all_fields! { Notice: level: log::Level, text: String }
all_fields! { NamedSetting: name: String, value: String, origin: String }
some_fields! { Args:
    help: bool, version: bool, check: bool, help_on_store: bool, store: Option<StoreCommand>,
    cluster: Option<ClusterCommand>
}

variants! { LogError: File { path: PathBuf, error: io::Error }, Thread { 0: io::Error }, Taken; _ }
variants! { AuthSource: Free, Redis, Mysql, Postgresql, Http, File, Jwt }
variants! { AuthWay: Anonymous, Username, ClientId }
variants! { BridgeWay: Off, Kafka }
variants! { CertificateUser: Off, CommonName, AlternativeName }
variants! { GroupStrategy: RoundRobin, Random, Sticky, HashClient, HashTopic, LocalFirst }
variants! { Leave: Drain, Leave, Now }
variants! { LogFormat: Text, Json }
variants! { MinorityPublish: Hold, Accept }
variants! { OutboxFull: Refuse, DropOldest }
variants! { QueueFull: DropOldest, DropNew, Reject, Disconnect }
variants! { RaftBootstrap: No, Yes, Force }
variants! { Runtime: Auto, Glommio, Epoll }
variants! { StorageWay: Memory, Redb, Fjall, Redis }
variants! { TlsVersion: Tls12, Tls13 }
variants! { Host: All, Ip { 0: IpAddr }, Name { 0: String } }
variants! { Level: Off, Error, Warn, Info, Debug }
variants! { Part:
    Tls, WebSocket, Http, Unix, Quic, ProxyProtocol, Redb, Fjall, Redis, Cluster, AccessControl, Bridge, Dashboard
}
variants! { ListenerSocket:
    Tcp { 0: Address }, Tls { 0: Address, 1: TlsSettings }, Ws { 0: Address }, Wss { 0: Address, 1: TlsSettings },
    Unix { 0: PathBuf }, Quic { 0: Address, 1: TlsSettings }
}
variants! { Limit: Derived, None, Max { 0: u64 } }
variants! { StorageSync: Always, Every { 0: Duration }, Never }
variants! { ClusterCommand: Recover { is_confirmed: bool } }
variants! { StoreCommand: Check, Dump, Load { 0: String }, Compact }

implement! { [Clone + Plain]: LogHandle }
implement! { [Debug + Display + Error + Send + Sync + Unpin]: LogError }
implement! { [Debug + RefUnwindSafe + Send + Unpin + UnwindSafe]: Signals }
implement! { [Clone + Debug + Eq + PartialEq + Plain]:
    Outcome, Secret, Missing, ListenerSettings, ListenerSocket, TlsSettings, HttpSettings, SharedSettings,
    LimitSettings, Capabilities, StorageSettings, AuthSettings, RedisSettings, SentinelSettings, BridgeSettings,
    ClusterSettings, LinkTlsSettings, DashboardSettings, LogSettings, Rotation, Notice, NamedSetting, StoreCommand
}
implement! { [Debug + Unpin]: Block<'static> }
implement! { [Debug + Unpin]: Field<'static> }
implement! { [Clone + Copy + Debug + Display + Eq + Hash + PartialEq + Plain]:
    AuthSource, AuthWay, BridgeWay, CertificateUser, GroupStrategy, Leave, LogFormat, MinorityPublish, OutboxFull,
    QueueFull, RaftBootstrap, Runtime, StorageWay, TlsVersion
}
implement! { [Clone + Debug + Display + Eq + PartialEq + Plain]: Problem }
implement! { [Clone + Debug + Display + Eq + Error + From<Problem> + PartialEq + Plain]: SettingsError }
implement! { [Clone + Debug + Deref<Target = Settings> + From<Settings> + PartialEq + Plain]: ExtendedSettings }
implement! { [Clone + Copy + Debug + Default + Eq + PartialEq + Plain]: StoredQueueLimits }
implement! { [Clone + Debug + Display + Eq + From<SocketAddr> + Hash + PartialEq + Plain]: Address }
implement! { [Clone + Copy + Debug + Display + Eq + PartialEq + Plain]: Cidr }
implement! { [Clone + Debug + Eq + Hash + PartialEq + Plain]: Host }
implement! { [Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + Plain]: Level }
implement! { [Clone + Copy + Debug + Eq + PartialEq + Plain]: Part, Limit, StorageSync, ClusterCommand }
implement! { [Clone + Copy + Debug + Plain]: Parts }
implement! { [Clone + Debug + PartialEq + Plain]: Settings }
implement! { [Clone + Debug + Default + Eq + PartialEq + Plain]:
    Compatibilities, RedisTlsSettings, LoginSettings, Args
}
implement! { [Clone + Debug + Display + Eq + Error + PartialEq + Plain]: UsageError }
implement! { [Debug + Plain]: Notifier }

some_fields! { ExtendedSettings: has_mosquitto_sys_topics: bool }

/// The library and the wiring, as released in 0.4.0.
mod library {
    use std::sync::Arc;

    use corqtt::wiring::Edges;
    use corqtt::{
        Action, Authentication, Broker, Client, ClientInfo, Decision, ErrorKind, Event, EventKind,
        Grant, Hooks, Login, Message, Origin, Pending, Permission, Publish, QoS, Refusal,
        Subscription,
    };

    use super::*;

    types! {
        wiring::Broker::start: fn(&Settings, Edges, &Arc<Notifier>, &Signals, &LogHandle) -> anyhow::Result<wiring::Broker>;
        wiring::Broker::start_extended: fn(&ExtendedSettings, Edges, &Arc<Notifier>, &Signals, &LogHandle) -> anyhow::Result<wiring::Broker>;
        wiring::Broker::is_serving: fn(&wiring::Broker) -> bool;
        wiring::Broker::reload: fn(&wiring::Broker) -> Vec<Outcome>;
        wiring::Broker::drain: fn(wiring::Broker, Duration) -> Result<(), &'static str>;
        Broker::address: fn(&Broker, &str) -> Option<SocketAddr>;
        Broker::client: fn(&Broker) -> Client;
        Broker::stopped: fn(&Broker) -> Pending<'static, ()>;
        Broker::shutdown: fn(Broker) -> Result<(), corqtt::Error>;
        Client::publish: fn(&Client, Message) -> Pending<'static, ()>;
        Client::subscribe: fn(&Client, String) -> Pending<'static, Subscription>;
        Subscription::recv: fn(&mut Subscription) -> Pending<'_, Message>;
        Pending::wait: fn(Pending<'a, u8>) -> Result<u8, corqtt::Error>;
        Pending::wait_timeout: fn(Pending<'a, u8>, Duration) -> Result<u8, corqtt::Error>;
        Message::new: fn(String, Vec<u8>) -> Message;
        Message::qos: fn(Message, QoS) -> Message;
        Message::retained: fn(Message) -> Message;
        corqtt::Error::kind: fn(&corqtt::Error) -> ErrorKind;
        Grant::all_topics: fn() -> Grant;
        Grant::no_topics: fn() -> Grant;
        Grant::rule: fn(Grant, &str, Permission) -> Grant;
        Grant::tenant: fn(Grant, String) -> Grant;
    }

    // Promised crates define these, so only their paths need a check.
    implement! { [Sized]: Action, ClientInfo<'static>, Decision, Origin, Permission, Publish<'static>, QoS, Refusal }

    const fn _are_const(message: Message, error: &corqtt::Error) -> (Message, ErrorKind, Grant) {
        let message = message.qos(QoS::AtMostOnce).retained();
        (message, error.kind(), Grant::no_topics())
    }

    const _: fn(&Broker) -> Vec<(&str, SocketAddr)> = |broker| broker.addresses().collect();

    const _: fn(EventKind) -> (u64, String) = |kind| match kind {
        EventKind::Connected {
            sequence, address, ..
        } => (sequence, address),
        EventKind::Disconnected {
            sequence, reason, ..
        } => (sequence, reason),
        EventKind::Subscribed { filter, .. } | EventKind::Unsubscribed { filter, .. } => {
            (0, filter)
        }
        _ => any(),
    };

    impl Hooks for Written {
        async fn authenticate(&self, _: Login) -> Authentication {
            any()
        }

        fn authorize(&mut self, _: &ClientInfo<'_>, _: Action, _: &str) -> Result<(), Refusal> {
            any()
        }

        fn on_publish(&mut self, _: &Publish<'_>) -> Decision {
            any()
        }

        async fn on_event(&mut self, _: Event) {}

        fn on_start(&self, _: Client) {}
    }

    impl Hooks for Unwritten {}

    #[derive(Clone)]
    enum Written {}

    #[derive(Clone)]
    enum Unwritten {}

    some_fields! { Message: topic: String, payload: Vec<u8>, qos: QoS, retain: bool }
    some_fields! { Event: client_id: String, username: Option<String>, tenant: Option<String>, at_ms: u64, kind: EventKind }
    some_fields! { Login:
        client_id: String, username: Option<String>, password: Option<Vec<u8>>, address: Option<SocketAddr>,
        certificate: Option<Vec<u8>>
    }

    #[cfg(not(feature = "doubles"))]
    variants! { Edges: Real }
    #[cfg(feature = "doubles")]
    variants! { Edges: Real, Doubles { seed: u64 } }
    variants! { ErrorKind: Settings, Start, Failed, Restart, Refused, Closed, TimedOut; _ }
    variants! { Authentication: Allow { 0: Grant }, Deny, Unknown, Unavailable { 0: String }; _ }

    implement! { [Hooks]: Written, Unwritten }
    implement! { [Debug + Send + Unpin]: wiring::Broker }
    implement! { [Debug + Send + Sync + Unpin]: Broker, Subscription }
    implement! { [Clone + Debug + Send + Sync + Unpin]: Client }
    implement! { [Debug + Future<Output = Result<u8, corqtt::Error>> + Send + Unpin]: Pending<'static, u8> }
    implement! { [Clone + Debug + Eq + Plain]: Message, Event, EventKind }
    implement! { [Clone + Debug + Display + Eq + Error + Plain]: corqtt::Error }
    implement! { [Clone + Copy + Debug + Eq + Plain]: ErrorKind, Edges }
    implement! { [Clone + Debug + Default + Plain]: Login }
    implement! { [Clone + Debug + Plain]: Authentication, Grant }
}
