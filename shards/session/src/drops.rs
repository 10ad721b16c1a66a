// SPDX-License-Identifier: Apache-2.0
//! Why messages are dropped, and how often.

/// Why a message did not reach a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum DropReason {
    /// Its expiry interval passed before it was sent.
    Expired,
    /// Larger than the client's Maximum Packet Size `[MQTT5-3.1.2-25]`.
    TooLarge,
    /// QoS 0 while the client reads too slowly.
    OutBuffer,
    /// QoS 0 while as many messages wait to be written as may.
    WritesPending,
    /// QoS 0 for a client that is not connected.
    Offline,
    /// The session's queue was full: the oldest one went.
    QueueFullOldest,
    /// The session's queue was full: the new one went.
    QueueFullNew,
    /// The session's queue was full: the new one went and its publisher was told.
    QueueFullRejected,
    /// The node held as much as it may (memory-max): QoS 0 for a slow reader, or for a queue, which counts as full.
    MemoryMax,
    /// The session ended with the message in its queue or in flight.
    SessionEnded,
    /// The client answered PUBACK or PUBREC with an error.
    RefusedByClient,
    /// Its store had no room for it.
    StoreFull,
    /// The outbox for the node of its session was full: it was refused, or was the oldest one there.
    OutboxFull,
    /// It was acknowledged from an outbox, and the node that it was kept for refused it: a queue or the store there was full.
    OutboxRefused,
    /// It lay in the outbox for a node that is no member any more.
    NodeRemoved,
    /// Its session began anew elsewhere while this node was down: it was in flight with QoS 2, or nobody subscribes to it now.
    /// Or it comes from a node that was adopted while it stood still, and its publisher is refused.
    Stranded,
    /// The client's rules forbid it to read the topic.
    NotAuthorized,
    /// A will came after its client had connected again.
    WillSuperseded,
}

/// Dropped messages by reason, counted since start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drops {
    by_reason: [u64; Self::REASONS.len()],
    total: u64,
}

impl Drops {
    /// All reasons with their names in metrics.
    pub const REASONS: [(DropReason, &'static str); 18] = [
        (DropReason::Expired, "expired"),
        (DropReason::TooLarge, "too-large"),
        (DropReason::OutBuffer, "out-buffer"),
        (DropReason::WritesPending, "writes-pending"),
        (DropReason::Offline, "offline"),
        (DropReason::QueueFullOldest, "queue-full-oldest"),
        (DropReason::QueueFullNew, "queue-full-new"),
        (DropReason::QueueFullRejected, "queue-full-rejected"),
        (DropReason::MemoryMax, "memory-max"),
        (DropReason::SessionEnded, "session-ended"),
        (DropReason::RefusedByClient, "refused-by-client"),
        (DropReason::StoreFull, "store-full"),
        (DropReason::OutboxFull, "outbox-full"),
        (DropReason::OutboxRefused, "outbox-refused"),
        (DropReason::NodeRemoved, "node-removed"),
        (DropReason::Stranded, "stranded"),
        (DropReason::NotAuthorized, "not-authorized"),
        (DropReason::WillSuperseded, "will-superseded"),
    ];

    /// Counts one.
    #[inline]
    pub fn count(&mut self, reason: DropReason) {
        self.add(reason, 1);
    }

    /// Counts some.
    #[inline]
    pub fn add(&mut self, reason: DropReason, messages: u64) {
        self.by_reason[reason as usize] += messages;
        self.total += messages;
    }

    /// How many for one reason.
    #[must_use]
    pub const fn of(&self, reason: DropReason) -> u64 {
        self.by_reason[reason as usize]
    }

    /// Over all reasons.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }
}
