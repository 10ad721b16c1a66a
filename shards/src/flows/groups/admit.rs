// SPDX-License-Identifier: Apache-2.0
//! Takes a group's QoS 1 or 2 message on this shard: for a member with room, or for the backlog.

use std::sync::Arc;

use corqtt_codec::{EXPIRES_AT_ONCE, MessageRef, QoS};
use corqtt_port::routes::{TRANSFER, named_segment};
use corqtt_session::Outgoing;
use corqtt_topics::{Choice, GroupHit, GroupView, Publisher, ShardId};

use super::lend::Waiting;
use crate::groups::group::{Group, Member};
use crate::groups::job::JobRecord;
use crate::groups::segments::Kind;
use crate::groups::transfer::{Address, Transfer};
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// How many members are tried in place of one without room. The backlog finds any other.
const TRIED_MAX: u32 = 32;

/// Whether a message can be in a backlog, from where it may go to any node.
#[inline]
pub(super) fn may_wait(message: &MessageRef<'_>) -> bool {
    message.qos > QoS::AtMostOnce
        && message.expires_at_ms != Some(EXPIRES_AT_ONCE)
        && !corqtt_topics::is_node_local(message.topic.as_str())
}

impl Shard {
    /// Whether this shard adds to backlogs. If it is about to go, it leaves messages to the members' own queues and to other
    /// nodes, unless its store keeps them for the next start.
    #[inline]
    pub(crate) fn keeps_backlog(&self, is_persistent: bool) -> bool {
        self.groups.is_on()
            && !self.cluster.redirects().is_leaving()
            && (!self.lifecycle.is_draining() || is_persistent && self.persistence.has_store())
    }

    /// Whether the group's messages outlast its members' connections.
    #[inline]
    pub(super) fn is_group_persistent(&self, filter: &str) -> bool {
        let view = self.router.topics().group(filter);
        view.is_some_and(GroupView::is_persistent) || self.groups.is_declared(filter)
    }

    /// Whether a new message for the group needs this node's store.
    pub(crate) fn stores_for_group(&mut self, group: &GroupHit, message: &MessageRef<'_>) -> bool {
        if self.is_ordered_group(&group.filter) && may_wait(message) {
            return self.stores_for_home(&group.filter);
        }
        let is_for_peer = matches!(group.choice, Choice::Shard { shard, .. }
            if self.config.is_node(shard) && self.reachable().contains(shard));
        !is_for_peer && self.is_group_persistent(&group.filter)
    }

    /// Takes a message for which routing has `chosen` a member of this shard. Returns false if it is for that member's own queue.
    #[inline(always)]
    pub(crate) fn admit_to_group(
        &mut self,
        chosen: Member,
        filter: &Arc<str>,
        may_be_persistent: bool,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        if !may_wait(outgoing.message()) {
            return false;
        }
        let is_persistent = self.sessions[chosen.session].session.is_persistent()
            && chosen.acknowledges()
            || match may_be_persistent {
                true => self.is_group_persistent(filter),
                false => self.groups.is_declared(filter),
            };
        if !self.keeps_backlog(is_persistent) {
            return false;
        }
        // members at QoS 0 would never get a message that is queued behind a stranded backlog
        if !self.groups.are_at_rest()
            && self.has_waiting(filter)
            && (chosen.acknowledges() || !self.has_stranded_backlog(filter))
            || !self.deliver_at_once(Some(chosen), filter, is_persistent, None, outgoing, routed)
        {
            let place = (Kind::Main, is_persistent);
            self.enqueue(filter, place, JobRecord::new(self.now), outgoing, routed);
        }
        true
    }

    /// Gives a message to the `chosen` member or another, if that member has room.
    #[inline(always)]
    fn deliver_at_once(
        &mut self,
        chosen: Option<Member>,
        filter: &Arc<str>,
        is_persistent: bool,
        record: Option<JobRecord>,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        let is_stored = is_persistent && self.persistence.has_store();
        let message = outgoing.message();
        let member = match chosen {
            // a segment has to store the message until this member has acknowledged it
            Some(member) if is_stored && !self.stores_own_copy(member) => None,
            Some(member) if self.member_takes(member, filter, message) => Some(member),
            _ => self.find_taker(filter, is_stored, message),
        };
        if let Some(member) = member {
            self.hand_to_member(member, filter, record, outgoing, routed);
        }
        member.is_some()
    }

    #[inline]
    fn stores_own_copy(&self, member: Member) -> bool {
        self.sessions[member.session].session.is_durable() || !member.acknowledges()
    }

    #[inline(never)]
    fn find_taker(
        &mut self,
        filter: &Arc<str>,
        is_stored: bool,
        message: &MessageRef<'_>,
    ) -> Option<Member> {
        let count = self.router.topics().group(filter)?.online_count();
        let first = self.router.random() as u32 % count.max(1);
        for step in 0..count.min(TRIED_MAX) {
            let view = self.router.topics().group(filter)?;
            let (client, subscription) = view.member((first + step) % count);
            let member = Member {
                session: SessionSlot::of(client),
                subscription,
            };
            // a member at QoS 0 would always have room, and take all that the others are too busy for
            if member.acknowledges()
                && (!is_stored || self.stores_own_copy(member))
                && self.member_takes(member, filter, message)
            {
                return Some(member);
            }
        }
        None
    }

    /// Takes a transfer, or a message of an ordered group, that the shard or peer `from` has sent. Returns false for any other.
    #[inline]
    pub(crate) fn admit_forwarded(
        &mut self,
        from: ShardId,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let label = routed
            .only_recipient()
            .and_then(|only| Address::parse(only));
        let Some((address, record)) = label else {
            return self.groups.has_ordered()
                && self.admit_stray(filter, outgoing, publisher, routed);
        };
        let mut transfer = Transfer::unpack(publisher.client_id_hash);
        transfer.is_persistent = transfer.is_persistent || self.is_group_persistent(filter);
        let is_ordered = self.groups.is_on() && self.is_ordered_group(filter);
        if !is_ordered && !self.keeps_backlog(transfer.is_persistent) {
            return false;
        }
        let shard = ShardId(address.shard % self.config.shards);
        if self.config.is_node(from) && shard != self.me {
            self.send_to_group(shard, true, filter, outgoing, publisher, routed);
            return true;
        }
        // a transfer has waited already, so it need not queue behind this shard's messages
        let goes_at_once = !is_ordered && record.is_none_or(|record| !record.is_suspect());
        let view = self.router.topics().group(filter).filter(|_| goes_at_once);
        let is_delivered = view
            .map(|view| view.filter().clone())
            .is_some_and(|filter| {
                self.deliver_at_once(
                    None,
                    &filter,
                    transfer.is_persistent,
                    record,
                    outgoing,
                    routed,
                )
            });
        let mut group = self.groups.take(filter);
        let qos = outgoing.message().qos;
        group
            .remotes
            .handle_arrived(address.sender, qos, transfer.number);
        let record = JobRecord {
            declines: transfer.declines,
            ..record.unwrap_or_else(|| JobRecord {
                bucket: Some(transfer.bucket),
                ..JobRecord::new(self.now)
            })
        };
        if is_ordered {
            self.admit_in_order(&mut group, (address, transfer), record, outgoing, routed);
        } else if !is_delivered {
            // no credit bounds the declined ones, so they need a segment that is paged
            let kind = match transfer.declines {
                0 => Kind::Head,
                _ => Kind::Inherited,
            };
            let at = self.segment_for(&mut group, (kind, transfer.is_persistent));
            self.append_to_segment(&mut group, at, record, outgoing, routed);
        }
        self.groups.put(group);
        true
    }

    /// Takes a job of an ordered group that its owner has pulled, or has moved here for a loan.
    fn admit_in_order(
        &mut self,
        group: &mut Group,
        (address, transfer): (Address, Transfer),
        record: JobRecord,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) {
        let at = match routed.only_recipient().and_then(|only| named_segment(only)) {
            Some(name) => self.segment_for_pulled(group, name),
            None => self.segment_for(group, (Kind::Head, true)),
        };
        let borrower = group.order.borrower.as_ref();
        let is_for_loan = borrower.is_some_and(|borrower| borrower.channel() == address.sender);
        if let Some(segment) = self.append_to_segment(group, at, record, outgoing, routed)
            && is_for_loan
            && let Some(lent) = self.take_waiting(Waiting {
                segment,
                position: self.sessions[segment].session.queue_len() - 1,
                record,
            })
        {
            self.keep_moved(group, (address.sender, transfer.number), lent);
        }
    }

    /// Takes a message that is sent to an ordered group and not to its home. Returns false for other groups.
    #[inline(never)]
    fn admit_stray(
        &mut self,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let Some(mut record) = self.new_ordered_job(filter, outgoing.message(), publisher) else {
            return false;
        };
        let has_lost_its_label = outgoing.is_accepted();
        let kind = match has_lost_its_label {
            // a job that an adopter or a start passes on was between its owner and a borrower
            true => Kind::Head,
            // the sender has another strategy for the group
            false => Kind::Pending,
        };
        record.bucket = record
            .bucket
            .filter(|_| publisher.client_id_hash > TRANSFER || kind != Kind::Head);
        self.enqueue(filter, (kind, true), record, outgoing, routed);
        true
    }
}
