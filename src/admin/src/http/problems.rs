// SPDX-License-Identifier: Apache-2.0
//! What is known to be wrong with this node. The Overview is green only if no [`Part`] reports more than a note.

mod clients;
mod groups;
mod near_misses;
mod outputs;
mod peers;
mod report;
mod selectors;
mod setup;
mod webhooks;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_bridges::{BridgeKind, BridgeReport};
use corqtt_cluster::Proposer;
use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::{self as events, kafka};
use corqtt_metrics::history::Recent;
use corqtt_metrics::shard_queries::Phase;
use corqtt_port::kernel::wall_ms;
use corqtt_store::StoreMetrics;

use self::clients::{Clients, Quotas};
pub(crate) use self::groups::Backlogs;
use self::outputs::Outputs;
pub(crate) use self::report::{LOSS_SHOWN, NodeProblem};
use self::report::{Part, Report};
use self::setup::Setup;
use super::sources::Sources;
use super::wording::counted;

/// Damage counts as a problem for a day, even if it is repaired.
const DAMAGE_SHOWN_MS: u64 = 24 * 3600 * 1000;
/// Gossip takes seconds to find a node that has just started.
const GOSSIP_PATIENCE: Duration = Duration::from_secs(10);
const LOSS_POLL: Duration = Duration::from_secs(5);
const BACKLOG_OLD_SECS: u64 = 300;

/// The problems and notes of this node. `recent` is its last minute. Only with `names_clients` do they have client ids.
pub(crate) async fn collect(
    sources: &Sources,
    recent: Recent,
    backlogs: impl Future<Output = Backlogs>,
    names_clients: bool,
) -> Vec<NodeProblem> {
    let (setup, clients, backlogs) = tokio::join!(
        Setup::of(sources, names_clients),
        Clients::of(sources, recent),
        backlogs
    );
    let mut problems = of_services(sources).await;
    let queues = sources.store.as_deref().map(|store| StoredQueues {
        store,
        names_clients,
    });
    let parts: [&dyn Part; 4] = [
        &queues,
        &setup,
        &(&clients, &Quotas::of(sources)),
        &backlogs,
    ];
    problems.extend(Report::of(&parts, &sources.losses));
    problems
}

async fn of_services(sources: &Sources) -> Vec<NodeProblem> {
    // without `..`, so that a new source does not compile until it is a part or is known to have no state
    let super::NodeSources {
        queries,
        store,
        cluster,
        auth,
        bridge,
        api,
        dead_letters,
        losses,
        spools: _,
        growth: _,
        mqtt_bridges: _,
        log_lines_dropped,
        shards: _,
        has_dashboard: _,
        history: _,
        backup: _,
        evicted: _,
        auth_admin: _,
        settings: _,
        maxima: _,
        login: _,
    } = &**sources;
    let bridges = sources.bridge_reports().await;
    let process = Process {
        log_lines_dropped: log_lines_dropped(),
    };
    let lifecycle = Lifecycle {
        is_joining: queries.phase() == Phase::Joining,
        is_shutting_down: sources.is_shutting_down(),
    };
    let parts: [&dyn Part; 11] = [
        &lifecycle,
        cluster,
        store,
        auth,
        bridge,
        &api.events,
        &api.events.webhooks(),
        &bridges,
        &Outputs(sources),
        dead_letters,
        &process,
    ];
    Report::of(&parts, losses)
}

/// Dates the losses while nobody asks.
pub(crate) async fn watch_losses(sources: Arc<Sources>) {
    loop {
        tokio::time::sleep(LOSS_POLL).await;
        of_services(&sources).await;
        Report::of(&[&Quotas::of(&sources)], &sources.losses);
    }
}

struct Process {
    log_lines_dropped: u64,
}

impl Part for Process {
    fn report(&self, to: &mut Report<'_>) {
        to.loss(
            self.log_lines_dropped,
            "its log has dropped lines; check where it is written, or raise the level",
        );
        for warning in corqtt_tls::expiry::list_warnings() {
            to.warning(true, &warning);
        }
        let now_secs = wall_ms() / 1000;
        for (file, validity) in corqtt_tls::expiry::times() {
            to.about(format!("the certificate {file}"), "system");
            let advice = corqtt_tls::expiry::advice(&file);
            to.error(
                validity.until_secs <= now_secs,
                &format!("has expired; {advice}"),
            );
            to.warning(
                (validity.overdue_secs()..validity.until_secs).contains(&now_secs),
                &format!("expires within two weeks; {advice}"),
            );
        }
    }
}

struct Lifecycle {
    is_joining: bool,
    is_shutting_down: bool,
}

impl Part for Lifecycle {
    fn report(&self, to: &mut Report<'_>) {
        to.error(self.is_shutting_down, "it is shutting down");
        to.error(self.is_joining, "it has not joined its cluster yet");
    }
}

impl Part for Proposer {
    fn report(&self, to: &mut Report<'_>) {
        let status = self.status();
        to.error(
            !status.is_current(),
            "it has no lease from a leader, so it acknowledges no QoS 1 or 2 message",
        );
        let own = (status.members.iter()).find(|member| member.row.node == status.node);
        let name = own.map_or("NODE", |member| &member.row.name);
        to.warning(
            self.is_drained(),
            &format!(
                "it is drained and takes no clients; corqtt ctl drain {name} --undo ends that"
            ),
        );
        let with_other_secret = self.nodes_with_other_secret();
        for node in &with_other_secret {
            to.error(true, &format!("its cluster secret is not that of {node}; give all nodes the same cluster.secret-file, and run corqtt ctl reload, or send SIGHUP to a node that does not answer"));
        }
        if let Some(why) = self
            .not_ready_reason()
            .filter(|_| with_other_secret.is_empty())
        {
            to.error(!status.is_current(), why);
        }
        for node in self.unadopted_for_room() {
            to.error(true, &format!("it has no room to adopt all sessions of {node}, whose queues stay in that node's store; free some disk space or memory, or start {node} again"));
        }
        let stores = self
            .replication()
            .map(|copies| copies.local_status())
            .unwrap_or_default();
        for store in stores.iter().filter(|store| !store.is_complete) {
            to.about(format!("the store of {}", store.node), "nodes");
            to.warning(
                true,
                "lacks a current copy, and may not survive the loss of another node",
            );
        }
        // as many copies as there are nodes count as complete
        let is_alone = status.members.len() == 1;
        for store in (stores.iter()).filter(|store| is_alone && !store.replicas.is_empty()) {
            to.about(format!("the store of {}", store.node), "nodes");
            to.warning(
                true,
                "has a single copy, because the cluster has one node; add nodes, or accept that with cluster.replicas: 1",
            );
        }
        let (broken_links, faults) = (self.broken_links(), self.network_faults());
        for member in status
            .members
            .iter()
            .filter(|member| member.row.node != status.node)
        {
            let (name, is_live) = (&member.row.name, member.row.is_live);
            let has_our_secret = !with_other_secret.iter().any(|node| node == name);
            to.about(format!("the link to {name}"), "nodes");
            // `Peers` reports these, with their causes
            let mut harmful = faults.iter().filter(|fault| fault.is_harmful);
            let is_explained = harmful.any(|fault| fault.unlinked == Some(member.row.node));
            let step = match (has_our_secret, member.gossip) {
                (false, _) => "that node has another cluster secret",
                (true, None) => "start that node, or check the network if it runs",
                (true, Some(_)) => "check the network, and that the UDP peer-port is open",
            };
            to.error(
                is_live && !member.is_linked && !is_explained,
                &format!("is down, so messages for that node wait; {step}"),
            );
            let broken = broken_links.iter().find(|link| link.peer == name.as_str());
            if let Some(relay) = broken.and_then(|link| link.relay.as_ref()) {
                to.warning(true, &format!("has failed, so {relay} relays its traffic until it holds again; check the network, and that the UDP peer-port is open"));
            }
            let is_unseen = is_live && member.is_linked && member.gossip.is_none();
            let has_lasted = to.unchanged_for(is_unseen.into(), "gossip") >= GOSSIP_PATIENCE;
            to.warning(
                is_unseen && has_lasted && has_our_secret,
                "is up, but gossip does not reach that node, so it would not be found after a restart; open its gossip port for TCP and UDP, and compare the cluster secrets",
            );
        }
    }
}

impl Part for StoreMetrics {
    fn report(&self, to: &mut Report<'_>) {
        let scrub = self.scrubber().map(|scrubber| scrubber.status());
        let is_damaged = scrub.is_some_and(|scrub| {
            scrub.damaged_copies > 0
                || scrub
                    .findings
                    .last()
                    .is_some_and(|last| last.at_ms + DAMAGE_SHOWN_MS > wall_ms())
        });
        to.error(
            self.unreachable.load(Relaxed) > 0,
            // an embedded store waits only for its copies
            match self.scrubber() {
                Some(_) => "too few copies of its store answer, so nothing is committed; start the other nodes",
                None => "its store cannot be reached, so nothing is committed",
            },
        );
        if let Some(why) = &*self.failure() {
            let text = format!(
                "its store cannot be written, so whatever needs the store is refused; check the disk: {why}"
            );
            to.error(true, &text);
        }
        to.error(
            // a store that cannot be reached or written also counts as full
            self.full.load(Relaxed) > 0 && !matches!(self.state(), "unreachable" | "unwritable"),
            "its store is full, so publishes that need the store are refused",
        );
        to.error(
            self.disk_low.load(Relaxed) > 0,
            "the disk of its store is nearly full",
        );
        to.error(
            is_damaged,
            "it has found damaged data, which corqtt ctl scrub --status and the Nodes page list",
        );
        to.error(
            self.state() == "unreadable",
            "its store cannot be read, so stored queues wait",
        );
    }
}

struct StoredQueues<'a> {
    store: &'a StoreMetrics,
    names_clients: bool,
}

impl Part for StoredQueues<'_> {
    fn report(&self, to: &mut Report<'_>) {
        let longest = self.store.longest_queues();
        let clients = match self.names_clients && !longest.is_empty() {
            true => format!("; the longest are those of {longest}"),
            false => String::new(),
        };
        to.warning(
            self.store.is_near_queued_bytes(),
            &format!("its stored queues are near queued-bytes; raise it, or end abandoned sessions{clients}"),
        );
    }
}

impl Part for corqtt_auth::Metrics {
    fn report(&self, to: &mut Report<'_>) {
        to.error(
            self.is_source_down(),
            &format!(
                "its auth source fails, so of its users only cached ones can log in; check {}",
                self.failing_sources().join(", and ")
            ),
        );
        for stale in self.stale_keys() {
            to.about(format!("the key set of {}", stale.url), "auth");
            let cause = &stale.cause;
            to.error(
                stale.is_empty,
                &format!("cannot be fetched, so no token is admitted: {cause}"),
            );
            to.warning(
                !stale.is_empty,
                &format!("is stale, so new and withdrawn keys go unnoticed: {cause}"),
            );
        }
    }
}

impl Part for kafka::Metrics {
    fn report(&self, to: &mut Report<'_>) {
        to.error(!self.health.is_up(), &self.failure());
        to.about("the Kafka bridge", "system");
        report_queue(self.queue(), to);
        let rejected = self
            .queue()
            .outcomes()
            .into_iter()
            .filter(|(outcome, _)| *outcome == "rejected");
        to.loss(
            rejected.map(|(_, count)| count).sum(),
            "has records that Kafka rejects; corqtt ctl dead-letters lists them",
        );
    }
}

impl Part for events::Status {
    fn report(&self, to: &mut Report<'_>) {
        to.loss(
            self.dropped.load(Relaxed),
            "it has dropped events, since they came faster than it could take them",
        );
        to.loss(self.unrecorded.load(Relaxed), "its ledger of connections fails or is full, so a crash would report some as still connected");
        to.about("the presence topics", "system");
        report_queue(&self.topics, to);
        to.loss(
            self.topics.output().dropped(),
            "has a full queue, and drops its oldest events",
        );
    }
}

fn report_queue(queue: &events::delivery::Metrics, to: &mut Report<'_>) {
    to.warning(
        queue.age_secs() > BACKLOG_OLD_SECS,
        "is more than five minutes behind",
    );
    to.loss(
        queue.lost_bytes.load(Relaxed),
        "has lost a part of its queue to damage; check the disk",
    );
}

impl Part for BridgeReport {
    fn report(&self, to: &mut Report<'_>) {
        to.about(format!("the {} {}", self.kind.name(), self.name), "bridges");
        to.loss(
            self.queue_dropped,
            "has dropped messages from its queue; check corqtt ctl outputs, rate and their expiry",
        );
        if !self.problems.is_empty() {
            to.error(
                true,
                &format!("has a problem: {}", self.problems.join(". And ")),
            );
            to.append_count("waiting messages", self.queued);
        }
        let skipped = |reason| self.outbound.skipped.get(reason).copied().unwrap_or(0);
        // a message that an upsert has ignored was selected
        let has_selected = self.outbound.messages + skipped("ignored") > 0;
        if self.kind == BridgeKind::Sink && !has_selected && skipped("no-rule") > 0 {
            let name = &self.name;
            to.note(true, &format!("has skipped every message so far; check its only and each with corqtt ctl sinks try {name} TOPIC PAYLOAD"));
            to.append_count("skipped messages", skipped("no-rule"));
        }
    }
}

impl Part for DeadLetters {
    fn report(&self, to: &mut Report<'_>) {
        let error = self.error();
        to.error(
            error.is_some(),
            &format!(
                "it cannot write dead letters: {}",
                error.unwrap_or_default()
            ),
        );
        for (source, size) in self.sizes(|_| None) {
            let subject = match source.strip_prefix("kafka/") {
                Some(topic) => format!("the Kafka topic {topic}"),
                None => format!("the {}", source.replacen('/', " ", 1)),
            };
            to.about(subject, "dead-letters");
            let retries = match source.starts_with("group/") {
                true => "",
                false => ", and retries those since its last accepted message by itself",
            };
            to.warning(
                true,
                &format!("has dead letters{retries}; an admin can send them again or delete them with corqtt ctl dead-letters {source} --resend or --delete"),
            );
            to.append_count("dead letters", size.count);
        }
    }
}

/// For example "12 s ago" or "3 h ago".
pub(crate) fn ago(secs: u64) -> String {
    span(secs) + " ago"
}

fn span(secs: u64) -> String {
    match secs {
        0..120 => format!("{secs} s"),
        120..7200 => format!("{} min", secs / 60),
        _ => format!("{} h", secs / 3600),
    }
}
