// SPDX-License-Identifier: Apache-2.0
//! Who listens to a shard's events.

use corqtt_port::events::Event;
use corqtt_port::mailbox::Sender;

use crate::observe::feed::Feed;

/// Without any observer, an event costs the shard one branch.
#[derive(Debug)]
pub(crate) struct Observers(Option<Box<Attached>>);

#[derive(Debug, Default)]
struct Attached {
    /// The event mailbox of a program that embeds the shards.
    mailbox: Option<Sender<Event>>,
    bridge: Option<Feed>,
}

impl Observers {
    /// A bridge attaches itself later.
    pub(crate) fn new(mailbox: Option<Sender<Event>>) -> Self {
        Self(mailbox.is_some().then(|| {
            Box::new(Attached {
                mailbox,
                bridge: None,
            })
        }))
    }

    pub(super) fn attach_bridge(&mut self, feed: Feed) {
        self.0.get_or_insert_default().bridge = Some(feed);
    }

    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether anybody wants to hear of a publish to `topic`.
    #[inline]
    pub(crate) fn want(&self, topic: &str) -> bool {
        let is_bridged = |feed: &Feed| feed.takes_topic(topic);
        self.0
            .as_ref()
            .is_some_and(|all| all.mailbox.is_some() || all.bridge.as_ref().is_some_and(is_bridged))
    }

    pub(super) fn mailbox(&self) -> Option<&Sender<Event>> {
        self.0.as_ref()?.mailbox.as_ref()
    }

    #[inline]
    pub(super) fn bridge(&mut self) -> Option<&mut Feed> {
        self.0.as_mut()?.bridge.as_mut()
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(
            self.0
                .as_ref()
                .is_none_or(|all| all.mailbox.is_some() || all.bridge.is_some())
        );
    }
}
