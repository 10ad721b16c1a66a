// SPDX-License-Identifier: Apache-2.0
//! The one declaration of each setting: its key, flag, kind, default and meaning, whether it reloads, and whether the nodes of
//! a cluster compare it.
//!
//! Defaults, parsing, suggestions for typos, reloading, `--help` and `configs/corqtt.yml` all come from this table. The rows are
//! in the order of the documentation, and the rows of one YAML block must be adjacent.
//!
//! A new setting of the shards needs a field in [`corqtt_shards::MqttSettings`], and a row that names it with [`Row::sets`].
//! Any other setting needs a row, and a field in [`crate::Settings`] that names its key.

use corqtt_codec::Version;
use corqtt_shards::{Overlapping, QueueFull};
use corqtt_topics::Strategy;

use super::choices::{
    AuthSource, AuthWay, BridgeWay, BufferFull, CertificateTenant, CertificateUser, Chosen,
    DISCOVERY_WAYS, Direction, Leave, ListenerKind, LogFormat, LogOutput, MinorityPublish,
    OutboxFull, RAFT_IMPLS, RaftBootstrap, Runtime, StorageWay, TlsVersion,
};
use super::fields::{Given, fields};
use super::row::Preset::{self, Derived, Is, Usually};
use super::row::{Effect, MIB, Row, flag, key};
use super::value::{Kind, Unit};

const fn number(min: u64, max: u64) -> Kind {
    Kind::Number { min, max }
}

const LINK_STALL_MIN_SECS: u64 = 1;
// A peer's commit delay alone must never make its link count as stalled.
const _: () =
    assert!(corqtt_shards::COMMIT_HOLD_MAX.as_millis() < LINK_STALL_MIN_SECS as u128 * 1000);

const fn seconds(min: u64, max: u64) -> Kind {
    Kind::Duration {
        unit: Unit::Seconds,
        min,
        max,
    }
}

const fn days(max: u64) -> Kind {
    Kind::Duration {
        unit: Unit::Days,
        min: 0,
        max,
    }
}

const fn bytes(min: u64, max: u64) -> Kind {
    Kind::Bytes { min, max }
}

const YEAR: u64 = 365 * 86_400;
/// A session keeps the time of a job in 32 bits of milliseconds.
pub(super) const ACK_TIMEOUT_SECS_MAX: u64 = 30 * 86_400;
const ANY: u64 = u64::MAX;
const PORT: Kind = number(1, 65_535);
const COUNT: Kind = number(0, ANY);
const SIZE: Kind = bytes(0, ANY);
/// A TLS record size. RFC 8449 allows no limit below 64 bytes.
const RECORD: Kind = bytes(64, 16 << 10);

/// The flags that are actions rather than settings, each with its description.
pub(super) const ACTIONS: &[(&str, &str)] = &[
    (
        "check",
        "check the settings and the files that they name, print what would run, and exit with 0 or 1",
    ),
    ("version", "print the version and exit"),
    (
        "help",
        "print this text and exit; --help=yaml and --help=markdown print every key",
    ),
];

/// The lists of blocks that SIGHUP applies.
const RELOADED_LISTS: [&str; 4] = [
    "mqtt.bridges",
    "mqtt.shared.declared",
    "sinks",
    "events.webhooks",
];

/// Every setting.
#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    flag("conf", Kind::Path, Preset::None, "YAML file with settings; flags and environment variables override it"),

    key("include", Kind::Path, Preset::None,
        "a second settings file, such as the one that all nodes share, whose keys this file overrides; a relative path begins at this file's folder"),
    key("comqtt-api", Kind::Bool, Is("false"),
        "answer /api/v1/node/config, /api/v1/cluster/stat/* and DELETE /api/v1/node/NAME as comqtt does").flag("comqtt-api"),
    key("shards", number(1, 64), Derived("one per usable CPU, less one in cluster mode"),
        "number of shards, the threads that serve clients; it may change between restarts").flag("shards"),
    key("cpus", Kind::Cpus, Derived("the CPUs that the process may use; with one or two of them nothing is pinned"),
        "CPUs that shards are pinned to, one shard each").flag("cpus"),
    key("runtime", Kind::Choice(Runtime::CHOICES), Is("auto"),
        "event loop of a shard; auto uses glommio, or epoll if io_uring is denied or the memlock limit is too low").flag("runtime"),
    key("leave", Kind::Choice(Leave::CHOICES), Is("drain"),
        "what a cluster node does at SIGTERM: drain disconnects clients and stays a member, leave also hands over its sessions and leaves the cluster, now exits at once").flag("leave"),

    key("storage-way", Kind::Choice(StorageWay::CHOICES), Usually("fjall", "fjall; redis if its address is named, and redb if storage-path holds corqtt.redb"),
        "where sessions, retained messages and queues are kept").flag("storage-way"),
    key("storage-path", Kind::Path, Derived("data/<node name>"), "directory of the embedded store").flag("storage-path"),
    key("storage-sync", Kind::Sync, Is("always"),
        "when an embedded store is flushed to disk: before each acknowledgement (always), at an interval, or never")
        .flag("storage-sync"),

    key("bridge-way", Kind::Choice(BridgeWay::CHOICES), Is("none"), "where connects, subscriptions and publishes are sent as records").compared(true),
    key("bridge-path", Kind::Path, Preset::None, "YAML file of the bridge"),

    key("auth.way", Kind::Choice(AuthWay::CHOICES), Usually("anonymous", "anonymous; username with auth.sources"),
        "1 and 2 switch the data source on, whose auth-mode chooses what identifies a client; unless this key is written, \
         anonymous listeners stay on loopback")
        .also_named("auth-way").flag("auth-way"),
    key("auth.datasource", Kind::Choice(AuthSource::CHOICES), Is("free"), "where credentials and access rules are")
        .also_named("auth-datasource").flag("auth-ds"),
    key("auth.conf-path", Kind::Path, Preset::None, "YAML file of that data source").also_named("auth-path").flag("auth-path"),
    key("auth.users-optional", Kind::Bool, Is("false"),
        "with datasource file, a missing conf-path is a file without users, which refuses every client; for a first start").compared(false),
    key("auth.blacklist-path", Kind::Path, Preset::None, "YAML file with the black and white list"),
    key("auth.certificate-user", Kind::Choice(CertificateUser::CHOICES), Is("off"),
        "a verified client certificate gives the user name and replaces the password: its common name, or its first DNS name"),

    key("auth.certificate-tenant", Kind::Choice(CertificateTenant::CHOICES), Is("off"),
        "a verified client certificate gives the tenant: the organization or the organizational unit of its subject"),
    key("auth.sources[].name", Kind::Text, Derived("its datasource"),
        "name of one of several sources, which are asked in order; sessions belong to it, and those made with auth.datasource to the name default"),
    key("auth.sources[].datasource", Kind::Choice(AuthSource::CHOICES), Preset::None, "as auth.datasource"),
    key("auth.sources[].conf-path", Kind::Path, Preset::None, "as auth.conf-path"),
    key("mqtt.tcp", Kind::Listen, Usually(":1883", "127.0.0.1:1883; :1883 (all interfaces) with authentication; off with mqtt.listeners"),
        "MQTT over TCP").flag("tcp"),
    key("mqtt.ws", Kind::Listen, Usually(":1882", "127.0.0.1:1882; :1882 (all interfaces) with authentication; off with mqtt.listeners"),
        "MQTT over WebSocket").flag("ws"),
    key("mqtt.http", Kind::Listen, Usually("127.0.0.1:8080", "127.0.0.1:8080"),
        "HTTP interface; :8080 opens it on all interfaces").flag("http"),
    key("mqtt.quic", Kind::Listen, Preset::None, "MQTT over QUIC").flag("quic"),
    flag("tls", Kind::Listen, Preset::None, "MQTT over TLS, with the certificate of mqtt.tls"),
    flag("wss", Kind::Listen, Preset::None, "MQTT over WebSocket over TLS"),
    flag("unix", Kind::Path, Preset::None, "MQTT over a Unix socket at this path"),
    key("mqtt.forwarded-from", Kind::Cidrs, Preset::None,
        "reverse proxies whose X-Forwarded-For gives the client's address on mqtt.ws and --wss, as addresses or ranges")
        .flag("forwarded-from"),
    key("mqtt.publisher-names", Kind::Filters, Preset::None,
        "topic filters whose messages name their publisher, in the user properties corqtt-client-id and corqtt-username").reloads().compared(true)
        .sets(fields!(named_topics = Given::named_topics)),
    key("mqtt.tls.ca-cert", Kind::Path, Preset::None, "PEM file; when named, clients must show a certificate of this CA"),
    key("mqtt.tls.server-cert", Kind::Path, Preset::None, "PEM file with the server's certificate chain"),
    key("mqtt.tls.server-key", Kind::Path, Preset::None, "PEM file with the server's private key"),
    key("mqtt.tls.max-record-bytes", RECORD, Derived("full records, unless the client asks for smaller ones"),
        "largest TLS record sent, with header and tag, also in the handshake; for devices with small buffers").zero_is_default(),
    key("mqtt.tls.zero-rtt", Kind::Bool, Is("false"), "whether QUIC clients may send early data"),

    key("mqtt.listeners[].kind", Kind::Choice(ListenerKind::CHOICES), Is("tcp"), "transport of the listener"),
    key("mqtt.listeners[].address", Kind::Text, Preset::None, "HOST:PORT, :PORT for all interfaces; a path for unix").compared(false),
    key("mqtt.listeners[].mode", Kind::Text, Derived("0660"), "permissions of a Unix socket, in octal; 0666 admits every local user"),
    key("mqtt.listeners[].tls.ca-cert", Kind::Path, Derived("mqtt.tls.ca-cert"), "as mqtt.tls.ca-cert"),
    key("mqtt.listeners[].tls.server-cert", Kind::Path, Derived("mqtt.tls.server-cert"), "as mqtt.tls.server-cert").compared(false),
    key("mqtt.listeners[].tls.server-key", Kind::Path, Derived("mqtt.tls.server-key"), "as mqtt.tls.server-key").compared(false),
    key("mqtt.listeners[].tls.server-chain", Kind::Path, Preset::None, "PEM file with the intermediate certificates that server-cert lacks").compared(false),
    key("mqtt.listeners[].tls.min-version", Kind::Choice(TlsVersion::CHOICES), Is("1.2"), "oldest TLS version accepted"),
    key("mqtt.listeners[].tls.crl", Kind::Path, Preset::None, "PEM file with revocation lists for client certificates"),
    key("mqtt.listeners[].tls.max-record-bytes", RECORD, Derived("mqtt.tls.max-record-bytes"), "as mqtt.tls.max-record-bytes").zero_is_default(),
    key("mqtt.listeners[].proxy-protocol-from", Kind::Cidrs, Preset::None,
        "load balancers that send a PROXY header, as address ranges"),
    key("mqtt.listeners[].proxy-certificates-from", Kind::Cidrs, Preset::None,
        "load balancers whose PROXY header may name a verified client certificate; each of them can log in as any user"),
    key("mqtt.listeners[].forwarded-from", Kind::Cidrs, Preset::None,
        "reverse proxies whose X-Forwarded-For gives the address of a WebSocket client, as addresses or ranges"),
    key("mqtt.listeners[].max-connections", COUNT, Is("0"), "connections at once on this listener; 0 = only the global limit").compared(false),
    key("mqtt.listeners[].auth", Kind::Choice(AuthWay::CHOICES), Derived("auth-mode of the data source"),
        "what identifies a client on this listener; 0 allows everything here"),
    key("mqtt.listeners[].sources", Kind::Texts, Derived("all of auth.sources"), "names of the auth sources that this listener asks, in order"),
    key("mqtt.listeners[].tenant", Kind::Text, Preset::None, "tenant of every client of this listener"),
    key("mqtt.listeners[].username-as-client-id", Kind::Bool, Is("false"), "replace each client's id with its user name, and refuse a client without one"),
    key("mqtt.listeners[].require-tenant", Kind::Bool, Is("false"), "refuse a client whose login or certificate names no tenant"),
    key("mqtt.listeners[].allowed-origins", Kind::Texts, Preset::None, "Origins of browsers that may use WebSocket here; also * and null"),
    key("mqtt.listeners[].rewrite[].client", Kind::Text, Preset::None, "pattern of topics as this listener's clients write them, such as evse/+kind/+id"),
    key("mqtt.listeners[].rewrite[].broker", Kind::Text, Preset::None, "pattern of those topics for rules and everyone else, with the same named levels, such as cp/+id/+kind"),

    key("mqtt.bridges[].name", Kind::Text, Preset::None, "name of a bridge to another broker; bridges are added, changed and removed at SIGHUP"),
    key("mqtt.bridges[].tenant", Kind::Text, Preset::None, "tenant whose topics the bridge carries; * lets its rules name $tenants/NAME/TOPIC"),
    key("mqtt.bridges[].address", Kind::Texts, Preset::None, "URLs of the remote: mqtt://, mqtts://, ws:// or wss://; all but the first are fallbacks"),
    key("mqtt.bridges[].proxy", Kind::Url, Preset::None, "HTTP proxy that the connection goes through, as http://[USER:PASSWORD@]HOST:PORT"),
    key("mqtt.bridges[].protocol", Kind::Choice(Version::CHOICES), Derived("5, or 3.1.1 if the remote lacks 5 or the bridge has so far run without it"), "MQTT version towards the remote; only in 5.0 can it say that it refuses a message"),
    key("mqtt.bridges[].client-id", Kind::Text, Derived("generated for this site, and stored"), "client id at the remote; each site needs its own"),
    key("mqtt.bridges[].username", Kind::Text, Preset::None, "user name at the remote"),
    key("mqtt.bridges[].password", Kind::Secret, Preset::None, "password at the remote"),
    key("mqtt.bridges[].password-file", Kind::Path, Preset::None, "file with the password, read for each connection; overrides password"),
    key("mqtt.bridges[].keepalive", seconds(1, 65_535), Is("60s"), "time between pings; a link that is silent for 1.5 times as long is given up"),
    key("mqtt.bridges[].ack-timeout", seconds(1, 3600), Is("15s"), "time for an acknowledgement of the remote, after which the bridge reconnects"),
    key("mqtt.bridges[].clean-session", Kind::Bool, Is("false"), "whether the session at the remote ends with each connection"),
    key("mqtt.bridges[].session-expiry", seconds(1, 4_294_967_295), Derived("never"), "in 5.0, how long the remote is asked to keep the session without a connection").zero_is_default(),
    key("mqtt.bridges[].try-private", Kind::Bool, Is("true"), "before 5.0, whether CONNECT announces a bridge, which gets no echo of its own messages"),
    key("mqtt.bridges[].via", Kind::Bool, Is("true"), "in 5.0, whether CONNECT and messages have the user property corqtt-via, which ends loops"),
    key("mqtt.bridges[].max-qos", number(0, 2), Is("2"), "highest QoS on the link"),
    key("mqtt.bridges[].max-inflight", number(1, 8192), Derived("2048; before 5.0, at most 20 of them at QoS 2"), "unacknowledged messages to the remote, if its Receive Maximum is not lower").zero_is_default(),
    key("mqtt.bridges[].max-packet-size", bytes(0, 268_435_460), Is("0"), "largest packet sent; a larger message becomes a dead letter; 0 = what the remote announces"),
    key("mqtt.bridges[].rate", number(0, 100_000_000), Is("0"), "messages per second to the remote; 0 = no limit"),
    key("mqtt.bridges[].rate-bytes", bytes(0, 1 << 40), Is("0"), "bytes of messages per second to the remote; 0 = no limit"),
    key("mqtt.bridges[].queue-full", Kind::Choice(QueueFull::CHOICES), Derived("mqtt.limits.queue-full if that is written, or else reject"), "what happens to a message while the bridge's queue is full"),
    key("mqtt.bridges[].retain", Kind::Bool, Is("true"), "false clears the retain flag of messages to the remote"),
    key("mqtt.bridges[].notifications", Kind::Bool, Is("true"), "whether the brokers get a retained 1 or 0 at notification-topic"),
    key("mqtt.bridges[].notification-topic", Kind::Text, Derived("$SYS/broker/connection/<client-id>/state"), "topic of the bridge's state"),
    key("mqtt.bridges[].notifications-local-only", Kind::Bool, Is("false"), "true keeps the state, and its will, from the remote"),
    key("mqtt.bridges[].tls.ca-cert", Kind::Path, Preset::None, "authorities of the remote's certificate, or that certificate itself, in place of the system's"),
    key("mqtt.bridges[].tls.client-cert", Kind::Path, Preset::None, "certificate that the bridge shows to the remote"),
    key("mqtt.bridges[].tls.client-key", Kind::Path, Preset::None, "private key of that certificate"),
    key("mqtt.bridges[].tls.alpn", Kind::Texts, Preset::None, "protocol names offered in the TLS handshake"),
    key("mqtt.bridges[].topics[].filter", Kind::Text, Preset::None, "topic filter behind the prefixes; empty maps the topic local-prefix to the topic remote-prefix"),
    key("mqtt.bridges[].topics[].direction", Kind::Choice(Direction::CHOICES), Is("out"), "out goes to the remote, in comes from it"),
    key("mqtt.bridges[].topics[].qos", number(0, 2), Is("1"), "highest QoS of the rule's messages; they wait during an outage only with 1 or 2"),
    key("mqtt.bridges[].topics[].local-prefix", Kind::Text, Preset::None, "start of the topics on this broker; no slash is added"),
    key("mqtt.bridges[].topics[].remote-prefix", Kind::Text, Preset::None, "start of the topics at the remote; no slash is added"),

    key("mqtt.shared.strategy", Kind::Choice(Strategy::CHOICES), Is("round-robin"),
        "how a shared group chooses the member for a message").reloads()
        .sets(fields!(groups.strategy)),
    key("mqtt.shared.groups", Kind::Map, Preset::None, "strategies of groups by their names, where they differ").reloads(),
    key("mqtt.shared.windows", Kind::Map, Derived("about two seconds of each member's work"),
        "by the name of a group: the unacknowledged messages that each member may hold, from 1 to 65535").reloads(),
    key("mqtt.shared.max-attempts", number(0, 65_535), Is("20"),
        "attempts after which a job that keeps coming back from members is a dead letter; at least 3, or 0 for no limit").reloads()
        .sets(fields!(groups.attempts_max)),
    key("mqtt.shared.attempts", Kind::Map, Preset::None, "max-attempts of groups by their names, where it differs").reloads(),
    key("mqtt.shared.ack-timeout", seconds(0, ACK_TIMEOUT_SECS_MAX), Is("30m"),
        "a member that has held a job for this long without acknowledging it is disconnected; 0 = never").reloads()
        .sets(fields!(groups.ack_timeout)),
    key("mqtt.shared.ack-timeouts", Kind::Map, Preset::None, "ack-timeout of groups by their names, where it differs").reloads(),
    key("mqtt.shared.declared[].group", Kind::Text, Preset::None, "name of a group that stores its QoS 1 and 2 messages even without members"),
    key("mqtt.shared.declared[].filter", Kind::Text, Preset::None, "topic filter of that group, as its members write it behind $share/NAME/"),
    key("mqtt.shared.declared[].tenant", Kind::Text, Derived("the clients without a tenant"), "tenant of the group's members"),
    key("mqtt.shared.declared[].queue-full", Kind::Choice(QueueFull::CHOICES), Derived("mqtt.limits.queue-full if that is written, or else reject"), "what happens to a message while the group's queue is full"),

    key("mqtt.limits.connections", COUNT, Derived("the limit of open files less 512 or more; half of that with a QUIC listener"),
        "maximum open connections, including those before CONNECT; 0 = only the limit of open files; the same as maximum-clients"),
    key("mqtt.limits.connections-per-ip", COUNT, Is("0"), "maximum open connections per IPv4 address or IPv6 /64; 0 = no limit")
        .sets(fields!(limits.connections_per_ip_max)),
    key("mqtt.limits.connect-rate", COUNT, Is("0"), "CONNECT packets per second, with a burst of the same size; 0 = no limit")
        .sets(fields!(limits.connects_per_sec)),
    key("mqtt.limits.connect-timeout", seconds(1, 3600), Is("10s"), "time from accept to the end of CONNECT; a client that makes progress gets up to six times as much")
        .sets(fields!(limits.connect_timeout)),
    key("mqtt.limits.queue-messages", COUNT, Usually("100000", "100000, and no limit for a stored session or an output"), "messages queued per session; 0 = no limit").reloads().compared(true)
        .sets(fields!(session.queue_messages_max, limits.stored_messages_max = |given| given.written_or(0), limits.outputs.queue_messages_max = |given| given.written_or(0))),
    key("mqtt.limits.queue-bytes", SIZE, Usually("64MiB", "64MiB; a stored queue is bounded only by queued-bytes"), "bytes queued per session; 0 = no limit").reloads().compared(true)
        .sets(fields!(session.queue_bytes_max, limits.stored_bytes_max = |given| given.written_or(0), limits.outputs.queue_bytes_max = Given::written)),
    key("mqtt.limits.queued-bytes", SIZE, Derived("up to half of the disk space that the broker can use, divided by cluster.replicas; with redis, memory-max; it can rise later"),
        "bytes in the queues of all stored sessions of a node; outputs divide half of it, and at it queue-full applies to the longest other queues; 0 = no limit"),
    key("mqtt.limits.queue-full", Kind::Choice(QueueFull::CHOICES), Usually("drop-oldest", "drop-oldest, and reject for an output"),
        "what happens to a message for a full queue").reloads().compared(true)
        .sets(fields!(session.queue_full, limits.outputs.queue_full = Given::written)),
    key("mqtt.limits.out-buffer", SIZE, Usually("1MiB", "1MiB, and more for a reader that makes progress"),
        "bytes waiting for a slow reader, beyond which QoS 0 is shed; 0 = no limit").reloads()
        .sets(fields!(session.out_buffer_bytes_max = Given::zero_as_max, options.grows_out_buffer = Given::is_default)),
    key("mqtt.limits.publish-rate", COUNT, Is("0"), "publishes per client and second, with a burst of the same size; a faster client is slowed down; 0 = no limit").reloads().compared(true)
        .sets(fields!(limits.publishes_per_sec)),
    key("mqtt.limits.subscriptions", COUNT, Is("0"), "subscriptions per client; 0 = no limit").reloads().compared(true)
        .sets(fields!(limits.subscriptions_max)),
    key("mqtt.limits.topic-levels", number(0, 65_535), Is("128"), "maximum levels of a topic or filter; 0 = no limit, which lets a client keep a shard busy").reloads().compared(true)
        .sets(fields!(limits.topic_levels_max)),
    key("mqtt.limits.retained-messages", COUNT, Is("0"), "retained messages; 0 = no limit").compared(true)
        .sets(fields!(limits.retained_messages_max)),
    key("mqtt.limits.retained-bytes", SIZE, Is("0"), "bytes of retained messages; 0 = no limit").compared(true)
        .sets(fields!(limits.retained_bytes_max)),
    key("mqtt.limits.alias-bytes", SIZE, Is("64KiB"), "bytes of topic aliases per connection and direction; an alias counts as its topic plus 64; 0 = no limit").reloads().compared(true)
        .sets(fields!(session.alias_bytes_max = Given::zero_as_max)),
    key("mqtt.limits.memory-max", SIZE, Derived("half of the machine's or the cgroup's memory"),
        "memory for sessions, messages and connections; near it, queues that are not stored count as full, stalled connections are closed and new clients are refused; retained messages may use half of it, small ones three quarters; 0 = no limit"),
    key("mqtt.limits.store-bytes", SIZE, Is("0"),
        "maximum size of the stored data; beyond it, messages and sessions that need the store are refused; 0 = no limit"),
    key("mqtt.limits.drain-timeout", seconds(1, 86_400), Is("30s"), "longest time to disconnect clients at SIGTERM; in a cluster also the time that they have to reconnect before their wills are sent"),

    key("mqtt.options.client-write-buffer-size", bytes(0, 1024 * MIB), Is("0"), "a hint in bytes; 0 = as needed")
        .unused("buffers are lent to busy connections only and grow as needed"),
    key("mqtt.options.client-read-buffer-size", bytes(0, 1024 * MIB), Is("0"), "a hint in bytes; 0 = as needed")
        .unused("buffers are lent to busy connections only and grow as needed"),
    key("mqtt.options.sys-topic-resend-interval", seconds(1, 86_400), Is("10s"), "time between two updates of $SYS").zero_is_default(),
    key("mqtt.options.mosquitto-sys-topics", Kind::Bool, Is("false"), "whether $SYS has mosquitto's topics too, and its forms where both have a topic"),
    key("mqtt.options.overlapping-subscriptions", Kind::Choice(Overlapping::CHOICES), Is("auto"),
        "what a client gets if several of its subscriptions with identifiers match; auto = copy-per-identifier for the client ids that Node-RED generates, and one-copy for all others").compared(true)
        .sets(fields!(options.overlapping)),
    key("mqtt.options.sparkplug-aware", Kind::Bool, Is("false"), "whether each Sparkplug NBIRTH and DBIRTH is retained below $sparkplug/certificates/").compared(true)
        .sets(fields!(options.is_sparkplug_aware)),
    key("mqtt.options.inline-client", Kind::Bool, Is("false"), "an embedder's client in the process")
        .unused("a server has no inline client"),
    key("mqtt.options.capabilities.maximum-message-expiry-interval", seconds(0, u32::MAX as u64), Is("0"),
        "longest time that a message is kept; 0 = unlimited; shortens retained messages only when named")
        .sets(fields!(capabilities.message_expiry_max_secs = Given::whole_secs)),
    key("mqtt.options.capabilities.maximum-session-expiry-interval", seconds(0, u32::MAX as u64), Is("4294967295"),
        "longest time that a session outlives its connection; 4294967295 = for ever").reloads_for_new_connections()
        .sets(fields!(capabilities.session_expiry_max_secs = Given::whole_secs)),
    key("mqtt.options.capabilities.maximum-client-writes-pending", number(0, u32::MAX as u64), Usually("8192", "8192, and more for a reader that makes progress"),
        "messages waiting to be written per connection, beyond which QoS 0 is shed; 0 = no limit").reloads()
        .sets(fields!(session.writes_pending_max = Given::zero_as_max, options.grows_writes_pending = Given::is_default)),
    key("mqtt.options.capabilities.maximum-packet-size", bytes(0, 268_435_460), Usually("16MiB", "16MiB, at most a quarter of memory-max, and 1MiB before login"),
        "largest packet accepted; 0 = the protocol limit").reloads_for_new_connections()
        .sets(fields!(
            capabilities.packet_bytes_max = Given::packet_bytes,
            capabilities.packet_bytes_max_before_login = |given| if given.is_default() { 1 << 20 } else { given.packet_bytes() },
            options.fits_packets_to_memory = Given::is_default
        )),
    key("mqtt.options.capabilities.receive-maximum", number(1, 65_535), Is("1024"),
        "QoS 1 and 2 publishes that a client may have unacknowledged").zero_is_default().reloads_for_new_connections()
        .sets(fields!(session.receive_maximum)),
    key("mqtt.options.capabilities.topic-alias-maximum", number(0, 65_535), Is("65535"), "highest topic alias of a client, as far as alias-bytes has 320 bytes for each; 0 = no aliases in either direction").reloads_for_new_connections()
        .sets(fields!(session.topic_alias_maximum)),
    key("mqtt.options.capabilities.maximum-qos", number(0, 2), Is("2"), "highest QoS that clients may publish with").reloads_for_new_connections()
        .sets(fields!(capabilities.maximum_qos)),
    key("mqtt.options.capabilities.retain-available", Kind::Bool, Is("true"), "whether messages can be retained")
        .sets(fields!(capabilities.retain)),
    key("mqtt.options.capabilities.wildcard-sub-available", Kind::Bool, Is("true"), "whether filters may have wildcards").reloads_for_new_connections()
        .sets(fields!(capabilities.wildcards)),
    key("mqtt.options.capabilities.sub-id-available", Kind::Bool, Is("true"), "whether subscription identifiers work").reloads_for_new_connections()
        .sets(fields!(capabilities.subscription_ids)),
    key("mqtt.options.capabilities.shared-sub-available", Kind::Bool, Is("true"), "whether shared subscriptions work").reloads_for_new_connections()
        .sets(fields!(capabilities.shared)),
    key("mqtt.options.capabilities.minimum-protocol-version", number(3, 5), Is("3"),
        "oldest protocol level accepted: 3 is MQTT 3.1, 4 is 3.1.1, 5 is 5.0").zero_is_default().reloads_for_new_connections()
        .sets(fields!(capabilities.minimum_version = Given::protocol_version)),
    key("mqtt.options.capabilities.maximum-clients", COUNT, Derived("mqtt.limits.connections"), "the same as mqtt.limits.connections").compared(false),
    key("mqtt.options.capabilities.maximum-inflight", number(1, 65_535), Is("8192"),
        "unacknowledged QoS 1 and 2 messages sent to one client, if the client's Receive Maximum is not lower").zero_is_default().reloads()
        .sets(fields!(session.inflight_max)),
    key("mqtt.options.capabilities.maximum-keepalive", number(0, 65_535), Is("0"),
        "longest keep-alive of an MQTT 5.0 client, in seconds; MQTT 3 clients keep their own; 0 = no limit").reloads_for_new_connections()
        .sets(fields!(capabilities.keep_alive_max_secs)),
    key("mqtt.options.capabilities.compatibilities.obscure-not-authorized", Kind::Bool, Is("false"),
        "answer unspecified error instead of not authorized").also_named("mqtt.options.compatibilities.obscure-not-authorized")
        .sets(fields!(options.obscure_not_authorized)),
    key("mqtt.options.capabilities.compatibilities.passive-client-disconnect", Kind::Bool, Is("false"),
        "leave it to the client to close after a DISCONNECT was sent")
        .also_named("mqtt.options.compatibilities.passive-client-disconnect")
        .unused("the broker closes its side and waits two seconds for the client's"),
    key("mqtt.options.capabilities.compatibilities.always-return-response", Kind::Bool, Is("false"),
        "send response information and reason strings even if the client did not ask")
        .also_named("mqtt.options.compatibilities.always-return-response")
        .unused("there is no response information to return"),
    key("mqtt.options.capabilities.compatibilities.restore-sys-info-restart", Kind::Bool, Is("false"),
        "restore the counters of $SYS and of the statistics from the store after a restart")
        .also_named("mqtt.options.compatibilities.restore-sys-info-restart").compared(false),
    key("mqtt.options.capabilities.compatibilities.no-inherited-properties-on-ack", Kind::Bool, Is("false"),
        "do not copy user properties of a packet to its acknowledgement")
        .also_named("mqtt.options.compatibilities.no-inherited-properties-on-ack")
        .unused("acknowledgements never carry the properties of their packet"),

    key("cluster.node-name", Kind::Text, Derived("the host name"), "name of this node, unique in the cluster").flag("node-name"),
    key("cluster.bind-addr", Kind::Ip, Is("127.0.0.1"), "gossip and links to peers listen here").flag("bind-ip"),
    key("cluster.bind-port", PORT, Is("7946"), "port of gossip, TCP and UDP").flag("gossip-port").zero_is_default(),
    key("cluster.advertise-addr", Kind::Ip, Derived("cluster.bind-addr"), "address at which the other nodes reach this node").flag("advertise-ip"),
    key("cluster.advertise-port", PORT, Derived("cluster.bind-port"), "gossip port at which the other nodes reach this node").zero_is_default(),
    key("cluster.raft-port", PORT, Is("8946"), "comqtt's port of raft").flag("raft-port")
        .unused("raft goes over the links between nodes").zero_is_default(),
    key("cluster.peer-port", PORT, Derived("cluster.bind-port + 10000"), "UDP port of the QUIC links between nodes").flag("peer-port").zero_is_default(),
    key("cluster.members", Kind::HostPorts, Preset::None, "seeds: HOST:GOSSIP-PORT of other nodes; a seed without a port has this node's gossip port").flag("members"),
    key("cluster.raft-dir", Kind::Path, Derived("data/<node name>/raft"), "directory of raft's log and snapshots").flag("raft-dir"),
    key("cluster.raft-bootstrap", Kind::Choice(RaftBootstrap::CHOICES), Is("false"),
        "first node of a new cluster; force founds one even where seeds answer").flag("raft-bootstrap"),
    key("cluster.bootstrap-majority", Kind::Bool, Is("true"),
        "raft-bootstrap founds a cluster only when more than half of this node and its seeds have none; list every node in \
         members").flag("bootstrap-majority"),
    key("cluster.replace-dead", Kind::Bool, Is("false"),
        "a node with an empty raft-dir removes a dead member of its own name and joins in its place; it waits until that \
         member's store is adopted from its copies, and gives up a store without any").flag("replace-dead"),
    key("cluster.replicas", Kind::Number { min: 1, max: 3 }, Derived("the cluster's present value: 3 if it is new, 1 after an upgrade"),
        "1 or 3: how many nodes have a copy of each node's redb or fjall store; the leader's value applies").flag("replicas"),
    key("cluster.zone", Kind::Text, Preset::None,
        "the rack or availability zone of this node; the copies of a store go to different zones").flag("zone"),
    key("cluster.roster-file", Kind::Path, Preset::None,
        "file with the names of the nodes that the cluster is meant to have, one per line, read again while the node runs; a \
         stopping node hands over all its sessions, and is removed once the file no longer names it; a removed node that the \
         file names joins again as a new member").flag("roster-file"),
    key("cluster.raft-log-level", Kind::Level, Is("warn"), "how much comqtt's raft logs").flag("raft-log-level")
        .unused("Raft events appear in the broker's own log"),
    key("cluster.secret-file", Kind::Path, Preset::None,
        "file with the shared secret, several lines for rotation; without it nodes link on loopback only")
        .flag("cluster-secret-file"),
    key("cluster.server-reference", Kind::HostPort, Preset::None,
        "address at which clients reach this node; other nodes send it to the MQTT 5.0 clients that they redirect")
        .flag("server-reference"),
    key("cluster.drain-delay", seconds(0, 3600), Is("3s"),
        "time for which a node that drains or stops fails /readyz and still admits clients, so that a load balancer can notice; \
         at a stop it takes at most half of drain-timeout; set it equally on every node")
        .flag("drain-delay"),
    key("cluster.dead-node-timeout", seconds(1, YEAR), Is("10s"),
        "time after which a silent node is declared dead, unless its clients go elsewhere sooner; at least three leases; the founder's value applies to the whole cluster"),
    key("cluster.node-forget-timeout", Kind::DurationOrNever { unit: Unit::Seconds }, Is("never"),
        "time after which a dead node is removed from the cluster; the leader's value applies, so set it equally on every node"),
    key("cluster.lease", Kind::Duration { unit: Unit::Seconds, min: 1, max: 60 }, Is("2s"),
        "time for which a node may trust its copy of the cluster state; the founder's value applies to the whole cluster"),
    key("cluster.raft-timeout", Kind::Duration { unit: Unit::Millis, min: 100, max: 2000 }, Is("250ms"),
        "time that a node has to answer the raft leader; the default suits round trips up to 200 ms; a dead leader is \
         replaced after 4 to 7 times this; set it equally on every node"),
    key("cluster.fence-timeout", seconds(1, 3600), Is("10s"),
        "time after which a node that is cut off closes connections of persistent sessions")
        .sets(fields!(limits.fence_timeout)),
    key("cluster.link-stall", seconds(LINK_STALL_MIN_SECS, 3600), Is("3s"),
        "time after which a peer that acknowledges nothing counts as down; the longest wait of a publisher for it, as with a retained message")
        .sets(fields!(limits.link_stall)),
    key("cluster.holder-timeout", seconds(1, 86_400), Is("30s"),
        "time after which the client of an unreachable holder gets a new session, unless the holder's store can be adopted from its \
         copies; the leader's value applies, so set it equally on every node"),
    key("cluster.outbox-bytes", bytes(MIB, ANY), Is("1GiB"), "bytes kept for each peer that is down")
        .sets(fields!(limits.outbox_bytes_max)),
    key("cluster.outbox-full", Kind::Choice(OutboxFull::CHOICES), Is("refuse"), "what happens to messages for a full outbox")
        .sets(fields!(limits.outbox_drops_oldest = |given| given.get::<OutboxFull>() == OutboxFull::DropOldest)),
    key("cluster.minority-publish", Kind::Choice(MinorityPublish::CHOICES), Is("hold"),
        "what a node that is cut off does with QoS 1 and 2 publishes: hold delays them, accept acknowledges them although other nodes may miss them")
        .sets(fields!(limits.publishes_without_lease = |given| given.get::<MinorityPublish>() == MinorityPublish::Accept)),
    key("cluster.minority-start", Kind::Bool, Is("false"), "whether a node that is cut off opens its listeners at start"),
    key("cluster.will-row-max", bytes(0, MIB), Is("16KiB"), "largest will that is replicated to every node")
        .sets(fields!(limits.will_row_bytes_max)),
    key("cluster.queue-depth", number(1, 1 << 20), Is("1024"), "gossip packets waiting to be handled; more are dropped").zero_is_default(),
    key("cluster.tags", Kind::Map, Preset::None, "labels of this node, shown in /cluster/ms; at most 400 bytes, counting 4 more per label"),
    key("cluster.may-differ", Kind::Texts, Preset::None,
        "keys or blocks that are meant to differ between nodes, such as mqtt.listeners or sinks.archive, and so are no problem in the Overview").reloads(),
    key("cluster.discovery-way", Kind::Choice(DISCOVERY_WAYS), Is("memberlist"), "how nodes find each other")
        .unused("nodes find each other by memberlist"),
    key("cluster.raft-impl", Kind::Choice(RAFT_IMPLS), Is("openraft"), "which raft")
        .unused("raft is openraft"),
    key("cluster.grpc-enable", Kind::Bool, Is("false"), "comqtt's links between nodes").flag("grpc-enable")
        .unused("links between nodes are QUIC"),
    key("cluster.grpc-port", PORT, Derived("cluster.peer-port"), "read as cluster.peer-port").flag("grpc-port").zero_is_default(),
    key("cluster.inbound-pool-size", COUNT, Is("0"), "comqtt's pool for messages from peers").unused("there is no such pool"),
    key("cluster.outbound-pool-size", COUNT, Is("0"), "comqtt's pool for messages to peers").unused("there is no such pool"),
    key("cluster.inout-pool-nonblocking", Kind::Bool, Is("false"), "comqtt's mode of these pools").unused("there is no such pool"),
    key("cluster.nodes-file-dir", Kind::Path, Preset::None, "comqtt's directory for the list of members").flag("nodes-file-dir")
        .unused("members are kept in cluster.raft-dir"),
    key("cluster.http-port", PORT, Preset::None, "comqtt's port for the HTTP interface of its peers")
        .unused("nodes query each other over their links").zero_is_default(),
    key("cluster.dynamic-membership", Kind::Map, Preset::None, "comqtt's registry of nodes in Redis")
        .unused("nodes find each other through cluster.members"),
    key("cluster.tls.ca-cert", Kind::Path, Preset::None,
        "PEM file with the CA of all nodes' certificates; links then authenticate with certificates, while gossip still needs the secret"),
    key("cluster.tls.node-cert", Kind::Path, Preset::None,
        "PEM file with this node's certificate chain, valid as server and client for cluster.tls.name"),
    key("cluster.tls.node-key", Kind::Path, Preset::None, "PEM file with this node's private key"),
    key("cluster.tls.name", Kind::Text, Is("corqtt"), "DNS name that every node's certificate has"),

    key("events.topics", Kind::Bool, Is("false"), "publish connects and disconnects below $SYS/brokers/NODE/clients/").flag("event-topics").reloads().compared(true),
    key("events.path", Kind::Path, Derived("<storage-path>/events"), "directory of a single broker's record of reported connections, and of the events and dead letters of a release before 0.7.0"),
    key("events.dead-letter-bytes", bytes(0, 1 << 50), Is("256MiB"), "room on a node for the dead letters of sources without a share, such as groups that are not declared; at most a sixteenth of queued-bytes"),
    key("events.webhooks[].name", Kind::Text, Preset::None, "name of the webhook in the API, the metrics and the log, and of its queue"),
    key("events.webhooks[].url", Kind::Url, Preset::None, "where the events are posted"),
    key("events.webhooks[].proxy", Kind::Url, Preset::None, "HTTP proxy that the requests go through, as http://[USER:PASSWORD@]HOST:PORT"),
    key("events.webhooks[].events", Kind::Texts, Is("client.connected, client.disconnected"),
        "the events that are sent; there are also session.subscribed, session.unsubscribed and message.publish"),
    key("events.webhooks[].tenant", Kind::Text, Derived("the clients without a tenant"), "tenant whose events are sent; * sends those of all clients"),
    key("events.webhooks[].topics", Kind::Filters, Derived("every topic"), "the topics of message.publish"),
    key("events.webhooks[].secret-file", Kind::Path, Preset::None, "file with the secrets that sign each request, one per line: whsec_ and base64"),
    key("events.webhooks[].headers", Kind::SecretMap, Preset::None, "further headers of each request"),
    key("events.webhooks[].batch", number(1, 10_000), Is("1"), "most events in one request; above 1, the body is a JSON array"),
    key("events.webhooks[].concurrency", number(1, 1024), Is("100"), "most requests at once; the events of one client never overlap"),
    key("events.webhooks[].timeout", seconds(1, 300), Is("10s"), "time for one request, after which it is sent again"),
    key("events.webhooks[].tls.ca-cert", Kind::Path, Derived("the system's authorities"), "PEM file with the authorities of the receiver's certificate, or that certificate itself"),
    key("events.webhooks[].tls.client-cert", Kind::Path, Preset::None, "PEM file with the certificate that the broker shows"),
    key("events.webhooks[].tls.client-key", Kind::Path, Preset::None, "PEM file with the key of client-cert"),
    key("events.webhooks[].buffer.memory-bytes", bytes(0, 1 << 50), Is("64MiB"), "events that wait without a store").compared(false),
    key("events.webhooks[].buffer.disk-bytes", bytes(0, 1 << 50), Derived("its share of queued-bytes"), "events that wait in the store, if that is less than the share; 0 = memory only").compared(false),
    key("events.webhooks[].buffer.path", Kind::Path, Derived("<events.path>/webhooks/<name>"), "where a release before 0.7.0 has left its buffer").compared(false),
    key("events.webhooks[].buffer.full", Kind::Choice(BufferFull::CHOICES), Is("refuse"),
        "what a full queue does; refuse turns QoS 1 and 2 publishes down, and drops other new events").compared(false),

    key("sinks[].name", Kind::Text, Preset::None, "name of a sink, which writes messages to a database; sinks are added, changed and removed at SIGHUP"),
    key("sinks[].topics", Kind::Filters, Preset::None, "topic filters of the messages that are written"),
    key("sinks[].tenant", Kind::Text, Derived("the clients without a tenant"), "tenant whose messages are written; * writes those of all clients"),
    key("sinks[].queue-full", Kind::Choice(QueueFull::CHOICES), Derived("mqtt.limits.queue-full if that is written, or else reject"), "what happens to a message while the sink's queue is full"),
    key("sinks[].only.has", Kind::Texts, Preset::None, "sources that a message must have to be written, such as payload.temperature"),
    key("sinks[].only.equals", Kind::Map, Preset::None, "for each source, the value or the list of values with which a message is written"),
    key("sinks[].each", Kind::Text, Derived("one row or point for each message"), "array that gives a row or point for each item, such as payload.values; or senml"),
    key("sinks[].columns", Kind::Map, Derived("the default layout, which --check prints"), "for PostgreSQL: the source of each column, such as arrived, topic.2 or payload.value"),
    key("sinks[].tags", Kind::Map, Derived("topic and tenant"), "for InfluxDB: the source of each tag"),
    key("sinks[].fields", Kind::Map, Derived("every member of the payload"), "for InfluxDB: the source of each field"),
    key("sinks[].fields-from", Kind::Text, Derived("without fields, the payload or the item"), "for InfluxDB: the object whose members all become fields, such as payload.data"),
    key("sinks[].field-name", Kind::Text, Derived("value"), "for InfluxDB: the source of the name that the field value gets, such as topic.-1"),
    key("sinks[].time", Kind::Text, Derived("arrived"), "for InfluxDB: the source of the timestamp"),
    key("sinks[].time-zone", Kind::Text, Is("UTC"), "zone of the timestamps in payloads that have no offset, such as Europe/Berlin"),
    key("sinks[].timeout", seconds(1, 3600), Is("30s"), "time for one answer of the database, after which the sink reconnects"),
    key("sinks[].postgresql.url", Kind::Secret, Preset::None, "the database, as postgresql://USER@HOST:PORT/DATABASE?sslmode=MODE"),
    key("sinks[].postgresql.password-file", Kind::Path, Preset::None, "file with the password, read for each connection"),
    key("sinks[].postgresql.table", Kind::Text, Derived("<name>"), "the table, as TABLE or SCHEMA.TABLE"),
    key("sinks[].postgresql.unique", Kind::Texts, Preset::None, "columns of a unique index; a row that repeats them is ignored, unless keep-last-by is set"),
    key("sinks[].postgresql.keep-last-by", Kind::Text, Preset::None, "column with a time; a row replaces the one with the same unique columns, unless that is later"),
    key("sinks[].postgresql.merge", Kind::Bool, Is("false"), "with keep-last-by: a column keeps its value if the message has none for it, or null"),
    key("sinks[].influxdb.url", Kind::Url, Preset::None, "the server, as https://HOST:8086"),
    key("sinks[].influxdb.measurement", Kind::Text, Derived("<name>"), "measurement of the points: a name, or a source with a dot, such as topic.2"),
    key("sinks[].influxdb.line-protocol", Kind::Bool, Is("false"), "payloads are line protocol, which is checked and passed on"),
    key("sinks[].influxdb.database", Kind::Text, Preset::None, "database; selects the write API of version 1"),
    key("sinks[].influxdb.retention-policy", Kind::Text, Derived("the database's default"), "retention policy, in version 1"),
    key("sinks[].influxdb.username", Kind::Text, Preset::None, "user name, in version 1"),
    key("sinks[].influxdb.password-file", Kind::Path, Preset::None, "file with that user's password, read for each connection"),
    key("sinks[].influxdb.bucket", Kind::Text, Preset::None, "bucket; selects the write API of version 2"),
    key("sinks[].influxdb.org", Kind::Text, Preset::None, "organisation of the bucket"),
    key("sinks[].influxdb.token-file", Kind::Path, Preset::None, "file with an API token, read for each connection"),
    key("sinks[].tls.ca-cert", Kind::Path, Derived("the system's authorities"), "PEM file with the authorities of the database's certificate; for PostgreSQL it makes verify-full the default sslmode"),
    key("sinks[].tls.client-cert", Kind::Path, Preset::None, "PEM file with the certificate that the sink shows"),
    key("sinks[].tls.client-key", Kind::Path, Preset::None, "PEM file with the key of client-cert"),

    key("redis.options.addr", Kind::RedisAddress, Usually("127.0.0.1:6379", "127.0.0.1:6379, with storage-way redis"),
        "redis; named without storage-way it selects the redis store").flag("redis"),
    key("redis.options.username", Kind::Text, Preset::None, "user name for redis").flag("redis-user"),
    key("redis.options.password", Kind::Secret, Preset::None, "password for redis").flag("redis-pass"),
    key("redis.options.db", number(0, 65_535), Is("0"), "number of the database in redis").flag("redis-db"),
    key("redis.prefix", Kind::Text, Is("comqtt"), "start of every key in redis"),
    key("redis.replicas", number(0, 255), Is("0"), "replicas that have a message before it is acknowledged (WAIT)"),
    key("redis.sentinel.master-name", Kind::Text, Preset::None, "name of the master that Sentinel monitors"),
    key("redis.sentinel.addrs", Kind::HostPorts, Preset::None, "Sentinels; named without storage-way they select the redis store"),
    key("redis.sentinel.username", Kind::Text, Preset::None, "user name for the Sentinels"),
    key("redis.sentinel.password", Kind::Secret, Preset::None, "password for the Sentinels"),
    key("redis.tls.enable", Kind::Bool, Is("false"), "TLS to redis and its Sentinels; rediss:// and any file below imply it"),
    key("redis.tls.ca-cert", Kind::Path, Preset::None, "authorities of redis's certificate, in place of the system's"),
    key("redis.tls.client-cert", Kind::Path, Preset::None, "certificate that the broker shows to redis"),
    key("redis.tls.client-key", Kind::Path, Preset::None, "private key of that certificate"),

    key("log.enable", Kind::Bool, Is("true"), "whether anything is logged").flag("log-enable").reloads(),
    key("log.level", Kind::Level, Is("info"), "how much is logged; the flag takes comqtt's numbers 0 to 7, and so does this key \
         beside info-file, error-file, thirdparty-file or sampler, as in comqtt's older files").flag("level").reloads(),
    key("log.format", Kind::Choice(LogFormat::CHOICES), Usually("text", "text, unless log.env says otherwise"), "the form of a line"),
    key("log.env", Kind::Choice(LogFormat::CHOICES), Preset::None, "0 selects text, 1 JSON, unless log.format says otherwise")
        .flag("env"),
    key("log.output", Kind::Choice(LogOutput::CHOICES), Derived("console, and both when a file is named"), "where lines go"),
    key("log.filename", Kind::Path, Preset::None, "file for every line").flag("log-file"),
    key("log.info-file", Kind::Path, Preset::None, "file for the lines below error").flag("info-file"),
    key("log.error-file", Kind::Path, Preset::None, "file for errors").flag("error-file"),
    key("log.maxsize", number(1, 1 << 20), Is("100"), "size in MB at which a file is rotated").zero_is_default(),
    key("log.max-age", days(36_500), Is("30d"), "age in days at which a rotated file is removed; 0 = no limit").also_named("log.maxage"),
    key("log.max-backups", number(0, 10_000), Is("10"), "rotated files that are kept; 0 = all").also_named("log.maxbackups"),
    key("log.compress", Kind::Bool, Is("false"), "whether rotated files are compressed with gzip"),
    key("log.node-name", Kind::Text, Preset::None, "comqtt's node name in log lines").unused("the first line names the node"),
    key("log.caller", Kind::Bool, Is("false"), "comqtt's line numbers").unused("lines carry no line numbers"),
    key("log.localtime", Kind::Bool, Is("false"), "comqtt's local time").unused("times are UTC"),
    key("log.thirdparty-file", Kind::Path, Preset::None, "comqtt's file for libraries")
        .unused("lines of libraries go where the others go"),
    key("log.sampler.burst", COUNT, Is("0"), "comqtt's sampling of lines").unused("lines are not sampled"),
    key("log.sampler.period", COUNT, Is("0"), "comqtt's sampling of lines").unused("lines are not sampled"),

    key("dashboard-enable", Kind::Bool, Is("true"), "whether the HTTP interface has a dashboard"),
    key("dashboard.secret-file", Kind::Path, Preset::None, "file with the key that signs logins; without it the key is random and kept"),
    key("dashboard.users-file", Kind::Path, Preset::None, 
        "JSON file with the users; if not named, config/dashboard-users.json if it exists, else one below storage-path"),
    key("dashboard.tokens-file", Kind::Path, Preset::None, "file with lasting tokens, as lines NAME:ROLE:SHA-256-HEX"),
    key("dashboard.require-login", Kind::Bool, Derived("loopback may read the metrics, statistics, settings and nodes"),
        "whether callers on loopback always need a login; the Debian package may override it, see docs/install.md"),
    key("dashboard.trust-loopback", Kind::Bool, Derived("true if require-login is written as false"),
        "whether callers on loopback may use most routes without a login, while MQTT is anonymous and on loopback"),
    key("dashboard.public-metrics", Kind::Bool, Is("false"), "whether /metrics needs no login"),
    key("dashboard.allowed-origins", Kind::Texts, Preset::None, "Origins of web pages that may call the HTTP API (CORS)"),
    key("dashboard.tls.server-cert", Kind::Path, Preset::None, "PEM file with the certificate chain; makes the interface HTTPS"),
    key("dashboard.tls.server-key", Kind::Path, Preset::None, "PEM file with the private key for HTTPS"),
    key("pprof-enable", Kind::Bool, Is("false"), "Go's profiler").unused("there is no Go runtime to profile; use perf"),
];

/// The keys that need no restart. The key of a list stands for the keys of its items too.
pub(super) fn reloaded() -> impl Iterator<Item = (&'static str, Effect)> {
    let rows = ROWS.iter().filter(|row| row.effect != Effect::Restart);
    let lists = RELOADED_LISTS.map(|list| (list, Effect::Sighup));
    (rows.filter_map(|row| Some((row.key?, row.effect)))).chain(lists)
}

pub(super) fn effect_of(key: &str) -> Effect {
    let key = key.split_once("[]").map_or(key, |(list, _)| list);
    let found = reloaded().find(|(listed, _)| *listed == key);
    found.map_or(Effect::Restart, |(_, effect)| effect)
}

pub(super) fn reloads(key: &str) -> bool {
    effect_of(key) != Effect::Restart
}

/// The row index of the setting with this [`Row::name`]. Panics for an unknown name; the tests exercise every name.
pub(super) fn index(name: &str) -> usize {
    ROWS.iter()
        .position(|row| row.is_called(name))
        .expect("settings are read by names that are in the table")
}

/// The row index of the setting with this flag.
pub(super) fn index_of_flag(flag: &str) -> Option<usize> {
    ROWS.iter().position(|row| row.flag == Some(flag))
}

/// The row index of the setting with this path in the file.
pub(super) fn index_of_key(path: &str) -> Option<usize> {
    ROWS.iter()
        .position(|row| row.key == Some(path) || row.also == Some(path))
}

/// The row index of the setting whose path is spelled as in a variable: `CLUSTER_BIND_ADDR`.
pub(super) fn index_of_variable_key(name: &str) -> Option<usize> {
    let is_meant = |key: &str| key.to_ascii_uppercase().replace(['.', '-'], "_") == name;
    ROWS.iter().position(|row| row.key.is_some_and(is_meant))
}

/// Every path that the file may have.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    ROWS.iter().flat_map(|row| [row.key, row.also]).flatten()
}

/// Every path that the file may have, and every block above one.
pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    keys().flat_map(|key| {
        let blocks = key.match_indices('.').map(move |(end, _)| &key[..end]);
        blocks.chain([key])
    })
}

/// The path of every list of blocks, once for each of its rows.
pub(super) fn lists() -> impl Iterator<Item = &'static str> {
    keys().filter_map(|key| Some(key.rsplit_once("[].")?.0))
}
