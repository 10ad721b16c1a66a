// SPDX-License-Identifier: Apache-2.0
//! This node's metric history, and what is wrong with the node now.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::http::error::Failure;
use crate::http::history::{Reading, SPAN_SECS, Sample};
use crate::http::sources::Sources;
use crate::shard_queries::Phase;

/// Damage counts as a problem for a day, even if it is repaired.
const DAMAGE_SHOWN_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct HistoryQuery {
    /// How far back the samples go; 900 by default.
    seconds: Option<u64>,
    /// Adds the values of each shard.
    shards: Option<bool>,
}

/// A node's recent metrics.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NodeHistory {
    /// The node's clock, in Unix seconds.
    time: u64,
    version: String,
    uptime: u64,
    /// 0 if there is no limit.
    memory_max_bytes: u64,
    /// 0 if there is no limit.
    connections_max: u64,
    /// What is wrong now, in words.
    problems: Vec<String>,
    /// The unfinished interval.
    current: Sample,
    /// One for every 5 s, oldest first.
    samples: Vec<Sample>,
}

pub(crate) async fn report(sources: &Sources, query: HistoryQuery) -> Result<NodeHistory, Failure> {
    let snapshot = sources.queries.snapshot().await?;
    let now = Reading::now(snapshot.clone(), sources.store.as_deref());
    let overall = &snapshot.overall;
    let from = overall
        .time
        .saturating_sub(query.seconds.unwrap_or(SPAN_SECS));
    let with_shards = query.shards.unwrap_or_default();
    Ok(NodeHistory {
        time: overall.time,
        version: overall.version.to_owned(),
        uptime: overall.uptime,
        memory_max_bytes: sources.maxima.memory_bytes,
        connections_max: sources.maxima.connections,
        problems: problems(sources),
        current: sources.history.current(&now, with_shards),
        samples: sources.history.since(from, with_shards),
    })
}

fn problems(sources: &Sources) -> Vec<String> {
    let (cluster, store) = (sources.cluster.as_ref(), sources.store.as_deref());
    let scrub = store.and_then(|store| Some(store.scrubber()?.status()));
    let is_recent = |at_ms: u64| at_ms + DAMAGE_SHOWN_MS > corqtt_port::kernel::wall_ms();
    let checks = [
        (
            matches!(sources.queries.phase(), Phase::Draining | Phase::Over),
            "it is shutting down",
        ),
        (
            cluster.is_some_and(|cluster| !cluster.status().is_current()),
            "it has no lease from a leader, so it acknowledges no QoS 1 or 2 message",
        ),
        (
            store.is_some_and(|store| store.unreachable.load(Ordering::Relaxed) > 0),
            "its store cannot be reached, so nothing is committed",
        ),
        (
            store.is_some_and(|store| store.full.load(Ordering::Relaxed) > 0),
            "its store is full, so publishes that need the store are refused",
        ),
        (
            store.is_some_and(|store| store.disk_low.load(Ordering::Relaxed) > 0),
            "the disk of its store is nearly full",
        ),
        (
            scrub.is_some_and(|of| {
                of.damaged_copies > 0
                    || of.findings.last().is_some_and(|last| is_recent(last.at_ms))
            }),
            "it has found damaged data, which the Nodes page lists",
        ),
        (
            store.is_some_and(|store| store.state() == "unreadable"),
            "its store cannot be read, so stored queues wait",
        ),
        (
            sources
                .auth
                .as_ref()
                .is_some_and(|auth| auth.is_source_down()),
            "its auth source fails, so only cached users can log in",
        ),
        (
            sources
                .bridge
                .as_ref()
                .is_some_and(|bridge| !bridge.is_up()),
            "its bridge cannot reach Kafka",
        ),
        (
            sources
                .api
                .events
                .webhooks()
                .iter()
                .flatten()
                .any(|of| !of.health().is_up()),
            "a webhook fails",
        ),
    ];
    let found = checks.into_iter().filter(|&(is_so, _)| is_so);
    found.map(|(_, problem)| problem.to_owned()).collect()
}
