// SPDX-License-Identifier: Apache-2.0
//! The queue of a session on this node.

use std::iter::Sum;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_port::handover::SessionKind;
use corqtt_session::TransferredMessage;
use corqtt_shards::Probe;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::{no_session, rfc3339};
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::sources::Sources;

pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// How long one request purges. It leaves a peer time to answer.
const PURGE_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) const QUEUE: NodeRequest<Reading, QueuePage> =
    NodeRequest::slow("Queue", |sources, reading| Box::pin(read(sources, reading)));
pub(crate) const PURGE: NodeRequest<String, Purge> =
    NodeRequest::slow("Purge", |sources, id| Box::pin(purge(sources, id)));

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) id: String,
    pub(crate) from: u64,
    pub(crate) limit: usize,
    /// Only the message at `from`, with its whole payload.
    pub(crate) is_single: bool,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct QueuePage {
    items: Vec<QueuedMessage>,
    /// The `from` of the next page.
    next: Option<u64>,
}

/// A message that waits for a client. In a list, its payload is cut at 16 KiB.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct QueuedMessage {
    sequence: u64,
    /// Set for a message in flight.
    packet_id: Option<u16>,
    /// `null` for a message in flight that will never be sent again, and is therefore not kept.
    topic: Option<String>,
    qos: u8,
    retain: bool,
    expires_at: Option<String>,
    #[serde(flatten)]
    payload: Payload,
}

impl QueuedMessage {
    fn new(queued: &TransferredMessage, scope: &Scope, payload_bytes_max: usize) -> Self {
        let message = queued.message.as_deref();
        let payload = message.map_or(&[][..], |message| &message.payload);
        Self {
            sequence: queued.seq,
            packet_id: queued.packet_id.map(|id| id.value()),
            topic: message.map(|message| scope.written(&message.topic)),
            qos: queued.delivery.qos.bits(),
            retain: queued.delivery.retain,
            expires_at: message
                .and_then(|message| message.expires_at_ms)
                .map(rfc3339),
            payload: Payload::cut(payload, payload_bytes_max),
        }
    }
}

/// The qualified form of an id that a client can have.
fn client_id(sources: &Sources, id: &str) -> Result<Arc<str>, Failure> {
    let qualified = Some(sources.scope.id(id)).filter(|id| !SessionKind::of(id).is_queue_only());
    qualified.ok_or_else(|| no_session(id))
}

async fn read(sources: &Sources, reading: &Reading) -> Result<QueuePage, Failure> {
    let &Reading {
        ref id,
        from,
        limit,
        is_single,
    } = reading;
    let qualified = client_id(sources, id)?;
    let (mut items, mut next) = (Vec::<QueuedMessage>::new(), Some(from));
    // one message more shows whether there is a next page
    while let Some(from) = next.filter(|_| items.len() <= limit) {
        let probe = |to| Probe::ReadQueue(qualified.clone(), from, to);
        let read = sources.shards.ask_owner(probe).await?;
        let (_, page) = read.ok_or_else(|| no_session(id))?;
        if is_single {
            let wanted = page.messages.iter().filter(|queued| queued.seq == from);
            items.extend(
                wanted.map(|queued| QueuedMessage::new(queued, &sources.scope, usize::MAX)),
            );
            break;
        }
        let wanted = page.messages.iter().take(limit + 1 - items.len());
        items.extend(
            wanted.map(|queued| QueuedMessage::new(queued, &sources.scope, PAYLOAD_BYTES_MAX)),
        );
        next = page.next;
    }
    let next = items
        .get(limit)
        .map(|message| message.sequence.max(from + 1));
    items.truncate(limit);
    Ok(QueuePage { items, next })
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Purge {
    pub(super) purged: u64,
    /// False if the queue was too long for one request; repeat it.
    pub(super) complete: bool,
}

impl Sum for Purge {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let (purged, complete) = parts.fold((0, true), |(purged, complete), part| {
            (purged + part.purged, complete && part.complete)
        });
        Self { purged, complete }
    }
}

pub(super) async fn purge(sources: &Sources, id: &str) -> Result<Purge, Failure> {
    let purge = purge_session(sources, &client_id(sources, id)?, Instant::now()).await?;
    purge.ok_or_else(|| no_session(id))
}

/// Purges for a request that `began` then. `None`: this node has no session with this qualified id.
pub(super) async fn purge_session(
    sources: &Sources,
    id: &Arc<str>,
    began: Instant,
) -> Result<Option<Purge>, Failure> {
    let probes = &sources.shards;
    let (mut purged, mut next) = (0, Some(u64::MAX));
    while let Some(upto) = next.filter(|_| began.elapsed() < PURGE_TIME_MAX) {
        let probe = |to| Probe::Purge(id.clone(), upto, to);
        let Some((shard, step)) = probes.ask_owner(probe).await? else {
            let complete = false;
            return Ok((purged > 0).then_some(Purge { purged, complete }));
        };
        if step.is_refused {
            return Err(Failure::conflict(
                "the session is moving to another node, or its node is cut off; try again",
            ));
        }
        probes.ask(shard, Probe::Commit).await?;
        (purged, next) = (purged + step.messages, step.next);
    }
    sources.api.scans.clear();
    Ok(Some(Purge {
        purged,
        complete: next.is_none(),
    }))
}
