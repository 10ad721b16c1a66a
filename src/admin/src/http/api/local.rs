// SPDX-License-Identifier: Apache-2.0
//! What a node answers about itself, to its own HTTP callers and to its peers alike.

pub(super) mod backup;
pub(super) mod bans;
pub(super) mod clients;
pub(super) mod dead_letters;
pub(super) mod evidence;
pub(super) mod filters;
pub(super) mod history;
pub(crate) mod membership;
pub(super) mod publish;
pub(super) mod queue;
pub(super) mod ranking;
pub(super) mod rebalance;
pub(super) mod retained;
pub(super) mod scrub;
pub(super) mod system;
pub(super) mod tenants;
pub(super) mod topics;
pub(crate) mod totals;
pub(super) mod traces;
pub(super) mod tree;
pub(super) mod webhooks;

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_cluster::NodeId;
use corqtt_shards::tenants::Wants;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::paging::Window;
use crate::http::backup_source::Step;
use crate::http::error::Failure;
use crate::http::scan_cache::LARGE_ROWS;
use crate::http::sources::Sources;
use crate::http::trace_table::TraceSpec;

/// A request to one node. The names of variants and fields are part of the protocol between nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    Overall,
    Online,
    Draining,
    Links,
    Bridges,
    Backup {
        id: u64,
        step: Step,
    },
    Leave,
    Clients(Window),
    /// The next clients of a whole list.
    ClientsFrom {
        search: String,
        cursor: (usize, u64),
    },
    Client(String),
    Disconnect(String),
    EndSession(String),
    Disconnects {
        search: String,
    },
    ConfirmBan {
        id: String,
        is_banned: bool,
    },
    Filters(Window),
    /// The next filters of a whole list.
    FiltersFrom(u64),
    Retained(Window),
    Topics(tree::Cut),
    History(history::HistoryQuery),
    Rank(ranking::Selection, Window),
    Describe(Vec<ranking::Rank>),
    Evidence(String),
    Queue {
        id: String,
        from: u64,
        limit: usize,
    },
    Purge(String),
    /// Unlike `ConfirmBan`, this is unknown to the releases that would store such entries without enforcing them.
    ConfirmBans {
        entries: Vec<Box<str>>,
        is_banned: bool,
    },
    Webhooks,
    TestWebhook(String),
    BusiestTopics,
    Fits(Vec<String>),
    Subscribers(String, Window),
    Publishers(String, Vec<u64>),
    Traces,
    StartTrace(TraceSpec),
    StopTrace {
        id: String,
        deletes: bool,
    },
    TraceEvents {
        id: String,
        after: BTreeMap<String, u64>,
    },
    System,
    /// The Raft id of a store's node.
    CopyAge(u64),
    Scrub {
        begins: bool,
    },
    DeadLetters,
    /// With the size of the page.
    ReadLetters(dead_letters::Selection, u64),
    DeleteLetters(dead_letters::Selection),
    /// The next letters, each with its id and in base64.
    FetchLetters(dead_letters::Selection),
    /// To the node that runs the letter's bridge, or else has the letter.
    SendLetter {
        source: String,
        letter: String,
    },
    /// The last rebalancing that the node has coordinated.
    Rebalance {
        stops: bool,
    },
    SendAway(rebalance::SendAway),
    /// What the node's clients use of one tenant's quotas, or of all.
    TenantUsage(Option<String>),
    /// Answers when the node has this tenant's record, or a later one.
    ConfirmTenant(String),
    /// A round of the node with this Raft id: what it wants, by namespace.
    Quotas(u64, Vec<(String, Wants)>),
    Reload,
    /// The node's settings for the comparison; null if they have this digest.
    Profile {
        unless: String,
    },
    /// The tenants in which a client id is known.
    TenantsOf(String),
    /// The tenants in which a user name has a session; null stands for the clients without one.
    TenantsOfUser(String),
    /// Queued bytes that a peer has freed, by namespace. It only saves a round, so a node need not understand it.
    Freed(Vec<(String, u64)>),
    /// The node's own totals of one tenant, or of all.
    TenantTotals(Option<String>),
}

impl NodeRequest {
    /// Whether the answer needs neither a scan nor a commit.
    pub(super) const fn is_quick(&self) -> bool {
        matches!(
            self,
            Self::Overall
                | Self::Online
                | Self::Draining
                | Self::Links
                | Self::Bridges
                | Self::History(_)
                | Self::Describe(_)
                | Self::Evidence(_)
                | Self::Webhooks
                | Self::BusiestTopics
                | Self::Fits(_)
                | Self::Publishers(..)
                | Self::Traces
                | Self::StartTrace(_)
                | Self::StopTrace { .. }
                | Self::TraceEvents { .. }
                | Self::System
                | Self::CopyAge(_)
                | Self::Scrub { .. }
                | Self::DeadLetters
                | Self::Rebalance { .. }
                | Self::Quotas(..)
                | Self::ConfirmTenant(_)
                | Self::Profile { .. }
                | Self::TenantsOf(_)
                | Self::Freed(_)
                | Self::TenantTotals(_)
        )
    }

    const fn is_scan(&self) -> bool {
        matches!(
            self,
            Self::Clients(_)
                | Self::Filters(_)
                | Self::Retained(_)
                | Self::Topics(_)
                | Self::Rank(..)
                | Self::Subscribers(..)
        )
    }
}

pub(super) async fn answer(
    sources: &Arc<Sources>,
    request: &NodeRequest,
) -> Result<Value, Failure> {
    // A shard that is too slow for the snapshot may still answer the scan, which waits longer.
    if request.is_scan()
        && let Ok(snapshot) = sources.queries.snapshot().await
    {
        let overall = &snapshot.overall;
        if overall.clients_total + overall.subscriptions + overall.retained >= LARGE_ROWS {
            let key = json!((request, sources.scope.namespace())).to_string();
            return sources
                .api
                .scans
                .share(key, compute(sources, request))
                .await;
        }
    }
    compute(sources, request).await
}

/// As [`answer`], in the type that the answer was made from.
pub(super) async fn answer_as<T: DeserializeOwned>(
    sources: &Arc<Sources>,
    request: &NodeRequest,
) -> Result<T, Failure> {
    let answer = answer(sources, request).await?;
    Ok(serde_json::from_value(answer).expect("each request has one type of answer"))
}

async fn compute(sources: &Arc<Sources>, request: &NodeRequest) -> Result<Value, Failure> {
    Ok(match request {
        NodeRequest::Overall => json!(sources.queries.snapshot().await?.overall),
        NodeRequest::Online => json!(sources.queries.snapshot().await?.overall.clients_connected),
        NodeRequest::Draining => json!(membership::is_draining(sources)),
        NodeRequest::Bridges => json!(sources.bridge_reports().await),
        NodeRequest::Links => json!(membership::links(sources)?),
        NodeRequest::Backup { id, step } => json!(backup::step(sources, *id, *step).await?),
        NodeRequest::CopyAge(node) => {
            let copies = sources.proposer()?.replication().zip(NodeId::new(*node));
            json!(copies.and_then(|(copies, node)| copies.copy_age(node)))
        }
        NodeRequest::Leave => json!(membership::leave(sources)?),
        NodeRequest::Clients(window) => json!(clients::find(sources, window.clone()).await?),
        NodeRequest::ClientsFrom { search, cursor } => {
            json!(clients::next(sources, search, *cursor).await?)
        }
        NodeRequest::Client(id) => json!(
            clients::one(sources, id)
                .await?
                .ok_or_else(|| clients::no_session(id))?
        ),
        NodeRequest::Disconnect(id) => json!(clients::disconnect(sources, id).await?),
        NodeRequest::EndSession(id) => json!(clients::end_session(sources, id).await?),
        NodeRequest::Disconnects { search } => json!(clients::disconnects(sources, search).await?),
        NodeRequest::ConfirmBan { id, is_banned } => {
            json!(bans::confirm(sources, id, *is_banned).await.map(|()| id)?)
        }
        NodeRequest::Filters(window) => json!(filters::find(sources, window.clone()).await?),
        NodeRequest::FiltersFrom(cursor) => json!(filters::next(sources, *cursor).await?),
        NodeRequest::Retained(window) => json!(retained::find(sources, window).await?),
        NodeRequest::History(query) => json!(history::report(sources, *query).await?),
        NodeRequest::Topics(cut) => tree::whole(sources, cut).await?,
        NodeRequest::Rank(selection, window) => {
            json!(ranking::rank(sources, selection, window).await?)
        }
        NodeRequest::Describe(ranks) => json!(ranking::describe(sources, ranks).await?),
        NodeRequest::Evidence(id) => json!(evidence::collect(sources, id).await?),
        NodeRequest::Queue { id, from, limit } => {
            json!(queue::read(sources, id, *from, *limit).await?)
        }
        NodeRequest::Purge(id) => json!(queue::purge(sources, id).await?),
        NodeRequest::ConfirmBans { entries, is_banned } => {
            for entry in entries {
                bans::confirm(sources, entry, *is_banned).await?;
            }
            Value::Null
        }
        NodeRequest::Webhooks => json!(webhooks::list(sources)),
        NodeRequest::TestWebhook(name) => json!(webhooks::test(sources, name).await),
        NodeRequest::BusiestTopics => json!(topics::busiest(sources).await?),
        NodeRequest::Fits(filters) => json!(topics::fits(sources, filters).await?),
        NodeRequest::Subscribers(topic, window) => {
            json!(topics::subscribers(sources, topic, window.clone()).await?)
        }
        NodeRequest::Publishers(filter, hashes) => {
            json!(topics::publishers(sources, filter, hashes).await?)
        }
        NodeRequest::Traces => json!(traces::list(sources)),
        NodeRequest::StartTrace(spec) => json!(traces::start(sources, spec, false).await?),
        NodeRequest::StopTrace { id, deletes } => json!(traces::stop(sources, id, *deletes)),
        NodeRequest::TraceEvents { id, after } => {
            let after_us = after.get(&membership::own_name(sources));
            json!(traces::read(sources, id, after_us.copied().unwrap_or(0))?)
        }
        NodeRequest::Scrub { begins } => json!(scrub::report(sources, *begins)),
        NodeRequest::DeadLetters => json!(dead_letters::list(sources)),
        NodeRequest::ReadLetters(of, limit) => {
            json!(dead_letters::read(sources, of, *limit).await?)
        }
        NodeRequest::DeleteLetters(of) => json!(dead_letters::delete(sources, of).await?),
        NodeRequest::FetchLetters(of) => json!(dead_letters::fetch(sources, of).await?),
        NodeRequest::SendLetter { source, letter } => {
            json!(dead_letters::send(sources, source, letter).await)
        }
        NodeRequest::Rebalance { stops } => json!(rebalance::report(sources, *stops)),
        NodeRequest::SendAway(order) => json!(rebalance::send_away(sources, order).await?),
        NodeRequest::TenantUsage(name) => json!(tenants::usage(sources, name.as_deref()).await),
        NodeRequest::Quotas(node, wants) => json!(tenants::give_way(sources, *node, wants)?),
        NodeRequest::ConfirmTenant(entry) => json!(tenants::confirm(sources, entry).await?),
        NodeRequest::Reload => json!(sources.api.files.reload().await?),
        NodeRequest::Profile { unless } => {
            json!(Some(sources.profile()).filter(|own| own.digest() != *unless))
        }
        NodeRequest::TenantsOf(id) => json!(tenants::of_client(sources, id).await?),
        NodeRequest::TenantsOfUser(name) => json!(tenants::of_user(sources, name).await?),
        NodeRequest::Freed(freed) => json!(tenants::take_freed(sources, freed)),
        NodeRequest::TenantTotals(name) => json!(totals::own(sources, name.as_deref()).await?),
        NodeRequest::System => json!(system::describe(sources).await?),
    })
}

/// The next items of a whole list, and the cursor behind them; `None` at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice<T, C> {
    pub(super) items: Vec<T>,
    pub(super) next: Option<C>,
}
