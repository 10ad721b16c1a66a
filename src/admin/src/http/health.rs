// SPDX-License-Identifier: Apache-2.0
//! The health checks for load balancers and orchestrators.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Json;
use axum::extract::{RawQuery, State};
use corqtt_cluster::{CoreStatus, Proposer, Redundancy};
use corqtt_metrics::shard_queries::Phase;
use serde_json::{Value, json};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::error::{Answer, Failure};
use super::sources::{Shared, Sources, own_name};

pub(super) const HEALTH: &str = "/healthz";
const SHUTTING_DOWN: &str = "the broker is shutting down; send new clients elsewhere";
const AWAITS_STORE: &str =
    "it waits for the copies of its store, which /api/v1/cluster/stores lists";
const AWAITS_USERS: &str = "this node has not got the cluster's users, roles and common rules yet; if that lasts, see its log";
const AWAITS_KEYS: &str = "this node has no keys to verify tokens with; corqtt ctl status says if its identity provider fails";

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .routes(routes!(health))
        .routes(routes!(ready))
}

/// Whether every shard answers.
#[utoipa::path(get, path = "/healthz", tag = "health", responses((status = OK, body = Object)))]
async fn health(State(sources): Shared) -> Answer<Value> {
    // do not check the shards in a drain, where they stop one by one
    if matches!(sources.queries.phase(), Phase::Joining | Phase::Serving) {
        sources.queries.snapshot().await?;
    }
    Ok(Json(json!({"status": "ok"})))
}

/// Whether this node accepts clients. With `copies=complete`, also whether the next node of its cluster may stop. With
/// `rollout`, also whether the cluster has recovered once since this node started.
#[utoipa::path(get, path = "/readyz", tag = "health", params(("copies" = Option<String>, Query), ("rollout" = Option<String>, Query)), responses((status = OK, body = Object)))]
async fn ready(State(sources): Shared, RawQuery(query): RawQuery) -> Answer<Value> {
    let why = match sources.queries.phase() {
        Phase::Draining | Phase::Over => Some(SHUTTING_DOWN.to_owned()),
        _ if sources.is_shutting_down() => Some(SHUTTING_DOWN.to_owned()),
        Phase::Serving if sources.cluster.as_ref().is_some_and(Proposer::is_drained) => {
            let name = own_name(&sources);
            Some(format!(
                "this node is drained; POST /api/v1/node/{name}/undrain ends that"
            ))
        }
        Phase::Serving if sources.auth.as_ref().is_some_and(|auth| auth.awaits_keys()) => {
            Some(AWAITS_KEYS.to_owned())
        }
        Phase::Serving => None,
        Phase::Joining => {
            let cluster = sources.cluster.as_ref();
            let store = cluster
                .filter(|node| node.awaits_store())
                .map(|_| AWAITS_STORE);
            Some(joining(
                cluster.and_then(Proposer::not_ready_reason).or(store),
            ))
        }
    };
    if let Some(why) = why {
        return Err(Failure::unavailable("not ready", why));
    }
    sources.queries.snapshot().await?;
    let status = sources.cluster.as_ref().map(Proposer::status);
    let readiness = status.as_ref().map(cluster_readiness).transpose()?;
    if (sources.auth_admin.as_ref()).is_some_and(|auth| auth.awaits_users()) {
        return Err(Failure::unavailable("not ready", AWAITS_USERS));
    }
    if sources.api.declared_groups().next().is_some() {
        sources.shards.await_declared().await?;
    }
    let mut body = readiness.unwrap_or_else(|| json!({"status": "ready"}));
    if let Some(store) = &sources.store {
        // the clients of a single broker have nowhere else to go
        if let Some(why) = store.failure().as_ref().filter(|_| status.is_some()) {
            let why = format!(
                "the disk of this node's store takes no write: {why}; send clients elsewhere"
            );
            return Err(Failure::unavailable("not ready", why));
        }
        body["store"] = store.state().into();
    }
    // nodes share their certificates' dates, so a 503 would take all of them from the clients that do not need this one
    if corqtt_tls::expiry::has_expired() {
        body["certificates"] = "expired".into();
    }
    // any value counts, so that a mistyped one does not skip a check
    let has = |name| {
        let mut pairs = query.iter().flat_map(|query| query.split('&'));
        pairs.any(|pair| pair.split('=').next() == Some(name))
    };
    if let Some(cluster) = &sources.cluster {
        let has_recovered = &sources.api.has_recovered;
        if has("copies") {
            check_redundancy(&cluster.redundancy().await)?;
            if cluster.replication().is_some() {
                body["copies"] = "complete".into();
            }
        } else if has("rollout") && !has_recovered.load(Ordering::Relaxed) {
            let redundancy = cluster.redundancy().await;
            if redundancy.is_recovering {
                check_redundancy(&redundancy)?;
            }
            has_recovered.store(true, Ordering::Relaxed);
        }
    }
    // clients are served while records wait for Kafka, so the node stays ready
    if let Some(bridge) = &sources.bridge {
        let is_up = bridge.health.is_up();
        body["bridge"] = if is_up { "ok" } else { "failing" }.into();
    }
    Ok(Json(body))
}

/// Fails unless the cluster can spare a node.
fn check_redundancy(redundancy: &Redundancy) -> Result<(), Failure> {
    let why = if !redundancy.lacking_copies.is_empty() {
        format!(
            "the stores of {} lack a current copy; wait before you stop a node, or see /api/v1/cluster/stores",
            redundancy.lacking_copies.join(", ")
        )
    } else if redundancy.lacks_voter {
        "the cluster cannot spare a voter; wait before you stop a node, or see /cluster/ms"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::unavailable("not ready", why))
}

/// The `/readyz` message for a node that has not joined its cluster yet.
pub(super) fn joining(reason: Option<&str>) -> String {
    let why = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    format!("this node has no place in its cluster yet{why}; send clients elsewhere")
}

/// The `/readyz` answer of a cluster node: its lease, the leader, and the voters it reaches. Fails without a lease.
pub(super) fn cluster_readiness(status: &CoreStatus) -> Result<Value, Failure> {
    let leader = status.leader_name();
    let (reached, voters) = status.voters_reached();
    if !status.is_current() {
        let detail = match leader {
            _ if status.has_hung_disk => "this node has no lease, and its disk hangs or is full, or a shard is stuck".to_owned(),
            Some(name) => format!(
                "this node's copy of the cluster's table is not current; {name} leads, as far as it knows"
            ),
            None => "this node knows of no leader; most of the cluster's voters have to be up and to reach each other".to_owned(),
        };
        let from_here = match voters {
            // the node does not know the membership yet
            0 => String::new(),
            _ => format!("; from here {reached} of {voters} voters are reached"),
        };
        return Err(Failure::unavailable(
            "not ready",
            format!("{detail}{from_here}"),
        ));
    }
    Ok(json!({
        "status": "ready",
        "lease": true,
        "leader": leader,
        "voters": voters,
        "voters_reached": reached,
    }))
}
