// SPDX-License-Identifier: Apache-2.0
//! This node's part of the shared groups. Requests name a group by its qualified filter.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use corqtt_codec::{TopicFilter, namespace};
use corqtt_events::dead_letters::Owner;
use corqtt_shards::outputs::letter::source_of_group;
use corqtt_shards::{GroupFigures, GroupSelection, MemberReport};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::api::paging::{Found, Window};
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::groups;
use crate::http::sources::{Sources, own_name};

/// The first groups by their waiting messages on this node, with that number. The total counts those of all nodes.
pub(crate) const RANK_GROUPS: NodeRequest<Ranking, Found<(String, u64)>> =
    NodeRequest::scan("RankGroups", |sources, ranking| {
        Box::pin(rank(sources, ranking))
    });
pub(crate) const GROUP_FIGURES: NodeRequest<Vec<String>, BTreeMap<String, GroupFigures>> =
    NodeRequest::slow("GroupFigures", |sources, filters| {
        Box::pin(figures(sources, filters))
    });
pub(crate) const GROUP_MEMBERS: NodeRequest<(String, Window), (GroupFigures, Found<Member>)> =
    NodeRequest::slow("GroupMembers", |sources, (filter, window)| {
        Box::pin(members(sources, filter, window))
    });

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ranking {
    pub(crate) window: Window,
    /// Only the groups with this name.
    pub(crate) group: Option<String>,
}

/// A member of a shared group.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = GroupMember)]
pub(crate) struct Member {
    client_id: String,
    /// Empty on a single broker.
    node: String,
    connected: bool,
    /// Its session outlasts its connection.
    persistent: bool,
    /// The QoS of its subscription.
    qos: u8,
    /// Its unacknowledged messages of the group.
    held: u32,
    /// For how long it has held the oldest of those on this connection.
    held_seconds: u64,
    /// That is at least a sixtieth of the group's `ack-timeout`, so it may hang.
    holds_long: bool,
    /// It has joined a declared group with QoS 0, and gets no job.
    excluded: bool,
    /// How many messages it may hold now. Null at QoS 0, without a connection, and before its first message.
    window: Option<u32>,
    /// The messages of the group that it has acknowledged on its current or last connection.
    done: u64,
    /// The same per second, in the last two seconds.
    done_rate: f64,
}

impl Member {
    fn new(report: MemberReport, node: &str) -> Self {
        Self {
            client_id: report.client_id.into(),
            node: node.to_owned(),
            connected: report.is_online,
            persistent: report.is_persistent,
            qos: report.qos.bits(),
            held: report.held,
            held_seconds: report.held_secs,
            holds_long: report.holds_long,
            excluded: report.is_excluded,
            window: report.window,
            done: report.done,
            done_rate: report.done_per_sec,
        }
    }
}

/// Keeps the first members: connected ones, then by client id.
pub(crate) fn keep_first(members: &mut Vec<Member>, count: u64) {
    members.sort_by(|one, other| {
        (!one.connected, &one.client_id).cmp(&(!other.connected, &other.client_id))
    });
    members.truncate(count as usize);
}

/// Sorts groups by their waiting messages, and then by name.
pub(crate) fn sort_ranked(groups: &mut [(String, u64)]) {
    groups
        .sort_unstable_by(|one, other| (Reverse(one.1), &one.0).cmp(&(Reverse(other.1), &other.0)));
}

async fn rank(sources: &Sources, ranking: &Ranking) -> Result<Found<(String, u64)>, Failure> {
    let mut all = groups::figures(sources, &GroupSelection::All).await?;
    for filter in sources.api.declared_filters() {
        all.entry(filter.into()).or_default();
    }
    let (search, mut scratch) = (sources.scope.search(&ranking.window.search), String::new());
    all.retain(|filter, _| {
        let (own, name) = (namespace::of_subject(filter), ranking.group.as_deref());
        sources.scope.covers(own.map(namespace::tenant))
            && (name.is_none() || TopicFilter::trusted(filter).group() == name)
            && search.finds(&namespace::written(own, filter), &mut scratch)
    });
    let mut items = Vec::from_iter(
        all.iter()
            .map(|(filter, figures)| (filter.to_string(), figures.backlog + figures.declined)),
    );
    sort_ranked(&mut items);
    items.truncate(ranking.window.take as usize);
    let total = all.len() as u64;
    Ok(Found { items, total })
}

async fn figures(
    sources: &Sources,
    filters: &[String],
) -> Result<BTreeMap<String, GroupFigures>, Failure> {
    let named = GroupSelection::Named(
        filters
            .iter()
            .map(|filter| filter.as_str().into())
            .collect(),
    );
    let mut all = groups::figures(sources, &named).await?;
    let with_letters = |filter: &String| {
        let mut part = all.remove(filter.as_str()).unwrap_or_default();
        part.dead_letters = count_letters(sources, filter);
        (filter.clone(), part)
    };
    Ok(filters.iter().map(with_letters).collect())
}

/// The dead letters of the groups with this group's name and tenant.
fn count_letters(sources: &Sources, filter: &str) -> u64 {
    let source = source_of_group(TopicFilter::trusted(filter).group().unwrap_or_default());
    let owner = namespace::of_subject(filter).map(|own| Owner::new(own, false));
    let store = sources.dead_letters.as_ref();
    store.map_or(0, |store| store.count(&source, owner.as_ref()))
}

async fn members(
    sources: &Sources,
    filter: &str,
    window: &Window,
) -> Result<(GroupFigures, Found<Member>), Failure> {
    let (node, search) = (own_name(sources), sources.scope.search(&window.search));
    let (mut figures, mut found, mut scratch) =
        (GroupFigures::default(), Found::NONE, String::new());
    let selection = GroupSelection::Members(filter.into());
    groups::scan(sources, &selection, |_, part| {
        figures.add_part(&part);
        for report in part.members {
            if search.finds(&report.client_id, &mut scratch) {
                found.total += 1;
                found.items.push(Member::new(report, &node));
            }
        }
        keep_first(&mut found.items, window.take);
    })
    .await?;
    figures.dead_letters = count_letters(sources, filter);
    Ok((figures, found))
}
