// SPDX-License-Identifier: Apache-2.0
//! Finds the open batch's QoS 1 messages in flight (sent and unacknowledged), so that an acknowledgement can take its
//! message out.
//!
//! A session's consecutive messages share an entry of the table. Such messages are added and acknowledged at about the same
//! time, so one cache line serves them all.

use corqtt_port::store::Ops;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::slot::SessionSlot;

/// Consecutive sequence numbers that share an entry of the table.
const BLOCK: usize = u8::BITS as usize;

#[derive(Debug, Default)]
struct Block {
    /// A bit for each element of `positions` that is in use.
    used: u8,
    positions: [u32; BLOCK],
}

impl Block {
    const fn is_used(&self, at: usize) -> bool {
        self.used >> at & 1 == 1
    }
}

#[derive(Debug, Default)]
pub(super) struct InFlight {
    blocks: HashMap<(SessionSlot, u64), Block, foldhash::fast::RandomState>,
    len: usize,
}

impl InFlight {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn clear(&mut self) {
        self.blocks.clear();
        self.len = 0;
    }

    #[inline]
    pub(crate) fn insert(&mut self, session: SessionSlot, seq: u64, position: u32) {
        let block = self.blocks.entry((session, seq / BLOCK as u64));
        let (block, at) = (block.or_default(), seq as usize % BLOCK);
        self.len += usize::from(!block.is_used(at));
        block.used |= 1 << at;
        block.positions[at] = position;
    }

    pub(super) fn contains(&self, session: SessionSlot, seq: u64) -> bool {
        let block = self.blocks.get(&(session, seq / BLOCK as u64));
        block.is_some_and(|block| block.is_used(seq as usize % BLOCK))
    }

    /// Returns the message's position in the batch.
    #[inline]
    pub(crate) fn remove(&mut self, session: SessionSlot, seq: u64) -> Option<u32> {
        let Entry::Occupied(mut block) = self.blocks.entry((session, seq / BLOCK as u64)) else {
            return None;
        };
        let (found, at) = (block.get_mut(), seq as usize % BLOCK);
        let position = found.is_used(at).then_some(found.positions[at])?;
        found.used &= !(1 << at);
        if found.used == 0 {
            block.remove();
        }
        self.len -= 1;
        Some(position)
    }

    /// The session of each message whose position is below `end`.
    pub(super) fn sessions_below(&self, end: usize) -> impl Iterator<Item = SessionSlot> {
        self.blocks.iter().flat_map(move |((session, _), block)| {
            let below = (0..BLOCK)
                .filter(move |at| block.is_used(*at) && (block.positions[*at] as usize) < end);
            below.map(|_| *session)
        })
    }

    /// Moves the messages out of `ops` into a new list, in order. From then on their positions refer to the new list.
    pub(super) fn take_from(&mut self, ops: &mut Ops) -> Ops {
        let mut positions: Vec<&mut u32> = Vec::with_capacity(self.len);
        for Block {
            used,
            positions: all,
        } in self.blocks.values_mut()
        {
            let all = all.iter_mut().enumerate();
            positions.extend(
                all.filter_map(|(at, position)| (*used >> at & 1 == 1).then_some(position)),
            );
        }
        positions.sort_unstable();
        let mut taken = Ops::default();
        for position in positions {
            let op = ops.take(*position as usize);
            *position = taken.push(op.expect("a message in flight is in the batch")) as u32;
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::store::Op;

    use super::*;

    const ONE: SessionSlot = SessionSlot::new(1);
    const OTHER: SessionSlot = SessionSlot::new(2);

    #[test]
    fn a_message_is_found_once_and_leaves_no_entry() {
        let mut in_flight = InFlight::default();
        for seq in 1..=20 {
            in_flight.insert(ONE, seq, 100 + seq as u32);
        }
        assert_eq!(in_flight.remove(OTHER, 7), None);
        for seq in (1..=20).rev() {
            assert_eq!(in_flight.len(), seq as usize);
            assert_eq!(in_flight.remove(ONE, seq), Some(100 + seq as u32));
            assert_eq!(in_flight.remove(ONE, seq), None);
        }
        assert!(in_flight.is_empty() && in_flight.blocks.is_empty());
    }

    #[test]
    fn messages_keep_their_order_in_another_batch() {
        let op = |number: u64| Op::SessionEnded {
            client_id: number.to_string().into(),
        };
        let mut ops: Ops = (0..5).map(op).collect();
        let mut in_flight = InFlight::default();
        for (session, seq, position) in [(OTHER, 30, 1), (ONE, 1, 3), (OTHER, 31, 4)] {
            in_flight.insert(session, seq, position);
        }
        let taken = in_flight.take_from(&mut ops);
        assert!(taken.iter().eq(&[1, 3, 4].map(op)));
        assert!(ops.iter().eq(&[0, 2].map(op)));
        assert_eq!(in_flight.sessions_below(1).collect::<Vec<_>>(), [OTHER]);
        assert_eq!(in_flight.remove(OTHER, 31), Some(2));
    }
}
