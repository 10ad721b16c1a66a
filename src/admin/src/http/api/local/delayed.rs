// SPDX-License-Identifier: Apache-2.0
//! Lists and cancels the delayed messages of this node.

use std::collections::BTreeMap;
use std::time::Instant;

use corqtt_codec::{TopicFilter, TopicName, namespace};
use corqtt_metrics::delay_queues::{
    Cancellation, DelayQueues, Position, Queue, WALK_TIME_MAX, entries,
};
use corqtt_shards::DropReason;
use corqtt_shards::delayed::{DelayedId, Entry};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::rfc3339;
use super::queue::PAYLOAD_BYTES_MAX;
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

/// With the number of messages.
pub(crate) const LIST_DELAYED: NodeRequest<(Criteria, usize), Listing> =
    NodeRequest::slow("ListDelayed", |sources, (criteria, limit)| {
        Box::pin(list(sources, criteria, *limit))
    });
pub(crate) const CANCEL_DELAYED: NodeRequest<CancelOrder, Cancellation> =
    NodeRequest::slow("CancelDelayed", |sources, order| {
        Box::pin(cancel(sources, order))
    });

/// A message has to meet all that are given.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Criteria {
    /// Valid, and not shared.
    pub(crate) filter: Option<String>,
    pub(crate) client: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) id: Option<DelayedId>,
}

impl Criteria {
    /// An operator never sees a withdrawn message.
    fn selects(&self, sources: &Sources, entry: &Entry<'_>) -> bool {
        let topic = TopicName::trusted(namespace::split_topic(entry.message.topic.as_str()).1);
        let client = namespace::split_id(entry.client_id).1;
        self.id.is_none_or(|id| id == entry.id)
            && self.client.as_ref().is_none_or(|id| id == client)
            && self.user.as_ref().is_none_or(|name| name == entry.username)
            && (self.filter.as_ref()).is_none_or(|text| TopicFilter::trusted(text).matches(topic))
            && (sources.api.node_state()).is_none_or(|node| !node.withdrawals().covers(entry))
    }
}

/// A message that waits. Its payload is cut at 16 KiB.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DelayedMessage {
    pub(crate) id: String,
    /// Empty on a single broker.
    node: String,
    /// RFC 3339.
    pub(crate) due_at: String,
    /// Without `$delayed/SECONDS/`.
    topic: String,
    qos: u8,
    retain: bool,
    /// Empty for a message of the HTTP API.
    client_id: String,
    username: String,
    #[serde(flatten)]
    payload: Payload,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) items: Vec<DelayedMessage>,
    /// Whatever the criteria are.
    pub(crate) waiting: u64,
    pub(crate) complete: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CancelOrder {
    pub(crate) criteria: Criteria,
    /// By node. If there are any, the other nodes have finished.
    pub(crate) resume: BTreeMap<String, Position>,
    /// For the log.
    pub(crate) user: String,
}

fn queues(sources: &Sources) -> DelayQueues<'_> {
    DelayQueues {
        shards: &sources.shards,
        namespace: sources.scope.namespace(),
    }
}

/// The selected messages that are due first, of those that were read so far.
struct Soonest<'a> {
    sources: &'a Sources,
    criteria: &'a Criteria,
    limit: usize,
    node: String,
    found: BTreeMap<(u64, DelayedId), DelayedMessage>,
}

impl Soonest<'_> {
    /// Reads a page. Returns where the next begins, unless the rest of the queue is due too late.
    async fn read(&mut self, queue: &Queue, from: u64) -> Result<Option<u64>, Failure> {
        let Some(page) = queues(self.sources).read(queue, from).await? else {
            return Ok(None);
        };
        for (_, entry) in entries(&page) {
            if self.is_too_late((entry.schedule.leaves_ms(queue.1.level), entry.id)) {
                return Ok(None);
            }
            let key = (entry.schedule.due_ms, entry.id);
            if !self.is_too_late(key) && self.criteria.selects(self.sources, &entry) {
                let shown = self.describe(&entry);
                self.found.insert(key, shown);
                if self.found.len() > self.limit {
                    self.found.pop_last();
                }
            }
        }
        Ok(page.next)
    }

    fn is_too_late(&self, key: (u64, DelayedId)) -> bool {
        let last = self.found.last_key_value();
        self.found.len() >= self.limit && last.is_some_and(|(last, _)| key > *last)
    }

    fn describe(&self, entry: &Entry<'_>) -> DelayedMessage {
        let message = entry.message;
        DelayedMessage {
            id: entry.id.to_string(),
            node: self.node.clone(),
            due_at: rfc3339(entry.schedule.due_ms),
            topic: self.sources.scope.written(message.topic.as_str()),
            qos: message.qos.bits(),
            retain: message.retain,
            client_id: namespace::split_id(entry.client_id).1.to_owned(),
            username: entry.username.to_owned(),
            payload: Payload::cut(message.payload.bytes, PAYLOAD_BYTES_MAX),
        }
    }
}

async fn list(sources: &Sources, criteria: &Criteria, limit: usize) -> Result<Listing, Failure> {
    let (began, all) = (Instant::now(), queues(sources).all().await?);
    let mut soonest = Soonest {
        sources,
        criteria,
        limit,
        node: own_name(sources),
        found: BTreeMap::new(),
    };
    let is_in_time = || began.elapsed() < WALK_TIME_MAX;
    // the fronts have messages that are due soon, which ends the walk through most long queues early
    for queue in all.iter().take_while(|_| is_in_time()) {
        soonest.read(queue, 0).await?;
    }
    let mut above = u8::MAX;
    while is_in_time()
        && let level = queues(sources).next_level(above).await?
        && let Some((_, first)) = level.first()
    {
        above = first.level;
        for queue in &level {
            let mut next = Some(0);
            while let Some(from) = next.filter(|_| is_in_time()) {
                next = soonest.read(queue, from).await?;
            }
        }
    }
    Ok(Listing {
        items: soonest.found.into_values().collect(),
        waiting: all.iter().map(|(_, queue)| queue.count).sum(),
        complete: is_in_time(),
    })
}

async fn cancel(sources: &Sources, order: &CancelOrder) -> Result<Cancellation, Failure> {
    let start = order.resume.get(&own_name(sources));
    if start.is_none() && !order.resume.is_empty() {
        return Ok(Cancellation::default());
    }
    let selects = |entry: &Entry<'_>| order.criteria.selects(sources, entry);
    let done = queues(sources)
        .cancel(selects, DropReason::Purged, start)
        .await?;
    if done.cancelled > 0 {
        log::warn!(user = order.user.as_str(), tenant = sources.scope.tenant(), messages = done.cancelled; "an operator has cancelled delayed messages");
    }
    Ok(done)
}
