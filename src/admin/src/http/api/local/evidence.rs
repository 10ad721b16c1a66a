// SPDX-License-Identifier: Apache-2.0
//! What this node knows about one client id.

use corqtt_cluster::Proposer;
use corqtt_shards::{Cause, DelayRequest, Probe, ProblemKind};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::{self, Client, Disconnect, rfc3339};
use super::{causes, left_behind};
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::outputs::shown_name;
use crate::http::sources::{Sources, own_name};

/// The causes that neither a client's problems nor its disconnects show.
const NOTED: [Cause; 8] = [
    Cause::JobFails,
    Cause::JobHeld,
    Cause::MemberAtQos0,
    Cause::WillDenied,
    Cause::PublishRate,
    Cause::Unread,
    Cause::ReconnectLoop,
    Cause::SessionEnded,
];

pub(crate) const EVIDENCE: NodeRequest<String, Evidence> =
    NodeRequest::quick("Evidence", |sources, id| Box::pin(collect(sources, id)));

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Evidence {
    pub(crate) client: Option<Client>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) disconnects: Vec<Disconnect>,
    /// What else `/api/v1/causes` knows of the client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) notes: Vec<ClientNote>,
    /// What is wrong with the bridge or sink that has this session or name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) bridge_problems: Vec<String>,
    /// The broken links from and to the client's node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) broken_links: Vec<BrokenLink>,
    /// For each node that has taken delayed messages of the client, and whose last one is yet to be due.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) delayed: Vec<DelayedByClient>,
    /// The id of a session that the client cannot resume, because its user name replaces that id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left_behind: Option<String>,
}

impl Evidence {
    /// Whether the client has a session, or has ended a connection by other than a refused login.
    pub(crate) fn was_admitted(&self) -> bool {
        self.client.is_some() || self.disconnects.iter().any(|end| !end.is_denial())
    }
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClientNote {
    pub(crate) cause: String,
    pub(crate) count: u64,
    pub(crate) detail: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DelayedByClient {
    /// With those that were published or cancelled since.
    pub(crate) count: u64,
    /// RFC 3339.
    pub(crate) last_due_at: String,
}

/// Two nodes that run, of which the first does not reach the second directly.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BrokenLink {
    pub(crate) node: String,
    pub(crate) peer: String,
    /// The node that relays the link's traffic, if one does.
    pub(crate) relay: Option<String>,
}

/// A client's drops or refusals for one reason, and the last of them.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Problem {
    /// `dropped`, `publish-refused` or `subscription-refused`.
    pub(crate) kind: String,
    /// As in the metrics.
    pub(crate) reason: String,
    pub(crate) count: u64,
    /// The topic or filter; empty if it is not known.
    pub(crate) topic: String,
    /// Empty unless an access rule decides. It is the present one.
    pub(crate) rule: String,
    /// An access rule decided, and the present rules allow it.
    pub(crate) allowed_now: bool,
    /// The full output that refused the last of these messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) output: Option<String>,
    /// RFC 3339.
    pub(crate) at: String,
    node: String,
}

impl Problem {
    /// `None` if a node of a later release has named it.
    pub(crate) fn known_kind(&self) -> Option<ProblemKind> {
        ProblemKind::parse(&self.kind, &self.reason)
    }
}

async fn collect(sources: &Sources, id: &str) -> Result<Evidence, Failure> {
    let mut evidence = Evidence {
        client: clients::one(sources, id).await?,
        ..Evidence::default()
    };
    if let Some(sent_id) = evidence.client.as_ref().and_then(|of| of.sent_id.clone())
        && left_behind::has_session(sources, &sources.scope.id(id), &sent_id).await?
    {
        evidence.left_behind = Some(sent_id);
    }
    for report in sources.bridge_reports().await {
        let is_meant = report.session == id || report.name == id && evidence.client.is_none();
        if is_meant && sources.has_receiver(&report.source()) {
            let (kind, name) = (report.kind.name(), &report.name);
            let problems = report.problems.iter();
            let problems = problems.map(|text| format!("The {kind} {name} has a problem: {text}"));
            evidence.bridge_problems.extend(problems);
        }
    }
    let node = own_name(sources);
    let links = sources.cluster.iter().flat_map(Proposer::broken_links);
    evidence.broken_links.extend(links.map(|link| BrokenLink {
        node: node.clone(),
        peer: link.peer,
        relay: link.relay,
    }));
    evidence.notes = notes_of(sources, id).await?;
    let probe = |to| Probe::Delayed(DelayRequest::OfClient(sources.scope.id(id), to));
    if let Some((_, (count, last_due_ms))) = sources.shards.ask_owner(probe).await? {
        let last_due_at = rfc3339(last_due_ms);
        (evidence.delayed).push(DelayedByClient { count, last_due_at });
    }
    let probe = |to| Probe::History(sources.scope.id(id), to);
    for history in sources.shards.ask_each(probe).await? {
        for (ended, cause) in history.disconnects {
            let mut disconnect = Disconnect::new(&ended, &node);
            disconnect.cause = cause.map(|cause| cause.explanation().name.to_owned());
            evidence.disconnects.push(disconnect);
        }
        let problems = history.problems.into_iter().map(|problem| Problem {
            kind: problem.kind.name().into(),
            reason: problem.kind.reason().into(),
            count: problem.count,
            topic: problem.topic.into(),
            rule: problem.rule.into(),
            allowed_now: false,
            output: problem.output.and_then(|(name, _)| {
                let mut outputs = sources.outputs().into_iter();
                Some(shown_name(&*outputs.find(|output| *output.name() == name)?))
            }),
            at: rfc3339(problem.at_ms),
            node: node.clone(),
        });
        evidence.problems.extend(problems);
    }
    Ok(evidence)
}

async fn notes_of(sources: &Sources, id: &str) -> Result<Vec<ClientNote>, Failure> {
    let mut tallies = causes::collect(sources).await?.tallies;
    let tenant = sources.scope.tenant().unwrap_or_default();
    let note = |cause: Cause| {
        let explanation = cause.explanation();
        let mut clients = tallies.remove(explanation.name)?.clients.into_iter();
        let client = clients.find(|client| client.id == id && client.tenant == tenant)?;
        let is_reached = explanation.threshold.is_reached(client.count, client.count);
        is_reached.then(|| ClientNote {
            cause: explanation.name.to_owned(),
            count: client.count,
            detail: client.detail,
        })
    };
    Ok(NOTED.into_iter().filter_map(note).collect())
}
