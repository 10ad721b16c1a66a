// SPDX-License-Identifier: Apache-2.0
//! Previews and deletes the retained messages that match a topic filter.
//!
//! Every node has all of them. This node therefore scans its own, and its shards send the deletions to the peers.

use std::sync::Arc;

use axum::{Extension, Json};
use corqtt_codec::TopicFilter;
use corqtt_metrics::shard_probes::{NoReply, REPLY_MAX};
use corqtt_shards::{Outcome, Probe, RetainedPruning, RetainedStep};
use corqtt_topics::Cursor;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::peers::members;
use super::pruning::{
    EXAMPLES_MAX, Gaps, NodePruned, Pace, Pruned, detached, format_time, parse_as_of, refused,
    user_of,
};
use super::statistics::ONLINE;
use crate::http::error::{Answer, Failure};
use crate::http::extract::Params;
use crate::http::login::Identity;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

const LACKS_TOMBSTONES: &str = "the rest was not deleted, because the cluster can remember no more deletions for a node that is away; start or remove that node, and prune again";

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// A topic filter. As in a subscription, a leading wildcard matches no topic that begins with `$`.
    filter: String,
    /// The `as_of` of the preview; required by DELETE. A message that was published later is left alone.
    as_of: Option<String>,
    #[serde(rename = "tenant")]
    #[param(ignore)]
    _tenant: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct RetainedPreview {
    /// RFC 3339.
    as_of: String,
    count: u64,
    /// The size of their topics, properties and payloads.
    bytes: u64,
    /// The first 10 topics.
    examples: Vec<String>,
    #[serde(flatten)]
    gaps: Gaps,
}

/// Counts the retained messages that DELETE would delete, and names some.
#[utoipa::path(get, path = "/api/v1/prune/retained", tag = "retained", params(Scoped, Selection), responses((status = OK, body = RetainedPreview)))]
pub(super) async fn preview(
    Scoped(sources): Scoped,
    Params(selection): Params<Selection>,
) -> Answer<RetainedPreview> {
    let as_of = selection.as_of.as_deref();
    let as_of_ns = as_of.map_or(Ok(u64::MAX), |text| parse_as_of(Some(text)))?;
    let first = first_step(&sources, &selection.filter, as_of_ns).await?;
    let (mut count, mut bytes, mut examples) = (0, 0, Vec::new());
    for shard in 0..sources.shards.count() {
        let mut next = Some(Cursor::new());
        while let Some(cursor) = next {
            let step = take_step(&sources, shard, &first, cursor).await?;
            count += step.messages.len() as u64;
            let messages = step.messages.iter().map(|(message, _)| message);
            bytes += messages.clone().map(|each| each.size() as u64).sum::<u64>();
            // a step is in topic order
            let topics = messages.take(EXAMPLES_MAX).map(|message| &message.topic);
            examples.extend(topics.map(|topic| sources.scope.written(topic)));
            examples.sort_unstable();
            examples.truncate(EXAMPLES_MAX);
            next = step.next;
        }
    }
    Ok(Json(RetainedPreview {
        as_of: format_time(first.published_by_ns),
        count,
        bytes,
        examples,
        gaps: absent_nodes(&sources).await,
    }))
}

/// Deletes the retained messages of a preview on all nodes. Subscribers, bridges and sinks are not told.
#[utoipa::path(delete, path = "/api/v1/prune/retained", tag = "retained", params(Scoped, Selection), responses((status = OK, body = Pruned)))]
pub(super) async fn prune(
    Scoped(sources): Scoped,
    identity: Option<Extension<Identity>>,
    Params(selection): Params<Selection>,
) -> Answer<Pruned> {
    let as_of_ns = parse_as_of(selection.as_of.as_deref())?;
    let first = RetainedPruning {
        deletes_them: true,
        ..first_step(&sources, &selection.filter, as_of_ns).await?
    };
    let deletion = delete_and_log(sources.clone(), first, user_of(identity));
    let own = detached(&sources, deletion).await?;
    // an absent node is no failure, since it gets the deletions when it returns
    let has_failed = !own.gaps.problems.is_empty();
    let mut gaps = absent_nodes(&sources).await;
    gaps.problems.splice(0..0, own.gaps.problems);
    let repeat = !own.has_ended;
    Ok(Json(Pruned::new(own.deleted, repeat, has_failed, gaps)))
}

async fn first_step(
    sources: &Sources,
    filter: &str,
    as_of_ns: u64,
) -> Result<RetainedPruning, Failure> {
    let parsed = TopicFilter::parse(filter)
        .map_err(|error| Failure::bad_request(format!("the filter is not valid: {error}")))?;
    if parsed.is_shared() {
        return Err(Failure::bad_request(
            "a shared filter matches no retained message; leave out $share/GROUP/",
        ));
    } else if corqtt_topics::is_system(filter) {
        return Err(Failure::bad_request(
            "the messages below $SYS are the broker's own, and cannot be deleted",
        ));
    }
    // a deletion that is dated ahead would win against later messages
    let now_ns = sources.shards.ask(0, Probe::RetainedTime).await?;
    let member_count = sources.cluster.as_ref().map_or(0, |all| members(all).len());
    Ok(RetainedPruning {
        filter: sources.scope.subject(filter)?.into(),
        cursor: Cursor::new(),
        published_by_ns: as_of_ns.min(now_ns),
        deletes_them: false,
        peer_count: member_count.saturating_sub(1),
    })
}

async fn take_step(
    sources: &Sources,
    shard: usize,
    first: &RetainedPruning,
    cursor: Cursor,
) -> Result<RetainedStep, Failure> {
    let pruning = RetainedPruning {
        cursor,
        ..first.clone()
    };
    let probe = |to| Probe::PruneRetained(pruning, to);
    sources.shards.ask(shard, probe).await?.map_err(refused)
}

async fn delete_and_log(sources: Arc<Sources>, first: RetainedPruning, user: String) -> NodePruned {
    let mut pruned = NodePruned::default();
    let outcome = delete(&sources, &first, &mut pruned).await;
    pruned.record_outcome(outcome);
    log::info!(
        user = user.as_str(),
        tenant = sources.scope.tenant().unwrap_or_default(),
        filter = sources.scope.written(&first.filter).as_str(),
        messages = pruned.deleted;
        "pruned retained messages"
    );
    pruned
}

/// Returns false if the request's time is over first.
async fn delete(
    sources: &Sources,
    first: &RetainedPruning,
    pruned: &mut NodePruned,
) -> Result<bool, Failure> {
    let mut pace = Pace::begin(sources);
    for shard in 0..sources.shards.count() {
        let mut next = Some(Cursor::new());
        while let Some(cursor) = next {
            let step = take_step(sources, shard, first, cursor).await?;
            next = step.next;
            if step.lacks_tombstones && pruned.gaps.problems.is_empty() {
                pruned.gaps.problems.push(LACKS_TOMBSTONES.to_owned());
            }
            let Some(confirmation) = step.confirmation.filter(|_| !step.messages.is_empty()) else {
                continue;
            };
            let outcome = timeout(REPLY_MAX, confirmation).await;
            let outcome = outcome.ok().and_then(Result::ok).ok_or(NoReply(shard))?;
            if let Outcome::Refused(refusal) = outcome {
                return Err(refused(refusal));
            }
            pruned.deleted += step.messages.len() as u64;
            if !pace.wait_for_next_step().await {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

async fn absent_nodes(sources: &Arc<Sources>) -> Gaps {
    if sources.cluster.is_none() {
        return Gaps::default();
    }
    let missing_nodes = ONLINE.gather(sources, &()).await.missing;
    let problem = |node| {
        format!(
            "{node} does not answer; it drops its copies of deleted messages when it returns, and keeps any that only it has"
        )
    };
    Gaps {
        problems: missing_nodes.iter().map(problem).collect(),
        missing_nodes,
    }
}
