// SPDX-License-Identifier: Apache-2.0
//! A session: what of a client outlives its connections, and what its present connection agreed on.

use crate::lazy::{Empty, Lazy};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::{PacketId, Version};

use crate::alias::{InboundAliases, OutboundAliases};
use crate::deliver::{Flight, Queued, Unsent};
use crate::held::Counted;
use crate::inbound::{AckRing, Received};
use crate::journal::{Changes, Effect, Journal};
use crate::outgoing::Receipt;
use crate::packet_ids::PacketIds;
use crate::{Held, Now, Will};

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
    /// Of client id and user name.
    names_bytes: Counted,
    pub(crate) username: Option<Box<str>>,
    pub(crate) version: Version,
    pub(crate) connected: bool,
    pub(crate) problem_information: bool,
    pub(crate) session_expiry_secs: u32,

    // this connection's agreements
    pub(crate) receive_maximum: u16,
    pub(crate) topic_alias_maximum: u16,
    pub(crate) packet_bytes_max: u32,
    pub(crate) inbound_aliases: Option<Box<InboundAliases>>,
    pub(crate) outbound_aliases: Option<Box<OutboundAliases>>,

    // broker to client
    pub(crate) next_packet_id: PacketId,
    /// Messages sent on this connection and not acknowledged, `<= min(receive_maximum, inflight_max)`.
    pub(crate) unacked: u16,
    /// Slots at the end of `outbound` that this connection has still to be sent (after a resume). New messages wait
    /// until it is 0.
    pub(crate) resend: usize,
    /// Among these may be PUBRELs, which do not wait for a PUBLISH that has no place.
    pub(crate) releases_due: bool,
    pub(crate) outbound: Lazy<PacketIds<Flight>>,
    /// Of the slots at the end of `outbound`, those whose PUBLISH waits for the store, or was never sent yet; 0 after a
    /// resume. Where it is `resend`, nothing old is among them.
    pub(crate) fresh: usize,
    pub(crate) queue: Lazy<VecDeque<Queued>>,
    pub(crate) queue_bytes: usize,
    pub(crate) filled: Filled,

    // client to broker
    /// QoS 1 and 2 messages that this connection sent and that are not answered to the end.
    pub(crate) received_unacked: u16,
    /// PUBCOMP packets of this connection for exchanges that do not count.
    pub(crate) received_credit: u16,
    pub(crate) inbound: Lazy<PacketIds<Received>>,
    pub(crate) acks: Lazy<AckRing>,

    pub(crate) will: Option<Box<Will>>,
    /// A store keeps it: its changes go there.
    pub(crate) durable: bool,
    /// The next message's sequence number.
    pub(crate) next_seq: u64,
    pub(crate) journal: Option<Box<Journal>>,
    /// It has ended and only its subscriptions are still to go: what comes is dropped.
    pub(crate) over: bool,
    /// Set while disconnected.
    pub(crate) expires_at: Option<Moment>,
    pub(crate) will_at: Option<Moment>,
}

const _: () = assert!(size_of::<Session>() <= 200);

impl Empty for VecDeque<Queued> {
    const EMPTY: &'static Self = &Self::new();
}

/// A monotonic time in milliseconds, which takes no more room in an `Option`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment(NonZeroU64);

impl Moment {
    const fn at(ms: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add(ms))
    }

    pub(crate) const fn ms(self) -> u64 {
        self.0.get() - 1
    }
}

/// Whether the queue has ever been full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filled {
    Never,
    /// And nobody was told.
    Unreported(Fullness),
    Reported,
}

/// What a queue is full by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fullness {
    Messages,
    Bytes,
    /// The node's memory.
    Memory,
}

impl Fullness {
    /// The setting that was reached.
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
    /// The session is over: forget it, after [`Session::into_unsent`].
    pub ended: bool,
}

impl Session {
    /// A new session, not connected.
    #[must_use]
    pub fn new(client_id: &str, username: Option<&str>) -> Self {
        Self {
            client_id: CompactString::new(client_id),
            // the id is held twice: its store and others are told it, too
            names_bytes: Counted::new(2 * client_id.len() + username.map_or(0, str::len)),
            username: username.map(Into::into),
            version: Version::V311,
            connected: false,
            problem_information: true,
            session_expiry_secs: 0,
            receive_maximum: u16::MAX,
            topic_alias_maximum: 0,
            packet_bytes_max: u32::MAX,
            inbound_aliases: None,
            outbound_aliases: None,
            next_packet_id: PacketId(std::num::NonZeroU16::MIN),
            unacked: 0,
            resend: 0,
            releases_due: false,
            outbound: Lazy::new(),
            fresh: 0,
            queue: Lazy::new(),
            queue_bytes: 0,
            filled: Filled::Never,
            received_unacked: 0,
            received_credit: 0,
            inbound: Lazy::new(),
            acks: Lazy::new(),
            will: None,
            durable: false,
            next_seq: 1,
            journal: None,
            over: false,
            expires_at: None,
            will_at: None,
        }
    }

    /// What stands in for a session that has ended: nobody can be sent anything by it.
    #[must_use]
    pub fn over() -> Self {
        Self {
            over: true,
            ..Self::new("", None)
        }
    }

    /// The client identifier.
    #[inline]
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    /// The user that the session belongs to.
    #[inline]
    #[must_use]
    pub fn username(&self) -> Option<&str> {
        self.username.as_deref()
    }

    /// A connection with this user name has taken the session.
    pub fn set_username(&mut self, username: Option<&str>) {
        if self.username() != username {
            let others = self.names_bytes.bytes() - self.username().map_or(0, str::len);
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

    /// Messages on their way to the client, not yet acknowledged to the end.
    #[inline]
    #[must_use]
    pub fn inflight_len(&self) -> usize {
        self.outbound.len()
    }

    /// Acknowledgements that wait for an answer.
    #[inline]
    #[must_use]
    pub fn acks_waiting(&self) -> usize {
        self.acks.len()
    }

    /// Changes the interval, as a DISCONNECT of 5.0 may (section 3.14.2.2.2).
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

    /// A connection begins. Nothing of an earlier one is left: [`Session::close`] came before.
    ///
    /// After CONNACK was encoded, [`Session::pump`] sends what is due.
    pub fn open(&mut self, opening: Opening) {
        debug_assert!(!self.connected);
        self.version = opening.version;
        self.session_expiry_secs = opening.session_expiry_secs;
        // what only 5.0 has is at its default before
        let is_v5 = opening.version.is_v5();
        // [MQTT5-4.9.0-1]
        self.receive_maximum = if is_v5 {
            opening.receive_maximum
        } else {
            u16::MAX
        };
        self.packet_bytes_max = if is_v5 {
            opening.packet_bytes_max
        } else {
            u32::MAX
        };
        self.topic_alias_maximum = if is_v5 {
            opening.topic_alias_maximum
        } else {
            0
        };
        self.problem_information = opening.problem_information;
        // [MQTT-3.1.2-8] [MQTT-3.1.2-12] [MQTT5-3.1.2-7] its own will or none; [MQTT5-3.1.3-9] an earlier one is gone
        self.will = opening.will;
        self.will_at = None;
        // [MQTT-4.1.0-1] [MQTT-4.1.0-2] [MQTT5-4.1.0-1] no session ends while it is connected
        self.expires_at = None;
        self.received_unacked = 0;
        self.received_credit = 0;
        // [MQTT5-3.3.4-7] [MQTT5-3.3.4-9] both counts are of one connection (section 4.9)
        for (_, received) in self
            .inbound
            .if_used()
            .into_iter()
            .flat_map(PacketIds::iter_mut)
        {
            received.counted = false;
        }
        self.releases_due = false;
        for (_, flight) in self
            .outbound
            .if_used()
            .into_iter()
            .flat_map(PacketIds::iter_mut)
        {
            self.releases_due |= flight.resume();
        }
        self.resend = self.outbound.slots();
        self.fresh = 0;
        self.connected = true;
    }

    /// The connection is over. `keep_will` is false after a normal DISCONNECT.
    pub fn close(&mut self, keep_will: bool, now: Now) -> Closed {
        self.connected = false;
        // [MQTT5-3.3.2-7]
        self.inbound_aliases = None;
        self.outbound_aliases = None;
        self.resend = 0;
        self.fresh = 0;
        self.unacked = 0;
        if let Some(acks) = self.acks.if_used() {
            acks.mute();
        }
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
        if self.session_expiry_secs != u32::MAX {
            self.expires_at = Some(Moment::at(
                now.mono_ms + u64::from(self.session_expiry_secs) * 1000,
            ));
        }
        // [MQTT-3.1.2-8] [MQTT5-3.1.2-8] now, or when its delay is over; published, it is gone from the session
        let delay_secs = self.will.as_ref().map_or(0, |will| will.delay_secs);
        if delay_secs == 0 {
            return Closed {
                will: self.will.take(),
                ended,
            };
        }
        self.will_at = Some(Moment::at(now.mono_ms + u64::from(delay_secs) * 1000));
        Closed { will: None, ended }
    }

    /// There is a will that is not published yet.
    #[must_use]
    pub const fn has_will(&self) -> bool {
        self.will.is_some()
    }

    /// The will.
    #[must_use]
    pub fn will(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    /// Its client has retained a message with that timestamp (ns). A will on the same topic has to replace that message.
    pub fn note_retained(&mut self, topic: &str, at_ns: u64) {
        if let Some(will) = self
            .will
            .as_mut()
            .filter(|will| will.message.topic.as_str() == topic)
        {
            will.retained_after_ns = at_ns;
        }
    }

    /// How long ago its connection ended, as far as its expiry or the delay of its will tells (ms).
    #[must_use]
    pub fn left_ago_ms(&self, now: Now) -> u64 {
        let expiry = self
            .expires_at
            .map(Moment::ms)
            .zip(Some(self.session_expiry_secs));
        let delay = self
            .will_at
            .map(Moment::ms)
            .zip(self.will().map(|will| will.delay_secs));
        expiry.or(delay).map_or(0, |(at_ms, secs)| {
            (u64::from(secs) * 1000).saturating_sub(at_ms.saturating_sub(now.mono_ms))
        })
    }

    /// The will has a delay: it is not published at once when the connection ends.
    #[must_use]
    pub fn will_waits(&self) -> bool {
        self.will.as_ref().is_some_and(|will| will.delay_secs > 0)
    }

    /// The will, if it waits for its delay; it is published when a session ends `[MQTT5-3.1.3-9]` and dropped when
    /// the client comes back in time.
    pub fn take_will(&mut self) -> Option<Box<Will>> {
        self.will_at = None;
        self.will.take()
    }

    /// The next thing that time brings to a disconnected session; none to a connected one.
    #[must_use]
    pub fn poll_deadline(&self) -> Option<Deadline> {
        match (
            self.will_at.map(Moment::ms),
            self.expires_at.map(Moment::ms),
        ) {
            (Some(will), Some(end)) if will < end => Some(Deadline::Will(will)),
            (Some(will), None) => Some(Deadline::Will(will)),
            (_, Some(end)) => Some(Deadline::Expiry(end)),
            (None, None) => None,
        }
    }

    /// A store keeps the session from now on.
    pub const fn set_durable(&mut self) {
        self.durable = true;
    }

    /// A store keeps the session.
    #[inline]
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.durable
    }

    #[inline]
    pub(crate) fn journal(&mut self) -> Option<&mut Journal> {
        self.durable
            .then(|| &mut **self.journal.get_or_insert_with(Box::default))
    }

    /// A message has left the session for good.
    #[inline]
    pub(crate) fn note_dequeued(&mut self, seq: u64) {
        if let Some(journal) = self.journal() {
            journal.dequeued(seq);
        }
    }

    /// A message has left the session, and its client has not acknowledged it.
    pub(crate) fn note_unreceived(&mut self, seq: u64, receipt: Receipt) {
        self.note_dequeued(seq);
        // whoever waits for a session that is kept hears from its store
        if !self.durable && receipt != Receipt::default() {
            let journal = self.journal.get_or_insert_with(Box::default);
            journal.unreceived.push(receipt);
        }
    }

    /// Something has changed that is to be taken by [`Session::take_changes`].
    #[inline]
    #[must_use]
    pub const fn has_changes(&self) -> bool {
        self.journal.is_some()
    }

    /// What has changed since the last time, and what may only be done once that is kept ([`Session::apply`]); of a session
    /// that is not kept, the receipts of messages that have gone unacknowledged.
    pub fn take_changes(&mut self) -> (Changes, Vec<Effect>, Vec<Receipt>) {
        match self.journal.take() {
            Some(journal) => (journal.changes, journal.effects, journal.unreceived),
            None => Default::default(),
        }
    }

    /// A session as a store or another node had it; [`Session::set_durable`] says that a store has it here. What belongs to it follows: [`Session::restore_message`] in the order of sequence
    /// numbers, [`Session::restore_received`], [`Session::restore_left`].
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

    /// A message that the session had: in its queue, or in flight with a packet id.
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
                self.outbound
                    .push(id, Flight::restored(seq, message, delivery));
                self.next_packet_id = crate::packet_ids::next_id(id);
            }
            None => {
                let queued = Queued::restored(seq, message, delivery);
                self.queue_bytes += queued.size();
                self.queue.push_back(queued);
            }
        }
    }

    /// PUBREC had come for a message in flight: only its packet id is left.
    pub fn restore_released(&mut self, id: PacketId) {
        if let Some(flight) = self.outbound.get_mut(id) {
            flight.release();
        }
    }

    /// The next message to the client gets this packet id, or one that is free behind it.
    pub fn go_on_with_packet_id(&mut self, id: u16) {
        self.next_packet_id = PacketId::new(id).unwrap_or(self.next_packet_id);
    }

    /// A QoS 2 message of the client waits for PUBREL.
    pub fn restore_received(&mut self, id: PacketId) {
        self.inbound.push(id, Received { counted: false });
    }

    /// Its connection ended that many milliseconds ago, by whatever clock.
    pub fn restore_left(&mut self, will: Option<Box<Will>>, ago_ms: u64, now: Now) {
        let left_ms = |secs: u32| (u64::from(secs) * 1000).saturating_sub(ago_ms);
        if self.session_expiry_secs != u32::MAX {
            self.expires_at = Some(Moment::at(now.mono_ms + left_ms(self.session_expiry_secs)));
        }
        self.will_at = will
            .as_ref()
            .map(|will| Moment::at(now.mono_ms + left_ms(will.delay_secs)));
        self.will = will;
    }

    /// Takes the messages of those shared groups out of the queue where `has_other` says that another member is there to get
    /// them. What was begun stays with this one `[MQTT5-4.8.2-4]`. [`Session::give_up`] follows for each when another has it.
    pub fn take_unsent_shared(&mut self, has_other: impl Fn(&str) -> bool) -> Leftover {
        // those of a group mostly lie in a row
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
        let going = self.queue.iter().filter(|queued| goes(queued)).count();
        let mut shared = VecDeque::new();
        if going == self.queue.len() {
            // the usual member has nothing else, and a hundred thousand messages take long to look at
            shared = self.queue.take_all();
            self.queue_bytes = 0;
        } else if going > 0 {
            let queue = self.queue.take_all();
            (shared, *self.queue) = queue.into_iter().partition(goes);
            self.queue_bytes -= shared.iter().map(Queued::size).sum::<usize>();
        }
        Leftover {
            flights: VecDeque::new(),
            queue: shared,
            returned: VecDeque::new(),
            durable: self.durable,
        }
    }

    /// Another member has a message that was taken out of the queue.
    pub fn give_up(&mut self, seq: u64) {
        self.note_dequeued(seq);
    }

    /// Nobody has taken what is left of the messages that were taken out of the queue. They are in front of it then, since only
    /// subscriptions that are not shared have an order `[MQTT5-4.6.0-6]`.
    pub fn take_back(&mut self, mut left: Leftover) {
        left.begin_again();
        self.queue_bytes += left.queue.iter().map(Queued::size).sum::<usize>();
        if left.queue.len() < self.queue.len() {
            while let Some(queued) = left.queue.pop_back() {
                self.queue.push_front(queued);
            }
        } else {
            left.queue.append(&mut self.queue);
            *self.queue = left.queue;
        }
    }

    /// What the session leaves undelivered when it ends: messages of shared groups may go to another member, if
    /// they have their group.
    pub fn into_unsent(&mut self) -> Leftover {
        self.queue_bytes = 0;
        self.resend = 0;
        self.fresh = 0;
        self.unacked = 0;
        self.journal = None;
        Leftover {
            flights: self.outbound.take_all().take(),
            queue: self.queue.take_all(),
            returned: VecDeque::new(),
            durable: self.durable,
        }
    }
}

/// What a session leaves undelivered, oldest first. There may be a hundred thousand messages: taking them one by one
/// costs little, dropping them together a while.
#[derive(Debug, Default)]
pub struct Leftover {
    flights: VecDeque<(PacketId, Option<Flight>)>,
    queue: VecDeque<Queued>,
    /// What nobody takes.
    returned: VecDeque<Queued>,
    /// A store kept the session: its receipts are those of publishers, whom the store answers.
    durable: bool,
}

impl Leftover {
    /// Everything was offered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.flights.is_empty() && self.queue.is_empty()
    }

    /// Something of it is a shared group's.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        let mut flights = self
            .flights
            .iter()
            .filter_map(|(_, flight)| flight.as_ref());
        flights.any(Flight::is_shared) || self.queue.iter().any(Queued::is_shared)
    }

    /// Nobody takes a message of the queue.
    pub fn put_back(&mut self, unsent: Unsent) {
        self.returned.push_back(unsent.into());
    }

    /// What nobody took comes first again.
    pub fn begin_again(&mut self) {
        if !self.returned.is_empty() {
            self.returned.append(&mut self.queue);
            self.queue = std::mem::take(&mut self.returned);
        }
    }
}

impl Iterator for Leftover {
    type Item = Unsent;

    fn next(&mut self) -> Option<Unsent> {
        let mut begun = None;
        while begun.is_none()
            && let Some((_, flight)) = self.flights.pop_front()
        {
            begun = flight.and_then(Flight::into_unsent);
        }
        let mut unsent = match begun {
            Some(unsent) => unsent,
            None => self.queue.pop_front()?.into_unsent(),
        };
        if self.durable {
            unsent.receipt = Receipt::default();
        }
        Some(unsent)
    }
}
