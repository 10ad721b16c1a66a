// SPDX-License-Identifier: Apache-2.0
//! The table of a shard's distinct filters, looked up by text, with each filter's subscribers.
//!
//! A filter with wildcards has its entry here as well; the trie only finds the entries that a topic matches.

use compact_str::CompactString;

use crate::hash::TextHash;
use crate::index::Index;
use crate::remotes;
use crate::slab::{NONE, Slab};
use crate::subscribers::{Subscriber, SubscriberList};
use crate::subscription::ClientKey;

/// A filter without its `$share/GROUP/`, and all its subscribers.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) filter: CompactString,
    /// The non-shared subscribers on this shard.
    subscribers: Subscribers,
    /// The other shards and nodes that subscribe to the filter, as an index into the table of shard sets. Omits interest that
    /// only the route index holds.
    pub(crate) remotes: u32,
    /// The head of the linked list of the filter's shared groups, or `NONE`.
    pub(crate) groups: u32,
}

/// Most filters have one subscriber, which is stored inline. `Many` holds an index into [`Filters::many`].
#[derive(Debug, Default)]
enum Subscribers {
    #[default]
    None,
    One(Subscriber),
    Many(u32),
}

// A million filters must fit into 200 MB, including each client's list of its subscriptions.
const _: () = assert!(size_of::<Entry>() == 48);

impl Entry {
    /// Whether the filter has a non-shared subscriber on this shard.
    #[inline]
    pub(crate) const fn has_subscribers(&self) -> bool {
        !matches!(self.subscribers, Subscribers::None)
    }
}

impl Default for Entry {
    fn default() -> Self {
        Self {
            filter: CompactString::const_new(""),
            subscribers: Subscribers::None,
            remotes: remotes::EMPTY,
            groups: NONE,
        }
    }
}

#[derive(Debug, Default)]
struct Many {
    list: SubscriberList,
    /// How many of the subscribers are persistent sessions with QoS above 0. A publisher's acknowledgement waits until the
    /// message is stored for them.
    persistent: u32,
}

#[derive(Debug)]
pub(crate) struct Filters {
    hash: TextHash,
    entries: Slab<Entry>,
    many: Slab<Many>,
    index: Index,
}

impl Filters {
    pub(crate) fn new(hash: TextHash) -> Self {
        Self {
            hash,
            entries: Slab::default(),
            many: Slab::default(),
            index: Index::default(),
        }
    }

    /// How many distinct filters there are.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(crate) fn find(&self, filter: &str) -> Option<u32> {
        self.find_hashed(self.hash.of(filter), filter)
    }

    #[inline]
    fn find_hashed(&self, hash: u64, filter: &str) -> Option<u32> {
        self.index
            .find(hash, |at| self.entries[at].filter == filter)
    }

    pub(crate) fn slots_from(&self, from: u32) -> impl Iterator<Item = (u32, &Entry)> {
        self.entries.slots_from(from)
    }

    /// Returns the index of the filter's entry, and whether the entry is new.
    pub(crate) fn find_or_insert(&mut self, filter: &str) -> (u32, bool) {
        let hash = self.hash.of(filter);
        if let Some(at) = self.find_hashed(hash, filter) {
            return (at, false);
        }
        let at = self.entries.insert(Entry {
            filter: CompactString::new(filter),
            ..Entry::default()
        });
        self.index
            .insert(hash, at, |at| self.hash.of(&self.entries[at].filter));
        (at, true)
    }

    /// Whether the entry at `at` was removed. Its slot must not have been released yet.
    #[inline]
    pub(crate) fn is_free(&self, at: u32) -> bool {
        // a removed entry has an empty filter, which no valid filter is
        self.entries[at].filter.is_empty()
    }

    #[inline]
    pub(crate) fn entry(&self, at: u32) -> &Entry {
        &self.entries[at]
    }

    #[inline]
    pub(crate) fn entry_mut(&mut self, at: u32) -> &mut Entry {
        &mut self.entries[at]
    }

    /// Removes the entry if it has no subscribers, remote interest or groups left, and returns its filter. The slot is not
    /// reused until [`Self::release_before`] is called with a later `moment` (a logical time).
    pub(crate) fn remove_if_unwanted(&mut self, at: u32, moment: u64) -> Option<CompactString> {
        let entry = &self.entries[at];
        let unwanted = matches!(entry.subscribers, Subscribers::None)
            && entry.remotes == remotes::EMPTY
            && entry.groups == NONE;
        if !unwanted {
            return None;
        }
        let hash = self.hash.of(&entry.filter);
        self.index
            .remove(hash, at, |at| self.hash.of(&self.entries[at].filter));
        Some(self.entries.remove_at(at, moment).filter)
    }

    /// Allows the reuse of the slots of entries that were removed before the logical time `moment`.
    pub(crate) fn release_before(&mut self, moment: u64) {
        self.entries.release_before(moment);
    }

    #[inline]
    pub(crate) fn subscribers(&self, at: u32) -> &[Subscriber] {
        match &self.entries[at].subscribers {
            Subscribers::None => &[],
            Subscribers::One(one) => std::slice::from_ref(one),
            Subscribers::Many(many) => self.many[*many].list.as_slice(),
        }
    }

    pub(crate) fn subscriber_mut(&mut self, at: u32, position: u32) -> &mut Subscriber {
        match &mut self.entries[at].subscribers {
            Subscribers::None => unreachable!("a client's list names subscribers that exist"),
            Subscribers::One(one) => one,
            Subscribers::Many(many) => self.many[*many].list.at_mut(position),
        }
    }

    pub(crate) fn position(&self, at: u32, client: ClientKey) -> Option<u32> {
        match &self.entries[at].subscribers {
            Subscribers::None => None,
            Subscribers::One(one) => (one.client == client).then_some(0),
            Subscribers::Many(many) => self.many[*many].list.position(client),
        }
    }

    /// Whether a publisher must wait for any subscriber of the entry. `waits` decides that for one subscriber.
    pub(crate) fn persistent(&self, at: u32, waits: impl Fn(&Subscriber) -> bool) -> bool {
        match &self.entries[at].subscribers {
            Subscribers::None => false,
            Subscribers::One(one) => waits(one),
            Subscribers::Many(many) => self.many[*many].persistent > 0,
        }
    }

    /// Updates the count of subscribers that publishers wait for, after one subscriber of `at` changed from `was` to `is`.
    pub(crate) fn count_persistent(&mut self, at: u32, was: bool, is: bool) {
        if let Subscribers::Many(many) = self.entries[at].subscribers {
            let persistent = &mut self.many[many].persistent;
            *persistent = *persistent + u32::from(is) - u32::from(was);
        }
    }

    /// Adds a client that does not subscribe to the entry yet, and returns the subscriber's position.
    pub(crate) fn subscribe(
        &mut self,
        at: u32,
        subscriber: Subscriber,
        waits: impl Fn(&Subscriber) -> bool,
    ) -> u32 {
        let subscribers = &mut self.entries[at].subscribers;
        match subscribers {
            Subscribers::None => {
                *subscribers = Subscribers::One(subscriber);
                0
            }
            Subscribers::One(one) => {
                let mut many = Many {
                    persistent: u32::from(waits(one)),
                    ..Many::default()
                };
                many.list.push(*one);
                many.persistent += u32::from(waits(&subscriber));
                let position = many.list.push(subscriber);
                *subscribers = Subscribers::Many(self.many.insert(many));
                position
            }
            Subscribers::Many(many) => {
                let many = &mut self.many[*many];
                many.persistent += u32::from(waits(&subscriber));
                many.list.push(subscriber)
            }
        }
    }

    /// Removes the subscriber at `position`. Returns the subscriber that moved into that position, if any.
    pub(crate) fn unsubscribe(
        &mut self,
        at: u32,
        position: u32,
        waits: impl Fn(&Subscriber) -> bool,
    ) -> Option<Subscriber> {
        let subscribers = &mut self.entries[at].subscribers;
        let Subscribers::Many(many_at) = *subscribers else {
            *subscribers = Subscribers::None;
            return None;
        };
        let many = &mut self.many[many_at];
        let removed = many.list.swap_remove(position);
        many.persistent -= u32::from(waits(&removed));
        let moved = many.list.as_slice().get(position as usize).copied();
        if let [one] = many.list.as_slice() {
            *subscribers = Subscribers::One(*one);
            self.many.remove(many_at);
        }
        moved
    }
}
