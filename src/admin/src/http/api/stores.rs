// SPDX-License-Identifier: Apache-2.0
//! The copies of the nodes' stores.

use axum::Json;
use axum::extract::State;
use corqtt_cluster::StoreStatus;
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::error::Answer;
use crate::http::sources::Shared;

/// The store of one node.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Store {
    node: String,
    /// The node that writes to the store: its own, or its adopter.
    leader: String,
    /// Empty if the store is not replicated.
    copies: Vec<StoreCopy>,
    /// The node is dead, and can be removed without a loss.
    adopted: bool,
    /// The sessions of a dead node that no other has yet, with the parts of shared groups' backlogs. Null unless the node is dead.
    sessions_left: Option<u64>,
    /// The store has as many current copies as `cluster.replicas` and the number of nodes allow.
    complete: bool,
    /// The store would survive the loss of any one more node.
    survives_loss: bool,
}

#[derive(Debug, Serialize, ToSchema)]
struct StoreCopy {
    node: String,
    voter: bool,
    /// `current`, `behind`, `filling`, `full`, `unreachable`, or `unknown` if the store's leader does not answer.
    state: &'static str,
    /// The bytes of the store's log that the copy lacks.
    lag_bytes: Option<u64>,
}

impl From<StoreStatus> for Store {
    fn from(store: StoreStatus) -> Self {
        let copies = store.replicas.into_iter().map(|copy| StoreCopy {
            node: copy.node,
            voter: copy.votes,
            state: copy.state,
            lag_bytes: copy.lag_bytes,
        });
        Self {
            node: store.node,
            leader: store.leader,
            copies: copies.collect(),
            adopted: store.is_adopted,
            sessions_left: None,
            complete: store.is_complete,
            survives_loss: store.survives_loss,
        }
    }
}

/// Each node's store and its copies. Empty with Redis or the memory store.
#[utoipa::path(get, path = "/api/v1/cluster/stores", tag = "nodes", responses((status = OK, body = Vec<Store>)))]
pub(super) async fn stores(State(sources): Shared) -> Answer<Vec<Store>> {
    let proposer = sources.proposer()?;
    let Some(replication) = proposer.replication() else {
        return Ok(Json(Vec::new()));
    };
    let stores = replication.status().await.into_iter();
    let mut stores: Vec<Store> = stores.map(Into::into).collect();
    for dead in proposer
        .status()
        .members
        .iter()
        .filter(|member| member.row.is_dead)
    {
        if let Some(store) = stores.iter_mut().find(|store| store.node == dead.row.name) {
            store.sessions_left = Some(proposer.sessions_held_by(dead.row.node) as u64);
        }
    }
    Ok(Json(stores))
}
