// SPDX-License-Identifier: Apache-2.0
//! Maintenance without leaving: a member sends its clients away, or takes some again.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::cluster::{conflict, no_member, place, proposer};
use super::{Failure, Sources};

/// Answered when that node refuses new clients; those that it has go over time.
pub(super) async fn drain(
    State(sources): State<Arc<Sources>>,
    Path(name): Path<String>,
) -> Result<Json<Value>, Failure> {
    order(&sources, &name, true).await
}

pub(super) async fn undrain(
    State(sources): State<Arc<Sources>>,
    Path(name): Path<String>,
) -> Result<Json<Value>, Failure> {
    order(&sources, &name, false).await
}

async fn order(sources: &Sources, name: &str, is_drained: bool) -> Result<Json<Value>, Failure> {
    let proposer = proposer(sources)?;
    let status = proposer.status();
    let found = status.members.iter().find(|member| member.row.name == name);
    let Some(member) = found else {
        // tables that are not current may lack it
        place(&status)?;
        return Err(no_member(&status, name));
    };
    match proposer.set_drained(member.row.node, is_drained).await {
        Ok(true) => Ok(Json(json!({"node": name, "drained": is_drained}))),
        Ok(false) => Err(conflict(format!(
            "{name} is shutting down; it takes clients after its next start"
        ))),
        Err(error) => Err(Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node does not answer",
            format!("{name}: {error}; try again, or ask that node itself"),
        )),
    }
}
