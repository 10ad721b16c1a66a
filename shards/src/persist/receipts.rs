// SPDX-License-Identifier: Apache-2.0
//! Counts the sessions that have not acknowledged a message yet.

use corqtt_session::Receipt;

use crate::route::waiter::Waiter;

/// Acknowledgements of publishers, each with the number of sessions that have not done with its message.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    slots: Vec<Expected>,
    free: Vec<u32>,
}

#[derive(Debug)]
pub(super) struct Expected {
    generation: u32,
    pub(super) sessions: u32,
    pub(super) waiter: Option<Waiter>,
}

impl Receipts {
    pub(super) fn open(&mut self) -> Receipt {
        let slot = self.free.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(slot as usize) {
            Some(old) => {
                old.generation = old.generation.wrapping_add(1);
                old.sessions = 0;
            }
            None => self.slots.push(Expected {
                generation: 0,
                sessions: 0,
                waiter: None,
            }),
        }
        let generation = self.slots[slot as usize].generation;
        Receipt(u64::from(generation) << 32 | u64::from(slot + 1))
    }

    /// Its slot, as long as that is its own.
    fn slot(&self, receipt: Receipt) -> Option<u32> {
        let slot = (receipt.0 as u32).checked_sub(1)?;
        let generation = (receipt.0 >> 32) as u32;
        let expected = self.slots.get(slot as usize)?;
        (expected.generation == generation).then_some(slot)
    }

    pub(super) fn find(&mut self, receipt: Receipt) -> Option<(u32, &mut Expected)> {
        let slot = self.slot(receipt)?;
        Some((slot, &mut self.slots[slot as usize]))
    }

    /// Some of its sessions have not done with their messages.
    pub(super) fn is_open(&self, receipt: Receipt) -> bool {
        let slot = self.slot(receipt);
        slot.is_some_and(|slot| self.slots[slot as usize].sessions > 0)
    }

    /// Nobody waits for it any more; who did.
    pub(super) fn close(&mut self, receipt: Receipt) -> Option<Waiter> {
        let (slot, expected) = self.find(receipt)?;
        expected.generation = expected.generation.wrapping_add(1);
        let waiter = expected.waiter.take();
        self.free.push(slot);
        waiter
    }

    /// A session has done with its message; who may go on, if it was the last one.
    pub(super) fn done(&mut self, receipt: Receipt) -> Option<Waiter> {
        let (_, expected) = self.find(receipt)?;
        expected.sessions = expected.sessions.saturating_sub(1);
        if expected.sessions > 0 || expected.waiter.is_none() {
            return None;
        }
        self.close(receipt)
    }
}
