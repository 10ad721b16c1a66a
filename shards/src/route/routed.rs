// SPDX-License-Identifier: Apache-2.0
//! Where a message comes from, and what has become of it while it is routed.

use std::sync::Arc;

use corqtt_codec::ReasonCode;
use corqtt_port::ConnectionKey;
use corqtt_port::routes::{Label, Serial};
use corqtt_port::store::Owed;
use corqtt_session::Receipt;
use corqtt_topics::{Asker, ShardId, Stamp};
use smallvec::SmallVec;

/// Where a message comes from, for going on with its source after a large fan-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A client's PUBLISH.
    Client(ConnectionKey),
    /// Another shard's batch.
    Shard(ShardId),
    /// The broker itself: wills and `$SYS`.
    Broker,
    /// An operator, who can be refused as a client can.
    Operator,
    /// An operator who removes a retained message. No subscriber gets the empty message.
    Removal,
}

impl Source {
    /// Who it is where filters are looked up in several steps.
    pub(crate) fn asker(self) -> Asker {
        let (slot, generation) = match self {
            Self::Client(key) => (key.slot, key.generation),
            // no connection has this slot
            Self::Shard(shard) => (u32::MAX, u32::from(shard.0)),
            Self::Broker | Self::Operator | Self::Removal => (u32::MAX, u32::MAX),
        };
        Asker {
            id: u64::from(generation) << 32 | u64::from(slot),
            is_patient: matches!(self, Self::Client(_)),
        }
    }
}

/// A will that another node may publish too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamedWill {
    pub(super) name: u64,
    /// The plain subscribers of this node have had it.
    pub(super) is_known: bool,
    /// What it is retained as, if not as of now.
    pub(super) stamp: Option<Stamp>,
}

/// What became of a message so far.
#[derive(Debug, Default)]
pub(crate) struct Routed {
    /// (lane, item) whose mark the publisher waits for.
    pub(crate) awaited: SmallVec<[(u8, u64); 2]>,
    /// Those of the lanes, a bit each, whose first item of these is only a copy of what is retained.
    pub(crate) retained_copies: u64,
    /// Persistent sessions of this shard have it: the publisher waits for the store's next batch.
    pub(crate) stored: bool,
    /// Only for these sessions, and not longer than until they have done with it.
    pub(crate) receipt: Option<Receipt>,
    /// Something else is in that batch too: it is waited for in any case.
    pub(crate) needs_commit: bool,
    /// Who gets it without being kept says by this that its client has it: until then its former place lasts.
    pub(crate) move_receipt: Receipt,
    /// Somebody will.
    pub(crate) awaits_client_ack: bool,
    /// It has a place in the queue of a session that is away, and stays there if no member who is connected has room for it.
    pub(crate) stays_with_member: bool,
    /// Members whose queue is full are passed over.
    pub(crate) skips_full_queues: bool,
    /// Shards that get it when its record is kept.
    pub(crate) intent: Option<Box<Owed>>,
    /// It is the broker's own, and the batch that gathers ends what the store had of it until now: a will, or a message that
    /// a session leaves over.
    pub(crate) is_move: bool,
    /// This shard is owed it by a record, and says in one commit with all that comes of it that it has it.
    pub(crate) has_intent: bool,
    /// It is QoS 2 of a publisher that is kept, and others have it: it gets past a store without room. Were it refused now, its
    /// publisher would repeat it (before 5.0), and that would be a new message to them.
    pub(crate) ignores_full_store: bool,
    /// Somebody wants it.
    pub(crate) matched: bool,
    /// A full queue refused it, or it could not be retained, and its publisher is to be told.
    pub(crate) refused: bool,
    /// It goes on in later turns; the source waits.
    pub(crate) continues: bool,
    /// It came from another node, where so many had passed it on, this one among them.
    pub(crate) passed_on: u8,
    /// What it is retained as, on whichever shard.
    pub(crate) retained: Option<Stamp>,
    /// Lanes, a bit each, in whose outbox the publisher waits for it.
    pub(crate) outboxes: u64,
    /// See [`Publish::index`].
    pub(crate) index: u64,
    pub(crate) label: Option<Arc<Label>>,
    /// It came from another node, and this shard commits its serial: all that comes of it is in that commit, or recorded there.
    pub(crate) has_watermark: bool,
    /// Its name, if it is a will that is published here and has one; else 0.
    pub(crate) will: u64,
    /// Its copies for offline sessions may wait in the store's backlog.
    pub(crate) is_broadcast: bool,
    /// Some of them do: its publisher waits behind the backlog.
    pub(crate) is_deferred: bool,
}

impl Routed {
    /// The serial of a will, for an entry that is to carry it.
    pub(crate) fn will_serial(&self, is_included: bool) -> Option<Serial> {
        (is_included && self.will != 0).then(|| Serial::of_will(self.will))
    }

    /// The one client that it is for, if it is relayed.
    #[inline]
    pub(crate) fn only(&self) -> Option<&Arc<str>> {
        self.label.as_ref()?.only.as_ref()
    }

    /// Its publisher may hear of it at once.
    #[inline]
    pub(crate) fn is_done(&self) -> bool {
        let waits = self.stored | self.continues | self.refused | (self.outboxes != 0);
        !waits && self.awaited.is_empty() && self.receipt.is_none() && self.intent.is_none()
    }

    /// The reason for PUBACK or PUBREC `[MQTT5-3.4.2-1] [MQTT5-3.5.2-1]`.
    pub(crate) const fn reason(&self) -> ReasonCode {
        if self.refused {
            ReasonCode::QUOTA_EXCEEDED
        } else if self.matched {
            ReasonCode::SUCCESS
        } else {
            ReasonCode::NO_MATCHING_SUBSCRIBERS
        }
    }
}

/// The shards of a set, from the lowest.
pub(crate) fn bits(mut set: u64) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let shard = (set != 0).then(|| set.trailing_zeros() as u8);
        set &= set.wrapping_sub(1);
        shard
    })
}
