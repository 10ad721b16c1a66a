// SPDX-License-Identifier: Apache-2.0
//! Takes a group's QoS 1 or 2 message on this shard: for a member with room, or for the backlog.

use std::sync::Arc;

use corqtt_codec::{EXPIRES_AT_ONCE, MessageRef, QoS};
use corqtt_session::Outgoing;
use corqtt_topics::{GroupView, Publisher, ShardId, scatter};

use crate::groups::buckets::{bucket_of, is_ordered};
use crate::groups::group::Member;
use crate::groups::segments::{Kind, Tag};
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
        if !self.groups.are_at_rest() && self.has_waiting(filter)
            || !self.deliver_at_once(Some(chosen), filter, is_persistent, outgoing, routed)
        {
            let place = (Kind::Main, is_persistent);
            self.enqueue(filter, place, Tag::new(self.now, 0), outgoing, routed);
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
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        let is_stored = is_persistent && self.persistence.has_store();
        let topic = outgoing.message().topic.as_str();
        let member = match chosen {
            // a segment has to store the message until this member has acknowledged it
            Some(member) if is_stored && !self.stores_own_copy(member) => None,
            Some(member) if self.member_takes(member, filter, topic) => Some(member),
            _ => self.find_taker(filter, is_stored, topic),
        };
        if let Some(member) = member {
            self.hand_to_member(member, filter, outgoing, routed);
        }
        member.is_some()
    }

    #[inline]
    fn stores_own_copy(&self, member: Member) -> bool {
        self.sessions[member.session].session.is_durable() || !member.acknowledges()
    }

    #[inline(never)]
    fn find_taker(&mut self, filter: &Arc<str>, is_stored: bool, topic: &str) -> Option<Member> {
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
                && self.member_takes(member, filter, topic)
            {
                return Some(member);
            }
        }
        None
    }

    /// The stream to the home of an ordered group: a peer, or a shard of this node. A node that leaves is no home.
    pub(super) fn home_of(&self, filter: &str) -> ShardId {
        let replica = self.cluster.replica();
        let key = Publisher::hash(filter);
        let peers = replica.staying_streams().iter().filter_map(|stream| {
            let node = replica.nodes().behind(stream)?;
            Some((scatter(key ^ node), stream))
        });
        let own_rank = scatter(key ^ replica.nodes().own());
        match peers.max() {
            Some((rank, peer)) if rank > own_rank || replica.is_leaving() => peer,
            _ => self.home_shard_of(filter),
        }
    }

    /// The shard that is a group's home if this node is.
    pub(super) fn home_shard_of(&self, filter: &str) -> ShardId {
        ShardId(self.shard_of(filter) as u8)
    }

    /// Sends a message that was published here to its group's home. Returns false if the group keeps no order.
    #[inline]
    pub(crate) fn route_to_home(
        &mut self,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let home = |shard: &Self| shard.home_of(filter);
        self.groups.has_ordered() && self.admit_in_order(filter, home, outgoing, publisher, routed)
    }

    #[inline(never)]
    fn admit_in_order(
        &mut self,
        filter: &str,
        home: impl FnOnce(&Self) -> ShardId,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let view = self.router.topics().group(filter);
        let strategy = view.map(GroupView::strategy);
        let Some(strategy) = strategy.filter(|strategy| is_ordered(*strategy)) else {
            return false;
        };
        let is_persistent = self.is_group_persistent(filter);
        if !may_wait(outgoing.message()) || !self.keeps_backlog(is_persistent) {
            return false;
        }
        let home = home(self);
        if home == self.me {
            let topic = outgoing.message().topic.as_str();
            let tag = Tag::new(
                self.now,
                bucket_of(strategy, topic, publisher.client_id_hash),
            );
            self.enqueue(filter, (Kind::Main, is_persistent), tag, outgoing, routed);
        } else {
            self.send_to_group(home, is_persistent, filter, outgoing, publisher, routed);
        }
        true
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
        // only a peer's message goes on, and only within this node, so that nodes which disagree on a home do not bounce it
        let is_of_peer = self.config.is_node(from);
        let Some(address) = routed
            .only_recipient()
            .and_then(|only| Address::parse(only))
        else {
            let home = |shard: &Self| match is_of_peer {
                true => shard.home_shard_of(filter),
                false => shard.me,
            };
            return self.groups.has_ordered()
                && self.admit_in_order(filter, home, outgoing, publisher, routed);
        };
        let mut transfer = Transfer::unpack(publisher.client_id_hash);
        transfer.is_persistent = transfer.is_persistent || self.is_group_persistent(filter);
        if !self.keeps_backlog(transfer.is_persistent) {
            return false;
        }
        let shard = ShardId(address.shard % self.config.shards);
        if is_of_peer && shard != self.me {
            self.send_to_group(shard, true, filter, outgoing, publisher, routed);
        } else {
            self.admit_transfer(filter, (address, transfer), outgoing, routed);
        }
        true
    }

    fn admit_transfer(
        &mut self,
        filter: &str,
        (address, transfer): (Address, Transfer),
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) {
        let is_persistent = transfer.is_persistent;
        let view = self.router.topics().group(filter);
        let unordered = view.filter(|view| !is_ordered(view.strategy()));
        // a transfer has waited already, so it need not queue behind this shard's messages
        let is_delivered = unordered
            .map(|view| view.filter().clone())
            .is_some_and(|filter| {
                self.deliver_at_once(None, &filter, is_persistent, outgoing, routed)
            });
        let mut group = self.groups.take(filter);
        group
            .remotes
            .handle_arrived(address.sender, outgoing.message().qos, transfer);
        if !is_delivered {
            let tag = Tag {
                declines: transfer.declines,
                ..Tag::new(self.now, transfer.bucket)
            };
            // no credit bounds the declined ones, so they need a segment that is paged
            let kind = match transfer.declines {
                0 => Kind::Head,
                _ => Kind::Inherited,
            };
            let place = (kind, is_persistent);
            let head = self.enqueue_in(&mut group, place, tag, outgoing, routed);
            if let Some(head) = head.filter(|_| kind == Kind::Head && transfer.is_return) {
                self.place_returned(&group, head, transfer.bucket);
            }
        }
        self.groups.put(group);
    }
}
