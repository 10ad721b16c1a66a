// SPDX-License-Identifier: Apache-2.0
//! The roles that the nodes' users files define, until the cluster shares them.

use std::sync::Arc;

use corqtt_auth::{Admin, NodeRoles};

use super::request::NodeRequest;
use crate::http::sources::Sources;

pub(crate) const ROLES: NodeRequest<(), Vec<String>> =
    NodeRequest::quick("Roles", |sources, ()| {
        Box::pin(async move {
            let roles = match &sources.auth_admin {
                Some(admin) => admin.roles().await?,
                None => Vec::new(),
            };
            Ok(roles.into_iter().map(|(name, ..)| name).collect())
        })
    });

/// The roles of each node that answers, while the nodes of a cluster use their own.
pub(crate) async fn of_nodes(sources: &Arc<Sources>) -> NodeRoles {
    match &sources.cluster {
        Some(cluster) if !Admin::shares_definitions(cluster) => {
            NodeRoles::new(ROLES.gather(sources, &()).await.answers)
        }
        _ => NodeRoles::default(),
    }
}
