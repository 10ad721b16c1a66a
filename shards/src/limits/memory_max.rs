// SPDX-License-Identifier: Apache-2.0
//! memory-max: what clients make this shard hold, and what happens when that is too much.
//!
//! Counted are read buffers, queues, messages in flight, out-buffers, topic aliases, sessions, subscriptions, what is
//! retained, and payloads of 2 KiB and more for as long as anybody has them. Each part keeps its own sum as it changes; a
//! turn adds the few sums, and tells the other shards when the result has changed by more than a grain. Nothing is looked
//! through, and there is nothing per message.
//!
//! An allocator keeps some of what it gets back: one small block in use holds 64 MiB of its neighbours. So the kernel is
//! asked now and then what the process takes, and what is more than was counted counts too.

use corqtt_codec::{Message, ReasonCode, TopicFilter};
use corqtt_topics::{ClientKey, LARGE_PAYLOAD_BYTES_MIN};

use crate::limits::limited::Limited;
use crate::limits::memory::PROCESS_BYTES;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// A CONNECT of this size (bytes) is read only below this part of memory-max, in per cent: clients that have not logged in must
/// not fill memory for all others.
const LARGE_CONNECT_BYTES: usize = 128 * 1024;
const LARGE_CONNECT_PERCENT: u64 = 75;
/// What was not counted is this part of memory-max at most, and three quarters of what retained messages leave: neither goes by
/// itself, and clients need the rest.
const UNCOUNTED_PART: u64 = 2;
/// Where what is on its way from and to clients is a smaller part of what a shard holds, what is half sent is let be: others
/// fill memory.
const BUFFERED_PART: usize = 16;
/// Connections closed in a turn because of what they have half sent, or do not take.
const CLOSED_MAX: usize = 64;
/// Who takes nothing for so long does not read, and is not only slow.
const STALLED_MS: u64 = 10_000;
/// Above this part of memory-max connections are not even accepted.
const ACCEPT_PERCENT: u64 = 110;
/// The parts of memory-max, in per cent, up to which large messages are retained, and others: they stay until somebody clears
/// them, and clients need the rest.
const LARGE_RETAINED_PERCENT: u64 = 50;
const RETAINED_PERCENT: u64 = 75;
/// While memory is full a client may have so many subscriptions all the same, of filters that are no longer (bytes).
const FEW_SUBSCRIPTIONS: usize = 100;
const SHORT_FILTER_BYTES: usize = 256;
/// What a session takes beside what waits in it (bytes).
const SESSION_BYTES: usize = 640;

impl Shard {
    /// Bytes that this shard's clients make it hold.
    pub(crate) fn held_bytes(&self) -> usize {
        self.connections.held_bytes()
            + corqtt_session::held_bytes()
            + self.sessions.count() * SESSION_BYTES
            + self.router.topics().memory_bytes()
            + self.retained.memory_bytes()
            - self.retained.large_bytes()
            + self.limits.memory().large_bytes()
    }

    /// Once per turn: tells the other shards what is held here, and acts where the node holds too much.
    pub(crate) fn watch_memory(&mut self) {
        if !self.limits.memory().is_limited() {
            return;
        }
        let held = self.held_bytes();
        let grown = held > self.limits.memory().reported_bytes();
        if self.limits.memory_mut().should_report(held) {
            let me = usize::from(self.me.0);
            self.limits.shares().set_memory(me, held as u64);
            if grown || self.limits.is_memory_full() {
                self.check_memory();
            }
        } else if self.limits.is_memory_full() {
            self.check_memory();
        }
    }

    /// Looks at what all shards hold.
    pub(crate) fn check_memory(&mut self) {
        let maximum = self.limits.memory().maximum();
        if maximum == u64::MAX {
            return;
        }
        self.measure_process();
        let total = self.limits.shares().memory();
        let full = total >= maximum;
        if full && !self.limits.is_memory_full() {
            let text = format_args!("{total} of {maximum} bytes");
            self.limited(Limited::MemoryMax, text);
        }
        self.limits.set_memory_full(full);
        if full {
            self.make_room(total);
        }
    }

    /// Counts what the process takes beside what its shards know of.
    fn measure_process(&mut self) {
        let Some(taken_bytes) = self.config.taken_bytes else {
            return;
        };
        let total = self.limits.shares().memory();
        if !self
            .limits
            .memory_mut()
            .should_look(total, self.now.mono_ms)
        {
            return;
        }
        let shares = self.limits.shares();
        // the process itself is as large where memory-max is small
        let known = shares.counted() + PROCESS_BYTES;
        let uncounted = taken_bytes().saturating_sub(known);
        let retained = shares.retained().memory_bytes;
        let left = self.limits.memory().maximum().saturating_sub(retained);
        let most = self.config.limits.memory_bytes_max / UNCOUNTED_PART;
        shares.set_uncounted(uncounted.min(most).min(left - left / 4));
    }

    /// Closes what is half sent, the largest first, then clients that do not read, until this shard's part of what is too
    /// much is gone. What is in queues and other out-buffers goes by their own rules.
    fn make_room(&mut self, total: u64) {
        // those that end already have not given back theirs
        if self.connections.has_closing() {
            return;
        }
        let reads = self.buffered_bytes() >= self.limits.memory().reported_bytes() / BUFFERED_PART;
        let (over, own) = (
            total - self.limits.memory().maximum(),
            self.limits.memory().reported_bytes(),
        );
        let part = u128::from(over) * own as u128 / u128::from(total.max(1));
        let mut left = part as usize + 1;
        let stalled = self.now.mono_ms.saturating_sub(STALLED_MS);
        for _ in 0..CLOSED_MAX {
            let partial = reads
                .then(|| self.connections.largest_partial_read())
                .flatten();
            let (limit, (bytes, slot)) = if let Some(found) = partial {
                (Limited::MemoryReads, found)
            } else if let Some(found) = self.connections.longest_stalled(stalled) {
                if self.is_fenced(found.1) || self.accepts_output(found.1) {
                    // it was written to, which takes its time
                    if self.budget.is_late() {
                        return;
                    }
                    continue;
                }
                (Limited::MemoryWrites, found)
            } else {
                return;
            };
            self.limited_client(limit, slot);
            let close = Close {
                reason: Some(ReasonCode::QUOTA_EXCEEDED),
                why: Why::Limit(limit),
                keep_will: true,
            };
            self.connections.close_soon(slot, close);
            left = left.saturating_sub(bytes);
            if left == 0 {
                return;
            }
        }
    }

    /// What is half sent, and what clients do not take, with large payloads wherever they wait.
    fn buffered_bytes(&self) -> usize {
        let large = self.limits.memory().large_bytes();
        self.connections.held_bytes() + large.saturating_sub(self.retained.large_bytes())
    }

    /// The kernel says that a socket can be written to when a third of its buffer is free, which takes a slow client long.
    fn accepts_output(&mut self, slot: ConnectionSlot) -> bool {
        let before = self.connections.bytes_sent();
        self.connections[slot].write_blocked = false;
        self.flush(slot);
        self.connections.bytes_sent() > before
    }

    /// A new client: is there memory for it? One that comes for what waits in its session makes room.
    pub(crate) fn memory_for_client(&self, client_id: &str) -> Result<(), Limited> {
        let waits = |session: SessionSlot| {
            let session = &self.sessions[session].session;
            session.queue_len() + session.inflight_len() > 0
        };
        match self.memory_below(100) {
            Err(_) if self.sessions.find(client_id).is_some_and(waits) => Ok(()),
            verdict => verdict,
        }
    }

    /// A new connection: is there memory to hear it out, and tell it that there is none? Where it is not connections that fill
    /// it there is: who comes for what waits makes room.
    pub(crate) fn memory_for_connection(&self) -> Result<(), Limited> {
        let connections = self.connections.held_bytes() as u64 * u64::from(self.config.shards);
        if connections < self.limits.memory().maximum() / BUFFERED_PART as u64 {
            return Ok(());
        }
        self.memory_below(ACCEPT_PERCENT)
    }

    /// A connection is in the middle of a CONNECT of so many bytes: is there memory to read on?
    pub(crate) fn memory_for_connect(&self, packet_bytes: usize) -> Result<(), Limited> {
        if packet_bytes < LARGE_CONNECT_BYTES {
            return Ok(());
        }
        let verdict = self.memory_below(LARGE_CONNECT_PERCENT);
        verdict.map_err(|_| Limited::MemoryReads)
    }

    /// What is retained takes `held` bytes, and is to have a message with `more` of them: is there memory for that?
    pub(crate) fn memory_for_retained(
        &self,
        held: u64,
        message: &Message,
        more: usize,
    ) -> Result<(), Limited> {
        let is_large = message.size() >= LARGE_PAYLOAD_BYTES_MIN;
        let percent = if is_large {
            LARGE_RETAINED_PERCENT
        } else {
            RETAINED_PERCENT
        };
        let is_there = held + more as u64 <= self.limits.memory().maximum() / 100 * percent
            && (!is_large || self.memory_below(100).is_ok());
        is_there.then_some(()).ok_or(Limited::MemoryRetained)
    }

    /// A client subscribes to a new filter: is there memory for it, or does it ask for little?
    pub(crate) fn memory_for_subscription(
        &self,
        client: ClientKey,
        filter: TopicFilter<'_>,
    ) -> Result<(), Limited> {
        let asks_for_little = || {
            self.router.topics().subscription_count(client) < FEW_SUBSCRIPTIONS
                && filter.full().len() <= SHORT_FILTER_BYTES
        };
        let is_there = !self.limits.is_memory_full()
            || asks_for_little()
            || self.router.topics().is_subscribed(client, filter);
        is_there.then_some(()).ok_or(Limited::MemorySubscriptions)
    }

    fn memory_below(&self, percent: u64) -> Result<(), Limited> {
        let maximum = self.limits.memory().maximum();
        let is_below = maximum == u64::MAX
            || u128::from(self.limits.shares().memory()) * 100
                < u128::from(maximum) * u128::from(percent);
        is_below.then_some(()).ok_or(Limited::MemoryConnections)
    }
}
