// SPDX-License-Identifier: Apache-2.0
//! The second half of QoS 2, from PUBREC to PUBCOMP. PUBREL and PUBCOMP pass through, so the two brokers' sessions are the
//! only state that has to survive a crash.

use std::collections::{BTreeSet, VecDeque};

use corqtt_codec::packet_type::{PUBCOMP, PUBREL};
use corqtt_codec::{Message, PacketId, Publish, QoS, ReasonCode, Version, encode_ack};

use super::limits::Limits;
use super::repeats::Repeats;

pub(super) fn write(kind: u8, id: PacketId, output: &mut Vec<u8>) {
    encode_ack(kind, id, ReasonCode::SUCCESS, Version::V5, output);
}

/// What the remote has of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Lost,
    Republished,
    Received,
    Releasing,
}

#[derive(Debug)]
struct Release {
    id: PacketId,
    /// mosquitto delivers a message only at PUBREL, so a lost session loses it. `None` after a restart of the bridge.
    message: Option<Message>,
    step: Step,
    /// The local session has sent PUBREL.
    is_released: bool,
    /// The remote's session may have had PUBREL, and would take the message as a new one.
    may_be_complete: bool,
}

/// Messages to the remote.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    open: VecDeque<Release>,
    bytes: usize,
    has_work: bool,
}

impl Outbound {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = PacketId> {
        self.open.iter().map(|release| release.id)
    }

    pub(super) fn add(&mut self, id: PacketId, message: Option<Message>) {
        self.bytes += message.as_ref().map_or(0, Message::size);
        self.open.push_back(Release {
            id,
            is_released: message.is_none(),
            message,
            step: Step::Received,
            may_be_complete: false,
        });
    }

    /// The packet id of the oldest message for which the remote owes an answer.
    pub(super) fn awaited(&self) -> Option<u64> {
        let oldest = self
            .open
            .iter()
            .find(|release| matches!(release.step, Step::Republished | Step::Releasing))?;
        Some(oldest.id.value().into())
    }

    /// The remote's answer to a message that was published again. Returns that message.
    pub(super) fn handle_ack(&mut self, id: PacketId) -> Option<&Message> {
        let release = self
            .open
            .iter_mut()
            .find(|release| release.id == id && release.step == Step::Republished)?;
        (release.step, self.has_work) = (Step::Received, true);
        release.message.as_ref()
    }

    pub(super) fn handle_pubrel(&mut self, id: PacketId) {
        match self.open.iter_mut().find(|release| release.id == id) {
            Some(release) => release.is_released = true,
            None => self.add(id, None),
        }
        self.has_work = true;
    }

    pub(super) fn handle_pubcomp(&mut self, id: PacketId, local: &mut Vec<u8>) {
        let at = self
            .open
            .iter()
            .position(|release| release.id == id && release.step == Step::Releasing);
        if let Some(release) = at.and_then(|at| self.open.remove(at)) {
            self.bytes -= release.message.as_ref().map_or(0, Message::size);
            write(PUBCOMP, id, local);
        }
    }

    /// `has_moved`: the address is another one, and so perhaps is the session.
    pub(super) fn handle_connected(&mut self, has_session: bool, has_moved: bool) {
        for release in &mut self.open {
            release.may_be_complete &= has_session;
            let is_in_doubt =
                !has_session || has_moved || matches!(release.step, Step::Lost | Step::Republished);
            release.step = if is_in_doubt && !release.may_be_complete {
                Step::Lost
            } else {
                Step::Received
            };
        }
        self.has_work = true;
    }

    pub(super) fn send(
        &mut self,
        limits: &Limits,
        now_ms: u64,
        remote: &mut Vec<u8>,
        local: &mut Vec<u8>,
    ) {
        if !std::mem::take(&mut self.has_work) {
            return;
        }
        let (mut inflight, mut complete) = (0, Vec::new());
        for release in &mut self.open {
            if release.step == Step::Lost && inflight < limits.inflight_max {
                let sent = release.message.as_ref().and_then(|message| {
                    limits
                        .publish(message, release.id, true, now_ms, remote)
                        .ok()
                });
                release.step = if sent > Some(QoS::AtMostOnce) {
                    Step::Republished
                } else {
                    Step::Received
                };
            }
            self.has_work |= release.step == Step::Lost;
            inflight += usize::from(release.message.is_some());
            if release.step == Step::Received && release.is_released {
                (release.step, release.may_be_complete) = (Step::Releasing, true);
                if limits.qos_max == QoS::ExactlyOnce {
                    write(PUBREL, release.id, remote);
                } else {
                    complete.push(release.id);
                }
            }
        }
        for id in complete {
            self.handle_pubcomp(id, local);
        }
    }
}

/// Messages from the remote.
#[derive(Debug)]
pub(super) struct Inbound {
    /// The packet ids that the local session takes for duplicates.
    unreleased: BTreeSet<PacketId>,
    /// For each PUBCOMP that the local session owes, in order: whether the remote waits for it.
    awaited: VecDeque<bool>,
    repeats: Repeats,
}

impl Inbound {
    pub(super) fn new(unreleased: Vec<PacketId>) -> Self {
        Self {
            unreleased: unreleased.into_iter().collect(),
            awaited: VecDeque::new(),
            repeats: Repeats::default(),
        }
    }

    /// Returns false for a message that has been delivered and released.
    pub(super) fn handle_publish(
        &mut self,
        id: PacketId,
        publish: &Publish<'_>,
        local: &mut Vec<u8>,
    ) -> bool {
        if self.repeats.record_and_check_repeat(id, publish) && !self.unreleased.contains(&id) {
            return false;
        }
        // [MQTT-3.3.1-1] without DUP the message is new, so the id is left over from another session
        if publish.qos == QoS::ExactlyOnce && !self.unreleased.insert(id) && !publish.dup {
            self.release(id, false, local);
        }
        true
    }

    pub(super) fn handle_pubrel(&mut self, id: PacketId, local: &mut Vec<u8>) {
        self.unreleased.remove(&id);
        self.release(id, true, local);
    }

    /// Whether the local session's next PUBCOMP goes to the remote.
    pub(super) fn handle_pubcomp(&mut self) -> bool {
        self.awaited.pop_front() == Some(true)
    }

    pub(super) fn handle_connected(
        &mut self,
        has_session: bool,
        has_moved: bool,
        local: &mut Vec<u8>,
    ) {
        if has_moved || !has_session {
            self.repeats = Repeats::default();
        }
        self.awaited
            .iter_mut()
            .for_each(|is_awaited| *is_awaited = false);
        while !has_session && let Some(id) = self.unreleased.pop_first() {
            self.release(id, false, local);
        }
    }

    fn release(&mut self, id: PacketId, is_awaited: bool, local: &mut Vec<u8>) {
        self.awaited.push_back(is_awaited);
        write(PUBREL, id, local);
    }
}
