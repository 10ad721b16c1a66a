// SPDX-License-Identifier: Apache-2.0
//! The roles that the nodes' users files define. The nodes share their users, but each file has its own block `roles`.

use std::sync::Arc;

use corqtt_auth::NodeRoles;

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

/// The roles of each node that answers. A single broker needs no such check, and has none.
pub(crate) async fn of_nodes(sources: &Arc<Sources>) -> NodeRoles {
    match sources.cluster {
        Some(_) => NodeRoles::new(ROLES.gather(sources, &()).await.answers),
        None => NodeRoles::default(),
    }
}
