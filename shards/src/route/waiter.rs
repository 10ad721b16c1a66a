// SPDX-License-Identifier: Apache-2.0
//! What can wait for another shard, another node or the store.

use corqtt_codec::MessageId;
use corqtt_port::ConnectionKey;
use corqtt_session::{AckKey, Receipt};
use corqtt_topics::ShardId;

use crate::slot::SessionSlot;

/// Something of this shard that waits for another one, or for the store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiter {
    /// An acknowledgement of a session.
    Ack {
        session: SessionSlot,
        generation: u32,
        key: AckKey,
    },
    /// CONNACK.
    Connect(ConnectionKey),
    /// A mark that is due to another shard.
    StreamAck(ShardId),
    /// An item of another node's stream that went on to another shard, or into the store.
    Item { from: ShardId, item: u64 },
    /// Whoever waits for that receipt.
    Receipt(Receipt),
    /// A message of a shared group goes to another member; when that one is kept too, or its client has it, the store has it no
    /// longer in this session.
    GroupMove {
        session: SessionSlot,
        generation: u32,
        seq: u64,
    },
    /// The same with one that another shard owed to this one: then there is no record of it any more.
    IntentDone(MessageId),
    /// The next operator who waits for a ban.
    Ban,
    /// The cluster, of the next session that was ended elsewhere.
    Dropped,
    /// The cluster, of the next will that was published.
    Will,
    /// The cluster, for the reply with this ticket.
    Reply(u64),
    /// The operator's request with this ticket.
    Operator(u64),
}
