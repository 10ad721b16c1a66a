// SPDX-License-Identifier: Apache-2.0
//! Limits that were reached, and what was refused: counted by reason, and told in the log at most once per second.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use corqtt_codec::ReasonCode;
use corqtt_port::ConnectionKey;
use corqtt_port::auth::Identity;
use corqtt_topics::acl::Action;

use crate::connection::MISDIRECTED;
use crate::listener::Peer;
use crate::rate::Rate;
use crate::shard::Shard;
use crate::wheel::{Timer, Wheel};
use crate::wires::{Close, Stage, Why};

/// A line about a limit is followed by the next one not sooner than this (ms).
const LINE_MS: u64 = 1000;
/// So many refused connections, and as many disconnected clients, have a line of their own within `LINE_MS`.
const REFUSED_LINES_MAX: u64 = 10;

/// A limit that was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Limited {
    /// A connection was refused: there are too many.
    Connections,
    /// A connection was refused: its listener has too many.
    ListenerConnections,
    /// A connection was refused: its address has too many.
    ConnectionsPerIp,
    /// A CONNECT was refused: too many in this second.
    ConnectRate,
    /// A connection was closed: its CONNECT did not come in time.
    ConnectTimeout,
    /// A listener paused: the process has no file descriptors left, or the kernel no memory.
    Descriptors,
    /// The node held as much as it may.
    MemoryMax,
    /// A connection was refused because of that.
    MemoryConnections,
    /// A connection was closed because of that: it had half sent something large.
    MemoryReads,
    /// A connection was closed because of that: its client had long taken nothing of much that waited for it.
    MemoryWrites,
    /// A message was not retained because of that, or because such messages have their part of it.
    MemoryRetained,
    /// A SUBSCRIBE got 0x97 for a filter because of that: it was long, or the client had many.
    MemorySubscriptions,
    /// A connection is not read for a moment: its client published too much in this second.
    PublishRate,
    /// A connection is not read: this node is cut off from its cluster, and its client published with QoS 1 or 2.
    Lease,
    /// A PUBLISH with QoS 1 or 2 was matched all the same, as `minority-publish` says.
    LeasePublish,
    /// A SUBACK of a clean session left: this node is cut off from its cluster, so others may not know its filters.
    LeaseSubscribe,
    /// A CONNECT was refused: too much waits to be said to the cluster.
    ClusterBehind,
    /// A SUBSCRIBE got 0x97 for a filter: the client has too many.
    Subscriptions,
    /// A message was not retained: there are too many.
    RetainedMessages,
    /// A message was not retained: there are too many bytes.
    RetainedBytes,
    /// A connection was closed because of `memory-max`: it had many QoS 2 messages without PUBREL.
    MemoryReceived,
    /// A PUBLISH or a filter had too many levels.
    TopicLevels,
    /// A connection was closed: its topic aliases take too much.
    AliasBytes,
    /// A connection was closed: it announced a packet that is too large.
    PacketSize,
    /// A connection was closed: it had more messages unacknowledged than our Receive Maximum.
    ReceiveMaximum,
    /// A PUBLISH with QoS 1 or 2 waits with its connection: much is queued for a peer that it goes to.
    PeerBehind,
    /// A PUBLISH with QoS 1 or 2 waits with its connection: much is queued for the store.
    StoreBehind,
}

impl Limited {
    /// All reasons with their names in metrics and in the log; where it is a setting's, that of its key.
    pub const REASONS: [(Self, &'static str); 27] = [
        (Self::Connections, "connections"),
        (Self::ListenerConnections, "max-connections"),
        (Self::ConnectionsPerIp, "connections-per-ip"),
        (Self::ConnectRate, "connect-rate"),
        (Self::ConnectTimeout, "connect-timeout"),
        (Self::Descriptors, "descriptors"),
        (Self::MemoryMax, "memory-max"),
        (Self::MemoryConnections, "memory-max-connection"),
        (Self::MemoryReads, "memory-max-read"),
        (Self::MemoryWrites, "memory-max-write"),
        (Self::MemoryRetained, "memory-max-retained"),
        (Self::MemorySubscriptions, "memory-max-subscription"),
        (Self::PublishRate, "publish-rate"),
        (Self::Lease, "lease"),
        (Self::LeasePublish, "lease-publish"),
        (Self::LeaseSubscribe, "lease-subscribe"),
        (Self::ClusterBehind, "cluster-behind"),
        (Self::Subscriptions, "subscriptions"),
        (Self::RetainedMessages, "retained-messages"),
        (Self::RetainedBytes, "retained-bytes"),
        (Self::MemoryReceived, "memory-max-received"),
        (Self::TopicLevels, "topic-levels"),
        (Self::AliasBytes, "alias-bytes"),
        (Self::PacketSize, "maximum-packet-size"),
        (Self::ReceiveMaximum, "receive-maximum"),
        (Self::PeerBehind, "peer-behind"),
        (Self::StoreBehind, "store-behind"),
    ];

    /// Its name in metrics and in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::REASONS[self as usize].1
    }
}

/// How often each limit was reached since start. Single writer: the shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LimitCounts([u64; Limited::REASONS.len()]);

impl LimitCounts {
    pub(crate) const fn count(&mut self, reason: Limited) {
        self.0[reason as usize] += 1;
    }

    /// (reason, how often).
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Limited::REASONS
            .iter()
            .map(|(reason, name)| (*name, self.0[*reason as usize]))
    }
}

/// Lines about limits and refusals, over all shards: refusals come by the thousand, and an operator needs one line and a number.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    limits: [Line; Limited::REASONS.len()],
    /// About PUBLISH packets that were refused, and filters.
    publishes: Line,
    subscriptions: Line,
    wills: Line,
    connections: FewLines,
    disconnects: FewLines,
}

#[derive(Debug, Default)]
struct Line {
    /// Not in any line yet.
    untold: AtomicU64,
    /// Monotonic ms of the last line.
    told_at_ms: AtomicU64,
}

impl Lines {
    pub(crate) fn count(&self, reason: Limited) {
        self.limits[reason as usize].count();
    }

    pub(crate) fn due(&self, reason: Limited, now_ms: u64) -> Option<u64> {
        self.limits[reason as usize].due(now_ms)
    }
}

impl Line {
    fn count(&self) {
        self.untold.fetch_add(1, Ordering::Relaxed);
    }

    /// How many the next line is about, if one is due and there is something to tell.
    fn due(&self, now_ms: u64) -> Option<u64> {
        let told_at_ms = self.told_at_ms.load(Ordering::Relaxed);
        if self.untold.load(Ordering::Relaxed) == 0
            || (told_at_ms != 0 && now_ms < told_at_ms + LINE_MS)
        {
            return None;
        }
        // one shard tells it
        let mine = self.told_at_ms.compare_exchange(
            told_at_ms,
            now_ms,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        mine.ok()?;
        Some(self.untold.swap(0, Ordering::Relaxed))
    }
}

/// Lines that each tell their own case, as long as there are few of them.
#[derive(Debug, Default)]
struct FewLines {
    /// Monotonic ms of the first of them.
    since_ms: AtomicU64,
    told: AtomicU64,
    left_out: Line,
}

impl FewLines {
    /// Whether the case at hand has a line of its own; else it is counted.
    fn may_tell(&self, now_ms: u64) -> bool {
        let since_ms = self.since_ms.load(Ordering::Relaxed);
        if now_ms >= since_ms + LINE_MS {
            // one shard begins anew
            let begun = self.since_ms.compare_exchange(
                since_ms,
                now_ms,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            if begun.is_ok() {
                self.told.store(0, Ordering::Relaxed);
            }
        }
        let is_told = self.told.fetch_add(1, Ordering::Relaxed) < REFUSED_LINES_MAX;
        if !is_told {
            self.left_out.count();
        }
        is_told
    }
}

/// Clients without a session whose rate is known before those are looked through for which it makes no difference any more.
const LEFT_MIN: usize = 1024;

/// What clients may publish per second, and who waits for the next token.
#[derive(Debug, Default)]
pub(crate) struct PublishRates {
    rate: Option<Rate>,
    /// By session slot; see [`Rate::take`]. Empty without a limit.
    due_ns: Vec<u64>,
    /// The same of sessions that are over, by hash of the client id: a new one has no new burst.
    left: HashMap<u64, u64>,
    /// So many of those, and the ones without effect are thrown away.
    left_max: usize,
    /// Connections that are not decoded, by the tick at which they go on.
    waiting: BTreeMap<u64, Vec<ConnectionKey>>,
}

impl PublishRates {
    pub(crate) fn new(per_second: u64) -> Self {
        Self {
            rate: Rate::per_second(per_second),
            ..Self::default()
        }
    }

    /// There is a limit.
    #[inline]
    pub(crate) const fn are_limited(&self) -> bool {
        self.rate.is_some()
    }

    /// A slot holds a new session of that client (hash of its id) from now on.
    pub(crate) fn begin(&mut self, session: u32, client: u64) {
        if let Some(due_ns) = self.due_ns.get_mut(session as usize) {
            *due_ns = 0;
        }
        if let Some(due_ns) = self.left.remove(&client) {
            *self.due_ns_of(session) = due_ns;
        }
    }

    /// The session of a client (hash of its id) is over.
    pub(crate) fn end(&mut self, session: u32, client: u64, now_ms: u64) {
        let now_ns = now_ms * 1_000_000;
        if let Some(due_ns) = self.due_ns.get(session as usize)
            && *due_ns > now_ns
        {
            self.left.insert(client, *due_ns);
            if self.left.len() > self.left_max {
                self.left.retain(|_, due_ns| *due_ns > now_ns);
                self.left_max = 2 * self.left.len() + LEFT_MIN;
            }
        }
    }

    fn due_ns_of(&mut self, session: u32) -> &mut u64 {
        let at = session as usize;
        if self.due_ns.len() <= at {
            self.due_ns.resize(at + 1, 0);
        }
        &mut self.due_ns[at]
    }

    /// One more publish of a session, or how many nanoseconds it must wait.
    fn take(&mut self, session: u32, now_ms: u64) -> Result<(), u64> {
        let Some(rate) = self.rate else {
            return Ok(());
        };
        let due_ns = self.due_ns_of(session);
        *due_ns = rate.take(*due_ns, now_ms * 1_000_000)?;
        Ok(())
    }
}

impl Shard {
    /// Takes a token for the PUBLISH at hand. Without one the connection is not decoded until there is one again: what
    /// the client sends waits in its socket, acks and pings behind the PUBLISH too.
    pub(crate) fn may_publish(&mut self, slot: u32) -> bool {
        let connection = &self.wires.slots[slot as usize];
        if connection.stage != Stage::Live {
            return true;
        }
        let Err(wait_ns) = self
            .publish_rates
            .take(connection.session, self.now.mono_ms)
        else {
            return true;
        };
        self.wires.slots[slot as usize].throttled = true;
        self.limited_client(Limited::PublishRate, slot);
        let tick = Wheel::tick_of(self.now.mono_ms + wait_ns.div_ceil(1_000_000));
        let key = self.wires.key(slot);
        let waiting = self.publish_rates.waiting.entry(tick).or_default();
        if waiting.is_empty() {
            self.wheel.insert(tick, Timer::Publish);
        }
        waiting.push(key);
        false
    }

    /// Those whose tokens are back are decoded again.
    pub(crate) fn resume_publishers(&mut self) {
        let now = self.now.mono_ms;
        while let Some(first) = self.publish_rates.waiting.first_entry()
            && *first.key() <= Wheel::tick_now(now)
        {
            for key in first.remove() {
                if let Some(slot) = self.wires.find(key)
                    && std::mem::take(&mut self.wires.slots[slot as usize].throttled)
                {
                    // it was not silent: it was not read
                    self.wires.slots[slot as usize].heard(now);
                    self.make_ready(slot);
                }
            }
        }
    }

    /// A limit was reached. `whom` goes to the log with the first of several.
    #[cold]
    pub(crate) fn limited(&mut self, reason: Limited, whom: impl Display) {
        self.counters.limited.count(reason);
        self.admission.lines.count(reason);
        if let Some(times) = self.admission.lines.due(reason, self.now.mono_ms) {
            log::warn!(limit = reason.name(), times = times, last:% = whom; "limit reached");
        }
    }

    /// As [`Shard::limited`], for a connection.
    #[cold]
    pub(crate) fn limited_client(&mut self, reason: Limited, slot: u32) {
        let peer = self.wires.slots[slot as usize].peer;
        self.limited(reason, peer);
    }

    /// A PUBLISH was refused. The log names the first of several.
    #[cold]
    pub(crate) fn publish_refused(&mut self, session: u32, topic: &str, reason: ReasonCode) {
        self.meter.publishes_refused.count(reason.name());
        self.admission.lines.publishes.count();
        if let Some(times) = self.admission.lines.publishes.due(self.now.mono_ms) {
            let (client, user, remote) = self.named(session);
            let rule = self
                .ruling(session, Action::Write, topic)
                .map(|rule| rule.to_string());
            log::info!(client = client, user = user, remote:% = remote, topic = topic, reason:% = reason, rule = rule.as_deref(), times = times; "publish refused");
        }
    }

    /// The same for a filter of a SUBSCRIBE.
    #[cold]
    pub(crate) fn subscription_refused(&mut self, session: u32, filter: &str, reason: ReasonCode) {
        self.meter.subscriptions_refused.count(reason.name());
        self.admission.lines.subscriptions.count();
        if let Some(times) = self.admission.lines.subscriptions.due(self.now.mono_ms) {
            let (client, user, remote) = self.named(session);
            let rule = self
                .ruling(session, Action::Read, filter)
                .map(|rule| rule.to_string());
            log::info!(client = client, user = user, remote:% = remote, filter = filter, reason:% = reason, rule = rule.as_deref(), times = times; "subscription refused");
        }
    }

    /// Client id, user name and address of a connected session.
    fn named(&self, session: u32) -> (&str, Option<&str>, Peer) {
        let slot = &self.sessions.slots[session as usize];
        let peer = self.wires.slots[slot.connection as usize].peer;
        (slot.session.client_id(), slot.session.username(), peer)
    }

    /// A will was not published; `rule` says why.
    #[cold]
    pub(crate) fn will_refused(&self, owner: &Identity, topic: &str, rule: &dyn Display) {
        self.admission.lines.wills.count();
        if let Some(times) = self.admission.lines.wills.due(self.now.mono_ms) {
            let (client, user) = (&*owner.client_id, owner.username.as_deref());
            log::info!(client = client, user = user, remote = &*owner.remote, topic = topic, rule:% = rule, times = times; "will refused");
        }
    }

    /// Logs the end of a client's connection: at info level, and at a bounded rate, if the broker ended it.
    pub(crate) fn log_disconnect(&self, client: Option<&str>, peer: Peer, close: &Close) {
        let by_broker = !matches!(
            close.why,
            Why::Disconnected(_) | Why::Client(_) | Why::Transport(_)
        );
        // a drain has a line of its own
        let is_news = by_broker && self.draining.is_none();
        let level = match is_news && self.admission.lines.disconnects.may_tell(self.now.mono_ms) {
            true => log::Level::Info,
            false => log::Level::Debug,
        };
        let user = match &close.why {
            Why::Denied(denial) => denial.username.as_deref(),
            _ => None,
        };
        log::log!(level, client = client, user = user, remote:% = peer, reason:% = close.why; "client disconnected");
    }

    /// A connection ended before its client was accepted. `client`: who it is, if its CONNECT could be read.
    #[cold]
    pub(crate) fn connection_refused(&self, client: Option<&str>, peer: Peer, why: &Why) {
        // who went by itself, or never spoke MQTT, is no news: health probes do that
        let level = match why {
            Why::Transport(_) => log::Level::Debug,
            Why::Client(what) if !MISDIRECTED.contains(what) => log::Level::Debug,
            _ => log::Level::Info,
        };
        // anybody who reaches the port can be refused as often as they like
        if level == log::Level::Info && !self.admission.lines.connections.may_tell(self.now.mono_ms)
        {
            return;
        }
        let client = client.filter(|id| !id.is_empty());
        let user = match why {
            Why::Denied(denial) => denial.username.as_deref(),
            _ => None,
        };
        log::log!(level, client = client, user = user, remote:% = peer, reason:% = why; "connection refused");
    }

    /// Tells what came since the last line, where a second has passed.
    pub(crate) fn tell_limits(&self) {
        let left_out = &self.admission.lines.connections.left_out;
        if let Some(times) = left_out.due(self.now.mono_ms) {
            log::info!(times = times; "more connections refused");
        }
        let left_out = &self.admission.lines.disconnects.left_out;
        if let Some(times) = left_out.due(self.now.mono_ms) {
            log::info!(times = times; "more clients disconnected");
        }
        if let Some(times) = self.admission.lines.publishes.due(self.now.mono_ms) {
            log::info!(times = times; "publish refused");
        }
        if let Some(times) = self.admission.lines.subscriptions.due(self.now.mono_ms) {
            log::info!(times = times; "subscription refused");
        }
        if let Some(times) = self.admission.lines.wills.due(self.now.mono_ms) {
            log::info!(times = times; "will refused");
        }
        for (reason, name) in Limited::REASONS {
            if let Some(times) = self.admission.lines.due(reason, self.now.mono_ms) {
                log::warn!(limit = name, times = times; "limit reached");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_stand_at_their_own_places() {
        for (index, (reason, _)) in Limited::REASONS.iter().enumerate() {
            assert_eq!(*reason as usize, index);
        }
    }

    #[test]
    fn a_line_per_second_and_reason_tells_all() {
        let lines = Lines::default();
        let (rate, levels) = (Limited::ConnectRate, Limited::TopicLevels);
        assert_eq!(lines.due(rate, 5000), None);
        lines.count(rate);
        assert_eq!(lines.due(rate, 5000), Some(1));
        for _ in 0..1000 {
            lines.count(rate);
            assert_eq!(lines.due(rate, 5999), None);
        }
        lines.count(levels);
        assert_eq!(lines.due(levels, 5999), Some(1));
        assert_eq!(lines.due(rate, 6000), Some(1000));
        assert_eq!(lines.due(rate, 7000), None);
    }

    #[test]
    fn few_refused_connections_have_lines_and_the_others_are_counted() {
        let lines = FewLines::default();
        let told = |now_ms| (0..1000).filter(|_| lines.may_tell(now_ms)).count() as u64;
        assert_eq!(told(5000), REFUSED_LINES_MAX);
        assert_eq!(told(5999), 0);
        assert_eq!(lines.left_out.due(5999), Some(2000 - REFUSED_LINES_MAX));
        assert!(lines.may_tell(6000));
        assert_eq!(lines.left_out.due(7000), None);
    }
}
