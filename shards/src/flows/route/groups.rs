// SPDX-License-Identifier: Apache-2.0
//! Chooses the member of a shared group, and redistributes what a member leaves behind.

use corqtt_port::routes::{PASSED_ON_MAX, TRANSFER};
use corqtt_session::{DropReason, Frame, Leftover, Outgoing, Unsent};
use corqtt_topics::{Choice, ClientKey, Publisher, ShardId, StreamSet};
use smallvec::SmallVec;

use crate::event_loop::job::{FormerOwner, Job};
use crate::routed::{Destination, FormerCopy, Move, Routed};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// The most group members that one choice of a member skips because they are unfit, for example ended or with a full queue.
const PASSED_OVER_MAX: usize = 64;
/// The most messages of a departed session that one call of `redispatch` handles.
const REDISPATCHED_MAX: usize = 256;

/// Whether a message has left the member that could not deliver it.
#[derive(PartialEq)]
enum Moved {
    Gone,
    Stays,
}

impl Shard {
    /// Delivers a shared group's message for which the shard or peer `from` has chosen this shard. A peer's message prefers
    /// members on this node, unless only other nodes have members online.
    pub(super) fn deliver_from(
        &mut self,
        from: ShardId,
        group: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let (local_shards, reachable) = (self.config.local_shards(), self.reachable());
        // a peer chooses only the node, so the shard is still to be chosen
        let is_open = self.config.is_node(from);
        if is_open && self.leave_to_shard(group, outgoing, publisher, local_shards, routed) {
            return;
        }
        let all = if routed.passed_on > PASSED_ON_MAX {
            local_shards
        } else {
            StreamSet::ALL
        };
        // on its last step, a message could reach a node whose member has just left, so an offline member here is better
        let may_return = routed.passed_on < PASSED_ON_MAX;
        // the group's members on this shard may have left since the sender chose
        let is_taken = if self.config.is_node(from) {
            let online = self.router.topics().online_streams(group);
            let others = (reachable & all) - local_shards;
            // prefer this node, then other peers, and last the sender, which chose this node although it may have members
            let sender = StreamSet::of(from);
            let mut ways = [local_shards, others - sender, others & sender].into_iter();
            let online = ways.find(|among| may_return && !(*among & online).is_empty());
            let mut among = [
                online.unwrap_or(local_shards),
                local_shards,
                reachable & all,
                all,
            ]
            .into_iter();
            among.any(|among| self.deliver_to_group(group, outgoing, publisher, &[], among, routed))
        } else {
            // the sender will hear that the message is durable, so passing the message on to another shard needs an intent
            // record
            routed.moves = Move::ToAnyMember;
            let mut among = (!may_return)
                .then_some(local_shards)
                .into_iter()
                .chain([all]);
            let is_taken = among
                .any(|among| self.deliver_to_group(group, outgoing, publisher, &[], among, routed));
            routed.moves = Move::No;
            is_taken
        };
        if !is_taken {
            self.metrics.count_drop(DropReason::SessionEnded);
        }
    }

    /// Whether the session has ended. Its subscriptions can still match, because they are removed over several turns.
    pub(super) fn has_ended(&self, client: ClientKey) -> bool {
        !self.sessions[SessionSlot::of(client)].used
    }

    fn queue_takes(&self, client: ClientKey, outgoing: &Outgoing<'_>) -> bool {
        let session = &self.sessions[SessionSlot::of(client)].session;
        session.has_room(outgoing.message(), self.limits.of_queue(session))
    }

    /// Gives the message to one member of a shared group. The member is on this shard or behind a stream in `among`,
    /// reachable streams first. Returns false if it finds no member that fits.
    pub(crate) fn deliver_to_group(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        except: &[ClientKey],
        among: StreamSet,
        routed: &mut Routed,
    ) -> bool {
        // each node publishes its `$SYS` topics to its own clients only
        let among = if corqtt_topics::is_node_local(outgoing.message().topic.as_str()) {
            among & self.config.local_shards()
        } else {
            among
        };
        let reachable = self.reachable();
        [among & reachable, among - reachable]
            .into_iter()
            .any(|among| {
                self.deliver_to_one(full_filter, outgoing, publisher, except, among, routed)
            })
    }

    fn deliver_to_one(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        except: &[ClientKey],
        among: StreamSet,
        routed: &mut Routed,
    ) -> bool {
        let topic = outgoing.message().topic;
        let mut except = SmallVec::<[ClientKey; 4]>::from_slice(except);
        let choice = loop {
            let choice = self.router.topics_mut().choose_member_among(
                full_filter,
                publisher,
                topic,
                &except,
                among,
            );
            let is_fit = match choice {
                Some(Choice::Local { client, online, .. }) => {
                    !self.has_ended(client)
                        && match routed.moves {
                            Move::No | Move::ToAnyMember => true,
                            Move::ToMemberWithRoom => self.queue_takes(client, outgoing),
                            Move::ToConnectedMember => online && self.queue_takes(client, outgoing),
                        }
                }
                Some(Choice::Shard { online, .. }) => {
                    online || routed.moves != Move::ToConnectedMember
                }
                None => true,
            };
            match choice {
                choice if is_fit => break choice,
                Some(Choice::Local { client, .. }) if except.len() < PASSED_OVER_MAX => {
                    except.push(client);
                }
                _ => break None,
            }
        };
        match choice {
            Some(Choice::Local { client, sub, .. }) => {
                self.deliver_to_member(client, sub, &full_filter.into(), outgoing, routed);
                true
            }
            Some(Choice::Shard {
                shard, persistent, ..
            }) => {
                self.send_to_group(shard, persistent, full_filter, outgoing, publisher, routed);
                true
            }
            None => false,
        }
    }

    /// Chooses a shard or peer in `among` for a shared group's message, and sends the message there unless the choice is
    /// this shard. Returns whether it was sent.
    pub(super) fn leave_to_shard(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        among: StreamSet,
        routed: &mut Routed,
    ) -> bool {
        let topic = outgoing.message().topic;
        let choice =
            self.router
                .topics_mut()
                .choose_shard_among(full_filter, publisher, topic, among);
        let Some(Choice::Shard {
            shard, persistent, ..
        }) = choice
        else {
            return false;
        };
        self.send_to_group(shard, persistent, full_filter, outgoing, publisher, routed);
        true
    }

    /// Sends a shared group's message to another shard or node, which chooses the member.
    fn send_to_group(
        &mut self,
        shard: ShardId,
        persistent: bool,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let to = Destination {
            groups: &[full_filter],
            // a message that another member left behind needs an intent record even if the members there have clean sessions
            waits: persistent
                || routed.former_copy != FormerCopy::None
                || self.hears_refusals(shard),
            ..Destination::new(shard)
        };
        self.forward(to, outgoing, publisher, routed);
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
            self.metrics.count_drop(DropReason::SessionEnded);
            return Moved::Gone;
        };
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
        let except: SmallVec<[ClientKey; 1]> = from.member().into_iter().collect();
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
            self.forward_with_intent(*intent, None, None);
        }
        if routed.moves == Move::ToConnectedMember && (!is_taken || routed.refused) {
            self.persistence.receipts_mut().close(receipt);
            return Moved::Stays;
        }
        if !is_taken {
            self.metrics.count_drop(DropReason::SessionEnded);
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
