// SPDX-License-Identifier: Apache-2.0
//! The hello that both ends of a link exchange, and the reasons to refuse a peer.

use std::net::SocketAddr;
use std::num::NonZeroU64;

use compact_str::CompactString;
use corqtt_quic::Link;
use serde::{Deserialize, Serialize};

use crate::entry::NodeId;
use crate::level::ProtocolLevel;
use crate::raft::Peers;

/// The format version of a hello. It keeps nodes from linking that could not read each other's entries or streams.
const VERSION: u8 = 2;
/// The reason for refusing a peer below the cluster's protocol level. Both ends log this text.
pub(super) const TOO_OLD: &str = "a node of an older release than the cluster's protocol level allows; upgrade that node to the release of the others";
/// The reason for refusing a peer below [`ProtocolLevel::MINIMUM`]. Both ends log this text.
const TOO_FAR_BEHIND: &str = "a node of a release before 0.7.0, from which a cluster cannot be upgraded node by node; stop all nodes, and then start them on the new release";

/// How a node introduces itself at the beginning of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) name: CompactString,
    pub(crate) cluster: Option<NonZeroU64>,
    /// The address at which the node accepts links.
    pub(crate) links: SocketAddr,
    /// The highest protocol level that the node speaks. It follows the other fields. A hello without it is read too, so that
    /// its sender learns why it is refused.
    #[serde(skip)]
    pub(crate) level: ProtocolLevel,
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(&(self, self.level), vec![VERSION])
            .expect("a hello is a plain value")
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (hello, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        let level = rest.first().copied().map(ProtocolLevel).unwrap_or_default();
        Some(Self { level, ..hello })
    }

    /// Why this node must refuse the sender of `other`, in a cluster at protocol `level`; `None` if the two may link.
    pub(super) fn refusal(&self, other: &Self, level: ProtocolLevel) -> Option<&'static str> {
        if self.node == other.node {
            return Some("this node itself");
        }
        match (self.cluster, other.cluster) {
            (Some(own), Some(its)) if own != its => Some("a node of another cluster"),
            _ if other.level < ProtocolLevel::MINIMUM => Some(TOO_FAR_BEHIND),
            _ if other.level < level => Some(TOO_OLD),
            _ => None,
        }
    }
}

/// The cluster id that a peer named when its link began. `Some(None)`: the peer had no cluster. `None`: there is no link.
pub(super) fn cluster_of(peers: &Peers, peer: NodeId) -> Option<Option<NonZeroU64>> {
    Some(Hello::decode(peers.link(peer)?.answer())?.cluster)
}

/// The highest protocol level that the other end of a link speaks.
pub(super) fn level_of(link: &Link) -> ProtocolLevel {
    Hello::decode(link.answer()).map_or_default(|hello| hello.level)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64, cluster: u64) -> Hello {
        Hello {
            node: NodeId::new(node).expect("not 0"),
            name: "node".into(),
            cluster: NonZeroU64::new(cluster),
            links: SocketAddr::from(([127, 0, 0, 1], 1)),
            level: ProtocolLevel::SUPPORTED,
        }
    }

    #[test]
    fn a_hello_of_another_cluster_is_refused() {
        let refusal = |cluster| hello(1, 7).refusal(&hello(2, cluster), ProtocolLevel::INITIAL);
        let expected = [None, None, Some("a node of another cluster")];
        assert_eq!([0, 7, 8].map(refusal), expected);
    }

    #[test]
    fn a_peer_below_the_minimum_is_refused_whatever_the_stored_level() {
        let bytes = hello(2, 7).encode();
        assert_eq!(Hello::decode(&bytes), Some(hello(2, 7)));
        let without_level = Hello::decode(&bytes[..bytes.len() - 1]).expect("a hello");
        let just_below = Hello {
            level: ProtocolLevel(ProtocolLevel::MINIMUM.0 - 1),
            ..hello(2, 7)
        };
        for old in [without_level, just_below] {
            for stored in [ProtocolLevel::INITIAL, ProtocolLevel::SUPPORTED] {
                assert_eq!(hello(1, 7).refusal(&old, stored), Some(TOO_FAR_BEHIND));
            }
        }
    }

    #[test]
    fn a_peer_of_the_previous_release_is_welcome_until_the_level_has_risen() {
        let level = ProtocolLevel::MINIMUM;
        let previous = Hello {
            level,
            ..hello(2, 7)
        };
        let refusal = |level| hello(1, 7).refusal(&previous, level);
        assert_eq!(refusal(level), None);
        assert_eq!(refusal(ProtocolLevel(level.0 + 1)), Some(TOO_OLD));
    }
}
