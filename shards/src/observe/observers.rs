// SPDX-License-Identifier: Apache-2.0
//! Who listens to a shard's events.

use corqtt_port::events::Event;
use corqtt_port::lane::Sender;

use crate::observe::feed::Feed;

/// Those who hear of a shard's events.
#[derive(Debug, Default)]
pub(crate) struct Observers {
    pub(super) lane: Option<Sender<Event>>,
    pub(super) bridge: Option<Feed>,
}

impl Observers {
    /// For a shard that was given `lane`; a bridge attaches itself later.
    pub(crate) fn of(lane: Option<Sender<Event>>) -> Option<Box<Self>> {
        lane.is_some()
            .then(|| Box::new(Self { lane, bridge: None }))
    }

    /// Whether a publish to `topic` has to go through [`Shard::route_observed`].
    #[inline]
    pub(crate) fn want(&self, topic: &str) -> bool {
        let is_bridged = |feed: &Feed| feed.takes_topic(topic);
        self.lane.is_some() || self.bridge.as_ref().is_some_and(is_bridged)
    }
}
