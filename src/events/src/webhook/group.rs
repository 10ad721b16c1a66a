// SPDX-License-Identifier: Apache-2.0
//! Events that are sent one request after the other. A client's events are all in one group, which keeps their order.

use std::cmp::Reverse;
use std::rc::Rc;

use bytes::Bytes;
use corqtt_codec::namespace;
use corqtt_settings::Selection;
use corqtt_settings::sources::EVERY_TENANT;
use foldhash::HashMap;
use tokio::time::Instant;

use super::endpoint::Failure;
use crate::delivery::Sequence;

/// A batch takes no further event once its body has this size. Many servers refuse more than 1 MiB.
const BODY_BYTES: usize = 512 << 10;

#[derive(Debug)]
pub(super) struct Item {
    /// The position in its loan, or the index in a page of its client's list.
    pub(super) position: u64,
    /// A hash of the event and of its first node and offset, so it is the same after a restart or a hand-over.
    pub(super) id: u128,
    pub(super) client_id: Rc<str>,
    pub(super) json: Bytes,
}

impl Item {
    /// The namespace of the event's client, or the name of the tenant into which another one has published.
    pub(super) fn tenant(&self) -> Option<String> {
        namespace::split_id(&self.client_id)
            .0
            .map(str::to_owned)
            .or_else(|| tenant_in(&self.json))
    }

    /// Whether the event is of the webhook's tenant. That may have changed since the event was queued.
    pub(super) fn is_selected(&self, selection: &Selection) -> bool {
        selection.tenant.as_deref() == Some(EVERY_TENANT)
            || selection.covers(self.tenant().as_deref())
    }
}

/// The member `tenant` of an event.
pub(super) fn tenant_in(json: &[u8]) -> Option<String> {
    // saves parsing most events
    str::from_utf8(json)
        .ok()
        .filter(|text| text.contains("\"tenant\":"))?;
    let event: serde_json::Value = serde_json::from_slice(json).ok()?;
    event.get("tenant")?.as_str().map(str::to_owned)
}

/// The failures of a group's first event.
#[derive(Debug)]
pub(super) struct Failing {
    pub(super) last: Failure,
    pub(super) count: u32,
    pub(super) since: Instant,
    /// How many events the receiver had accepted at the first failure.
    pub(super) accepted: u64,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) events: Sequence<Item>,
    pub(super) failing: Option<Failing>,
}

impl Group {
    /// Of its first event.
    pub(super) fn client_id(&self) -> &str {
        self.events
            .pending
            .front()
            .map_or("", |item| &item.client_id)
    }

    pub(super) fn len(&self) -> usize {
        self.events.pending.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.pending.is_empty()
    }

    /// The namespace of its first event's client, or else that client's id: whose trouble its failures may be.
    pub(super) fn tenant_or_client(&self) -> &str {
        namespace::split_id(self.client_id())
            .0
            .unwrap_or_else(|| self.client_id())
    }

    pub(super) fn failures(&self) -> u32 {
        self.failing.as_ref().map_or(0, |failing| failing.count)
    }

    /// One group for each client. The first one keeps the failures.
    pub(super) fn split(self) -> Vec<Self> {
        let mut groups = by_client(self.events.pending);
        groups.sort_unstable_by_key(|group| group.events.pending[0].position);
        if let Some(first) = groups.first_mut() {
            first.failing = self.failing;
        }
        groups
    }
}

/// The request for the first of `items`: how many it has, its id and its body.
pub(super) fn request<'a>(
    items: impl Iterator<Item = &'a Item>,
    batch: usize,
) -> (usize, u128, Vec<u8>) {
    let (mut count, mut id, mut body) = (0, 0, Vec::with_capacity(512));
    for item in items.take(batch) {
        if batch > 1 {
            body.push(if count == 0 { b'[' } else { b',' });
        }
        body.extend_from_slice(&item.json);
        (count, id) = (count + 1, id ^ item.id);
        if body.len() >= BODY_BYTES {
            break;
        }
    }
    body.extend((batch > 1).then_some(b']'));
    (count, id, body)
}

/// Clients share a group as long as it fits into one batch. The longest groups come first, since they take longest.
pub(super) fn groups(items: Vec<Item>, batch: usize) -> Vec<Group> {
    let mut clients = by_client(items);
    clients.sort_unstable_by_key(|group| (Reverse(group.len()), group.events.pending[0].position));
    let mut groups: Vec<Group> = Vec::new();
    for client in clients {
        match groups.last_mut() {
            Some(last) if last.len() + client.len() <= batch => {
                last.events.pending.extend(client.events.pending)
            }
            _ => groups.push(client),
        }
    }
    for group in &mut groups {
        group
            .events
            .pending
            .make_contiguous()
            .sort_unstable_by_key(|item| item.position);
    }
    groups
}

pub(super) fn by_client(items: impl IntoIterator<Item = Item>) -> Vec<Group> {
    let mut groups = HashMap::<_, Group>::default();
    for item in items {
        groups
            .entry(item.client_id.clone())
            .or_default()
            .events
            .pending
            .push_back(item);
    }
    groups.into_values().collect()
}
