// SPDX-License-Identifier: Apache-2.0
//! One client, on whichever node it is. The id is a query parameter, because browsers resolve `.` and `..` in a path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use corqtt_cluster::Proposer;
use corqtt_codec::TopicFilter;
use corqtt_metrics::topic_fit::Fit;
use corqtt_port::kernel::wall_ms;
use corqtt_shards::ProblemKind;
use corqtt_topics::acl::Action;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::clients::at_owner;
use super::diagnosis::{Case, Finding, Severity};
use super::local::bans::{self, BanRecord};
use super::local::clients::{
    CLIENTS_OF_USER, Client, ClientId, DISCONNECT, DISCONNECTS, Disconnect, Searching,
};
use super::local::evidence::{EVIDENCE, Evidence, Problem};
use super::local::queue::{PURGE, Purge, QUEUE, QueuePage, Reading};
use super::local::session_end::END_SESSION;
use super::local::tenants::{TENANTS_OF, TENANTS_OF_USER};
use super::local::topics::FITS;
use super::peers::members;
use crate::http::error::Answer;
use crate::http::extract::Params;
use crate::http::scope::Scope;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

/// The most filters of a client that are checked for typing errors.
const FILTERS_MAX: usize = 16;
const TENANTS_MAX: usize = 20;
const DISCONNECTS_MAX: usize = 20;
const CLIENTS_OF_USER_MAX: usize = 20;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Id {
    /// The client id.
    id: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Diagnosis {
    /// The severity of the first finding, which is the worst.
    verdict: Severity,
    findings: Vec<Finding>,
    #[serde(flatten)]
    evidence: Evidence,
    /// The bans that keep the client out.
    bans: Vec<BanRecord>,
    missing_nodes: Vec<String>,
    /// The first tenants that have a client with this id, or else with this user name. Only if the request names no tenant, and finds no session.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    in_tenants: Vec<String>,
    /// The first clients whose user name is the id, connected ones first. Only if no session has that id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    clients_of_user: Vec<Client>,
}

/// What all nodes know of a client id, and what is wrong with it. An unknown id is no error.
#[utoipa::path(get, path = "/api/v1/client", tag = "clients", params(Scoped, Id), responses((status = OK, body = Diagnosis)))]
pub(super) async fn diagnose(
    Scoped(sources): Scoped,
    Params(Id { id }): Params<Id>,
) -> Answer<Diagnosis> {
    let gathered = EVIDENCE.gather(&sources, &id).await;
    let mut evidence = Evidence::default();
    for (_, part) in gathered.answers {
        // while a session moves, two nodes have it
        let both = evidence.client.into_iter().chain(part.client);
        evidence.client = both.max_by_key(|client| client.online);
        evidence.problems.extend(part.problems);
        evidence.notes.extend(part.notes);
        evidence.bridge_problems.extend(part.bridge_problems);
        evidence.disconnects.extend(part.disconnects);
        evidence.broken_links.extend(part.broken_links);
        evidence.delayed.extend(part.delayed);
        evidence.left_behind = evidence.left_behind.or(part.left_behind);
    }
    if is_left_behind(&sources, evidence.client.as_ref()).await {
        evidence.left_behind = Some(id.clone());
    }
    let holder = holder(&sources, &id);
    evidence.broken_links.retain(|link| {
        let mut holder = holder.iter();
        holder.any(|holder| [&link.node, &link.peer].contains(&holder))
    });
    let disconnects = &mut evidence.disconnects;
    if sources.scope.tenant().is_some() {
        disconnects.extend(refused_logins(&sources, &id).await);
    }
    let mut clients_of_user = Vec::new();
    if evidence.client.is_none() && holder.is_none() && !id.is_empty() {
        clients_of_user.extend(CLIENTS_OF_USER.gather(&sources, &id).await.items());
        clients_of_user.sort_by_key(|client| !client.online);
        clients_of_user.truncate(CLIENTS_OF_USER_MAX);
        if clients_of_user.is_empty() && disconnects.is_empty() {
            for part in last_client_of_user(&sources, &id).await {
                evidence.problems.extend(part.problems);
                disconnects.extend(part.disconnects);
            }
        }
    }
    disconnects.sort_by(|one, other| other.at.cmp(&one.at));
    disconnects.truncate(DISCONNECTS_MAX);

    let client = evidence.client.as_ref();
    let last = evidence
        .disconnects
        .first()
        .filter(|_| client.is_none_or(|client| !client.online));
    let (username, ip) = last
        .map(|last| (&*last.username, &*last.ip))
        .or_else(|| client.map(|client| (&*client.username, &*client.ip)))
        .or_else(|| clients_of_user.first().map(|of| (&*of.username, "")))
        .unwrap_or_default();
    let address = ip.parse::<SocketAddr>().ok().map(|address| address.ip());
    let bans = bans::of_client(&sources, &id, username, address).await?;
    // `id` may be a user name
    let client_id = last.map_or(&id, |last| &last.id);
    for problem in &mut evidence.problems {
        judge_again(&sources, (client_id, username), problem).await;
    }
    let filters = client.iter().flat_map(|client| &client.topic_filters);
    let filters = filters.take(FILTERS_MAX).cloned().collect();
    let strategy = sources.settings.borrow()["mqtt"]["shared"]["strategy"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    let case = Case {
        id: &id,
        username,
        clients_of_user: &clients_of_user,
        strategy,
        evidence: &evidence,
        bans: &bans,
        holder,
        missing_nodes: &gathered.missing,
        lacks_majority: (sources.cluster.as_ref().map(Proposer::status))
            .is_some_and(|status| !status.is_current() && !status.has_majority()),
        near_misses: near_misses(&sources, filters).await,
        now_ms: wall_ms(),
    };
    let findings = case.findings();
    let mut in_tenants = BTreeSet::new();
    if sources.scope.namespace().is_none() && client.is_none() {
        in_tenants.extend(TENANTS_OF.gather(&sources, &id).await.items());
        if in_tenants.is_empty() && clients_of_user.is_empty() && !id.is_empty() {
            let mut of_user = TENANTS_OF_USER.gather(&sources, &id).await;
            in_tenants.extend(of_user.items().flatten());
        }
    }
    Ok(Json(Diagnosis {
        verdict: findings[0].severity,
        findings,
        evidence,
        bans,
        missing_nodes: gathered.missing,
        in_tenants: in_tenants.into_iter().take(TENANTS_MAX).collect(),
        clients_of_user,
    }))
}

/// Whether the client of an offline session now connects under its user name.
async fn is_left_behind(sources: &Arc<Sources>, client: Option<&Client>) -> bool {
    let is_candidate = |of: &&Client| !of.online && !of.username.is_empty() && of.username != of.id;
    let Some(client) = client.filter(is_candidate) else {
        return false;
    };
    let mut of_user = EVIDENCE.gather(sources, &client.username).await;
    (of_user.values()).any(|part| part.left_behind.as_ref() == Some(&client.id))
}

/// What each node knows of the client that a user has had last, or that was refused last under its name.
async fn last_client_of_user(sources: &Arc<Sources>, name: &str) -> Vec<Evidence> {
    let is_own = |end: &Disconnect| end.username == name;
    let search = name.to_owned();
    let mut found = DISCONNECTS.gather(sources, &Searching { search }).await;
    let own = found.items().filter(is_own);
    let Some(last) = own.max_by(|one, other| one.at.cmp(&other.at)) else {
        return Vec::new();
    };
    let mut parts = Vec::from_iter(EVIDENCE.gather(sources, &last.id).await.values());
    for part in &mut parts {
        // a client id's problems do not say which user has had them
        if part.client.is_some() || !part.disconnects.iter().all(is_own) {
            part.problems.clear();
        }
        part.disconnects.retain(is_own);
    }
    parts
}

/// Has a denial name the rule that decides now, since an operator may have corrected the one that decided then.
async fn judge_again(sources: &Sources, (id, username): (&str, &str), problem: &mut Problem) {
    let action = match problem.known_kind() {
        Some(ProblemKind::PublishRefused(_)) => Action::Write,
        // a Sparkplug birth's copy is judged by another topic too
        Some(ProblemKind::Dropped(_)) if problem.topic.starts_with('$') => return,
        _ => Action::Read,
    };
    // the black and white list also goes by the client's address
    let is_by_source = !problem.rule.is_empty() && !problem.rule.ends_with("white list");
    let (Some(admin), Ok(subject), true) = (
        &sources.auth_admin,
        TopicFilter::parse(&problem.topic),
        is_by_source,
    ) else {
        return;
    };
    let client = (id, username, sources.scope.tenant());
    let explained = admin.explain(client, action, subject.full()).await;
    let Some(now) = explained.ok().filter(|now| now.is_admitted) else {
        return;
    };
    problem.allowed_now = now.allowed;
    problem.rule = match now.rule {
        _ if now.allowed => String::new(),
        Some((filter, access)) => {
            let words = ["deny", "read", "write", "read and write"];
            format!("{filter} ({})", words[access as usize % words.len()])
        }
        None => now.reason,
    };
}

/// The refused logins under a client id that may have been meant for the request's tenant. A login that fails names none.
async fn refused_logins(sources: &Arc<Sources>, id: &str) -> Vec<Disconnect> {
    let Some(admin) = &sources.auth_admin else {
        return Vec::new();
    };
    let unscoped = sources.with_scope(Scope::default());
    let mut outside = EVIDENCE.gather(&unscoped, &id.to_owned()).await;
    let all = outside.values().flat_map(|part| part.disconnects);
    let (mut is_meant, mut found) = (BTreeMap::new(), Vec::new());
    for refusal in all.filter(Disconnect::is_denial).take(DISCONNECTS_MAX) {
        if !is_meant.contains_key(&refusal.username) {
            let accounts = admin.tenants_of(&refusal.username).await;
            let accounts = accounts.unwrap_or_default();
            let own = sources.scope.tenant().map(str::to_owned);
            let is_own = accounts.is_empty() || accounts.contains(&own);
            is_meant.insert(refusal.username.clone(), is_own);
        }
        if is_meant[&refusal.username] {
            found.push(refusal);
        }
    }
    found
}

fn holder(sources: &Sources, id: &str) -> Option<String> {
    let cluster = sources.cluster.as_ref()?;
    let row = cluster.client(&sources.scope.id(id)).0?;
    let node = row.holder().or_else(|| Some(row.connected?.0))?;
    members(cluster)
        .into_iter()
        .find(|member| member.node == node)
        .map(|member| member.name.into())
}

pub(super) async fn near_misses(
    sources: &Arc<Sources>,
    filters: Vec<String>,
) -> Vec<(String, String)> {
    if filters.is_empty() {
        return Vec::new();
    }
    let nodes = FITS.gather(sources, &filters).await.answers;
    let best = |at| {
        nodes
            .iter()
            .filter_map(|(_, fits)| fits.get::<usize>(at))
            .max()
    };
    let near_miss = |(filter, at)| match best(at)? {
        Fit::NearMiss(topic) => Some((filter, topic.clone())),
        Fit::Unknown | Fit::Matches => None,
    };
    filters.into_iter().zip(0..).filter_map(near_miss).collect()
}

/// Disconnects a client with 0x98. Its session stays.
#[utoipa::path(post, path = "/api/v1/client/disconnect", tag = "clients", params(Scoped, Id), responses((status = OK, body = ClientId)))]
pub(super) async fn disconnect(
    Scoped(sources): Scoped,
    Params(Id { id }): Params<Id>,
) -> Answer<ClientId> {
    at_owner(&sources, &id, &DISCONNECT, &id).await
}

/// Ends a session with its subscriptions and queue. A connected client gets 0x98.
#[utoipa::path(delete, path = "/api/v1/client/session", tag = "clients", params(Scoped, Id), responses((status = OK, body = ClientId)))]
pub(super) async fn end_session(
    Scoped(sources): Scoped,
    Params(Id { id }): Params<Id>,
) -> Answer<ClientId> {
    at_owner(&sources, &id, &END_SESSION, &id).await
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct QueuePart {
    /// The `next` of the previous page.
    from: Option<u64>,
    /// 20 by default, 100 at most.
    page_size: Option<usize>,
    /// Only this message, with its whole payload.
    sequence: Option<u64>,
}

/// The messages that wait for a client, oldest first: those in flight, then the queue.
#[utoipa::path(get, path = "/api/v1/client/queue", tag = "clients", params(Scoped, Id, QueuePart), responses((status = OK, body = QueuePage)))]
pub(super) async fn queue(
    Scoped(sources): Scoped,
    Params(Id { id }): Params<Id>,
    Params(part): Params<QueuePart>,
) -> Answer<QueuePage> {
    let reading = Reading {
        id: id.clone(),
        from: part.sequence.or(part.from).unwrap_or(0),
        is_single: part.sequence.is_some(),
        limit: part.page_size.unwrap_or(20).clamp(1, 100),
    };
    at_owner(&sources, &id, &QUEUE, &reading).await
}

/// Drops a client's queued messages, also those of shared groups. Its subscriptions and its messages in flight stay.
#[utoipa::path(delete, path = "/api/v1/client/queue", tag = "clients", params(Scoped, Id), responses((status = OK, body = Purge)))]
pub(super) async fn purge(Scoped(sources): Scoped, Params(Id { id }): Params<Id>) -> Answer<Purge> {
    at_owner(&sources, &id, &PURGE, &id).await
}
