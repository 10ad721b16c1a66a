// SPDX-License-Identifier: Apache-2.0
//! One client's protocol state, without input or output.
//!
//! ```text
//!   packets of the client ──► handle_*  ─┐                  ┌─► Output (bytes for its socket)
//!   messages of others    ──► deliver   ─┼──►  Session  ────┼─► values: what to route, what was dropped
//!   answers of the shard  ──► release   ─┘                  └─► poll_deadline (expiry, will delay)
//! ```
//!
//! * A session outlives its connections. [`Session::open`] begins a connection and [`Session::close`] ends it. In between,
//!   packets are written to the connection's [`Output`], which the caller passes in.
//! * Packet ids of the two directions are separate spaces `[MQTT-2.3.1-4] [MQTT5-2.2.1-4]`: the client's ids are in
//!   `inbound`, the broker's in `outbound`.
//! * An acknowledgement may wait for *answers*: confirmations from the store, other shards or peers. However late those
//!   come, acknowledgements leave in the order of their packets `[MQTT-4.6.0-2] [MQTT-4.6.0-3] [MQTT5-4.6.0-2]
//!   [MQTT5-4.6.0-3]`. SUBACK and UNSUBACK have a separate order.
//! * A *durable* session is one whose changes are recorded in a store. If it is also *paged*, the store alone
//!   holds most of a long queue.
//! * Times are arguments ([`Now`]); nothing here reads a clock.
#![forbid(unsafe_code)]

mod alias;
mod causes;
mod deliver;
mod drops;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod held;
mod inbound;
mod journal;
mod kind;
mod lazy;
mod leftover;
mod memberships;
mod outgoing;
mod output;
mod pace;
mod packet_ids;
mod rewriting;
mod session;
mod spare;
#[cfg(test)]
mod tests;
mod transfer;
mod view;
mod will;
mod window;

pub use causes::{Cause, DropReason, Explanation, Threshold, Unit};
pub use deliver::{Delivered, Grant, PAGED_ENTRY_BYTES, StoredRange, Unsent, WantedPage};
pub use deliver::{DoneJob, HeldJob, LOOK_AHEAD_MESSAGES, Peeked, RETRY_TOPIC, SinkCopy};
pub use drops::Drops;
pub use held::{Counted, Held, held_bytes, message_bytes};
pub use inbound::{AckKey, AckRing, FEWER_RECEIVED, Inbound, PublishTopic, Violation};
pub use journal::{Change, Changes, Delivery, Effect};
pub use kind::{SessionKind, SpoolName};
pub use leftover::Leftover;
pub use memberships::{MemberMemory, member_bytes};
pub use outgoing::{Frame, Outgoing, Receipt};
pub use output::{Output, SHARED_PAYLOAD_BYTES_MIN};
pub use rewriting::TopicMemo;
pub use session::{Closed, Deadline, Opening, Session};
pub use spare::{recycle, share};
pub use transfer::TransferredMessage;
pub use view::View;
pub use will::Will;
pub use window::Window;

/// The two clocks, read once per turn by the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds of a clock that never goes back and counts suspended time (CLOCK_BOOTTIME).
    pub mono_ms: u64,
    /// Calendar time: milliseconds since 1970. Setting the machine's clock while the broker runs does not affect this time.
    pub wall_ms: u64,
}

/// What a full session queue does with the next message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueFull {
    /// The oldest messages are dropped to make room. If that cannot make room, the new message is dropped instead.
    #[default]
    DropOldest,
    /// The new message is dropped.
    DropNew,
    /// The new message is dropped, and its publisher gets 0x97 Quota exceeded (MQTT 3: a closed connection). For the
    /// exceptions, see `Outgoing::set_accepted` and `Outgoing::set_acknowledged`.
    Reject,
    /// The new message is dropped and the subscriber is disconnected. The queue stays as it is.
    Disconnect,
}

/// Bounds that every session of a broker has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Messages in flight to a client, 1 to 65,535. The client's Receive Maximum may be lower.
    pub inflight_max: u16,
    /// Messages in a session's queue; 0: no limit.
    pub queue_messages_max: usize,
    /// Bytes in a session's queue; 0: no limit.
    pub queue_bytes_max: usize,
    pub queue_full: QueueFull,
    /// When more bytes than this wait for the socket, QoS 0 messages are dropped and QoS 1 and 2 messages stay in the queue.
    pub out_buffer_bytes_max: usize,
    /// As `out_buffer_bytes_max`, once this many messages wait for the socket.
    pub writes_pending_max: usize,
    /// The node has reached `memory-max`: every queue counts as full, and QoS 0 for slow readers is dropped sooner. The
    /// shard updates this flag at run time.
    pub memory_full: bool,
    /// Whether members of shared groups may take more messages. The shard updates this at run time.
    pub member_memory: MemberMemory,
    /// The store may have lost its last commits in a crash: see [`Session::free_again`] and
    /// [`Session::go_on_with_packet_id`].
    pub store_lags: bool,
    /// QoS 1 and 2 messages that an MQTT 5 client may have unacknowledged (our Receive Maximum).
    pub receive_maximum: u16,
    /// The highest topic alias that a client may use (our Topic Alias Maximum).
    pub topic_alias_maximum: u16,
    /// Memory for a connection's topic aliases in each direction. An alias counts 64 bytes plus its topic.
    pub alias_bytes_max: usize,
}

/// The most memory for a connection's topic aliases in each direction while `memory-max` is reached.
const FEW_ALIAS_BYTES: usize = 4 << 10;

impl Limits {
    /// The current memory limit for a connection's topic aliases in each direction.
    pub(crate) fn alias_bytes(&self) -> usize {
        if self.memory_full {
            self.alias_bytes_max.min(FEW_ALIAS_BYTES)
        } else {
            self.alias_bytes_max
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            inflight_max: 8192,
            queue_messages_max: 100_000,
            queue_bytes_max: 64 << 20,
            queue_full: QueueFull::DropOldest,
            out_buffer_bytes_max: 1 << 20,
            writes_pending_max: 8192,
            memory_full: false,
            member_memory: MemberMemory::Plentiful,
            store_lags: false,
            receive_maximum: 1024,
            topic_alias_maximum: 65_535,
            alias_bytes_max: 64 << 10,
        }
    }
}
