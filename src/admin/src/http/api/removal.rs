// SPDX-License-Identifier: Apache-2.0
//! Removes a node from the cluster. A removal that costs the majority or stored data has to be forced.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use corqtt_cluster::{
    Activity, CoreStatus, LostMajority, MemberStatus, NodeRow, Proposer, RecordError,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};

use super::local::membership::{LAST_MEMBER, LEAVE};
use super::nodes::{find_member, no_member};
use super::peers::held_by;
use crate::http::error::{Answer, Failure};
use crate::http::extract::{Params, PathParts};
use crate::http::health::cluster_readiness;
use crate::http::sources::{Shared, Sources};

/// What may be asked of a removal.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Removal {
    /// Accepts the losses that the preview lists.
    #[serde(default)]
    #[param(required = false)]
    force: bool,
    /// Makes a live node hand its sessions over, leave the cluster and stop.
    #[serde(default)]
    #[param(required = false)]
    leave: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct RemovalPreview {
    node: String,
    /// The node runs, so its removal needs `leave=true`. Otherwise it is dead.
    leaves: bool,
    /// A sentence for each thing that the removal would cost.
    losses: Vec<String>,
}

/// Says what the removal of a node would cost now.
#[utoipa::path(get, path = "/api/v1/node/{name}/removal", tag = "nodes", params(("name" = String, Path)), responses((status = OK, body = RemovalPreview)))]
pub(super) async fn preview(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<RemovalPreview> {
    let proposer = sources.proposer()?;
    let status = proposer.status();
    let live = live(&status, &name);
    let losses = match live {
        Some(row) => losses_of_live(proposer, row).await?,
        None => {
            let row = &dead(&status, &name)?.row;
            let mut losses = stranded_by_dead(proposer, row).await;
            losses.extend(own_loss(proposer, row).map(|(loss, _)| loss));
            losses
        }
    };
    Ok(Json(RemovalPreview {
        node: name,
        leaves: live.is_some(),
        losses,
    }))
}

/// Removes a node. The answer is the name of a live node, and `{removed, sessions_lost}` for a dead one.
#[utoipa::path(delete, path = "/api/v1/node/{name}", tag = "nodes", params(("name" = String, Path), Removal), responses((status = OK, body = Value)))]
pub(super) async fn remove(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    Params(removal): Params<Removal>,
) -> Answer<Value> {
    let may_leave = removal.leave || sources.api.is_comqtt;
    if may_leave && order_leave(&sources, &name, removal.force).await? {
        return Ok(Json(name.into()));
    }
    remove_dead(sources.proposer()?, &name, removal.force)
        .await
        .map(Json)
}

/// Takes a node out of Raft, which is to take it out of the cluster. A removal that loses something needs `force`.
#[utoipa::path(delete, path = "/api/v1/cluster/peers/{name}", tag = "nodes", params(("name" = String, Path), Removal), responses((status = OK, body = String, content_type = "application/json")))]
pub(super) async fn remove_peer(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    Params(removal): Params<Removal>,
) -> Answer<String> {
    if !order_leave(&sources, &name, removal.force).await? {
        let proposer = sources.proposer()?;
        let status = proposer.status();
        let row = &dead(&status, &name)?.row;
        let loses_nothing = proposer.sessions_held_by(row.node) == 0
            && !proposer.awaits_adoption(row.node)
            && stranded_by_dead(proposer, row).await.is_empty();
        remove_dead(proposer, &name, removal.force || loses_nothing).await?;
    }
    Ok(Json(name))
}

/// Tells a live member to leave. False: there is no live member of that name.
async fn order_leave(sources: &Arc<Sources>, name: &str, force: bool) -> Result<bool, Failure> {
    let proposer = sources.proposer()?;
    let status = proposer.status();
    let Some(row) = live(&status, name) else {
        return Ok(false);
    };
    let losses = losses_of_live(proposer, row).await?;
    if !losses.is_empty() {
        let losses = losses.join(", and ");
        if !force {
            return Err(Failure::conflict(format!(
                "{losses}; first start or remove the nodes that are down, or accept that with ?leave=true&force=true"
            )));
        }
        log::warn!(node = name, losses = losses.as_str(); "an operator forces a node to leave the cluster");
    }
    let left = LEAVE.ask(sources, row, &()).await;
    left.map_err(|missing| missing.failure(name))
}

async fn losses_of_live(proposer: &Proposer, row: &NodeRow) -> Result<Vec<String>, Failure> {
    let (status, name) = (proposer.status(), row.name.as_str());
    // without a majority the node would stop and stay a member
    cluster_readiness(&status)?;
    if status.members.len() < 2 {
        return Err(Failure::conflict(LAST_MEMBER));
    }
    let cost = proposer.removal_cost(row.node).await;
    match cost.activity {
        Activity::Running => {}
        // the order changes nothing for such a node, and its answer says whether it leaves
        Activity::Leaving | Activity::Stopping => return Ok(Vec::new()),
        // a paused node would find the order when it goes on
        Activity::Silent => {
            return Err(Failure::unavailable(
                "the node does not answer",
                format!(
                    "{name} does not answer, so nothing was changed; try again when it does, or when it is declared dead"
                ),
            ));
        }
    }
    let majority = cost.lost_majority.map(|lost| majority_loss(name, &lost));
    let stores = (cost.stranded_stores.iter()).map(|owner| copy_loss(name, owner));
    Ok(majority.into_iter().chain(stores).collect())
}

fn majority_loss(name: &str, lost: &LostMajority) -> String {
    if lost.voters == 0 {
        return format!("without {name}, no node would be left, since the others are leaving");
    }
    let until = match lost.down.is_empty() {
        true => format!("the link that {name} relays is repaired"),
        false => format!("{} is back", lost.down.join(" or ")),
    };
    format!(
        "without {name}, only {} of {} voters would be up, so the cluster would have no leader and would acknowledge no message until {until}",
        lost.voters_up, lost.voters
    )
}

fn copy_loss(name: &str, owner: &str) -> String {
    format!(
        "{name} has one of the last copies of the store of {owner}, which is down and not adopted"
    )
}

async fn stranded_by_dead(proposer: &Proposer, row: &NodeRow) -> Vec<String> {
    let owners = proposer.removal_cost(row.node).await.stranded_stores;
    Vec::from_iter(owners.iter().map(|owner| copy_loss(&row.name, owner)))
}

/// What goes with a dead node's own store, and the next step; `None` if the store is adopted.
fn own_loss(proposer: &Proposer, row: &NodeRow) -> Option<(String, String)> {
    let (name, (_, held)) = (&row.name, held_by(proposer, row));
    Some(if proposer.is_starting(row.node) {
        (
            format!("{name} is starting, and has {held}"),
            "wait for it, or stop it".to_owned(),
        )
    } else if proposer.last_copy(row.node).is_some() {
        (
            format!("one copy of the store of {name} is left, with {held}"),
            format!(
                "save them with POST /api/v1/node/{name}/adopt, or give them up with ?force=true"
            ),
        )
    } else if proposer.awaits_adoption(row.node) {
        (
            format!("the store of {name} is not adopted yet, and has {held} left"),
            "wait until /api/v1/cluster/stores shows it as adopted, or give it up with ?force=true"
                .to_owned(),
        )
    } else if proposer.is_adopted(row.node) {
        return None;
    } else {
        (
            format!(
                "with {name} go {held} that only its store has, what is queued for them, and what its outboxes \
                 still hold for other nodes"
            ),
            "start it again to keep them, or give them up with ?force=true".to_owned(),
        )
    })
}

/// The answer to the removal of a dead node without `force`.
async fn ask_for_force(proposer: &Proposer, row: &NodeRow) -> Failure {
    let stranded = stranded_by_dead(proposer, row).await;
    let (losses, step) = match own_loss(proposer, row) {
        Some((loss, step)) => ([vec![loss], stranded].concat(), step),
        None if stranded.is_empty() => (
            vec![format!(
                "with {} go 0 sessions: its store is adopted",
                row.name
            )],
            "confirm with ?force=true".to_owned(),
        ),
        None => (
            stranded,
            "start it again to keep that copy, or give it up with ?force=true".to_owned(),
        ),
    };
    Failure::conflict(format!("{}; {step}", losses.join(", and ")))
}

async fn remove_dead(proposer: &Proposer, name: &str, force: bool) -> Result<Value, Failure> {
    let status = proposer.status();
    let row = &dead(&status, name)?.row;
    if !force {
        return Err(ask_for_force(proposer, row).await);
    }
    let (sessions, _) = held_by(proposer, row);
    let removed = proposer.remove_node(row.node, row.boot).await;
    if !removed.map_err(not_agreed)? {
        return Err(Failure::conflict(format!(
            "{name} has come back meanwhile; stop it first, and wait until /cluster/ms says so"
        )));
    }
    log::warn!(node = name, sessions = sessions; "a dead node was removed from the cluster");
    Ok(json!({"removed": name, "sessions_lost": sessions}))
}

/// The failure of an order that is one entry of the cluster's log.
pub(super) fn not_agreed(error: RecordError) -> Failure {
    let detail = match error {
        RecordError::NoMajority => format!("nothing was changed, because {error}"),
        RecordError::Undecided => error.to_string(),
    };
    Failure::unavailable("the cluster did not agree", detail)
}

/// The member of this name, if it has begun an incarnation that is not declared dead.
fn live<'a>(status: &'a CoreStatus, name: &str) -> Option<&'a NodeRow> {
    let row = &find_member(status, name)?.row;
    (!row.is_dead && row.boot.is_some()).then_some(row)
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

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use corqtt_metrics::doubles::status_of;

    use super::*;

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
}
