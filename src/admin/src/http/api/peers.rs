// SPDX-License-Identifier: Apache-2.0
//! Gets one node's answer to a [`NodeRequest`], or every node's, over the peer links. Both travel as JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use corqtt_cluster::{ADMIN_REQUEST_MAX, AdminRequest, NodeRow, Proposer};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::sync::{Semaphore, mpsc};
use utoipa::ToSchema;

use super::local::{NodeRequest, answer, answer_as};
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::sources::Sources;

/// How long a peer may take for an answer that needs no scan and no commit.
const QUICK_MAX: Duration = Duration::from_secs(2);
/// Requests of peers that are answered at a time.
const ANSWERING_MAX: usize = 64;

/// A request within a tenant. A release without tenants cannot read it.
#[derive(Serialize, Deserialize)]
struct InTenant<R> {
    namespace: String,
    request: R,
}

/// What one node answered, or why it did not.
#[derive(Debug)]
pub(crate) struct NodeAnswer {
    pub(crate) node: String,
    pub(crate) result: Result<Value, Missing>,
}

impl NodeAnswer {
    /// The node, its list, and why that is missing. Either the list or the reason is empty.
    pub(super) fn into_list(self) -> (String, Value, String) {
        match self.result {
            Ok(list) => (self.node, list, String::new()),
            Err(missing) => (self.node, json!([]), missing.why),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Missing {
    /// The status of the node's own answer; `None` if it gave none.
    pub(crate) status: Option<u16>,
    pub(crate) why: String,
    /// The node has no link, or did not answer in time.
    #[serde(skip)]
    pub(crate) is_unreachable: bool,
}

impl Missing {
    fn silent(why: impl ToString) -> Self {
        Self {
            status: None,
            why: why.to_string(),
            is_unreachable: false,
        }
    }

    pub(super) fn is_not_found(&self) -> bool {
        self.status == Some(404)
    }

    pub(super) fn failure(self, node: &str) -> Failure {
        match self.status {
            Some(404) => Failure::not_found(self.why),
            Some(409) => Failure::conflict(self.why),
            _ => Failure::unavailable(
                "the node does not answer",
                format!("{node}: {}; try again, or ask that node itself", self.why),
            ),
        }
    }
}

impl From<Failure> for Missing {
    fn from(failure: Failure) -> Self {
        Self {
            status: Some(failure.status.as_u16()),
            why: failure.detail,
            is_unreachable: false,
        }
    }
}

/// The answers of all members, this node among them, in the order of their names.
pub(crate) async fn ask_all(
    sources: &Arc<Sources>,
    request: &NodeRequest,
) -> Result<Vec<NodeAnswer>, Failure> {
    sources.proposer()?;
    Ok(join_all(ask_each(sources, request)).await)
}

/// A request to each member, or to this node if it runs alone.
pub(super) fn ask_each<'a>(
    sources: &'a Arc<Sources>,
    request: &'a NodeRequest,
) -> Vec<BoxFuture<'a, NodeAnswer>> {
    let Some(cluster) = &sources.cluster else {
        let own = answer(sources, request).map(|result| NodeAnswer {
            node: String::new(),
            result: result.map_err(Missing::from),
        });
        return vec![own.boxed()];
    };
    let of_member = |member: NodeRow| {
        async move {
            NodeAnswer {
                result: ask(sources, &member, request).await,
                node: member.name.into(),
            }
        }
        .boxed()
    };
    members(cluster).into_iter().map(of_member).collect()
}

/// The nodes' answers to one request.
#[derive(Debug)]
pub(super) struct Gathered<T> {
    pub(super) answers: Vec<(String, T)>,
    pub(super) missing: Vec<String>,
}

impl<T> Gathered<T> {
    /// Takes the answers, without the names of their nodes.
    pub(super) fn values(&mut self) -> impl Iterator<Item = T> + use<T> {
        let answers = std::mem::take(&mut self.answers);
        answers.into_iter().map(|(_, answer)| answer)
    }
}

impl<T: IntoIterator> Gathered<T> {
    /// Takes the items of all answers.
    pub(super) fn items(&mut self) -> impl Iterator<Item = T::Item> + use<T> {
        self.values().flatten()
    }
}

/// The answers of all members, or of this node if it runs alone.
pub(super) async fn gather<T: DeserializeOwned>(
    sources: &Arc<Sources>,
    request: &NodeRequest,
) -> Gathered<T> {
    let all = join_all(ask_each(sources, request)).await;
    let mut gathered = Gathered {
        answers: Vec::new(),
        missing: Vec::new(),
    };
    for NodeAnswer { node, result } in all {
        match result
            .ok()
            .and_then(|value| serde_json::from_value(value).ok())
        {
            Some(answer) => gathered.answers.push((node, answer)),
            None if node.is_empty() => gathered.missing.push("this node".to_owned()),
            None => gathered.missing.push(node),
        }
    }
    gathered
}

/// The answer to a change on all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Unanswered {
    /// The nodes that have not confirmed the change.
    pub(super) missing_nodes: Vec<String>,
}

/// The members in the order of their names.
pub(super) fn members(proposer: &Proposer) -> Vec<NodeRow> {
    let members = proposer.status().members.into_iter();
    let mut members: Vec<_> = members.map(|member| member.row).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}

/// The answer of one member, which may be this node.
pub(super) async fn ask<T: DeserializeOwned>(
    sources: &Arc<Sources>,
    member: &NodeRow,
    request: &NodeRequest,
) -> Result<T, Missing> {
    let proposer = sources.proposer()?;
    let unreadable = |error| Missing::silent(format!("its answer cannot be read: {error}"));
    if member.node == proposer.me() {
        return serde_json::from_value(answer(sources, request).await?).map_err(unreadable);
    }
    let limit = if request.is_quick() {
        QUICK_MAX
    } else {
        ADMIN_REQUEST_MAX
    };
    let request = match sources.scope.namespace().map(str::to_owned) {
        Some(namespace) => serde_json::to_vec(&InTenant { namespace, request }),
        None => serde_json::to_vec(request),
    };
    let request = request.expect("a request has string keys");
    let response = proposer
        .ask_admin(member.node, &request, limit)
        .await
        .map_err(|error| Missing {
            is_unreachable: true,
            ..match proposer.is_starting(member.node) {
                true => Missing::silent("it is starting"),
                false => Missing::silent(error),
            }
        })?;
    let too_old = || Missing::silent("it runs a release without this API; upgrade it");
    serde_json::from_slice(&response.ok_or_else(too_old)?).map_err(unreadable)?
}

/// The answer of the member with this name, or without a name that of this node.
pub(super) async fn ask_named<T: DeserializeOwned>(
    sources: &Arc<Sources>,
    node: Option<&str>,
    request: &NodeRequest,
) -> Result<T, Failure> {
    let Some(node) = node.filter(|node| !node.is_empty()) else {
        return answer_as(sources, request).await;
    };
    let answer = ask(sources, &member_named(sources, node)?, request).await;
    answer.map_err(|missing| missing.failure(node))
}

pub(super) fn member_named(sources: &Sources, name: &str) -> Result<NodeRow, Failure> {
    let mut members = members(sources.proposer()?).into_iter();
    let member = members.find(|member| member.name == name);
    member.ok_or_else(|| Failure::not_found(format!("no member is named {name}")))
}

/// Answers the requests of peers until the cluster's thread ends.
pub(crate) async fn serve(sources: Arc<Sources>, mut requests: mpsc::Receiver<AdminRequest>) {
    let permits = Arc::new(Semaphore::new(ANSWERING_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await
        && let Some((request, respond)) = requests.recv().await
    {
        let sources = sources.clone();
        tokio::spawn(async move {
            let read = match serde_json::from_slice(&request) {
                Ok(InTenant { namespace, request }) => {
                    Ok((sources.within(Scope::of(&namespace)), request))
                }
                Err(_) => serde_json::from_slice(&request).map(|request| (sources, request)),
            };
            let result = match read {
                Ok((sources, request)) => answer(&sources, &request).await.map_err(Missing::from),
                Err(_) => Err(Missing::silent(
                    "its release does not know this request; upgrade it",
                )),
            };
            // The peer may have stopped waiting.
            let _ = respond.send(serde_json::to_vec(&result).expect("an answer has string keys"));
            drop(permit);
        });
    }
}

/// One node's item in comqtt's answer for a cluster. The fields of an answer that is an object stand beside these.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Envelope {
    node: String,
    /// A label.
    url: String,
    /// The node's answer as a string of JSON; empty after an error.
    data: String,
    /// Why there is no answer; empty otherwise.
    err: String,
    #[serde(flatten)]
    #[schema(ignore)]
    fields: Map<String, Value>,
}

/// `path` is the route below `/api/v1/mqtt` that gives the same answer for one node.
pub(crate) fn envelopes(answers: Vec<NodeAnswer>, path: &str) -> Vec<Envelope> {
    let envelope = |NodeAnswer { node, result }| {
        let (data, err, mut fields) = match result {
            Ok(value) => (
                format!("{value}\n"),
                String::new(),
                value.as_object().cloned().unwrap_or_default(),
            ),
            Err(missing) => (String::new(), missing.why, Map::new()),
        };
        fields.retain(|name, _| !["node", "url", "data", "err"].contains(&name.as_str()));
        Envelope {
            url: format!("{node}/api/v1/mqtt{path}"),
            node,
            data,
            err,
            fields,
        }
    };
    answers.into_iter().map(envelope).collect()
}

/// The headers of a merged list. Bytes of a name that a header cannot carry are escaped.
pub(super) fn list_headers(total: u64, missing: &[String]) -> [(HeaderName, HeaderValue); 2] {
    let missing = missing.join(",").as_bytes().escape_ascii().to_string();
    let missing = HeaderValue::try_from(missing).expect("escaped text is visible ASCII");
    [
        (HeaderName::from_static("x-total-count"), total.into()),
        (HeaderName::from_static("x-missing-nodes"), missing),
    ]
}
