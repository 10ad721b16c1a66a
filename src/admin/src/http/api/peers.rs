// SPDX-License-Identifier: Apache-2.0
//! Gets one node's answer to a [`NodeRequest`], or every node's, over the peer links. Both travel as JSON.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use corqtt_cluster::{ADMIN_REQUEST_MAX, AdminRequest, AskError, NodeRow, Proposer};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::sync::{Semaphore, mpsc};
use utoipa::ToSchema;

use super::request::{Effort, NodeRequest};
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

/// A request as it travels: its name alone, or `{name: arguments}`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Tagged<Q> {
    Name(String),
    Arguments(BTreeMap<String, Q>),
}

/// What one node answered, or why it did not.
#[derive(Debug)]
pub(crate) struct NodeAnswer<A> {
    pub(crate) node: String,
    pub(crate) result: Result<A, Missing>,
}

impl<T> NodeAnswer<Vec<T>> {
    /// The node, its list, and why that is missing. Either the list or the reason is empty.
    pub(super) fn into_list(self) -> (String, Vec<T>, String) {
        match self.result {
            Ok(list) => (self.node, list, String::new()),
            Err(missing) => (self.node, Vec::new(), missing.why),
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
            _ => {
                // a node that was only slow carries the request out
                let doubt = match self.is_unreachable {
                    true => "; a change may still take effect",
                    false => "",
                };
                let detail = format!(
                    "{node}: {}{doubt}; try again, or ask that node itself",
                    self.why
                );
                Failure::unavailable("the node does not answer", detail)
            }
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

impl<Q: Serialize + Sync, A: DeserializeOwned + Send + 'static> NodeRequest<Q, A> {
    /// The answer of one member, which may be this node.
    pub(super) async fn ask(
        &self,
        sources: &Arc<Sources>,
        member: &NodeRow,
        args: &Q,
    ) -> Result<A, Missing> {
        match member.node == sources.proposer()?.me() {
            true => Ok(self.ask_here(sources, args).await?),
            false => self.send(sources, member, args).await,
        }
    }

    /// The answer of the member with this name, or without a name that of this node.
    pub(super) async fn ask_named(
        &self,
        sources: &Arc<Sources>,
        node: Option<&str>,
        args: &Q,
    ) -> Result<A, Failure> {
        let Some(node) = node.filter(|node| !node.is_empty()) else {
            return self.ask_here(sources, args).await;
        };
        let answer = self.ask(sources, &member_named(sources, node)?, args).await;
        answer.map_err(|missing| missing.failure(node))
    }

    /// A request to each member in the order of their names, or to this node if it runs alone.
    pub(super) fn ask_each<'a>(
        &'a self,
        sources: &'a Arc<Sources>,
        args: &'a Q,
    ) -> Vec<BoxFuture<'a, NodeAnswer<A>>> {
        let ask = |member: Option<NodeRow>| async move {
            let (result, node) = match member {
                Some(member) => (self.ask(sources, &member, args).await, member.name.into()),
                None => (
                    self.ask_here(sources, args).await.map_err(Missing::from),
                    String::new(),
                ),
            };
            NodeAnswer { node, result }
        };
        match sources.cluster.as_ref().map(members) {
            Some(all) => Vec::from_iter(all.into_iter().map(|member| ask(Some(member)).boxed())),
            None => vec![ask(None).boxed()],
        }
    }

    /// The answers of all members, or of this node if it runs alone.
    pub(super) async fn gather(&self, sources: &Arc<Sources>, args: &Q) -> Gathered<A> {
        let (mut answers, mut missing) = (Vec::new(), Vec::new());
        for NodeAnswer { node, result } in join_all(self.ask_each(sources, args)).await {
            match result {
                Ok(answer) => answers.push((node, answer)),
                Err(_) if node.is_empty() => missing.push("this node".to_owned()),
                Err(_) => missing.push(node),
            }
        }
        Gathered { answers, missing }
    }
}

impl<Q: Serialize, A> NodeRequest<Q, A> {
    fn encode(&self, scope: &Scope, args: &Q) -> Vec<u8> {
        let request = match size_of::<Q>() {
            0 => Tagged::Name(self.name.to_owned()),
            _ => Tagged::Arguments([(self.name.to_owned(), args)].into()),
        };
        let encoded = match scope.namespace().map(str::to_owned) {
            Some(namespace) => serde_json::to_vec(&InTenant { namespace, request }),
            None => serde_json::to_vec(&request),
        };
        encoded.expect("a request has string keys")
    }

    /// A peer's answer. `T` is `A`, or `Value` for an answer that is only passed on.
    async fn send<T: DeserializeOwned>(
        &self,
        sources: &Sources,
        peer: &NodeRow,
        args: &Q,
    ) -> Result<T, Missing> {
        let (proposer, request) = (sources.proposer()?, self.encode(&sources.scope, args));
        let limit = match self.effort {
            Effort::Quick => QUICK_MAX,
            Effort::Slow | Effort::Scan(_) => ADMIN_REQUEST_MAX,
        };
        let response = proposer.ask_admin(peer.node, &request, limit).await;
        let response = response.map_err(|error| Missing {
            is_unreachable: true,
            ..Missing::silent(cause_of_silence(proposer, peer, &error))
        })?;
        let unreadable = |error| Missing::silent(format!("its answer cannot be read: {error}"));
        serde_json::from_slice(&response).map_err(unreadable)?
    }
}

/// A node behind a firewall may say for minutes that it is starting, so a fault of the network comes first.
fn cause_of_silence(proposer: &Proposer, peer: &NodeRow, error: &AskError) -> String {
    let mut faults = proposer.network_faults().into_iter();
    match faults.find(|fault| fault.unlinked == Some(peer.node)) {
        // the fault is a finding of its own, which has the next step
        Some(fault) => format!("{error}, and {} {}", fault.subject, fault.symptom),
        None if proposer.is_starting(peer.node) => "it is starting".to_owned(),
        None if matches!(error, AskError::NoLink) => {
            format!("{error}; start that node, or check its log and the network to it")
        }
        None => error.to_string(),
    }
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

    /// The response with a list that was merged from the answers.
    pub(super) fn respond(&self, list: Vec<impl Serialize>) -> Response {
        (list_headers(list.len() as u64, &self.missing), Json(list)).into_response()
    }
}

impl<T: IntoIterator> Gathered<T> {
    /// Takes the items of all answers.
    pub(super) fn items(&mut self) -> impl Iterator<Item = T::Item> + use<T> {
        self.values().flatten()
    }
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

/// The clients' sessions that a member holds, and words for all that it holds, such as `3 sessions`.
pub(super) fn held_by(proposer: &Proposer, member: &NodeRow) -> (usize, String) {
    use corqtt_shards::SessionKind::{Bridge, Delay, Segment, Sink, Spool};

    let sessions = proposer.clients_held_by(member.node);
    let mut parts = vec![format!("{sessions} sessions")];
    for (kind, words) in [
        (Bridge, "the queue of a bridge"),
        (Sink, "the queue of a sink"),
        (Segment, "a part of the backlogs of shared groups"),
        (Spool, "waiting events or dead letters"),
        (Delay, "a queue of delayed messages"),
    ] {
        parts.extend(
            proposer
                .holds_kind(member.node, kind)
                .then(|| words.to_owned()),
        );
    }
    let words = match &parts[..] {
        [earlier @ .., last] if earlier.len() > 1 => format!("{}, and {last}", earlier.join(", ")),
        _ => parts.join(" and "),
    };
    (sessions, words)
}

pub(super) fn member_named(sources: &Sources, name: &str) -> Result<NodeRow, Failure> {
    let mut members = members(sources.proposer()?).into_iter();
    let member = members.find(|member| member.name == name);
    member.ok_or_else(|| Failure::not_found(format!("no member is named {name}")))
}

/// A [`NodeRequest`] of any types, as the node that answers a peer sees it.
pub(crate) trait Served: Sync {
    fn name(&self) -> &'static str;

    fn serve<'a>(
        &'a self,
        sources: Arc<Sources>,
        args: Value,
    ) -> BoxFuture<'a, Result<Value, Missing>>;
}

impl<Q, A> Served for NodeRequest<Q, A>
where
    Q: Serialize + DeserializeOwned + Send + Sync,
    A: Serialize + Send + 'static,
{
    fn name(&self) -> &'static str {
        self.name
    }

    fn serve<'a>(
        &'a self,
        sources: Arc<Sources>,
        args: Value,
    ) -> BoxFuture<'a, Result<Value, Missing>> {
        Box::pin(async move {
            let args = serde_json::from_value(args).map_err(|_| unknown())?;
            let answer = self.ask_here(&sources, &args).await?;
            Ok(json!(answer))
        })
    }
}

fn unknown() -> Missing {
    Missing::silent("its release does not know this request; upgrade it")
}

/// The scope, name and arguments of a peer's request.
fn decode(request: &[u8]) -> Option<(Scope, (String, Value))> {
    let (scope, request) = match serde_json::from_slice(request) {
        Ok(InTenant { namespace, request }) => (Scope::of(&namespace), request),
        Err(_) => (Scope::default(), serde_json::from_slice(request).ok()?),
    };
    match request {
        Tagged::Name(name) => Some((scope, (name, Value::Null))),
        Tagged::Arguments(mut one) => Some((scope, one.pop_first().filter(|_| one.is_empty())?)),
    }
}

/// Answers the requests of peers until the cluster's thread ends.
pub(crate) async fn serve(
    sources: Arc<Sources>,
    known: &'static [&dyn Served],
    mut requests: mpsc::Receiver<AdminRequest>,
) {
    let permits = Arc::new(Semaphore::new(ANSWERING_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await
        && let Some((request, respond)) = requests.recv().await
    {
        let answer = decode(&request).and_then(|(scope, (name, args))| {
            let request = known.iter().find(|request| request.name() == name)?;
            Some(request.serve(sources.with_scope(scope), args))
        });
        tokio::spawn(async move {
            let result = match answer {
                Some(answer) => answer.await,
                None => Err(unknown()),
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

impl<Q: Serialize + Sync, A: Serialize + Send + 'static> NodeRequest<Q, A> {
    /// Passes each member's answer on. `path` is the route below `/api/v1/mqtt` that gives the same answer for one node.
    pub(super) async fn envelopes(
        &self,
        sources: &Arc<Sources>,
        args: &Q,
        path: &str,
    ) -> Result<Json<Vec<Envelope>>, Failure> {
        let members = members(sources.proposer()?).into_iter();
        let all = Vec::from_iter(members.map(|member| self.envelope(sources, member, args, path)));
        Ok(Json(join_all(all).await))
    }

    pub(super) async fn envelope(
        &self,
        sources: &Arc<Sources>,
        member: NodeRow,
        args: &Q,
        path: &str,
    ) -> Envelope {
        let result = if sources
            .proposer()
            .is_ok_and(|cluster| cluster.me() == member.node)
        {
            let own = self.ask_here(sources, args).await;
            own.map(|answer| json!(answer)).map_err(Missing::from)
        } else {
            self.send(sources, &member, args).await
        };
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
            url: format!("{}/api/v1/mqtt{path}", member.name),
            node: member.name.into(),
            data,
            err,
            fields,
        }
    }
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::http::api::REQUESTS;
    use crate::http::api::local::{clients, membership, tenants};

    #[test]
    fn requests_travel_as_the_variants_of_an_enum() {
        let (all, tenant) = (Scope::default(), Scope::of("a"));
        let search = clients::Searching { search: "x".into() };
        let cases = [
            (
                membership::LINKS.encode(&all, &()),
                r#""Links""#,
                json!(null),
            ),
            (
                tenants::USAGE.encode(&all, &None),
                r#"{"TenantUsage":null}"#,
                json!(null),
            ),
            (
                clients::DISCONNECTS.encode(&tenant, &search),
                r#"{"namespace":"a","request":{"Disconnects":{"search":"x"}}}"#,
                json!({"search": "x"}),
            ),
        ];
        for (encoded, wanted, wanted_args) in cases {
            assert_eq!(String::from_utf8_lossy(&encoded), wanted);
            let (scope, (name, args)) = decode(&encoded).expect("it was encoded here");
            assert_eq!(scope.namespace().is_some(), wanted.contains("namespace"));
            assert!(REQUESTS.iter().any(|request| request.name() == name));
            assert_eq!(args, wanted_args);
        }
    }

    #[test]
    fn no_two_requests_have_one_name() {
        let names = BTreeSet::from_iter(REQUESTS.iter().map(|request| request.name()));
        assert_eq!(names.len(), REQUESTS.len());
    }
}
