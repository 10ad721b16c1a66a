// SPDX-License-Identifier: Apache-2.0
//! Which events the shards give to Kafka, and in which lanes.

use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_port::bridge::{Action, Event, Kind};
use corqtt_shards::outputs::{Outlet, Output};

use super::metrics::Metrics;

/// It is not named after its Kafka topic, so that correcting `kafka-options.topic` keeps the order of a backlog.
const DEFAULT_LANE: &str = "";

#[derive(Debug)]
pub(super) struct KafkaOutlet(pub(super) Arc<Metrics>);

impl Outlet for KafkaOutlet {
    fn output(&self) -> &Arc<Output> {
        self.0.queue().output()
    }

    fn takes_topic(&self, topic: &str) -> bool {
        self.0.config.topics.take(namespace::split_topic(topic).1)
    }

    fn takes(&self, event: &Event<'_>) -> bool {
        match event.kind {
            Kind::Action(Action::Connect { .. } | Action::Disconnect { .. }) => {
                !self.0.config.has_sequence
            }
            Kind::Connected { .. } | Kind::Disconnected { .. } => self.0.config.has_sequence,
            Kind::Action(_) => true,
            Kind::Subscribed { .. } | Kind::Unsubscribed { .. } => false,
        }
    }

    fn takes_filter(&self, filter: &str) -> bool {
        self.0.config.filters.take(filter)
    }

    fn is_sequenced(&self) -> bool {
        self.0.config.has_sequence
    }

    fn delays_acks(&self) -> bool {
        self.0.config.acks_wait
    }

    fn lane(&self, topic: Option<&str>) -> &str {
        let routes = &self.0.config.routes;
        let route = topic.and_then(|topic| routes.find(namespace::split_topic(topic).1));
        let other = route.filter(|route| route.topic != routes.default_topic);
        other.map_or(DEFAULT_LANE, |route| &route.topic)
    }

    fn is_blocked(&self, _client_id: &str, topic: Option<&str>) -> bool {
        let lane = self.lane(topic);
        let others = &self.0.config.routes.other_topics;
        let other = others.iter().position(|name| name == lane);
        self.0.health.is_blocked(other.map_or(0, |at| at + 1))
    }
}
