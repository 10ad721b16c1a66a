// SPDX-License-Identifier: Apache-2.0
//! Entries in the order in which they came, found by packet id in constant time.

use std::collections::VecDeque;

use corqtt_codec::PacketId;
use hashbrown::HashMap;

use crate::held::Counted;
use crate::lazy::Empty;

/// Entries in the order in which they were pushed. Any entry can be removed.
///
/// While the pushed packet ids are consecutive, an id's position is its distance from the first id. After the first gap or
/// compaction, an index holds the positions until the collection is empty again. Removed entries stay as holes until they
/// reach the front, or a push finds more than 64 slots of which most are holes. Lookups, pushes and removals therefore take
/// amortised constant time.
#[derive(Debug)]
pub(crate) struct PacketIds<T> {
    slots: VecDeque<(PacketId, Option<T>)>,
    live: usize,
    index: Option<Box<Index>>,
    /// Counts the memory of `slots` and `index`, once the capacity exceeds [`SLOTS_FREE`].
    bytes: Counted,
}

/// Up to this capacity, the slots' memory is not counted separately from the session.
const SLOTS_FREE: usize = 256;

/// The positions of the live ids, once the ids are not consecutive.
#[derive(Debug, Default)]
struct Index {
    /// The position of each live id, counted from the slot that was first when the index was built.
    positions: HashMap<PacketId, u32, foldhash::fast::RandomState>,
    /// How many slots have left the front since the index was built.
    gone: u32,
}

impl<T> Default for PacketIds<T> {
    fn default() -> Self {
        Self {
            slots: VecDeque::new(),
            live: 0,
            index: None,
            bytes: Counted::default(),
        }
    }
}

impl<T: 'static> Empty for PacketIds<T> {
    const EMPTY: &'static Self = &Self {
        slots: VecDeque::new(),
        live: 0,
        index: None,
        bytes: Counted::NOTHING,
    };
}

/// The id after `id`: 1 follows 65,535.
#[inline]
pub(crate) fn next_id(id: PacketId) -> PacketId {
    PacketId::new(id.value().wrapping_add(1)).unwrap_or(PacketId(std::num::NonZeroU16::MIN))
}

/// How many steps `to` is after `from` in the ring of 65,535 ids.
#[inline]
pub(crate) fn distance(from: PacketId, to: PacketId) -> usize {
    let (from, to) = (usize::from(from.value()), usize::from(to.value()));
    if to >= from {
        to - from
    } else {
        to + 65_535 - from
    }
}

impl<T> PacketIds<T> {
    /// Live entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.live
    }

    /// The number of slots: live entries, and the holes that removed entries left.
    #[inline]
    pub(crate) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// The position of a live entry; valid until the next push or removal.
    #[inline(always)]
    pub(crate) fn position(&self, id: PacketId) -> Option<usize> {
        let (first, _) = self.slots.front()?;
        let guess = distance(*first, id);
        match self.slots.get(guess) {
            Some((at, Some(_))) if *at == id => Some(guess),
            _ => {
                let index = self.index.as_ref()?;
                let position = index.positions.get(&id)?;
                Some(position.wrapping_sub(index.gone) as usize)
            }
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: PacketId) -> Option<&mut T> {
        let position = self.position(id)?;
        self.slots.get_mut(position)?.1.as_mut()
    }

    #[inline]
    pub(crate) fn at(&self, position: usize) -> Option<&T> {
        self.slots.get(position)?.1.as_ref()
    }

    #[inline]
    pub(crate) fn contains(&self, id: PacketId) -> bool {
        self.position(id).is_some()
    }

    /// Appends an entry. No live entry may have the same id.
    #[inline(always)]
    pub(crate) fn push(&mut self, id: PacketId, entry: T) {
        debug_assert!(!self.contains(id));
        if self.index.is_some() || self.is_sparse() || !self.is_consecutive(id) {
            self.index_next(id);
        }
        self.slots.push_back((id, Some(entry)));
        self.live += 1;
        if self.slots.capacity() > SLOTS_FREE {
            self.update_counted_bytes();
        }
    }

    #[inline(always)]
    fn is_sparse(&self) -> bool {
        self.slots.len() > 64 && self.slots.len() > 2 * self.live
    }

    /// Whether the distance from the first id still gives the position, once `id` is appended.
    #[inline(always)]
    fn is_consecutive(&self, id: PacketId) -> bool {
        let follows = |(last, _): &(PacketId, _)| next_id(*last) == id && self.slots.len() < 65_535;
        self.slots.back().is_none_or(follows)
    }

    /// Enters the id that is about to be appended in the index, which is built first if there is none.
    #[inline(never)]
    fn index_next(&mut self, id: PacketId) {
        if self.is_sparse() {
            self.compact();
        }
        let index = self.index.get_or_insert_with(|| {
            let mut index = Box::<Index>::default();
            index.number(&self.slots);
            index
        });
        let position = index.gone.wrapping_add(self.slots.len() as u32);
        index.positions.insert(id, position);
    }

    /// Updates the counted memory of the slots and the index.
    fn update_counted_bytes(&mut self) {
        let slots = self.slots.capacity() * size_of::<(PacketId, Option<T>)>();
        let index = self.index.as_ref().map_or(0, |index| {
            index.positions.capacity() * size_of::<(PacketId, u32)>()
        });
        if slots + index != self.bytes.bytes() {
            self.bytes = Counted::new(slots + index);
        }
    }

    /// Drops the slots of removed entries, and rebuilds the index.
    fn compact(&mut self) {
        self.slots.retain(|(_, entry)| entry.is_some());
        self.index.get_or_insert_default().number(&self.slots);
    }

    #[inline]
    pub(crate) fn remove(&mut self, id: PacketId) -> Option<T> {
        self.remove_at(self.position(id)?)
    }

    #[inline(always)]
    pub(crate) fn remove_at(&mut self, position: usize) -> Option<T> {
        let (id, entry) = self.slots.get_mut(position)?;
        let entry = entry.take()?;
        self.live -= 1;
        if let Some(index) = &mut self.index {
            index.positions.remove(id);
        }
        while matches!(self.slots.front(), Some((_, None))) {
            self.slots.pop_front();
            if let Some(index) = &mut self.index {
                index.gone = index.gone.wrapping_add(1);
            }
        }
        if self.slots.is_empty() {
            self.index = None;
            if self.slots.capacity() > SLOTS_FREE {
                self.slots.shrink_to(0);
                self.bytes = Counted::default();
            }
        }
        Some(entry)
    }

    /// The oldest live entry among the last `left` slots. Lowers `left` past any holes, so that this entry is the first of
    /// those slots. Removals keep `left` valid, since slots leave only at the front. A push may drop holes, so push between
    /// two calls only if those slots have no holes, and then raise `left` by one.
    pub(crate) fn oldest_of_last(&mut self, left: &mut u32) -> Option<(PacketId, &mut T)> {
        let start = self.slots.len().saturating_sub(*left as usize);
        let Some(holes) = self
            .slots
            .range(start..)
            .position(|(_, entry)| entry.is_some())
        else {
            *left = 0;
            return None;
        };
        *left = (self.slots.len() - start - holes) as u32;
        let (id, entry) = self.slots.get_mut(start + holes)?;
        Some((*id, entry.as_mut()?))
    }

    /// Live entries, oldest first.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (PacketId, &mut T)> {
        self.slots
            .iter_mut()
            .filter_map(|(id, entry)| Some((*id, entry.as_mut()?)))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PacketId, &T)> {
        self.slots
            .iter()
            .filter_map(|(id, entry)| Some((*id, entry.as_ref()?)))
    }

    /// Takes all slots, both entries and holes, oldest first.
    pub(crate) fn take(&mut self) -> VecDeque<(PacketId, Option<T>)> {
        self.live = 0;
        self.index = None;
        self.bytes = Counted::default();
        std::mem::take(&mut self.slots)
    }
}

impl Index {
    fn number<T>(&mut self, slots: &VecDeque<(PacketId, Option<T>)>) {
        self.gone = 0;
        self.positions.clear();
        let live = slots.iter().enumerate();
        let live = live.filter(|(_, (_, entry))| entry.is_some());
        self.positions
            .extend(live.map(|(position, (id, _))| (*id, position as u32)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(value: u16) -> PacketId {
        PacketId::new(value).expect("not 0 in a test")
    }

    #[test]
    fn ids_are_found_and_freed_in_any_order() {
        let mut ids = PacketIds::default();
        for value in 1..=100 {
            ids.push(id(value), value);
        }
        for value in (1..=100).rev() {
            assert_eq!(ids.remove(id(value)), Some(value));
            assert_eq!(ids.remove(id(value)), None);
        }
        assert_eq!(ids.len(), 0);
    }

    #[test]
    fn a_stuck_first_id_does_not_keep_holes() {
        let mut ids = PacketIds::default();
        ids.push(id(1), 1);
        let mut next = id(2);
        for _ in 0..200_000u32 {
            if next == id(1) {
                next = id(2);
            }
            ids.push(next, next.value());
            assert_eq!(ids.remove(next), Some(next.value()));
            next = next_id(next);
        }
        assert!(
            ids.slots.len() < 200,
            "{} slots for one entry",
            ids.slots.len()
        );
        assert!(ids.contains(id(1)));
    }

    #[test]
    fn what_many_ids_take_is_counted() {
        let before = crate::held_bytes();
        let mut ids = PacketIds::default();
        for value in (1..=65_535).rev() {
            ids.push(id(value), value);
        }
        assert!(crate::held_bytes() - before >= 65_535 * (6 + 8));
        for value in 1..=65_535 {
            ids.remove(id(value));
        }
        assert_eq!(crate::held_bytes(), before);
    }

    #[test]
    fn ids_run_over_the_end_of_their_range() {
        let mut ids = PacketIds::default();
        ids.push(id(65_535), 'a');
        ids.push(id(1), 'b');
        assert_eq!(ids.remove(id(1)), Some('b'));
        assert_eq!(ids.remove(id(65_535)), Some('a'));
    }

    #[test]
    fn ids_out_of_line_are_found_among_many_by_their_index() {
        // a linear search would take minutes here
        let mut ids = PacketIds::default();
        let scattered = |value: u32| id((value * 7_919 % 65_535 + 1) as u16);
        for value in 0..65_535 {
            ids.push(scattered(value), value);
        }
        assert_eq!(ids.len(), 65_535);
        for value in (0..65_535).rev() {
            assert_eq!(ids.get_mut(scattered(value)), Some(&mut value.clone()));
            assert_eq!(ids.remove(scattered(value)), Some(value));
            assert!(!ids.contains(scattered(value)));
        }
        assert_eq!(ids.slot_count(), 0);
        assert!(ids.index.is_none());
    }

    #[test]
    fn order_is_that_of_the_pushes_after_ids_came_again() {
        let mut ids = PacketIds::default();
        for value in [5, 6, 7, 2, 9] {
            ids.push(id(value), value);
        }
        ids.remove(id(6));
        ids.push(id(6), 60);
        ids.remove(id(5));
        ids.remove(id(2));
        let order: Vec<_> = ids
            .iter_mut()
            .map(|(id, entry)| (id.value(), *entry))
            .collect();
        assert_eq!(order, [(7, 7), (9, 9), (6, 60)]);
        assert_eq!(ids.remove(id(6)), Some(60));
    }

    #[test]
    fn a_walk_from_the_back_survives_removals() {
        let mut ids = PacketIds::default();
        for value in 1..=5 {
            ids.push(id(value), value);
        }
        ids.remove(id(5));
        let mut left = ids.slot_count() as u32;
        let mut walked = Vec::new();
        while let Some((id, _)) = ids.oldest_of_last(&mut left) {
            walked.push(id.value());
            left -= 1;
            match id.value() {
                1 => drop(ids.remove(self::id(3))),
                2 => drop((ids.remove(self::id(1)), ids.remove(self::id(2)))),
                _ => {}
            }
        }
        assert_eq!(walked, [1, 2, 4]);
        assert_eq!(left, 0);
    }
}
