// SPDX-License-Identifier: Apache-2.0
//! Why messages are dropped, and how often.

/// Why a message did not reach a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum DropReason {
    /// The Message Expiry Interval passed before the message was sent.
    Expired,
    /// Larger than the client's Maximum Packet Size `[MQTT5-3.1.2-25]`, or than the largest MQTT packet.
    TooLarge,
    /// A QoS 0 message for a client with too many bytes waiting for its socket.
    OutBuffer,
    /// A QoS 0 message for a client with too many messages waiting for its socket.
    WritesPending,
    /// A QoS 0 message for a client that is not connected, or whose connection takes no messages now.
    Offline,
    /// The session's queue was full, and its oldest message was dropped.
    QueueFullOldest,
    /// The session's queue was full, and the new message was dropped.
    QueueFullNew,
    /// The session's queue was full, and the new message was refused. A publisher that still waits is told so.
    QueueFullRejected,
    /// The node had reached `memory-max`: a QoS 0 message for a slow reader, a new message for a queue, or a queued message
    /// that made room for a new one.
    MemoryMax,
    /// The session ended while it held the message, or before the message reached it. Also a message whose shared group had
    /// no member left. A clean session's messages in flight count only if they belong to a shared group.
    SessionEnded,
    /// The client answered PUBACK or PUBREC with an error.
    RefusedByClient,
    /// The store had no room for the message, for its retained copy, or for the packet id of its QoS 2 publisher.
    StoreFull,
    /// The outbox for the subscriber's node was full. The message was refused, or was an old entry that made room.
    OutboxFull,
    /// A peer refused a message from an outbox when no publisher waited for the message any more, for example because the
    /// peer's store was full.
    OutboxRefused,
    /// The message was in the outbox for a node that is no longer a member.
    NodeRemoved,
    /// The message could not follow its session to another node: it was in flight with QoS 2, or has no subscriber now. Also
    /// a message that a peer routed before the peer was declared dead, and that arrived too late.
    Stranded,
    /// The client's ACL rules forbid it to read the topic. Also a QoS 0 message for a client whose rules have expired and
    /// could not be renewed.
    NotAuthorized,
    /// A will was not published, because its client had connected again.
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

    /// Counts one dropped message.
    #[inline]
    pub fn count(&mut self, reason: DropReason) {
        self.add(reason, 1);
    }

    /// Counts several dropped messages.
    #[inline]
    pub fn add(&mut self, reason: DropReason, messages: u64) {
        self.by_reason[reason as usize] += messages;
        self.total += messages;
    }

    /// The number of messages dropped for `reason`.
    #[must_use]
    pub const fn of(&self, reason: DropReason) -> u64 {
        self.by_reason[reason as usize]
    }

    /// The number of messages dropped for any reason.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }
}
