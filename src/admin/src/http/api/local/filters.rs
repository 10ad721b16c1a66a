// SPDX-License-Identifier: Apache-2.0
//! This node's filters with their numbers of subscribers.
//!
//! Every shard can read all filters of the node. The first shard lists them, so each comes once without a merge; then all
//! shards count the subscribers of those that are returned.

use std::sync::Arc;

use corqtt_port::inspect::{Request, Response, Scanned};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Slice;
use crate::http::api::paging::{Found, Window};
use crate::http::error::Failure;
use crate::http::sources::Sources;

/// A filter, and how many sessions subscribe to it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Filter {
    filter: String,
    count: u64,
}

pub(super) async fn find(sources: &Sources, mut window: Window) -> Result<Found<Filter>, Failure> {
    let mut found = Found::NONE;
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let step = scan(sources, from, &window).await?;
        window.advance(step.matched);
        found.total += step.matched;
        found.items.extend(counted(sources, step.rows).await?);
        cursor = step.next;
    }
    Ok(found)
}

pub(crate) async fn next(sources: &Sources, from: u64) -> Result<Slice<Filter, u64>, Failure> {
    let all = Window {
        take: u64::MAX,
        ..Window::default()
    };
    let mut step = scan(sources, from, &all).await?;
    step.rows.sort_unstable();
    let mut items = counted(sources, step.rows).await?;
    // The last subscriber may have left between the two requests.
    items.retain(|item| item.count > 0);
    Ok(Slice {
        items,
        next: step.next,
    })
}

async fn scan(sources: &Sources, from: u64, window: &Window) -> Result<Scanned<Box<str>>, Failure> {
    let scan = window.scan(&sources.scope, from);
    match sources
        .queries
        .requests()
        .inspect(0, Request::Filters(scan))
        .await?
    {
        Response::Names(scanned) => Ok(scanned),
        other => unreachable!("a shard answered a scan of filters with {other:?}"),
    }
}

async fn counted(sources: &Sources, filters: Vec<Box<str>>) -> Result<Vec<Filter>, Failure> {
    if filters.is_empty() {
        return Ok(Vec::new());
    }
    let filters: Arc<[Box<str>]> = filters.into();
    let mut items: Vec<_> = filters
        .iter()
        .map(|filter| Filter {
            filter: sources.scope.written(filter),
            count: 0,
        })
        .collect();
    for response in sources
        .queries
        .requests()
        .inspect_each(&Request::Subscribers(filters))
        .await?
    {
        if let Response::Counts(counts) = response {
            items
                .iter_mut()
                .zip(counts)
                .for_each(|(item, count)| item.count += count);
        }
    }
    Ok(items)
}
