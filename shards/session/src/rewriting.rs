// SPDX-License-Identifier: Apache-2.0
//! The topics of a client whose listener rewrites them.
//!
//! The router has only the broker's layout. The session knows which of its filters were rewritten, because only their
//! deliveries are rewritten back: a client that subscribes in the broker's layout gets that layout.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use corqtt_codec::namespace::split_share;
use corqtt_codec::{PublishProperties, Rewrites, TopicName};

use crate::held::Counted;
use crate::{Session, View};

/// The memory of a rewritten filter without its text.
const FILTER_BYTES: usize = 48;
/// The memo of a longer topic is freed after its message.
const MEMO_BYTES_MAX: usize = 256;

/// The last topic of one direction with its rewritten form, since most clients repeat their topics.
#[derive(Debug, Default)]
pub struct TopicMemo {
    topic: String,
    /// Empty if the topic stays as it is.
    rewritten: String,
}

impl TopicMemo {
    #[inline]
    fn is_of(&self, topic: &str) -> bool {
        self.topic == topic
    }

    /// Returns the empty buffer for the rewritten form.
    fn begin(&mut self, topic: &str) -> &mut String {
        topic.clone_into(&mut self.topic);
        self.rewritten.clear();
        &mut self.rewritten
    }

    /// `None`: the topic stays as it is.
    #[inline]
    #[must_use]
    pub fn rewritten(&self) -> Option<TopicName<'_>> {
        (!self.rewritten.is_empty()).then(|| TopicName::trusted(&self.rewritten))
    }

    #[inline]
    pub(crate) fn free_if_large(&mut self) {
        if self.topic.capacity() > MEMO_BYTES_MAX {
            *self = Self::default();
        }
    }
}

/// A session's rewritten filters, in the broker's layout and without a tenant's namespace.
#[derive(Debug, Default)]
struct Filters {
    /// Each is a filter, NUL, and `$share/GROUP/` or nothing.
    keys: BTreeSet<Box<str>>,
    /// The sets of levels that some filter has had as `+`. A look-up tries each, so it does not grow with the filters.
    wildcards: Vec<u32>,
    held: Counted,
}

impl Filters {
    fn key(full: &str) -> String {
        let (share, filter) = split_share(full);
        [filter, "\0", share].concat()
    }

    fn set(&mut self, full: &str, is_rewritten: bool) -> bool {
        let (key, bytes) = (Self::key(full), FILTER_BYTES + full.len());
        if self.keys.contains(&*key) == is_rewritten {
            return false;
        }
        if !is_rewritten {
            self.held = Counted::new(self.held.bytes() - bytes);
            return self.keys.remove(&*key);
        }
        let levels = split_share(full).1.split('/').zip(0..u32::BITS);
        let wildcards = levels.filter(|(level, _)| *level == "+");
        let wildcards = wildcards.map(|(_, at)| 1u32 << at).sum::<u32>();
        if !self.wildcards.contains(&wildcards) {
            self.wildcards.push(wildcards);
        }
        self.held = Counted::new(self.held.bytes() + bytes);
        self.keys.insert(key.into())
    }

    /// `topic` matches a pattern, which bounds its levels. `scratch` is left as it is.
    fn match_topic(&self, topic: &str, scratch: &mut String) -> bool {
        let start = scratch.len();
        self.wildcards.iter().any(|wildcards| {
            for (level, at) in topic.split('/').zip(0..u32::BITS) {
                scratch.push_str(if wildcards >> at & 1 == 1 { "+" } else { level });
                scratch.push('/');
            }
            scratch.pop();
            scratch.push('\0');
            let key = &scratch[start..];
            let mut from = (self.keys).range::<str, _>((Bound::Included(key), Bound::Unbounded));
            let is_found = from.next().is_some_and(|next| next.starts_with(key));
            scratch.truncate(start);
            is_found
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Rewriting {
    /// Those of the connection's listener.
    pub(crate) rewrites: Option<Arc<Rewrites>>,
    /// They outlive the connection.
    filters: Filters,
    published: TopicMemo,
    pub(crate) delivered: TopicMemo,
}

impl Rewriting {
    /// Makes `delivered` the memo of this topic.
    #[inline]
    pub(crate) fn look_up_delivery(&mut self, topic: &str) {
        if !self.delivered.is_of(topic) {
            self.rewrite_delivery(topic);
        }
    }

    #[inline(never)]
    fn rewrite_delivery(&mut self, topic: &str) {
        let text = self.delivered.begin(topic);
        let is_rewritten = (self.rewrites.as_ref())
            .is_some_and(|rewrites| rewrites.push_for_client(topic, text))
            && self.filters.match_topic(topic, text);
        if !is_rewritten {
            text.clear();
        }
    }

    /// The properties of a rewritten delivery; `None` unless they have a Response Topic to rewrite.
    pub(crate) fn properties_for_client(&self, properties: &[u8]) -> Option<Vec<u8>> {
        let (block, mut shown) = (PublishProperties::from_forwarded(properties), String::new());
        let answers_at = block.response_topic()?.as_str();
        (self.rewrites.as_ref()?)
            .push_for_client(answers_at, &mut shown)
            .then(|| block.with_response_topic(&shown))
    }

    /// What is left after the connection.
    pub(crate) fn into_closed(self) -> Option<Self> {
        (!self.filters.keys.is_empty()).then(|| Self {
            filters: self.filters,
            ..Self::default()
        })
    }
}

impl Session {
    #[inline]
    fn rewriting(&self) -> Option<&Rewriting> {
        self.topics.as_ref()?.rewriting.as_deref()
    }

    #[inline]
    pub(crate) fn rewriting_mut(&mut self) -> Option<&mut Rewriting> {
        self.topics.as_mut()?.rewriting.as_deref_mut()
    }

    fn begin_rewriting(&mut self) -> &mut Rewriting {
        let topics = self.topics.get_or_insert_default();
        topics.rewriting.get_or_insert_default()
    }

    /// The pairs of the current connection's listener.
    #[inline]
    #[must_use]
    pub fn rewrites(&self) -> Option<&Rewrites> {
        self.rewriting()?.rewrites.as_deref()
    }

    /// Call it for each new connection, before [`Session::open`]. The pairs apply until [`Session::close`].
    pub fn set_rewrites(&mut self, rewrites: Option<Arc<Rewrites>>) {
        if rewrites.is_some() || self.rewrites().is_some() {
            self.begin_rewriting().rewrites = rewrites;
            self.set_sees_all_tenants(self.view() == View::AllTenants);
        }
    }

    /// Rewrites a topic that the client publishes to. Give the result back with [`Self::put_published`].
    #[inline]
    pub fn take_published(&mut self, topic: TopicName<'_>) -> TopicMemo {
        let Some(rewriting) = self.rewriting_mut() else {
            return TopicMemo::default();
        };
        let (mut memo, topic) = (std::mem::take(&mut rewriting.published), topic.as_str());
        if let Some(rewrites) = rewriting.rewrites.as_ref().filter(|_| !memo.is_of(topic)) {
            rewrites.push_for_broker(topic, memo.begin(topic));
        }
        memo
    }

    #[inline]
    pub fn put_published(&mut self, mut memo: TopicMemo) {
        memo.free_if_large();
        if let Some(rewriting) = self.rewriting_mut() {
            rewriting.published = memo;
        }
    }

    #[inline]
    #[must_use]
    pub fn has_rewritten_filters(&self) -> bool {
        self.rewriting()
            .is_some_and(|rewriting| !rewriting.filters.keys.is_empty())
    }

    /// Notes whether the client has sent this filter in its own layout. Returns whether that is a change.
    pub fn set_rewritten(&mut self, filter: &str, is_rewritten: bool) -> bool {
        let rewriting = self.begin_rewriting();
        rewriting.delivered = TopicMemo::default();
        rewriting.filters.set(filter, is_rewritten)
    }

    #[must_use]
    pub fn is_rewritten(&self, filter: &str) -> bool {
        self.rewriting()
            .is_some_and(|rewriting| rewriting.filters.keys.contains(&*Filters::key(filter)))
    }

    /// The filters that [`Self::set_rewritten`] has noted.
    pub fn rewritten_filters(&self) -> impl Iterator<Item = String> {
        let keys = self.rewriting().into_iter().flat_map(|of| &of.filters.keys);
        keys.filter_map(|key| key.split_once('\0'))
            .map(|(filter, share)| [share, filter].concat())
    }
}
