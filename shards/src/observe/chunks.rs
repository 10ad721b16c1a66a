// SPDX-License-Identifier: Apache-2.0
//! The entries of one turn, by output and lane, and whether an output has room for another.

use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_port::bridge::Event;

use crate::config::Config;
use crate::limits::memory::memory_share;
use crate::outputs::{Lane, Layout, Level, Outlet, Output};

/// A chunk takes no further entry above this size. A full output drops a chunk at a time, which must be a small part of it.
const CHUNK_BYTES_MAX: u64 = 60 << 10;
const CHUNKS_MIN: u64 = 32;
/// A lane keeps this much of its buffer between turns.
const KEPT_BYTES_MAX: usize = 128 << 10;
/// What a shard keeps in memory while its store is full. All shards together keep at most 1/`OVERFLOW_PART` of `memory-max`.
const OVERFLOW_BYTES_MAX: usize = 16 << 20;
const OVERFLOW_PART: u64 = 8;
/// An output that drops its oldest entries does that on another thread. It takes this much above its limit meanwhile.
const UNDROPPED_BYTES_MAX: u64 = 32 << 20;
/// A receiver that fails for some events while it takes others leaves this last part of its output's room to those others.
const RESERVED_PART: u64 = 4;

/// A set of outlets, by their positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Audience(u64);

impl Audience {
    #[inline]
    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Those that are also in `other`, and those that are not.
    pub(crate) const fn split(self, other: Self) -> (Self, Self) {
        (Self(self.0 & other.0), Self(self.0 & !other.0))
    }

    fn positions(self) -> impl Iterator<Item = usize> {
        let rests = std::iter::successors(Some(self.0), |rest| Some(rest & rest.wrapping_sub(1)));
        rests
            .take_while(|rest| *rest != 0)
            .map(|rest| rest.trailing_zeros() as usize)
    }
}

/// What one lane has got in this turn.
#[derive(Debug)]
pub(crate) struct LaneEntries {
    pub(crate) output: Arc<Output>,
    pub(crate) lane: Lane,
    /// Whether the store keeps them. While it is full, it takes only what must not be lost.
    pub(crate) is_stored: bool,
    position: usize,
    entries: Vec<u8>,
    /// The end of each chunk in `entries`, and the number of its entries.
    chunks: Vec<(usize, u64)>,
    /// Where the last chunk begins.
    start: usize,
}

impl LaneEntries {
    /// The entries of each chunk, and their number.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let mut start = 0;
        let chunks = self.chunks.iter();
        chunks.map(move |&(end, count)| {
            (
                &self.entries[std::mem::replace(&mut start, end)..end],
                count,
            )
        })
    }

    fn push(&mut self, entry: &[u8]) {
        let bytes_max = (self.output.bytes_max()).map_or(CHUNK_BYTES_MAX, |bytes| {
            CHUNK_BYTES_MAX.min(bytes / CHUNKS_MIN)
        });
        let before = self.entries.len();
        self.entries.extend_from_slice(entry);
        match self.chunks.last_mut() {
            Some(last) if (self.entries.len() - self.start) as u64 <= bytes_max => {
                *last = (self.entries.len(), last.1 + 1)
            }
            _ => {
                self.start = before;
                self.chunks.push((self.entries.len(), 1));
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Chunks {
    outlets: Arc<[Box<dyn Outlet>]>,
    lanes: Vec<LaneEntries>,
    /// By outlet.
    unsent_bytes: Vec<u64>,
    has_entries: bool,
    is_store_full: bool,
    is_overflow_full: bool,
}

impl Chunks {
    /// There must be no entries.
    pub(crate) fn set_outlets(&mut self, outlets: Arc<[Box<dyn Outlet>]>) {
        self.lanes.clear();
        self.unsent_bytes = vec![0; outlets.len()];
        self.outlets = outlets;
    }

    pub(crate) fn set_store(&mut self, is_full: bool, overflow_bytes: u64, config: &Config) {
        self.is_store_full = is_full;
        self.is_overflow_full = is_full && {
            let part = OVERFLOW_PART * u64::from(config.shards);
            let share = memory_share(config.mqtt.limits.memory_bytes_max, part);
            overflow_bytes >= share.min(OVERFLOW_BYTES_MAX) as u64
        };
    }

    #[inline]
    pub(crate) fn audience(&self, takes: impl Fn(&dyn Outlet) -> bool) -> Audience {
        let outlets = self.outlets.iter().enumerate();
        Audience(
            outlets
                .map(|(at, outlet)| u64::from(takes(&**outlet)) << at)
                .sum(),
        )
    }

    pub(crate) fn audience_of(&self, event: &Event<'_>) -> Audience {
        match event.topic() {
            Some(topic) => self.audience(|outlet| outlet.takes_topic(topic)),
            None => self.audience(|outlet| outlet.takes(event)),
        }
    }

    pub(crate) fn outlets(&self, audience: Audience) -> impl Iterator<Item = &dyn Outlet> {
        audience.positions().map(|at| &*self.outlets[at])
    }

    /// Whether an acknowledgement waits for the commit of an entry for `audience`.
    #[inline]
    pub(crate) fn delay_acks(&self, audience: Audience) -> bool {
        self.outlets(audience).any(is_awaited)
    }

    /// The output of `audience` that refuses a client's message to `topic`, which is then counted. `held_bytes` wait elsewhere.
    pub(crate) fn refuse(
        &self,
        audience: Audience,
        client_id: &str,
        topic: &str,
        held_bytes: usize,
    ) -> Option<&Output> {
        let tenant = namespace::split_topic(topic).0;
        for at in audience.positions() {
            let (outlet, unsent_bytes) = (
                &*self.outlets[at],
                self.unsent_bytes[at] + held_bytes as u64,
            );
            let output = outlet.output();
            let lacks_room = output.refuses()
                && (output.level(tenant, unsent_bytes) == Level::Full
                    || is_blocked(outlet, client_id, Some(topic), unsent_bytes));
            if lacks_room
                || self.is_store_full && is_awaited(outlet)
                || output.refuses() && !self.has_overflow_room(output)
            {
                output.count_refused();
                return Some(output);
            }
        }
        None
    }

    /// Gives an encoded event to those of `audience` that have room; the others count it as dropped. `is_promised`: it is a
    /// will, or a message that was not refused.
    pub(crate) fn push(
        &mut self,
        audience: Audience,
        event: &Event<'_>,
        entry: &[u8],
        is_promised: bool,
    ) {
        let (tenant, topic) = (event.namespace(), event.topic());
        for at in audience.positions() {
            let outlet = &*self.outlets[at];
            let (output, unsent_bytes) = (outlet.output(), self.unsent_bytes[at]);
            let must_be_stored = is_promised && is_awaited(outlet);
            let has_room = match output.refuses() {
                true if is_promised => true,
                true => {
                    output.level(tenant, unsent_bytes) == Level::Open
                        && !is_blocked(outlet, event.client_id, topic, unsent_bytes)
                        && self.has_overflow_room(output)
                }
                false => {
                    must_be_stored
                        || (output.bytes_max())
                            .is_none_or(|limit| output.size().bytes < limit + UNDROPPED_BYTES_MAX)
                            && self.has_overflow_room(output)
                }
            };
            if !has_room {
                output.count_dropped(1);
                continue;
            }
            if let Some(tenant) = tenant {
                output.note_tenant(tenant, entry.len() as u64);
            }
            let name = outlet.lane(topic);
            // `memcmp` is slow for the dangling pointer of an empty name, which is the usual one
            let is_named = |own: &str| own.len() == name.len() && (own.is_empty() || own == name);
            let known = (self.lanes.iter())
                .position(|lane| lane.position == at && is_named(&lane.lane.name));
            let index = known.unwrap_or_else(|| {
                self.lanes.push(LaneEntries {
                    output: output.clone(),
                    lane: Lane::new(Layout::Log, name),
                    is_stored: false,
                    position: at,
                    entries: Vec::new(),
                    chunks: Vec::new(),
                    start: 0,
                });
                self.lanes.len() - 1
            });
            let lane = &mut self.lanes[index];
            lane.is_stored |= must_be_stored || output.is_stored() && !self.is_store_full;
            lane.push(entry);
            self.unsent_bytes[at] += entry.len() as u64;
            self.has_entries = true;
        }
    }

    /// The lanes, if any has entries. [`Self::put_back`] must follow.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<Vec<LaneEntries>> {
        std::mem::take(&mut self.has_entries).then(|| std::mem::take(&mut self.lanes))
    }

    pub(crate) fn put_back(&mut self, mut lanes: Vec<LaneEntries>) {
        for lane in &mut lanes {
            lane.entries.clear();
            lane.entries.shrink_to(KEPT_BYTES_MAX);
            lane.chunks.clear();
            lane.is_stored = false;
        }
        self.lanes = lanes;
        self.unsent_bytes.fill(0);
    }

    fn has_overflow_room(&self, output: &Output) -> bool {
        !self.is_overflow_full || !output.is_stored()
    }
}

fn is_awaited(outlet: &dyn Outlet) -> bool {
    outlet.delays_acks() && outlet.output().is_stored()
}

fn is_blocked(
    outlet: &dyn Outlet,
    client_id: &str,
    topic: Option<&str>,
    unsent_bytes: u64,
) -> bool {
    let output = outlet.output();
    let is_in_last_part =
        |limit| output.size().bytes + unsent_bytes >= limit - limit / RESERVED_PART;
    output.bytes_max().is_some_and(is_in_last_part) && outlet.is_blocked(client_id, topic)
}
