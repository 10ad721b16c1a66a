// SPDX-License-Identifier: Apache-2.0
//! Who listens to a shard's events.

use corqtt_port::bridge::Audience;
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
    feed: Option<Feed>,
}

impl Observers {
    /// The bridge and the events thread attach themselves later.
    pub(crate) fn new(mailbox: Option<Sender<Event>>) -> Self {
        Self(mailbox.is_some().then(|| {
            Box::new(Attached {
                mailbox,
                feed: None,
            })
        }))
    }

    pub(super) fn open_feed(&mut self) -> &mut Feed {
        self.0
            .get_or_insert_default()
            .feed
            .get_or_insert_with(Feed::new)
    }

    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether anybody wants to hear of a publish to `topic`.
    #[inline]
    pub(crate) fn want(&self, topic: &str) -> bool {
        let is_taken = |feed: &Feed| feed.audience_of(topic) != Audience::NOBODY;
        self.0
            .as_ref()
            .is_some_and(|all| all.mailbox.is_some() || all.feed.as_ref().is_some_and(is_taken))
    }

    pub(super) fn mailbox(&self) -> Option<&Sender<Event>> {
        self.0.as_ref()?.mailbox.as_ref()
    }

    #[inline]
    pub(super) fn feed(&mut self) -> Option<&mut Feed> {
        self.0.as_mut()?.feed.as_mut()
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(
            self.0
                .as_ref()
                .is_none_or(|all| all.mailbox.is_some() || all.feed.is_some())
        );
    }
}
