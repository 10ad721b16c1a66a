// SPDX-License-Identifier: Apache-2.0
//! The shared groups of all nodes, with their members and backlogs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use corqtt_codec::TopicFilter;
use corqtt_codec::namespace::{self, SHARE_PREFIX};
use corqtt_shards::outputs::letter::source_of_group;
use corqtt_shards::{GroupFigures, GroupName, GroupSelection};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::local::group_backlog::{
    Cursor, GROUP_BACKLOG, PURGE_GROUP, Reading, WaitingMessage, keep_oldest,
};
use super::local::groups::{
    GROUP_FIGURES, GROUP_MEMBERS, Member, RANK_GROUPS, Ranking, keep_first, sort_ranked,
};
use super::local::queue::Purge;
use super::paging::{Found, Page, Paging};
use super::peers::list_headers;
use crate::http::error::{Answer, Failure};
use crate::http::extract::Params;
use crate::http::groups;
use crate::http::problems::Backlogs;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

/// How long a node's problems wait for the other nodes.
const PEERS_MAX: Duration = Duration::from_millis(700);

/// A shared group on all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Group {
    group: String,
    filter: String,
    tenant: Option<String>,
    strategy: String,
    /// It is in `mqtt.shared.declared`.
    declared: bool,
    /// Its QoS 1 and 2 messages are kept in the store.
    stored: bool,
    /// The messages that wait for a member with room, and their size.
    backlog: u64,
    backlog_bytes: u64,
    /// For how long the oldest of those has waited; 0 without a backlog.
    age_seconds: u64,
    /// For how long messages have waited without one being taken; 0 without a backlog.
    idle_seconds: u64,
    /// Further messages, which no connected member may read.
    declined: u64,
    /// Its members, and those of them that are connected.
    member_count: u64,
    connected: u64,
    /// The messages that members have not acknowledged yet.
    held: u64,
    /// Acknowledgements per second, in the last two seconds.
    done_rate: f64,
    /// For how long a connected member has held the oldest job.
    held_seconds: u64,
    /// The members that may hang, and those that get no job because they have QoS 0.
    holding_long: u64,
    excluded: u64,
    /// The group's settings; 0 is no limit.
    max_attempts: u16,
    ack_timeout_seconds: u64,
    /// The dead letters of the groups with this name, and their `source` in `/api/v1/dead-letters`.
    dead_letters: u64,
    dead_letter_source: String,
}

impl Group {
    fn new(sources: &Sources, qualified: &str, figures: &GroupFigures, declared: bool) -> Self {
        let name = GroupName::of(qualified);
        let settings = sources.settings.borrow();
        let shared = &settings["mqtt"]["shared"];
        let strategy = shared["groups"][&name.group].as_str();
        let limits = sources.api.group_settings();
        Self {
            dead_letter_source: source_of_group(&name.group),
            strategy: (strategy.or_else(|| shared["strategy"].as_str()))
                .unwrap_or_default()
                .to_owned(),
            group: name.group,
            filter: name.filter,
            tenant: name.tenant,
            declared,
            stored: figures.is_persistent && sources.store.is_some(),
            backlog: figures.backlog,
            backlog_bytes: figures.backlog_bytes,
            age_seconds: figures.age_secs,
            idle_seconds: figures.idle_secs.unwrap_or(0),
            declined: figures.declined,
            member_count: figures.members,
            connected: figures.connected,
            held: figures.held,
            done_rate: figures.done_per_sec,
            held_seconds: figures.held_secs(),
            holding_long: figures.holding_long,
            excluded: figures.excluded,
            max_attempts: limits.attempts_max_of(qualified),
            ack_timeout_seconds: limits.ack_timeout_of(qualified).as_secs(),
            dead_letters: figures.dead_letters,
        }
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct OfName {
    /// Only the groups with this name.
    group: Option<String>,
}

/// One page of the groups, the longest backlog first. Without `tenant`, it has those of all tenants too.
#[utoipa::path(get, path = "/api/v1/groups", tag = "groups", params(Scoped, Paging, OfName), responses((status = OK, body = Vec<Group>)))]
pub(super) async fn list(
    Scoped(sources): Scoped,
    paging: Paging,
    Params(OfName { group }): Params<OfName>,
) -> Result<Response, Failure> {
    let window = paging.window_from_start()?;
    let mut ranked = RANK_GROUPS
        .gather(&sources, &Ranking { window, group })
        .await;
    let (mut total, mut waiting) = (0, BTreeMap::<String, u64>::new());
    for found in ranked.values() {
        total = total.max(found.total);
        for (filter, messages) in found.items {
            *waiting.entry(filter).or_default() += messages;
        }
    }
    let mut page = Vec::from_iter(waiting);
    sort_ranked(&mut page);
    paging.cut(&mut page);
    let filters = Vec::from_iter(page.into_iter().map(|(filter, _)| filter));
    let (all, mut missing) = gather_figures(&sources, &filters).await;
    missing.extend(ranked.missing);
    missing.sort();
    missing.dedup();
    let (declared, unknown) = (sources.api.declared_filters(), GroupFigures::default());
    let rows = Vec::from_iter(filters.iter().map(|filter| {
        let figures = all.get(filter).unwrap_or(&unknown);
        Group::new(&sources, filter, figures, declared.contains(filter))
    }));
    Ok((list_headers(total, &missing), Json(rows)).into_response())
}

/// The backlogs on this node. The other nodes are asked only about groups that seem to have stalled.
pub(super) async fn backlogs(sources: &Arc<Sources>) -> Backlogs {
    let mut backlogs = Backlogs::of(sources).await;
    let stalled = backlogs.stalled();
    if !stalled.is_empty()
        && let Ok((all, _)) = timeout(PEERS_MAX, gather_figures(sources, &stalled)).await
    {
        for (filter, figures) in all {
            backlogs.set_idle(&filter, figures.idle_secs);
        }
    }
    backlogs
}

/// The figures of some groups on all nodes, and the nodes that have not answered.
async fn gather_figures(
    sources: &Arc<Sources>,
    filters: &[String],
) -> (BTreeMap<String, GroupFigures>, Vec<String>) {
    let mut gathered = GROUP_FIGURES.gather(sources, &filters.to_vec()).await;
    let mut all = BTreeMap::<String, GroupFigures>::new();
    for (filter, part) in gathered.items() {
        all.entry(filter).or_default().add(&part);
    }
    (all, gathered.missing)
}

async fn has_backlog(sources: &Arc<Sources>, filter: &str) -> bool {
    let (all, _) = gather_figures(sources, &[filter.to_owned()]).await;
    (all.values()).any(|figures| figures.backlog + figures.declined > 0)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Which {
    /// The NAME of `$share/NAME/FILTER`.
    group: String,
    /// Its FILTER.
    filter: String,
}

impl Which {
    /// The qualified filter of a group that exists, and whether it is declared.
    async fn find(&self, sources: &Arc<Sources>) -> Result<(String, bool), Failure> {
        let full = format!("{SHARE_PREFIX}{}/{}", self.group, self.filter);
        if self.group.contains('/') || TopicFilter::parse(&full).is_err() {
            return Err(Failure::bad_request(
                "group and filter must be the NAME and FILTER of a valid $share/NAME/FILTER",
            ));
        }
        let qualified = match sources.scope.namespace() {
            Some(own) => namespace::qualify(own, &full),
            None => namespace::qualify_across(&full).unwrap_or_else(|| full.clone()),
        };
        let is_declared = sources.api.declared_filters().contains(&qualified);
        // the routes of each node have the groups of all, except those that have only a parked backlog
        let selection = GroupSelection::Named([qualified.as_str().into()].into());
        if !is_declared
            && groups::figures(sources, &selection).await?.is_empty()
            && !has_backlog(sources, &qualified).await
        {
            return Err(Failure::not_found(format!(
                "{full} has no member and no backlog; GET /api/v1/groups lists the groups with their tenants"
            )));
        }
        Ok((qualified, is_declared))
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct GroupDetails {
    #[serde(flatten)]
    group: Group,
    members: Page<Member>,
    missing_nodes: Vec<String>,
}

/// A group, with one page of its members: connected ones first, then by client id. `search` finds client ids.
#[utoipa::path(get, path = "/api/v1/group", tag = "groups", params(Scoped, Which, Paging), responses((status = OK, body = GroupDetails)))]
pub(super) async fn one(
    Scoped(sources): Scoped,
    Params(which): Params<Which>,
    paging: Paging,
) -> Answer<GroupDetails> {
    let (filter, is_declared) = which.find(&sources).await?;
    let request = (filter, paging.window_from_start()?);
    let mut gathered = GROUP_MEMBERS.gather(&sources, &request).await;
    let (parts, members): (Vec<_>, Vec<_>) = gathered.values().unzip();
    let (mut figures, mut members) = (GroupFigures::default(), Found::from_iter(members));
    parts.iter().for_each(|part| figures.add(part));
    keep_first(&mut members.items, request.1.take);
    paging.cut(&mut members.items);
    Ok(Json(GroupDetails {
        group: Group::new(&sources, &request.0, &figures, is_declared),
        members: paging.page(members),
        missing_nodes: gathered.missing,
    }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BacklogPart {
    /// The `next` of the previous page.
    from: Option<String>,
    /// 20 by default, 100 at most.
    page_size: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct BacklogPage {
    items: Vec<WaitingMessage>,
    /// The `from` of the next page.
    next: Option<String>,
    missing_nodes: Vec<String>,
}

/// The messages that wait for a group, oldest first to the second. Those that members hold are not among them.
#[utoipa::path(get, path = "/api/v1/group/backlog", tag = "groups", params(Scoped, Which, BacklogPart), responses((status = OK, body = BacklogPage)))]
pub(super) async fn backlog(
    Scoped(sources): Scoped,
    Params(which): Params<Which>,
    Params(part): Params<BacklogPart>,
) -> Answer<BacklogPage> {
    let size = part.page_size.unwrap_or(20).clamp(1, 100);
    let wrong = || Failure::bad_request("from must be the next of the previous page");
    let reading = Reading {
        from: parse_cursor(&part.from.unwrap_or_default()).ok_or_else(wrong)?,
        filter: which.find(&sources).await?.0,
        // one message more shows whether there is a next page
        limit: size + 1,
    };
    let mut gathered = GROUP_BACKLOG.gather(&sources, &reading).await;
    let mut entries = Vec::from_iter(gathered.items());
    let has_more = entries.len() > size;
    keep_oldest(&mut entries, size);
    let (mut cursor, mut items) = (reading.from, Vec::new());
    for entry in entries {
        cursor.insert(entry.segment, entry.sequence + 1);
        items.push(entry.message);
    }
    let places = cursor
        .iter()
        .map(|(segment, from)| format!("{segment}-{from}"));
    Ok(Json(BacklogPage {
        items,
        next: has_more.then(|| Vec::from_iter(places).join(".")),
        missing_nodes: gathered.missing,
    }))
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let place = |place: &str| {
        let (segment, from) = place.split_once('-')?;
        Some((segment.to_owned(), from.parse().ok()?))
    };
    text.split_terminator('.').map(place).collect()
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct GroupPurge {
    #[serde(flatten)]
    purge: Purge,
    /// The nodes that have not answered, have no lease, or are handing their part over. That part may be left.
    missing_nodes: Vec<String>,
}

/// Drops the messages that wait for a group, also the declined ones. Those that members hold stay.
#[utoipa::path(delete, path = "/api/v1/group/backlog", tag = "groups", params(Scoped, Which), responses((status = OK, body = GroupPurge)))]
pub(super) async fn purge(
    Scoped(sources): Scoped,
    Params(which): Params<Which>,
) -> Answer<GroupPurge> {
    let (filter, _) = which.find(&sources).await?;
    let mut gathered = PURGE_GROUP.gather(&sources, &filter).await;
    Ok(Json(GroupPurge {
        purge: gathered.values().sum(),
        missing_nodes: gathered.missing,
    }))
}
