// SPDX-License-Identifier: Apache-2.0
//! Which events the shards give to a webhook, the presence topics and a program's hook.

use std::sync::Arc;

use corqtt_codec::{FilterSet, TopicName, namespace};
use corqtt_port::bridge::{Event, Kind};
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_settings::{EventName, Selection};
use corqtt_shards::outputs::{Outlet, Output};

use super::json::name_of;
use super::webhook::Webhook;

pub(super) const PRESENCE: [EventName; 2] = [EventName::Connected, EventName::Disconnected];

#[derive(Debug)]
pub(super) struct SelectingOutlet {
    output: Arc<Output>,
    selection: Selection,
    topics: FilterSet,
    webhook: Option<Arc<Webhook>>,
}

impl SelectingOutlet {
    /// For these events of all clients.
    pub(super) fn of_events(output: Arc<Output>, events: &[EventName]) -> Box<dyn Outlet> {
        let selection = Selection {
            events: events.to_vec(),
            topics: Vec::new(),
            tenant: Some(EVERY_TENANT.to_owned()),
        };
        Box::new(Self {
            output,
            selection,
            topics: FilterSet::default(),
            webhook: None,
        })
    }

    pub(super) fn of_webhook(webhook: Arc<Webhook>) -> Box<dyn Outlet> {
        let selection = webhook.endpoint().settings().selection.clone();
        Box::new(Self {
            output: webhook.health().metrics().output().clone(),
            topics: FilterSet::new(&selection.topics),
            selection,
            webhook: Some(webhook),
        })
    }
}

impl Outlet for SelectingOutlet {
    fn output(&self) -> &Arc<Output> {
        &self.output
    }

    fn takes_topic(&self, topic: &str) -> bool {
        let (own, topic) = namespace::split_topic(topic);
        // clients write below `$SYS` only the states of bridges
        self.selection.events.contains(&EventName::Publish)
            && self.selection.covers(own)
            && !topic.starts_with("$SYS/")
            && (self.topics.is_empty() || self.topics.matches(TopicName::trusted(topic)))
    }

    fn takes(&self, event: &Event<'_>) -> bool {
        // an action other than a publish is in Kafka's form
        !matches!(event.kind, Kind::Action(_))
            && name_of(&event.kind).is_some_and(|name| self.selection.events.contains(&name))
            && self.selection.covers(event.namespace())
    }

    fn is_sequenced(&self) -> bool {
        self.selection.has_presence()
    }

    fn takes_disconnects(&self) -> bool {
        self.selection.events.contains(&EventName::Disconnected)
    }

    fn delays_acks(&self) -> bool {
        true
    }

    fn is_blocked(&self, client_id: &str, _topic: Option<&str>) -> bool {
        self.webhook
            .as_ref()
            .is_some_and(|webhook| webhook.waiting().contains(client_id))
    }
}
