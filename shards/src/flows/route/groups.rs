// SPDX-License-Identifier: Apache-2.0
//! Chooses the node, the shard and the member for a shared group's message, by the numbers of members.

use std::sync::Arc;

use corqtt_codec::QoS;
use corqtt_port::routes::{Label, PASSED_ON_MAX};
use corqtt_session::{DropReason, Outgoing};
use corqtt_topics::{Choice, ClientKey, Publisher, ShardId, StreamSet};
use smallvec::SmallVec;

use crate::groups::group::Member;
use crate::routed::{Destination, FormerCopy, Move, Routed};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The most group members that one choice of a member skips because they are unfit, for example ended or with a full queue.
const PASSED_OVER_MAX: usize = 64;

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
        if self.admit_forwarded(from, group, outgoing, publisher, routed) {
            return;
        }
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
        if !is_taken && !self.admit_to_parked(group, outgoing, routed) {
            // a new message has only missed the last member, as it would have a moment later
            self.metrics.count_drop(match outgoing.is_transfer() {
                true => DropReason::GroupDeserted,
                false => DropReason::SessionEnded,
            });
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
        let mut except = SmallVec::<ClientKey, 4>::from(except);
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
                let view = self.router.topics().group(full_filter);
                let filter = view.map_or_else(|| full_filter.into(), |view| view.filter().clone());
                self.deliver_to_member((client, sub), &filter, true, outgoing, publisher, routed);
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

    /// Passes a QoS 0 message on if the `chosen` member may not read it: to a member of this shard that may, or else to another
    /// shard or node. Returns false if the message stays with the chosen member.
    #[inline(never)]
    pub(super) fn pass_to_reader(
        &mut self,
        chosen: ClientKey,
        filter: &Arc<str>,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let (topic, here) = (outgoing.message().topic, StreamSet::of(self.me));
        if outgoing.message().qos > QoS::AtMostOnce
            || self.rules_allow(SessionSlot::of(chosen), topic.as_str())
        {
            return false;
        }
        let mut except = vec![chosen];
        while except.len() < PASSED_OVER_MAX
            && let Some(Choice::Local {
                client,
                sub,
                online: true,
            }) = (self.router.topics_mut())
                .choose_member_among(filter, publisher, topic, &except, here)
        {
            self.budget.spend(1);
            let session = SessionSlot::of(client);
            if !self.has_ended(client) && self.rules_allow(session, topic.as_str()) {
                let member = Member {
                    session,
                    subscription: sub,
                };
                self.deliver_to_own_queue(member, filter, outgoing, routed);
                return true;
            }
            except.push(client);
        }
        let passed_over = (routed.label.as_ref()).map_or(here, |label| label.passed_over | here);
        let online = self.router.topics().online_streams(filter);
        let may_leave =
            routed.passed_on <= PASSED_ON_MAX && !corqtt_topics::is_node_local(topic.as_str());
        let shard = ((online & self.config.local_shards()) - passed_over)
            .iter()
            .next();
        let Some(to) = shard.or_else(|| self.next_peer(online).filter(|_| may_leave)) else {
            return false;
        };
        let mut passed = Routed {
            passed_on: routed.passed_on,
            label: Some(Arc::new(Label {
                passed_over,
                ..Label::default()
            })),
            ..Routed::default()
        };
        self.send_to_group(to, false, filter, outgoing, publisher, &mut passed);
        true
    }

    /// The linked peer in `among` that follows this node in the ring of their ids, so that a message visits each node in turn.
    fn next_peer(&self, among: StreamSet) -> Option<ShardId> {
        let replica = self.cluster.replica();
        let (peers, nodes) = (among & replica.linked_streams(), replica.nodes());
        let distance = |stream: &ShardId| Some(nodes.behind(*stream)?.wrapping_sub(nodes.own()));
        peers.iter().min_by_key(distance)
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
    pub(crate) fn send_to_group(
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
}
