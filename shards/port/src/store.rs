// SPDX-License-Identifier: Apache-2.0
//! What a shard has kept: batches of operations with a token, answered by "kept up to token".
//!
//! A shard has at most one batch on its way; what happens meanwhile gathers for the next, and what has come and gone by
//! then is in neither. The store makes the batches of all shards one ordered log. At a start the same operations come
//! back: each session with its terms, subscriptions, messages and packet ids, as if they had just been made.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId, PacketId, SubscribeOptions, Version};
use corqtt_session::Change;
use corqtt_topics::{ShardId, Stamp};

pub use crate::compat::Owed;
use crate::handover::ForwardingRecord;
use crate::outbox::OutboxEntry;
use crate::routes::Serial;

/// What the client id of a session and the filter of one of its subscriptions take together at most (bytes): they are the key of
/// what is kept.
pub const NAMES_BYTES_MAX: usize = 65_534;

/// The longest client id of a session that is kept (bytes): the number of a message stands behind it.
pub const CLIENT_ID_BYTES_MAX: usize = NAMES_BYTES_MAX - size_of::<u64>();

/// Numbers the batches of one shard, from 1, without gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A change to what outlives a connection. Only persistent sessions have any.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// The session exists with these terms, and has a connection.
    Session {
        /// Whose.
        client_id: Arc<str>,
        /// The terms.
        terms: Terms,
        /// Everything kept for that id before goes.
        fresh: bool,
    },
    /// Its connection is gone: from now on it expires.
    Left {
        /// Whose.
        client_id: Arc<str>,
        /// By the calendar, ms.
        at_ms: u64,
    },
    /// The session is over, and everything of it.
    SessionEnded {
        /// Whose.
        client_id: Arc<str>,
    },
    /// The session's will, or none any more.
    Will {
        /// Whose.
        client_id: Arc<str>,
        /// To be published after its delay.
        will: Option<Will>,
    },
    /// A subscription was made or replaced.
    Subscribed {
        /// Whose.
        client_id: Arc<str>,
        /// In full, with `$share/GROUP/`.
        filter: Box<str>,
        /// As granted, but for its retain handling: `Send` until the client has all that is retained for it, then `DontSend`.
        options: SubscribeOptions,
        /// Subscription identifier, 0 for none.
        subscription_id: u32,
    },
    /// A subscription is gone.
    Unsubscribed {
        /// Whose.
        client_id: Arc<str>,
        /// In full.
        filter: Box<str>,
    },
    /// A session's messages and packet ids.
    Changed {
        /// Whose.
        client_id: Arc<str>,
        /// What.
        change: Change,
    },
    /// A message is still to reach these shards, and nobody sends it again after a crash.
    Owed {
        /// The publisher of a QoS 2 message, and its packet id ([`Change::Received`] of the same batch); `None`: the broker
        /// itself, with a will or what a session left over, which is no longer kept elsewhere from this batch on.
        publisher: Option<(Arc<str>, PacketId)>,
        /// What, and for whom.
        owed: Box<IntentRecord>,
    },
    /// A shard has the effects of an [`Op::Owed`] in this batch.
    Settled {
        /// Which message.
        id: MessageId,
        /// Which shard.
        shard: ShardId,
    },
    /// A topic's retained message; an empty payload: none any more.
    Retained {
        /// What.
        message: Arc<Message>,
        /// The newest one counts.
        stamp: Stamp,
    },
    /// A client id is refused from now on, or no more.
    Ban {
        /// Which.
        client_id: Arc<str>,
        /// It is refused.
        banned: bool,
    },
    /// A message lies in the outbox for a peer.
    Posted(Box<OutboxEntry>),
    /// It does no more.
    Unposted {
        /// For whom.
        peer: u64,
        /// Which.
        id: MessageId,
    },
    /// This batch has the effects of a peer's message, and earlier ones those of all before it in its stream.
    Marked {
        /// Which.
        serial: Serial,
        /// By the calendar, ms: the marks of streams that have been silent longest are forgotten first.
        at_ms: u64,
    },
    /// The mark of a will is forgotten.
    Unmarked(Serial),
    /// A tenure is there, or is another.
    Tenure(Box<ForwardingRecord>),
    /// Nothing comes for it any more.
    TenureOver {
        /// Whose.
        client_id: Arc<str>,
        /// Which.
        until: u64,
    },
}

/// What a session was made with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Whose it is: the text of an [`Owner`](crate::auth::Owner).
    pub username: Option<Box<str>>,
    /// Of its last connection.
    pub version: Version,
    /// Seconds that it outlives a connection; `u32::MAX`: for ever.
    pub expiry_secs: u32,
}

/// A will, as CONNECT gave it.
#[derive(Clone, Debug, PartialEq)]
pub struct Will {
    /// What.
    pub message: Arc<Message>,
    /// Will Delay Interval, seconds.
    pub delay_secs: u32,
    /// Message Expiry Interval, counted from publication.
    pub expiry_secs: Option<u32>,
    /// See [`corqtt_session::Will::name`]. No store keeps it.
    pub name: u64,
}

/// Who is still to get a message.
#[derive(Clone, Debug, PartialEq)]
pub struct IntentRecord {
    /// Its name.
    pub id: MessageId,
    /// What.
    pub message: Arc<Message>,
    /// Keyed hash of the publisher's client id; 0 for the broker itself.
    pub publisher: u64,
    /// Shards, a bit each.
    pub shards: u64,
    /// Those of them whose plain subscribers want it.
    pub plain: u64,
    /// How many shards there were: a session belonged to shard `hash(client id) % of`.
    pub of: u8,
    /// Full filters of shared groups, and the shard that each was chosen for.
    pub groups: Vec<(Box<str>, ShardId)>,
    /// It is to be retained by one of the shards: by that of its topic, `hash(topic) % of`.
    pub retained: Option<Stamp>,
    /// See [`Publish::index`](crate::routes::Publish::index).
    pub index: u64,
    /// See [`Label::only`](crate::routes::Label::only).
    pub only: Option<Arc<str>>,
}

impl IntentRecord {
    /// The shards whose subscribers are to get it: another one may only have to retain it.
    #[must_use]
    pub fn receivers(&self) -> u64 {
        let chosen = self.groups.iter().map(|(_, shard)| shard.bit());
        chosen.fold(self.plain, |all, shard| all | shard)
    }
}

/// Shard to store. Bounded: one per shard. If it were dropped its acks would never leave; the clients send again on their
/// next connection.
#[derive(Clone, Debug)]
pub struct Batch {
    /// Its number.
    pub token: Token,
    /// In the order in which they happened.
    pub ops: Ops,
}

/// Operations in order, of which some may be gone again. They lie in pieces: a hundred thousand of them neither move when
/// there are more, nor does anybody go through them or give back tens of megabytes at once when they are handed over.
#[derive(Clone, Debug, Default)]
pub struct Ops {
    /// Of [`Self::PIECE`] places each, but for the last.
    pieces: Vec<Piece>,
    gone: usize,
    /// Of a piece of which all is gone: the next one begins in it.
    emptied: Vec<Option<Op>>,
}

#[derive(Clone, Debug, Default)]
struct Piece {
    /// Empty again once it was full and all of it is gone.
    ops: Vec<Option<Op>>,
    gone: usize,
}

impl Ops {
    const PIECE: usize = 1024;

    /// Appends one; its place.
    pub fn push(&mut self, op: Op) -> usize {
        if self
            .pieces
            .last()
            .is_none_or(|last| last.ops.len() == Self::PIECE || last.gone == Self::PIECE)
        {
            self.pieces.push(Piece {
                ops: std::mem::take(&mut self.emptied),
                gone: 0,
            });
        }
        if let Some(last) = self.pieces.last_mut() {
            last.ops.push(Some(op));
        }
        self.slots() - 1
    }

    /// What was at a place is gone.
    pub fn remove(&mut self, slot: usize) {
        self.take(slot);
    }

    /// As [`Self::remove`], and returns what was there.
    #[inline]
    pub fn take(&mut self, slot: usize) -> Option<Op> {
        let piece = self.pieces.get_mut(slot / Self::PIECE)?;
        let op = piece.ops.get_mut(slot % Self::PIECE)?.take()?;
        self.gone += 1;
        piece.gone += 1;
        if piece.gone == Self::PIECE {
            self.emptied = std::mem::take(&mut piece.ops);
            self.emptied.clear();
        }
        Some(op)
    }

    /// Those that are there and those that are gone.
    #[must_use]
    pub fn slots(&self) -> usize {
        let Some((last, full)) = self.pieces.split_last() else {
            return 0;
        };
        let last = if last.gone == Self::PIECE {
            Self::PIECE
        } else {
            last.ops.len()
        };
        full.len() * Self::PIECE + last
    }

    /// Those that are there.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots() - self.gone
    }

    /// None is there.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// In order.
    pub fn iter(&self) -> impl Iterator<Item = &Op> {
        self.pieces.iter().flat_map(|piece| &piece.ops).flatten()
    }
}

impl FromIterator<Op> for Ops {
    fn from_iter<T: IntoIterator<Item = Op>>(from: T) -> Self {
        let mut ops = Self::default();
        for op in from {
            ops.push(op);
        }
        ops
    }
}

/// Store to shard, through its inbox. Never dropped while both run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// All batches up to this one are kept.
    Kept(Token),
    /// There is no room (or there is again): what would take more is to be refused.
    Full(bool),
}

/// A shard's way to its store. A shard never waits in it.
pub trait Store: Send {
    /// False: sessions live in the shard alone, and no operations need to be made.
    fn records(&self) -> bool;
    /// Hands over a batch; the one before it was answered. The highest token kept, where that is known at once; else it
    /// comes through the inbox.
    fn put(&mut self, batch: Batch) -> Option<Token>;
}

/// Sessions end with the process: a message is kept when it is in the shard's queue.
#[derive(Debug, Default)]
pub struct Memory;

impl Store for Memory {
    fn records(&self) -> bool {
        false
    }

    fn put(&mut self, batch: Batch) -> Option<Token> {
        Some(batch.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_stay_in_order_whatever_goes() {
        let op = |number| Op::Ban {
            client_id: format!("{number}").into(),
            banned: true,
        };
        for count in [0, 1, Ops::PIECE, 3 * Ops::PIECE + 1] {
            let mut ops: Ops = (0..count).map(op).collect();
            assert_eq!((ops.slots(), ops.len()), (count, count));
            for slot in (0..count).step_by(2) {
                ops.remove(slot);
                // it is gone already
                ops.remove(slot);
            }
            ops.remove(count);
            assert_eq!((ops.slots(), ops.len()), (count, count / 2));
            assert!(
                ops.iter()
                    .cloned()
                    .eq((0..count).skip(1).step_by(2).map(op))
            );
            assert_eq!(ops.is_empty(), count < 2);
        }
    }
}
