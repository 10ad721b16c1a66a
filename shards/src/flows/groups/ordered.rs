// SPDX-License-Identifier: Apache-2.0
//! Serves an ordered group: carries the signals between its owner and its borrowers, and lets each of those work.

use corqtt_codec::MessageRef;
use corqtt_session::Held;
use corqtt_topics::{ShardId, StreamSet};

use super::dispatch::Pass;
use crate::groups::buckets::is_ordered;
use crate::groups::group::Group;
use crate::groups::signal::{self, Header, Mark, Place, Signal};
use crate::shard::Shard;

/// How often the owner and the borrower of one shard answer each other before other groups are served.
const EXCHANGES_MAX: usize = 3;
/// How often a signal looks whether its mark has arrived.
const MARK_MS: u64 = 1;

impl Shard {
    /// `has_changed`: the group's routes have. A borrower follows the owner even if its own node has another strategy for the
    /// group, as it may during a reload.
    pub(super) fn serve_in_order(&mut self, group: &mut Group, has_changed: bool) -> Pass {
        let order = &group.order;
        if order.owner.is_none()
            && order.borrower.is_none()
            && order.inbox.is_empty()
            && group.segments.home().is_none()
        {
            return Pass::Complete;
        }
        self.update_ownership(group, has_changed);
        if let Some(borrower) = &mut group.order.borrower {
            borrower.is_scan_due |= has_changed;
        }
        for _ in 0..EXCHANGES_MAX {
            self.handle_signals(group);
            let lent = self.serve_borrower(group);
            self.handle_signals(group);
            if self.serve_owner(group) == Pass::Interrupted || lent == Pass::Interrupted {
                break;
            }
            if group.order.inbox.is_empty() {
                self.store_waiting_jobs(group);
                return Pass::Complete;
            }
        }
        Pass::Interrupted
    }

    /// The open batch is held for a home's new jobs, but not for one that could not be lent.
    fn store_waiting_jobs(&mut self, group: &Group) {
        if let Some(home) = group.segments.home()
            && let Some(newest) = self.sessions[home].session.peek_last()
            && self.persistence.batch().is_in_flight(home, newest.seq)
        {
            self.persistence.batch_mut().end_hold();
        }
    }

    /// Whether the group has to be served again soon, and when at the latest if a signal waits.
    pub(super) fn order_is_due(&self, group: &Group) -> (bool, Option<u64>) {
        let (owner, borrower) = (group.order.owner.as_ref(), group.order.borrower.as_ref());
        let mut awaited = owner.map_or(StreamSet::EMPTY, |owner| owner.awaited_streams());
        let mark = borrower.and_then(|borrower| borrower.awaited_mark());
        awaited |= mark.map_or(StreamSet::EMPTY, |mark| mark.streams);
        let may_own = is_ordered(group.members.strategy) && group.segments.home().is_some();
        let has_work = owner.map_or(may_own, |owner| self.has_work_as_owner(group, owner))
            || borrower.is_some_and(|borrower| borrower.has_loans())
            || !awaited.is_empty();
        let is_near = !awaited.is_empty() && (awaited - self.reachable()).is_empty();
        (has_work, is_near.then_some(self.now.mono_ms + MARK_MS))
    }

    /// The streams with members or segments of the group, and this shard.
    pub(super) fn streams_of(&self, group: &Group) -> StreamSet {
        let remotes = group.members.remotes.iter().map(|remote| remote.0);
        remotes.chain([self.me]).collect()
    }

    pub(super) fn mark(&mut self, streams: StreamSet) -> Mark {
        Mark {
            streams,
            id: self
                .persistence
                .next_message_id(self.me)
                .unwrap_or_default(),
            token: self.persistence.batch().token(),
        }
    }

    /// Whether the marked jobs are durable at their peers, or on their streams within this node.
    pub(super) fn has_arrived(&self, mark: &Mark) -> bool {
        let nodes = self.cluster.replica().nodes();
        mark.streams
            .iter()
            .all(|stream| match nodes.behind(stream) {
                Some(peer) => !self.outboxes.may_have_before(peer, mark.id),
                None => !self.persistence.forwards().has_any_upto(mark.token),
            })
    }

    /// Sends a signal to the shard `to` of each stream, or to all its shards.
    pub(super) fn send_signal(
        &mut self,
        group: &mut Group,
        (streams, to): (StreamSet, Option<u8>),
        signal: Signal,
    ) {
        let others = streams - StreamSet::of(self.me);
        if !others.is_empty() {
            let header = Header {
                group: &group.filter,
                sender_shard: self.me.0,
                peer_stream: None,
                to,
            };
            self.send_unrouted(others, &header.message(&signal.encode(self.now.wall_ms)));
        }
        if streams.contains(self.me) {
            let (stream, shard) = (self.me, self.me.0);
            group
                .order
                .inbox
                .push_back((Place { stream, shard }, signal));
        }
    }

    /// Takes a message that has come on the stream `from`, if it is a signal. That of a peer is passed on to the shards that it
    /// is for.
    pub(crate) fn admit_signal(&mut self, from: ShardId, message: &MessageRef<'_>) -> bool {
        let Some((mut header, encoded)) = signal::split(message) else {
            return false;
        };
        if self.config.is_node(from) {
            let one = |shard| StreamSet::of(ShardId(shard % self.config.shards));
            let shards = header.to.map_or_else(|| self.config.local_shards(), one);
            header.peer_stream = Some(from.0);
            let others = shards - StreamSet::of(self.me);
            if !others.is_empty() {
                self.send_unrouted(others, &header.message(encoded));
            }
            if !shards.contains(self.me) {
                return true;
            }
        }
        let hold = |message| Held::shared(self.restored_message(message));
        if self.groups.is_on()
            && let Some(signal) = Signal::decode(encoded, self.now.wall_ms, hold)
        {
            let sender = Place {
                stream: header.peer_stream.map_or(from, ShardId),
                shard: header.sender_shard,
            };
            let mut group = self.groups.take(header.group);
            group.order.inbox.push_back((sender, signal));
            self.groups.put(group);
        }
        true
    }

    fn handle_signals(&mut self, group: &mut Group) {
        while let Some((from, signal)) = group.order.inbox.pop_front() {
            match signal {
                Signal::Poll(poll) => self.handle_poll(group, from, poll),
                Signal::Status(status) => self.handle_status(group, from, *status),
                Signal::Batch(batch) => {
                    if let Some(borrower) = &mut group.order.borrower
                        && borrower.channel() == batch.channel
                        && !borrower.handle_batch(batch)
                    {
                        self.close_channel(group);
                    }
                }
                Signal::Close(channel) => {
                    let borrower = group.order.borrower.as_ref();
                    if borrower.is_some_and(|borrower| borrower.channel() == channel) {
                        self.close_channel(group);
                    }
                }
            }
        }
    }
}
