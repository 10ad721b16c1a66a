// SPDX-License-Identifier: Apache-2.0
//! Puts messages for other nodes into their outboxes, and sends them from there.

use std::sync::Arc;

use corqtt_codec::{MessageId, MessageRef, QoS};
use corqtt_port::outbox::{Parcel, page};
use corqtt_port::routes::{Mark, Serial};
use corqtt_session::DropReason;
use corqtt_topics::{Publisher, ShardId, Stamp};

use crate::cluster::outbox::{Entry, steps};
use crate::route::routed::{Routed, bits};
use crate::route::waiter::Waiter;
use crate::shard::Shard;

/// A message, and whom it is for on another shard or node.
#[derive(Clone, Copy)]
pub(crate) struct Away<'a> {
    pub(crate) lane: ShardId,
    pub(crate) message: &'a MessageRef<'a>,
    pub(crate) publisher: Publisher,
    pub(crate) plain: bool,
    pub(crate) groups: &'a [&'a str],
    /// Its publisher is to wait until it is kept there.
    pub(crate) waits: bool,
    pub(crate) retained: Option<Stamp>,
}

impl Shard {
    /// A message with QoS above 0 for another node goes into its outbox, or is refused there. False: it needs none.
    pub(crate) fn post(&mut self, away: &Away<'_>, routed: &mut Routed) -> bool {
        let Away {
            lane,
            message,
            publisher,
            ..
        } = *away;
        let is_wanted = away.plain || !away.groups.is_empty();
        let Some(peer) = self.copies.nodes().behind(lane).filter(|_| is_wanted) else {
            return false;
        };
        let is_there = self.copies.linked() & lane.bit() != 0;
        let is_exactly_once = message.qos == QoS::ExactlyOnce;
        // it only changes its place: whoever had it before gives it up
        let is_accepted = routed.moves || routed.passed_on > 0;
        let is_recorded = is_accepted || is_exactly_once && self.is_kept(publisher);
        let outbox = self.outboxes.peers.entry(peer).or_default();
        let is_kept_there = away.waits && routed.copies & lane.bit() == 0;
        let follows = || outbox.unsent.0.contains_key(&publisher.client_id_hash);
        if !(is_kept_there || is_there && is_exactly_once && is_recorded || follows()) {
            return false;
        }
        routed.copies &= !lane.bit();
        // it takes the room that it had in a queue, or in the outbox of another node
        let is_relayed = routed.only().is_some();
        if !is_relayed && let Err(reason) = self.make_outbox_room(peer, is_there, is_accepted) {
            self.drops.count(reason);
            routed.refused |= is_kept_there || is_there;
            return true;
        }
        let Some(id) = self.persistence.name(self.me) else {
            return false;
        };
        let (stream, number) = (self.outboxes.stream, id.number);
        let serial = is_exactly_once.then_some(Serial { stream, number });
        let mut entry = Entry::new(Parcel {
            peer,
            id,
            serial: routed
                .will_serial(away.plain || serial.is_none())
                .or(serial),
            message: Arc::new(message.to_message()),
            publisher: publisher.client_id_hash,
            plain: away.plain,
            groups: away.groups.iter().map(|group| (*group).into()).collect(),
            passed_on: routed.passed_on,
            retained: away.retained,
            index: routed.index,
            only: routed.only().cloned(),
            at_ms: self.now.wall_ms,
        });
        entry.is_accepted = is_accepted;
        if is_recorded && (!self.persistence.is_full || is_relayed || routed.is_let_in) {
            entry.store(&mut self.persistence);
            (routed.stored, routed.strict) = (true, true);
            if is_exactly_once {
                entry.after = self.persistence.last_token();
            }
        }
        if away.waits && !is_accepted {
            routed.posted |= lane.bit();
        }
        let outbox = self.outboxes.peers.entry(peer).or_default();
        outbox.push(entry);
        if is_there && !outbox.is_paused {
            outbox.send_next(
                self.me,
                &mut self.lanes[usize::from(lane.0)],
                &self.persistence,
            );
        }
        true
    }

    /// Whether the outboxes of these lanes take a client's message. Asked before anybody gets it: before 5.0 a publisher that is
    /// refused sends it again and again.
    pub(crate) fn outboxes_have_room(&mut self, lanes: u64) -> bool {
        let room = bits(lanes).map(ShardId).try_for_each(|lane| {
            let is_there = self.copies.linked() & lane.bit() != 0;
            let peer = self.copies.nodes().behind(lane);
            peer.map_or(Ok(()), |peer| self.make_outbox_room(peer, is_there, false))
        });
        room.map_err(|reason| self.drops.count(reason)).is_ok()
    }

    /// Before one more parcel, which may take an outbox beyond its limit. What nobody can be refused has twice the room.
    fn make_outbox_room(
        &mut self,
        peer: u64,
        is_there: bool,
        is_accepted: bool,
    ) -> Result<(), DropReason> {
        if self.persistence.is_full && !is_there && !is_accepted {
            return Err(DropReason::StoreFull);
        }
        let limits = &self.config.limits;
        let bytes_max = limits
            .outbox_bytes()
            .saturating_mul(1 + u64::from(is_accepted));
        let outbox = self.outboxes.peers.entry(peer).or_default();
        if is_there && !outbox.is_paused && !is_accepted {
            // backpressure bounds what clients add for a live peer
            return Ok(());
        }
        if !is_there && outbox.entries.is_empty() {
            outbox.others_bytes = self.copies.backlogs().of(peer).bytes;
        } else if is_there && outbox.spilled == 0 {
            outbox.others_bytes = 0;
        }
        while outbox.bytes + outbox.others_bytes >= bytes_max {
            if !limits.outbox_drops_oldest || outbox.bytes >= bytes_max && outbox.spilled == 0 {
                return Err(DropReason::OutboxFull);
            }
            if outbox.spilled == 0 {
                // the oldest ones are other shards'
                break;
            }
            // what is on the lane arrives all the same, unless this process ends
            let oldest = if outbox.sent < outbox.spilled {
                outbox.sent
            } else {
                0
            };
            outbox.remove(oldest, &mut self.persistence);
            self.drops.count(DropReason::OutboxFull);
        }
        Ok(())
    }

    /// `waiter` is told once for each of these lanes: when what was just posted for it is kept by its node or by the store.
    pub(crate) fn await_posted(&mut self, lanes: u64, waiter: Waiter) {
        for lane in bits(lanes) {
            let peer = self.copies.nodes().behind(ShardId(lane));
            let outbox = peer.and_then(|peer| self.outboxes.peers.get_mut(&peer));
            match outbox.and_then(|outbox| outbox.entries.back_mut()) {
                Some(last) if last.waiter.is_none() => last.waiter = Some(waiter),
                // its node was removed just now, and the lane is another one's
                _ => self.persistence.wait(waiter),
            }
        }
    }

    /// A node has kept parcels, or refused them: who waited for them goes to `resolved`.
    pub(crate) fn handle_outbox_ack(&mut self, mark: &Mark, resolved: &mut Vec<(Waiter, bool)>) {
        let peer = self.copies.nodes().behind(mark.from);
        let Some(outbox) = peer.and_then(|peer| self.outboxes.peers.get_mut(&peer)) else {
            return;
        };
        while outbox.sent > 0
            && outbox.entries[0].item <= mark.kept
            && let Some(entry) = outbox.remove(0, &mut self.persistence)
        {
            let is_refused = mark.refused.binary_search(&entry.item).is_ok();
            match entry.waiter {
                Some(waiter) => resolved.push((waiter, is_refused)),
                None if is_refused => self.drops.count(DropReason::OutboxRefused),
                None => {}
            }
        }
    }

    /// For the heir of a dead peer, who has those up to `kept`: the next parcels that were matched below an index. `None`: there
    /// may be some that cannot go yet.
    pub(crate) fn collect_outbox_entries(
        &mut self,
        peer: u64,
        kept: Option<MessageId>,
        below: u64,
    ) -> Option<Vec<Parcel>> {
        if self.applied() < below {
            return None;
        }
        let outbox = self.outboxes.peers.entry(peer).or_default();
        while outbox
            .entries
            .front()
            .is_some_and(|first| Some(first.parcel.id) <= kept)
        {
            if let Some(waiter) = outbox
                .remove(0, &mut self.persistence)
                .and_then(|entry| entry.waiter)
            {
                self.persistence.wait(waiter);
            }
        }
        let mut fits = page();
        let next = outbox
            .entries
            .iter()
            .take_while(|entry| entry.parcel.index < below && fits(&entry.parcel));
        next.map(|entry| {
            self.persistence
                .is_durable(entry.after)
                .then(|| entry.parcel.clone())
        })
        .collect()
    }

    /// Once a turn: sends what may go, and spills what has waited long enough.
    pub(crate) fn tend_outboxes(&mut self) {
        let (now_ms, limits, persistence) =
            (self.now.wall_ms, &self.config.limits, &mut self.persistence);
        let mut has_more = false;
        for (&peer, outbox) in &mut self.outboxes.peers {
            let mut linked = bits(self.copies.linked()).map(ShardId);
            if outbox.is_removed {
                has_more |= steps(|| {
                    let Some(entry) = outbox.remove(0, persistence) else {
                        return false;
                    };
                    self.drops.count(DropReason::NodeRemoved);
                    if let Some(waiter) = entry.waiter {
                        persistence.wait(waiter);
                    }
                    true
                });
            } else if !outbox.is_paused
                && let Some(lane) =
                    linked.find(|lane| self.copies.nodes().behind(*lane) == Some(peer))
            {
                let lane = &mut self.lanes[usize::from(lane.0)];
                has_more |= steps(|| outbox.send_next(self.me, lane, persistence));
                let stalled_ms = now_ms.saturating_sub(limits.link_stall.as_millis() as u64);
                has_more |= steps(|| outbox.spill_next(stalled_ms, persistence));
            } else {
                has_more |= steps(|| outbox.spill_next(u64::MAX, persistence));
                has_more |= steps(|| outbox.expire_next(now_ms, persistence, &mut self.drops));
            }
            let backlog = outbox.backlog(now_ms);
            if std::mem::replace(&mut outbox.told, backlog) != backlog {
                let backlogs = self.copies.backlogs();
                backlogs.set(peer, self.me, backlog);
                outbox.others_bytes = backlogs.of(peer).bytes - backlog.bytes;
                outbox.warn(peer, limits.outbox_bytes());
            }
        }
        self.outboxes.has_more = has_more;
    }
}
