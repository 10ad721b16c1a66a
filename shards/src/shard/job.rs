// SPDX-License-Identifier: Apache-2.0
//! Work that is split over several turns.

use corqtt_port::ConnectionKey;
use corqtt_port::copies::Difference;
use corqtt_session::Leftover;
use corqtt_topics::{ClientKey, Survey};

use crate::slot::SessionSlot;

/// Whose messages go to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Former {
    /// A session that its client has left.
    Member {
        session: SessionSlot,
        generation: u32,
    },
    /// One that is over; `is_one_commit`: the batch that tells the store so waits for the last of them.
    Ended { is_one_commit: bool },
}

impl Former {
    pub(crate) fn member(self) -> Option<ClientKey> {
        match self {
            Self::Member { session, .. } => Some(session.key()),
            Self::Ended { .. } => None,
        }
    }
}

/// Something that takes several turns. Each of its steps is some 100 to 200 microseconds at most.
#[derive(Debug)]
pub(crate) enum Job {
    /// A long SUBSCRIBE or UNSUBSCRIBE, a PUBLISH that thousands of filters match, or a CONNECT whose client is still heard
    /// out; its connection is not decoded meanwhile.
    Packet(ConnectionKey),
    /// Subscriptions of a session that is over; its slot is not used again before.
    End(SessionSlot),
    /// Messages that a session left over.
    Redispatch { left: Leftover, from: Former },
    /// Wills of the sessions from this slot on, while the broker goes down.
    Wills(usize),
    /// What another node may lack of the retained messages.
    Survey(Repair),
}

/// What a node may lack, as far as it was sent.
#[derive(Debug)]
pub(crate) struct Repair {
    pub(crate) difference: Difference,
    pub(crate) survey: Survey,
}
