// SPDX-License-Identifier: Apache-2.0
//! The delayed messages that wait on all nodes.

use std::collections::{BTreeMap, BTreeSet};

use axum::{Extension, Json};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use corqtt_metrics::delay_queues::Position;
use corqtt_shards::delayed::Delay;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::local::delayed::{CANCEL_DELAYED, CancelOrder, Criteria, DelayedMessage, LIST_DELAYED};
use super::peers::members;
use super::pruning::user_of;
use super::values::check_filter;
use crate::http::error::{Answer, Failure};
use crate::http::extract::Params;
use crate::http::login::Identity;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1000;

/// A message has to meet all of `filter`, `client`, `user` and `id` that are given. An unknown parameter is refused, since a
/// mistyped one would select more.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// A topic filter for the real topic.
    filter: Option<String>,
    /// The client id of the publisher.
    client: Option<String>,
    /// The user name of the publisher.
    user: Option<String>,
    id: Option<String>,
    /// For GET: the most messages. 100 by default, and at most 1,000.
    limit: Option<usize>,
    /// For DELETE: the `resume` of the previous answer.
    resume: Option<String>,
    #[serde(rename = "tenant")]
    #[param(ignore)]
    _tenant: Option<String>,
}

impl Selection {
    fn criteria(&self) -> Result<Criteria, Failure> {
        self.filter.as_deref().map(check_filter).transpose()?;
        if self.filter.as_deref().is_some_and(Delay::is_in) {
            return Err(Failure::bad_request(
                "the filter is for the real topic; leave out $delayed/SECONDS/",
            ));
        }
        let wrong = |_| Failure::bad_request("the id is not valid; copy it from the list");
        let id = self.id.as_ref().map(|id| id.parse().map_err(wrong));
        Ok(Criteria {
            filter: self.filter.clone(),
            client: self.client.clone(),
            user: self.user.clone(),
            id: id.transpose()?,
        })
    }

    fn positions(&self) -> Result<BTreeMap<String, Position>, Failure> {
        let Some(text) = &self.resume else {
            return Ok(BTreeMap::new());
        };
        let json = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        json.and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or_else(|| Failure::bad_request("resume must be that of the previous answer"))
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct DelayedList {
    /// The selected messages that are due first.
    items: Vec<DelayedMessage>,
    /// More are selected than `limit`.
    more: bool,
    /// All delayed messages of the tenant, or of those without one.
    waiting: u64,
    /// False if a node is missing, or could not read its messages within 10 s.
    complete: bool,
    missing_nodes: Vec<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CancelledDelayed {
    cancelled: u64,
    /// Unless it is `null`, repeat the request with it: a node has not read all its messages within 10 s.
    resume: Option<String>,
    /// False if a node is missing or cut off, or messages were moving between nodes; repeat the request without `resume`.
    complete: bool,
    missing_nodes: Vec<String>,
}

/// The delayed messages that wait, in the order in which they are due.
#[utoipa::path(get, path = "/api/v1/delayed", tag = "messages", params(Scoped, Selection), responses((status = OK, body = DelayedList)))]
pub(super) async fn list(
    Scoped(sources): Scoped,
    Params(selection): Params<Selection>,
) -> Answer<DelayedList> {
    let limit = selection.limit.unwrap_or(LIMIT).clamp(1, LIMIT_MAX);
    // one message more shows whether there are more
    let args = (selection.criteria()?, limit + 1);
    let adopted = adopted_nodes(&sources);
    let mut gathered = LIST_DELAYED.gather(&sources, &args).await;
    gathered.missing.retain(|node| !adopted.contains(node));
    let (mut items, mut waiting, mut complete) = (Vec::new(), 0, gathered.missing.is_empty());
    for part in gathered.values() {
        items.extend(part.items);
        waiting += part.waiting;
        complete &= part.complete;
    }
    // while a queue moves, two nodes have its messages
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.id.clone()));
    items.sort_by(|one, other| (&one.due_at, &one.id).cmp(&(&other.due_at, &other.id)));
    let more = items.len() > limit;
    items.truncate(limit);
    Ok(Json(DelayedList {
        items,
        more,
        waiting,
        complete,
        missing_nodes: gathered.missing,
    }))
}

/// Cancels delayed messages, and answers when that is durable. At least one of `filter`, `client`, `user` and `id` is required.
#[utoipa::path(delete, path = "/api/v1/delayed", tag = "messages", params(Scoped, Selection), responses((status = OK, body = CancelledDelayed)))]
pub(super) async fn cancel(
    Scoped(sources): Scoped,
    identity: Option<Extension<Identity>>,
    Params(selection): Params<Selection>,
) -> Answer<CancelledDelayed> {
    let given = [
        &selection.filter,
        &selection.client,
        &selection.user,
        &selection.id,
    ];
    if given.iter().all(|criterion| criterion.is_none()) {
        return Err(Failure::bad_request(
            "give filter, client, user or id; the filter # selects all topics that do not begin with $",
        ));
    } else if selection.limit.is_some() {
        return Err(Failure::bad_request(
            "limit is only for the list; all selected messages would be cancelled",
        ));
    }
    let order = CancelOrder {
        criteria: selection.criteria()?,
        resume: selection.positions()?,
        user: user_of(identity),
    };
    let adopted = adopted_nodes(&sources);
    let mut gathered = CANCEL_DELAYED.gather(&sources, &order).await;
    gathered.missing.retain(|node| !adopted.contains(node));
    let (mut cancelled, mut complete) = (0, gathered.missing.is_empty());
    let mut positions = BTreeMap::new();
    for (node, part) in gathered.answers {
        cancelled += part.cancelled;
        complete &= !part.has_skipped;
        positions.extend(part.resume.map(|position| (node, position)));
    }
    Ok(Json(CancelledDelayed {
        cancelled,
        resume: (!positions.is_empty())
            .then(|| BASE64_URL_SAFE_NO_PAD.encode(json!(positions).to_string())),
        complete,
        missing_nodes: gathered.missing,
    }))
}

/// The dead nodes whose messages are on the others now.
fn adopted_nodes(sources: &Sources) -> Vec<String> {
    let Some(cluster) = &sources.cluster else {
        return Vec::new();
    };
    let all = members(cluster).into_iter();
    let adopted = all.filter(|member| member.is_dead && cluster.is_adopted(member.node));
    adopted.map(|member| member.name.to_string()).collect()
}
