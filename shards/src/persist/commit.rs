// SPDX-License-Identifier: Apache-2.0
//! Hands batches to the store, and continues what waited for each commit.

use corqtt_codec::Message;
use corqtt_port::store::{self, Answer, Token};
use corqtt_session::{Effect, Receipt};
use corqtt_topics::ShardId;
use hashbrown::HashSet;

use crate::persist::backlog::Entry;
use crate::persist::persistence::Forward;
use crate::route::routed::bits;
use crate::shard::Shard;
use crate::shard::budget::SMALL_STEPS_PER_LOOK;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Operations that a turn takes from the backlog.
const BACKLOG_STEP: usize = 1024;

impl Shard {
    /// Takes what a session has for the store.
    #[inline]
    pub(crate) fn record_changes(&mut self, session: SessionSlot) {
        if self.persistence.records && self.sessions[session].session.has_news() {
            self.take_changes(session);
        }
    }

    // apart, so that the check before it costs nothing where nothing is kept
    #[inline(never)]
    fn take_changes(&mut self, session: SessionSlot) {
        let slot = &mut self.sessions[session];
        let (changes, effects, unreceived) = slot.session.take_news();
        let generation = slot.generation;
        let now_ms = self.now.mono_ms;
        for change in changes {
            let client_id = || slot.client_id();
            self.persistence.note(session, client_id, change, now_ms);
        }
        if !effects.is_empty() {
            self.persistence.hurry();
            self.persistence.look_at_length(now_ms);
        }
        let token = self.persistence.last_token();
        slot.effects += effects.len() as u32;
        let effects = effects
            .into_iter()
            .map(|effect| (token, session, generation, effect));
        self.persistence.effects.extend(effects);
        for receipt in unreceived {
            self.receipt_done(receipt);
        }
    }

    /// Moves a part of the backlog into the batch that gathers.
    #[inline]
    pub(crate) fn continue_backlog(&mut self) {
        let mut done = 0;
        while done < BACKLOG_STEP
            && let Some(entry) = self.persistence.backlog.poll()
        {
            let before = self.persistence.ops.places();
            match entry {
                Entry::Session(session) => self.record_changes(session),
                Entry::Waiter(waiter) => self.persistence.wait_behind_backlog(waiter),
            }
            let added = self.persistence.ops.places() - before;
            self.persistence.backlog.add_to_slice(added);
            done += added.max(1);
        }
    }

    /// A session has done with a message that it was sent.
    pub(crate) fn receipt_done(&mut self, receipt: Receipt) {
        if let Some(waiter) = self.persistence.receipts.done(receipt) {
            let mut resolved = std::mem::take(&mut self.resolved);
            resolved.push((waiter, false));
            self.resolve(&mut resolved);
            self.resolved = resolved;
        }
    }

    /// Hands what has gathered to the store, if that has answered the batch before. True: something went on at once.
    pub(crate) fn commit(&mut self) -> bool {
        let kept = match self.persistence.next_batch(self.now.mono_ms) {
            None => None,
            Some(Err(token)) => Some(token),
            Some(Ok(batch)) => self
                .commit_behind_bridge(batch)
                .and_then(|batch| self.persistence.store.put(batch)),
        };
        if self.now.mono_ms >= self.persistence.long_ends_ms {
            self.end_long();
        }
        if let Some(token) = kept {
            self.handle_durable(token);
        }
        kept.is_some()
    }

    /// Hands the store a batch that had to wait for the bridge.
    pub(crate) fn put_commit(&mut self, batch: store::Batch) {
        if let Some(token) = self.persistence.store.put(batch) {
            self.handle_durable(token);
        }
    }

    /// The store says something.
    pub(crate) fn handle_store(&mut self, answer: Answer) {
        match answer {
            Answer::Kept(token) => self.handle_durable(token),
            Answer::Full(is_full) => {
                self.persistence.is_full = is_full;
                if is_full {
                    self.end_long();
                }
            }
        }
    }

    fn handle_durable(&mut self, token: Token) {
        let persistence = &mut self.persistence;
        persistence.kept = persistence.kept.max(token);
        if persistence.kept.0 + 1 == persistence.next_token.0 {
            persistence.outstanding = false;
            persistence.ending[1] = HashSet::default();
        }
        crate::crash_point("commit");
        let now_ns = self.metrics.turns.now_ns();
        self.metrics.waits.kept(self.persistence.kept, now_ns);
        self.continue_durable();
    }

    /// What waited for the store goes on, as far as the turn has work for it.
    pub(crate) fn continue_durable(&mut self) {
        if !self.persistence.has_due() {
            return;
        }
        let kept = self.persistence.kept;
        loop {
            let mut resolved = std::mem::take(&mut self.resolved);
            while self.work > 0
                && resolved.len() < SMALL_STEPS_PER_LOOK
                && let Some((token, waiter)) = self.persistence.waiters.front()
                && *token <= kept
            {
                self.work -= 1;
                resolved.push((*waiter, false));
                self.persistence.waiters.pop_front();
            }
            let is_last = resolved.len() < SMALL_STEPS_PER_LOOK;
            self.resolve(&mut resolved);
            self.resolved = resolved;
            if is_last {
                break;
            }
            // who connects gets what waited
            if self.is_late() {
                break;
            }
        }
        while self.work > 0
            && let Some((token, ..)) = self.persistence.forwards.front()
            && *token <= kept
            && let Some((_, forward)) = self.persistence.forwards.pop_front()
        {
            self.work -= 1;
            self.send_forward(forward);
        }
        while self.work > 0
            && let Some((token, session, generation, effect)) = self.persistence.effects.front()
            && *token <= kept
        {
            let (session, generation, effect) = (*session, *generation, *effect);
            self.persistence.effects.pop_front();
            self.work -= 1;
            self.apply_effect(session, generation, effect);
        }
    }

    /// The session waits for a commit, and what gathers for the next one is long: it is not read, nor sent what is queued.
    #[inline]
    pub(crate) fn is_held_back(&self, session: SessionSlot) -> bool {
        self.persistence.is_long && self.sessions[session].effects > 0
    }

    /// Nobody is held back any more.
    fn end_long(&mut self) {
        if !std::mem::take(&mut self.persistence.is_long) {
            return;
        }
        for at in 0..self.persistence.effects.len() {
            let session = self.persistence.effects[at].1;
            let slot = &mut self.sessions[session];
            let connection = slot.connection;
            if connection != ConnectionSlot::NONE {
                if slot.session.wants_pump(&self.config.session) {
                    // whose next flush sends it
                    self.connections.output(connection);
                }
                self.resume(connection);
            }
        }
    }

    fn apply_effect(&mut self, session: SessionSlot, generation: u32, effect: Effect) {
        let Some(slot) = self.sessions.find_mut(session, generation) else {
            return;
        };
        slot.effects -= 1;
        let connection = slot.connection;
        let out = if connection == ConnectionSlot::NONE {
            None
        } else {
            crate::crash_point(match effect {
                Effect::Publish(_) => "begun",
                Effect::Release(_) => "pubrec-kept",
                Effect::Free(_) => "freed",
            });
            Some(self.connections.output(connection))
        };
        let before = slot.session.inflight_len();
        slot.session.apply(effect, out);
        let after = slot.session.inflight_len();
        self.metrics.inflight_changed(before, after);
        if connection != ConnectionSlot::NONE {
            self.pump(session);
            if !self.is_held_back(session) {
                self.resume(connection);
            }
        }
    }

    /// The record of a message is kept: the shards that are owed it get it.
    fn send_forward(&mut self, forward: Forward) {
        let Forward {
            owed,
            waiter,
            recorded,
            retained,
            label,
        } = forward;
        let message: &Message = &owed.message;
        crate::crash_point("forward");
        let receivers = owed.receivers();
        for shard in bits(owed.shards) {
            // another one hears of the record behind what it retains, and nobody waits for that
            let is_receiver = receivers & ShardId(shard).bit() != 0;
            self.persistence.forwarding[usize::from(shard)] -= u32::from(is_receiver);
            let groups: smallvec::SmallVec<[&str; 4]> = owed
                .groups
                .iter()
                .filter(|(_, chosen)| chosen.0 == shard)
                .map(|(group, _)| &**group)
                .collect();
            let plain = owed.plain & ShardId(shard).bit() != 0;
            let lane = &mut self.lanes[usize::from(shard)];
            let item = lane.push_publish(
                self.me,
                &message.as_ref(),
                owed.publisher,
                plain,
                &groups,
                is_receiver,
                Some((owed.id, recorded)),
            );
            lane.label_last(owed.index, label.clone());
            if let Some(stamp) = retained.filter(|_| plain) {
                lane.retain_last(stamp);
            }
            if let Some(waiter) = waiter.filter(|_| is_receiver) {
                lane.wait(item, waiter);
                let now_ns = self.metrics.turns.now_ns();
                self.metrics.waits.lane(usize::from(shard), item, now_ns);
            }
        }
    }
}
