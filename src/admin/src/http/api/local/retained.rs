// SPDX-License-Identifier: Apache-2.0
//! This node's retained messages in topic order: a merge of the shards' ordered tables, one slice of each at a time.

use corqtt_codec::TopicFilter;
use corqtt_port::inspect::RetainedMessage;
use corqtt_shards::{Probe, RetainedSearch, RetainedSlice};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::api::paging::{Found, Window};
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::sources::{Sources, own_name};

pub(crate) const RETAINED: NodeRequest<Window, Found<Retained>> =
    NodeRequest::scan("Retained", |sources, window| {
        Box::pin(find(sources, window))
    });

/// A retained message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Retained {
    pub(crate) topic: String,
    #[serde(flatten)]
    payload: Payload,
    qos: u8,
    /// Always empty: the broker does not store the publisher.
    client_id: String,
    /// Unix time in seconds.
    created: u64,
    /// The node whose copy this is; empty on a single node.
    node: String,
}

impl Retained {
    pub(crate) fn new((message, created): &RetainedMessage, scope: &Scope, node: &str) -> Self {
        Self {
            topic: scope.written(&message.topic),
            payload: Payload::whole(&message.payload),
            qos: message.qos.bits(),
            client_id: String::new(),
            created: *created,
            node: node.to_owned(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Merge {
    search: RetainedSearch,
    /// What has been read from each shard.
    shards: Vec<RetainedSlice>,
}

impl Merge {
    pub(crate) fn new(sources: &Sources, search: &str) -> Self {
        let unread = |_| RetainedSlice {
            next: Some(Box::default()),
            ..RetainedSlice::default()
        };
        // no topic contains a wildcard
        let is_filter = search.contains(['+', '#']) && TopicFilter::parse(search).is_ok();
        let search = match sources.scope.subject(search) {
            Ok(filter) if is_filter => RetainedSearch::Filter(filter.into()),
            _ => RetainedSearch::Text(sources.scope.search(search)),
        };
        Self {
            search,
            shards: (0..sources.shards.count()).map(unread).collect(),
        }
    }

    pub(crate) async fn next(
        &mut self,
        sources: &Sources,
    ) -> Result<Option<RetainedMessage>, Failure> {
        for (shard, source) in self.shards.iter_mut().enumerate() {
            while source.messages.is_empty()
                && let Some(from) = source.next.take()
            {
                let probe = |to| Probe::Retained(from, self.search.clone(), to);
                *source = sources.shards.ask(shard, probe).await?;
            }
        }
        let unread = self
            .shards
            .iter_mut()
            .filter(|source| !source.messages.is_empty());
        let first =
            unread.min_by(|one, other| one.messages[0].0.topic.cmp(&other.messages[0].0.topic));
        Ok(first.and_then(|source| source.messages.pop_front()))
    }

    /// The number of all retained messages, if counting them would take further requests.
    fn known_total(&self) -> Option<u64> {
        let has_more = self.shards.iter().any(|source| source.next.is_some());
        let is_all = matches!(&self.search, RetainedSearch::Text(text) if text.is_empty() && text.namespace().is_none());
        (has_more && is_all).then(|| self.shards.iter().map(|source| source.total).sum())
    }
}

async fn find(sources: &Sources, window: &Window) -> Result<Found<Retained>, Failure> {
    let node = own_name(sources);
    let mut merge = Merge::new(sources, &window.search);
    let mut found = Found::NONE;
    while let Some(message) = merge.next(sources).await? {
        if found.total >= window.skip {
            if (found.items.len() as u64) < window.take {
                let item = Retained::new(&message, &sources.scope, &node);
                found.items.push(item);
            } else if let Some(total) = merge.known_total() {
                found.total = total;
                break;
            }
        }
        found.total += 1;
    }
    Ok(found)
}
