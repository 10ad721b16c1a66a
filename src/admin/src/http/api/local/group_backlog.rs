// SPDX-License-Identifier: Apache-2.0
//! Reads and purges this node's part of a shared group's backlog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use corqtt_session::TransferredMessage;
use corqtt_shards::{GroupName, GroupSelection, Probe, SegmentReport};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::rfc3339;
use super::queue::{PAYLOAD_BYTES_MAX, Purge, purge_session};
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::groups;
use crate::http::sources::{Sources, own_name};

pub(crate) const GROUP_BACKLOG: NodeRequest<Reading, Vec<Entry>> =
    NodeRequest::slow("GroupBacklog", |sources, reading| {
        Box::pin(read(sources, reading))
    });
/// By the group's qualified filter and the message's id.
pub(crate) const BACKLOG_MESSAGE: NodeRequest<(String, String), Option<WaitingMessage>> =
    NodeRequest::slow("BacklogMessage", |sources, (filter, id)| {
        Box::pin(read_one(sources, filter, id))
    });
/// The argument is the group's qualified filter.
pub(crate) const PURGE_GROUP: NodeRequest<String, Purge> =
    NodeRequest::slow("PurgeGroup", |sources, filter| {
        Box::pin(purge(sources, filter))
    });

/// By the random end of a segment's id: the sequence number at which it is read on.
pub(crate) type Cursor = BTreeMap<String, u64>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) filter: String,
    pub(crate) from: Cursor,
    pub(crate) limit: usize,
}

/// A message with its place in the listing.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The latest arrival up to this message, and its number among those read. Sorting by that keeps each segment's order.
    rank: (u64, usize),
    pub(crate) segment: String,
    pub(crate) sequence: u64,
    pub(crate) message: WaitingMessage,
}

/// A message in a backlog. In a list, its payload is cut at 16 KiB.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WaitingMessage {
    /// For `/api/v1/group/backlog/message`.
    id: String,
    topic: String,
    qos: u8,
    /// When it joined the backlog on its node, to the second. Null if that is not known.
    arrived_at: Option<String>,
    expires_at: Option<String>,
    /// No connected member may read it.
    declined: bool,
    /// Empty on a single broker.
    node: String,
    #[serde(flatten)]
    payload: Payload,
}

impl WaitingMessage {
    fn new(
        sources: &Sources,
        segment: &SegmentReport,
        queued: &TransferredMessage,
        payload_bytes_max: usize,
    ) -> Option<Self> {
        let message = queued.message.as_ref()?;
        let (topic, arrived_secs) = topic_and_arrival(queued)?;
        Some(Self {
            id: format!("{}-{}", key_of(segment), queued.seq),
            topic: sources.scope.written(topic),
            qos: queued.delivery.qos.bits(),
            arrived_at: arrived_secs.map(|secs| rfc3339(secs * 1000)),
            expires_at: message.expires_at_ms.map(rfc3339),
            declined: segment.is_declined,
            node: own_name(sources),
            payload: Payload::cut(&message.payload, payload_bytes_max),
        })
    }
}

/// The random end of a segment's id.
fn key_of(segment: &SegmentReport) -> &str {
    segment.client_id.rsplit('-').next().unwrap_or_default()
}

fn topic_and_arrival(queued: &TransferredMessage) -> Option<(&str, Option<u64>)> {
    let ids = queued.delivery.ids.as_deref().unwrap_or_default();
    Some(SegmentReport::topic_and_arrival(
        queued.message.as_ref()?,
        ids,
    ))
}

/// Keeps the oldest entries.
pub(crate) fn keep_oldest(entries: &mut Vec<Entry>, count: usize) {
    entries.sort_by(|one, other| (one.rank, &one.segment).cmp(&(other.rank, &other.segment)));
    entries.truncate(count);
}

/// The group's segments that have messages, each with its shard.
async fn segments(sources: &Sources, filter: &str) -> Result<Vec<(usize, SegmentReport)>, Failure> {
    let (selection, mut all) = (GroupSelection::Named([filter.into()].into()), Vec::new());
    groups::scan(sources, &selection, |shard, part| {
        all.extend(part.segments.into_iter().map(|segment| (shard, segment)));
    })
    .await?;
    all.retain(|(_, segment)| segment.messages > 0);
    Ok(all)
}

async fn read(sources: &Sources, reading: &Reading) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    for (shard, segment) in segments(sources, &reading.filter).await? {
        let key = key_of(&segment);
        let from = reading.from.get(key).copied().unwrap_or(0);
        let first = read_segment(sources, (shard, &segment.client_id), from, reading.limit).await?;
        let mut latest_secs = 0;
        for (number, queued) in first.iter().enumerate() {
            let Some(message) = WaitingMessage::new(sources, &segment, queued, PAYLOAD_BYTES_MAX)
            else {
                continue;
            };
            let arrived_secs = topic_and_arrival(queued).and_then(|(_, secs)| secs);
            latest_secs = latest_secs.max(arrived_secs.unwrap_or(0));
            entries.push(Entry {
                rank: (latest_secs, number),
                segment: key.to_owned(),
                sequence: queued.seq,
                message,
            });
        }
        keep_oldest(&mut entries, reading.limit);
    }
    Ok(entries)
}

async fn read_one(
    sources: &Sources,
    filter: &str,
    id: &str,
) -> Result<Option<WaitingMessage>, Failure> {
    let place = id.split_once('-');
    let place = place.and_then(|(key, sequence)| Some((key, sequence.parse().ok()?)));
    let all = segments(sources, filter).await?;
    let found = place.and_then(|(key, sequence)| {
        Some((
            all.iter().find(|(_, segment)| key_of(segment) == key)?,
            sequence,
        ))
    });
    let Some(((shard, segment), sequence)) = found else {
        return Ok(None);
    };
    let first = read_segment(sources, (*shard, &segment.client_id), sequence, 1).await?;
    let queued = first.first().filter(|queued| queued.seq == sequence);
    Ok(queued.and_then(|queued| WaitingMessage::new(sources, segment, queued, usize::MAX)))
}

/// A segment's first messages by sequence number. One that has ended meanwhile has none.
async fn read_segment(
    sources: &Sources,
    (shard, id): (usize, &Arc<str>),
    from: u64,
    limit: usize,
) -> Result<Vec<TransferredMessage>, Failure> {
    let (mut messages, mut next) = (Vec::new(), Some(from));
    while let Some(from) = next.take().filter(|_| messages.len() < limit) {
        let probe = |to| Probe::ReadQueue(id.clone(), from, to);
        if let Some(page) = sources.shards.ask(shard, probe).await? {
            messages.extend(page.messages);
            next = page.next;
        }
    }
    messages.sort_by_key(|message| message.seq);
    messages.truncate(limit);
    Ok(messages)
}

async fn purge(sources: &Sources, filter: &str) -> Result<Purge, Failure> {
    let (began, all) = (Instant::now(), segments(sources, filter).await?);
    let purging = Vec::from_iter(
        all.iter()
            .map(|(_, segment)| purge_session(sources, &segment.client_id, began)),
    );
    // a segment that is gone may have moved to another node with its messages, so the purge is not complete
    let parts = try_join_all(purging).await?.into_iter();
    let purge: Purge = parts.map(Option::unwrap_or_default).sum();
    if purge.purged > 0 {
        let name = GroupName::of(filter);
        log::warn!(group = name.group, filter = name.filter, tenant = name.tenant, messages = purge.purged; "an operator has purged the backlog of a shared group");
    }
    Ok(purge)
}
