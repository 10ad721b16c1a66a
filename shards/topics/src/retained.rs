// SPDX-License-Identifier: Apache-2.0
//! The last retained message of each topic that belongs to this shard.
//!
//! Topics are sorted by their bytes, so all topics below a level are adjacent. A filter's look-up can therefore seek past
//! whole levels that cannot match. Between seeks it reads only the topics whose signatures allow a match.

use std::sync::Arc;

use bytes::Bytes;
use compact_str::CompactString;
use corqtt_codec::{Message, QoS, TopicFilter, TopicName, namespace};

use crate::heap_bytes;
use removed::Removed;
use signature::Signature;
use table::{Entry, Table};

mod digests;
mod removed;
mod signature;
mod table;
mod tombstone_queue;

pub use digests::{Digests, Parts};
pub use removed::{
    STORED_TOMBSTONE_BYTES_MAX, STORED_TOMBSTONES_MAX, TOMBSTONE_PREFIX_BYTES, TombstoneRoom,
};
pub use tombstone_queue::{Tombstone, TombstoneQueue};

/// When and where a retained message was published. Of two messages of a topic, the one with the newer stamp wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Stamp {
    /// Nanoseconds since 1970. A live publish gets a later time than every stamp that its node has seen.
    pub time: u64,
    /// Identifies the publishing node, and breaks ties between equal times.
    pub origin: u64,
}

impl Stamp {
    /// The next higher stamp, for a tombstone that must win against the message with this stamp.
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
    messages: Table,
    bytes: usize,
    /// The number of `$SYS` messages. `system_bytes` is their size.
    system: usize,
    system_bytes: usize,
    /// The number of tenants' messages.
    in_tenants: usize,
    /// Bytes of payloads of [`LARGE_PAYLOAD_BYTES_MIN`] and more.
    large_bytes: usize,
    /// The heap memory of the table's copies of the topics.
    key_bytes: usize,
    /// The number of messages with an expiry time.
    expiring: usize,
    /// Where [`Self::expire_step`] continues.
    sweep: Cursor,
    removed: Removed,
    /// The node's digests, for comparison with peers; `None` outside a cluster.
    digests: Option<Arc<Digests>>,
    /// This shard's part of `digests`: the sum over its current messages, without `$SYS`.
    digest: u64,
}

impl Entry {
    fn expired(&self, now_wall_ms: u64) -> bool {
        self.message
            .expires_at_ms
            .is_some_and(|at| at <= now_wall_ms)
    }

    fn replace(&mut self, message: Arc<Message>, stamp: Stamp) -> Stamped {
        (
            std::mem::replace(&mut self.message, message),
            std::mem::replace(&mut self.stamp, stamp),
        )
    }

    fn stamped(&self) -> Stamped {
        (Arc::clone(&self.message), self.stamp)
    }
}

/// The memory of a retained message without its topic, properties and payload: the table's entry and three allocations.
const ENTRY_BYTES: usize = 192;

/// Payloads of at least this size are counted separately, because their buffers may be shared, such as with session queues.
pub const LARGE_PAYLOAD_BYTES_MIN: usize = 2048;

const fn large_bytes(message: &Message) -> usize {
    let bytes = message.payload.len();
    if bytes >= LARGE_PAYLOAD_BYTES_MIN {
        bytes
    } else {
        0
    }
}

/// Whether the topic is `$SYS` or below it, where the broker publishes its own messages.
#[inline]
#[must_use]
pub fn is_system(topic: &str) -> bool {
    topic
        .strip_prefix("$SYS")
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The client id in `$SYS/broker/connection/ID/state`, where a bridge reports whether it is connected.
#[must_use]
pub fn bridge_of_state_topic(topic: &str) -> Option<&str> {
    topic
        .strip_prefix("$SYS/broker/connection/")?
        .strip_suffix("/state")
}

/// Whether the topic's messages stay on their node, and are neither stored nor limited when they are retained.
#[inline]
#[must_use]
pub fn is_node_local(topic: &str) -> bool {
    let is_presence_event = || topic.starts_with("$SYS/brokers/");
    is_system(topic) && bridge_of_state_topic(topic).is_none() && !is_presence_event()
}

/// The position of a scan through the topics. It stays valid whatever changes between two pages: a topic that exists
/// throughout is found exactly once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The scan continues at this topic.
    from: CompactString,
}

impl Cursor {
    /// A cursor at the first topic.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A cursor whose scan starts at `topic`.
    #[must_use]
    pub fn before(topic: &str) -> Self {
        Self { from: topic.into() }
    }

    /// The inverse of [`Self::before`].
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.from
    }
}

/// The position of a scan for the deletions and messages that a peer may lack, see [`Retained::survey`].
#[derive(Clone, Debug)]
pub struct Survey {
    /// Include all tombstones that some member may lack, not only those in the differing buckets.
    all_removals: bool,
    /// The number of the next tombstone. Tombstones are scanned before messages.
    removals: u64,
    cursor: Cursor,
}

impl Survey {
    /// A survey at its start. With `all_removals` it also yields every tombstone that some member may lack, whatever its
    /// hash bucket.
    #[must_use]
    pub fn new(all_removals: bool) -> Self {
        Self {
            all_removals,
            removals: 0,
            cursor: Cursor::new(),
        }
    }
}

/// A retained message with its stamp. An empty payload stands for a deletion.
pub type Stamped = (Arc<Message>, Stamp);

impl Retained {
    /// An empty table for a node outside a cluster.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty table for a cluster node, which keeps `digests` up to date for comparison with peers.
    #[must_use]
    pub fn shared(digests: Arc<Digests>) -> Self {
        let mut retained = Self::new();
        retained.digests = Some(digests);
        retained.removed = Removed::shared();
        retained
    }

    /// Sizes the memory of deletions for one of a cluster node's `shards`.
    #[must_use]
    pub fn among_shards(mut self, shards: u8) -> Self {
        self.removed.share_among(usize::from(shards.max(1)));
        self
    }

    /// How many more deletions this shard and the store can remember for a member that is away.
    #[must_use]
    pub fn tombstone_room(&self, obsolete_below: u32) -> TombstoneRoom {
        self.removed.room(obsolete_below)
    }

    /// Records that every member of the cluster knows of all deletions up to `time` (ns).
    pub const fn set_passed(&mut self, time: u64) {
        if let Some(passed) = &mut self.removed.passed {
            *passed = time;
        }
    }

    /// Dates later tombstones with `epoch`, which never falls, and drops up to `count_max` of those from the epochs below
    /// `obsolete_below`. Returns false if more are to be dropped.
    pub fn drop_tombstones(&mut self, epoch: u32, obsolete_below: u32, count_max: usize) -> bool {
        self.removed.epoch = epoch;
        self.removed.drop_below(obsolete_below, count_max)
    }

    /// This shard's contribution to the sum of the [`Digests`]; 0 outside a cluster.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// Replaces the topic's retained message, keeping the QoS `[MQTT-3.3.1-5] [MQTT5-3.3.1-5]`, also at QoS 0
    /// `[MQTT-3.3.1-7]`. An empty payload only deletes the topic's message `[MQTT-3.3.1-10] [MQTT-3.3.1-11] [MQTT5-3.3.1-6]
    /// [MQTT5-3.3.1-7]`.
    ///
    /// Returns false if the topic already has this message, a newer one or a deletion that is no older, or if the stamp is
    /// so old that the message must have been deleted and its tombstone evicted. A deletion with the message's own stamp is
    /// accepted, which is how an expired message is deleted.
    pub fn set(&mut self, message: Arc<Message>, stamp: Stamp) -> bool {
        let is_deletion = message.payload.is_empty();
        let old = match self.messages.find(&message.topic) {
            Ok(at) if stamp < self.messages[at].stamp => return false,
            Ok(at) if is_deletion => {
                let old = self.messages.remove(at);
                Some((old.message, old.stamp))
            }
            Ok(at) if stamp == self.messages[at].stamp => return false,
            Ok(at) => Some(self.messages[at].replace(message.clone(), stamp)),
            Err(_) if self.removed.is_after(&message.topic, stamp) => return false,
            Err(_) if self.removed.is_forgotten(stamp) => {
                if !is_deletion {
                    // make a new tombstone, so that the node that still has the message deletes it
                    self.removed.add_tombstone(&message.topic, stamp.next());
                }
                return false;
            }
            // [MQTT-3.3.1-11] [MQTT5-3.3.1-7] a message with an empty payload is never retained
            Err(_) if is_deletion => None,
            Err(at) => {
                self.messages.insert(at, Entry::new(message.clone(), stamp));
                None
            }
        };
        if let Some((message, stamp)) = old {
            self.subtract_from_totals(&message, stamp);
        }
        if is_deletion {
            self.removed.add_tombstone(&message.topic, stamp);
        } else {
            self.add_to_totals(&message, stamp);
        }
        true
    }

    /// Loads a store's contents into the empty table: one message per topic, fastest if sorted by topic. An empty payload is
    /// a tombstone; tombstones must come oldest first.
    pub fn restore(&mut self, mut messages: Vec<(Arc<Message>, Stamp)>) {
        debug_assert!(self.is_empty(), "a start comes first");
        let removals = messages.extract_if(.., |(message, _)| message.payload.is_empty());
        let removals: Vec<_> = removals.collect();
        let entries = messages.into_iter().map(|(message, stamp)| {
            self.add_to_totals(&message, stamp);
            Entry::new(message, stamp)
        });
        self.messages = Table::of(entries.collect());
        for (removal, stamp) in removals {
            self.set(removal, stamp);
        }
    }

    /// What [`Retained::set`] would add to [`Retained::len`] and [`Retained::bytes`]. A deletion, a refused message, or a
    /// replacement that is no larger adds nothing.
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

    fn add_to_totals(&mut self, message: &Message, stamp: Stamp) {
        let size = message.size();
        self.bytes += size;
        self.large_bytes += large_bytes(message);
        self.key_bytes += heap_bytes(&message.topic);
        self.expiring += usize::from(message.expires_at_ms.is_some());
        self.in_tenants += usize::from(namespace::without_marker(&message.topic).is_some());
        if is_node_local(&message.topic) {
            self.system += 1;
            self.system_bytes += size;
        } else if let Some(digests) = &self.digests {
            self.digest = self.digest.wrapping_add(digests.add(&message.topic, stamp));
        }
    }

    fn subtract_from_totals(&mut self, message: &Message, stamp: Stamp) {
        let size = message.size();
        self.bytes -= size;
        self.large_bytes -= large_bytes(message);
        self.key_bytes -= heap_bytes(&message.topic);
        self.expiring -= usize::from(message.expires_at_ms.is_some());
        self.in_tenants -= usize::from(namespace::without_marker(&message.topic).is_some());
        if is_node_local(&message.topic) {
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

    /// The stamp of a topic's message, expired or not, or of its deletion.
    #[must_use]
    pub fn last_stamp(&self, topic: &str) -> Option<Stamp> {
        let of_message = self.messages.get(topic).map(|entry| entry.stamp);
        of_message.or_else(|| self.removed.stamp(topic))
    }

    /// All topics from this one on, in order. The message of a topic is `None` if it has expired.
    pub fn list(
        &self,
        from: &str,
        now_wall_ms: u64,
    ) -> impl Iterator<Item = (&str, Option<(&Arc<Message>, Stamp)>)> + use<'_> {
        self.messages.iter_from(from).map(move |entry| {
            let is_live = !entry.expired(now_wall_ms);
            (
                entry.topic(),
                is_live.then_some((&entry.message, entry.stamp)),
            )
        })
    }

    /// Appends the unexpired messages that match `filter` to `found`, from the cursor on. Looks at no more than `work_max`
    /// topics. A filter without wildcards ignores the cursor and `work_max`. Returns whether the scan is complete.
    ///
    /// A shared filter is looked up without its `$share/GROUP/`. The caller decides whether it gets retained messages at
    /// all.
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
        // Topics below this bound cannot match, or were already scanned.
        let mut below = std::mem::take(&mut cursor.from);
        if below.is_empty() {
            below = CompactString::new(literal_prefix(filter));
        }
        let (signature, mut work) = (Signature::of(filter), 0);
        'seek: loop {
            // Step over a few non-matching topics before paying for a new seek.
            let mut stepped = 0;
            for entry in self.messages.candidates_from(&below, signature) {
                let topic = entry.topic();
                let is_below = topic < below.as_str();
                if work >= work_max {
                    // the cursor is copied only once per page, because a topic can be long
                    cursor.from = if is_below { below } else { topic.into() };
                    return false;
                }
                // a long topic costs more, because it is compared several times
                work += 1 + topic.len() / TOPIC_BYTES_PER_WORK;
                if is_below {
                    stepped += 1;
                    if stepped < STEPS_BEFORE_SEEK {
                        continue;
                    }
                    continue 'seek;
                }
                match compare_with_filter(filter, topic) {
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

    /// Appends the tombstones and messages in the hash buckets `parts` to `found`, from where the last call ended; see
    /// [`Survey::new`] for further tombstones. Skips expired and `$SYS` messages. Each topic examined and each KiB appended
    /// counts one towards `work_max`. Returns whether the survey is complete.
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
            if (is_wanted || parts.contains(topic)) && !is_node_local(topic) {
                found.push((Arc::new(removal(topic)), stamp));
            }
        }
        if parts.is_empty() {
            return true;
        }
        let from = std::mem::take(&mut survey.cursor.from);
        for entry in self.messages.iter_from(&from) {
            let topic = entry.topic();
            if work >= work_max {
                survey.cursor.from = topic.into();
                return false;
            }
            work += 1;
            if parts.contains(topic) && !is_node_local(topic) && !entry.expired(now_wall_ms) {
                work += entry.message.size() / 1024;
                found.push(entry.stamped());
            }
        }
        true
    }

    /// Removes and returns the expired messages among the next `work_max` topics, stopping early once they reach
    /// `bytes_max`. Repeated calls cycle through all topics.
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
        let (mut expired, mut bytes) = (Vec::new(), 0);
        for (looked, entry) in self.messages.iter_from(&from).enumerate() {
            if looked == work_max || bytes >= bytes_max {
                self.sweep.from = entry.topic().into();
                break;
            }
            if entry.expired(now_wall_ms) {
                bytes += entry.message.size();
                expired.push(entry.stamped());
            }
        }
        for (message, stamp) in &expired {
            let at = self.messages.find(&message.topic);
            self.messages.remove(at.expect("it was found above"));
            self.subtract_from_totals(message, *stamp);
            self.removed.add_tombstone(&message.topic, *stamp);
        }
        expired
    }

    /// Offers the messages that expire, among `count` from the topic `from` on, to `change`, which may change only their expiry.
    /// Returns the changed ones, and the next topic.
    #[expect(clippy::type_complexity, reason = "a page and its cursor")]
    pub fn change_expiry(
        &mut self,
        from: &str,
        count: usize,
        change: impl Fn(&Message, Stamp) -> Option<Message>,
    ) -> (Vec<(Arc<Message>, Stamp)>, Option<Box<str>>) {
        let (mut entries, mut changed) = (self.messages.iter_mut_from(from), Vec::new());
        for entry in entries.by_ref().take(count) {
            if entry.message.expires_at_ms.is_some()
                && let Some(message) = change(&entry.message, entry.stamp)
            {
                entry.message = Arc::new(message);
                changed.push((entry.message.clone(), entry.stamp));
            }
        }
        (changed, entries.next().map(|entry| entry.topic().into()))
    }

    /// The number of retained messages, including expired ones that are not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// The number of retained messages without the broker's own below `$SYS/`.
    #[must_use]
    pub fn of_clients(&self) -> usize {
        self.messages.len() - self.system
    }

    /// How many of [`Self::of_clients`] belong to tenants.
    #[must_use]
    pub const fn in_tenants(&self) -> usize {
        self.in_tenants
    }

    /// Whether no message is retained.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.len() == 0
    }

    /// The size of the retained messages: topics, properties and payloads.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of payloads of [`LARGE_PAYLOAD_BYTES_MIN`] and more.
    #[must_use]
    pub const fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// The estimated memory of the retained messages, including the table but not the tombstones.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.key_bytes + self.messages.len() * ENTRY_BYTES
    }

    /// As [`Self::bytes`], without the broker's own messages below `$SYS/`.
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

/// A topic counts one more unit of a page's work for each this many bytes.
const TOPIC_BYTES_PER_WORK: usize = 1024;
/// A seek in the table costs about as much as stepping over this many candidates.
const STEPS_BEFORE_SEEK: usize = 4;

/// What a topic says about where the next match can be.
enum Look {
    Match,
    /// The next match may be any later topic.
    Next,
    /// The next match is at or after this bound.
    Seek(CompactString),
    Finished,
}

/// The filter's levels before the first wildcard, without the trailing slash. Every matching topic starts with this prefix.
fn literal_prefix(filter: &str) -> &str {
    let rest = namespace::without_marker(filter).unwrap_or(filter);
    let wildcard = filter.len() - rest.len() + rest.find(['+', '#']).unwrap_or(rest.len());
    filter[..wildcard]
        .strip_suffix('/')
        .unwrap_or(&filter[..wildcard])
}

/// Compares a topic with a filter that has a wildcard.
fn compare_with_filter(filter: &str, topic: &str) -> Look {
    // [MQTT-4.7.2-1] [MQTT5-4.7.2-1] Wildcards in the first level do not see topics that start with $.
    if filter.starts_with(['+', '#']) && topic.starts_with('$') {
        return Look::Seek(CompactString::const_new("%"));
    }
    // The offset of the current level in the topic; `None` when the topic has no more levels.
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
        // The topic has more levels than the filter, and so has every other topic below the same parent.
        Some(begin) => seek_past(&topic[..begin]),
    }
}

/// Where the next match can be, after a topic that differs from the filter at `level`. The topic is `parent` (empty, or
/// ending in a slash) followed by `rest`. `literal`: the filter has no wildcard before `level`.
fn seek(parent: &str, rest: &str, level: &str, literal: bool) -> Look {
    if rest.as_bytes() < level.as_bytes() {
        return Look::Seek(joined(parent, level));
    }
    // In byte order, topics such as `a!` lie between `a` and `a/b`, so matches can still follow at `level/`.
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
        seek_past(parent)
    }
}

/// Seeks past all topics that start with `parent`, which ends with a slash.
fn seek_past(parent: &str) -> Look {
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
