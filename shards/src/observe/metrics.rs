// SPDX-License-Identifier: Apache-2.0
//! What a shard counts about itself. Single writer: the shard; operators get copies when they ask.
//!
//! * Every gauge is updated as it changes. Nothing scans sessions or connections, so a query costs the same with a million
//!   of them.
//! * A turn is timed with a clock that needs no system call. The thread's CPU clock needs one, and is read only after a long
//!   turn, and before a turn if the last reading is old; see [`Turns`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corqtt_codec::{QoS, ReasonCode};
use corqtt_port::admin::{ByReason, ShardMetrics};
use corqtt_port::histogram::Histogram;
use corqtt_port::kernel::boottime_ns;
use corqtt_port::store::Token;
use corqtt_session::{DropReason, Drops};
use corqtt_topics::ShardId;
use rustix::time::{ClockId, clock_gettime};

use crate::limited::{LimitCounts, Limited};
use crate::net::reason::{Close, Why};

/// How old the last reading of the thread's CPU clock may be when a turn begins (ns). A turn that takes longer than this is
/// charged the CPU time since that reading, up to its own duration.
const CPU_SLACK_NS: u64 = 250_000;
/// The CPU time that a wait between two turns is taken to cost, however long it lasts.
const WAIT_CPU_NS: u64 = 25_000;
/// The metric label for a connection that the broker ended without an MQTT reason code.
const BY_BROKER: &str = "broker";
/// The metric label for a connection that the client ended, or on which it did not speak MQTT.
const BY_CLIENT: &str = "client";
/// The metric label for a connection that a network error ended.
const BY_TRANSPORT: &str = "transport";
/// The common reasons for refusing a connection, which are reported even while their counts are 0.
const REFUSALS: [&str; 10] = [
    BY_BROKER,
    BY_CLIENT,
    BY_TRANSPORT,
    Limited::Connections.name(),
    Limited::ListenerConnections.name(),
    Limited::ConnectionsPerIp.name(),
    Limited::MemoryConnections.name(),
    Limited::ConnectRate.name(),
    Limited::ConnectTimeout.name(),
    ReasonCode::NOT_AUTHORIZED.name(),
];

/// Connected clients of the whole process. Every shard writes it, but only when a client comes or goes.
#[derive(Debug, Default)]
pub struct Clients {
    connected: AtomicU64,
    maximum: AtomicU64,
}

impl Clients {
    fn come(&self) {
        let now = self.connected.fetch_add(1, Ordering::Relaxed) + 1;
        self.maximum.fetch_max(now, Ordering::Relaxed);
    }

    fn go(&self) {
        self.connected.fetch_sub(1, Ordering::Relaxed);
    }

    /// The clients that are connected now.
    #[must_use]
    pub fn connected(&self) -> u64 {
        self.connected.load(Ordering::Relaxed)
    }

    /// The most clients that have been connected at once since the start.
    #[must_use]
    pub fn maximum(&self) -> u64 {
        self.maximum.load(Ordering::Relaxed)
    }
}

/// Counts by reason, for rare events: each count searches the list for its reason.
#[derive(Debug, Default)]
struct Tally(ByReason);

impl Tally {
    /// These reasons are reported from the start, with 0. Others join when they first occur.
    fn of(reasons: &[&'static str]) -> Self {
        Self(reasons.iter().map(|reason| (*reason, 0)).collect())
    }

    fn count(&mut self, reason: &'static str) {
        match self.0.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, count)) => *count += 1,
            None => self.0.push((reason, 1)),
        }
    }
}

/// The shard's counters and histograms, apart from those that its tables keep themselves.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    turns: Turns,
    turn_count: u64,
    waits: Waits,
    /// Connections that ended before their client was connected.
    refused: Tally,
    /// Connected clients whose connection ended.
    closed: Tally,
    publishes_refused: Tally,
    subscriptions_refused: Tally,
    clients: Arc<Clients>,
    connected: u64,
    /// The live connections of bridges, sinks and the library's client, which are no clients.
    own_connections: u64,
    lingering: u64,
    /// QoS 1 and 2 messages of all sessions that have a packet id and are not completely acknowledged.
    inflight: u64,
    inflight_dropped: u64,
    messages_received_by_qos: [u64; 3],
    packets_received: u64,
    messages_sent: u64,
    /// Messages that were relayed to a session that had moved.
    messages_relayed: u64,
    /// Sessions that other nodes handed over.
    sessions_adopted: u64,
    drops: Drops,
    /// What a session has just dropped, until it is counted for its client and in `drops`.
    session_drops: Drops,
    limited: LimitCounts,
}

impl Metrics {
    pub(crate) fn new(shards: usize, clients: Arc<Clients>) -> Self {
        Self {
            waits: Waits {
                streams: vec![None; shards],
                ..Waits::default()
            },
            refused: Tally::of(&REFUSALS),
            closed: Tally::of(&[BY_CLIENT, BY_TRANSPORT]),
            publishes_refused: Tally::of(&[ReasonCode::NOT_AUTHORIZED.name()]),
            subscriptions_refused: Tally::of(&[ReasonCode::NOT_AUTHORIZED.name()]),
            clients,
            ..Self::default()
        }
    }

    /// A limit has refused a new connection before it got a slot.
    pub(crate) fn connection_refused(&mut self, limit: Limited) {
        self.refused.count(limit.name());
    }

    pub(crate) fn client_came(&mut self) {
        self.connected += 1;
        self.clients.come();
    }

    /// A connection is over; `was_live`: its client was connected.
    pub(crate) fn connection_ended(&mut self, close: &Close, was_live: bool) {
        let reason = match &close.why {
            Why::Disconnected(_) | Why::Client(_) => BY_CLIENT,
            Why::Transport(_) => BY_TRANSPORT,
            Why::Layers(error) => error.layer(),
            Why::Limit(limit) => limit.name(),
            Why::Malformed(error, _) => error.reason().name(),
            Why::Broker(_) | Why::Denied(_) => {
                close.reason.map_or(BY_BROKER, |reason| reason.name())
            }
        };
        if was_live {
            self.connected -= 1;
            self.clients.go();
            self.closed.count(reason);
        } else {
            self.refused.count(reason);
        }
    }

    pub(crate) fn own_connection_began(&mut self) {
        self.own_connections += 1;
    }

    pub(crate) fn own_connection_ended(&mut self, was_live: bool) {
        self.own_connections -= u64::from(was_live);
    }

    pub(crate) fn increment_lingering(&mut self) {
        self.lingering += 1;
    }

    pub(crate) fn decrement_lingering(&mut self) {
        self.lingering -= 1;
    }

    /// A session's number of messages in flight has changed.
    pub(crate) fn inflight_changed(&mut self, before: usize, after: usize) {
        self.inflight = self.inflight + after as u64 - before as u64;
    }

    /// A session has ended, or moved to another node, with this many messages in flight.
    pub(crate) fn inflight_ended(&mut self, messages: usize) {
        self.inflight -= messages as u64;
        self.inflight_dropped += messages as u64;
    }

    #[inline]
    pub(crate) const fn count_packets(&mut self, packets: usize) {
        self.packets_received += packets as u64;
    }

    /// A packet that was counted goes to another shard, which decodes and counts it again.
    pub(crate) const fn uncount_packet(&mut self) {
        self.packets_received -= 1;
    }

    #[inline]
    pub(crate) const fn count_received(&mut self, qos: QoS) {
        self.messages_received_by_qos[qos as usize] += 1;
    }

    #[inline]
    pub(crate) const fn count_sent(&mut self, messages: usize) {
        self.messages_sent += messages as u64;
    }

    pub(crate) const fn count_relayed(&mut self) {
        self.messages_relayed += 1;
    }

    pub(crate) const fn count_adopted(&mut self) {
        self.sessions_adopted += 1;
    }

    pub(crate) fn count_drop(&mut self, reason: DropReason) {
        self.drops.count(reason);
    }

    #[inline]
    pub(crate) const fn drops_mut(&mut self) -> &mut Drops {
        &mut self.drops
    }

    #[inline]
    pub(crate) const fn session_drops_mut(&mut self) -> &mut Drops {
        &mut self.session_drops
    }

    #[inline]
    pub(crate) const fn has_session_drops(&self) -> bool {
        !self.session_drops.is_empty()
    }

    pub(crate) fn count_limited(&mut self, limit: Limited) {
        self.limited.count(limit);
    }

    pub(crate) fn publish_refused(&mut self, reason: &'static str) {
        self.publishes_refused.count(reason);
    }

    pub(crate) fn subscription_refused(&mut self, reason: &'static str) {
        self.subscriptions_refused.count(reason);
    }

    #[inline]
    pub(crate) fn begin_turn(&mut self, now_ns: u64) {
        self.turn_count += 1;
        self.turns.begin(now_ns, thread_cpu_ns);
    }

    pub(crate) const fn turn_count(&self) -> u64 {
        self.turn_count
    }

    #[inline]
    pub(crate) fn end_turn(&mut self, was_busy: bool) {
        self.turns.end(boottime_ns(), was_busy, thread_cpu_ns);
    }

    #[inline]
    pub(crate) fn waits_for_stream(&mut self, to: ShardId, item: u64) {
        self.waits
            .stream(usize::from(to.0), item, self.turns.now_ns());
    }

    pub(crate) fn stream_acked(&mut self, to: ShardId, upto: u64) {
        self.waits
            .acked(usize::from(to.0), upto, self.turns.now_ns());
    }

    #[inline]
    pub(crate) fn waits_for_store(&mut self, token: Token) {
        self.waits.time_commit(token, self.turns.now_ns());
    }

    pub(crate) fn store_committed(&mut self, upto: Token) {
        self.waits.committed(upto, self.turns.now_ns());
    }

    pub(crate) const fn drops(&self) -> &Drops {
        &self.drops
    }

    /// A copy of what is counted here; the other fields are 0. `connections` is the shard's number of connections in any
    /// stage.
    pub(crate) fn snapshot(&self, connections: usize) -> ShardMetrics {
        let dropped = self
            .drops
            .all()
            .map(|(reason, count)| (reason.label(), count));
        ShardMetrics {
            packets_received: self.packets_received,
            messages_received: self.messages_received_by_qos.iter().sum(),
            messages_received_by_qos: self.messages_received_by_qos,
            messages_sent: self.messages_sent,
            messages_relayed: self.messages_relayed,
            sessions_adopted: self.sessions_adopted,
            dropped: dropped.collect(),
            limited: self.limited.all().collect(),
            refused: self.refused.0.clone(),
            closed: self.closed.0.clone(),
            publishes_refused: self.publishes_refused.0.clone(),
            subscriptions_refused: self.subscriptions_refused.0.clone(),
            connections_opening: connections as u64
                - self.connected
                - self.own_connections
                - self.lingering,
            connections_lingering: self.lingering,
            clients_connected: self.connected,
            inflight: self.inflight,
            inflight_dropped: self.inflight_dropped,
            turn_cpu: self.turns.cpu.clone(),
            turn_wall: self.turns.wall.clone(),
            waited_for_shards: self.waits.for_shards.clone(),
            waited_for_store: self.waits.for_store.clone(),
            ..ShardMetrics::default()
        }
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(
            !self.has_session_drops(),
            "drops were not counted for their client"
        );
        assert!(self.connected <= self.clients.maximum());
    }
}

/// How long turns take.
///
/// A turn that was short on the wall clock is counted with that time as its CPU time. Only a longer turn is measured, from
/// the last reading of the CPU clock, which was at most 250 µs of turns and waits before it began. The histogram thus never
/// understates a turn, and overstates one by about 250 µs at most.
#[derive(Debug, Default)]
struct Turns {
    cpu: Histogram,
    wall: Histogram,
    /// When the turn under way began.
    began_ns: u64,
    /// When the last turn ended.
    ended_ns: u64,
    /// The most CPU time that the thread has used since it read `cpu_ns` from the CPU clock.
    unread_ns: u64,
    cpu_ns: u64,
}

impl Turns {
    /// A turn begins. `cpu_clock` is read only if its last reading is too old.
    #[inline]
    fn begin(&mut self, now_ns: u64, cpu_clock: impl FnOnce() -> u64) {
        self.began_ns = now_ns;
        self.unread_ns += now_ns.saturating_sub(self.ended_ns).min(WAIT_CPU_NS);
        if self.unread_ns > CPU_SLACK_NS || self.ended_ns == 0 {
            (self.cpu_ns, self.unread_ns) = (cpu_clock(), 0);
        }
    }

    /// The turn ends. `busy`: it had something to do.
    #[inline]
    fn end(&mut self, now_ns: u64, busy: bool, cpu_clock: impl FnOnce() -> u64) {
        let wall_ns = now_ns.saturating_sub(self.began_ns);
        if busy {
            self.wall.record(wall_ns);
        }
        self.ended_ns = now_ns;
        let cpu_ns = if wall_ns <= CPU_SLACK_NS {
            self.unread_ns += wall_ns;
            wall_ns
        } else {
            let before = self.cpu_ns;
            (self.cpu_ns, self.unread_ns) = (cpu_clock(), 0);
            self.cpu_ns.saturating_sub(before).min(wall_ns)
        };
        self.cpu.record(cpu_ns);
    }

    /// When the turn under way began (nanoseconds).
    const fn now_ns(&self) -> u64 {
        self.began_ns
    }
}

/// Samples how long acknowledgements wait. One wait at a time is timed for each stream, and one for the store.
#[derive(Debug, Default)]
struct Waits {
    /// By stream: the item that is being timed, and since when (ns).
    streams: Vec<Option<(u64, u64)>>,
    /// The token that is being timed, and since when (ns).
    store: Option<(Token, u64)>,
    for_shards: Histogram,
    for_store: Histogram,
}

impl Waits {
    /// Starts timing the wait for a stream's item, unless another is being timed.
    #[inline]
    fn stream(&mut self, shard: usize, item: u64, now_ns: u64) {
        self.streams[shard].get_or_insert((item, now_ns));
    }

    /// Starts timing the wait for a commit, unless another is being timed.
    #[inline]
    fn time_commit(&mut self, token: Token, now_ns: u64) {
        self.store.get_or_insert((token, now_ns));
    }

    /// A stream's items up to `upto` are acknowledged.
    #[inline]
    fn acked(&mut self, shard: usize, upto: u64, now_ns: u64) {
        if let Some((_, since)) = self.streams[shard].take_if(|(item, _)| *item <= upto) {
            self.for_shards.record(now_ns.saturating_sub(since));
        }
    }

    /// The batches up to `upto` are durable.
    #[inline]
    fn committed(&mut self, upto: Token, now_ns: u64) {
        if let Some((_, since)) = self.store.take_if(|(token, _)| *token <= upto) {
            self.for_store.record(now_ns.saturating_sub(since));
        }
    }
}

/// CPU time that this thread has used (nanoseconds). A system call.
fn thread_cpu_ns() -> u64 {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    used.tv_sec as u64 * 1_000_000_000 + used.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A CPU clock that must not be read.
    fn unread() -> u64 {
        panic!("the CPU clock is a system call, and was not needed")
    }

    const US: u64 = 1_000;
    const MS: u64 = 1_000_000;

    /// Upper bounds of the buckets that hold something.
    fn filled(histogram: &Histogram) -> Vec<u64> {
        let counts = histogram.counts().iter().enumerate();
        counts
            .filter(|(_, count)| **count > 0)
            .map(|(at, _)| Histogram::BOUNDS_NS.get(at).copied().unwrap_or(u64::MAX))
            .collect()
    }

    #[test]
    fn short_turns_in_a_row_do_not_look_at_the_cpu_clock() {
        let mut turns = Turns::default();
        turns.begin(10 * MS, || 7 * MS);
        turns.end(10 * MS + 20 * US, true, unread);
        turns.begin(10 * MS + 100 * US, unread);
        turns.end(10 * MS + 180 * US, true, unread);
        assert_eq!(filled(&turns.cpu), [50 * US, 100 * US]);
        assert_eq!(turns.cpu.sum_ns(), 100 * US);
    }

    #[test]
    fn a_long_turn_counts_its_cpu_and_not_its_wall_clock() {
        let mut turns = Turns::default();
        turns.begin(10 * MS, || 7 * MS);
        turns.end(15 * MS, true, || 7 * MS + 400 * US);
        assert_eq!(filled(&turns.cpu), [500 * US]);
        assert_eq!(filled(&turns.wall), [5 * MS]);
    }

    #[test]
    fn what_was_used_before_a_turn_counts_for_no_more_than_the_slack() {
        let mut turns = Turns::default();
        turns.begin(10 * MS, || 0);
        turns.end(10 * MS + 200 * US, true, unread);
        // 200 µs of CPU before this one began, 300 µs in it
        turns.begin(10 * MS + 240 * US, unread);
        turns.end(11 * MS, true, || 500 * US);
        assert_eq!(turns.cpu.max_ns(), 500 * US);
        // a pause alone needs no new reading, but the short turns add up to one
        turns.begin(12 * MS, unread);
        turns.end(12 * MS + 220 * US, true, unread);
        turns.begin(13 * MS, || 900 * US);
        turns.end(14 * MS, true, || 1200 * US);
        assert_eq!(turns.cpu.sum_ns(), (200 + 500 + 220 + 300) * US);
    }

    #[test]
    fn a_turn_took_no_more_cpu_than_it_took_time() {
        let mut turns = Turns::default();
        turns.begin(10 * MS, || 0);
        turns.end(10 * MS + 200 * US, true, unread);
        turns.begin(10 * MS + 220 * US, unread);
        turns.end(10 * MS + 520 * US, true, || 500 * US);
        assert_eq!(turns.cpu.max_ns(), 300 * US);
    }

    #[test]
    fn a_turn_without_work_has_no_latency() {
        let mut turns = Turns::default();
        turns.begin(MS, || 0);
        turns.end(MS + US, false, unread);
        assert_eq!((turns.wall.total(), turns.cpu.total()), (0, 1));
    }

    #[test]
    fn one_wait_of_a_lane_is_followed_at_a_time() {
        let mut waits = Metrics::new(2, Arc::default()).waits;
        waits.stream(1, 5, 100);
        waits.stream(1, 6, 150);
        waits.acked(1, 4, 200);
        assert_eq!(waits.for_shards.total(), 0);
        waits.acked(1, 6, 300);
        assert_eq!(
            (waits.for_shards.total(), waits.for_shards.sum_ns()),
            (1, 200)
        );
        // the next wait is a new one
        waits.acked(1, 7, 400);
        waits.stream(1, 8, 500);
        waits.acked(1, 8, 600);
        assert_eq!(
            (waits.for_shards.total(), waits.for_shards.sum_ns()),
            (2, 300)
        );
    }

    #[test]
    fn the_peak_of_clients_stays_when_they_go() {
        let clients = Arc::new(Clients::default());
        let mut meters = [
            Metrics::new(1, clients.clone()),
            Metrics::new(1, clients.clone()),
        ];
        meters[0].client_came();
        meters[1].client_came();
        let close = Close {
            reason: None,
            why: Why::Disconnected(ReasonCode::NORMAL_DISCONNECTION),
            keep_will: false,
        };
        meters[0].connection_ended(&close, true);
        meters[1].client_came();
        assert_eq!(clients.maximum(), 2);
        assert_eq!(meters[0].closed.0, [(BY_CLIENT, 1), (BY_TRANSPORT, 0)]);
    }
}
