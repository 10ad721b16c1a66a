// SPDX-License-Identifier: Apache-2.0
//! What a session knows as a member of shared groups: a window for each, and the packet ids of returned messages.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use corqtt_codec::PacketId;

use crate::deliver::Conduct;
use crate::window::Window;

/// With more packet ids than this, those of earlier returns are used again.
const RETURNED_MAX: usize = 16_384;
/// Each retired packet id takes a row in the store.
const RETIRED_MAX: usize = 4096;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The size of the messages of shared groups that this thread's connected members hold.
#[inline]
#[must_use]
pub fn member_bytes() -> usize {
    BYTES.get()
}

/// How [`member_bytes`] compare with the memory that is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberMemory {
    Plentiful,
    /// Only members that hold little get more.
    Short,
    /// No member gets more.
    Spent,
}

#[derive(Debug)]
pub(crate) struct Memberships {
    /// Apart from the others, because most members are in one group, and each of its messages looks here three times.
    first: (Arc<str>, Window),
    others: BTreeMap<Arc<str>, Window>,
    /// The number of `others` at which those of former groups are removed.
    prune_at: usize,
    pub(crate) conduct: Conduct,
    /// The client may still acknowledge these.
    returned: BTreeSet<PacketId>,
    /// Those of `returned` whose QoS 2 exchange stays open at the client, oldest first.
    retired: VecDeque<PacketId>,
    /// The time of the acknowledgements that are being handled (monotonic ms).
    pub(crate) now_ms: u64,
    away_since_ms: Option<u64>,
    /// The sum of what the windows hold.
    held: u32,
    /// The session's part of [`member_bytes`]. It is 0 without a connection, or members that are gone could stop all others.
    bytes: usize,
}

impl Drop for Memberships {
    fn drop(&mut self) {
        self.handle_closed();
    }
}

impl Memberships {
    #[cold]
    pub(crate) fn new(group: &Arc<str>) -> Box<Self> {
        Box::new(Self {
            first: (group.clone(), Window::new()),
            others: BTreeMap::new(),
            prune_at: 0,
            conduct: Conduct::default(),
            returned: BTreeSet::new(),
            retired: VecDeque::new(),
            now_ms: 0,
            away_since_ms: None,
            held: 0,
            bytes: 0,
        })
    }

    /// For a session that is being restored. Its first group takes the place of the empty name.
    pub(crate) fn unnamed() -> Box<Self> {
        Self::new(&Arc::default())
    }

    pub(crate) fn window(&self, group: &str) -> Option<&Window> {
        match *self.first.0 == *group {
            true => Some(&self.first.1),
            false => self.others.get(group),
        }
    }

    #[inline]
    pub(crate) fn window_mut(&mut self, group: &Arc<str>) -> &mut Window {
        if Arc::ptr_eq(&self.first.0, group) {
            return &mut self.first.1;
        }
        self.find_or_insert(group)
    }

    #[inline(never)]
    fn find_or_insert(&mut self, group: &Arc<str>) -> &mut Window {
        if self.first.0 == *group || self.first.0.is_empty() {
            self.first.0 = group.clone();
            return &mut self.first.1;
        }
        self.others.entry(group.clone()).or_insert_with(Window::new)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        let first = Some(&self.first.0).filter(|group| !group.is_empty());
        first.into_iter().chain(self.others.keys())
    }

    /// The unacknowledged messages of all groups.
    #[inline]
    pub(crate) const fn held(&self) -> u32 {
        self.held
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        BYTES.set(BYTES.get() + bytes);
    }

    #[inline]
    pub(crate) fn remove_bytes(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        BYTES.set(BYTES.get() - bytes);
    }

    /// Removes the empty windows of former groups, whenever the windows have doubled.
    pub(crate) fn prune(&mut self, is_member: impl Fn(&str) -> bool) {
        if self.others.len() > self.prune_at {
            self.others
                .retain(|group, window| window.held() > 0 || is_member(group));
            self.prune_at = 2 * self.others.len();
        }
    }

    #[inline]
    pub(crate) const fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    #[inline]
    pub(crate) fn handle_sent(&mut self, group: &Arc<str>, id: PacketId) {
        self.held += 1;
        self.window_mut(group).handle_sent(id);
    }

    /// A message has left the member without an acknowledgement.
    pub(crate) fn handle_removed(&mut self, group: &Arc<str>) {
        self.held = self.held.saturating_sub(1);
        self.window_mut(group).handle_removed();
    }

    /// The first group's window counts the acknowledgement only in [`Self::settle_acks`].
    #[inline]
    pub(crate) fn handle_acknowledged(&mut self, group: &Arc<str>, id: PacketId) {
        self.held = self.held.saturating_sub(1);
        if Arc::ptr_eq(&self.first.0, group) {
            return self.first.1.handle_acknowledged(id);
        }
        let now_ms = self.now_ms;
        let window = self.find_or_insert(group);
        window.handle_acknowledged(id);
        window.settle_acks(now_ms);
    }

    #[inline]
    pub(crate) fn settle_acks(&mut self) {
        self.first.1.settle_acks(self.now_ms);
    }

    pub(crate) fn handle_closed(&mut self) {
        self.remove_bytes(self.bytes);
    }

    /// `bytes` is the size of the groups' messages that the session has in flight.
    pub(crate) fn handle_opened(&mut self, bytes: usize) {
        self.add_bytes(bytes);
        self.away_since_ms = None;
        self.conduct = Conduct::default();
        self.first.1.restart();
        self.others.values_mut().for_each(Window::restart);
    }

    /// When the client left. A restored session counts from the first call.
    pub(crate) fn away_since_ms(&mut self, now_ms: u64) -> u64 {
        *self.away_since_ms.get_or_insert(now_ms)
    }

    pub(crate) fn reserve_packet_ids(&mut self, ids: &[PacketId]) {
        if self.returned.len() + ids.len() > RETURNED_MAX {
            self.returned = self.retired_ids().collect();
        }
        self.returned.extend(ids.iter().take(RETURNED_MAX));
    }

    /// Returns the id that is no longer retired.
    pub(crate) fn retire_packet_id(&mut self, id: PacketId) -> Option<PacketId> {
        self.returned.insert(id);
        self.retired.push_back(id);
        (self.retired.len() > RETIRED_MAX).then(|| self.retired.pop_front())?
    }

    pub(crate) fn retired_ids(&self) -> impl Iterator<Item = PacketId> {
        self.retired.iter().copied()
    }

    #[inline]
    pub(crate) fn reserved_len(&self) -> usize {
        self.returned.len()
    }

    pub(crate) fn is_reserved(&self, id: PacketId) -> bool {
        self.returned.contains(&id)
    }
}
