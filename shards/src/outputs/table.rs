// SPDX-License-Identifier: Apache-2.0
//! A node's outputs by name, and each one's share of the room.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;
use corqtt_port::paging::QueueUsage;
use corqtt_session::QueueFull;

use super::directory::Size;
use super::letter_room::LetterRoom;
use super::output::{Bounds, Output, OutputKind, Terms, UNLIMITED};
use super::pressure::Pressure;

/// The outputs divide this part of the room, and the dead letters of other sources get this one.
const OUTPUTS_PART: u64 = 2;
const DEAD_LETTERS_PART: u64 = 16;
/// The queues in memory have this part of `memory-max` as their room.
const MEMORY_PART: u64 = 2;
/// The limit of a queue in memory, unless the settings have another.
const MEMORY_BYTES: u64 = 64 << 20;

/// The keys of `mqtt.limits` that apply to sinks, bridges and declared groups only if they are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    pub queue_full: Option<QueueFull>,
    /// 0: no limit.
    pub queue_bytes_max: Option<u64>,
    pub queue_messages_max: u64,
}

/// What the shares are parts of. 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    /// `queued-bytes`; `None` without a store.
    pub(crate) stored_bytes: Option<u64>,
    pub(crate) memory_bytes: u64,
    pub(crate) limits: OutputLimits,
}

#[derive(Debug, Default)]
pub struct Outputs {
    node: Box<str>,
    state: Mutex<State>,
    /// Rises when the outputs that are near their limit change, or their terms.
    version: AtomicU64,
    has_refusing_subscriber: AtomicBool,
    last_stamp: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    by_name: BTreeMap<Arc<str>, Arc<Output>>,
    room: Room,
    usage: Option<Arc<QueueUsage>>,
}

impl Outputs {
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self {
            node: node.into(),
            ..Self::default()
        }
    }

    /// The name of this node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The output with this name, which has no terms and no queue if it was unknown.
    #[must_use]
    pub fn get(&self, name: &str) -> Arc<Output> {
        lock(&self.state).get(name)
    }

    /// The outputs that the settings have, and the removed ones that still have a queue here.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Output>> {
        let state = lock(&self.state);
        state
            .by_name
            .values()
            .filter(|output| is_present(output))
            .cloned()
            .collect()
    }

    /// Replaces the outputs of these kinds. One that is left out keeps its queue, and refuses nobody.
    pub fn configure(
        &self,
        kinds: &[OutputKind],
        wanted: impl IntoIterator<Item = (String, Terms)>,
    ) {
        let mut state = lock(&self.state);
        let mut wanted = BTreeMap::from_iter(wanted);
        // held so that none of them is forgotten as unused
        let _new = Vec::from_iter(wanted.keys().map(|name| state.get(name)));
        for output in state.by_name.values() {
            if kinds.contains(&output.kind()) {
                output.set_terms(wanted.remove(&**output.name()));
            }
        }
        self.divide(&mut state);
    }

    /// Replaces the levels that the other nodes have told, by output.
    pub fn set_remote(&self, mut pressures: BTreeMap<String, Pressure>) {
        let mut is_changed = false;
        for (name, output) in &lock(&self.state).by_name {
            is_changed |= output.set_remote(pressures.remove(&**name).unwrap_or_default());
        }
        self.version.fetch_add(is_changed.into(), Release);
    }

    /// Whether a sink, a bridge or a declared group must lose no acknowledged message.
    #[must_use]
    pub fn has_refusing_subscriber(&self) -> bool {
        self.has_refusing_subscriber.load(Relaxed)
    }

    /// The rooms of all dead letters, the common one last.
    #[must_use]
    pub fn letter_rooms(&self) -> Vec<LetterRoom> {
        lock(&self.state).letter_rooms()
    }

    /// The room that a list of dead letters counts against.
    #[must_use]
    pub fn letter_room(&self, list: &str) -> LetterRoom {
        let mut rooms = self.letter_rooms();
        rooms.swap_remove(LetterRoom::position(&rooms, list))
    }

    /// A number above all earlier ones of this process: the microseconds of `now_ms`, or a little more.
    pub fn next_stamp(&self, now_ms: u64) -> u64 {
        self.last_stamp.fetch_max(now_ms * 1000, Relaxed);
        self.last_stamp.fetch_add(1, Relaxed) + 1
    }

    /// Divides the room anew. Called now and then, since `queued-bytes` can rise.
    pub(crate) fn set_room(&self, room: Room, usage: Option<&Arc<QueueUsage>>) {
        let mut state = lock(&self.state);
        (state.room, state.usage) = (room, usage.cloned());
        self.divide(&mut state);
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Acquire)
    }

    /// The sinks, bridges and groups that may refuse or drop a new message.
    pub(super) fn near_limit(&self) -> Vec<Arc<Output>> {
        let state = lock(&self.state);
        let all = state.by_name.values();
        all.filter(|output| output.kind().subscribes() && output.is_near())
            .cloned()
            .collect()
    }

    pub(super) fn resize(&self, output: &Output, before: Size, after: Size) {
        let was_near = output.is_near();
        output.resize(before, after);
        if output.kind().subscribes() && output.is_near() != was_near {
            self.version.fetch_add(1, Release);
        }
    }

    fn divide(&self, state: &mut State) {
        (state.by_name).retain(|_, output| Arc::strong_count(output) > 1 || is_present(output));
        let letters = state.letter_rooms();
        let shares = letters.len() as u64 - 1;
        let (mut reserved, mut has_refusing) = (0, false);
        for output in state.by_name.values() {
            let (terms, kind) = (output.terms(), output.kind());
            let part = match kind {
                OutputKind::DeadLetters | OutputKind::Events => DEAD_LETTERS_PART,
                _ => OUTPUTS_PART * shares.max(1),
            };
            let mut bounds = state
                .room
                .bounds(&terms.clone().unwrap_or_default(), kind, part);
            let own = letters.iter().find(|own| Arc::ptr_eq(&own.output, output));
            if let Some(own) = own.filter(|_| kind != OutputKind::DeadLetters) {
                reserved += state.room.leave_to_letters(own, part, &mut bounds);
            }
            if bounds.is_stored && terms.is_some() && (shares > 0 || output.size().bytes > 0) {
                reserved += bounds.bytes;
            }
            if kind == OutputKind::DeadLetters {
                bounds.bytes = letters.iter().map(|room| room.bytes_max).sum();
            }
            if terms.is_none() {
                (bounds.bytes, bounds.count, bounds.queue_full) = (UNLIMITED, 0, QueueFull::Reject);
            }
            has_refusing |=
                kind.subscribes() && terms.is_some() && bounds.queue_full == QueueFull::Reject;
            output.set_bounds(bounds);
        }
        if let Some(usage) = &state.usage {
            usage.reserve_for_outputs(reserved);
        }
        self.has_refusing_subscriber.store(has_refusing, Relaxed);
        self.version.fetch_add(1, Release);
    }
}

impl State {
    fn get(&mut self, name: &str) -> Arc<Output> {
        let entry = self.by_name.entry(name.into());
        entry
            .or_insert_with_key(|name| Arc::new(Output::new(name.clone())))
            .clone()
    }

    /// The letters of an output take up to half of its share. Without shares, they get the limit of the common room.
    fn letter_rooms(&mut self) -> Vec<LetterRoom> {
        let letters = self.get(OutputKind::DeadLetters.name());
        let terms = letters.terms().unwrap_or_default();
        let common = self.room.bounds(&terms, letters.kind(), DEAD_LETTERS_PART);
        let owners = Vec::from_iter(self.by_name.values().filter(|output| output.has_share()));
        let share = self.room.share(OUTPUTS_PART * owners.len().max(1) as u64);
        let bytes_max = share.map_or(common.bytes, |share| share / 2);
        let mut rooms = Vec::from_iter(owners.iter().map(|own| LetterRoom::empty(own, bytes_max)));
        rooms.push(LetterRoom::empty(&letters, common.bytes));
        LetterRoom::fill(&mut rooms, &letters);
        rooms
    }
}

impl Room {
    /// One `part` of the room where the dead letters are; `None` without a limit.
    fn share(&self, part: u64) -> Option<u64> {
        let room = self.stored_bytes.unwrap_or(self.memory_bytes / MEMORY_PART);
        (room > 0).then_some(room / part)
    }

    /// Takes an output's dead letters out of its share. Returns what they take of the store.
    fn leave_to_letters(&self, letters: &LetterRoom, part: u64, bounds: &mut Bounds) -> u64 {
        let (taken, is_stored) = (
            letters.bytes.min(letters.bytes_max),
            self.stored_bytes.is_some(),
        );
        if let Some(share) = self.share(part).filter(|_| bounds.is_stored == is_stored)
            && share - taken < bounds.bytes
        {
            (bounds.bytes, bounds.is_limited_by_share) = (share - taken, true);
        }
        if is_stored { taken } else { 0 }
    }

    /// For an output that gets one `part` of the room.
    fn bounds(&self, terms: &Terms, kind: OutputKind, part: u64) -> Bounds {
        let limits = match kind.subscribes() {
            true => self.limits,
            false => OutputLimits::default(),
        };
        let written = limits
            .queue_bytes_max
            .map(|bytes| if bytes == 0 { UNLIMITED } else { bytes });
        let stored_bytes = self.stored_bytes.filter(|_| !terms.is_in_memory);
        let (room, own) = match stored_bytes {
            Some(room) => (
                room,
                terms.stored_bytes_max.or(written).unwrap_or(UNLIMITED),
            ),
            None => (
                self.memory_bytes / MEMORY_PART,
                terms.memory_bytes_max.or(written).unwrap_or(MEMORY_BYTES),
            ),
        };
        Bounds {
            queue_full: terms
                .queue_full
                .or(limits.queue_full)
                .unwrap_or(QueueFull::Reject),
            bytes: if room == 0 { own } else { own.min(room / part) },
            count: limits.queue_messages_max,
            is_stored: stored_bytes.is_some(),
            is_limited_by_share: room > 0 && room / part < own,
        }
    }
}

fn is_present(output: &Output) -> bool {
    output.size().bytes > 0 || output.terms().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outputs::Level;

    fn with_sinks(outputs: &Outputs, names: &[&str]) {
        let sink = |name: &&str| (OutputKind::Sink.output(name), Terms::default());
        outputs.configure(&[OutputKind::Sink], names.iter().map(sink));
    }

    #[test]
    fn an_output_is_full_at_its_share_and_a_removed_one_never() {
        let (outputs, usage) = (Outputs::new("n"), Arc::new(QueueUsage::new(1)));
        let room = Room {
            stored_bytes: Some(4000),
            ..Room::default()
        };
        outputs.set_room(room, Some(&usage));
        with_sinks(&outputs, &["a", "b"]);
        let (a, b) = (outputs.get("sink/a"), outputs.get("sink/b"));
        let mut size = Size::default();
        for (bytes, level) in [(899, Level::Open), (900, Level::Tight), (1000, Level::Full)] {
            let before = std::mem::replace(&mut size, Size { count: 1, bytes });
            outputs.resize(&a, before, size);
            assert_eq!((a.level(None, 0), b.level(None, 0)), (level, Level::Open));
        }
        assert_eq!(
            (outputs.near_limit().len(), usage.with_outputs_reserved(0)),
            (1, 2000)
        );

        with_sinks(&outputs, &["b"]);
        assert_eq!((a.level(None, 0), b.bytes_max()), (Level::Open, Some(2000)));
        outputs.resize(&a, size, Size::default());
        outputs.set_room(room, Some(&usage));
        assert_eq!((outputs.all().len(), b.bytes_max()), (1, Some(2000)));
    }
}
