// SPDX-License-Identifier: Apache-2.0
//! Work that goes on over several turns: large fan-outs, jobs, and what operators ask.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_port::ConnectionKey;
use corqtt_port::admin::{Answer, Ask, Client, Query, Reply};
use corqtt_port::auth::Verdict;
use corqtt_port::kernel::boottime_ns;
use corqtt_session::{Frame, Grant, Leftover, Outgoing};
use corqtt_topics::{ClientKey, Matches, Publisher, ShardId};

use crate::connect::{Pending, connect_work};
use crate::copies::Surveying;
use crate::extended::connect_of;
use crate::lanes::{ToShard, Waiter};
use crate::observe::operators::Caller;
use crate::router::{Former, Routed, Source, fan_out_step};
use crate::shard::{Shard, WORK_MAX};
use crate::wires::{NONE, Stage};

/// A message that still goes to many local subscribers, or to many groups. Its source waits, so nothing overtakes it.
#[derive(Debug)]
pub(crate) struct FanOut {
    pub(crate) message: Arc<Message>,
    pub(crate) id: Option<MessageId>,
    /// Subscribers, as they were when the message was matched.
    pub(crate) matches: Matches,
    /// So many of them have had it.
    pub(crate) position: usize,
    /// Sessions that had begun by then; later ones may have taken the places of those that were meant.
    pub(crate) begun: u64,
    pub(crate) publisher: Publisher,
    pub(crate) source: Source,
    pub(crate) next: Next,
    /// Nobody can be told any more that it is refused.
    pub(crate) is_accepted: bool,
    /// The batch that gathers waits for its end.
    pub(crate) is_one_commit: bool,
    pub(crate) routed: Routed,
}

/// What follows when a message went to everybody.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    /// The acknowledgement of its publisher, which waits for this among others.
    Release(Waiter),
    /// The batches of that shard go on.
    Batches { from: ShardId, item: u64 },
    /// Nothing.
    Nothing,
}

/// Something that takes several turns. Each of its steps is some 100 to 200 microseconds at most.
#[derive(Debug)]
pub(crate) enum Job {
    /// A long SUBSCRIBE or UNSUBSCRIBE, a PUBLISH that thousands of filters match, or a CONNECT whose client is still heard
    /// out; its connection is not decoded meanwhile.
    Packet(ConnectionKey),
    /// Subscriptions of a session that is over; its slot is not used again before.
    End(u32),
    /// Messages that a session left over.
    Redispatch { left: Leftover, from: Former },
    /// Wills of the sessions from this slot on, while the broker goes down.
    Wills(u32),
    /// What another node may lack of the retained messages.
    Survey(Surveying),
}

/// Work that a turn spends on jobs, and the time that it should take.
const JOBS_WORK: i64 = 2_000;
const JOBS_NS: u64 = 200_000;
/// Sessions looked at for wills in one step.
const WILLS_LOOKED_AT: u32 = 1024;

impl Shard {
    /// Goes on with jobs, a step each, as long as the turn has work and time for them; with one in any case.
    pub(crate) fn continue_jobs(&mut self) {
        if self.jobs.is_empty() {
            return;
        }
        let end = self.work - JOBS_WORK;
        let ends_ns = boottime_ns() + JOBS_NS;
        for _ in 0..self.jobs.len() {
            let Some(job) = self.jobs.pop_front() else {
                return;
            };
            match job {
                Job::Packet(key) => self.continue_packet(key),
                Job::End(session) => self.end_subscriptions(session),
                Job::Redispatch { left, from } => self.redispatch(left, from),
                Job::Wills(from) => self.publish_wills(from),
                Job::Survey(surveying) => self.continue_survey(surveying),
            }
            if self.work <= end || boottime_ns() >= ends_ns {
                return;
            }
        }
    }

    fn continue_packet(&mut self, key: ConnectionKey) {
        let slot = self.wires.find(key).filter(|slot| {
            let connection = &self.wires.slots[*slot as usize];
            matches!(connection.stage, Stage::Live | Stage::Connecting) && !connection.closing
        });
        let Some(slot) = slot else {
            return self.topics.give_up(Source::Client(key).asker().id);
        };
        let connection = &mut self.wires.slots[slot as usize];
        match connection.pending.take().map(|pending| *pending) {
            Some(Pending::Subscribe(under_way)) => {
                connection.asking = false;
                self.continue_subscribing(slot, under_way, None);
                self.make_ready(slot);
            }
            Some(Pending::LookUp { packet, topic }) => {
                connection.asking = false;
                self.continue_publish(slot, &packet, &topic, &Verdict::Allow, true);
                self.make_ready(slot);
            }
            Some(Pending::Behind { packet, admitted }) => {
                connection.asking = false;
                // it is looked at in each turn until the old connection is read
                self.work -= connect_work(packet.len());
                if let Some(connect) = connect_of(&packet) {
                    self.open_session(slot, &connect, &packet, admitted);
                    self.make_ready(slot);
                }
            }
            other => connection.pending = other.map(Box::new),
        }
    }

    /// Publishes wills of all sessions. A will that waits for its delay cannot outlive the process either, unless a store or a
    /// cluster has it.
    pub(crate) fn publish_wills(&mut self, from: u32) {
        let (has_cluster, leaves) = (
            self.is_current() && self.copies.linked() != 0,
            self.departing.is_for_good(),
        );
        let end = self
            .sessions
            .slots
            .len()
            .min((from + WILLS_LOOKED_AT) as usize) as u32;
        for session in from..end {
            if self.work <= 0 && session > from || self.publishes_many() {
                return self.jobs.push_back(Job::Wills(session));
            }
            let slot = &mut self.sessions.slots[session as usize];
            let stays = if slot.session.is_persistent() && slot.session.will_waits() {
                let follows = slot.connection != NONE && slot.will_is_said;
                slot.session.is_kept() || has_cluster && (leaves || follows)
            } else {
                has_cluster && slot.will_is_said
            };
            if slot.used
                && !stays
                && let Some(will) = slot.session.take_will()
            {
                self.keep_no_will(session);
                let owner = self.will_owner(session);
                self.send_will(*will, owner);
                self.say_will(session);
            }
        }
        if (end as usize) < self.sessions.slots.len() {
            self.jobs.push_back(Job::Wills(end));
        }
    }

    /// Goes on with the oldest large fan-out, and with the sources of those that are over. Where a commit waits for others
    /// they wait for it too: a source has at most one in each, and the commit comes whatever they send.
    pub(crate) fn continue_fan_outs(&mut self) {
        if let Some(job) = self.fan_outs.pop_front() {
            self.continue_fan_out(job);
        }
        if !self.fanned_out.is_empty() && !self.keeping.is_held_up() {
            // before they begin the next
            self.commit();
            for job in std::mem::take(&mut self.fanned_out) {
                self.end_fan_out(&job);
            }
        }
    }

    fn continue_fan_out(&mut self, mut job: FanOut) {
        let mut frame = Frame::default();
        let mut outgoing = Outgoing::kept(&job.message, &mut frame);
        outgoing.set_accepted(job.is_accepted);
        outgoing.set_id(job.id);
        let hits = &job.matches.hits;
        if job.position < hits.len() {
            let step = fan_out_step(job.message.size());
            let end = hits.len().min(job.position + step);
            for hit in &hits[job.position..end] {
                if !self.sessions.is_since(hit.client.0, job.begun)
                    && !self.tenures.is_stand_in(hit.client.0)
                    && self.sessions.operators.tap(hit.client.0).is_none()
                {
                    continue;
                }
                let retain = outgoing.message().retain && hit.retain_as_published;
                let grant = Grant {
                    qos: hit.qos,
                    retain,
                    ids: job.matches.subscription_ids(hit),
                    group: None,
                };
                self.deliver(hit.client, &mut outgoing, grant, &mut job.routed);
            }
            job.position = end;
        } else if let Some(left) = job.matches.groups_left {
            let (publisher, routed) = (job.publisher, &mut job.routed);
            job.matches.groups_left = self.route_to_more(left, &mut outgoing, publisher, routed);
            self.await_more(job.next, &mut job.routed);
        }
        if job.position < job.matches.hits.len() || job.matches.groups_left.is_some() {
            return self.fan_outs.push_front(job);
        }
        // its memory serves another one
        let matches = std::mem::take(&mut job.matches);
        let room = |matches: &Matches| matches.hits.capacity();
        if room(&matches) > self.matches.as_deref().map_or(0, room) {
            self.matches = Some(Box::new(matches));
        }
        if job.is_one_commit {
            self.keeping.complete();
            self.fanned_out.push(job);
        } else {
            self.end_fan_out(&job);
        }
    }

    /// A client comes back while a message of its old connection still goes to others: what it says next waits for that, too
    /// `[MQTT-4.6.0-6] [MQTT5-4.6.0-5]`.
    pub(crate) fn follow_fan_out(&mut self, old: u32, new: u32) {
        if !self.wires.slots[old as usize].fanning_out {
            return;
        }
        let (old, key) = (self.wires.key(old), self.wires.key(new));
        for job in self.fan_outs.iter_mut().chain(&mut self.fanned_out) {
            if matches!(job.source, Source::Client(from) if from == old) {
                job.source = Source::Client(key);
                self.wires.slots[new as usize].fanning_out = true;
            }
        }
    }

    /// The message went to everybody: its source goes on.
    fn end_fan_out(&mut self, job: &FanOut) {
        if let Source::Client(key) = job.source
            && let Some(slot) = self.wires.find(key)
        {
            self.wires.slots[slot as usize].fanning_out = false;
            self.make_ready(slot);
        }
        match job.next {
            Next::Release(waiter) => {
                let lags = job.routed.is_deferred || self.keeping.lags();
                if job.routed.stored && !job.routed.refused && lags {
                    self.keeping.wait_for(&job.routed, waiter);
                } else {
                    let mut resolved = std::mem::take(&mut self.resolved);
                    resolved.push((waiter, job.routed.refused));
                    self.resolve(&mut resolved);
                    self.resolved = resolved;
                }
            }
            Next::Batches { from, item } => {
                if job.routed.refused {
                    self.refused[usize::from(from.0)].push(item);
                }
                self.unkept[usize::from(from.0)].is_deferred |= job.routed.is_deferred;
                self.continue_batches(from);
            }
            Next::Nothing => {}
        }
    }

    /// An operator asks or orders something.
    pub(crate) fn handle_admin(&mut self, query: Query) {
        let answer = match query.ask {
            Ask::Numbers => Answer::Numbers(Box::new(self.numbers())),
            Ask::Client(client_id) => Answer::Client(
                self.sessions
                    .find(&client_id)
                    .map(|at| Box::new(self.client(at))),
            ),
            Ask::Disconnect(client_id) => {
                if self.disconnect(&client_id, "an operator's order") {
                    Answer::Done
                } else {
                    Answer::NotHere
                }
            }
            Ask::Ban(client_id) => return self.ban(&client_id, true, query.id, query.reply),
            Ask::Unban(client_id) => return self.ban(&client_id, false, query.id, query.reply),
            Ask::Inspect(request) => {
                return self.inspect(
                    request,
                    Caller {
                        id: query.id,
                        reply: query.reply,
                    },
                );
            }
            Ask::Bans => Answer::Bans(self.bans.list()),
            Ask::Publish(message) => {
                self.publish_own(&message, None);
                self.report_inline(&message);
                Answer::Done
            }
            Ask::System(mut messages) => {
                while let Some(message) = messages.pop_front() {
                    self.publish_own(&message, None);
                    if self.work <= WORK_MAX / 2 && !messages.is_empty() {
                        let ask = Ask::System(messages);
                        let rest = ToShard::Admin(Query { ask, ..query });
                        return self.messages.push_front(rest);
                    }
                }
                Answer::Done
            }
        };
        query.reply.push(Reply {
            id: query.id,
            answer,
        });
    }

    fn client(&self, at: u32) -> Client {
        let slot = &self.sessions.slots[at as usize];
        let session = &slot.session;
        let connection =
            (slot.connection != NONE).then(|| &self.wires.slots[slot.connection as usize]);
        Client {
            client_id: session.client_id().into(),
            username: session.username().map(Into::into),
            online: session.is_connected(),
            remote: connection.map(|connection| connection.peer.to_string().into()),
            filters: self
                .topics
                .subscriptions(ClientKey(at))
                .map(|(filter, _)| filter.into())
                .collect(),
            queued: session.queue_len(),
            inflight: session.inflight_len(),
            protocol_version: session.version() as u8,
        }
    }
}
