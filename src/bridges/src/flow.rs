// SPDX-License-Identifier: Apache-2.0
//! One direction of a bridge, from a PUBLISH of the source to the PUBACK or PUBREC of the target. No input or output.
//!
//! * A message has the same packet id on both connections.
//! * The source gets its acknowledgements in order, each after the target's.
//! * A message that goes on at QoS 0 counts as acknowledged when the target answers a later ping.
//! * A refused message is set aside at once. After any other error, all messages wait.
//! * A target may refuse by closing or by silence, as MQTT 3 must. That counts at the third connection in a row that ends so while the
//!   same message is the only one sent.
//! * A dead letter that is sent again follows the same rules, but goes first, and gets an [`Answer`] instead of being set aside or repeated.

mod loops;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::num::NonZeroU16;

use corqtt_codec::packet_type::{PUBACK, PUBREC};
use corqtt_codec::{Message, Packet, PacketId, QoS, ReasonCode, Version, encode};
use corqtt_platform::delivery::NotAccepted;
use corqtt_settings::bridges::Rule;

use self::loops::Loops;
use super::handshake::{describe, is_refusal};
use super::limits::Limits;
use super::pacing::{BACKOFF, Rate};
use super::releases::write;
use super::status::{Counts, Skip, shown};

/// The memory for acknowledged messages, and again for QoS 0 messages.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// What a message costs beside its content.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;
/// No message is added to an output of this size, so that acknowledgements and pings do not wait long.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// So many connections in a row that end at one message are a refusal.
const CLOSES_MAX: u8 = 3;

/// Whether what was in flight may have caused the end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    Nobody,
    /// The target has closed, or has not answered.
    InFlight,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Due,
    /// Waits for the packet of this type.
    Sent(u8),
    /// Waits for the answer to the ping with this number.
    Unconfirmed(u64),
    /// Waits until its dead letter is stored.
    SetAside,
    Done,
}

#[derive(Debug)]
struct Entry {
    /// The place in the order of arrival; 0 for a dead letter, which goes past the others.
    seq: u64,
    id: PacketId,
    /// The type of the acknowledgement that the source waits for.
    ack: Option<u8>,
    /// The key of the dead letter that this is.
    letter: Option<u64>,
    message: Message,
    step: Step,
    dup: bool,
    /// No rule takes the message, which therefore has its source's topic.
    lacks_rule: bool,
    /// The target has ended a connection while it was in flight.
    was_in_flight_at_close: bool,
    /// That has happened twice, or while it was the oldest. No other message is sent with it.
    goes_alone: bool,
    /// The connections in a row that have ended while it was the only one sent.
    closes: u8,
    sent_ms: u64,
}

impl Entry {
    const fn new(seq: u64, id: PacketId, message: Message) -> Self {
        Self {
            seq,
            id,
            ack: None,
            letter: None,
            message,
            step: Step::Due,
            dup: false,
            lacks_rule: false,
            was_in_flight_at_close: false,
            goes_alone: false,
            closes: 0,
            sent_ms: 0,
        }
    }

    /// Whether the source, or the sender of a dead letter, waits for its outcome.
    const fn is_awaited(&self) -> bool {
        self.ack.is_some() || self.letter.is_some()
    }

    fn is_qos0(&self) -> bool {
        !self.is_awaited() && self.message.qos == QoS::AtMostOnce
    }

    const fn is_in_flight(&self) -> bool {
        matches!(self.step, Step::Sent(_) | Step::Unconfirmed(_))
    }
}

/// A message that a flow has set aside.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) why: Skip,
    pub(super) reason: Option<ReasonCode>,
    pub(super) message: Message,
    /// Its place in the flow; `None` if its source no longer has it.
    pub(super) seq: Option<u64>,
    /// Its packet id, if its source waits for PUBREC.
    pub(super) qos2_id: Option<PacketId>,
}

/// What has become of a dead letter that was sent again.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) key: u64,
    /// It has come from the source, as a QoS 2 message.
    pub(super) was_queued: bool,
    pub(super) outcome: Result<(), NotAccepted>,
}

/// Places in a flow's order of arrival.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// Of the oldest message that the flow still has, or else `next`.
    pub(super) oldest: u64,
    pub(super) next: u64,
}

/// The broker that a flow sends to.
pub(super) struct Target<'a> {
    pub(super) limits: &'a Limits,
    /// QoS 2 messages between PUBREC and PUBCOMP.
    pub(super) unreleased: usize,
    /// The target owes an answer for one of those.
    pub(super) is_releasing: bool,
    /// Whether this broker has had the message before.
    pub(super) has_seen: &'a dyn Fn(&Message) -> bool,
    pub(super) output: &'a mut Vec<u8>,
}

/// After any `handle_*`, call [`Flow::send`] and then [`Flow::acknowledge`].
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The messages that have had their turn, oldest first. None before `cursor` is due.
    begun: VecDeque<Entry>,
    cursor: usize,
    waiting: VecDeque<Entry>,
    /// The content of the messages that are not done, by [`Entry::is_qos0`].
    bytes: [usize; 2],
    qos0_count: usize,
    inflight: usize,
    qos2_inflight: usize,
    pings_sent: u64,
    pings_answered: u64,
    needs_ping: bool,
    /// Counts the acknowledgements, and the times that all pings were answered.
    answers: u64,
    arrivals: u64,
    /// How many acknowledgements the source has got for the messages of its queue.
    acknowledged: u64,
    rate: Rate,
    /// The pauses since a message was last accepted or set aside.
    failures: u32,
    paused_until_ms: u64,
    /// The last message was sent while none was in flight.
    is_last_alone: bool,
    /// [`Target::is_releasing`] of the last turn. The target may close at that too.
    is_releasing: bool,
    /// No message follows the one in flight.
    must_stay_alone: bool,
    /// The target has accepted a message since the last look.
    has_accepted: bool,
    /// The same, and it has refused none since.
    has_last_accepted: bool,
    loops: Loops,
    letters: Vec<Letter>,
    /// The source gets no acknowledgement until they are taken.
    letter_answers: Vec<Answer>,
    counts: Counts,
}

impl Flow {
    /// `returning` are the bridge's rules for the other direction.
    pub(super) fn new(rate: Rate, returning: Vec<Rule>) -> Self {
        Self {
            rate,
            loops: Loops::new(returning),
            ..Self::default()
        }
    }

    /// Whether both brokers mark the messages that they pass on, which ends any loop between them.
    pub(super) fn set_marked(&mut self, is_marked: bool) {
        self.loops.set_marked(is_marked);
    }

    /// Takes a PUBLISH of the source. Without `id`, nobody waits for an acknowledgement.
    pub(super) fn handle_publish(
        &mut self,
        qos: QoS,
        id: Option<PacketId>,
        dup: bool,
        message: Result<Message, Skip>,
        now_ms: u64,
    ) {
        let ack = id.map(|_| ack_for(qos));
        let id = id.unwrap_or(PacketId(NonZeroU16::MAX));
        if self.is_repeat(id, ack, dup) {
            return;
        }
        let is_echo = message
            .as_ref()
            .is_ok_and(|message| self.loops.is_echo(message, now_ms));
        self.push(id, ack, dup, message);
        // the evidence for a loop is no proof, so the message is kept
        if is_echo {
            self.begun.append(&mut self.waiting);
            self.set_aside(self.begun.len() - 1, Skip::Loop, None);
        }
    }

    /// As [`Self::handle_publish`], for a message whose rule is gone. It becomes a dead letter, unless the target has had it.
    pub(super) fn handle_orphan(
        &mut self,
        qos: QoS,
        id: PacketId,
        dup: bool,
        message: Result<Message, Skip>,
    ) {
        let ack = Some(ack_for(qos));
        if self.is_repeat(id, ack, dup) {
            return;
        }
        self.push(id, ack, dup, message);
        if let Some(entry) = self.waiting.back_mut() {
            entry.lacks_rule = true;
        }
    }

    /// Takes a message of the bridge itself, for which nobody waits.
    pub(super) fn handle_own(&mut self, message: Message) {
        self.push(PacketId(NonZeroU16::MAX), None, false, Ok(message));
    }

    /// Takes a dead letter, which goes before all that waits, even during a pause. No message may have its packet id.
    pub(super) fn handle_letter(&mut self, key: u64, id: PacketId, message: Message) {
        self.bytes[0] += message.size();
        self.cursor = 0;
        self.begun.push_front(Entry {
            letter: Some(key),
            ..Entry::new(0, id, message)
        });
    }

    /// As [`Self::handle_letter`], for one that the source has published at QoS 2. Without a message, it is only acknowledged.
    pub(super) fn handle_queued_letter(
        &mut self,
        id: PacketId,
        dup: bool,
        letter: Option<(u64, Message)>,
    ) {
        let is_wanted = letter.is_some();
        let (key, message) = letter.unwrap_or_else(|| (0, Message::placeholder()));
        self.handle_letter(key, id, message);
        let entry = &mut self.begun[0];
        (entry.ack, entry.dup) = (Some(PUBREC), dup);
        if !is_wanted {
            self.finish(0);
        }
    }

    /// The key of the first letter that has no answer yet.
    pub(super) fn passing_letter(&self) -> Option<u64> {
        self.passing().find_map(|entry| entry.letter)
    }

    /// Gives that letter up, unless the target is about to show whether it takes it, or may hold it until PUBREL.
    pub(super) fn withdraw_letter(&mut self) {
        let is_free = |entry: &Entry| {
            let may_be_held = entry.dup && entry.ack.is_some();
            entry.letter.is_some() && entry.step == Step::Due && entry.closes == 0 && !may_be_held
        };
        if self.begun.front().is_some_and(is_free) {
            self.finish(0);
        }
    }

    pub(super) fn take_answers(&mut self) -> Vec<Answer> {
        std::mem::take(&mut self.letter_answers)
    }

    fn has_due_letter(&self) -> bool {
        self.passing().any(|entry| entry.step == Step::Due)
    }

    fn passing(&self) -> impl Iterator<Item = &Entry> {
        self.begun.iter().take_while(|entry| entry.seq == 0)
    }

    /// MQTT 3 brokers may repeat a message on the same connection, and its PUBREL must not overtake the copy.
    fn is_repeat(&self, id: PacketId, ack: Option<u8>, dup: bool) -> bool {
        dup && ack == Some(PUBREC)
            && self
                .entries()
                .any(|entry| entry.id == id && entry.ack == ack)
    }

    fn push(&mut self, id: PacketId, ack: Option<u8>, dup: bool, message: Result<Message, Skip>) {
        let (message, step) = match message {
            Ok(message) => (message, Step::Due),
            Err(why) => {
                self.counts.skipped[why as usize] += 1;
                if ack.is_none() {
                    return;
                }
                (Message::placeholder(), Step::Done)
            }
        };
        self.arrivals += 1;
        let entry = Entry {
            ack,
            step,
            dup,
            ..Entry::new(self.arrivals, id, message)
        };
        if step == Step::Due {
            self.bytes[usize::from(entry.is_qos0())] += entry.message.size();
            self.qos0_count += usize::from(entry.is_qos0());
        }
        self.waiting.push_back(entry);
    }

    /// Takes a PUBACK or PUBREC of the target. Returns a QoS 2 message that now waits for PUBREL.
    pub(super) fn handle_ack(
        &mut self,
        kind: u8,
        id: PacketId,
        reason: ReasonCode,
        now_ms: u64,
    ) -> Option<Message> {
        let at = self.answered(kind, id)?;
        self.count_answer(kind);
        let entry = &mut self.begun[at];
        // some brokers answer a repeated QoS 2 message with this code
        let is_known =
            reason == ReasonCode::PACKET_IDENTIFIER_IN_USE && entry.dup && kind == PUBREC;
        if !reason.is_error() || is_known {
            let accepted = self.accept(at, now_ms);
            return (kind == PUBREC).then_some(accepted);
        }
        if entry.letter.is_some() {
            let why = format!("the remote refuses it with {}", describe(reason, None));
            let outcome = match is_refusal(reason) {
                true => NotAccepted::Refused(why),
                false => NotAccepted::Failed(why),
            };
            self.answer(at, Err(outcome));
        } else if entry.ack.is_none() {
            self.finish(at);
        } else if is_refusal(reason) {
            self.set_aside(at, Skip::Refused, Some(reason));
        } else {
            entry.dup = false;
            self.counts.postponed += 1;
            self.postpone(at, now_ms);
        }
        None
    }

    /// As [`Self::handle_ack`] for Quota exceeded. A message that `is_at_own_quota` becomes a dead letter, since the source sends
    /// nothing for the others while its window is full of such messages.
    pub(super) fn handle_quota_exceeded(
        &mut self,
        kind: u8,
        id: PacketId,
        is_at_own_quota: impl Fn(&Message) -> bool,
        now_ms: u64,
    ) {
        let reason = ReasonCode::QUOTA_EXCEEDED;
        let at = self.answered(kind, id);
        match at.filter(|at| is_at_own_quota(&self.begun[*at].message)) {
            Some(at) => {
                self.count_answer(kind);
                // the refusal is explained, so the others need no further pause
                self.failures = 0;
                self.set_aside(at, Skip::Refused, Some(reason));
            }
            None => drop(self.handle_ack(kind, id, reason, now_ms)),
        }
    }

    /// The index in `begun` of the message that waits for this acknowledgement.
    fn answered(&self, kind: u8, id: PacketId) -> Option<usize> {
        let mut begun = self.begun.iter();
        begun.position(|entry| entry.id == id && entry.step == Step::Sent(kind))
    }

    /// Sends a message again after a pause, for which the later ones wait too.
    fn postpone(&mut self, at: usize, now_ms: u64) {
        (self.begun[at].step, self.cursor) = (Step::Due, 0);
        if self.paused_until_ms <= now_ms {
            self.paused_until_ms = now_ms + BACKOFF.pause(self.failures).as_millis() as u64;
            self.failures = self.failures.saturating_add(1);
        }
    }

    fn count_answer(&mut self, kind: u8) {
        self.answers += 1;
        self.inflight -= 1;
        self.qos2_inflight -= usize::from(kind == PUBREC);
    }

    pub(super) fn handle_pingresp(&mut self, now_ms: u64) {
        self.pings_answered = self.pings_sent.min(self.pings_answered + 1);
        self.answers += u64::from(self.pings_answered == self.pings_sent);
        for at in 0..self.begun.len() {
            if self.begun[at].step == Step::Unconfirmed(self.pings_answered) {
                self.inflight -= 1;
                self.accept(at, now_ms);
            }
        }
    }

    /// The connection to the target has ended. Returns whether that counts against one message.
    pub(super) fn handle_target_lost(&mut self, blame: Blame) -> bool {
        self.begun.append(&mut self.waiting);
        self.loops.abandon_test();
        let (is_blamed, mut is_oldest) = (blame == Blame::InFlight, true);
        let is_counted =
            is_blamed && self.inflight == 1 && self.is_last_alone && !self.is_releasing;
        for at in 0..self.begun.len() {
            let entry = &mut self.begun[at];
            if entry.is_in_flight() {
                (entry.step, entry.dup) = (Step::Due, true);
                let is_suspect = std::mem::take(&mut is_oldest) || entry.was_in_flight_at_close;
                entry.goes_alone |= is_blamed && is_suspect;
                entry.was_in_flight_at_close |= is_blamed;
                entry.closes = if is_counted {
                    entry.closes.saturating_add(1)
                } else {
                    0
                };
                if entry.closes >= CLOSES_MAX {
                    self.set_aside(at, Skip::Undeliverable, None);
                }
            } else if entry.step == Step::Due && entry.is_qos0() {
                self.skip(at, Skip::Offline);
            }
        }
        self.begun.retain(Entry::is_awaited);
        (self.cursor, self.inflight, self.qos2_inflight) = (0, 0, 0);
        (self.pings_answered, self.needs_ping) = (self.pings_sent, false);
        is_counted
    }

    /// The connection to the source has ended. The source sends again what it has no acknowledgement for.
    pub(super) fn handle_source_lost(&mut self) {
        self.loops.abandon_test();
        self.begun.append(&mut self.waiting);
        for at in 0..self.begun.len() {
            if self.begun[at].ack.is_some() && self.begun[at].step == Step::Due {
                self.finish(at);
            }
            self.begun[at].ack = None;
        }
    }

    pub(super) fn ping(&mut self, output: &mut Vec<u8>) {
        encode(&Packet::PingReq, Version::V5, output);
        (self.pings_sent, self.needs_ping) = (self.pings_sent + 1, false);
    }

    /// Writes as many messages as the target's limits and the rate allow.
    pub(super) fn send(&mut self, target: &mut Target<'_>, now_ms: u64) {
        self.is_releasing = target.is_releasing;
        let is_held = self
            .loops
            .holds(self.bytes() + self.qos0_bytes() >= BYTES_MAX / 2, now_ms);
        while !is_held
            && (self.paused_until_ms <= now_ms || self.has_due_letter())
            && target.output.len() < OUTPUT_BYTES_MAX
            && self.rate.next_ms() <= now_ms
            && let Some(at) = self.next_due()
            && self.has_room(target, at)
        {
            self.transmit(at, target, now_ms);
            if at + 1 == self.begun.len() {
                self.begun
                    .pop_back_if(|entry| entry.step == Step::Done && entry.ack.is_none());
            }
        }
        if self.needs_ping && self.pings_sent == self.pings_answered {
            self.ping(target.output);
        }
    }

    /// Writes the acknowledgements that are due to the source.
    pub(super) fn acknowledge(&mut self, output: &mut Vec<u8>) {
        while let Some((kind, id)) = self.poll_ack() {
            write(kind, id, output);
        }
    }

    /// The type and packet id of the next acknowledgement for the source.
    pub(super) fn poll_ack(&mut self) -> Option<(u8, PacketId)> {
        if self.loops.deadline_ms().is_some() || !self.letter_answers.is_empty() {
            return None;
        }
        while let Some(entry) = self.begun.pop_front_if(|entry| entry.step == Step::Done) {
            self.cursor = self.cursor.saturating_sub(1);
            if let Some(kind) = entry.ack {
                self.acknowledged += u64::from(entry.seq > 0);
                return Some((kind, entry.id));
            }
        }
        None
    }

    /// When to call [`Self::send`] again, if a wait ends before the next tick may.
    pub(super) fn poll_timeout(&self, now_ms: u64) -> Option<u64> {
        let paced = (!self.is_empty()).then_some(self.rate.next_ms());
        [paced, self.loops.deadline_ms()]
            .into_iter()
            .flatten()
            .filter(|at_ms| *at_ms > now_ms)
            .min()
    }

    /// The messages that were set aside. [`Self::handle_stored`] or [`Self::handle_no_room`] follows for each.
    pub(super) fn take_letters(&mut self) -> Vec<Letter> {
        std::mem::take(&mut self.letters)
    }

    /// `is_acknowledged`: the source has taken the letter's commit for its acknowledgement.
    pub(super) fn handle_stored(&mut self, letter: &Letter, is_acknowledged: bool, now_ms: u64) {
        self.counts.skipped[letter.why as usize] += 1;
        self.counts.set_aside[letter.why as usize] += 1;
        self.end_failures(now_ms);
        if let Some(at) = self.entry_of(letter) {
            self.finish(at);
            self.acknowledged += u64::from(is_acknowledged);
            self.begun[at].ack.take_if(|_| is_acknowledged);
        }
    }

    /// The message stays, and is sent again as after a failure.
    pub(super) fn handle_no_room(&mut self, letter: &Letter, now_ms: u64) {
        if let Some(at) = self.entry_of(letter) {
            self.postpone(at, now_ms);
        }
    }

    fn entry_of(&self, letter: &Letter) -> Option<usize> {
        let seq = letter.seq?;
        self.begun
            .binary_search_by_key(&seq, |entry| entry.seq)
            .ok()
    }

    pub(super) fn add_letter(&mut self, letter: Letter) {
        self.has_last_accepted = false;
        self.letters.push(letter);
    }

    /// Whether the target has accepted a message since the last call.
    pub(super) const fn take_accepted(&mut self) -> bool {
        std::mem::replace(&mut self.has_accepted, false)
    }

    /// As [`Self::take_accepted`], unless a message was set aside after that.
    pub(super) const fn take_last_accepted(&mut self) -> bool {
        std::mem::replace(&mut self.has_last_accepted, false)
    }

    /// Names the message at which connections keep ending.
    pub(super) fn obstacle(&self) -> Option<String> {
        let first = self.begun.iter().find(|entry| entry.step != Step::Done)?;
        (first.closes > 1).then(|| {
            let (topic, bytes) = (shown(&first.message.topic), first.message.size());
            format!(
                "the remote keeps closing at a message of {bytes} bytes to {topic:?}, or ignores it; set max-packet-size, or check the remote's access rules and queues"
            )
        })
    }

    /// A number that stays the same while the same message is the oldest without an answer.
    pub(super) fn awaited_message(&self) -> Option<u64> {
        let oldest = self.begun.iter().find(|entry| entry.is_in_flight())?;
        Some(oldest.seq + oldest.sent_ms)
    }

    /// A number that stays the same while a ping is open and the target acknowledges nothing.
    pub(super) fn awaited_ping(&self) -> Option<u64> {
        (self.pings_sent > self.pings_answered).then_some(self.answers)
    }

    /// How many pings were sent, and how many answered.
    pub(super) const fn pings(&self) -> (u64, u64) {
        (self.pings_sent, self.pings_answered)
    }

    pub(super) const fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    pub(super) fn position(&self) -> Position {
        let next = self.arrivals + 1;
        let mut places = self.entries().map(|entry| entry.seq);
        let oldest = places.find(|seq| *seq > 0).unwrap_or(next);
        Position { oldest, next }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.waiting.is_empty()
    }

    pub(super) const fn inflight(&self) -> usize {
        self.inflight
    }

    /// Whether the target, or the dead letters, have no room at present.
    pub(super) const fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// The memory of the messages that the source keeps a copy of.
    pub(super) fn bytes(&self) -> usize {
        self.bytes[0] + (self.begun.len() + self.waiting.len() - self.qos0_count) * ENTRY_BYTES
    }

    pub(super) const fn qos0_bytes(&self) -> usize {
        self.bytes[1] + self.qos0_count * ENTRY_BYTES
    }

    /// The QoS 2 messages that a target may have got without acknowledging them.
    pub(super) fn repeated_ids(&self) -> impl Iterator<Item = PacketId> {
        self.entries()
            .filter(|entry| entry.dup && entry.ack == Some(PUBREC))
            .map(|entry| entry.id)
    }

    pub(super) fn take_counts(&mut self) -> Counts {
        self.counts.looping_topic = self.loops.take_found();
        std::mem::take(&mut self.counts)
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.begun.iter().chain(&self.waiting)
    }

    /// The index in `begun` of the message to send next.
    fn next_due(&mut self) -> Option<usize> {
        if self.inflight > 0 && (self.is_failing() || self.must_stay_alone) {
            return None;
        }
        let next = loop {
            if self.cursor == self.begun.len() {
                let Some(entry) = self.waiting.pop_front() else {
                    break None;
                };
                self.begun.push_back(entry);
            }
            if self.begun[self.cursor].step == Step::Due {
                break Some(self.cursor);
            }
            self.cursor += 1;
        };
        next.filter(|at| self.inflight == 0 && !self.is_releasing || !self.begun[*at].goes_alone)
    }

    /// `[MQTT5-3.3.4-7]`
    fn has_room(&self, target: &Target<'_>, at: usize) -> bool {
        self.inflight + target.unreleased < target.limits.inflight_max && self.qos2_inflight + target.unreleased < target.limits.qos2_inflight_max
            // later messages hold the window, and their PUBREL comes only after this one is acknowledged
            || at == 0 && self.inflight == 0 && target.unreleased <= self.begun.iter().filter(|entry| entry.step == Step::Done && entry.sent_ms > 0).count()
    }

    fn transmit(&mut self, at: usize, target: &mut Target<'_>, now_ms: u64) {
        if self.begun[at].letter.is_none() && (target.has_seen)(&self.begun[at].message) {
            return self.skip(at, Skip::Loop);
        }
        if self.begun[at].lacks_rule {
            return self.set_aside(at, Skip::NoRule, None);
        }
        let (entry, written) = (&mut self.begun[at], target.output.len());
        let qos =
            match target
                .limits
                .publish(&entry.message, entry.id, entry.dup, now_ms, target.output)
            {
                Ok(qos) => qos,
                Err(Skip::Expired) => return self.skip(at, Skip::Expired),
                Err(why) => return self.set_aside(at, why, None),
            };
        self.rate.take(target.output.len() - written, now_ms);
        entry.sent_ms = now_ms;
        (self.is_last_alone, self.must_stay_alone) = (self.inflight == 0, entry.goes_alone);
        entry.step = match qos {
            QoS::AtMostOnce if !entry.is_awaited() => {
                self.counts.forwarded += u64::from(entry.is_qos0());
                return drop(self.finish(at));
            }
            QoS::AtMostOnce => Step::Unconfirmed(self.pings_sent + 1),
            QoS::AtLeastOnce => Step::Sent(PUBACK),
            QoS::ExactlyOnce => Step::Sent(PUBREC),
        };
        self.needs_ping |= qos == QoS::AtMostOnce;
        self.inflight += 1;
        self.qos2_inflight += usize::from(qos == QoS::ExactlyOnce);
    }

    fn accept(&mut self, at: usize, now_ms: u64) -> Message {
        if self.begun[at].letter.is_some() {
            return self.answer(at, Ok(()));
        }
        self.counts.forwarded += u64::from(self.begun[at].ack.is_some());
        (self.has_accepted, self.has_last_accepted) = (true, true);
        self.end_failures(now_ms);
        self.finish(at)
    }

    const fn end_failures(&mut self, now_ms: u64) {
        if self.paused_until_ms <= now_ms {
            self.failures = 0;
        }
    }

    /// Makes a dead letter of a message that its source keeps until it is acknowledged, and skips any other.
    fn set_aside(&mut self, at: usize, why: Skip, reason: Option<ReasonCode>) {
        let entry = &mut self.begun[at];
        if entry.ack.is_none() || entry.letter.is_some() {
            return self.skip(at, why);
        }
        entry.step = Step::SetAside;
        let (message, seq) = (entry.message.clone(), Some(entry.seq));
        let qos2_id = (entry.ack == Some(PUBREC)).then_some(entry.id);
        self.add_letter(Letter {
            why,
            reason,
            message,
            seq,
            qos2_id,
        });
    }

    fn skip(&mut self, at: usize, why: Skip) {
        if self.begun[at].letter.is_some() {
            let why = match why {
                Skip::Undeliverable => "the remote keeps closing at it, or ignores it".to_owned(),
                _ => format!("the remote's limits still forbid it ({})", why.name()),
            };
            return drop(self.answer(at, Err(NotAccepted::Refused(why))));
        }
        self.counts.skipped[why as usize] += 1;
        self.finish(at);
    }

    fn answer(&mut self, at: usize, outcome: Result<(), NotAccepted>) -> Message {
        let entry = &self.begun[at];
        self.letter_answers.extend(entry.letter.map(|key| Answer {
            key,
            was_queued: entry.ack.is_some(),
            outcome,
        }));
        self.finish(at)
    }

    fn finish(&mut self, at: usize) -> Message {
        let entry = &mut self.begun[at];
        self.bytes[usize::from(entry.is_qos0())] -= entry.message.size();
        self.qos0_count -= usize::from(entry.is_qos0());
        (entry.step, entry.letter) = (Step::Done, None);
        std::mem::replace(&mut entry.message, Message::placeholder())
    }
}

const fn ack_for(qos: QoS) -> u8 {
    match qos {
        QoS::ExactlyOnce => PUBREC,
        _ => PUBACK,
    }
}
