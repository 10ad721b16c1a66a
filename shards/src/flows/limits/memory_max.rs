// SPDX-License-Identifier: Apache-2.0
//! Enforces `memory-max`: counts what clients make this shard hold, and acts when the node holds too much.
//!
//! The count covers read and output buffers, queues, messages in flight, topic aliases, sessions, subscriptions, retained
//! messages, the streams to peers, and payloads from 2 KiB on. Each part keeps its own sum. A turn adds those few sums, and reports a noticeable
//! change to the other shards, so nothing is scanned.
//!
//! The allocator keeps some freed memory: one small live block can pin 64 MiB. The shards therefore ask the kernel for the
//! process's memory now and then, and count the excess too.

use corqtt_codec::{Message, ReasonCode, TopicFilter};
use corqtt_topics::{ClientKey, LARGE_PAYLOAD_BYTES_MIN, ShardId};

use crate::limited::Limited;
use crate::limits::memory::PROCESS_BYTES;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// A CONNECT of this size or more (bytes) is read only while memory is below `LARGE_CONNECT_PERCENT` of its limit: clients
/// that have not logged in must not fill memory for all others.
const LARGE_CONNECT_BYTES: usize = 128 * 1024;
const LARGE_CONNECT_PERCENT: u64 = 75;
/// The process's excess over what the shards count is added to their total, but at most 1/`UNCOUNTED_PART` of `memory-max`,
/// and at most three quarters of the memory that retained messages leave. Neither that excess nor retained messages shrink
/// by themselves, and clients need the rest.
const UNCOUNTED_PART: u64 = 2;
/// Connections' buffers count as a cause of full memory from 1/`BUFFERED_PART` on: of the shard's memory in `make_room`, and
/// of the shard's part of the limit in `memory_for_connection`.
const BUFFERED_PART: usize = 16;
/// The most connections that one call of `make_room` closes, for partial packets or unread output.
const CLOSED_MAX: usize = 64;
/// A client that reads nothing for this long counts as stalled rather than slow (ms).
const STALLED_MS: u64 = 10_000;
/// From this percentage of the usable `memory-max` on, new connections are closed before their CONNECT is read, if
/// connections' buffers are a cause (see `BUFFERED_PART`).
const ACCEPT_PERCENT: u64 = 110;
/// The percentage of the usable `memory-max` that retained messages may fill before a large one is refused;
/// `RETAINED_PERCENT` is for a small one. Retained messages stay until they expire or are cleared, and clients need the
/// rest.
const LARGE_RETAINED_PERCENT: u64 = 50;
const RETAINED_PERCENT: u64 = 75;
/// The same for a stored message with a topic of `LONG_TOPIC_BYTES` or more. The store's index holds such a topic whole, and a
/// compaction of that index several times.
const LONG_TOPIC_RETAINED_PERCENT: u64 = 10;
const LONG_TOPIC_BYTES: usize = 1024;
/// A store that is written at full speed takes so many times the memory for pages. Retained messages leave that free, as long
/// as they still get half of the usable `memory-max`.
const STORE_TIMES: u64 = 2;
/// From this percentage of the usable `memory-max` on, a stream to a peer with `SHORT_STREAM_BYTES` takes no QoS 0 message.
const STREAM_PERCENT: u64 = 50;
const SHORT_STREAM_BYTES: u64 = 4 << 20;
/// While memory is full, a client may still have this many subscriptions, with filters of up to `SHORT_FILTER_BYTES`.
const FEW_SUBSCRIPTIONS: usize = 100;
const SHORT_FILTER_BYTES: usize = 256;
/// A session's memory beside its messages (bytes).
const SESSION_BYTES: usize = 640;

impl Shard {
    /// Bytes that this shard's clients make it hold.
    pub(crate) fn held_bytes(&self) -> usize {
        self.connections.held_bytes()
            + self.limits.overflows().held_bytes()
            + corqtt_session::held_bytes()
            + self.persistence.pager().uncommitted_bytes()
            + self.outbound.copied_bytes()
            + self.sessions.count() * SESSION_BYTES
            + self.router.memory_bytes(self.me)
            + self.retained.memory_bytes()
            - self.retained.large_bytes()
            + self.limits.memory().large_bytes()
    }

    /// Called once per turn. Reports a noticeable change of this shard's memory to the other shards, and acts if the node
    /// holds too much.
    pub(crate) fn watch_memory(&mut self) {
        if !self.limits.memory().is_limited() {
            return;
        }
        let held = self.held_bytes();
        let grown = held > self.limits.memory().reported_bytes();
        if self.limits.memory_mut().should_report(held) {
            let me = usize::from(self.me.0);
            self.node.shares.set_memory(me, held as u64);
            if grown || self.limits.is_memory_full() {
                self.check_memory();
            }
        } else if self.limits.is_memory_full() {
            self.check_memory();
        }
        self.limit_members();
    }

    /// Keeps what the members of shared groups hold within the memory that is left. The rest stays in the backlogs.
    fn limit_members(&mut self) {
        let held = corqtt_session::member_bytes() as u64 * u64::from(self.config.shards);
        let total = || self.node.shares.memory();
        let memory = self.limits.memory().for_members(held, total);
        if memory < self.limits.replace_member_memory(memory) {
            self.wake_all_groups();
        }
    }

    /// Compares the total of all shards with the usable part of `memory-max`, and tries to free memory if that is reached.
    pub(crate) fn check_memory(&mut self) {
        let maximum = self.limits.memory().maximum();
        if maximum == u64::MAX {
            return;
        }
        self.measure_process();
        let total = self.node.shares.memory();
        let full = total >= maximum;
        if full && !self.limits.is_memory_full() {
            let text = format_args!("{total} of {maximum} bytes");
            self.report_limit_reached(Limited::MemoryMax, text);
        }
        if full != self.limits.is_memory_full() {
            self.limits.set_memory_full(full);
        }
        if full {
            self.make_room(total);
        }
    }

    /// Measures the process, and counts its excess over what the shards have counted.
    fn measure_process(&mut self) {
        let Some(taken_bytes) = self.config.taken_bytes else {
            return;
        };
        let shares = &self.node.shares;
        let pause_ms = self.limits.memory().measuring_pause_ms(shares.memory());
        if !shares.should_measure(pause_ms, self.now.mono_ms) {
            return;
        }
        // all of `PROCESS_BYTES` is expected for the process itself, even if a small `memory-max` sets less aside
        let known = shares.counted() + PROCESS_BYTES;
        let uncounted = taken_bytes().saturating_sub(known);
        let retained = shares.retained().memory_bytes;
        let left = self.limits.memory().maximum().saturating_sub(retained);
        let most = self.config.mqtt.limits.memory_bytes_max / UNCOUNTED_PART;
        shares.set_uncounted(uncounted.min(most).min(left - left / 4));
    }

    /// Tries to free this shard's share of the bytes above the limit. Closes connections with partial packets, largest
    /// first, if buffers are a cause (see `BUFFERED_PART`), and then stalled clients. Queues and other output buffers shrink
    /// by their own rules.
    fn make_room(&mut self, total: u64) {
        // connections that are closing already have not freed their memory yet
        if self.connections.has_closing() {
            return;
        }
        let reads = self.buffered_bytes() >= self.limits.memory().reported_bytes() / BUFFERED_PART;
        let over = total - self.limits.memory().maximum();
        let own = self.limits.memory().reported_bytes();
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
                    // the client is spared, but the trial write has taken time, so check the clock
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
            let close = Close::with_reason(ReasonCode::QUOTA_EXCEEDED, Why::Limit(limit));
            self.connections.close_soon(slot, close);
            left = left.saturating_sub(bytes);
            if left == 0 {
                return;
            }
        }
    }

    /// Bytes in connections' buffers, in waiting packets, and in large payloads that are not retained.
    fn buffered_bytes(&self) -> usize {
        let large = self.limits.memory().large_bytes();
        self.connections.held_bytes() + large.saturating_sub(self.retained.large_bytes())
    }

    /// Tries a write, and returns whether the socket took anything. Epoll reports a socket as writable only when a third of
    /// its buffer is free, which takes a slow client long.
    pub(super) fn accepts_output(&mut self, slot: ConnectionSlot) -> bool {
        let before = self.connections.bytes_sent();
        self.connections[slot].write_blocked = false;
        self.flush(slot);
        self.connections.bytes_sent() > before
    }

    /// Whether there is memory for a new client. A client whose session has messages is always admitted, since it frees
    /// memory.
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

    /// Whether there is memory to accept a connection and read its CONNECT. Refuses only if connections' buffers are a cause
    /// of full memory, so that clients can otherwise connect and empty their queues.
    pub(crate) fn memory_for_connection(&self) -> Result<(), Limited> {
        let connections = self.connections.held_bytes() as u64 * u64::from(self.config.shards);
        if connections < self.limits.memory().maximum() / BUFFERED_PART as u64 {
            return Ok(());
        }
        self.memory_below(ACCEPT_PERCENT)
    }

    /// Whether there is memory to go on reading a CONNECT of `packet_bytes`.
    pub(crate) fn memory_for_connect(&self, packet_bytes: usize) -> Result<(), Limited> {
        if packet_bytes < LARGE_CONNECT_BYTES {
            return Ok(());
        }
        let verdict = self.memory_below(LARGE_CONNECT_PERCENT);
        verdict.map_err(|_| Limited::MemoryReads)
    }

    /// Whether there is memory to retain `message`, which adds `more` bytes to the `held` bytes of retained messages.
    pub(crate) fn memory_for_retained(
        &self,
        held: u64,
        message: &Message,
        more: usize,
    ) -> Result<(), Limited> {
        let is_large = message.size() >= LARGE_PAYLOAD_BYTES_MIN;
        let percent = if message.topic.len() >= LONG_TOPIC_BYTES && self.persistence.has_store() {
            LONG_TOPIC_RETAINED_PERCENT
        } else if is_large {
            LARGE_RETAINED_PERCENT
        } else {
            RETAINED_PERCENT
        };
        let (maximum, pager) = (self.limits.memory().maximum(), self.persistence.pager());
        let store_bytes = match pager.is_on() {
            true => STORE_TIMES * pager.limits().memory_bytes as u64,
            false => 0,
        };
        // a flood also fills the streams to two peers
        let stream_bytes = u64::from(self.cluster.is_on()) * 2 * SHORT_STREAM_BYTES;
        let left = maximum.saturating_sub(store_bytes + stream_bytes);
        let bytes_max = (maximum / 100 * percent).min(left.max(maximum / 2));
        let is_there =
            held + more as u64 <= bytes_max && (!is_large || self.memory_below(100).is_ok());
        is_there.then_some(()).ok_or(Limited::MemoryRetained)
    }

    /// Whether there is memory for a QoS 0 message in the stream to a peer. Nothing slows its publisher.
    #[inline]
    pub(crate) fn has_memory_for_stream(&self, to: ShardId) -> bool {
        self.outbound[to].outstanding().bytes < SHORT_STREAM_BYTES
            || self.memory_below(STREAM_PERCENT).is_ok()
    }

    /// Whether there is memory for a subscription. An existing one always passes, and so does a short filter of a client
    /// that has few subscriptions.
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

    pub(super) fn memory_below(&self, percent: u64) -> Result<(), Limited> {
        let maximum = self.limits.memory().maximum();
        let is_below = maximum == u64::MAX
            || u128::from(self.node.shares.memory()) * 100
                < u128::from(maximum) * u128::from(percent);
        is_below.then_some(()).ok_or(Limited::MemoryConnections)
    }
}
