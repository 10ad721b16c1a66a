// SPDX-License-Identifier: Apache-2.0
//! The limits that can be reached, and how often each was.

use corqtt_session::Cause;

macro_rules! limits {
    ($($(#[$doc:meta])* $limit:ident $name:literal, $cause:expr;)*) => {
        /// A limit that was reached.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(usize)]
        pub enum Limited {
            $($(#[$doc])* $limit,)*
        }

        impl Limited {
            /// All limits with their names in metrics and in the log. Most limits with a setting have the setting's name.
            pub const REASONS: [(Self, &'static str); [$($name),*].len()] = [$((Self::$limit, $name),)*];

            /// `None`: the limit is the state of the node, which reports it as a problem of its own, or it only paces
            /// publishers.
            #[must_use]
            pub const fn cause(self) -> Option<Cause> {
                match self {
                    $(Self::$limit => $cause,)*
                }
            }
        }
    };
}

limits! {
    /// A connection was refused: there are too many.
    Connections "connections", Some(Cause::ConnectionLimit);
    /// A connection was refused: its listener has too many.
    ListenerConnections "max-connections", Some(Cause::ConnectionLimit);
    /// A connection was refused: its address has too many.
    ConnectionsPerIp "connections-per-ip", Some(Cause::ConnectionLimit);
    /// A CONNECT was refused by `connect-rate`, or a QUIC connection because too many have not opened a stream yet.
    ConnectRate "connect-rate", Some(Cause::ConnectionLimit);
    /// A connection was closed: its handshake and CONNECT, including the answer, took longer than `connect-timeout`.
    ConnectTimeout "connect-timeout", Some(Cause::ConnectTimeout);
    /// A listener paused, or a QUIC stream was refused, usually because the process has no file descriptors left.
    Descriptors "descriptors", Some(Cause::ConnectionLimit);
    /// The node has reached `memory-max`.
    MemoryMax "memory-max", None;
    /// A connection was refused because of `memory-max`.
    MemoryConnections "memory-max-connection", Some(Cause::ConnectionLimit);
    /// A connection was closed because of `memory-max`: its incomplete input took 1 KiB or more, or it began a large
    /// CONNECT.
    MemoryReads "memory-max-read", Some(Cause::ClientLimit);
    /// A connection was closed because of `memory-max`: its client had long read none of its output.
    MemoryWrites "memory-max-write", Some(Cause::ClientLimit);
    /// A message was not retained: retained messages have used their share of `memory-max`, or it is large and memory is
    /// full.
    MemoryRetained "memory-max-retained", Some(Cause::RetainedLimit);
    /// A filter of a SUBSCRIBE was refused because of `memory-max`: the filter was long, or the client had many.
    MemorySubscriptions "memory-max-subscription", Some(Cause::SubscriptionOverQuota);
    /// A connection is not read for a moment: its client published too much in this second.
    PublishRate "publish-rate", Some(Cause::PublishRate);
    /// A connection is not read: this node is cut off from its cluster, and its client published with QoS 1 or 2.
    Lease "lease", None;
    /// A PUBLISH with QoS 1 or 2 was matched without a lease, as `minority-publish` allows.
    LeasePublish "lease-publish", None;
    /// A clean session's SUBACK or UNSUBACK did not wait for the routes, because this node is cut off from its cluster.
    /// Other nodes may not know of the change.
    LeaseSubscribe "lease-subscribe", None;
    /// A CONNECT was refused: too many of this node's changes wait to be proposed to the cluster.
    ClusterBehind "cluster-behind", Some(Cause::Unavailable);
    /// A filter of a SUBSCRIBE was refused: the client has too many subscriptions.
    Subscriptions "subscriptions", Some(Cause::SubscriptionOverQuota);
    /// A message was not retained: there are too many.
    RetainedMessages "retained-messages", Some(Cause::RetainedLimit);
    /// A message was not retained: there are too many bytes.
    RetainedBytes "retained-bytes", Some(Cause::RetainedLimit);
    /// A connection was closed because of `memory-max`: it had many QoS 2 messages without PUBREL.
    MemoryReceived "memory-max-received", Some(Cause::ClientLimit);
    /// The topic of a PUBLISH or a will, or a filter, had too many levels.
    TopicLevels "topic-levels", Some(Cause::ClientLimit);
    /// A connection was closed: its topic aliases take too much.
    AliasBytes "alias-bytes", Some(Cause::ClientLimit);
    /// A connection was closed: it announced a packet that is too large.
    PacketSize "maximum-packet-size", Some(Cause::PacketTooLarge);
    /// A connection was closed: it had more messages unacknowledged than our Receive Maximum.
    ReceiveMaximum "receive-maximum", Some(Cause::ClientLimit);
    /// A PUBLISH with QoS 1 or 2 waits with its connection: much is queued for a peer that it goes to.
    PeerBehind "peer-behind", None;
    /// A PUBLISH with QoS 1 or 2 waits with its connection: much is queued for the store.
    StoreBehind "store-behind", None;
    /// A CONNACK did not wait until its will was safe: the store is full or stalled, or this node is cut off from its cluster.
    WillUnstored "will-unstored", None;
}

impl Limited {
    /// The limits at which a message or a subscription is lost.
    pub const LOSING: [Self; 7] = [
        Self::RetainedMessages,
        Self::RetainedBytes,
        Self::MemoryRetained,
        Self::MemorySubscriptions,
        Self::Subscriptions,
        Self::TopicLevels,
        Self::PacketSize,
    ];

    /// Its name in metrics and in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::REASONS[self as usize].1
    }
}

/// How often each limit was reached since start. Single writer: the shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LimitCounts([u64; Limited::REASONS.len()]);

impl LimitCounts {
    pub(crate) const fn count(&mut self, reason: Limited) {
        self.0[reason as usize] += 1;
    }

    /// Each limit's name and count.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Limited::REASONS
            .iter()
            .map(|(reason, name)| (*name, self.0[*reason as usize]))
    }
}
