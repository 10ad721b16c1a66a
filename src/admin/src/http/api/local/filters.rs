// SPDX-License-Identifier: Apache-2.0
//! This node's filters with their numbers of subscribers.
//!
//! Every shard can read all filters of the node. The first shard lists them, so each comes once without a merge; then all
//! shards count the subscribers of those that are returned.

use std::collections::BTreeSet;
use std::sync::Arc;

use corqtt_port::inspect::Scanned;
use corqtt_shards::{GroupSelection, Probe};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::api::paging::{Found, Slice, Window};
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::groups;
use crate::http::sources::Sources;

pub(crate) const FILTERS: NodeRequest<Window, Found<Filter>> =
    NodeRequest::scan("Filters", |sources, window| {
        Box::pin(find(sources, window.clone()))
    });
/// The next filters of a whole list.
pub(crate) const FILTERS_FROM: NodeRequest<u64, Slice<Filter, u64>> =
    NodeRequest::slow("FiltersFrom", |sources, from| {
        Box::pin(next(sources, *from))
    });

/// A filter, and how many sessions subscribe to it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Filter {
    filter: String,
    count: u64,
}

async fn find(sources: &Sources, mut window: Window) -> Result<Found<Filter>, Failure> {
    let mut found = Found::NONE;
    let (hidden, mut cursor) = (memberless_groups(sources).await?, Some(0));
    while let Some(from) = cursor {
        let step = scan(sources, from, &window, &hidden).await?;
        window.advance(step.matched);
        found.total += step.matched;
        found.items.extend(with_counts(sources, step.rows).await?);
        cursor = step.next;
    }
    Ok(found)
}

pub(crate) async fn next(sources: &Sources, from: u64) -> Result<Slice<Filter, u64>, Failure> {
    let all = Window::first(u64::MAX, "");
    let mut step = scan(sources, from, &all, &Arc::default()).await?;
    step.rows.sort_unstable();
    let mut items = with_counts(sources, step.rows).await?;
    // The last subscriber may have left between the two requests, and a group may have only a backlog.
    items.retain(|item| item.count > 0);
    Ok(Slice {
        items,
        next: step.next,
    })
}

/// The groups that have only a backlog on this node. The routes do not tell a backlog from a member.
async fn memberless_groups(sources: &Sources) -> Result<Arc<BTreeSet<Box<str>>>, Failure> {
    let with_backlog = groups::figures(sources, &GroupSelection::WithSegments).await?;
    let filters = with_backlog.keys().map(|filter| Box::from(&**filter));
    let all = groups::figures(sources, &GroupSelection::Named(filters.collect())).await?;
    let memberless = all.iter().filter(|(_, part)| part.members == 0);
    Ok(Arc::new(
        memberless.map(|(filter, _)| Box::from(&**filter)).collect(),
    ))
}

async fn scan(
    sources: &Sources,
    from: u64,
    window: &Window,
    hidden: &Arc<BTreeSet<Box<str>>>,
) -> Result<Scanned<Box<str>>, Failure> {
    let probe = |to| Probe::Filters(window.scan(&sources.scope, from), hidden.clone(), to);
    Ok(sources.shards.ask(0, probe).await?)
}

async fn with_counts(sources: &Sources, filters: Vec<Box<str>>) -> Result<Vec<Filter>, Failure> {
    if filters.is_empty() {
        return Ok(Vec::new());
    }
    let filters: Arc<[Box<str>]> = filters.into();
    let probe = |to| Probe::CountSubscribers(filters.clone(), to);
    let by_shard = sources.shards.ask_each(probe).await?;
    let items = filters.iter().enumerate().map(|(at, filter)| Filter {
        filter: sources.scope.written(filter),
        count: by_shard.iter().map(|counts| counts[at]).sum(),
    });
    Ok(items.collect())
}
