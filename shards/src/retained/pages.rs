// SPDX-License-Identifier: Apache-2.0
//! One connection's subscriptions that are still getting retained messages, and how far each has come.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::Version;
use corqtt_port::routes::{RetainedAsk, RetainedPage};
use corqtt_session::{AckKey, Counted};
use corqtt_topics::{Cursor, ShardId, Stamp, Stamped, Subscription};

use crate::mqtt::filters::Wanting;
use crate::route::waiter::Waiter;
use crate::slot::SessionSlot;

/// Bytes of SUBSCRIBE packets that may wait for each subscription that may, beside the last packet.
const WAITING_BYTES: usize = 64;

/// The subscriptions of one connection that still get retained messages.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// Only the first one is being served.
    pub(super) queue: VecDeque<Paging>,
    /// Behind it. What a hundred thousand filters would take in the queue is built and thrown away in no single turn.
    pub(super) rest: VecDeque<Rest>,
    /// Subscriptions in it,
    pub(super) waiting: usize,
    /// and bytes of all their SUBSCRIBEs.
    pub(super) waiting_bytes: usize,
    /// Those that count, by filter: a subscription made again gets everything again, one that has ended nothing more.
    pub(super) counting: HashMap<Arc<str>, Counting>,
    /// By hashes of topics, which can have 64 KiB each.
    pub(super) seen: HashMap<u64, Seen>,
    pub(super) seen_bytes: Counted,
    /// A SUBACK that waits for the first pages.
    pub(super) first: Option<First>,
    /// On the ready list of the page table.
    pub(super) listed: bool,
}

/// The newest retained message of a topic that came live. Pagings of that time skip what is not newer. Something may be: its
/// publisher did not know of the subscription yet.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) stamp: Stamp,
    /// Number of the last paging then.
    pub(super) upto: u64,
}

/// Numbers of the first and last paging of a filter since it was subscribed to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counting {
    first: u64,
    last: u64,
}

/// A SUBACK waits until each shard was asked for the first page of its filters: who has seen it and then publishes comes
/// behind what was retained before `[MQTT-4.6.0-6] [MQTT5-4.6.0-6]`.
#[derive(Debug)]
pub(super) struct First {
    /// Owed one answer by this.
    pub(super) ack: AckKey,
    pub(super) session: SessionSlot,
    pub(super) generation: u32,
    /// Number of its last paging.
    pub(super) upto: u64,
}

/// A subscription that gets retained messages.
#[derive(Debug)]
pub(super) struct Paging {
    pub(super) number: u64,
    /// Without `$share/GROUP/`.
    pub(super) filter: Arc<str>,
    pub(super) sub: Subscription,
    /// The store is to hear of its end.
    pub(super) is_noted: bool,
    /// Its SUBACK, which leaves first; `None`: it left at once.
    pub(super) after: Option<AckKey>,
    /// Still to be asked; the last one is being asked now.
    pub(super) shards: Vec<usize>,
    /// A page was not the shard's last.
    pub(super) goes_on: bool,
    /// Where the next page begins.
    pub(super) cursor: Cursor,
    /// It was asked for.
    pub(super) is_asked: bool,
    /// Of the last page, not sent yet.
    pub(super) messages: VecDeque<Stamped>,
    /// What it takes beside them.
    pub(super) bytes: Counted,
}

/// It waits for items of other shards: for each, the last one.
#[derive(Debug)]
pub(crate) struct Late {
    pub(super) what: AskOrPage,
    pub(super) behind: Vec<(ShardId, u64)>,
}

#[derive(Debug)]
pub(super) enum AskOrPage {
    Ask(RetainedAsk),
    Page(RetainedPage),
}

/// Filters of a SUBSCRIBE that are not in the queue yet.
#[derive(Debug)]
pub(super) struct Rest {
    /// As on the wire, all of the packet; it counts against `memory-max`.
    pub(super) filters: Bytes,
    pub(super) version: Version,
    /// Those that get retained messages.
    pub(super) wanted_filters: Wanting,
    /// How many of them are done.
    pub(super) done: usize,
    /// Number of the first paging.
    pub(super) number: u64,
    pub(super) after: Option<AckKey>,
}

impl First {
    pub(super) fn waiter(self) -> Waiter {
        Waiter::Ack {
            session: self.session,
            generation: self.generation,
            key: self.ack,
        }
    }
}

impl Pages {
    /// Whether a filter may be among them; those of a long SUBSCRIBE that wait behind the queue are not looked through.
    pub(crate) fn may_have(&self, filter: &str) -> bool {
        self.counting.contains_key(filter) || !self.rest.is_empty()
    }

    /// The subscription that asked for a page, if it still does.
    pub(super) fn expecting(&mut self, number: u64) -> Option<&mut Paging> {
        // numbers ascend
        let at = self
            .queue
            .binary_search_by_key(&number, |paging| paging.number);
        self.queue.get_mut(at.ok()?)
    }

    pub(super) fn push(&mut self, mut paging: Paging) {
        let number = paging.number;
        if let Some((filter, _)) = self.counting.get_key_value(&paging.filter) {
            // once, however often it comes
            paging.filter = filter.clone();
        } else {
            paging.bytes = Counted::new(size_of::<Paging>() + paging.filter.len());
        }
        let (first, last) = (number, number);
        let counting = self.counting.entry(paging.filter.clone());
        counting.or_insert(Counting { first, last }).last = last;
        self.queue.push_back(paging);
    }

    /// Whether more waits than `max` subscriptions are.
    pub(super) fn is_beyond(&self, max: usize) -> bool {
        let last = self.rest.back().map_or(0, |rest| rest.filters.len());
        self.waiting > max || self.waiting_bytes - last > max * WAITING_BYTES
    }

    /// Whether the filter of a paging is still subscribed to.
    pub(super) fn counts(&self, paging: &Paging) -> bool {
        let counting = self.counting.get(&paging.filter);
        counting.is_some_and(|counting| counting.first <= paging.number)
    }

    /// The first paging is over. Its filter, if it was the last one of that and the store is to hear of it.
    pub(super) fn finish(&mut self) -> Option<Arc<str>> {
        let paging = self.queue.pop_front()?;
        if self.counting.get(&paging.filter)?.last != paging.number {
            return None;
        }
        self.counting.remove(&paging.filter);
        paging.is_noted.then_some(paging.filter)
    }

    /// The connection is over. What the client had no room for is looked up again for the next one, since newer messages may
    /// come live until then.
    pub(super) fn rewind(&mut self, shard_of: impl Fn(&str) -> usize) {
        self.listed = false;
        self.seen = HashMap::new();
        self.seen_bytes = Counted::default();
        self.rest.iter_mut().for_each(|rest| rest.after = None);
        for paging in &mut self.queue {
            paging.after = None;
            paging.rewind(&shard_of);
        }
    }
}

impl Paging {
    pub(super) fn add(&mut self, messages: Vec<Stamped>, next: Option<Cursor>) {
        self.messages.extend(messages);
        if next.is_none() {
            self.shards.pop();
        }
        self.goes_on |= next.is_some();
        self.cursor = next.unwrap_or_default();
        self.is_asked = false;
    }

    pub(super) fn rewind(&mut self, shard_of: impl Fn(&str) -> usize) {
        self.is_asked = false;
        if let Some((first, _)) = self.messages.front() {
            self.cursor = Cursor::before(&first.topic);
        }
        // those of a shard lie together, and those of the last one may not be all
        for (message, _) in std::mem::take(&mut self.messages).iter().rev() {
            let shard = shard_of(&message.topic);
            if self.shards.last() != Some(&shard) {
                self.shards.push(shard);
            }
        }
    }
}
