// SPDX-License-Identifier: Apache-2.0
//! The last retained message of each topic that belongs to this shard.
//!
//! Topics are kept in the order of their bytes, in which everything below a level lies together. So a filter is looked
//! up by seeking: over whole levels that cannot match, instead of through them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use compact_str::CompactString;
use corqtt_codec::{Message, QoS, TopicFilter, TopicName};

use crate::heap_bytes;
use removed::Removed;

mod digests;
mod removed;

pub use digests::{Digests, Parts};

/// When and where a retained message was published: the newest one stays. No two messages have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Stamp {
    /// Above all that its node had seen (ns).
    pub time: u64,
    /// Decides between equal times of two nodes.
    pub origin: u64,
}

impl Stamp {
    /// The one behind it, which no message has.
    const fn next(self) -> Self {
        Self {
            time: self.time,
            origin: self.origin.saturating_add(1),
        }
    }
}

/// A shard's part of the retained messages; owned by that shard.
#[derive(Debug, Default)]
pub struct Retained {
    messages: BTreeMap<CompactString, Entry>,
    bytes: usize,
    /// How many of them the broker says of itself, and their bytes.
    system: usize,
    system_bytes: usize,
    /// Bytes of payloads of [`LARGE_PAYLOAD_BYTES_MIN`] and more.
    large_bytes: usize,
    /// Of the topics as keys.
    key_bytes: usize,
    /// How many of them expire at some time.
    expiring: usize,
    /// Where the sweep goes on.
    sweep: Cursor,
    removed: Removed,
    /// Those of the node; `None`: there is no other one to compare with.
    digests: Option<Arc<Digests>>,
    /// This shard's part of their sum.
    digest: u64,
}

#[derive(Debug)]
struct Entry {
    message: Arc<Message>,
    stamp: Stamp,
}

impl Entry {
    fn expired(&self, now_wall_ms: u64) -> bool {
        self.message
            .expires_at_ms
            .is_some_and(|at| at <= now_wall_ms)
    }

    fn stamped(&self) -> Stamped {
        (Arc::clone(&self.message), self.stamp)
    }
}

/// What a message takes beside its topic, properties and payload (bytes): its place among the topics, and three allocations.
const ENTRY_BYTES: usize = 192;

/// Payloads from this size on are counted apart: they lie in buffers of their own, which others may share.
pub const LARGE_PAYLOAD_BYTES_MIN: usize = 2048;

const fn large_bytes(message: &Message) -> usize {
    let bytes = message.payload.len();
    if bytes >= LARGE_PAYLOAD_BYTES_MIN {
        bytes
    } else {
        0
    }
}

/// Whether only the broker itself may publish to this topic.
#[inline]
#[must_use]
pub fn is_system(topic: &str) -> bool {
    topic
        .strip_prefix("$SYS")
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// How far a look through the topics has come. It stays valid whatever changes between two pages: a topic that is there
/// all the time is found exactly once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// No topic from this one on was looked at yet.
    from: CompactString,
}

impl Cursor {
    /// Before the first topic.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Before this topic.
    #[must_use]
    pub fn before(topic: &str) -> Self {
        Self { from: topic.into() }
    }
}

/// How far a look for what another node may lack has come.
#[derive(Clone, Debug)]
pub struct Survey {
    /// It wants all removals that not every member has, not only those of its parts.
    all_removals: bool,
    /// Number of the next one; they come first.
    removals: u64,
    cursor: Cursor,
}

impl Survey {
    /// At its beginning.
    #[must_use]
    pub fn new(all_removals: bool) -> Self {
        Self {
            all_removals,
            removals: 0,
            cursor: Cursor::new(),
        }
    }
}

/// A retained message, or with an empty payload a removal.
pub type Stamped = (Arc<Message>, Stamp);

impl Retained {
    /// An empty one.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty one of a node that compares what it has with others.
    #[must_use]
    pub fn shared(digests: Arc<Digests>) -> Self {
        let mut retained = Self::new();
        retained.digests = Some(digests);
        retained.removed.passed = Some(0);
        retained
    }

    /// Every member of the cluster has all removals up to that time.
    pub const fn set_passed(&mut self, time: u64) {
        if let Some(passed) = &mut self.removed.passed {
            *passed = time;
        }
    }

    /// This shard's part of the sum over all [`Digests`]; 0 where there are none.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// Keeps a message, with its QoS, in place of the topic's last one `[MQTT-3.3.1-5] [MQTT5-3.3.1-5]`, one of QoS 0
    /// too `[MQTT-3.3.1-7]`, or with an empty payload only removes that one `[MQTT-3.3.1-10] [MQTT-3.3.1-11]
    /// [MQTT5-3.3.1-6] [MQTT5-3.3.1-7]`. `false`: refused, since the one that is there is newer or the same, or the last
    /// one was removed later. One that has expired is removed with its own stamp.
    pub fn set(&mut self, message: Arc<Message>, stamp: Stamp) -> bool {
        if let Some(entry) = self.messages.get_mut(&message.topic) {
            if stamp < entry.stamp || stamp == entry.stamp && !message.payload.is_empty() {
                return false;
            }
            if message.payload.is_empty() {
                if let Some(entry) = self.messages.remove(&message.topic) {
                    self.discount(&entry.message, entry.stamp);
                }
                self.removed.note(&message.topic, stamp);
                return true;
            }
            let new = Entry {
                message: message.clone(),
                stamp,
            };
            let old = std::mem::replace(entry, new);
            self.discount(&old.message, old.stamp);
            self.count(&message, stamp);
        } else if self.removed.is_after(&message.topic, stamp) {
            return false;
        } else if self.removed.is_forgotten(stamp) {
            if !message.payload.is_empty() {
                // whoever has it still is told
                self.removed.note(&message.topic, stamp.next());
            }
            return false;
        } else if message.payload.is_empty() {
            // [MQTT-3.3.1-11] [MQTT5-3.3.1-7] an empty one is never kept
            self.removed.note(&message.topic, stamp);
        } else {
            self.count(&message, stamp);
            self.messages
                .insert(message.topic.clone(), Entry { message, stamp });
        }
        true
    }

    /// Keeps what a store gives back before anything else is kept: a message of each topic, best in the order of topics.
    /// An empty payload is a removal; those come oldest first.
    pub fn restore(&mut self, mut messages: Vec<(Arc<Message>, Stamp)>) {
        debug_assert!(self.messages.is_empty(), "a start comes first");
        let removals = messages.extract_if(.., |(message, _)| message.payload.is_empty());
        let removals: Vec<_> = removals.collect();
        let entries = messages.into_iter().map(|(message, stamp)| {
            self.count(&message, stamp);
            (message.topic.clone(), Entry { message, stamp })
        });
        // a tree that is made at once has full nodes, and takes no search for each
        self.messages = entries.collect();
        for (removal, stamp) in removals {
            self.set(removal, stamp);
        }
    }

    /// What [`Retained::set`] would add to [`Retained::len`] and [`Retained::bytes`]; replacing by what is no larger,
    /// and removing, add nothing.
    #[must_use]
    pub fn growth(&self, message: &Message, stamp: Stamp) -> (usize, usize) {
        match self.messages.get(&message.topic) {
            _ if message.payload.is_empty() => (0, 0),
            Some(entry) if stamp <= entry.stamp => (0, 0),
            Some(entry) => (0, message.size().saturating_sub(entry.message.size())),
            None if self.removed.is_after(&message.topic, stamp) => (0, 0),
            None if self.removed.is_forgotten(stamp) => (0, 0),
            None => (1, message.size()),
        }
    }

    fn count(&mut self, message: &Message, stamp: Stamp) {
        let size = message.size();
        self.bytes += size;
        self.large_bytes += large_bytes(message);
        self.key_bytes += heap_bytes(&message.topic);
        self.expiring += usize::from(message.expires_at_ms.is_some());
        if is_system(&message.topic) {
            self.system += 1;
            self.system_bytes += size;
        } else if let Some(digests) = &self.digests {
            self.digest = self.digest.wrapping_add(digests.add(&message.topic, stamp));
        }
    }

    fn discount(&mut self, message: &Message, stamp: Stamp) {
        let size = message.size();
        self.bytes -= size;
        self.large_bytes -= large_bytes(message);
        self.key_bytes -= heap_bytes(&message.topic);
        self.expiring -= usize::from(message.expires_at_ms.is_some());
        if is_system(&message.topic) {
            self.system -= 1;
            self.system_bytes -= size;
        } else if let Some(digests) = &self.digests {
            let digest = digests.subtract(&message.topic, stamp);
            self.digest = self.digest.wrapping_sub(digest);
        }
    }

    /// The message of one topic, unless it has expired.
    #[must_use]
    pub fn get(&self, topic: TopicName<'_>, now_wall_ms: u64) -> Option<(&Arc<Message>, Stamp)> {
        let entry = self
            .messages
            .get(topic.as_str())
            .filter(|entry| !entry.expired(now_wall_ms))?;
        Some((&entry.message, entry.stamp))
    }

    /// All topics from this one on, in order. The message of a topic is `None` if it has expired.
    pub fn list(
        &self,
        from: &str,
        now_wall_ms: u64,
    ) -> impl Iterator<Item = (&str, Option<(&Arc<Message>, Stamp)>)> + use<'_> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        self.messages
            .range::<str, _>(bounds)
            .map(move |(topic, entry)| {
                let is_live = !entry.expired(now_wall_ms);
                (
                    topic.as_str(),
                    is_live.then_some((&entry.message, entry.stamp)),
                )
            })
    }

    /// Appends messages whose topic matches, without expired ones, from the cursor on. Looks at no more than
    /// `work_max` topics; whether that was the last of them.
    ///
    /// A shared filter is looked up as the filter it shares; whether retained messages are sent for it is the
    /// caller's to know.
    pub fn page(
        &self,
        filter: TopicFilter<'_>,
        cursor: &mut Cursor,
        work_max: usize,
        now_wall_ms: u64,
        found: &mut Vec<Stamped>,
    ) -> bool {
        if !filter.has_wildcard() {
            let entry = self
                .messages
                .get(filter.filter())
                .filter(|entry| !entry.expired(now_wall_ms));
            found.extend(entry.map(Entry::stamped));
            return true;
        }
        let filter = filter.filter();
        // There is no match before it.
        let mut below = std::mem::take(&mut cursor.from);
        if below.is_empty() {
            below = CompactString::new(literal_prefix(filter));
        }
        let mut work = 0;
        'seek: loop {
            // Topics that the next seek would skip are stepped over instead while there are few of them.
            let mut stepped = 0;
            for (topic, entry) in self
                .messages
                .range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded))
            {
                let is_below = *topic < below;
                if work >= work_max {
                    // once in a page: a topic can be long
                    cursor.from = if is_below { below } else { topic.clone() };
                    return false;
                }
                // a topic can be long, and is looked at more than once
                work += 1 + topic.len() / TOPIC_BYTES_PER_WORK;
                if is_below {
                    stepped += 1;
                    if stepped < STEPS_BEFORE_SEEK {
                        continue;
                    }
                    continue 'seek;
                }
                match look(filter, topic) {
                    Look::Match => {
                        if !entry.expired(now_wall_ms) {
                            found.push(entry.stamped());
                        }
                    }
                    Look::Next => {}
                    Look::Seek(bound) => below = bound,
                    Look::Finished => return true,
                }
                stepped = 0;
            }
            return true;
        }
    }

    /// Appends removals and messages of these parts, without expired ones and what the broker says of itself, from where the
    /// last call ended. Ends with `work_max` of them, or KiB; whether that was the last.
    pub fn survey(
        &self,
        parts: &Parts,
        survey: &mut Survey,
        work_max: usize,
        now_wall_ms: u64,
        found: &mut Vec<Stamped>,
    ) -> bool {
        let mut work = 0;
        for (number, topic, stamp) in self.removed.from(survey.removals) {
            if work >= work_max {
                return false;
            }
            work += 1;
            survey.removals = number + 1;
            let is_wanted = survey.all_removals && !self.removed.is_passed(stamp);
            if (is_wanted || parts.contains(topic)) && !is_system(topic) {
                found.push((Arc::new(removal(topic)), stamp));
            }
        }
        if parts.is_empty() {
            return true;
        }
        let from = std::mem::take(&mut survey.cursor.from);
        let bounds = (Bound::Included(from.as_str()), Bound::Unbounded);
        for (topic, entry) in self.messages.range::<str, _>(bounds) {
            if work >= work_max {
                survey.cursor.from = topic.clone();
                return false;
            }
            work += 1;
            if parts.contains(topic) && !is_system(topic) && !entry.expired(now_wall_ms) {
                work += entry.message.size() / 1024;
                found.push(entry.stamped());
            }
        }
        true
    }

    /// Removes what has expired among the next `work_max` topics, and gives it out; fewer where that has `bytes_max`.
    /// Called again and again it goes round through all of them.
    pub fn expire_step(
        &mut self,
        work_max: usize,
        bytes_max: usize,
        now_wall_ms: u64,
    ) -> Vec<(Arc<Message>, Stamp)> {
        if self.expiring == 0 {
            return Vec::new();
        }
        let from = std::mem::take(&mut self.sweep.from);
        let mut bytes = 0;
        let mut ahead = self
            .messages
            .range::<str, _>((Bound::Included(from.as_str()), Bound::Unbounded))
            .take(work_max + 1)
            .enumerate();
        let end = ahead.find_map(|(looked, (topic, entry))| {
            if looked == work_max || bytes >= bytes_max {
                return Some(topic.clone());
            }
            if entry.expired(now_wall_ms) {
                bytes += entry.message.size();
            }
            None
        });
        let until = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let expired: Vec<_> = self
            .messages
            .extract_if((Bound::Included(&from), until), |_, entry| {
                entry.expired(now_wall_ms)
            })
            .map(|(_, entry)| (entry.message, entry.stamp))
            .collect();
        for (message, stamp) in &expired {
            self.discount(message, *stamp);
            self.removed.note(&message.topic, *stamp);
        }
        self.sweep.from = end.unwrap_or_default();
        expired
    }

    /// How many messages are kept.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// How many of them clients published: without what the broker says of itself below `$SYS/`.
    #[must_use]
    pub fn of_clients(&self) -> usize {
        self.messages.len() - self.system
    }

    /// No message is kept.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Bytes of topics, properties and payloads that are kept.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of payloads of [`LARGE_PAYLOAD_BYTES_MIN`] and more.
    #[must_use]
    pub const fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// What all of it takes, about (bytes).
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.key_bytes + self.messages.len() * ENTRY_BYTES
    }

    /// Those of messages that clients published.
    #[must_use]
    pub const fn bytes_of_clients(&self) -> usize {
        self.bytes - self.system_bytes
    }
}

fn removal(topic: &str) -> Message {
    Message {
        topic: topic.into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: Box::default(),
        expires_at_ms: None,
        payload: Bytes::new(),
    }
}

/// A page's work for a topic grows by one with so many bytes of it.
const TOPIC_BYTES_PER_WORK: usize = 1024;
/// A seek costs about as much as this many steps.
const STEPS_BEFORE_SEEK: usize = 8;

/// What a topic says about where the next match can be.
enum Look {
    Match,
    /// After this topic.
    Next,
    /// At this topic or after it.
    Seek(CompactString),
    Finished,
}

/// Bytes before the first level with a wildcard, without the slash: where matches begin.
fn literal_prefix(filter: &str) -> &str {
    let wildcard = filter.find(['+', '#']).unwrap_or(filter.len());
    filter[..wildcard]
        .strip_suffix('/')
        .unwrap_or(&filter[..wildcard])
}

/// Compares a topic with a filter that has a wildcard.
fn look(filter: &str, topic: &str) -> Look {
    // [MQTT-4.7.2-1] [MQTT5-4.7.2-1] Wildcards in the first level do not see topics that start with $.
    if filter.starts_with(['+', '#']) && topic.starts_with('$') {
        return Look::Seek(CompactString::const_new("%"));
    }
    // Where the level in hand begins in the topic; none: the topic has ended.
    let mut start = Some(0);
    let mut literal = true;
    for level in filter.split('/') {
        if level == "#" {
            return Look::Match;
        }
        let Some(begin) = start else {
            return Look::Next;
        };
        let rest = &topic[begin..];
        let length = rest.find('/');
        let here = &rest[..length.unwrap_or(rest.len())];
        if level == "+" {
            literal = false;
        } else if here != level {
            return seek(&topic[..begin], rest, level, literal);
        }
        start = length.map(|length| begin + length + 1);
    }
    match start {
        None => Look::Match,
        // Longer than the filter, as is everything below the same levels.
        Some(begin) => beyond(&topic[..begin]),
    }
}

/// Where matches can be after a topic whose part `rest` after `parent` (empty, or with its slash) is at odds with a
/// level of the filter. `literal`: no wildcard came before.
fn seek(parent: &str, rest: &str, level: &str, literal: bool) -> Look {
    if rest.as_bytes() < level.as_bytes() {
        return Look::Seek(joined(parent, level));
    }
    // What begins with the level and goes on with a byte below the slash lies between the level and what is below it.
    if rest
        .strip_prefix(level)
        .and_then(|more| more.bytes().next())
        .is_some_and(|byte| byte < b'/')
    {
        let mut below = joined(parent, level);
        below.push('/');
        return Look::Seek(below);
    }
    if literal {
        Look::Finished
    } else {
        beyond(parent)
    }
}

/// Past everything below `parent`, which ends with a slash.
fn beyond(parent: &str) -> Look {
    let level = parent.strip_suffix('/').unwrap_or(parent);
    let mut past = CompactString::new(level);
    past.push(AFTER_SLASH);
    Look::Seek(past)
}

const AFTER_SLASH: char = '0';
const _: () = assert!(AFTER_SLASH as u8 == b'/' + 1);

fn joined(parent: &str, level: &str) -> CompactString {
    let mut text = CompactString::with_capacity(parent.len() + level.len());
    text.push_str(parent);
    text.push_str(level);
    text
}

#[cfg(test)]
mod tests;
