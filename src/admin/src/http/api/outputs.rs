// SPDX-License-Identifier: Apache-2.0
//! The queues of the sinks, bridges, declared groups, webhooks, Kafka and dead letters of all nodes.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use corqtt_shards::QueueFull;
use corqtt_shards::outputs::{Output, OutputKind};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::peers::members;
use super::request::NodeRequest;
use crate::http::error::{Answer, Failure};
use crate::http::extract::PathParts;
use crate::http::outputs::{OutputState, shown_name};
use crate::http::scoped::Scoped;
use crate::http::sources::{Shared, Sources, own_name};

pub(super) const OUTPUTS: NodeRequest<(), Vec<OutputQueue>> =
    NodeRequest::quick("Outputs", |sources, ()| {
        Box::pin(async move { Ok(describe_all(sources)) })
    });
/// The answer is the count, and whether that was all.
pub(super) const PURGE_OUTPUT: NodeRequest<String, (u64, bool)> =
    NodeRequest::slow("PurgeOutput", |sources, name| {
        Box::pin(async move { Ok(purge_here(sources, name).await) })
    });

/// One output on one node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct OutputQueue {
    /// `sink/NAME`, `bridge/NAME`, `webhook/NAME`, `group/$share/GROUP/FILTER`, `kafka` or `dead-letters`.
    pub(super) name: String,
    /// Empty on a single broker.
    pub(super) node: String,
    /// The messages or events that wait.
    pub(super) count: u64,
    pub(super) bytes: u64,
    /// `null` without a limit.
    limit_bytes: Option<u64>,
    state: OutputState,
    /// `reject`, `drop-oldest` or `drop-new`; `null` for a removed output.
    queue_full: Option<String>,
    /// Otherwise the queue is in memory.
    stored: bool,
    /// Until it is full, by its growth in the last minutes; `null` if it does not grow.
    seconds_left: Option<u64>,
    /// What had no room, since the node's start.
    dropped: u64,
    /// The messages that the node has refused for the output, since its start.
    refused: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct PurgedOutput {
    purged: u64,
    /// False if a part of the queue may be left; repeat the request.
    complete: bool,
    missing_nodes: Vec<String>,
}

/// Each output on each node. With a tenant, only those that serve that tenant alone.
#[utoipa::path(get, path = "/api/v1/outputs", tag = "outputs", params(Scoped), responses((status = OK, body = Vec<OutputQueue>)))]
pub(super) async fn list(Scoped(sources): Scoped) -> Response {
    let mut gathered = OUTPUTS.gather(&sources, &()).await;
    let mut all: Vec<_> = gathered.items().collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    gathered.respond(all)
}

/// Drops the queue of an output that no node has in its settings.
#[utoipa::path(delete, path = "/api/v1/outputs/{*name}", tag = "outputs", params(("name" = String, Path)), responses((status = OK, body = PurgedOutput)))]
pub(super) async fn purge(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<PurgedOutput> {
    let mut listed = OUTPUTS.gather(&sources, &()).await;
    let queues = Vec::from_iter(listed.items().filter(|queue| queue.name == name));
    let mut all = sources.cluster.iter().flat_map(members);
    let silent = all.find(|row| !row.is_dead && listed.missing.iter().any(|node| row.name == node));
    if name == OutputKind::DeadLetters.name() {
        return Err(Failure::conflict(
            "dead letters are not purged as an output; corqtt ctl dead-letters --help shows how to delete them",
        ));
    } else if let Some(queue) = (queues.iter()).find(|queue| queue.state != OutputState::Removed) {
        let node = Some(&*queue.node).filter(|node| !node.is_empty());
        return Err(Failure::conflict(format!(
            "{name} is still in the settings of {}; only the queue of a removed output can be purged",
            node.unwrap_or("this broker")
        )));
    } else if let Some(row) = silent {
        return Err(Failure::unavailable(
            "the node does not answer",
            format!(
                "{} may still have {name} in its settings; try again when it answers, and runs this release",
                row.name
            ),
        ));
    } else if queues.is_empty() {
        return Err(Failure::not_found(format!(
            "no output named {name} has a queue; corqtt ctl outputs lists them"
        )));
    }
    let mut gathered = PURGE_OUTPUT.gather(&sources, &name).await;
    let (counts, are_all): (Vec<u64>, Vec<bool>) = gathered.values().unzip();
    Ok(Json(PurgedOutput {
        purged: counts.iter().sum(),
        complete: gathered.missing.is_empty() && !are_all.contains(&false),
        missing_nodes: gathered.missing,
    }))
}

fn describe_all(sources: &Sources) -> Vec<OutputQueue> {
    let (node, all) = (own_name(sources), sources.outputs());
    let own = all.iter().filter(|output| sources.has_output(output));
    own.map(|output| describe(sources, output, &node)).collect()
}

fn describe(sources: &Sources, output: &Output, node: &str) -> OutputQueue {
    let (size, state) = (output.size(), sources.state_for_publishers(output));
    let queue_full = match output.queue_full() {
        QueueFull::Reject => "reject",
        QueueFull::DropOldest => "drop-oldest",
        _ => "drop-new",
    };
    OutputQueue {
        name: shown_name(output),
        node: node.to_owned(),
        count: size.count,
        bytes: size.bytes,
        limit_bytes: output.bytes_max(),
        state,
        queue_full: (state != OutputState::Removed).then(|| queue_full.to_owned()),
        stored: output.is_stored(),
        seconds_left: (sources.growth.forecast(output)).map(|forecast| forecast.secs_left),
        dropped: output.dropped(),
        refused: output.refused(),
    }
}

async fn purge_here(sources: &Sources, name: &str) -> (u64, bool) {
    let (mut purged, mut is_complete) = (0, true);
    for output in sources.outputs() {
        if shown_name(&output) == name && sources.state_of(&output) == OutputState::Removed {
            let (count, is_all) = sources.spools.purge(&output).await;
            log::warn!(output = name, messages = count; "an operator has purged the queue of a removed output");
            purged += count;
            is_complete &= is_all;
        }
    }
    (purged, is_complete)
}
