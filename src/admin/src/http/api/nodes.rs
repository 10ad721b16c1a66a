// SPDX-License-Identifier: Apache-2.0
//! The cluster as this node sees it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use corqtt_cluster::{CoreStatus, MemberStatus, Proposer};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;
use utoipa::{IntoParams, ToSchema};

use super::backlogs;
use super::local::membership::{DRAINING, LEAVE, LINKS, Link};
use super::peers::{NodeAnswer, held_by};
use super::statistics::{ONLINE, OVERALL};
use crate::http::error::{Answer, Failure};
use crate::http::extract::{Params, PathParts};
use crate::http::health::cluster_readiness;
use crate::http::sources::{Shared, Sources};
use crate::shard_queries::ANSWER_MAX;

/// How long another node may take to send its statistics. It includes the time that its shards may take.
const NODE_ANSWER_MAX: Duration = ANSWER_MAX.saturating_mul(2);

/// The members of the cluster, dead ones too.
#[utoipa::path(get, path = "/api/v1/cluster/nodes", tag = "nodes", responses((status = OK, body = Vec<Member>)))]
pub(super) async fn nodes(State(sources): Shared) -> Answer<Vec<Member>> {
    let proposer = sources.proposer()?;
    let draining = DRAINING.gather(&sources, &()).await.answers;
    let status = proposer.status();
    let members = status.members.iter().map(|member| {
        let is_draining = draining.contains(&(member.row.name.to_string(), true));
        let is_starting = !member.is_linked && proposer.is_starting(member.row.node);
        Member::new(&status, member, is_draining, is_starting)
    });
    Ok(Json(members.collect()))
}

/// The links of one node.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeLinks {
    node: String,
    links: Vec<Link>,
    /// Why `links` is empty; empty otherwise.
    err: String,
}

/// The links and outboxes of each node.
#[utoipa::path(get, path = "/api/v1/cluster/links", tag = "nodes", responses((status = OK, body = Vec<NodeLinks>)))]
pub(super) async fn links(State(sources): Shared) -> Answer<Vec<NodeLinks>> {
    sources.proposer()?;
    let answers = join_all(LINKS.ask_each(&sources, &())).await.into_iter();
    let all = answers.map(NodeAnswer::into_list);
    let all = all.map(|(node, links, err)| NodeLinks { node, links, err });
    Ok(Json(all.collect()))
}

/// What this node stores for peers that are down or stall.
#[utoipa::path(get, path = "/api/v1/cluster/held", tag = "nodes", responses((status = OK, body = Vec<Object>)))]
pub(super) async fn held(State(sources): Shared) -> Answer<Value> {
    let peers = sources.proposer()?.metrics().peers.into_iter();
    let held = peers
        .filter(|peer| peer.streams.outbox.messages > 0)
        .map(|peer| {
            let outbox = peer.streams.outbox;
            json!({
                "node": peer.name.as_str(),
                "messages": outbox.messages,
                "bytes": outbox.bytes,
                "age_seconds": outbox.age_secs,
            })
        });
    Ok(Json(held.collect()))
}

/// The number of clients that are connected to all nodes. With `comqtt-api`, an envelope with each node's number.
#[utoipa::path(get, path = "/api/v1/cluster/stat/online", tag = "statistics", responses((status = OK, body = Value)))]
pub(super) async fn online(State(sources): Shared) -> Answer<Value> {
    if sources.api.is_comqtt {
        let Json(all) = ONLINE.envelopes(&sources, &(), "/stat/online").await?;
        return Ok(Json(json!(all)));
    }
    Ok(Json(sources.proposer()?.clients_connected().into()))
}

/// The statistics of each node. With `comqtt-api`, an envelope.
#[utoipa::path(get, path = "/api/v1/cluster/stat/overall", tag = "statistics", responses((status = OK, body = Vec<Object>)))]
pub(super) async fn overall(State(sources): Shared) -> Answer<Value> {
    if sources.api.is_comqtt {
        let Json(all) = OVERALL.envelopes(&sources, &(), "/stat/overall").await?;
        return Ok(Json(json!(all)));
    }
    let proposer = sources.proposer()?;
    let mut asking = JoinSet::new();
    for MemberStatus { row, .. } in proposer.status().members {
        let (proposer, queries) = (proposer.clone(), sources.queries.clone());
        asking.spawn(async move {
            let statistics = if row.node == proposer.me() {
                Ok(queries.statistics().await)
            } else {
                let statistics = proposer.statistics_of(row.node, NODE_ANSWER_MAX).await;
                let statistics = statistics.map_err(|error| error.to_string());
                statistics.and_then(|statistics| read(&statistics))
            };
            (row.name.clone(), of_node(&row.name, statistics))
        });
    }
    let statistics = BTreeMap::from_iter(asking.join_all().await);
    Ok(Json(statistics.into_values().collect()))
}

fn read(statistics: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(statistics)
        .map_err(|error| format!("its answer cannot be read: {error}"))
}

/// One node's entry in the statistics of all members.
fn of_node(name: &str, statistics: Result<Value, String>) -> Value {
    let mut item = match statistics {
        Ok(Value::Object(statistics)) => statistics,
        Ok(_) => Map::from_iter([("missing".to_owned(), "its answer has no fields".into())]),
        Err(why) => Map::from_iter([("missing".to_owned(), why.into())]),
    };
    item.insert("node".to_owned(), name.into());
    item.into()
}

/// What may be asked of a removal.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Removal {
    /// Gives up what only a dead node's store has.
    #[serde(default)]
    #[param(required = false)]
    force: bool,
    /// Makes a live node hand its sessions over, leave the cluster and stop.
    #[serde(default)]
    #[param(required = false)]
    leave: bool,
}

/// Removes a node. The answer is the name of a live node, and `{removed, sessions_lost}` for a dead one.
#[utoipa::path(delete, path = "/api/v1/node/{name}", tag = "nodes", params(("name" = String, Path), Removal), responses((status = OK, body = Value)))]
pub(super) async fn remove(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    Params(removal): Params<Removal>,
) -> Answer<Value> {
    if (removal.leave || sources.api.is_comqtt) && order_leave(&sources, &name).await? {
        return Ok(Json(name.into()));
    }
    remove_dead(sources.proposer()?, &name, removal.force)
        .await
        .map(Json)
}

/// Takes a node out of Raft, which is to take it out of the cluster. A dead node that has sessions needs `force`.
#[utoipa::path(delete, path = "/api/v1/cluster/peers/{name}", tag = "nodes", params(("name" = String, Path), Removal), responses((status = OK, body = String, content_type = "application/json")))]
pub(super) async fn remove_peer(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    Params(removal): Params<Removal>,
) -> Answer<String> {
    if !order_leave(&sources, &name).await? {
        let proposer = sources.proposer()?;
        let node = dead(&proposer.status(), &name)?.row.node;
        let is_empty = proposer.sessions_held_by(node) == 0 && !proposer.awaits_adoption(node);
        remove_dead(proposer, &name, removal.force || is_empty).await?;
    }
    Ok(Json(name))
}

/// Tells a live member to leave. False: there is no live member of that name.
async fn order_leave(sources: &Arc<Sources>, name: &str) -> Result<bool, Failure> {
    let status = sources.proposer()?.status();
    let found = find_member(&status, name);
    let Some(member) = found.filter(|member| !member.row.is_dead && member.row.boot.is_some())
    else {
        return Ok(false);
    };
    // Without a majority the node would stop and stay a member.
    cluster_readiness(&status)?;
    let left = LEAVE.ask(sources, &member.row, &()).await;
    left.map_err(|missing| missing.failure(name))
}

async fn remove_dead(proposer: &Proposer, name: &str, force: bool) -> Result<Value, Failure> {
    let status = proposer.status();
    let row = &dead(&status, name)?.row;
    let (sessions, held) = held_by(proposer, row);
    let backlog = backlogs::of_member(proposer, name);
    if !force {
        let mut loss = if proposer.is_starting(row.node) {
            format!("{name} is starting, and has {held}; wait for it, or stop it")
        } else if proposer.last_copy(row.node).is_some() {
            format!(
                "one copy of the store of {name} is left, with {held}; save them with POST /api/v1/node/{name}/adopt, \
             or give them up with ?force=true"
            )
        } else if proposer.awaits_adoption(row.node) {
            format!(
                "the store of {name} is not adopted yet, and has {held} left; wait until /api/v1/cluster/stores shows \
             it as adopted, or give it up with ?force=true"
            )
        } else if proposer.is_adopted(row.node) {
            format!("with {name} go 0 sessions: its store is adopted; confirm with ?force=true")
        } else {
            format!(
                "with {name} go {held} that only its store has, what is queued for them, and what its outboxes \
             still hold for other nodes; \
             start it again to keep them, or give them up with ?force=true"
            )
        };
        if let Some(backlog) = backlog {
            // `corqtt ctl` cuts the text at its last semicolon
            let backlog = backlog.replace(';', ",");
            loss += &format!(". These are on {name} alone, and are lost with it: {backlog}");
        }
        return Err(Failure::conflict(loss));
    }
    let removed = proposer.remove_node(row.node, row.boot).await;
    let is_removed = removed.map_err(|error| {
        Failure::unavailable(
            "the cluster did not agree",
            format!("{error}; look at /cluster/ms whether {name} is still there, and try again"),
        )
    })?;
    if !is_removed {
        return Err(Failure::conflict(format!(
            "{name} has come back meanwhile; stop it first, and wait until /cluster/ms says so"
        )));
    }
    log::warn!(node = name, sessions = sessions, backlog = backlog.as_deref().unwrap_or("none"); "a dead node was removed from the cluster");
    Ok(json!({"removed": name, "sessions_lost": sessions}))
}

/// The member of this name, if it can be removed.
fn dead<'a>(status: &'a CoreStatus, name: &str) -> Result<&'a MemberStatus, Failure> {
    // only a node with a lease knows for certain who is a member and who is dead
    let agreed = || {
        cluster_readiness(status).map_err(|failure| Failure {
            detail: format!("{name} cannot be removed now: {}", failure.detail),
            ..failure
        })
    };
    let Some(member) = find_member(status, name) else {
        agreed()?;
        return Err(no_member(status, name));
    };
    let row = &member.row;
    // a node that vanished before it announced an incarnation is never declared dead
    let never_began = row.boot.is_none() && member.gossip.is_none() && !member.is_linked;
    if !row.is_dead && !never_began {
        agreed()?;
        return Err(Failure::conflict(format!(
            "{name} is not dead; stop it first, and wait until /cluster/ms says so, or let it leave with ?leave=true"
        )));
    }
    Ok(member)
}

pub(super) fn find_member<'a>(status: &'a CoreStatus, name: &str) -> Option<&'a MemberStatus> {
    status.members.iter().find(|member| member.row.name == name)
}

pub(super) fn no_member(status: &CoreStatus, name: &str) -> Failure {
    let names = status.members.iter().map(|member| &*member.row.name);
    let mut members: Vec<_> = names.collect();
    members.sort_unstable();
    let members = members.join(", ");
    Failure::not_found(format!("no member is named {name}; there are {members}"))
}

/// A member of the cluster, as this node sees it.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Member {
    name: String,
    /// Its gossip address, while gossip sees it.
    addr: Option<String>,
    port: Option<u16>,
    /// `joining`, `alive`, `suspect` (gossip does not see it) or `dead`.
    state: &'static str,
    /// `leader`, `follower` or `learner`.
    raft: &'static str,
    id: String,
    /// The address of its links.
    links: Option<String>,
    /// This node has a link to it.
    linked: bool,
    #[serde(rename = "self")]
    is_self: bool,
    #[schema(value_type = Object)]
    tags: Value,
    /// It sends its clients to other nodes.
    draining: bool,
    /// It has no links yet, but says that its start makes progress. Its sessions wait for it.
    starting: bool,
}

impl Member {
    fn new(status: &CoreStatus, member: &MemberStatus, draining: bool, starting: bool) -> Self {
        let row = &member.row;
        Self {
            name: row.name.to_string(),
            addr: member.gossip.map(|address| address.ip().to_string()),
            port: member.gossip.map(|address| address.port()),
            state: match member.state() {
                // The cluster declares a node dead only after `dead-node-timeout`.
                "alive" if member.gossip.is_none() => "suspect",
                state => state,
            },
            raft: status.role_of(member),
            id: format!("{:016x}", row.node.0),
            links: member.links.map(|address| address.to_string()),
            linked: member.is_linked,
            is_self: row.node == status.node,
            tags: json!(member.tags),
            draining,
            starting,
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::tests::status_of;

    #[test]
    fn without_a_majority_nobody_is_told_to_stop_a_node_that_is_gone() {
        let mut status = status_of(&["own", "gone"]);
        // after a restart the tables are empty
        for name in ["gone", "unknown"] {
            let failure = dead(&status, name).expect_err("nobody can agree");
            assert_eq!(failure.status, StatusCode::SERVICE_UNAVAILABLE);
            let wanted = "most of the cluster's voters have to be up";
            assert!(failure.detail.contains(wanted), "{}", failure.detail);
        }
        status.lease_until_ns = Some(u64::MAX);
        for (name, wanted) in [("gone", 409), ("unknown", 404)] {
            let failure = dead(&status, name).expect_err("it is alive, or not there");
            assert_eq!(failure.status, wanted);
        }
        status.members[1].row.is_dead = true;
        assert!(dead(&status, "gone").is_ok());
    }

    #[test]
    fn who_does_not_tell_its_statistics_is_an_item_that_says_why() {
        let statistics = read(br#"{"uptime": 7}"#);
        assert_eq!(of_node("a", statistics), json!({"node": "a", "uptime": 7}));
        let silent = Err("no answer within 2000 ms".to_owned());
        let missing = json!({"node": "a", "missing": "no answer within 2000 ms"});
        assert_eq!(of_node("a", silent), missing);
        for malformed in [&b"7"[..], b"{", b""] {
            let item = of_node("a", read(malformed));
            assert_eq!(item["node"], "a");
            let why = item["missing"].as_str().expect("a text");
            assert!(why.starts_with("its answer "), "{why}");
        }
    }
}
