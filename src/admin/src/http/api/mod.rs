// SPDX-License-Identifier: Apache-2.0
//! The JSON routes for the broker and its cluster, one module for each resource.
//!
//! A route sends a [`request::NodeRequest`] to this node, or through [`peers`] to others. A node asks its shards with probes.
#![allow(
    unused_qualifications,
    reason = "utoipa's `params` expands to qualified paths"
)]

mod adoption;
mod backlog_message;
mod backlogs;
mod backup;
mod bans;
mod blacklist;
mod bridges;
mod causes;
mod client;
mod clients;
pub(crate) mod comparison;
mod dead_letters;
mod delayed;
mod diagnosis;
mod drain;
mod groups;
mod history;
mod joining;
mod leader;
mod live;
pub(crate) mod local;
mod nodes;
mod offline_sessions;
mod outputs;
mod paging;
pub(crate) mod peers;
mod pruning;
mod publish;
mod publishers;
mod rebalance;
mod reload;
mod removal;
mod request;
mod resend;
mod retained;
mod retained_pruning;
pub(crate) mod retries;
pub(crate) mod roles;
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
pub(crate) mod withdrawals;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::openapi::alias;
use super::permissions::Kind::{Account, Api, Released};
use super::permissions::Need::{Admin, Read, Statistics};
use super::permissions::Permissions;
use super::sources::Sources;

/// The routes, and who may call them.
pub(super) fn routes() -> (OpenApiRouter<Arc<Sources>>, Permissions) {
    #[rustfmt::skip]
    let table = vec![
        (routes!(statistics::overall),                           Statistics, Released),
        (alias("/mqtt/stats", routes!(statistics::overall)),     Statistics, Released),
        (routes!(statistics::online),                            Statistics, Released),
        (routes!(statistics::settings),                          Read,       Released),
        (alias("/cluster/conf", routes!(statistics::settings)),  Read,       Released),
        (routes!(statistics::node_settings),                     Read,       Released),
        (routes!(statistics::prometheus),                        Statistics, Released),
        (routes!(history::of_node),                              Statistics, Api),
        (routes!(history::of_cluster),                           Statistics, Api),
        (routes!(clients::list),                                 Read,       Api),
        (routes!(clients::one),                                  Read,       Api),
        (routes!(clients::disconnect),                           Admin,      Api),
        (routes!(clients::disconnects),                          Read,       Api),
        (routes!(clients::cluster_list),                         Read,       Api),
        (routes!(clients::cluster_one),                          Read,       Api),
        (routes!(clients::cluster_disconnects),                  Read,       Api),
        (routes!(clients::end_session),                          Admin,      Api),
        (routes!(offline_sessions::preview),                     Read,       Api),
        (routes!(offline_sessions::prune),                       Admin,      Api),
        (routes!(bans::list),                                    Read,       Api),
        (routes!(bans::add),                                     Admin,      Api),
        (routes!(bans::lift),                                    Admin,      Api),
        (routes!(bridges::bridges),                              Read,       Api),
        (routes!(bridges::try_sink),                             Admin,      Api),
        (routes!(blacklist::list),                               Read,       Api),
        (routes!(blacklist::ban),                                Admin,      Api),
        (routes!(blacklist::unban),                              Admin,      Api),
        (routes!(blacklist::cluster_ban),                        Admin,      Api),
        (routes!(blacklist::cluster_unban),                      Admin,      Api),
        (routes!(causes::list),                                  Read,       Api),
        (routes!(client::diagnose),                              Read,       Api),
        (routes!(client::disconnect),                            Admin,      Api),
        (routes!(client::end_session),                           Admin,      Api),
        (routes!(client::queue),                                 Admin,      Account),
        (routes!(client::purge),                                 Admin,      Account),
        (routes!(groups::list),                                  Read,       Api),
        (routes!(groups::one),                                   Read,       Api),
        (routes!(groups::backlog),                               Admin,      Account),
        (routes!(groups::purge),                                 Admin,      Account),
        (routes!(backlog_message::read),                         Admin,      Account),
        (routes!(tenants::list),                                 Read,       Api),
        (routes!(tenants::one),                                  Read,       Api),
        (routes!(tenants::put),                                  Admin,      Api),
        (routes!(tenants::delete),                               Admin,      Api),
        (routes!(tenant_logins::logins),                         Read,       Api),
        (routes!(topics::busiest),                               Read,       Api),
        (routes!(topics::subscribers),                           Read,       Api),
        (routes!(traces::list),                                  Admin,      Account),
        (routes!(traces::start),                                 Admin,      Account),
        (routes!(traces::delete),                                Admin,      Account),
        (routes!(traces::stop),                                  Admin,      Account),
        (routes!(traces::events),                                Admin,      Account),
        (routes!(traces::download),                              Admin,      Account),
        (routes!(system::system),                                Read,       Api),
        (routes!(reload::reload),                                Admin,      Api),
        (routes!(subscriptions::list),                           Read,       Api),
        (routes!(subscriptions::page),                           Read,       Api),
        (routes!(subscriptions::topics),                         Read,       Api),
        (routes!(subscriptions::cluster_list),                   Read,       Api),
        (routes!(subscriptions::cluster_page),                   Read,       Api),
        (routes!(subscriptions::cluster_topics),                 Read,       Api),
        (routes!(retained::list),                                Read,       Api),
        (routes!(retained::remove),                              Admin,      Api),
        (routes!(retained::cluster_list),                        Read,       Api),
        (routes!(retained_pruning::preview),                     Read,       Api),
        (routes!(retained_pruning::prune),                       Admin,      Api),
        (routes!(publish::publish),                              Admin,      Api),
        (routes!(delayed::list),                                 Admin,      Account),
        (routes!(delayed::cancel),                               Admin,      Account),
        (routes!(live::subscribe),                               Read,       Api),
        (routes!(nodes::nodes),                                  Read,       Released),
        (alias("/cluster/ms", routes!(nodes::nodes)),            Read,       Released),
        (routes!(nodes::held),                                   Read,       Released),
        (routes!(nodes::online),                                 Statistics, Released),
        (routes!(nodes::overall),                                Statistics, Released),
        (routes!(nodes::links),                                  Read,       Api),
        (routes!(removal::preview),                              Read,       Api),
        (routes!(removal::remove),                               Admin,      Api),
        (routes!(removal::remove_peer),                          Admin,      Api),
        (routes!(backlogs::list),                                Read,       Api),
        (routes!(backlogs::dismiss),                             Admin,      Api),
        (routes!(stores::stores),                                Read,       Api),
        (routes!(scrub::scrubs),                                 Read,       Api),
        (routes!(scrub::scrub),                                  Admin,      Api),
        (routes!(backup::download),                              Admin,      Account),
        (routes!(joining::join),                                 Admin,      Api),
        (routes!(joining::add_peer),                             Admin,      Api),
        (routes!(drain::drain),                                  Admin,      Api),
        (routes!(drain::undrain),                                Admin,      Api),
        (routes!(rebalance::status),                             Read,       Api),
        (routes!(rebalance::start),                              Admin,      Api),
        (routes!(rebalance::stop),                               Admin,      Api),
        (routes!(adoption::adopt),                               Admin,      Api),
        (routes!(outputs::list),                                 Read,       Api),
        (routes!(outputs::purge),                                Admin,      Account),
        (routes!(webhooks::list),                                Read,       Api),
        (routes!(webhooks::test),                                Admin,      Api),
        (routes!(dead_letters::list),                            Admin,      Account),
        (routes!(dead_letters::read),                            Admin,      Account),
        (routes!(dead_letters::delete),                          Admin,      Account),
        (routes!(dead_letters::resend),                          Admin,      Account),
    ];
    let (mut router, mut permissions) = (OpenApiRouter::new(), Permissions::default());
    for (route, need, kind) in table {
        permissions.add(&route.1, need, kind);
        router = router.routes(route);
    }
    (router, permissions)
}

/// What peers may ask this node.
pub(crate) const REQUESTS: &[&dyn peers::Served] = &[
    &adoption::COPY_AGE,
    &bridges::BRIDGES,
    &comparison::CLOCK,
    &comparison::PROFILE,
    &history::HISTORY,
    &local::backup::BACKUP,
    &local::bans::CONFIRM_BAN,
    &local::bans::CONFIRM_BANS,
    &local::bans::SET_BAN_IF,
    &local::causes::CAUSES,
    &local::clients::CLIENT,
    &local::clients::CLIENTS,
    &local::clients::CLIENTS_FROM,
    &local::clients::CLIENTS_OF_USER,
    &local::clients::DISCONNECT,
    &local::clients::DISCONNECTS,
    &local::session_end::END_SESSION,
    &local::dead_letters::DEAD_LETTERS,
    &local::dead_letters::DELETE_LETTERS,
    &local::dead_letters::FETCH_LETTERS,
    &local::dead_letters::LAST_ACCEPTANCE,
    &local::dead_letters::READ_LETTERS,
    &local::dead_letters::RETRY_LETTER,
    &local::dead_letters::SEND_LETTER,
    &local::delayed::CANCEL_DELAYED,
    &local::delayed::LIST_DELAYED,
    &local::evidence::EVIDENCE,
    &local::filters::FILTERS,
    &local::filters::FILTERS_FROM,
    &local::group_backlog::BACKLOG_MESSAGE,
    &local::group_backlog::GROUP_BACKLOG,
    &local::group_backlog::PURGE_GROUP,
    &local::groups::GROUP_FIGURES,
    &local::groups::GROUP_MEMBERS,
    &local::groups::RANK_GROUPS,
    &local::membership::DRAINING,
    &local::membership::LEAVE,
    &local::membership::LINKS,
    &local::offline_sessions::END_OFFLINE,
    &local::offline_sessions::FIND_OFFLINE,
    &local::queue::PURGE,
    &local::queue::QUEUE,
    &local::ranking::DESCRIBE,
    &local::ranking::RANK,
    &local::rebalance::REBALANCE,
    &local::rebalance::SEND_AWAY,
    &local::retained::RETAINED,
    &local::tenants::CONFIRM_TENANT,
    &local::tenants::TENANTS_OF,
    &local::tenants::TENANTS_OF_USER,
    &local::tenants::USAGE,
    &local::topics::BUSIEST_TOPICS,
    &local::topics::FITS,
    &local::topics::PUBLISHERS,
    &local::topics::SUBSCRIBERS,
    &local::totals::TENANT_TOTALS,
    &local::traces::START_TRACE,
    &local::traces::STOP_TRACE,
    &local::traces::TRACES,
    &local::traces::TRACE_EVENTS,
    &local::tree::TOPICS,
    &local::webhooks::TEST_WEBHOOK,
    &local::webhooks::WEBHOOKS,
    &outputs::OUTPUTS,
    &outputs::PURGE_OUTPUT,
    &reload::RELOAD,
    &roles::ROLES,
    &scrub::SCRUB,
    &statistics::ONLINE,
    &statistics::OVERALL,
    &system::SYSTEM,
    &tenants::CHANGE_TENANT,
    &tenants::CHANGE_TENANT_IF,
    &withdrawals::STAMP_DELAYED,
];
