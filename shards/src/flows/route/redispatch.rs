// SPDX-License-Identifier: Apache-2.0
//! Takes a shared group's messages out of the queue of a member that leaves.
//!
//! They join the group's backlog. On a node that is starting or about to go, they pass to the
//! queue of another member instead.

use corqtt_port::routes::TRANSFER;
use corqtt_session::{DropReason, Frame, Leftover, Outgoing, Unsent};
use corqtt_topics::{ClientKey, Publisher, ShardId, StreamSet};
use smallvec::SmallVec;

use crate::event_loop::job::{FormerOwner, Job};
use crate::routed::{FormerCopy, Move, Routed};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// The most messages of a departed session that one call of `redispatch` handles.
const REDISPATCHED_MAX: usize = 256;

/// Whether a message has left the member that could not deliver it.
#[derive(PartialEq)]
enum Moved {
    Gone,
    Stays,
}

impl Shard {
    /// Offers the shared messages in the queue of a session that goes on existing, and pages the rest out unless its client is
    /// connected.
    pub(crate) fn pass_queue_on(&mut self, session: SessionSlot) {
        let may_pass_on = !self.cannot_redispatch() && !self.hand_overs.is_moving(session);
        if may_pass_on {
            let has_place = self.keeps_backlog(false);
            let topics = self.router.topics();
            let has_other = |group: &str| has_place || topics.is_group_online(group);
            let unsent = self.sessions[session].session.take_unsent_shared(has_other);
            if !unsent.is_empty() {
                self.redispatch(unsent, self.former_owner(session));
            }
        }
        if self.sessions[session].connection == ConnectionSlot::NONE {
            self.page_all_out(session);
            if may_pass_on {
                self.start_lending(session);
            }
        }
        self.ask_for_page(session);
    }

    /// Gives the shared-group messages that a session leaves behind to other members (section 4.8.2 of 5.0), and drops its
    /// other messages. A long queue takes several turns.
    ///
    /// Unless it is full, the store has each stored message throughout its move:
    /// * A session that still exists loses a message in the commit that adds the new member's copy or an intent record.
    /// * An ended session is removed in one commit with all its moves.
    /// * A QoS 1 message from a session that still exists to a clean member on this node stays stored until that member's
    ///   client acknowledges it.
    pub(crate) fn redispatch(&mut self, mut left: Leftover, from: FormerOwner) {
        // the store or memory may have filled up since the last step
        if let FormerOwner::Member {
            session,
            generation,
        } = from
            && self.cannot_redispatch()
        {
            return self.take_back(session, generation, left);
        }
        let mut frame = Frame::default();
        for _ in 0..REDISPATCHED_MAX {
            let Some(unsent) = left.next() else {
                break;
            };
            self.budget.spend(1);
            if self.move_to_other_member(&unsent, from, &mut frame) == Moved::Stays {
                left.put_back(unsent);
            }
        }
        match from {
            _ if !left.is_empty() => self.jobs.push(Job::Redispatch { left, from }),
            FormerOwner::Member {
                session,
                generation,
            } => self.take_back(session, generation, left),
            FormerOwner::Ended {
                is_one_commit: true,
            } => self.persistence.batch_mut().end_atomic(),
            FormerOwner::Ended { .. } => {}
        }
    }

    /// Gives one message that `from` leaves behind to another member of its group.
    fn move_to_other_member(
        &mut self,
        unsent: &Unsent,
        from: FormerOwner,
        frame: &mut Frame,
    ) -> Moved {
        let Some(group) = &unsent.group else {
            if !self.drops_for_deleted_tenant(unsent.message.as_ref().topic.as_str()) {
                self.metrics.count_drop(DropReason::SessionEnded);
            }
            return Moved::Gone;
        };
        if self.add_unsent_to_backlog(unsent, from) {
            return Moved::Gone;
        }
        let publisher = Publisher {
            client: None,
            client_id_hash: TRANSFER,
            rng: self.router.random(),
        };
        let mut outgoing = Outgoing::held(&unsent.message, frame);
        outgoing.set_transfer();
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let receipt = match from {
            FormerOwner::Member {
                session,
                generation,
            } if self.persistence.has_store() => {
                let seq = unsent.seq;
                let waiter = Waiter::GroupMove {
                    session,
                    generation,
                    seq,
                };
                self.persistence.receipts_mut().open_for_move(waiter)
            }
            _ => unsent.receipt,
        };
        let former_copy = FormerCopy::by(receipt);
        // the new copy is committed together with the message's removal from the former member, so a PUBACK cannot replace
        // that commit
        let mut routed = Routed {
            moves: match (from, former_copy) {
                (FormerOwner::Member { .. }, _) => Move::ToConnectedMember,
                (_, FormerCopy::None) => Move::ToAnyMember,
                _ => Move::ToMemberWithRoom,
            },
            former_copy,
            // the message loses its old place in this commit, so a full store has to take its outbox entry
            ignores_full_store: !self.persistence.batch().is_overfull(),
            index: self.fence.applied(),
            ..Routed::without_receipt()
        };
        let except: SmallVec<ClientKey, 1> = from.member().into_iter().collect();
        let mut give = |routed: &mut Routed| {
            let all = StreamSet::ALL;
            self.deliver_to_group(group, &mut outgoing, publisher, &except, all, routed)
        };
        let mut is_taken = give(&mut routed);
        if !is_taken && routed.moves == Move::ToMemberWithRoom {
            routed.moves = Move::ToAnyMember;
            is_taken = give(&mut routed);
        }
        if let Some(intent) = routed.intent.take() {
            self.forward_with_intent(*intent, &routed, None, None);
        }
        if routed.moves == Move::ToConnectedMember && (!is_taken || routed.refused) {
            self.persistence.receipts_mut().close(receipt);
            return Moved::Stays;
        }
        if !is_taken {
            self.metrics.count_drop(DropReason::GroupDeserted);
        } else if routed.refused {
            // closing the receipt cancels the removal, so the message stays stored where it came from until the next start
            self.persistence.receipts_mut().close(receipt);
        }
        match (routed.awaited.first(), routed.former_copy) {
            (Some((shard, item)), FormerCopy::UntilStored(_)) => {
                self.outbound[ShardId(*shard)].wait(*item, Waiter::Receipt(receipt));
            }
            _ => self.receipt_done(receipt),
        }
        Moved::Gone
    }

    /// Whether a departing member has to keep its messages: memory or the store is full, or the broker is shutting down with
    /// a store and the other members are leaving too.
    pub(crate) fn cannot_redispatch(&self) -> bool {
        self.limits.is_memory_full()
            || self.persistence.has_store()
                && (self.persistence.is_full() || self.lifecycle.is_draining())
    }

    /// Returns to a session the shared-group messages that no other member has taken.
    fn take_back(&mut self, session: SessionSlot, generation: u32, left: Leftover) {
        if let Some(slot) = self.sessions.find_mut(session, generation) {
            slot.session.take_back(left);
            if slot.connection != ConnectionSlot::NONE {
                self.pump(session);
            }
            self.ask_for_page(session);
        }
    }
}
