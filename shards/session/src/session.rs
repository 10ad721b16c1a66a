// SPDX-License-Identifier: Apache-2.0
//! A session: the state of a client that outlives its connections, and the limits of its current connection.

use crate::kind::SessionKind;
use crate::lazy::Lazy;
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::{PacketId, Version, namespace};

use crate::alias::{InboundAliases, OutboundAliases};
use crate::deliver::{Flight, Queue, Queued};
use crate::held::Counted;
use crate::inbound::{AckRing, Received};
use crate::journal::{Changes, Effect, Journal};
use crate::memberships::Memberships;
use crate::outgoing::Receipt;
use crate::packet_ids::PacketIds;
use crate::rewriting::Rewriting;
use crate::{Held, Leftover, Now, View, Will};

/// What a CONNECT asks for, after the broker's own limits were applied.
#[derive(Debug)]
pub struct Opening {
    /// Protocol version of the connection.
    pub version: Version,
    /// Seconds; 0 ends the session with the connection, `u32::MAX` never ends it.
    pub session_expiry_secs: u32,
    /// The client's Receive Maximum (65,535 before 5.0).
    pub receive_maximum: u16,
    /// The client's Maximum Packet Size, bytes; `u32::MAX`: none.
    pub packet_bytes_max: u32,
    /// The client's Topic Alias Maximum.
    pub topic_alias_maximum: u16,
    /// The client wants reason strings and user properties on all packets.
    pub problem_information: bool,
    /// The will of this connection.
    pub will: Option<Box<Will>>,
}

/// A client's session. Owned by the shard that its client id hashes to.
#[derive(Debug)]
pub struct Session {
    pub(crate) client_id: CompactString,
    /// Counts the memory of the client id and the user name.
    names_bytes: Counted,
    pub(crate) username: Option<Box<str>>,
    pub(crate) view: View,
    pub(crate) kind: SessionKind,
    pub(crate) version: Version,
    pub(crate) connected: bool,
    pub(crate) problem_information: bool,
    pub(crate) session_expiry_secs: u32,

    // limits and aliases of the current connection
    pub(crate) receive_maximum: u16,
    /// The lower of `receive_maximum` and the subscriber's window.
    pub(crate) send_quota: u16,
    pub(crate) topic_alias_maximum: u16,
    pub(crate) packet_bytes_max: u32,
    pub(crate) inbound_aliases: Option<Box<InboundAliases>>,
    /// `None` if the client gets every topic as the broker has it, so that a plain delivery needs one check.
    pub(crate) topics: Option<Box<OwnTopics>>,

    // broker to client
    pub(crate) next_packet_id: PacketId,
    /// QoS 1 and 2 messages sent on this connection and not fully acknowledged, `<= min(receive_maximum, inflight_max)`.
    pub(crate) unacked: u16,
    /// How many slots at the end of `outbound` are still to be sent or skipped on this connection, including the empty slots
    /// of removed messages. No message is sent from the queue until this is 0.
    pub(crate) resend: u32,
    /// Whether the `resend` slots may include PUBRELs, which do not wait behind a PUBLISH that Receive Maximum blocks.
    pub(crate) releases_due: bool,
    pub(crate) outbound: Lazy<PacketIds<Flight>>,
    /// The size of the messages that `outbound` holds.
    pub(crate) inflight_bytes: usize,
    /// How many of the `resend` slots got their packet id on this connection and were never sent. When this equals `resend`,
    /// nothing from an earlier connection is left to resend.
    pub(crate) fresh: u16,
    pub(crate) queue: Lazy<Queue>,
    /// The size of the whole queue, including its stored range.
    pub(crate) queue_bytes: usize,
    pub(crate) filled: Filled,
    /// `None` until the session is considered for a message of a shared group.
    pub(crate) memberships: Option<Box<Memberships>>,

    // client to broker
    /// QoS 1 and 2 messages from this connection that count against our Receive Maximum.
    pub(crate) received_unacked: u16,
    /// PUBCOMPs sent on this connection for messages that were not counted in `received_unacked`. Each raises the client's
    /// quota, up to twice our Receive Maximum.
    pub(crate) received_credit: u16,
    /// See [`Session::waive_receive_maximum`].
    pub(crate) is_quota_waived: bool,
    pub(crate) inbound: Lazy<PacketIds<Received>>,
    pub(crate) acks: Lazy<AckRing>,

    pub(crate) will: Option<Box<Will>>,
    /// The session's changes are recorded for a store.
    pub(crate) durable: bool,
    /// See [`Session::set_paged`].
    pub(crate) is_paged: bool,
    /// The next message's sequence number.
    pub(crate) next_seq: u64,
    pub(crate) journal: Option<Box<Journal>>,
    /// The session has ended, and only its subscriptions remain to be removed. New messages are dropped.
    pub(crate) over: bool,
    /// When the last connection ended. Set only while the client is disconnected.
    left_at: Option<Moment>,
}

const _: () = assert!(size_of::<Session>() <= 192);

/// The forms of topics that are one client's own.
#[derive(Debug, Default)]
pub(crate) struct OwnTopics {
    pub(crate) aliases: OutboundAliases,
    pub(crate) rewriting: Option<Box<Rewriting>>,
}

impl OwnTopics {
    /// What outlives the connection.
    fn into_closed(self) -> Option<Box<Self>> {
        Some(Box::new(Self {
            aliases: OutboundAliases::default(),
            rewriting: Some(Box::new(self.rewriting?.into_closed()?)),
        }))
    }
}

/// A monotonic time in milliseconds. It is stored with an offset, so that it can lie before the machine's boot, and so that
/// `Option<Moment>` needs no extra space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment(NonZeroU64);

impl Moment {
    /// The stored value of the monotonic time 0.
    const ZERO: NonZeroU64 = NonZeroU64::MIN.saturating_add(1 << 62);

    const fn at(ms: u64) -> Self {
        Self(Self::ZERO.saturating_add(ms))
    }

    const fn earlier_by(self, ms: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add((self.0.get() - 1).saturating_sub(ms)))
    }

    const fn later_by(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    const fn ms_since(self, earlier: Self) -> u64 {
        self.0.get().saturating_sub(earlier.0.get())
    }

    /// 0 for a time before the boot.
    pub(crate) const fn ms(self) -> u64 {
        self.ms_since(Self(Self::ZERO))
    }
}

/// Whether the queue has ever been full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filled {
    Never,
    /// The queue has been full, and [`Session::has_filled`] has not reported it yet.
    Unreported(Fullness),
    Reported,
}

/// The limit that made a queue full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fullness {
    Messages,
    Bytes,
    /// The node's `memory-max`.
    Memory,
}

impl Fullness {
    /// The name of the setting that was reached.
    pub(crate) const fn setting(self) -> &'static str {
        match self {
            Self::Messages => "queue-messages",
            Self::Bytes => "queue-bytes",
            Self::Memory => "memory-max",
        }
    }
}

/// What is due next for a session without a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The will is to be published at this monotonic time (ms).
    Will(u64),
    /// The session ends at this monotonic time (ms); a will that is still there is published first.
    Expiry(u64),
}

impl Deadline {
    /// Monotonic milliseconds.
    #[must_use]
    pub const fn at_ms(self) -> u64 {
        match self {
            Self::Will(at) | Self::Expiry(at) => at,
        }
    }
}

/// What the end of a connection leaves to do.
#[derive(Debug, Default)]
pub struct Closed {
    /// To be published now.
    pub will: Option<Box<Will>>,
    /// The session has ended. Call [`Session::into_unsent`], then discard the session.
    pub ended: bool,
}

impl Session {
    /// A new session, not connected.
    #[must_use]
    pub fn new(client_id: &str, username: Option<&str>) -> Self {
        Self {
            client_id: CompactString::new(client_id),
            // the client id counts twice, because the shard holds another copy for messages to the store and other threads
            names_bytes: Counted::new(2 * client_id.len() + username.map_or(0, str::len)),
            username: username.map(Into::into),
            view: View::of(client_id),
            kind: SessionKind::of(client_id),
            version: Version::V311,
            connected: false,
            problem_information: true,
            session_expiry_secs: 0,
            receive_maximum: u16::MAX,
            send_quota: u16::MAX,
            topic_alias_maximum: 0,
            packet_bytes_max: u32::MAX,
            inbound_aliases: None,
            topics: None,
            next_packet_id: PacketId(std::num::NonZeroU16::MIN),
            unacked: 0,
            resend: 0,
            releases_due: false,
            outbound: Lazy::new(),
            inflight_bytes: 0,
            fresh: 0,
            queue: Lazy::new(),
            queue_bytes: 0,
            filled: Filled::Never,
            memberships: None,
            received_unacked: 0,
            received_credit: 0,
            is_quota_waived: false,
            inbound: Lazy::new(),
            acks: Lazy::new(),
            will: None,
            durable: false,
            is_paged: false,
            next_seq: 1,
            journal: None,
            over: false,
            left_at: None,
        }
    }

    /// A placeholder, such as for a session that has ended. Every message delivered to it is dropped.
    #[must_use]
    pub fn over() -> Self {
        Self {
            over: true,
            ..Self::new("", None)
        }
    }

    #[inline]
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    /// The user that the session belongs to.
    #[inline]
    #[must_use]
    pub fn username(&self) -> Option<&str> {
        namespace::split_user(self.qualified_user()).1
    }

    /// The user name together with its auth source.
    #[inline]
    #[must_use]
    pub fn qualified_user(&self) -> Option<&str> {
        self.username.as_deref()
    }

    /// Sets the user name when a new connection takes the session.
    pub fn set_username(&mut self, username: Option<&str>) {
        if self.qualified_user() != username {
            let others = self.names_bytes.bytes() - self.qualified_user().map_or(0, str::len);
            self.names_bytes = Counted::new(others + username.map_or(0, str::len));
            self.username = username.map(Into::into);
        }
    }

    /// The version of the present or last connection.
    #[inline]
    #[must_use]
    pub const fn version(&self) -> Version {
        self.version
    }

    /// True between [`Session::open`] and [`Session::close`].
    #[inline]
    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.connected
    }

    /// True if the session goes on after its connection.
    #[inline]
    #[must_use]
    pub const fn is_persistent(&self) -> bool {
        self.session_expiry_secs > 0
    }

    /// Seconds that the session outlives a connection.
    #[inline]
    #[must_use]
    pub const fn session_expiry_secs(&self) -> u32 {
        self.session_expiry_secs
    }

    /// The client wants reason strings and user properties on all packets.
    #[inline]
    #[must_use]
    pub const fn problem_information(&self) -> bool {
        self.problem_information
    }

    /// The client's Maximum Packet Size, bytes.
    #[inline]
    #[must_use]
    pub const fn packet_bytes_max(&self) -> u32 {
        self.packet_bytes_max
    }

    /// Messages in the queue.
    #[inline]
    #[must_use]
    pub fn queue_len(&self) -> usize {
        self.queue.len()
    }

    /// Bytes in the queue.
    #[inline]
    #[must_use]
    pub const fn queue_bytes(&self) -> usize {
        self.queue_bytes
    }

    /// Bytes in the queue, and of the messages in flight that the session keeps a copy of.
    #[inline]
    #[must_use]
    pub const fn message_bytes(&self) -> usize {
        self.queue_bytes + self.inflight_bytes
    }

    /// Messages in flight to the client: all that hold a packet id, even if not sent yet.
    #[inline]
    #[must_use]
    pub fn inflight_len(&self) -> usize {
        self.outbound.len()
    }

    /// The number of acknowledgements that wait to be sent. A long SUBACK counts as several.
    #[inline]
    #[must_use]
    pub fn acks_waiting(&self) -> usize {
        self.acks.len()
    }

    /// Changes the Session Expiry Interval, as a DISCONNECT of 5.0 may (section 3.14.2.2.2).
    ///
    /// # Errors
    /// A protocol error if the session was to end with its connection and the new interval is not 0.
    pub fn set_session_expiry(&mut self, secs: u32) -> Result<(), crate::Violation> {
        if self.session_expiry_secs == 0 && secs != 0 {
            return Err(crate::Violation::new(
                corqtt_codec::ReasonCode::PROTOCOL_ERROR,
                "a session expiry interval in DISCONNECT where CONNECT had none",
            ));
        }
        self.session_expiry_secs = secs;
        Ok(())
    }

    /// Attaches a new connection. Any earlier connection must have been ended with [`Session::close`].
    ///
    /// After CONNACK is encoded, [`Session::pump`] sends the waiting messages.
    pub fn open(&mut self, opening: Opening) {
        debug_assert!(!self.connected);
        self.version = opening.version;
        self.session_expiry_secs = opening.session_expiry_secs;
        // MQTT 3 connections get the defaults of the properties that only 5.0 has
        self.receive_maximum = u16::MAX;
        self.packet_bytes_max = u32::MAX;
        self.topic_alias_maximum = 0;
        if opening.version.is_v5() {
            // [MQTT5-4.9.0-1]
            self.receive_maximum = opening.receive_maximum;
            self.packet_bytes_max = opening.packet_bytes_max;
            self.topic_alias_maximum = opening.topic_alias_maximum;
        }
        if self.topic_alias_maximum > 0 {
            self.topics.get_or_insert_default();
        }
        self.send_quota = self.receive_maximum;
        self.problem_information = opening.problem_information;
        // [MQTT-3.1.2-8] [MQTT-3.1.2-12] [MQTT5-3.1.2-7] the new connection's will, or none; [MQTT5-3.1.3-9] a delayed
        // earlier will is discarded
        self.will = opening.will;
        self.set_will_at(None);
        // [MQTT-4.1.0-1] [MQTT-4.1.0-2] [MQTT5-4.1.0-1] no session ends while it is connected
        self.left_at = None;
        self.received_unacked = 0;
        self.received_credit = 0;
        self.is_quota_waived = false;
        // [MQTT5-3.3.4-7] [MQTT5-3.3.4-9] the Receive Maximum counts of both directions restart with each connection
        // (section 4.9)
        if let Some(inbound) = self.inbound.if_used() {
            for (_, received) in inbound.iter_mut() {
                received.counted = false;
            }
        }
        self.releases_due = false;
        if let Some(outbound) = self.outbound.if_used() {
            for (_, flight) in outbound.iter_mut() {
                self.releases_due |= flight.resume();
            }
        }
        self.resend = self.outbound.slot_count() as u32;
        self.fresh = 0;
        if let Some(memberships) = &mut self.memberships {
            let flights = self.outbound.iter().map(|(_, flight)| flight);
            let shared = flights.filter(|flight| flight.is_shared());
            memberships.handle_opened(shared.map(Flight::size).sum());
        }
        self.connected = true;
    }

    /// Replaces the client's Receive Maximum on this connection. With 0, QoS 1 and 2 messages stay in the queue.
    pub fn set_receive_maximum(&mut self, messages: u16) {
        self.receive_maximum = messages;
        self.end_pace();
    }

    /// Lets the client exceed the broker's Receive Maximum on this connection, as an MQTT 3 client may.
    pub const fn waive_receive_maximum(&mut self) {
        self.is_quota_waived = true;
    }

    /// Ends the connection. Without `keep_will` the will is discarded, as after a normal DISCONNECT.
    pub fn close(&mut self, keep_will: bool, now: Now) -> Closed {
        self.connected = false;
        // [MQTT5-3.3.2-7]
        self.inbound_aliases = None;
        self.topics = self.topics.take().and_then(|topics| topics.into_closed());
        self.resend = 0;
        self.fresh = 0;
        self.unacked = 0;
        self.end_pace();
        if let Some(memberships) = &mut self.memberships {
            memberships.handle_closed();
        }
        if let Some(acks) = self.acks.if_used() {
            acks.mute();
        }
        self.away_ms(now);
        // [MQTT-3.1.2-10] [MQTT-3.14.4-3] [MQTT5-3.1.2-10] [MQTT5-3.14.4-3]
        if !keep_will {
            self.will = None;
        }
        // [MQTT-3.1.2-4] [MQTT-3.1.2-6] [MQTT-4.1.0-1] [MQTT5-3.1.2-23] [MQTT5-4.1.0-2]
        let ended = self.session_expiry_secs == 0;
        if ended {
            return Closed {
                will: self.will.take(),
                ended,
            };
        }
        self.left_at = Some(Moment::at(now.mono_ms));
        // [MQTT-3.1.2-8] [MQTT5-3.1.2-8] the will is published now or after its delay, and leaves the session when it is
        // published
        let delay_secs = self.will.as_ref().map_or(0, |will| will.delay_secs);
        if delay_secs == 0 {
            return Closed {
                will: self.will.take(),
                ended,
            };
        }
        self.set_will_at(Some(now.mono_ms + u64::from(delay_secs) * 1000));
        Closed { will: None, ended }
    }

    /// Whether the session has a will that is not published yet.
    #[must_use]
    pub const fn has_will(&self) -> bool {
        self.will.is_some()
    }

    #[must_use]
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Records that the client has retained a message with the timestamp `at_ns`. A retained will on the same topic has to
    /// replace that message.
    pub fn note_retained(&mut self, topic: &str, at_ns: u64) {
        if let Some(will) = self
            .will
            .as_mut()
            .filter(|will| will.message.topic.as_str() == topic)
        {
            will.retained_after_ns = at_ns;
        }
    }

    /// How long ago the connection ended; 0 if the client is connected.
    #[must_use]
    pub fn left_ago_ms(&self, now: Now) -> u64 {
        self.offline_ms(now).unwrap_or(0)
    }

    /// For how long the client has been disconnected; `None` if it is connected, or has never been.
    #[must_use]
    pub fn offline_ms(&self, now: Now) -> Option<u64> {
        Some(Moment::at(now.mono_ms).ms_since(self.left_at?))
    }

    /// When the session expires; `None` if it never does, or the client is connected.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        let secs = self.session_expiry_secs;
        let left_at = self.left_at.filter(|_| secs != u32::MAX)?;
        Some(left_at.later_by(u64::from(secs) * 1000).ms())
    }

    /// Whether the session has a will with a Will Delay Interval above 0.
    #[must_use]
    pub fn will_waits(&self) -> bool {
        self.will.as_ref().is_some_and(|will| will.delay_secs > 0)
    }

    /// Takes the will out and cancels its delay. The caller publishes the will, as when the delay or the session ends
    /// `[MQTT5-3.1.3-9]`, or drops it, as when another node publishes it.
    pub fn take_will(&mut self) -> Option<Box<Will>> {
        self.set_will_at(None);
        self.will.take()
    }

    /// When the will's delay ends; `None` unless it is running.
    pub(crate) fn will_at_ms(&self) -> Option<u64> {
        self.will()?.due_at.map(Moment::ms)
    }

    fn set_will_at(&mut self, mono_ms: Option<u64>) {
        if let Some(will) = &mut self.will {
            will.due_at = mono_ms.map(Moment::at);
        }
    }

    /// The next deadline of a disconnected session; `None` if there is none, or the client is connected.
    #[must_use]
    pub fn poll_deadline(&self) -> Option<Deadline> {
        match (self.will_at_ms(), self.expires_at_ms()) {
            (Some(will), Some(end)) if will < end => Some(Deadline::Will(will)),
            (Some(will), None) => Some(Deadline::Will(will)),
            (_, Some(end)) => Some(Deadline::Expiry(end)),
            (None, None) => None,
        }
    }

    /// Makes the session record its changes for a store from now on.
    pub const fn set_durable(&mut self) {
        self.durable = true;
    }

    /// Whether the session records its changes for a store.
    #[inline]
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.durable
    }

    #[inline]
    pub(crate) fn journal(&mut self) -> Option<&mut Journal> {
        self.durable
            .then(|| &mut **self.journal.get_or_insert_with(Journal::begin))
    }

    /// Records for the store that a message has left the session.
    #[inline(always)]
    pub(crate) fn note_dequeued(&mut self, seq: u64) {
        if let Some(journal) = self.journal() {
            journal.dequeued(seq);
        }
    }

    /// Records that a message was dropped from the queue. Unless the session is durable, `take_changes` then returns the
    /// message's receipt, on which an acknowledgement may wait.
    pub(crate) fn note_unreceived(&mut self, seq: u64, receipt: Receipt) {
        self.note_dequeued(seq);
        // for a durable session, the store's commit resolves the receipt instead
        if !self.durable && receipt != Receipt::default() {
            let journal = self.journal.get_or_insert_with(Journal::begin);
            journal.unreceived.push(receipt);
        }
    }

    /// Whether [`Session::take_changes`] may have something to return.
    #[inline]
    #[must_use]
    pub const fn has_changes(&self) -> bool {
        self.journal.is_some()
    }

    /// Takes three lists: the changes since the last call, the effects that wait until those are durable
    /// ([`Session::apply`]), and, if the session is not durable, the receipts of messages that were dropped from the queue.
    #[inline]
    pub fn take_changes(&mut self) -> (Changes, Vec<Effect>, Vec<Receipt>) {
        match self.journal.take() {
            Some(journal) => journal.finish(),
            None => Default::default(),
        }
    }

    /// A cheaper [`Session::take_changes`] for its usual result after a PUBACK: one [`Change::Dequeued`](crate::Change::Dequeued)
    /// and nothing else. Returns that message's sequence number, and takes nothing in any other case.
    #[inline]
    pub fn take_only_dequeued(&mut self) -> Option<u64> {
        let seq = self.journal.as_ref()?.only_dequeued()?;
        self.journal.take()?.discard();
        Some(seq)
    }

    /// Starts restoring a session from a store or another node. Add the messages with [`Session::restore_message`], in the
    /// order of their sequence numbers, and the rest with [`Session::restore_received`] and [`Session::restore_left`].
    /// [`Session::set_durable`] declares that this node's store has the session.
    #[must_use]
    pub fn restored(
        client_id: &str,
        username: Option<&str>,
        version: Version,
        session_expiry_secs: u32,
    ) -> Self {
        Self {
            version,
            session_expiry_secs,
            ..Self::new(client_id, username)
        }
    }

    /// Restores a message: in flight if it has a packet id, else in the queue.
    pub fn restore_message(
        &mut self,
        seq: u64,
        message: Held,
        delivery: crate::Delivery,
        packet_id: Option<PacketId>,
    ) {
        self.next_seq = self.next_seq.max(seq + 1);
        match packet_id {
            Some(id) => {
                self.push_flight(id, Flight::restored(seq, message, delivery));
                self.next_packet_id = crate::packet_ids::next_id(id);
            }
            None => {
                let queued = Queued::restored(seq, message, delivery);
                self.queue_bytes += queued.size();
                self.queue.push_back(queued);
            }
        }
    }

    /// Restores that an in-flight message has had its PUBREC. Only a shared group's job keeps its message.
    pub fn restore_released(&mut self, id: PacketId) {
        if let Some(flight) = self.outbound.get_mut(id) {
            self.inflight_bytes -= flight.size();
            flight.release();
            self.inflight_bytes += flight.size();
        }
    }

    /// Where the search for the next message's packet id begins.
    #[must_use]
    pub const fn next_packet_id(&self) -> u16 {
        self.next_packet_id.value()
    }

    /// Makes `id`, or the first free id after it, the packet id of the next message to the client. Ignores 0.
    pub fn go_on_with_packet_id(&mut self, id: u16) {
        self.next_packet_id = PacketId::new(id).unwrap_or(self.next_packet_id);
    }

    /// Restores the packet id of a client's QoS 2 message that waits for PUBREL.
    pub fn restore_received(&mut self, id: PacketId) {
        self.inbound.push(id, Received { counted: false });
    }

    /// Restores the will and the deadlines of a session whose connection ended `ago_ms` ago.
    pub fn restore_left(&mut self, will: Option<Box<Will>>, ago_ms: u64, now: Now) {
        let left_ms = |secs: u32| (u64::from(secs) * 1000).saturating_sub(ago_ms);
        self.left_at = Some(Moment::at(now.mono_ms).earlier_by(ago_ms));
        self.will = will;
        self.set_will_at(
            self.will()
                .map(|will| now.mono_ms + left_ms(will.delay_secs)),
        );
    }

    /// Takes the queued messages of every shared group for which `has_other` reports another member. Messages in flight stay
    /// with this session `[MQTT5-4.8.2-4]`. Call [`Session::give_up`] for each message that another member has accepted.
    pub fn take_unsent_shared(&mut self, has_other: impl Fn(&str) -> bool) -> Leftover {
        // cache the last answer, since a group's messages are mostly consecutive
        let mut last: Option<(Arc<str>, bool)> = None;
        let mut goes = |queued: &Queued| {
            let Some(group) = queued.group() else {
                return false;
            };
            if last.as_ref().is_none_or(|(known, _)| known != group) {
                last = Some((group.clone(), has_other(group)));
            }
            last.as_ref().is_some_and(|(_, goes)| *goes)
        };
        let going = self.queue.head.iter().filter(|queued| goes(queued)).count();
        let mut shared = VecDeque::new();
        if going > 0 {
            let queue = &mut *self.queue;
            // usually the whole head goes; moving it at once saves a second pass over what may be a long queue
            shared = std::mem::take(&mut queue.head);
            if going < shared.len() {
                (shared, queue.head) = shared.into_iter().partition(goes);
            }
            self.queue_bytes -= shared.iter().map(Queued::size).sum::<usize>();
            let newest = shared.back().map_or(0, |queued| queued.seq);
            queue.lent_upto = queue.lent_upto.max(newest);
        }
        if self.queue.is_empty() && (!self.is_paged || self.queue.lent_upto == 0) {
            self.queue.take_all();
        }
        Leftover::of_queue(shared, self.durable)
    }

    /// Records that another member has accepted a message from [`Session::take_unsent_shared`].
    pub fn give_up(&mut self, seq: u64) {
        self.note_dequeued(seq);
    }

    /// Puts the messages from [`Session::take_unsent_shared`] that no member accepted back at the front of the queue. That
    /// may reorder them, but only non-shared subscriptions have a guaranteed order `[MQTT5-4.6.0-6]`.
    pub fn take_back(&mut self, mut left: Leftover) {
        left.begin_again();
        if left.queue.is_empty() {
            return;
        }
        // these messages stay in memory, so no more may follow them
        self.stop_lending();
        self.queue_bytes += left.queue.iter().map(Queued::size).sum::<usize>();
        let head = &mut self.queue.head;
        if left.queue.len() < head.len() {
            while let Some(queued) = left.queue.pop_back() {
                head.push_front(queued);
            }
        } else {
            left.queue.append(head);
            *head = left.queue;
        }
    }

    /// Takes the queued and in-flight messages out of a session that ends. Those with an [`crate::Unsent::group`] may go to another
    /// member of that shared group. For a paged session, call [`Session::take_range`] first.
    pub fn into_unsent(&mut self) -> Leftover {
        self.inflight_bytes = 0;
        self.queue_bytes = 0;
        self.resend = 0;
        self.fresh = 0;
        self.unacked = 0;
        self.journal = None;
        self.memberships = None;
        Leftover {
            flights: self.outbound.take_all().take(),
            queue: self.queue.take_all().head,
            returned: VecDeque::new(),
            durable: self.durable,
        }
    }
}
