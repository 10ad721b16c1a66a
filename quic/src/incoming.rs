// SPDX-License-Identifier: Apache-2.0
//! The receiving end of an ordered stream: accepts each entry once and in order, and tracks which entries are handled and
//! durable.

use std::collections::VecDeque;

use crate::frame::{CumulativeAck, ENTRY_MAX, Frame};

/// The receiving end of one ordered stream; it outlives the links that carry it.
///
/// `durable <= done <= received` (entries).
#[derive(Clone, Debug, Default)]
pub struct Incoming {
    received: u64,
    done: u64,
    durable: u64,
    /// The refused entries whose ack the sender may not have received, ascending.
    verdicts: VecDeque<(u64, u8)>,
}

/// A sender's frame leaves a gap in the stream, or has an impossible entry number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer sent entry {first} after entry {received}")]
pub struct OutOfOrder {
    /// The number of the frame's first entry, or the invalid `floor` given to [`Incoming::handle_opening`].
    pub first: u64,
    /// The last entry that was received.
    pub received: u64,
}

impl Incoming {
    /// A stream whose entries up to `durable` are already received, handled and durable.
    #[must_use]
    pub const fn new(durable: u64) -> Self {
        Self {
            received: durable,
            done: durable,
            durable,
            verdicts: VecDeque::new(),
        }
    }

    /// The last entry that was received.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.received
    }

    /// Resumes the stream on a new link. The sender no longer has the entries up to `floor`, and knows that those up to
    /// `durable` are durable. Returns how many entries this end will never receive.
    ///
    /// # Errors
    /// When `floor` is above the highest valid entry number.
    pub fn handle_opening(&mut self, floor: u64, durable: u64) -> Result<u64, OutOfOrder> {
        if floor > ENTRY_MAX {
            let (first, received) = (floor, self.received);
            return Err(OutOfOrder { first, received });
        }
        let missing = floor.saturating_sub(self.received);
        self.received += missing;
        self.done = self.done.max(floor);
        self.durable = self.durable.max(floor);
        self.forget_verdicts(durable);
        Ok(missing)
    }

    /// How many of the frame's first entries were already received over an earlier link.
    ///
    /// # Errors
    /// When entries are missing before the frame, or its first entry number is too large. The link must then be closed.
    pub fn known(&self, frame: &Frame) -> Result<u32, OutOfOrder> {
        let next = self.received + 1;
        if frame.first > next || frame.first > ENTRY_MAX {
            return Err(OutOfOrder {
                first: frame.first,
                received: self.received,
            });
        }
        Ok((next - frame.first).min(frame.count.into()) as u32)
    }

    /// Counts a frame as received, so that the sender does not resend it. Returns the same as [`Self::known`].
    ///
    /// # Errors
    /// As for [`Self::known`].
    pub fn handle_frame(&mut self, frame: &Frame) -> Result<u32, OutOfOrder> {
        let known = self.known(frame)?;
        self.forget_verdicts(frame.kept);
        self.received = self.received.max(frame.last());
        Ok(known)
    }

    /// Drops the verdicts (refusals) up to `durable`, which the sender must have received. A verdict may be sent after its
    /// entry is reported done, but never after the entry is reported durable.
    fn forget_verdicts(&mut self, durable: u64) {
        let is_known = |(entry, _): &mut (u64, u8)| *entry <= durable;
        while self.verdicts.pop_front_if(is_known).is_some() {}
    }

    /// Records that all entries up to `done` are handled and those up to `durable` are durable, except for the refused
    /// entries in `verdicts`, which ascend. Neither position ever moves back.
    pub fn finish(&mut self, done: u64, durable: u64, verdicts: &[(u64, u8)]) {
        debug_assert!(durable <= done, "a durable entry was handled");
        debug_assert!(done <= self.received, "a handled entry was received");
        self.done = self.done.max(done);
        self.durable = self.durable.max(durable);
        self.verdicts.extend(verdicts);
    }

    /// The first ack for a new link: the current positions, and all verdicts that the sender may have missed.
    #[must_use]
    pub fn ack(&self) -> CumulativeAck {
        CumulativeAck {
            done: self.done,
            kept: self.durable,
            verdicts: self.verdicts.iter().copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn frame(first: u64, count: u32, durable: u64) -> Frame {
        Frame {
            first,
            count,
            applied: 0,
            kept: durable,
            body: Bytes::new(),
        }
    }

    #[test]
    fn repeats_are_known_and_gaps_refused() {
        let mut incoming = Incoming::default();
        assert_eq!(incoming.handle_frame(&frame(1, 2, 0)), Ok(0));
        assert_eq!(incoming.handle_frame(&frame(1, 2, 0)), Ok(2));
        assert_eq!(incoming.handle_frame(&frame(3, 0, 0)), Ok(0));
        assert_eq!(incoming.handle_frame(&frame(3, 1, 0)), Ok(0));
        let (first, received) = (5, 3);
        assert_eq!(
            incoming.handle_frame(&frame(5, 1, 0)),
            Err(OutOfOrder { first, received })
        );
        assert_eq!(incoming.received(), 3);
        // a part of the frame was durable, and the rest was lost with the process
        let mut incoming = Incoming::new(2);
        assert_eq!(incoming.handle_frame(&frame(1, 5, 0)), Ok(2));
        assert_eq!(incoming.received(), 5);
    }

    #[test]
    fn a_receiver_below_the_floor_takes_the_floor_and_says_what_is_missing() {
        let mut incoming = Incoming::new(3);
        assert_eq!(incoming.handle_opening(2, 0), Ok(0));
        assert_eq!(incoming.handle_opening(7, 7), Ok(4));
        assert_eq!(incoming.ack().kept, 7);
        assert_eq!(incoming.handle_frame(&frame(8, 1, 7)), Ok(0));
        let (first, received) = (u64::MAX, 8);
        assert_eq!(
            incoming.handle_opening(u64::MAX, 0),
            Err(OutOfOrder { first, received })
        );
    }

    #[test]
    fn a_verdict_that_comes_after_its_entry_was_done_is_not_lost_with_the_link() {
        let mut incoming = Incoming::default();
        incoming
            .handle_frame(&frame(1, 2, 0))
            .expect("it is the first");
        // the sender receives this ack
        incoming.finish(2, 0, &[]);
        // this ack is lost with the link
        incoming.finish(2, 2, &[(2, 0x97)]);
        assert_eq!(incoming.handle_opening(0, 0), Ok(0));
        assert_eq!(incoming.ack().verdicts, [(2, 0x97)]);
    }

    #[test]
    fn verdicts_are_told_again_until_the_sender_has_them() {
        let mut incoming = Incoming::default();
        incoming
            .handle_frame(&frame(1, 9, 0))
            .expect("it is the first");
        incoming.finish(4, 2, &[(1, 0x97), (4, 0x80)]);
        incoming.finish(9, 9, &[(7, 0x97)]);
        assert_eq!(incoming.ack().verdicts, [(1, 0x97), (4, 0x80), (7, 0x97)]);
        assert_eq!(incoming.handle_opening(0, 1), Ok(0));
        assert_eq!(incoming.ack().verdicts, [(4, 0x80), (7, 0x97)]);
        incoming.handle_frame(&frame(10, 1, 6)).expect("it follows");
        let ack = incoming.ack();
        assert_eq!(
            (ack.done, ack.kept, &ack.verdicts[..]),
            (9, 9, &[(7, 0x97)][..])
        );
    }
}
