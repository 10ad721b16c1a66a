// SPDX-License-Identifier: Apache-2.0
//! The JSON routes for the broker and its cluster, one module for each resource.
//!
//! A route asks this node through [`local`], or all nodes through [`peers`].
#![allow(
    unused_qualifications,
    reason = "utoipa's `params` expands to qualified paths"
)]

mod adoption;
mod backup;
mod bans;
mod blacklist;
mod bridges;
mod client;
mod clients;
pub(crate) mod comparison;
mod dead_letters;
mod diagnosis;
mod drain;
mod history;
mod joining;
mod live;
pub(crate) mod local;
mod nodes;
mod paging;
pub(crate) mod peers;
mod publish;
mod publishers;
pub(crate) mod quota_rounds;
mod rebalance;
mod reload;
mod resend;
mod retained;
mod scrub;
mod statistics;
mod stores;
mod stream;
mod subscriptions;
mod system;
mod tenant_logins;
mod tenants;
mod topics;
pub(crate) mod traces;
mod values;
mod webhooks;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;

use super::sources::Sources;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .merge(statistics::routes())
        .merge(history::routes())
        .merge(clients::routes())
        .merge(bans::routes())
        .merge(bridges::routes())
        .merge(blacklist::routes())
        .merge(client::routes())
        .merge(tenants::routes())
        .merge(tenant_logins::routes())
        .merge(topics::routes())
        .merge(traces::routes())
        .merge(system::routes())
        .merge(reload::routes())
        .merge(subscriptions::routes())
        .merge(retained::routes())
        .merge(publish::routes())
        .merge(live::routes())
        .merge(nodes::routes())
        .merge(stores::routes())
        .merge(scrub::routes())
        .merge(backup::routes())
        .merge(joining::routes())
        .merge(drain::routes())
        .merge(rebalance::routes())
        .merge(adoption::routes())
        .merge(webhooks::routes())
        .merge(dead_letters::routes())
}
