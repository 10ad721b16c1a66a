// SPDX-License-Identifier: Apache-2.0
//! Renders the metrics in Prometheus's text format 0.0.4: comqtt's metrics for the whole node, and `corqtt_` metrics with
//! labels for shard and reason.
//!
//! The format is written by hand, because client libraries would rename comqtt's `bytes_received` to `bytes_received_total`.

pub mod delayed;
mod events;
pub mod groups;
pub mod hooks;
pub mod mqtt_bridges;
pub mod outputs;
pub mod tenants;

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use corqtt_cluster::{CoreMetrics, PeerMetrics, ProtocolLevel, StoreStatus, TableMetrics};
use corqtt_events::kafka;
use corqtt_port::admin::{ByReason, ShardMetrics};
use corqtt_port::histogram::Histogram;
use corqtt_store::{ScrubStatus, StoreMetrics};
use corqtt_tls::expiry::Validity;

pub use self::events::{of_dead_letters, of_events, of_lost_backlogs};
use crate::maxima::Maxima;
use crate::snapshot::{Overall, Snapshot};

pub const CONTENT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics that are counted outside the shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct OfProcess {
    pub log_lines_dropped: u64,
    pub http_evicted: u64,
    pub maxima: Maxima,
}

/// Renders the metrics of the process, the shards, the store and the cluster.
pub fn text(
    snapshot: &Snapshot,
    process: OfProcess,
    store: Option<&StoreMetrics>,
    cluster: Option<&CoreMetrics>,
) -> String {
    let mut page = Page(String::with_capacity(16 * 1024));
    page.rows(comqtts(&snapshot.overall));
    of_process(&mut page, &snapshot.overall, process);
    of_shards(&mut page, &snapshot.shards);
    if let Some(store) = store {
        let gathered = snapshot
            .shards
            .iter()
            .map(|shard| shard.store_gathered)
            .sum();
        of_store(&mut page, store, gathered);
    }
    if let Some(cluster) = cluster {
        of_cluster(&mut page, cluster);
        of_tables(&mut page, cluster, &snapshot.shards);
    }
    page.0
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

use Kind::{Counter, Gauge};

/// comqtt's 17 metrics, with the types that comqtt gives them.
#[rustfmt::skip]
fn comqtts(node: &Overall) -> [(&'static str, Kind, &'static str, u64); 17] {
    [
        ("bytes_received", Counter, "bytes read from clients since start", node.bytes_received),
        ("bytes_sent", Counter, "bytes written to clients since start", node.bytes_sent),
        ("clients_connected", Gauge, "connected clients", node.clients_connected),
        ("clients_disconnected", Gauge, "sessions whose client is not connected", node.clients_disconnected),
        ("clients_maximum", Gauge, "the most clients that were connected at once since start", node.clients_maximum),
        ("clients_total", Gauge, "sessions, connected or not", node.clients_total),
        ("messages_received", Counter, "PUBLISH packets of clients since start", node.messages_received),
        ("messages_sent", Counter, "PUBLISH packets to clients since start", node.messages_sent),
        ("messages_dropped", Counter, "messages dropped since start", node.messages_dropped),
        ("retained", Gauge, "retained messages", node.retained),
        ("inflight", Gauge, "QoS 1 and 2 messages that were sent and are not fully acknowledged", node.inflight),
        ("inflight_dropped", Gauge, "messages in flight whose session ended first, since start", node.inflight_dropped),
        ("subscriptions", Gauge, "subscriptions", node.subscriptions),
        ("packets_received", Counter, "packets of clients since start", node.packets_received),
        ("packets_sent", Counter, "packets to clients since start", node.packets_sent),
        ("memory_alloc", Gauge, "resident memory of the process in bytes", node.memory_alloc),
        ("threads", Gauge, "threads of the process", node.threads),
    ]
}

fn of_process(page: &mut Page, overall: &Overall, process: OfProcess) {
    let name = "corqtt_build_info";
    page.family(name, Gauge, "1; the version is a label");
    page.sample(name, &[("version", overall.version)], 1);
    #[rustfmt::skip]
    let rows = [
        ("corqtt_start_time_seconds", Gauge, "when the broker started, since 1970", overall.started),
        ("corqtt_uptime_seconds", Gauge, "time since start", overall.uptime),
        ("corqtt_log_lines_dropped_total", Counter, "log lines dropped since they could not be written fast enough",
            process.log_lines_dropped),
        ("corqtt_http_connections_evicted_total", Counter, "HTTP connections closed to make room for newer ones",
            process.http_evicted),
        ("corqtt_connections_max", Gauge, "the limit on connections in force; 0: no limit", process.maxima.connections),
        ("corqtt_memory_max_bytes", Gauge, "memory-max, which corqtt_held_bytes of all shards count against, 0: no limit",
            process.maxima.memory_bytes),
    ];
    page.rows(rows);
    let times = corqtt_tls::expiry::times();
    let mut family = |name: &str, help: &str, secs: fn(Validity) -> u64| {
        page.family(name, Gauge, help);
        for (file, validity) in &times {
            page.sample(name, &[("file", file)], secs(*validity));
        }
    };
    if !times.is_empty() {
        let name = "corqtt_certificate_expiry_timestamp_seconds";
        let expiry = |validity: Validity| validity.until_secs;
        family(name, "when a certificate file expires, since 1970", expiry);
        let name = "corqtt_certificate_renewal_timestamp_seconds";
        let help = "when a certificate file is due for renewal, since 1970";
        family(name, help, Validity::due_secs);
    }
}

pub fn of_auth(auth: &corqtt_auth::Metrics) -> String {
    let mut page = Page(String::new());
    let name = "corqtt_auth_logins_total";
    let help = "logins and re-authentications: accepted, refused, unavailable if the source fails, or busy beyond 16,384 pending ones";
    page.counters(name, help, "result", auth.logins());
    let name = "corqtt_auth_cache_lookups_total";
    let help = "lookups in the cache of accounts and rules: hit or miss";
    page.counters(name, help, "result", auth.cache_lookups());
    let name = "corqtt_auth_source_failures_total";
    let help = "lookups that the source did not answer";
    page.single(name, Counter, help, auth.source_failures());
    for (name, help, value) in auth.gauges() {
        page.single(name, Gauge, help, value);
    }
    let name = "corqtt_auth_source_seconds";
    page.family(name, Kind::Histogram, "time of a lookup in the source");
    let latency = auth.source_latency().clone();
    page.histogram(name, &[], latency.counts(), latency.sum_ns());
    page.0
}

type Value = fn(&ShardMetrics) -> u64;
type Reasons = fn(&ShardMetrics) -> &ByReason;
type Durations = fn(&ShardMetrics) -> &Histogram;

#[rustfmt::skip]
const VALUES: [(&str, Kind, &str, Value); 14] = [
    ("corqtt_bytes_received_total", Counter, "bytes read from clients", |shard| shard.bytes_received),
    ("corqtt_bytes_sent_total", Counter, "bytes written to clients", |shard| shard.bytes_sent),
    ("corqtt_packets_received_total", Counter, "packets of clients", |shard| shard.packets_received),
    ("corqtt_packets_sent_total", Counter, "packets to clients", |shard| shard.packets_sent),
    ("corqtt_messages_sent_total", Counter, "PUBLISH packets to clients", |shard| shard.messages_sent),
    ("corqtt_inflight_dropped_total", Counter, "messages in flight whose session ended first", |shard| shard.inflight_dropped),
    ("corqtt_sessions", Gauge, "sessions, connected or not", |shard| shard.clients_total),
    ("corqtt_subscriptions", Gauge, "subscriptions", |shard| shard.subscriptions),
    ("corqtt_retained_messages", Gauge, "retained messages, without $SYS", |shard| shard.retained),
    ("corqtt_retained_bytes", Gauge, "bytes of retained messages, without $SYS", |shard| shard.retained_bytes),
    ("corqtt_sessions_adopted_total", Counter, "sessions that were copied here from another node", |shard| shard.sessions_adopted),
    ("corqtt_messages_relayed_total", Counter, "messages handed on late, to a session that had moved or begun anew", |shard| shard.messages_relayed),
    ("corqtt_held_bytes", Gauge, "bytes that clients make the shard hold, which count against memory-max", |shard| shard.held_bytes),
    ("corqtt_inflight_messages", Gauge, "QoS 1 and 2 messages that were sent and are not fully acknowledged", |shard| shard.inflight),
];

#[rustfmt::skip]
const BY_REASON: [(&str, &str, Reasons); 6] = [
    ("corqtt_messages_dropped_total", "messages that were not delivered, by reason", |shard| &shard.dropped),
    ("corqtt_limits_reached_total", "times that a limit was reached, which the reason names", |shard| &shard.limited),
    ("corqtt_connections_refused_total", "connections that ended before their client was connected, by reason", |shard| &shard.refused),
    ("corqtt_connections_closed_total", "connections of clients that ended, by reason", |shard| &shard.closed),
    ("corqtt_publishes_refused_total", "PUBLISH packets refused, by reason", |shard| &shard.publishes_refused),
    ("corqtt_subscriptions_refused_total", "filters refused, by reason, without those beyond a quota", |shard| &shard.subscriptions_refused),
];

#[rustfmt::skip]
const DURATIONS: [(&str, &str, Durations); 4] = [
    ("corqtt_turn_cpu_seconds", "CPU time of one pass of the event loop, up to about 250 µs too high", |shard| &shard.turn_cpu),
    ("corqtt_turn_seconds", "time of one busy pass of the event loop, from waking up to the last write", |shard| &shard.turn_wall),
    ("corqtt_ack_wait_for_shards_seconds", "time that acknowledgements waited for another shard, a sample",
        |shard| &shard.waited_for_shards),
    ("corqtt_ack_wait_for_store_seconds", "time that acknowledgements waited for the store, a sample",
        |shard| &shard.waited_for_store),
];

fn of_shards(page: &mut Page, shards: &[ShardMetrics]) {
    let shards: Vec<_> = (0..).map(|n: usize| n.to_string()).zip(shards).collect();
    for (name, kind, help, value) in VALUES {
        page.family(name, kind, help);
        for (shard, metrics) in &shards {
            page.sample(name, &[("shard", shard)], value(metrics));
        }
    }
    let name = "corqtt_messages_received_total";
    page.family(name, Counter, "PUBLISH packets of clients");
    for (shard, metrics) in &shards {
        for (qos, count) in ["0", "1", "2"].iter().zip(metrics.messages_received_by_qos) {
            page.sample(name, &[("shard", shard), ("qos", qos)], count);
        }
    }
    let name = "corqtt_connections";
    page.family(
        name,
        Gauge,
        "connections by stage: opening, live or lingering",
    );
    for (shard, metrics) in &shards {
        for (stage, count) in [
            ("opening", metrics.connections_opening),
            ("live", metrics.clients_connected),
            ("lingering", metrics.connections_lingering),
        ] {
            page.sample(name, &[("shard", shard), ("stage", stage)], count);
        }
    }
    for (name, help, reasons) in BY_REASON {
        page.family(name, Counter, help);
        for (shard, metrics) in &shards {
            for (reason, count) in reasons(metrics) {
                page.sample(name, &[("shard", shard), ("reason", reason)], count);
            }
        }
    }
    let name = "corqtt_acl_decisions_total";
    page.family(
        name,
        Counter,
        "decisions of the access rules, by action and by outcome: allow or deny",
    );
    for (shard, metrics) in &shards {
        for (outcome, counts) in [
            ("allow", &metrics.acl_allowed),
            ("deny", &metrics.acl_denied),
        ] {
            for (action, count) in counts {
                let labels = [
                    ("shard", &**shard),
                    ("action", action),
                    ("outcome", outcome),
                ];
                page.sample(name, &labels, count);
            }
        }
    }
    for (name, help, durations) in DURATIONS {
        page.family(name, Kind::Histogram, help);
        for (shard, metrics) in &shards {
            let durations = durations(metrics);
            let labels = [("shard", shard.as_str())];
            page.histogram(name, &labels, durations.counts(), durations.sum_ns());
        }
    }
    for (name, _, durations) in DURATIONS {
        let name = name.replace("_seconds", "_max_seconds");
        page.family(
            &name,
            Gauge,
            "the longest time of its histogram since start",
        );
        for (shard, metrics) in &shards {
            page.sample(
                &name,
                &[("shard", shard)],
                Seconds(durations(metrics).max_ns()),
            );
        }
    }
}

/// `gathered` counts the operations that the shards have not sent to the store yet.
fn of_store(page: &mut Page, store: &StoreMetrics, gathered: u64) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    #[rustfmt::skip]
    let rows = [
        ("corqtt_store_batches_total", Counter, "batches of shards that were committed", &store.batches),
        ("corqtt_store_operations_total", Counter, "operations that were committed", &store.operations),
        ("corqtt_store_rows_total", Counter, "rows written and removed", &store.rows),
        ("corqtt_store_written_bytes_total", Counter, "bytes of the keys and values that were written", &store.written_bytes),
        ("corqtt_store_bytes", Gauge, "what the store takes on the disk", &store.bytes),
        ("corqtt_store_used_bytes", Gauge, "bytes of the rows in the store, which count against store-bytes", &store.used_bytes),
        ("corqtt_store_expired_sessions_total", Counter, "sessions that had ended when the broker started", &store.expired_sessions),
        ("corqtt_store_expired_messages_total", Counter, "queued messages that had expired when the broker started", &store.expired_messages),
        ("corqtt_store_expired_retained_total", Counter, "retained messages that had expired when the broker started", &store.expired_retained),
        ("corqtt_store_full", Gauge, "1 while the store has no room or its disk has failed, and publishes that need it are refused", &store.full),
        ("corqtt_store_unreachable", Gauge, "1 while the Redis store is down or failing over, and acknowledgements wait", &store.unreachable),
        ("corqtt_store_unwritable", Gauge, "1 while the disk of the store takes no writes", &store.unwritable),
        ("corqtt_store_queued_messages", Gauge, "messages in the queues of stored sessions, including those in flight", &store.queued_messages),
        ("corqtt_store_queued_bytes", Gauge, "bytes of stored queues, which count against queued-bytes", &store.queued_bytes),
        ("corqtt_store_queued_max_bytes", Gauge, "queued-bytes in force; 0 = no limit", &store.queued_bytes_max),
        ("corqtt_store_discarded_queues", Gauge, "queues that are being deleted in the background", &store.discarded_queues),
        ("corqtt_store_tombstones", Gauge, "deletions of retained messages that a cluster node keeps for its peers", &store.tombstones),
        ("corqtt_store_pages_read_total", Counter, "pages of queues and outboxes that were read", &store.pages_read),
        ("corqtt_store_read_failures_total", Counter, "reads that failed and are retried", &store.read_failures),
        ("corqtt_store_damaged_rows_total", Counter, "damaged rows of queues and outboxes, whose messages are lost", &store.damaged_rows),
    ];
    page.rows(rows.map(|(name, kind, help, value)| (name, kind, help, load(value))));
    if let Some(scrubber) = store.scrubber() {
        of_disk(page, store, &scrubber.status());
    }
    let name = "corqtt_store_backlog_operations";
    let help = "operations that wait for a commit, in shards too";
    page.single(name, Gauge, help, load(&store.backlog) + gathered);
    let name = "corqtt_store_commit_seconds";
    let help = "how long a commit took, with its sync";
    page.family(name, Kind::Histogram, help);
    let counts: Vec<u64> = store.commits_by_ns.iter().map(load).collect();
    page.histogram(name, &[], &counts, load(&store.commit_ns));
    let name = "corqtt_store_commit_max_seconds";
    page.family(name, Gauge, "the longest commit since start");
    page.sample(name, &[], Seconds(load(&store.commit_max_ns)));
}

/// The metrics that only an embedded store has.
fn of_disk(page: &mut Page, store: &StoreMetrics, scrub: &ScrubStatus) {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    #[rustfmt::skip]
    let rows = [
        ("corqtt_store_disk_free_bytes", Gauge, "free space of the store's disk", load(&store.disk_free_bytes)),
        ("corqtt_store_disk_size_bytes", Gauge, "size of the store's disk; 0: the file system does not say", load(&store.disk_bytes)),
        ("corqtt_store_disk_low", Gauge, "1 while the store's disk is nearly full", load(&store.disk_low)),
        ("corqtt_scrub_running", Gauge, "1 while the scrubber makes a pass", scrub.is_running.into()),
        ("corqtt_scrub_read_bytes_total", Counter, "bytes that the scrubber has verified", scrub.read_bytes),
        ("corqtt_scrub_last_pass_timestamp_seconds", Gauge, "when the scrubber last finished a pass; 0: never", scrub.last_pass.map_or(0, |pass| pass.ended_at_ms / 1000)),
        ("corqtt_damage_findings_total", Counter, "damaged files that this node has found, across restarts", scrub.findings_total),
        ("corqtt_damage_last_finding_timestamp_seconds", Gauge, "when this node last found a damaged file; 0: never", scrub.findings.last().map_or(0, |last| last.at_ms / 1000)),
        ("corqtt_damage_lost_messages_total", Counter, "queued messages that repairs have given up, across restarts", scrub.lost_messages_total),
        ("corqtt_damage_kept_copies", Gauge, "damaged copies whose stores have no complete successor yet", scrub.damaged_copies as u64),
    ];
    page.rows(rows);
}

pub fn of_bridge(bridge: &kafka::Metrics) -> String {
    let mut page = Page(String::new());
    let name = "corqtt_bridge_records_total";
    let help = "records for Kafka: sent, retried, dropped_full, refused_full or rejected";
    page.counters(name, help, "outcome", bridge.queue().outcomes());
    let name = "corqtt_bridge_errors_total";
    let help = "failed attempts to send or store records, and pauses for a quota";
    page.counters(name, help, "cause", bridge.health.errors());
    for (name, help, value) in bridge.gauges() {
        page.single(name, Gauge, help, value);
    }
    page.0
}

type OfPeer = fn(&PeerMetrics) -> u64;

#[rustfmt::skip]
const OF_PEERS: [(&str, Kind, &str, OfPeer); 12] = [
    ("corqtt_link_up", Gauge, "1 while there is a link to the node", |peer| peer.is_linked.into()),
    ("corqtt_link_reconnects_total", Counter, "links to the node after the first one", |peer| peer.reconnects),
    ("corqtt_link_bytes_sent_total", Counter, "bytes sent over links to the node", |peer| peer.link.sent_bytes),
    ("corqtt_link_bytes_received_total", Counter, "bytes of acknowledgements and answers from the peer", |peer| peer.link.received_bytes),
    ("corqtt_link_packets_lost_total", Counter, "datagrams to the peer that were lost", |peer| peer.link.lost_packets),
    ("corqtt_link_entries_total", Counter, "messages for the node", |peer| peer.streams.entries),
    ("corqtt_link_unhandled_entries", Gauge, "messages that the peer was sent and has not handled yet", |peer| peer.streams.unhandled),
    ("corqtt_link_unkept_entries", Gauge, "messages that the peer was sent and has not stored yet", |peer| peer.streams.unkept),
    ("corqtt_link_unkept_bytes", Gauge, "bytes that the peer has not stored yet, which a new link sends again", |peer| peer.streams.unkept_bytes),
    ("corqtt_outbox_messages", Gauge, "messages that are stored for the node since it was down or stalled", |peer| peer.streams.outbox.messages),
    ("corqtt_outbox_bytes", Gauge, "bytes in the outbox, which count against outbox-bytes", |peer| peer.streams.outbox.bytes),
    ("corqtt_outbox_age_seconds", Gauge, "age of the oldest message in the outbox", |peer| peer.streams.outbox.age_secs),
];

/// Renders the cluster's protocol level, which shows whether a rolling upgrade is complete.
pub fn protocol_level(level: ProtocolLevel) -> String {
    let mut page = Page(String::new());
    let name = "corqtt_cluster_protocol_level";
    let help = "protocol level of the cluster; it rises when every member supports a higher one";
    page.single(name, Gauge, help, level);
    page.0
}

/// Renders which of this node's links go through a third node.
pub fn relayed_links(cluster: &corqtt_cluster::Proposer) -> String {
    let mut page = Page(String::new());
    let name = "corqtt_link_relayed";
    let help = "1 while a third node relays the link to the node";
    page.family(name, Gauge, help);
    let (status, broken) = (cluster.status(), cluster.broken_links());
    for member in (status.members.iter()).filter(|member| member.row.node != status.node) {
        let peer = member.row.name.as_str();
        let is_relayed = (broken.iter()).any(|link| link.peer == peer && link.relay.is_some());
        page.sample(name, &[("peer", peer)], u8::from(is_relayed));
    }
    page.0
}

/// Renders the copies of the stores that this node writes to.
pub fn of_stores(stores: &[StoreStatus]) -> String {
    type Row = (&'static str, &'static str, fn(&StoreStatus) -> usize);
    #[rustfmt::skip]
    const ROWS: [Row; 3] = [
        ("corqtt_replication_voters", "voting copies of the node's store; 0: it is not replicated",
            |store| store.replicas.iter().filter(|copy| copy.votes).count()),
        ("corqtt_replication_complete", "1 while the store has as many current copies as cluster.replicas and the number of nodes allow",
            |store| store.is_complete.into()),
        ("corqtt_replication_survives_loss", "1 while the store would survive the loss of one more node", |store| store.survives_loss.into()),
    ];
    let mut page = Page(String::new());
    for (name, help, value) in ROWS {
        page.family(name, Gauge, help);
        for store in stores {
            page.sample(name, &[("store", &store.node)], value(store));
        }
    }
    let name = "corqtt_replication_lag_bytes";
    let help = "log of the store that the copy on a node lacks";
    page.family(name, Gauge, help);
    for store in stores {
        for copy in &store.replicas {
            if let Some(bytes) = copy.lag_bytes {
                page.sample(name, &[("store", &store.node), ("copy", &copy.node)], bytes);
            }
        }
    }
    page.0
}

fn of_cluster(page: &mut Page, cluster: &CoreMetrics) {
    let raft = &cluster.raft;
    #[rustfmt::skip]
    let rows = [
        ("corqtt_raft_term", "elections since the cluster was founded, won or not", raft.term),
        ("corqtt_raft_leader", "1 while this node leads", raft.leads.into()),
        ("corqtt_raft_has_leader", "1 while this node knows who leads, and has a lease or reaches most voters", raft.knows_leader.into()),
        ("corqtt_raft_last_index", "the last entry of the log", raft.last),
        ("corqtt_raft_applied_index", "the last entry that is in the tables", raft.applied),
        ("corqtt_raft_snapshot_index", "the last entry that the snapshot has", raft.snapshot),
    ];
    for (name, help, value) in rows {
        page.single(name, Gauge, help, value);
    }
    let name = "corqtt_lease_seconds";
    let help = "for how long this node may still trust its copy of the tables; 0: not now";
    page.single(name, Gauge, help, Seconds::of(cluster.lease));
    let name = "corqtt_gossip_members";
    page.family(name, Gauge, "members by what gossip says of them here");
    let members = cluster.gossip;
    for (state, count) in [
        ("alive", members.alive),
        ("left", members.left),
        ("dead", members.dead),
    ] {
        page.sample(name, &[("state", state)], count);
    }
    for (name, kind, help, value) in OF_PEERS {
        page.family(name, kind, help);
        for peer in &cluster.peers {
            page.sample(name, &[("peer", &peer.name)], value(peer));
        }
    }
    let name = "corqtt_link_round_trip_seconds";
    page.family(
        name,
        Gauge,
        "round-trip time to the peer, while there is a link",
    );
    for peer in cluster.peers.iter().filter(|peer| peer.is_linked) {
        let round_trip = Seconds::of(peer.link.round_trip);
        page.sample(name, &[("peer", &peer.name)], round_trip);
    }
}

/// Renders the row count and digest of each replicated table. Nodes with equal tables report equal values.
fn of_tables(page: &mut Page, cluster: &CoreMetrics, shards: &[ShardMetrics]) {
    let digests = shards.iter().map(|shard| shard.retained_digest);
    let retained = TableMetrics {
        rows: shards.iter().map(|shard| shard.retained as usize).sum(),
        digest: digests.fold(0, u64::wrapping_add),
    };
    let tables = [
        ("routes", cluster.routes),
        ("clients", cluster.clients),
        ("wills", cluster.wills),
        ("retained", retained),
    ];
    let name = "corqtt_table_rows";
    page.family(name, Gauge, "rows of a table that every node has");
    for (table, metrics) in tables {
        page.sample(name, &[("table", table)], metrics.rows);
    }
    let name = "corqtt_table_digest";
    page.family(name, Gauge, "equal on all nodes that have the same rows");
    for (table, metrics) in tables {
        // Prometheus values are floats, which hold 53 bits exactly
        page.sample(name, &[("table", table)], metrics.digest >> 11);
    }
}

/// Nanoseconds, shown as seconds without loss.
struct Seconds(u64);

impl Seconds {
    fn of(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (whole, rest) = (self.0 / 1_000_000_000, self.0 % 1_000_000_000);
        if rest == 0 {
            return write!(f, "{whole}");
        }
        let rest = format!("{rest:09}");
        write!(f, "{whole}.{}", rest.trim_end_matches('0'))
    }
}

/// The metrics text under construction. Write errors are ignored, since writing to a `String` cannot fail.
struct Page(String);

impl Page {
    fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Counter => "counter",
            Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// A family with one sample.
    fn single(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    /// Families with one sample each.
    fn rows<'a>(&mut self, rows: impl IntoIterator<Item = (&'a str, Kind, &'a str, u64)>) {
        for (name, kind, help, value) in rows {
            self.single(name, kind, help, value);
        }
    }

    /// A family of counters that differ in one label.
    fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        counts: impl IntoIterator<Item = (&'a str, u64)>,
    ) {
        self.family(name, Counter, help);
        for (text, count) in counts {
            self.sample(name, &[(label, text)], count);
        }
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.0.push_str(name);
        for (at, (label, text)) in labels.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            let _ = write!(self.0, "{before}{label}=\"");
            for char in text.chars() {
                match char {
                    '\\' => self.0.push_str("\\\\"),
                    '"' => self.0.push_str("\\\""),
                    '\n' => self.0.push_str("\\n"),
                    other => self.0.push(other),
                }
            }
            self.0.push('"');
        }
        if !labels.is_empty() {
            self.0.push('}');
        }
        let _ = writeln!(self.0, " {value}");
    }

    /// `counts` has one count per bucket of [`Histogram::BOUNDS_NS`], not cumulative, and one for durations above the last
    /// bound.
    fn histogram(&mut self, name: &str, labels: &[(&str, &str)], counts: &[u64], sum_ns: u64) {
        let bucket = format!("{name}_bucket");
        let bounds = Histogram::BOUNDS_NS
            .iter()
            .map(|ns| Seconds(*ns).to_string());
        let bounds = bounds.chain(["+Inf".to_owned()]);
        let mut up_to_here = 0;
        for (bound, count) in bounds.zip(counts) {
            up_to_here += count;
            let labels = [labels, &[("le", &bound)]].concat();
            self.sample(&bucket, &labels, up_to_here);
        }
        self.sample(&format!("{name}_sum"), labels, Seconds(sum_ns));
        self.sample(&format!("{name}_count"), labels, up_to_here);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use corqtt_cluster::{GossipMetrics, LinkMetrics, RaftMetrics, StreamMetrics};

    use super::*;
    use crate::snapshot::tests::snapshot;

    fn page() -> String {
        let process = OfProcess {
            log_lines_dropped: 3,
            http_evicted: 4,
            maxima: Maxima {
                connections: 5,
                memory_bytes: 6,
            },
        };
        let store = StoreMetrics::default();
        store.commits_by_ns[1].store(2, Ordering::Relaxed);
        store.commit_ns.store(200_000, Ordering::Relaxed);
        store.backlog.store(7, Ordering::Relaxed);
        store.queued_messages.store(11, Ordering::Relaxed);
        store.queued_bytes.store(12, Ordering::Relaxed);
        store.queued_bytes_max.store(13, Ordering::Relaxed);
        text(&snapshot(), process, Some(&store), Some(&cluster()))
    }

    fn cluster() -> CoreMetrics {
        let table = |rows| TableMetrics {
            rows,
            digest: (rows as u64) << 11,
        };
        CoreMetrics {
            raft: RaftMetrics {
                term: 4,
                last: 90,
                applied: 80,
                snapshot: 70,
                leads: false,
                knows_leader: true,
            },
            lease: Duration::from_millis(1500),
            routes: table(10),
            clients: table(20),
            wills: table(30),
            gossip: GossipMetrics {
                alive: 2,
                left: 0,
                dead: 1,
            },
            peers: vec![
                PeerMetrics {
                    name: "b".into(),
                    is_linked: true,
                    reconnects: 3,
                    link: LinkMetrics {
                        round_trip: Duration::from_micros(300),
                        sent_bytes: 1000,
                        ..LinkMetrics::default()
                    },
                    streams: StreamMetrics {
                        entries: 100,
                        unhandled: 5,
                        unkept: 6,
                        unkept_bytes: 700,
                        outbox: Default::default(),
                    },
                },
                PeerMetrics {
                    name: "c".into(),
                    ..PeerMetrics::default()
                },
            ],
        }
    }

    #[test]
    fn a_cluster_is_there_if_there_is_one() {
        let with = page();
        for (series, expected) in [
            ("corqtt_raft_term", "4"),
            ("corqtt_raft_leader", "0"),
            ("corqtt_raft_has_leader", "1"),
            ("corqtt_raft_applied_index", "80"),
            ("corqtt_lease_seconds", "1.5"),
            (r#"corqtt_gossip_members{state="dead"}"#, "1"),
            (r#"corqtt_link_up{peer="b"}"#, "1"),
            (r#"corqtt_link_up{peer="c"}"#, "0"),
            (r#"corqtt_link_reconnects_total{peer="b"}"#, "3"),
            (r#"corqtt_link_unkept_entries{peer="b"}"#, "6"),
            (r#"corqtt_link_round_trip_seconds{peer="b"}"#, "0.0003"),
            (r#"corqtt_table_rows{table="clients"}"#, "20"),
            (r#"corqtt_table_digest{table="wills"}"#, "30"),
            (r#"corqtt_table_rows{table="retained"}"#, "7070"),
        ] {
            assert_eq!(value(&with, series), expected, "{series}");
        }
        assert!(!with.contains(r#"corqtt_link_round_trip_seconds{peer="c"}"#));
        let without = text(&snapshot(), OfProcess::default(), None, None);
        for prefix in ["raft", "lease", "gossip", "link", "table"] {
            assert!(!without.contains(&format!("corqtt_{prefix}_")), "{prefix}");
        }
    }

    #[test]
    fn a_store_is_there_if_there_is_one() {
        let with = page();
        assert_eq!(value(&with, "corqtt_store_commit_seconds_count"), "2");
        assert_eq!(value(&with, "corqtt_store_commit_seconds_sum"), "0.0002");
        let bucket = r#"corqtt_store_commit_seconds_bucket{le="0.00005"}"#;
        assert_eq!(value(&with, bucket), "0");
        assert_eq!(value(&with, "corqtt_store_backlog_operations"), "1017");
        assert_eq!(value(&with, "corqtt_store_queued_messages"), "11");
        assert_eq!(value(&with, "corqtt_store_queued_bytes"), "12");
        assert_eq!(value(&with, "corqtt_store_queued_max_bytes"), "13");
        let without = text(&snapshot(), OfProcess::default(), None, None);
        assert!(!without.contains("corqtt_store_"));
    }

    /// The value of a series, given as its name and labels.
    fn value<'a>(page: &'a str, series: &str) -> &'a str {
        let line = page
            .lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {series} in\n{page}"))
    }

    #[test]
    fn comqtts_names_have_the_nodes_values() {
        let page = page();
        assert_eq!(value(&page, "bytes_received"), "1010");
        assert_eq!(value(&page, "clients_disconnected"), "202");
        assert_eq!(value(&page, "messages_dropped"), "303");
        assert!(page.contains("# TYPE bytes_received counter\n"));
        assert!(page.contains("# TYPE clients_connected gauge\n"));
    }

    #[test]
    fn comqtts_names_are_the_fields_of_its_statistics() {
        let overall = snapshot().overall;
        let fields = serde_json::to_value(&overall).expect("plain values");
        let mut names: BTreeSet<_> = ["version", "started", "time", "uptime"].into();
        for (name, _, _, value) in comqtts(&overall) {
            assert_eq!(fields[name], value, "{name}");
            names.insert(name);
        }
        let fields: BTreeSet<_> = fields
            .as_object()
            .expect("an object")
            .keys()
            .map(String::as_str)
            .collect();
        assert_eq!(fields, names);
    }

    #[test]
    fn shards_and_reasons_are_labels() {
        let page = page();
        let dropped = r#"corqtt_messages_dropped_total{shard="1",reason="offline"}"#;
        assert_eq!(value(&page, dropped), "200");
        let refused = r#"corqtt_connections_refused_total{shard="0",reason="not-authorized"}"#;
        assert_eq!(value(&page, refused), "1");
        let limited = r#"corqtt_limits_reached_total{shard="1",reason="connections"}"#;
        assert_eq!(value(&page, limited), "300");
        let lingering = r#"corqtt_connections{shard="1",stage="lingering"}"#;
        assert_eq!(value(&page, lingering), "200");
        assert_eq!(value(&page, "corqtt_log_lines_dropped_total"), "3");
        assert_eq!(value(&page, "corqtt_http_connections_evicted_total"), "4");
    }

    #[test]
    fn buckets_add_up() {
        let mut page = Page(String::new());
        let mut durations = Histogram::default();
        for ns in [1, 60_000, 70_000, 3_000_000_000] {
            durations.record(ns);
        }
        let labels = [("shard", "0")];
        page.histogram("t", &labels, durations.counts(), durations.sum_ns());
        let page = page.0;
        assert_eq!(value(&page, r#"t_bucket{shard="0",le="0.00005"}"#), "1");
        assert_eq!(value(&page, r#"t_bucket{shard="0",le="0.0001"}"#), "3");
        assert_eq!(value(&page, r#"t_bucket{shard="0",le="1"}"#), "3");
        assert_eq!(value(&page, r#"t_bucket{shard="0",le="+Inf"}"#), "4");
        assert_eq!(value(&page, r#"t_count{shard="0"}"#), "4");
        assert_eq!(value(&page, r#"t_sum{shard="0"}"#), "3.000130001");
    }

    #[test]
    fn every_family_is_told_once_and_before_its_samples() {
        let page = page();
        let mut told = BTreeSet::new();
        for line in page.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let name = rest.split(' ').next().expect("a name");
                assert!(told.insert(name.to_owned()), "{name} is told twice");
            } else if !line.starts_with('#') {
                let name = line.split(['{', ' ']).next().expect("a name");
                let family = ["_bucket", "_sum", "_count"]
                    .iter()
                    .find_map(|end| name.strip_suffix(end))
                    .filter(|family| told.contains(*family));
                assert!(told.contains(family.unwrap_or(name)), "{line}");
            }
        }
    }

    #[test]
    fn label_values_are_escaped() {
        let mut page = Page(String::new());
        page.sample("a", &[("b", "c\\d\"e\nf")], 1);
        assert_eq!(page.0, "a{b=\"c\\\\d\\\"e\\nf\"} 1\n");
    }

    #[test]
    fn seconds_lose_nothing() {
        for (ns, text) in [
            (0, "0"),
            (1, "0.000000001"),
            (50_000, "0.00005"),
            (1_500_000_000, "1.5"),
        ] {
            assert_eq!(Seconds(ns).to_string(), text);
        }
    }
}
