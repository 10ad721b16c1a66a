// SPDX-License-Identifier: Apache-2.0
//! Creates, fills and ends spools, and serves their readers.

use std::sync::Arc;

use corqtt_codec::packet_type::PUBREC;
use corqtt_codec::{Message, MessageRef, PacketId, Payload, ReasonCode, Version};
use corqtt_port::inspect::Refusal;
use corqtt_session::{DropReason, Frame, Outgoing, Session};

use crate::caller::{Outcome, ReplyTo, reply};
use crate::observe::probe::QueuePage;
use crate::outputs::sessions::{Claim, Intake};
use crate::outputs::{Lane, Layout, Output, OutputKind, RowId, Spool};
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// An empty spool ends when it has taken nothing for this long. The next one costs a cluster a claim.
const IDLE_MS: u64 = 60_000;

/// From an exporter, the dead letters or the events thread. Each waits for one answer before it asks again.
#[derive(Debug)]
pub enum SpoolRequest {
    /// Appends messages to a lane, and answers when they are durable. A full store refuses them. The number is the count of a
    /// chunk's entries, or the least id of a list's value.
    Append(Arc<Output>, Lane, Vec<(u64, Message)>, ReplyTo<Outcome>),
    /// As `Append`, for the dead letters of a bridge that runs on this shard. The same commit has the PUBRECs of their messages, so
    /// that no crash leaves both to be sent. An `Append` to the lane has to precede, since an adopter drops an unclaimed spool.
    TakeOver {
        output: Arc<Output>,
        lane: Lane,
        messages: Vec<(u64, Message)>,
        client_id: Arc<str>,
        packet_ids: Vec<PacketId>,
        reply_to: ReplyTo<Outcome>,
    },
    /// Reads a spool from a sequence number on. `None`: it is moving or gone, or has yet to be paged in.
    Read {
        id: Arc<str>,
        from: u64,
        /// Reads what is not paged in from the store, which waits for a commit.
        reads_store: bool,
        reply_to: ReplyTo<Option<QueuePage>>,
    },
    /// Removes messages that were read, by their ascending sequence numbers and their sizes. False: the spool is moving.
    Remove(Arc<str>, Vec<(u64, usize)>, ReplyTo<bool>),
    /// Drops what waits on this shard for an output that the settings lack. The answer is that count; `None` while a queue
    /// is moving, or the node has no lease.
    Purge(Arc<Output>, ReplyTo<Option<u64>>),
    /// The ledger has these connections, with their final sequences.
    Recorded(Vec<RowId>),
    /// The encoded disconnects of clients whose process has ended.
    Orphans(Vec<u8>, ReplyTo<()>),
}

impl Shard {
    pub(crate) fn handle_spool_request(&mut self, request: SpoolRequest) {
        match request {
            SpoolRequest::Append(output, lane, messages, to) => {
                self.append_by_order(&output, &lane, &messages, to);
            }
            SpoolRequest::TakeOver {
                output,
                lane,
                messages,
                client_id,
                packet_ids,
                reply_to,
            } => {
                let spool = self.spool_for(&output, &lane, Intake::Appended);
                let is_claimed = !self.outputs.lacks(Claim::Of(spool));
                let Some(bridge) = self.live_session(&client_id).filter(|_| is_claimed) else {
                    return reply(reply_to, Outcome::NotHere);
                };
                if self.append_by_order(&output, &lane, &messages, reply_to) {
                    let slot = self.sessions[bridge].connection;
                    for id in packet_ids {
                        self.handle_ack(slot, PUBREC, id, ReasonCode::SUCCESS);
                    }
                }
            }
            SpoolRequest::Read {
                id,
                from,
                reads_store,
                reply_to,
            } => match self.may_read_spool(&id, from, reads_store) {
                true => self.read_queue(id, from, reply_to),
                false => reply(reply_to, None),
            },
            SpoolRequest::Remove(id, messages, to) => {
                reply(to, self.remove_spooled(&id, &messages))
            }
            SpoolRequest::Purge(output, to) => reply(to, self.purge_output(&output)),
            SpoolRequest::Recorded(rows) => self.handle_recorded(rows),
            SpoolRequest::Orphans(events, to) => {
                self.report_orphans(&events);
                reply(to, ());
            }
        }
    }

    /// Returns false if the store refuses the messages.
    fn append_by_order(
        &mut self,
        output: &Arc<Output>,
        lane: &Lane,
        messages: &[(u64, Message)],
        to: ReplyTo<Outcome>,
    ) -> bool {
        if output.is_stored() && self.persistence.is_full() {
            reply(to, Outcome::Refused(Refusal::Quota));
            return false;
        }
        let session = self.spool_for(output, lane, Intake::Appended);
        for (number, message) in messages {
            self.note_tenants(session, &message.as_ref());
            self.append(session, *number, borrowed(message));
        }
        self.measure_outputs();
        let ticket = self.begin_order(to, None);
        self.await_spools(Claim::Of(session), vec![Waiter::Operator(ticket)]);
        true
    }

    /// `number` is as in [`SpoolRequest::Append`].
    pub(crate) fn append(&mut self, session: SessionSlot, number: u64, message: MessageRef<'_>) {
        let mut frame = Frame::default();
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(true);
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let state = &mut self.sessions[session].session;
        let seq = match self.outputs.layout_of(session) {
            Some(Layout::Log) => state.last_seq() + number,
            _ => number,
        };
        state.append(&mut outgoing, seq, &[]);
        if state.is_paged() {
            self.page_out(session, outgoing.id(), message.size());
        }
        self.record_changes(session);
        self.outputs.note_change(session);
        self.outputs.note_use(session, self.now.mono_ms);
    }

    /// Answers the waiters when what the spools have now is durable, and would be adopted.
    pub(crate) fn await_spools(&mut self, claim: Claim, waiters: Vec<Waiter>) {
        let is_granted = |session| self.sessions[session].number > 0;
        let waiters = self.outputs.poll_claims(claim, waiters, is_granted);
        if !self.persistence.has_store() && !waiters.is_empty() {
            return self.resolve_with(|_, all| {
                all.extend(waiters.into_iter().map(|waiter| (waiter, false)))
            });
        }
        for waiter in waiters {
            self.persistence.wait(waiter);
        }
    }

    /// The spool that takes a lane's new messages on this shard, which is created if there is none.
    pub(crate) fn spool_for(
        &mut self,
        output: &Arc<Output>,
        lane: &Lane,
        intake: Intake,
    ) -> SessionSlot {
        let target = (output.name().clone(), lane.clone(), intake);
        let open = self
            .outputs
            .open_spool(&target)
            .filter(|open| !self.hand_overs.is_moving(*open));
        open.unwrap_or_else(|| {
            let session = self.create_spool(output, lane, intake);
            self.outputs.open(target, session, self.now.mono_ms);
            session
        })
    }

    #[cold]
    fn create_spool(&mut self, output: &Output, lane: &Lane, intake: Intake) -> SessionSlot {
        let stamp = self.node.outputs().next_stamp(self.now.wall_ms);
        let client_id = self.draw_id(|random| lane.spool_id(output.name(), stamp, random as u32));
        // what only this process can use does not move to another node
        let is_persistent = output.kind() != OutputKind::Events;
        let expiry_secs = if is_persistent { u32::MAX } else { 0 };
        let session = self.sessions.add(Session::restored(
            &client_id,
            None,
            Version::V5,
            expiry_secs,
        ));
        if intake != Intake::Unstored && output.is_stored() {
            self.make_durable(session);
            self.store_terms(session, Version::V5, expiry_secs, true);
        }
        self.attach_spool(session);
        if is_persistent && self.cluster.is_on() {
            self.declare_held(session);
            self.claim_without_client(&client_id);
            self.outputs.await_claim(session, intake);
        }
        session
    }

    /// Lists a spool that is new, was restored or has moved here. False if its id is of another format.
    pub(super) fn attach_spool(&mut self, session: SessionSlot) -> bool {
        let entry = &mut self.sessions[session];
        let id = entry.client_id();
        let Some((output, lane)) = Lane::of_spool(&id) else {
            return false;
        };
        let output = self.node.outputs().get(output);
        let listed = Spool {
            id,
            shard: self.me.0.into(),
            is_stored: entry.session.is_durable(),
            ..Spool::default()
        };
        entry.session.set_served(lane.layout == Layout::Log);
        self.outputs.add_spool(session, output, lane, listed);
        true
    }

    /// Asks for the page that the reader has to wait for.
    fn may_read_spool(&mut self, id: &str, from: u64, reads_store: bool) -> bool {
        let Some(session) = self
            .sessions
            .find(id)
            .filter(|session| !self.hand_overs.is_moving(*session))
        else {
            return false;
        };
        let state = &mut self.sessions[session].session;
        let range = state
            .stored_range()
            .filter(|range| !reads_store && from <= range.last);
        let may_read =
            range.is_none_or(|range| state.messages_in(from..range.first).next().is_some());
        if !may_read {
            state.set_served(true);
            self.ask_for_page(session);
        }
        may_read
    }

    fn remove_spooled(&mut self, id: &str, messages: &[(u64, usize)]) -> bool {
        let Some(session) = self.sessions.find(id) else {
            return true;
        };
        if self.hand_overs.is_moving(session) {
            return false;
        }
        let is_log = self.outputs.layout_of(session) == Some(Layout::Log);
        let state = &mut self.sessions[session].session;
        if let Some((last, _)) = messages.last().filter(|_| is_log) {
            state.purge(*last, usize::MAX);
        }
        for &(seq, bytes) in messages {
            state.remove(seq, bytes, is_log);
        }
        self.budget.spend(messages.len() as i64);
        self.record_changes(session);
        self.ask_for_page(session);
        self.outputs.note_change(session);
        self.measure_outputs();
        true
    }

    fn purge_output(&mut self, output: &Arc<Output>) -> Option<u64> {
        let mut sessions = self.outputs.slots();
        sessions.retain(|session| {
            self.outputs
                .output_of(*session)
                .is_some_and(|own| Arc::ptr_eq(own, output))
        });
        if !sessions.iter().all(|session| self.may_purge(*session)) {
            return None;
        }
        let mut count = 0;
        for session in sessions {
            let (size, messages) = (
                self.outputs.size_of(session),
                self.empty_segment(session, DropReason::Purged),
            );
            // a chunk has several events
            self.metrics
                .drops_mut()
                .add(DropReason::Purged, size.count.saturating_sub(messages));
            count += size.count.max(messages);
            self.end_unwanted_session(session);
        }
        Some(count)
    }

    /// Repeats the claims, reads the oldest chunks, and ends the spools that are of no further use.
    pub(crate) fn tend_spools(&mut self) {
        let unclaimed = Vec::from_iter(self.outputs.unclaimed());
        for &session in &unclaimed {
            let client_id = self.sessions[session].client_id();
            self.claim_without_client(&client_id);
        }
        let may_end = self.lifecycle.is_open() && self.fence.is_current();
        for session in self.outputs.slots() {
            let Some(used_ms) = self.outputs.used_ms(session) else {
                continue;
            };
            let is_idle = used_ms == 0
                || used_ms + IDLE_MS <= self.now.mono_ms
                || self.lifecycle.is_draining();
            let is_log = self.outputs.layout_of(session) == Some(Layout::Log);
            let state = &mut self.sessions[session].session;
            // a hand-over that has failed has left it unserved
            state.set_served(is_log && !self.hand_overs.is_moving(session));
            if state.queue_len() > 0 {
                self.ask_for_page(session);
                self.outputs.note_change(session);
            } else if is_idle
                && may_end
                && !self.hand_overs.is_moving(session)
                && !unclaimed.contains(&session)
            {
                self.end_unwanted_session(session);
            }
        }
    }
}

/// A copy of the result counts against `memory-max`.
pub(crate) fn borrowed(message: &Message) -> MessageRef<'_> {
    MessageRef {
        payload: Payload::borrowed(&message.payload),
        ..message.as_ref()
    }
}
