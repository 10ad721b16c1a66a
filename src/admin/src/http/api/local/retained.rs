// SPDX-License-Identifier: Apache-2.0
//! This node's retained messages in topic order: a merge of the shards' ordered tables, one slice of each at a time.

use std::collections::VecDeque;

use corqtt_codec::{TopicFilter, TopicName};
use corqtt_port::inspect::{Request, Response, RetainedMessage, Search};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::membership::own_name;
use crate::http::api::paging::{Found, Window};
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::sources::Sources;

/// A retained message.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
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

/// What has been read from one shard.
#[derive(Debug)]
struct Source {
    messages: VecDeque<RetainedMessage>,
    next: Option<Box<str>>,
    total: u64,
}

#[derive(Debug)]
pub(crate) struct Merge {
    search: Search,
    /// A search with a wildcard, which no topic contains.
    filter: Option<String>,
    shards: Vec<Source>,
}

impl Merge {
    pub(crate) fn new(sources: &Sources, search: &str) -> Self {
        let unread = |_| Source {
            messages: VecDeque::new(),
            next: Some(Box::default()),
            total: 0,
        };
        let is_filter = search.contains(['+', '#']) && TopicFilter::parse(search).is_ok();
        let levels = search.split(['+', '#']).map(|part| part.trim_matches('/'));
        let literal = levels.max_by_key(|part| part.len()).filter(|_| is_filter);
        Self {
            search: sources.scope.search(literal.unwrap_or(search)),
            filter: is_filter.then(|| search.to_owned()),
            shards: (0..sources.queries.requests().shards())
                .map(unread)
                .collect(),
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
                let request = Request::Retained {
                    from,
                    search: self.search.clone(),
                };
                if let Response::Retained {
                    messages,
                    next,
                    total,
                } = sources.queries.requests().inspect(shard, request).await?
                {
                    let filter = self.filter.as_deref().map(TopicFilter::parse);
                    let is_wanted = |(message, _): &RetainedMessage| match &filter {
                        Some(Ok(filter)) => {
                            let topic = sources.scope.written(&message.topic);
                            filter.matches(TopicName::trusted(&topic))
                        }
                        _ => true,
                    };
                    *source = Source {
                        messages: messages.into_iter().filter(is_wanted).collect(),
                        next,
                        total,
                    };
                }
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
        (has_more
            && self.search.is_empty()
            && self.filter.is_none()
            && self.search.namespace().is_none())
        .then(|| self.shards.iter().map(|source| source.total).sum())
    }
}

pub(super) async fn find(sources: &Sources, window: &Window) -> Result<Found<Retained>, Failure> {
    let node = own_name(sources);
    let mut merge = Merge::new(sources, &window.search);
    let mut found = Found::NONE;
    while let Some(message) = merge.next(sources).await? {
        if found.total >= window.skip {
            if (found.items.len() as u64) < window.take {
                found
                    .items
                    .push(Retained::new(&message, &sources.scope, &node));
            } else if let Some(total) = merge.known_total() {
                found.total = total;
                break;
            }
        }
        found.total += 1;
    }
    Ok(found)
}
