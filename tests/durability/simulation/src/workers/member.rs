// SPDX-License-Identifier: Apache-2.0
//! A worker with one session. It does its jobs one by one, and acknowledges each when it is done.
//!
//! A worker forgets its unfinished jobs with its connection. It keeps only the packet ids of the QoS 2 jobs that it has done.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use anyhow::{bail, ensure};

use super::super::client::{
    Connect, PUBACK, PUBCOMP, PUBREC, PUBREL, Packet, SUBACK, UNSUBACK, Wire,
};
use super::super::world::World;
use super::group::{Lifetime, Profile};
use super::record::{Arrival, Record};

/// The range of the pause between two attempts to connect.
const RETRY_MS: (u64, u64) = (50, 400);
/// The broker sees the end of a connection up to this much later than its member.
pub(super) const NOTICED_MS: u64 = 50;

/// How a member leaves its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    Disconnect,
    /// It closes its socket.
    Crash,
    /// It unsubscribes, finishes its jobs and disconnects.
    Drain,
    /// Its socket stays open until its next connection is accepted.
    Silence,
}

/// A job that a member has read and not done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) job: usize,
    qos: u8,
    packet_id: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    Subscribing,
    Working,
    Unsubscribing,
    Finishing,
}

#[derive(Debug)]
struct Connection {
    wire: Wire,
    stage: Stage,
    held: VecDeque<Held>,
    /// The packet ids of this connection's PUBLISH packets that have had no PUBACK or PUBCOMP.
    unacknowledged: Vec<u16>,
    /// When the first of `held` is done.
    done_ms: u64,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) number: usize,
    pub(super) group: usize,
    pub(super) profile: Profile,
    filter: String,
    connection: Option<Connection>,
    silent: Vec<Wire>,
    /// The node of the last attempt.
    node: Option<usize>,
    /// When the member connects next; `None` if it stays away.
    comes_ms: Option<u64>,
    hangs_until_ms: u64,
    has_session: bool,
    /// Its session has ended, and it has no successor yet.
    has_vacancy: bool,
    is_subscribed: bool,
    /// The QoS 2 jobs that are done and await PUBREL, by packet id.
    unreleased: BTreeMap<u16, usize>,
    /// When each of its connections has ended.
    departures_ms: Vec<u64>,
    /// From the end of each accepted connection to the next CONNACK.
    absences: Vec<Range<u64>>,
    /// When it has last connected, subscribed, unsubscribed or left.
    changed_ms: u64,
    /// When it has last read or acknowledged a job.
    active_ms: u64,
}

/// What the invariants see.
impl Member {
    pub(super) fn is_connected(&self) -> bool {
        self.stage().is_some_and(|stage| stage != Stage::Connecting)
    }

    /// Whether it is connected and subscribed.
    pub(super) fn is_working(&self) -> bool {
        self.stage() == Some(Stage::Working)
    }

    /// Whether the broker may see its connection or its subscription otherwise than the member does.
    pub(super) fn is_changing(&self) -> bool {
        !self.silent.is_empty() || self.connection.is_some() && !self.is_working()
    }

    /// Whether it is connected, or is going to be.
    pub(super) const fn is_present(&self) -> bool {
        self.connection.is_some() || self.comes_ms.is_some()
    }

    pub(super) fn held(&self) -> impl Iterator<Item = &Held> {
        self.connection.iter().flat_map(|each| &each.held)
    }

    /// The jobs that take room in its window: those that it holds, and those that await PUBREL.
    pub(super) fn unfinished(&self) -> usize {
        self.held().count() + self.unreleased.len()
    }

    /// The numbers of those jobs.
    pub(super) fn unfinished_jobs(&self) -> impl Iterator<Item = usize> {
        let held = self.held().map(|held| held.job);
        held.chain(self.unreleased.values().copied())
    }

    pub(super) fn departures_ms(&self) -> &[u64] {
        &self.departures_ms
    }

    pub(super) fn absences(&self) -> &[Range<u64>] {
        &self.absences
    }

    pub(super) const fn changed_ms(&self) -> u64 {
        self.changed_ms
    }

    pub(super) const fn active_ms(&self) -> u64 {
        self.active_ms
    }

    pub(super) const fn node(&self) -> Option<usize> {
        self.node
    }

    fn stage(&self) -> Option<Stage> {
        self.connection.as_ref().map(|connection| connection.stage)
    }
}

impl Member {
    pub(super) const fn new(
        (number, group): (usize, usize),
        profile: Profile,
        filter: String,
        comes_ms: u64,
    ) -> Self {
        Self {
            number,
            group,
            profile,
            filter,
            connection: None,
            silent: Vec::new(),
            node: None,
            comes_ms: Some(comes_ms),
            hangs_until_ms: 0,
            has_session: false,
            has_vacancy: false,
            is_subscribed: false,
            unreleased: BTreeMap::new(),
            departures_ms: Vec::new(),
            absences: Vec::new(),
            changed_ms: 0,
            active_ms: 0,
        }
    }

    /// A member that hangs still reads, so that the simulation sees what it holds.
    pub(super) fn hang_until(&mut self, until_ms: u64) {
        log::debug!("w{} hangs until {until_ms}", self.number);
        self.hangs_until_ms = until_ms;
    }

    /// Ends a hang, and the absence of a member whose session lasts.
    pub(super) fn recall(&mut self, now_ms: u64) {
        self.hangs_until_ms = 0;
        if self.profile.lifetime == Lifetime::Lasting {
            self.comes_ms = Some(now_ms);
        }
    }

    /// A member whose session lasts connects again at `comes_ms`.
    pub(super) fn leave(&mut self, how: Departure, comes_ms: Option<u64>, now_ms: u64) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        log::debug!("w{} leaves until {comes_ms:?}: {how:?}", self.number);
        (self.comes_ms, self.hangs_until_ms) = (comes_ms, 0);
        match how {
            Departure::Drain => {
                connection.wire.unsubscribe(2, &self.filter);
                (connection.stage, self.is_subscribed) = (Stage::Unsubscribing, false);
                return;
            }
            Departure::Disconnect => connection.wire.disconnect(),
            Departure::Crash | Departure::Silence => {}
        }
        let wire = self.end_connection(now_ms);
        self.silent
            .extend(wire.filter(|_| how == Departure::Silence && self.comes_ms.is_some()));
    }

    fn end_connection(&mut self, now_ms: u64) -> Option<Wire> {
        self.departures_ms.push(now_ms);
        if self.is_connected() {
            self.absences.push(now_ms..u64::MAX);
        }
        self.changed_ms = now_ms;
        if self.profile.lifetime != Lifetime::Lasting {
            (self.comes_ms, self.has_vacancy) = (None, true);
            self.unreleased.clear();
        }
        self.connection.take().map(|connection| connection.wire)
    }

    /// True once, when the member's session has ended.
    pub(super) fn take_vacancy(&mut self) -> bool {
        std::mem::take(&mut self.has_vacancy)
    }

    /// Sends a CONNECT to any node, if that is due. Returns whether it has.
    pub(super) fn connect(&mut self, world: &mut World) -> bool {
        if self.connection.is_some() || self.comes_ms.is_none_or(|at_ms| at_ms > world.now_ms) {
            return false;
        }
        self.comes_ms = Some(world.now_ms + world.between(RETRY_MS));
        let node = world.any_node();
        let to = &world.nodes[node];
        let Some(Ok(mut wire)) = to.is_open().then(|| to.connect().map(Wire::new)) else {
            return false;
        };
        log::debug!("w{} connects to n{node}: {:?}", self.number, self.profile);
        let connect = Connect {
            client_id: &format!("w{}", self.number),
            clean_start: self.profile.lifetime == Lifetime::Clean,
            expiry_secs: match self.profile.lifetime {
                Lifetime::Clean => 0,
                Lifetime::Expiring(secs) => secs,
                Lifetime::Lasting => u32::MAX,
            },
            will: None,
            retains_will: false,
        };
        match self.profile.receive_maximum {
            Some(receive_maximum) => wire.connect_receiving(&connect, receive_maximum),
            None => wire.connect(&connect),
        }
        self.node = Some(node);
        self.connection = Some(Connection {
            wire,
            stage: Stage::Connecting,
            held: VecDeque::new(),
            unacknowledged: Vec::new(),
            done_ms: 0,
        });
        true
    }

    /// Handles the packets that have arrived. `Err` is a violation.
    pub(super) fn receive(&mut self, record: &mut Record, now_ms: u64) -> anyhow::Result<()> {
        let packets = self.connection.as_mut().map(|each| each.wire.receive());
        for packet in packets.unwrap_or_default() {
            let Some(packet) = packet else {
                log::debug!("w{} is closed", self.number);
                self.end_connection(now_ms);
                break;
            };
            self.handle(packet, record, now_ms)?;
        }
        Ok(())
    }

    fn handle(&mut self, packet: Packet, record: &mut Record, now_ms: u64) -> anyhow::Result<()> {
        let (number, Some(connection)) = (self.number, &mut self.connection) else {
            return Ok(());
        };
        let stage = connection.stage;
        match packet {
            Packet::Connected(0, is_present) => {
                ensure!(
                    is_present || !self.has_session,
                    "present: w{number} has lost its session at {now_ms} ms"
                );
                self.has_session = true;
                if let Some(absence) = self.absences.last_mut() {
                    absence.end = now_ms;
                }
                if !std::mem::take(&mut self.silent).is_empty() {
                    self.departures_ms.push(now_ms);
                }
                connection.stage = Stage::Working;
                if !self.is_subscribed {
                    connection
                        .wire
                        .subscribe(1, &self.filter, self.profile.asked_qos);
                    connection.stage = Stage::Subscribing;
                }
            }
            Packet::Answer {
                kind: SUBACK,
                reason,
                ..
            } => {
                ensure!(
                    reason == self.profile.qos,
                    "served: w{number} gets SUBACK {reason:#04x}"
                );
                (connection.stage, self.is_subscribed) = (Stage::Working, true);
            }
            Packet::Answer { kind: UNSUBACK, .. } => connection.stage = Stage::Finishing,
            Packet::Answer {
                kind: PUBREL,
                packet_id,
                ..
            } => {
                self.unreleased.remove(&packet_id);
                connection.unacknowledged.retain(|id| *id != packet_id);
                connection.wire.answer(PUBCOMP, packet_id);
                self.active_ms = now_ms;
            }
            Packet::Publish {
                payload,
                qos,
                packet_id,
                ..
            } => {
                let job = str::from_utf8(&payload[1..])?.parse()?;
                let held = Held {
                    job,
                    qos,
                    packet_id,
                };
                return self.handle_publish(held, record, now_ms);
            }
            other => log::debug!("w{number} gets {other:?}"),
        }
        if connection.stage != stage {
            log::debug!("w{number} is {:?}", connection.stage);
            self.changed_ms = now_ms;
        }
        Ok(())
    }

    fn handle_publish(&mut self, new: Held, record: &mut Record, at_ms: u64) -> anyhow::Result<()> {
        let (member, Some(connection)) = (self.number, &mut self.connection) else {
            return Ok(());
        };
        let (job, qos, id) = (new.job, new.qos, new.packet_id);
        log::debug!("w{member} gets p{job}, QoS {qos}, id {id}");
        record.note_arrival(job, Arrival { member, qos, at_ms });
        self.active_ms = at_ms;
        ensure!(
            !connection.unacknowledged.contains(&id),
            "limited: w{member} gets p{job} at {at_ms} ms with id {id}, which is in use"
        );
        connection.unacknowledged.push(id);
        let count = connection.unacknowledged.len();
        // [MQTT5-3.3.4-9]
        ensure!(
            count <= self.profile.receive_maximum.unwrap_or(u16::MAX).into(),
            "limited: w{member} holds {count} jobs at {at_ms} ms, more than its Receive Maximum"
        );
        match self.unreleased.get(&id) {
            // [MQTT5-4.3.3-10]
            Some(known) if *known == job => connection.wire.answer(PUBREC, id),
            Some(known) => bail!("kept: w{member} takes p{job} for p{known} at {at_ms} ms"),
            None => {
                if connection.held.is_empty() {
                    connection.done_ms = at_ms + self.profile.work_ms;
                }
                connection.held.push_back(new);
            }
        }
        Ok(())
    }

    /// Finishes the jobs whose time has come.
    pub(super) fn work(&mut self, record: &mut Record, now_ms: u64) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        while connection.done_ms.max(self.hangs_until_ms) <= now_ms
            && let Some(held) = connection.held.pop_front()
        {
            log::debug!("w{} has done p{}", self.number, held.job);
            record.note_completion(held.job, self.number, now_ms);
            (connection.done_ms, self.active_ms) = (now_ms + self.profile.work_ms, now_ms);
            if held.qos == 2 {
                self.unreleased.insert(held.packet_id, held.job);
                connection.wire.answer(PUBREC, held.packet_id);
            } else {
                connection.unacknowledged.retain(|id| *id != held.packet_id);
                connection.wire.answer(PUBACK, held.packet_id);
            }
        }
        if connection.stage == Stage::Finishing && self.unfinished() == 0 {
            self.leave(Departure::Disconnect, self.comes_ms, now_ms);
        }
    }
}
