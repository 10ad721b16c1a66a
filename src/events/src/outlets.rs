// SPDX-License-Identifier: Apache-2.0
//! Copies each event into the buffers of the exporters that take it.

use std::sync::Arc;

use corqtt_codec::{TopicFilter, TopicName, namespace};
use corqtt_port::bridge::{Action, Audience, Batch, Event, Kind};
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_settings::{BufferFull, EventName, Selection};

use super::json::name_of;
use super::webhook::Endpoint;
use crate::buffer::{Buffer, Writer, Writes};

/// The way into one exporter's buffer.
#[derive(Clone, Debug)]
pub(super) struct Outlet {
    writer: Writer,
    role: Role,
    selection: Selection,
    /// The size of a webhook's buffer with `full: refuse`.
    refuses_above: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Bridge,
    Topics,
    Webhook,
    Hook,
}

const PRESENCE: &[EventName] = &[EventName::Connected, EventName::Disconnected];

impl Outlet {
    /// The bridge also gets the entries that the shards have chosen for it.
    pub(super) fn bridge(writer: Writer, has_sequence: bool) -> Self {
        Self::new(
            writer,
            Role::Bridge,
            if has_sequence { PRESENCE } else { &[] },
        )
    }

    pub(super) fn topics(buffer: &Buffer) -> Self {
        Self::new(buffer.writer().clone(), Role::Topics, PRESENCE)
    }

    pub(super) fn hook(buffer: &Buffer) -> Self {
        let writer = buffer.writer().clone();
        let subscriptions = [EventName::Subscribed, EventName::Unsubscribed];
        Self::new(writer, Role::Hook, &[PRESENCE, &subscriptions].concat())
    }

    pub(super) fn webhook(writer: Writer, endpoint: &Endpoint) -> Self {
        let limits = endpoint.limits();
        Self {
            writer,
            role: Role::Webhook,
            selection: endpoint.settings().selection.clone(),
            refuses_above: (limits.full == BufferFull::Refuse)
                .then(|| limits.capacity_bytes(Writes::Soon)),
        }
    }

    fn new(writer: Writer, role: Role, events: &[EventName]) -> Self {
        Self {
            writer,
            role,
            selection: Selection {
                events: events.to_vec(),
                topics: Vec::new(),
                tenant: Some(EVERY_TENANT.to_owned()),
            },
            refuses_above: None,
        }
    }

    pub(super) fn has_presence(&self) -> bool {
        self.selection.has_presence()
    }

    pub(super) fn is_numbered_bridge(&self) -> bool {
        self.role == Role::Bridge && self.has_presence()
    }

    pub(super) fn takes(&self, name: EventName) -> bool {
        self.selection.events.contains(&name)
    }

    pub(super) fn takes_topic(&self, topic: &str) -> bool {
        let (filters, (own, topic)) = (&self.selection.topics, namespace::split_topic(topic));
        let matches =
            |filter: &String| TopicFilter::trusted(filter).matches(TopicName::trusted(topic));
        // clients write below `$SYS` only the states of bridges
        self.takes(EventName::Publish)
            && self.selection.covers(own)
            && !topic.starts_with("$SYS/")
            && (filters.is_empty() || filters.iter().any(matches))
    }

    /// Whether a QoS 1 or 2 publish is refused, which is then counted. `bytes` includes all that is on its way here.
    pub(super) fn refuses(&self, topic: &str, bytes: impl FnOnce() -> usize) -> bool {
        let refuses =
            self.refuses_above.is_some() && self.takes_topic(topic) && !self.has_room(bytes());
        if refuses {
            self.writer.metrics().backlog.count_refused();
        }
        refuses
    }

    fn has_room(&self, bytes: usize) -> bool {
        let backlog = &self.writer.metrics().backlog;
        backlog.has_room(bytes, 0, false)
            && self
                .refuses_above
                .is_none_or(|limit| backlog.total_bytes() + bytes as u64 <= limit)
    }

    /// Whether the buffer takes `event`, which is then counted in its backlog.
    fn admit(&self, event: &Event<'_>, bytes: usize) -> bool {
        let (is_wanted, is_promised) = match &event.kind {
            // the shard has asked `refuses`, and has acknowledged the publish
            Kind::Action(Action::Publish(publish)) => (
                self.takes_topic(publish.topic),
                publish.qos > 0 && self.refuses_above.is_some(),
            ),
            kind => (
                name_of(kind).is_some_and(|name| self.takes(name))
                    && self.selection.covers(event.namespace()),
                false,
            ),
        };
        let backlog = &self.writer.metrics().backlog;
        let is_admitted = is_wanted && (is_promised || self.has_room(bytes));
        if is_admitted {
            backlog.add(bytes as u64);
        } else if is_wanted {
            backlog.count_dropped(1);
        }
        is_admitted
    }
}

/// All outlets, each with the entries that it has been given since the last flush.
#[derive(Debug, Default)]
pub(super) struct Outlets {
    all: Arc<[Outlet]>,
    entries: Vec<Vec<u8>>,
}

impl Outlets {
    pub(super) fn new(all: Arc<[Outlet]>) -> Self {
        Self {
            entries: vec![Vec::new(); all.len()],
            all,
        }
    }

    /// `bytes` is the encoded `event`.
    pub(super) fn push(&mut self, audience: Audience, event: &Event<'_>, bytes: &[u8]) {
        for (outlet, entries) in self.all.iter().zip(&mut self.entries) {
            if audience.bridge && outlet.role == Role::Bridge
                || audience.events && outlet.admit(event, bytes.len())
            {
                entries.extend_from_slice(bytes);
            }
        }
    }

    pub(super) fn push_to_writers(&mut self) {
        for (outlet, entries) in self.all.iter().zip(&mut self.entries) {
            if !entries.is_empty() {
                outlet.writer.push(std::mem::take(entries));
            }
        }
    }

    /// Has the bridge confirm a shard's batch, once all that was flushed is durable.
    pub(super) fn confirm(&self, shard: usize, number: u64) {
        if let Some(bridge) = self.writer(Role::Bridge) {
            bridge.push_batch(
                shard,
                Batch {
                    number,
                    is_awaited: true,
                    entries: Vec::new(),
                },
            );
        }
    }

    pub(super) fn numbers_bridge(&self) -> bool {
        self.all.iter().any(Outlet::is_numbered_bridge)
    }

    /// The buffers that get `client.disconnected`.
    pub(super) fn of_disconnects(&self) -> impl Iterator<Item = &Writer> {
        self.all
            .iter()
            .filter(|outlet| outlet.takes(EventName::Disconnected))
            .map(|outlet| &outlet.writer)
    }

    /// The size of the events that wait to be published as topics.
    pub(super) fn unpublished_bytes(&self) -> u64 {
        self.writer(Role::Topics)
            .map_or(0, |writer| writer.metrics().backlog.total_bytes())
    }

    fn writer(&self, role: Role) -> Option<&Writer> {
        self.all
            .iter()
            .find(|outlet| outlet.role == role)
            .map(|outlet| &outlet.writer)
    }
}
