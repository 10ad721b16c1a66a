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
use utoipa_axum::routes;

use super::openapi::alias;
use super::sources::Sources;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .routes(routes!(statistics::overall))
        .routes(alias("/mqtt/stats", routes!(statistics::overall)))
        .routes(routes!(statistics::online))
        .routes(routes!(statistics::settings))
        .routes(alias("/cluster/conf", routes!(statistics::settings)))
        .routes(routes!(statistics::node_settings))
        .routes(routes!(statistics::prometheus))
        .routes(routes!(history::of_node))
        .routes(routes!(history::of_cluster))
        .routes(routes!(clients::list))
        .routes(routes!(clients::one))
        .routes(routes!(clients::disconnect))
        .routes(routes!(clients::disconnects))
        .routes(routes!(clients::cluster_list))
        .routes(routes!(clients::cluster_one))
        .routes(routes!(clients::cluster_disconnects))
        .routes(routes!(clients::end_session))
        .routes(routes!(bans::list, bans::add, bans::lift))
        .routes(routes!(bridges::bridges))
        .routes(routes!(bridges::try_sink))
        .routes(routes!(blacklist::list))
        .routes(routes!(blacklist::ban, blacklist::unban))
        .routes(routes!(blacklist::cluster_ban, blacklist::cluster_unban))
        .routes(routes!(client::diagnose))
        .routes(routes!(client::disconnect))
        .routes(routes!(client::end_session))
        .routes(routes!(client::queue, client::purge))
        .routes(routes!(tenants::list))
        .routes(routes!(tenants::one, tenants::put, tenants::delete))
        .routes(routes!(tenant_logins::logins))
        .routes(routes!(topics::busiest))
        .routes(routes!(topics::subscribers))
        .routes(routes!(traces::list, traces::start))
        .routes(routes!(traces::delete))
        .routes(routes!(traces::stop))
        .routes(routes!(traces::events))
        .routes(routes!(traces::download))
        .routes(routes!(system::system))
        .routes(routes!(reload::reload))
        .routes(routes!(subscriptions::list))
        .routes(routes!(subscriptions::page))
        .routes(routes!(subscriptions::topics))
        .routes(routes!(subscriptions::cluster_list))
        .routes(routes!(subscriptions::cluster_page))
        .routes(routes!(subscriptions::cluster_topics))
        .routes(routes!(retained::list))
        .routes(routes!(retained::remove))
        .routes(routes!(retained::cluster_list))
        .routes(routes!(publish::publish))
        .routes(routes!(live::subscribe))
        .routes(routes!(nodes::nodes))
        .routes(alias("/cluster/ms", routes!(nodes::nodes)))
        .routes(routes!(nodes::held))
        .routes(routes!(nodes::online))
        .routes(routes!(nodes::overall))
        .routes(routes!(nodes::links))
        .routes(routes!(nodes::remove))
        .routes(routes!(nodes::remove_peer))
        .routes(routes!(stores::stores))
        .routes(routes!(scrub::scrubs, scrub::scrub))
        .routes(routes!(backup::download))
        .routes(routes!(joining::join))
        .routes(routes!(joining::add_peer))
        .routes(routes!(drain::drain))
        .routes(routes!(drain::undrain))
        .routes(routes!(
            rebalance::status,
            rebalance::start,
            rebalance::stop
        ))
        .routes(routes!(adoption::adopt))
        .routes(routes!(webhooks::list))
        .routes(routes!(webhooks::test))
        .routes(routes!(dead_letters::list))
        .routes(routes!(dead_letters::read, dead_letters::delete))
        .routes(routes!(dead_letters::resend))
}
