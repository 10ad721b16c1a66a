// SPDX-License-Identifier: Apache-2.0
//! The shard's table of sessions, found by client id.

use std::hash::BuildHasher;
use std::ops;
use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_session::SessionKind;
use corqtt_session::{AckKey, Session};
use corqtt_topics::{Index, Publisher};

use crate::access::privileges::Privileges;
use crate::event_loop::wheel::Earliest;
use crate::mqtt::activity::Activity;
use crate::slot::{ConnectionSlot, RouteMark, SessionSlot};
use crate::tenants::member::Member;
use crate::tenants::tenant::Tenant;
use crate::waiter::Waiter;

/// A session and where its connection is.
#[derive(Debug)]
pub(crate) struct SessionEntry {
    pub(crate) session: Session,
    /// Counts the reuses of the slot.
    pub(crate) generation: u32,
    /// The session's position among all that have begun on this shard, from 1.
    begun: u64,
    /// Slot of its connection, or `NONE`.
    pub(crate) connection: ConnectionSlot,
    /// The number of the last connection that claimed it on this cluster node; 0 if none did, or without a cluster.
    pub(crate) number: u64,
    /// The cluster knows this node as the session's holder.
    pub(crate) is_held: bool,
    /// The session's will has been sent to the cluster, which replicates it, or is withheld until earlier wills are
    /// finished.
    pub(crate) will_is_announced: bool,
    /// The store has the session's will, although the session itself is not stored.
    pub(crate) has_stub: bool,
    /// The routes of its SUBSCRIBE packets, for which its next PUBLISH may have to wait.
    pub(crate) awaited_routes: RouteMark,
    /// The last CONNECT had an empty client id.
    pub(crate) has_assigned_id: bool,
    /// When the last connection was admitted: the low bits of the wall clock's milliseconds, which nodes can compare.
    pub(crate) connected_at_wall_ms: u32,
    /// The slot's earliest entry in the timer wheel. It outlives the session.
    pub(crate) timer: Earliest,
    /// Keyed hash of its client id.
    pub(crate) hash: u64,
    /// [`Publisher::hash`] of its client id.
    pub(crate) publisher: u64,
    /// How many of its QoS 2 steps (effects) wait for a commit.
    pub(crate) effects: u32,
    /// A shared copy of the client id, made on first use.
    name: Option<Arc<str>>,
    pub(crate) used: bool,
    pub(crate) privileges: Privileges,
    /// `None` outside a tenant.
    pub(crate) member: Option<Box<Member>>,
    pub(crate) activity: Activity,
}

impl SessionEntry {
    #[inline]
    pub(crate) fn tenant(&self) -> Option<&Arc<Tenant>> {
        self.member.as_deref().map(Member::tenant)
    }

    /// Whether the broker has made the client id up. With `username-as-client-id`, it assigns the same one each time.
    pub(crate) fn has_random_id(&self) -> bool {
        self.has_assigned_id
            && self.session.username() != Some(namespace::split_id(self.session.client_id()).1)
    }

    pub(crate) fn sample_activity(&mut self, mono_ms: u64) {
        let awaits_acks = self.session.is_connected() && self.session.inflight_len() > 0;
        self.activity.sample(awaits_acks, mono_ms);
    }

    /// The client id as an `Arc`, for operations of the store and messages to the cluster.
    pub(crate) fn client_id(&mut self) -> Arc<str> {
        self.name
            .get_or_insert_with(|| self.session.client_id().into())
            .clone()
    }

    /// Frees the copy that [`Self::client_id`] has made. A session may stay unused for months.
    pub(crate) fn free_name(&mut self) {
        self.name = None;
    }
}

/// The keyed hash of client ids and topics, which decides what shard owns them. It is the same on every shard, and with a
/// store's seed also across restarts.
#[derive(Clone, Debug)]
pub struct NameHasher(foldhash::fast::FixedState);

impl NameHasher {
    /// `seed` is drawn at start, or comes from the store.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(foldhash::fast::FixedState::with_seed(seed))
    }

    /// The hash of a name.
    #[inline]
    #[must_use]
    pub fn hash(&self, name: &str) -> u64 {
        self.0.hash_one(name)
    }

    /// The hash that decides which shard owns a name. It leaves out a client's tenant, which is known only after the login.
    #[inline]
    #[must_use]
    pub fn shard_hash(&self, name: &str) -> u64 {
        self.hash(namespace::split_id(name).1)
    }
}

/// All sessions of a shard.
#[derive(Debug)]
pub(crate) struct Sessions {
    slots: Vec<SessionEntry>,
    free: Vec<SessionSlot>,
    /// Slots that are neither used nor free.
    retired: usize,
    /// The number of sessions that have ever begun on this shard. Each call of `add_retired` counts as one.
    begun: u64,
    by_client: Index,
    hasher: NameHasher,
    /// The slot that the sweep for expired messages looked at last.
    swept: usize,
    /// The local sessions of bridges.
    bridges: Vec<SessionSlot>,
    clients: usize,
    /// The client ids of the bridges and sinks that the node runs; `None` until they have started.
    configured_bridges: Option<Arc<[Arc<str>]>>,
}

impl Sessions {
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            retired: 0,
            begun: 0,
            by_client: Index::default(),
            hasher: NameHasher::new(hash_seed),
            swept: 0,
            bridges: Vec::new(),
            clients: 0,
            configured_bridges: None,
        }
    }

    /// [`NameHasher::hash`] of a client id or topic.
    #[inline]
    pub(crate) fn hash(&self, client_id: &str) -> u64 {
        self.hasher.hash(client_id)
    }

    #[inline]
    pub(crate) fn shard_hash(&self, name: &str) -> u64 {
        self.hasher.shard_hash(name)
    }

    /// The session of a client.
    pub(crate) fn find(&self, client_id: &str) -> Option<SessionSlot> {
        // [MQTT-3.1.3-2] [MQTT5-3.1.3-2] the client id alone identifies the session
        let hash = self.hash(client_id);
        let is_match = |index| self.slots[index as usize].session.client_id() == client_id;
        let index = self.by_client.find(hash, is_match)?;
        Some(SessionSlot::new(index as usize))
    }

    /// Adds a session. No other session may have its client id.
    pub(crate) fn add(&mut self, session: Session) -> SessionSlot {
        let hash = self.hash(session.client_id());
        let publisher = Publisher::hash(session.client_id());
        let slot = self
            .free
            .pop()
            .unwrap_or_else(|| SessionSlot::new(self.slots.len()));
        let privileges = Privileges::of_client_id(session.client_id());
        if matches!(session.kind(), SessionKind::Bridge | SessionKind::Sink) {
            self.bridges.push(slot);
        }
        self.clients += usize::from(session.kind().is_client());
        self.begun += 1;
        let old = self.slots.get(slot.index());
        let entry = SessionEntry {
            session,
            generation: old.map_or(0, |old| old.generation.wrapping_add(1)),
            begun: self.begun,
            connection: ConnectionSlot::NONE,
            number: 0,
            is_held: false,
            will_is_announced: false,
            has_stub: false,
            awaited_routes: RouteMark::NONE,
            has_assigned_id: false,
            connected_at_wall_ms: 0,
            timer: old.map(|old| old.timer).unwrap_or_default(),
            hash,
            publisher,
            effects: 0,
            name: None,
            used: true,
            privileges,
            member: None,
            activity: Activity::default(),
        };
        match self.slots.get_mut(slot.index()) {
            Some(old) => *old = entry,
            None => self.slots.push(entry),
        }
        let slots = &self.slots;
        self.by_client
            .insert(hash, slot.key().0, |index| slots[index as usize].hash);
        slot
    }

    /// A slot for subscriptions without a session, until [`Sessions::release`].
    pub(crate) fn add_retired(&mut self) -> SessionSlot {
        let slot = self.add(Session::over());
        self.retire(slot);
        slot
    }

    /// Ends a session, so that its client id is free. Its slot is not reused before [`Sessions::release`].
    pub(crate) fn retire(&mut self, slot: SessionSlot) {
        let slots = &self.slots;
        self.by_client
            .remove(slots[slot.index()].hash, slot.key().0, |index| {
                slots[index as usize].hash
            });
        let old = &mut self.slots[slot.index()];
        self.clients -= usize::from(old.session.kind().is_client());
        old.session = Session::over();
        old.used = false;
        old.member = None;
        old.connection = ConnectionSlot::NONE;
        self.bridges.retain(|bridge| *bridge != slot);
        self.retired += 1;
    }

    /// Frees a retired slot that nothing refers to any more.
    pub(crate) fn release(&mut self, slot: SessionSlot) {
        debug_assert!(!self.slots[slot.index()].used);
        self.retired -= 1;
        self.free.push(slot);
    }

    /// The waiter for the session's acknowledgement `key`.
    pub(crate) fn waiter(&self, session: SessionSlot, key: AckKey) -> Waiter {
        Waiter::Ack {
            session,
            generation: self.slots[session.index()].generation,
            key,
        }
    }

    /// The session, if the slot still holds the same one.
    #[inline]
    pub(crate) fn find_mut(
        &mut self,
        slot: SessionSlot,
        generation: u32,
    ) -> Option<&mut SessionEntry> {
        self.slots
            .get_mut(slot.index())
            .filter(|slot| slot.used && slot.generation == generation)
    }

    /// Whether the slot still holds the session that it held when [`Self::begun_count`] returned `begun`.
    #[inline]
    pub(crate) fn is_same_session(&self, slot: SessionSlot, begun: u64) -> bool {
        let slot = &self.slots[slot.index()];
        slot.used && slot.begun <= begun
    }

    /// Returns whether they are set for the first time.
    pub(crate) fn set_configured_bridges(&mut self, client_ids: Arc<[Arc<str>]>) -> bool {
        self.configured_bridges.replace(client_ids).is_none()
    }

    /// The sessions of bridges and sinks.
    pub(crate) fn bridges(&self) -> impl Iterator<Item = SessionSlot> {
        self.bridges.iter().copied()
    }

    /// The sessions of the bridges and sinks that the settings no longer have.
    pub(crate) fn removed_bridges(&self) -> impl Iterator<Item = SessionSlot> {
        self.bridges.iter().copied().filter(|slot| {
            let (id, known) = (self[*slot].session.client_id(), &self.configured_bridges);
            (known.as_ref()).is_some_and(|known| known.iter().all(|each| **each != *id))
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.slots.len() - self.free.len() - self.retired
    }

    /// [`Self::count`] without the broker's own sessions.
    pub(crate) const fn client_count(&self) -> usize {
        self.clients
    }

    /// Slots that exist, whether in use, retired or free.
    pub(crate) const fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// `None` for [`SessionSlot::NONE`].
    #[inline]
    pub(crate) fn get(&self, slot: SessionSlot) -> Option<&SessionEntry> {
        self.slots.get(slot.index())
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: SessionSlot) -> Option<&mut SessionEntry> {
        self.slots.get_mut(slot.index())
    }

    /// All slots from `first` on, whether in use, retired or free.
    pub(crate) fn iter_from(
        &self,
        first: usize,
    ) -> impl Iterator<Item = (SessionSlot, &SessionEntry)> {
        let entries = self.slots.iter().enumerate().skip(first);
        entries.map(|(index, entry)| (SessionSlot::new(index), entry))
    }

    /// How many sessions have begun on this shard. Each call of `add_retired` counts as one.
    pub(crate) const fn begun_count(&self) -> u64 {
        self.begun
    }

    /// The next slot, round-robin. The table must not be empty.
    pub(crate) const fn next_to_sweep(&mut self) -> SessionSlot {
        self.swept = (self.swept + 1) % self.slots.len();
        SessionSlot::new(self.swept)
    }

    pub(crate) fn assert_invariants(&self) {
        let used = self.slots.iter().filter(|entry| entry.used);
        assert_eq!(used.count(), self.count());
        assert!(self.free.iter().all(|slot| !self[*slot].used));
    }
}

impl ops::Index<SessionSlot> for Sessions {
    type Output = SessionEntry;

    #[inline]
    fn index(&self, slot: SessionSlot) -> &SessionEntry {
        &self.slots[slot.index()]
    }
}

impl ops::IndexMut<SessionSlot> for Sessions {
    #[inline]
    fn index_mut(&mut self, slot: SessionSlot) -> &mut SessionEntry {
        &mut self.slots[slot.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_is_the_same_to_groups_whatever_its_nodes_seed() {
        let publisher = |seed| {
            let mut sessions = Sessions::new(seed);
            let slot = sessions.add(Session::new("c", None));
            sessions[slot].publisher
        };
        assert_eq!(publisher(1), publisher(2));
    }

    #[test]
    fn who_takes_a_slot_is_not_taken_for_who_had_it() {
        let mut sessions = Sessions::new(1);
        let slot = sessions.add(Session::over());
        let begun = sessions.begun;
        let other = sessions.add(Session::over());
        assert!(sessions.is_same_session(slot, begun));
        assert!(!sessions.is_same_session(other, begun));
        sessions.retire(slot);
        assert!(!sessions.is_same_session(slot, begun));
        sessions.release(slot);
        assert_eq!(sessions.add(Session::over()), slot);
        assert!(!sessions.is_same_session(slot, begun));
        assert!(sessions.is_same_session(slot, sessions.begun));
    }
}
