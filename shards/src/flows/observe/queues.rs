// SPDX-License-Identifier: Apache-2.0
//! Reads and purges a session's queue for an operator, in memory and in the store.

use std::sync::Arc;

use corqtt_port::paging::{Page, QueueName, Read, StoredRange};
use corqtt_session::{DropReason, SessionKind, TransferredMessage};

use crate::caller::{ReplyTo, reply};
use crate::observe::probe::{Purged, QueuePage};
use crate::outputs::Layout;
use crate::persist::pager::{OperatorRead, Purpose, Reader};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The most messages that one step reads from memory, and that one step purges.
const READ_MAX: usize = 128;
const PURGED_MAX: usize = 2048;
/// The memory of a page from the store.
const PAGE_BYTES: usize = 512 << 10;

impl Shard {
    pub(crate) fn read_queue(
        &mut self,
        client_id: Arc<str>,
        from: u64,
        to: ReplyTo<Option<QueuePage>>,
    ) {
        let Some(session) = self.sessions.find(&client_id) else {
            return reply(to, None);
        };
        let state = &self.sessions[session].session;
        let range = state.stored_range().filter(|range| range.last >= from);
        let mut end = range.map_or(u64::MAX, |range| range.first);
        if self.groups.is_segment(session) {
            // returned messages go to the front, so the first ones need not have the lowest numbers
            let head = (0..).map_while(|position| Some(state.peek(position)?.seq));
            let lowest = head.filter(|seq| *seq >= from).min();
            end = lowest.map_or(end, |seq| end.min(seq + READ_MAX as u64));
        }
        let mut messages: Vec<_> = state.messages_in(from..end).take(READ_MAX).collect();
        if state.kind() == SessionKind::Bridge && messages.len() == READ_MAX {
            // a retry is in flight before messages with lower numbers, and belongs to a later page
            let last = messages[READ_MAX - 1].seq;
            messages.retain(|message| message.seq <= last);
        }
        match range {
            Some(range) if messages.is_empty() => {
                self.read_stored(session, range, from, Purpose::List(to))
            }
            _ => {
                let next = messages.iter().map(|message| message.seq + 1).max();
                reply(to, Some(self.shown_page(messages, next)));
            }
        }
    }

    fn shown_page(&self, mut messages: Vec<TransferredMessage>, next: Option<u64>) -> QueuePage {
        for message in messages
            .iter_mut()
            .filter_map(|queued| queued.message.as_mut())
        {
            if let Some(at_ms) = message.expires_at_ms {
                Arc::make_mut(message).expires_at_ms = Some(self.config.calendar.shown(at_ms));
            }
        }
        QueuePage { messages, next }
    }

    /// Messages in flight stay, because the client may have them and their packet ids are in use.
    pub(super) fn purge_queue(
        &mut self,
        client_id: Arc<str>,
        upto: u64,
        to: ReplyTo<Option<Purged>>,
    ) {
        let Some(session) = self.sessions.find(&client_id) else {
            return reply(to, None);
        };
        if !self.may_purge(session) {
            let refused = Purged {
                messages: 0,
                next: Some(upto),
                is_refused: true,
            };
            return reply(to, Some(refused));
        }
        let state = &mut self.sessions[session].session;
        let upto = upto.min(state.last_seq());
        let messages = state.purge(upto, PURGED_MAX) as u64;
        if let Some(range) = state
            .stored_range()
            .filter(|range| messages == 0 && range.first <= upto)
        {
            return self.read_stored(session, range, 0, Purpose::Purge(upto, to));
        }
        if messages > 0 {
            self.budget.spend(messages as i64);
            self.count_client_drops(session, DropReason::Purged, messages, "");
        }
        self.record_changes(session);
        self.ask_for_page(session);
        self.handle_segment_page(session);
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            // the flush goes on with newer messages, and with retained ones that waited for room
            self.connections.make_dirty(connection);
        }
        let purged = Purged {
            messages,
            next: (messages > 0).then_some(upto),
            is_refused: false,
        };
        reply(to, Some(purged));
    }

    pub(crate) fn may_purge(&self, session: SessionSlot) -> bool {
        self.fence.is_current() && !self.hand_overs.is_moving(session)
    }

    fn read_stored(
        &mut self,
        session: SessionSlot,
        range: StoredRange,
        from: u64,
        purpose: Purpose,
    ) {
        self.record_changes(session);
        let slot = &mut self.sessions[session];
        let (client_id, from) = (slot.client_id(), from.max(range.first));
        let request = Read::new(
            QueueName::Session(client_id.clone()),
            from,
            range.last,
            PAGE_BYTES,
        );
        let read = OperatorRead {
            client_id,
            session,
            generation: slot.generation,
            from,
            gaps: slot.session.gaps(),
            purpose,
        };
        self.persistence.read(
            Reader::Operator(Box::new(read)),
            request,
            range.mean_bytes(),
            true,
        );
    }

    /// Begins a step again whose page has failed or is outdated, unless the operator has stopped waiting.
    pub(crate) fn repeat_operator_read(&mut self, read: OperatorRead) {
        let is_same = self
            .sessions
            .find_mut(read.session, read.generation)
            .is_some();
        match read.purpose {
            Purpose::List(to) if is_same && !to.is_canceled() => {
                self.read_queue(read.client_id, read.from, to)
            }
            Purpose::Purge(upto, to) if is_same && !to.is_canceled() => {
                self.purge_queue(read.client_id, upto, to)
            }
            Purpose::List(to) => reply(to, None),
            Purpose::Purge(_, to) => reply(to, None),
        }
    }

    pub(crate) fn handle_operator_page(&mut self, read: OperatorRead, page: Page) {
        let session = read.session;
        let slot = self.sessions.find_mut(session, read.generation);
        let slot = slot.filter(|slot| slot.session.gaps() == read.gaps);
        let Some(range) = slot.and_then(|slot| slot.session.stored_range()) else {
            return self.repeat_operator_read(read);
        };
        if let Purpose::List(to) = read.purpose {
            // a list is never paged in, which is where other queues lose their damaged rows
            if self.outputs.layout_of(session) == Some(Layout::List) && self.may_purge(session) {
                for seq in &page.damaged {
                    self.sessions[session]
                        .session
                        .remove(*seq, range.mean_bytes(), false);
                }
                self.record_changes(session);
                self.outputs.note_change(session);
            }
            let stored = page
                .messages
                .into_iter()
                .filter(|(seq, _, delivery)| *seq >= range.first && range.includes(*seq, delivery));
            let stored = stored.map(|(seq, message, delivery)| TransferredMessage {
                seq,
                message: Some(message),
                delivery,
                packet_id: None,
                is_released: false,
            });
            let in_memory = self.sessions[session]
                .session
                .messages_in(read.from..page.upto + 1);
            let mut messages: Vec<_> = in_memory.chain(stored).collect();
            messages.sort_by_key(|message| message.seq);
            return reply(to, Some(self.shown_page(messages, Some(page.upto + 1))));
        }
        if self.may_purge(session) {
            let messages = self.held_messages(page.messages);
            let state = &mut self.sessions[session].session;
            page.damaged
                .into_iter()
                .for_each(|seq| state.drop_damaged(seq));
            state.page_in_unasked(read.from, page.upto, messages.into_iter());
            self.record_changes(session);
        }
        self.repeat_operator_read(read);
    }
}
