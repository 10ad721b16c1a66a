// SPDX-License-Identifier: Apache-2.0
//! In a cluster: a shard's steps when a session's stored range moves to another node ([`MoveStep`]).
//!
//! The old holder only reads: its range stays whole until the session has moved. The new holder collects the pages in a queue
//! that belongs to no session, and attaches that queue in the commit that adopts the session.

use std::sync::Arc;

use corqtt_port::handover::TransferredMessage;
use corqtt_port::paging::{
    MoveReply, MoveStep, MovingPage, PAGED_ENTRY_BYTES, Page, QueueName, QueueOp, Read,
};

use crate::persist::pager::{MoveRead, Reader, ReplyTo};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The new holder takes the next page before the last is durable while its batches hold less than this.
const STAGED_BYTES_MAX: usize = 8 << 20;

impl Shard {
    pub(crate) fn move_step(
        &mut self,
        client_id: Arc<str>,
        began: u64,
        step: MoveStep,
        reply_to: ReplyTo,
    ) {
        match (step, self.moving_session(&client_id, began)) {
            (MoveStep::Measure, Some(session)) => {
                let range = self.sessions[session].session.stored_range();
                reply_to.send(MoveReply::Bytes(
                    range.map_or(0, |stored| stored.memory_bytes()),
                ));
            }
            (MoveStep::Read { after, cut }, Some(_)) => {
                let read = MoveRead {
                    client_id,
                    began,
                    after,
                    cut,
                    upto: 0,
                    reply_to,
                };
                let reader = Reader::Move(Box::new(read));
                self.persistence.pager_mut().want(reader);
            }
            (MoveStep::Stage(messages), _) => self.stage(client_id, began, messages, reply_to),
            (MoveStep::Discard, _) => {
                if let Some((queue, _)) = self.hand_overs.take_incoming(client_id, began) {
                    let discard = QueueOp::Discard(QueueName::Incoming(queue));
                    self.persistence.push_queue_op(discard);
                }
                reply_to.send(MoveReply::Done);
            }
            _ => reply_to.send(MoveReply::Missing),
        }
    }

    fn moving_session(&self, client_id: &str, began: u64) -> Option<SessionSlot> {
        let session = self.sessions.find(client_id);
        session.filter(|session| self.hand_overs.takes_part(*session, began))
    }

    /// Leaves nothing in memory that is older than the session's stored range, so that the pages are the queue's beginning.
    /// Returns the range's last sequence number; 0 without a range.
    pub(super) fn complete_range(&mut self, session: SessionSlot) -> u64 {
        let state = &mut self.sessions[session].session;
        state.page_all_out(usize::MAX);
        state.stored_range().map_or(0, |range| range.last)
    }

    pub(crate) fn read_for_move(&mut self, mut read: Box<MoveRead>) {
        let Some(session) = self.moving_session(&read.client_id, read.began) else {
            return read.reply_to.send(MoveReply::Missing);
        };
        let (upto, is_committed) = match read.cut {
            // the reply to the copy has waited for the commit, unless the store defers it
            Some(_) => (self.hand_overs.copied_upto(session), false),
            None => {
                let last = self.complete_range(session);
                self.hand_overs.read_before_cut(session, read.after, last)
            }
        };
        let range = self.sessions[session].session.stored_range();
        let Some(range) = range.filter(|_| read.after < upto) else {
            let page = MovingPage::new(read.after, true, Vec::new());
            return read.reply_to.send(MoveReply::Page(page));
        };
        self.record_changes(session);
        read.upto = upto;
        let queue = QueueName::Session(read.client_id.clone());
        let bytes_max = self.persistence.pager().page_bytes(usize::MAX);
        let request = Read::new(queue, range.first.max(read.after + 1), upto, bytes_max);
        let usual = range.mean_bytes();
        self.persistence
            .read(Reader::Move(read), request, usual, !is_committed);
    }

    pub(crate) fn give_page(&mut self, read: &MoveRead, page: Page) {
        let session = self.moving_session(&read.client_id, read.began);
        let range = session.and_then(|session| self.sessions[session].session.stored_range());
        let (Some(session), Some(range)) = (session, range) else {
            return read.reply_to.send(MoveReply::Missing);
        };
        self.hand_overs.note_committed(session, read.upto);
        let messages = page.messages.into_iter();
        let messages = messages
            .filter(|(seq, _, delivery)| range.includes(*seq, delivery))
            .map(|(seq, message, delivery)| TransferredMessage {
                seq,
                message: Some(message),
                delivery,
                packet_id: None,
                is_released: false,
            })
            .filter(|message| {
                let is_new_holders = |cut| self.hand_overs.is_from(session, cut, message);
                !read.cut.is_some_and(is_new_holders)
            });
        let page = MovingPage::new(page.upto, page.upto >= read.upto, messages.collect());
        read.reply_to.send(MoveReply::Page(page));
    }

    fn stage(
        &mut self,
        client_id: Arc<str>,
        began: u64,
        messages: Vec<TransferredMessage>,
        reply_to: ReplyTo,
    ) {
        let has_room = !self.persistence.is_full() && !self.lifecycle.is_draining();
        let new = self.persistence.next_message_id(self.me);
        let Some(new) = new.filter(|_| has_room) else {
            return reply_to.send(MoveReply::Refused);
        };
        self.budget.spend(messages.len() as i64);
        let (queue, range) = self.hand_overs.incoming(client_id, began, new);
        for each in messages {
            let id = self.persistence.next_message_id(self.me);
            let (Some(id), Some(message), delivery) = (id, each.message, each.delivery) else {
                continue;
            };
            let seq = each.seq;
            let bytes = message.size() + delivery.ids.as_deref().map_or(0, size_of_val);
            let expires = message.expires_at_ms.is_some();
            range.add(seq, bytes, delivery.group.is_some(), expires);
            let pager = self.persistence.pager_mut();
            pager.count_unwritten(None, bytes + PAGED_ENTRY_BYTES);
            self.persistence.push_queue_op(QueueOp::Stage {
                queue: *queue,
                seq,
                id,
                message,
                delivery,
            });
        }
        crate::crash_point("stage");
        let pager = self.persistence.pager();
        let (unwritten, limit) = pager.unwritten();
        if unwritten < limit / 2 && pager.uncommitted_bytes() < STAGED_BYTES_MAX {
            reply_to.send(MoveReply::Done);
        } else {
            self.persistence.reply_when_durable(reply_to);
        }
    }

    /// Makes the staged pages, if any, the stored range of a session whose other messages are in the open batch, and not in its queue yet.
    pub(super) fn attach_incoming(&mut self, session: SessionSlot, began: u64, has_others: bool) {
        let client_id = self.sessions[session].client_id();
        if let Some((queue, range)) = self.hand_overs.take_incoming(client_id.clone(), began) {
            self.persistence
                .push_queue_op(QueueOp::Attach { queue, client_id });
            self.sessions[session].session.restore_range(range, false);
        } else if has_others && self.persistence.pager().usage().is_some() {
            self.persistence.push_queue_op(QueueOp::Arrived(client_id));
        }
    }
}
