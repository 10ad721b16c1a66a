// SPDX-License-Identifier: Apache-2.0
//! What is known to be wrong with this node. The Overview is green only if no [`Part`] reports anything.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_bridges::BridgeReport;
use corqtt_cluster::Proposer;
use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::{self as events, kafka};
use corqtt_port::kernel::wall_ms;
use corqtt_store::StoreMetrics;
use serde::Serialize;
use utoipa::ToSchema;

use super::losses::Losses;
use super::sources::Sources;
use crate::shard_queries::{Phase, ShardQueries};

/// Damage counts as a problem for a day, even if it is repaired.
const DAMAGE_SHOWN_MS: u64 = 24 * 3600 * 1000;
/// A loss counts as a problem for this long.
const LOSS_SHOWN: Duration = Duration::from_secs(60);
const LOSS_POLL: Duration = Duration::from_secs(5);
const BACKLOG_OLD_SECS: u64 = 300;
/// Later than the warning in the log, because ACME clients renew only when 30 days are left.
const CERTIFICATE_WARNING_SECS: u64 = 14 * 86_400;

#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct NodeProblem {
    /// `error`, or `warning` while the part does its work.
    severity: &'static str,
    /// Such as `the webhook backend`; empty for the node itself. Nodes that have the same problem name the same subject.
    subject: String,
    /// What is wrong, and the next step.
    pub(crate) text: String,
    /// The dashboard's page with the details.
    page: &'static str,
}

/// Something that has a state.
trait Part {
    fn report(&self, to: &mut Report<'_>);
}

struct Report<'a> {
    problems: Vec<NodeProblem>,
    subject: String,
    page: &'static str,
    losses: &'a Losses,
}

impl Report<'_> {
    /// Names what the next problems are about.
    fn about(&mut self, subject: impl Into<String>, page: &'static str) {
        (self.subject, self.page) = (subject.into(), page);
    }

    fn error(&mut self, is_so: bool, text: &str) {
        self.add("error", is_so, text);
    }

    fn warning(&mut self, is_so: bool, text: &str) {
        self.add("warning", is_so, text);
    }

    /// Warns while a counter has risen lately.
    fn loss(&mut self, count: u64, text: &str) {
        let is_recent = count > 0
            && self
                .losses
                .since_rise(format!("{} {text}", self.subject), count)
                < LOSS_SHOWN;
        self.warning(is_recent, text);
    }

    fn add(&mut self, severity: &'static str, is_so: bool, text: &str) {
        if is_so {
            let text = format!("{} {text}", self.subject).trim_start().to_owned();
            self.problems.push(NodeProblem {
                severity,
                subject: self.subject.clone(),
                text,
                page: self.page,
            });
        }
    }
}

pub(crate) async fn collect(sources: &Sources) -> Vec<NodeProblem> {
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
        mqtt_bridges: _,
        log_lines_dropped,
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
    let parts: [&dyn Part; 9] = [
        queries,
        cluster,
        store,
        auth,
        bridge,
        &api.events,
        &bridges,
        dead_letters,
        &process,
    ];
    let mut report = Report {
        problems: Vec::new(),
        subject: String::new(),
        page: "",
        losses,
    };
    for part in parts {
        report.about("", "nodes");
        part.report(&mut report);
    }
    report.problems
}

/// Dates the losses while nobody asks.
pub(crate) async fn watch_losses(sources: Arc<Sources>) {
    loop {
        tokio::time::sleep(LOSS_POLL).await;
        collect(&sources).await;
    }
}

impl<T: Part> Part for Arc<T> {
    fn report(&self, to: &mut Report<'_>) {
        T::report(self, to);
    }
}

impl<T: Part> Part for Option<T> {
    fn report(&self, to: &mut Report<'_>) {
        self.iter().for_each(|part| part.report(to));
    }
}

impl<T: Part> Part for Vec<T> {
    fn report(&self, to: &mut Report<'_>) {
        self.iter().for_each(|part| part.report(to));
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
        let now_secs = wall_ms() / 1000;
        for (file, until_secs) in corqtt_tls::expiry::times() {
            to.about(format!("the certificate {file}"), "system");
            to.error(
                until_secs <= now_secs,
                "has expired; renew it, and send SIGHUP",
            );
            to.warning(
                now_secs < until_secs && until_secs < now_secs + CERTIFICATE_WARNING_SECS,
                "expires within two weeks; renew it, and send SIGHUP",
            );
        }
    }
}

impl Part for ShardQueries {
    fn report(&self, to: &mut Report<'_>) {
        to.error(
            matches!(self.phase(), Phase::Draining | Phase::Over),
            "it is shutting down",
        );
        to.error(
            self.phase() == Phase::Joining,
            "it has not joined its cluster yet; /readyz says why",
        );
    }
}

impl Part for Proposer {
    fn report(&self, to: &mut Report<'_>) {
        let status = self.status();
        to.error(
            !status.is_current(),
            "it has no lease from a leader, so it acknowledges no QoS 1 or 2 message",
        );
        let stores = self
            .replication()
            .map(|of| of.local_status())
            .unwrap_or_default();
        for store in stores.iter().filter(|store| !store.is_complete) {
            to.about(format!("the store of {}", store.node), "nodes");
            to.warning(
                true,
                "lacks a current copy, and may not survive the loss of another node",
            );
        }
        for member in status
            .members
            .iter()
            .filter(|of| of.row.node != status.node && of.row.is_live && !of.is_linked)
        {
            to.about(format!("the link to {}", member.row.name), "nodes");
            to.error(
                true,
                "is down, so messages for that node wait; check the network",
            );
        }
    }
}

impl Part for StoreMetrics {
    fn report(&self, to: &mut Report<'_>) {
        let scrub = self.scrubber().map(|scrubber| scrubber.status());
        let is_damaged = scrub.is_some_and(|of| {
            of.damaged_copies > 0
                || of
                    .findings
                    .last()
                    .is_some_and(|last| last.at_ms + DAMAGE_SHOWN_MS > wall_ms())
        });
        to.error(
            self.unreachable.load(Relaxed) > 0,
            "its store cannot be reached, so nothing is committed",
        );
        to.error(
            self.full.load(Relaxed) > 0,
            "its store is full, so publishes that need the store are refused",
        );
        to.error(
            self.disk_low.load(Relaxed) > 0,
            "the disk of its store is nearly full",
        );
        to.error(
            is_damaged,
            "it has found damaged data, which the Nodes page lists",
        );
        to.error(
            self.state() == "unreadable",
            "its store cannot be read, so stored queues wait",
        );
        let limit = self.queued_bytes_max.load(Relaxed);
        to.warning(
            limit > 0 && self.queued_bytes.load(Relaxed) > limit / 100 * 85,
            "its stored queues are near queued-bytes; raise it, or end abandoned sessions",
        );
    }
}

impl Part for corqtt_auth::Metrics {
    fn report(&self, to: &mut Report<'_>) {
        to.error(
            self.is_source_down(),
            "its auth source fails, so only cached users can log in",
        );
    }
}

impl Part for kafka::Metrics {
    fn report(&self, to: &mut Report<'_>) {
        to.error(!self.is_up(), "its bridge cannot reach Kafka");
        to.about("the Kafka bridge", "system");
        report_buffer(self.buffer(), to);
        let rejected = self
            .records()
            .into_iter()
            .filter(|(outcome, _)| *outcome == "rejected");
        to.loss(
            rejected.map(|(_, count)| count).sum(),
            "has records that Kafka rejects; see the log",
        );
    }
}

impl Part for events::Status {
    fn report(&self, to: &mut Report<'_>) {
        to.loss(
            self.intake.dropped(),
            "it has dropped events, since they came faster than it could take them",
        );
        to.loss(self.unrecorded.load(Relaxed), "its ledger of connections fails or is full, so a crash would report some as still connected");
        to.about("the presence topics", "system");
        report_buffer(&self.topics, to);
        self.webhooks().report(to);
    }
}

impl Part for events::Webhook {
    fn report(&self, to: &mut Report<'_>) {
        to.about(
            format!("the webhook {}", self.endpoint().settings().name),
            "webhooks",
        );
        let error = self
            .health()
            .last_error()
            .map(|(_, error)| error)
            .unwrap_or_default();
        if self.health().is_paused() {
            to.error(true, "is paused, since its receiver answers 410 Gone; send a test or SIGHUP when it is back");
        } else if self.failing_clients() > 0 {
            to.error(true, &format!("fails, for some clients or all: {error}"));
        } else {
            to.error(self.is_failing(), &format!("fails: {error}"));
        }
        report_buffer(self.health().metrics(), to);
    }
}

fn report_buffer(buffer: &events::buffer::Metrics, to: &mut Report<'_>) {
    to.warning(
        buffer.age_secs() > BACKLOG_OLD_SECS,
        "is more than five minutes behind",
    );
    to.loss(
        buffer.backlog.dropped() + buffer.backlog.refused(),
        "has a full buffer, and drops or refuses messages",
    );
    to.loss(
        buffer.lost_bytes.load(Relaxed),
        "has lost a part of its buffer to damage; check the disk",
    );
}

impl Part for BridgeReport {
    fn report(&self, to: &mut Report<'_>) {
        to.about(format!("the {} {}", self.kind.name(), self.name), "bridges");
        to.loss(
            self.queue_dropped,
            "has dropped messages from its queue; check queue-bytes, rate and their expiry",
        );
        to.error(
            !self.problems.is_empty(),
            &format!("has a problem: {}", self.problems.join(". And ")),
        );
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
        to.loss(
            self.dropped(),
            "it has dropped dead letters; raise events.dead-letter-bytes",
        );
        for source in self.sizes().keys() {
            to.about(
                format!("the {}", source.replacen('/', " ", 1)),
                "dead-letters",
            );
            to.warning(
                true,
                "has dead letters; an admin can send them again or delete them",
            );
        }
    }
}
