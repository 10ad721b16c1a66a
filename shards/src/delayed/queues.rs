// SPDX-License-Identifier: Apache-2.0
//! A shard's delay queues: which takes a message, and whose turn is next.
//!
//! Each queue is in the order of its messages' [`Turn`]s. One that was restored or has moved here takes nothing more, since its
//! last turn is on disk.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;
use corqtt_codec::namespace;
use corqtt_port::ConnectionKey;
use corqtt_session::{Now, SessionKind};

use super::entry::Turn;
use super::schedule::Clock;
use super::usage::Size;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// An empty queue ends when it has taken nothing for this long. The next one costs a cluster a claim.
const IDLE_MS: u64 = 60_000;
/// A shard that waits for a Unix time looks at the machine's clock at least this often, since that may be set.
const UNIX_WAIT_MS_MAX: i64 = 1000;

/// The namespace of a queue's messages, which is empty outside the tenants, and its level.
pub(crate) type Place = (CompactString, u8);

/// The id of a new queue: its level, a stamp and a random number.
pub(crate) fn queue_id((own, level): &Place, clock: Clock, stamp: u64, random: u32) -> String {
    let name = format!("{level}-{stamp:016x}{random:08x}");
    let id = match clock {
        Clock::Calendar => SessionKind::Delay.id(&name),
        Clock::Unix => SessionKind::unix_delay_id(&name),
    };
    match own.is_empty() {
        true => id,
        false => namespace::qualify_id(own, &id),
    }
}

fn place_of(client_id: &str) -> Place {
    let (own, name) = (
        namespace::split_id(client_id).0,
        SessionKind::split(client_id).1,
    );
    let level = name.split('-').next().and_then(|level| level.parse().ok());
    (own.unwrap_or_default().into(), level.unwrap_or(0))
}

#[derive(Debug)]
struct Queue {
    place: Place,
    /// No message has an earlier turn. `None` while the queue is empty or moving.
    first: Option<Turn>,
    /// In an open queue, it has the clock of all messages.
    last: Turn,
    size: Size,
    /// When it last took a message (monotonic ms); `None` if it takes no more.
    used_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct DelayQueues {
    all: BTreeMap<SessionSlot, Queue>,
    /// The `first` of each queue.
    turns: BTreeSet<(Turn, SessionSlot)>,
    /// The queues that take messages.
    open: BTreeMap<Place, Vec<SessionSlot>>,
    /// The queues that the cluster does not know yet, and would not adopt.
    unclaimed: Vec<SessionSlot>,
    /// What waits until `unclaimed` is empty.
    held_publishers: Vec<ConnectionKey>,
    held_orders: Vec<Waiter>,
    /// The next turn cannot be taken, and is tried again then (monotonic ms).
    retry_ms: u64,
}

impl DelayQueues {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionSlot> {
        self.all.keys().copied()
    }

    pub(crate) fn place(&self, session: SessionSlot) -> Option<&Place> {
        self.all.get(&session).map(|queue| &queue.place)
    }

    /// Adds a queue that takes no messages.
    pub(crate) fn add(&mut self, session: SessionSlot, client_id: &str) {
        self.all.entry(session).or_insert_with(|| Queue {
            place: place_of(client_id),
            first: None,
            last: Turn::default(),
            size: Size::default(),
            used_ms: None,
        });
    }

    /// Returns the size that the queue had.
    pub(crate) fn remove(&mut self, session: SessionSlot) -> Size {
        self.close(session);
        let size = self.update(session, None, Size::default());
        self.all.remove(&session);
        self.unclaimed.retain(|other| *other != session);
        size
    }

    /// Lets a new queue take the messages of one clock.
    pub(crate) fn open(
        &mut self,
        session: SessionSlot,
        clock: Clock,
        needs_claim: bool,
        now_ms: u64,
    ) {
        if let Some(queue) = self.all.get_mut(&session) {
            (queue.last, queue.used_ms) = (Turn::earliest(clock), Some(now_ms));
            let open = self.open.entry(queue.place.clone());
            open.or_default().push(session);
            self.unclaimed.extend(needs_claim.then_some(session));
        }
    }

    pub(crate) fn close(&mut self, session: SessionSlot) {
        if let Some(queue) = self.all.get_mut(&session)
            && queue.used_ms.take().is_some()
            && let Some(open) = self.open.get_mut(&queue.place)
        {
            open.retain(|other| *other != session);
            if open.is_empty() {
                self.open.remove(&queue.place);
            }
        }
    }

    /// The open queue that a message with this turn fits most closely, which leaves the others for earlier turns.
    pub(crate) fn fitting(&self, place: &Place, turn: Turn) -> Option<SessionSlot> {
        let open = self.open.get(place)?.iter().copied();
        open.filter(|session| (Turn::earliest(turn.clock)..=turn).contains(&self.all[session].last))
            .max_by_key(|session| (self.is_claimed(*session), self.all[session].last))
    }

    pub(crate) fn note_appended(&mut self, session: SessionSlot, turn: Turn, now_ms: u64) {
        if let Some(queue) = self.all.get_mut(&session) {
            (queue.last, queue.used_ms) = (turn, Some(now_ms));
        }
    }

    pub(crate) fn first_turn(&self, session: SessionSlot) -> Option<Turn> {
        self.all.get(&session)?.first
    }

    /// Returns the size from before.
    pub(crate) fn update(&mut self, session: SessionSlot, first: Option<Turn>, size: Size) -> Size {
        let Some(queue) = self.all.get_mut(&session) else {
            return size;
        };
        if queue.first != first {
            if let Some(turn) = std::mem::replace(&mut queue.first, first) {
                self.turns.remove(&(turn, session));
            }
            self.turns.extend(first.map(|turn| (turn, session)));
        }
        if size.count == 0 {
            queue.last = Turn::earliest(queue.last.clock);
        }
        std::mem::replace(&mut queue.size, size)
    }

    /// Makes a queue's first turn unknown, which comes before all others.
    pub(crate) fn forget_turn(&mut self, session: SessionSlot) {
        if let Some(size) = self.all.get(&session).map(|queue| queue.size) {
            self.update(session, None, size);
        }
    }

    /// Whether an empty queue is of no further use.
    pub(crate) fn is_idle(&self, session: SessionSlot, now_ms: u64) -> bool {
        let used_ms = self.all.get(&session).and_then(|queue| queue.used_ms);
        used_ms.is_none_or(|used_ms| used_ms + IDLE_MS <= now_ms)
    }

    pub(crate) fn assert_invariants(&self) {
        let firsts = self.all.iter();
        let firsts = firsts.filter_map(|(session, queue)| Some((queue.first?, *session)));
        assert_eq!(BTreeSet::from_iter(firsts), self.turns);
        let open = self.all.values().filter(|queue| queue.used_ms.is_some());
        assert_eq!(open.count(), self.open.values().flatten().count());
    }
}

/// Taking turns.
impl DelayQueues {
    /// The next turn of each clock, and its queue.
    fn next_turns(&self) -> impl Iterator<Item = (Turn, SessionSlot)> {
        [Clock::Calendar, Clock::Unix]
            .into_iter()
            .filter_map(|clock| {
                let from = (Turn::earliest(clock), SessionSlot::new(0));
                let next = self.turns.range(from..).next().copied();
                next.filter(|(turn, _)| turn.clock == clock)
            })
    }

    /// The queue with the next turn, if that has come by the calendar time `wall_ms`.
    pub(crate) fn due(&self, wall_ms: u64) -> Option<(Turn, SessionSlot)> {
        let waits = self
            .next_turns()
            .map(|next| (next.0.wait_ms(wall_ms), next));
        let (wait_ms, next) = waits.min()?;
        (wait_ms <= 0).then_some(next)
    }

    pub(crate) const fn retry_at(&mut self, mono_ms: u64) {
        self.retry_ms = mono_ms;
    }

    /// When the shard has to wake up (monotonic ms).
    #[inline]
    pub(crate) fn deadline_ms(&self, now: Now) -> Option<u64> {
        if self.turns.is_empty() {
            return None;
        }
        let waits = self.next_turns().map(|(turn, _)| match turn.clock {
            Clock::Calendar => turn.wait_ms(now.wall_ms),
            Clock::Unix => turn.wait_ms(now.wall_ms).min(UNIX_WAIT_MS_MAX),
        });
        let at_ms = now.mono_ms + waits.min()?.max(0).cast_unsigned();
        Some(at_ms.max(self.retry_ms))
    }
}

/// Claims.
impl DelayQueues {
    pub(crate) fn unclaimed(&self) -> &[SessionSlot] {
        &self.unclaimed
    }

    pub(crate) fn is_claimed(&self, session: SessionSlot) -> bool {
        !self.unclaimed.contains(&session)
    }

    pub(crate) fn note_grants(&mut self, is_granted: impl Fn(SessionSlot) -> bool) {
        self.unclaimed.retain(|session| !is_granted(*session));
    }

    pub(crate) fn hold_publisher(&mut self, connection: ConnectionKey) {
        self.held_publishers.push(connection);
    }

    pub(crate) fn hold_order(&mut self, waiter: Waiter) {
        self.held_orders.push(waiter);
    }

    /// What has waited for claims, once all are granted.
    pub(crate) fn take_held(&mut self) -> Option<(Vec<ConnectionKey>, Vec<Waiter>)> {
        let (publishers, orders) = (&mut self.held_publishers, &mut self.held_orders);
        (self.unclaimed.is_empty() && publishers.len() + orders.len() > 0)
            .then(|| (std::mem::take(publishers), std::mem::take(orders)))
    }
}
