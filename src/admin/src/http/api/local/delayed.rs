// SPDX-License-Identifier: Apache-2.0
//! Lists and cancels the delayed messages of this node.
//!
//! A message only moves to lower levels, so a walk from the highest level down misses none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_codec::{TopicFilter, TopicName, namespace};
use corqtt_shards::delayed::{DelayedId, Entry};
use corqtt_shards::{Cancelled, DelayQueueReport, DelayRequest, Probe, QueuePage};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::rfc3339;
use super::queue::PAYLOAD_BYTES_MAX;
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

/// How long one request reads. It leaves a peer time to answer.
const WALK_TIME_MAX: Duration = Duration::from_secs(10);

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
    fn selects(&self, entry: &Entry<'_>) -> bool {
        let topic = TopicName::trusted(namespace::split_topic(entry.message.topic.as_str()).1);
        let client = namespace::split_id(entry.client_id).1;
        self.id.is_none_or(|id| id == entry.id)
            && self.client.as_ref().is_none_or(|id| id == client)
            && self.user.as_ref().is_none_or(|name| name == entry.username)
            && (self.filter.as_ref()).is_none_or(|text| TopicFilter::trusted(text).matches(topic))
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

/// How far a walk has come.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    level: u8,
    queue: String,
    seq: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CancelOrder {
    pub(crate) criteria: Criteria,
    /// By node. If there are any, the other nodes have finished.
    pub(crate) resume: BTreeMap<String, Position>,
    /// For the log.
    pub(crate) user: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cancellation {
    pub(crate) cancelled: u64,
    /// A queue was moving, or the node had no lease.
    pub(crate) has_skipped: bool,
    /// The time ran out there.
    pub(crate) resume: Option<Position>,
}

/// A queue with messages, and its shard.
type Queue = (usize, DelayQueueReport);

async fn queues(sources: &Sources) -> Result<Vec<Queue>, Failure> {
    let own = sources.scope.namespace().map(Arc::from);
    let probe = |to| Probe::Delayed(DelayRequest::Queues(own.clone(), to));
    let answers = sources.shards.ask_each(probe).await?.into_iter();
    let with_shard = |(shard, all): (usize, Vec<_>)| all.into_iter().map(move |one| (shard, one));
    Ok(answers.enumerate().flat_map(with_shard).collect())
}

/// The queues of the highest level below `above`, in the order of their ids.
async fn next_level(sources: &Sources, above: u8) -> Result<Vec<Queue>, Failure> {
    let mut all = queues(sources).await?;
    let levels = all.iter().map(|(_, queue)| queue.level);
    let next = levels.filter(|level| *level < above).max();
    all.retain(|(_, queue)| Some(queue.level) == next);
    all.sort_by(|one, other| one.1.id.cmp(&other.1.id));
    Ok(all)
}

/// `None` if the queue has ended or moved. Messages that have come since its report are new, or from a level that is done.
async fn read(
    sources: &Sources,
    (shard, queue): &Queue,
    from: u64,
) -> Result<Option<QueuePage>, Failure> {
    let probe = |to| Probe::ReadQueue(queue.id.clone(), from, to);
    let mut page = sources.shards.ask(*shard, probe).await?;
    if let Some(page) = &mut page {
        page.next.take_if(|next| *next > queue.last_seq);
    }
    Ok(page)
}

/// Each with its sequence number and its stored size.
fn entries(page: &QueuePage) -> impl Iterator<Item = ((u64, usize), Entry<'_>)> {
    page.messages.iter().filter_map(|queued| {
        let message = queued.message.as_deref()?;
        Some(((queued.seq, message.size()), Entry::read(message.as_ref())?))
    })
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
        let Some(page) = read(self.sources, queue, from).await? else {
            return Ok(None);
        };
        for (_, entry) in entries(&page) {
            if self.is_too_late((entry.schedule.leaves_ms(queue.1.level), entry.id)) {
                return Ok(None);
            }
            let key = (entry.schedule.due_ms, entry.id);
            if !self.is_too_late(key) && self.criteria.selects(&entry) {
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
    let (began, all) = (Instant::now(), queues(sources).await?);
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
        && let level = next_level(sources, above).await?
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
    let (began, mut done) = (Instant::now(), Cancellation::default());
    let start = order.resume.get(&own_name(sources));
    let mut above = match start {
        Some(start) => start.level.saturating_add(1),
        None if order.resume.is_empty() => u8::MAX,
        None => 0,
    };
    while done.resume.is_none()
        && let level = next_level(sources, above).await?
        && let Some((_, first)) = level.first()
    {
        above = first.level;
        let start = start.filter(|start| start.level == above);
        for queue in &level {
            let from = match start {
                _ if done.resume.is_some() => break,
                Some(start) if *queue.1.id < *start.queue => continue,
                Some(start) if *queue.1.id == *start.queue => start.seq,
                _ => 0,
            };
            cancel_in(
                sources,
                &order.criteria,
                (queue.clone(), from),
                began,
                &mut done,
            )
            .await?;
        }
    }
    if done.cancelled > 0 {
        log::warn!(user = order.user.as_str(), tenant = sources.scope.tenant(), messages = done.cancelled; "an operator has cancelled delayed messages");
    }
    Ok(done)
}

/// Walks one queue from a sequence number on, for a request that `began` then.
async fn cancel_in(
    sources: &Sources,
    criteria: &Criteria,
    (mut queue, from): (Queue, u64),
    began: Instant,
    done: &mut Cancellation,
) -> Result<(), Failure> {
    let (shard, mut next) = (queue.0, Some(from));
    while let Some(seq) = next {
        if began.elapsed() >= WALK_TIME_MAX {
            let (level, queue) = (queue.1.level, queue.1.id.to_string());
            done.resume = Some(Position { level, queue, seq });
            break;
        }
        let Some(page) = read(sources, &queue, seq).await? else {
            done.has_skipped = true;
            break;
        };
        let selected = entries(&page).filter(|(_, entry)| criteria.selects(entry));
        let selected = Vec::from_iter(selected.map(|(place, _)| place));
        next = page.next;
        if selected.is_empty() {
            continue;
        }
        let probe = |to| Probe::Delayed(DelayRequest::Cancel(queue.1.clone(), selected, to));
        let answer = sources.shards.ask(shard, probe).await?;
        queue.1.version = match answer {
            Cancelled::Done(count, version) => {
                sources.shards.ask(shard, Probe::Commit).await?;
                done.cancelled += count;
                version
            }
            Cancelled::Outdated(version) => {
                next = Some(seq);
                version
            }
            Cancelled::Unavailable => {
                done.has_skipped = true;
                break;
            }
        };
    }
    Ok(())
}
