// SPDX-License-Identifier: Apache-2.0
//! The entries of the Raft log, and their encoding.
//!
//! Postcard encodes fields and variants by position, so their order must never change.

use std::num::NonZeroU64;
use std::time::Duration;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use crate::level::ProtocolLevel;

/// A node's Raft id. It is drawn at random once, stored in the Raft directory, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub NonZeroU64);

impl NodeId {
    /// Returns `None` for 0, which is not a valid id.
    #[must_use]
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }
}

/// Numbers one run of a node, from a start to its stop or declared death. The counter is stored in the Raft directory, so a
/// later run has a greater number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// A node's interest in one topic filter. Each value is complete and replaces the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Want {
    /// Interest in a filter that is not a shared subscription.
    Plain {
        /// A persistent session subscribes with QoS above 0, so a publisher's acknowledgement waits for this node.
        persistent: bool,
    },
    /// The node's members of a shared subscription group.
    Group {
        /// Connected members on shards where no member meets the condition of `persistent`. They are gone if the node dies.
        clean: u32,
        /// Connected members on the other shards. They count as offline if the node dies.
        kept: u32,
        /// Members with persistent sessions that are not connected.
        offline: u32,
        /// At least one member has a persistent session and subscribes with QoS above 0.
        persistent: bool,
    },
}

/// A will, replicated so that another node can publish it if the client's node dies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// Seconds from the end of the connection until the will is published. For a redirected client, the time that it has to
    /// reconnect.
    pub delay_secs: u32,
    /// The will message as [`crate::encode_will`] encodes it.
    pub message: Vec<u8>,
}

/// One change of a node's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delta {
    /// Sets or removes the node's route for a filter.
    Route {
        /// The whole filter, `$share/GROUP/` included.
        filter: CompactString,
        /// `None` removes the route.
        want: Option<Want>,
    },
    /// A client with a clean session has connected. The node admitted the client without waiting for a claim.
    Connected {
        client_id: CompactString,
        /// The client's login key (the user name or client id under which it has logged in), if it has one.
        user: Option<CompactString>,
        /// The number that the node gave the connection. A later connection of the same process has a greater number.
        connection: u64,
        /// The log index that the node had applied when it admitted the client.
        since: u64,
        /// The node's wall-clock time of the admission (ms). It orders two connections of one client id if neither node knew
        /// of the other connection.
        at_ms: u64,
    },
    /// A client's connection has ended. A clean session's row is removed; a persistent session's row stays.
    Disconnected {
        client_id: CompactString,
        /// The number that the node gave the connection.
        connection: u64,
    },
    /// The node has deleted a persistent session, or its copy of one that another node holds.
    Ended {
        client_id: CompactString,
        /// The `epoch` (a log index) of the session's row, or of the `Output::Ended` that ordered the deletion.
        epoch: u64,
    },
    /// Sets the will that another node publishes if this node dies. A `will` of `None` removes the row.
    Will {
        client_id: CompactString,
        will: Option<Will>,
    },
    /// The node has published or cancelled a *due* will (one that the tables gave it to publish), so the will's row can go.
    WillSent {
        id: WillId,
        client_id: CompactString,
    },
    /// The node has committed the results of publishing a will.
    WillPublished {
        client_id: CompactString,
        /// The id that the will's copies carry.
        name: u64,
        /// The log index that the node had applied when it matched the will against the routes; 0 for QoS 0.
        index: u64,
        /// An upper bound on the will's timestamp as a retained message (ns).
        stamp_ns: u64,
    },
    /// A client has its CONNACK, so no node may deliver these wills any more.
    WillsSuperseded {
        client_id: CompactString,
        /// The ids of the wills of the client's earlier connections.
        names: Vec<u64>,
    },
    /// The node has received a will from a silent member that hand-overs have gone on without, and publishes the will again.
    WillReissued {
        /// The will's row.
        id: WillId,
        client_id: CompactString,
    },
}

impl Delta {
    /// See [`Entry::version`].
    const fn version(&self) -> u8 {
        match self {
            Self::WillPublished { .. }
            | Self::WillsSuperseded { .. }
            | Self::WillReissued { .. } => 2,
            _ => 1,
        }
    }
}

/// Identifies the row of a will in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WillId {
    /// The node that the will's client was connected to.
    pub node: NodeId,
    /// That node's incarnation.
    pub boot: Incarnation,
    /// The log index of the entry that announced the will.
    pub index: u64,
    /// The position of the will among that entry's deltas, from 0.
    pub delta: u32,
}

/// Rows that one incarnation of a node announces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rows {
    /// One part of the *series*: the complete set of rows that a node announces when an incarnation begins. The first part
    /// ends the node's previous incarnation. The last part removes the node's old rows that no part has repeated.
    Series {
        /// The part's position in the series, from 0.
        part: u32,
        is_last: bool,
        /// The persistent sessions in the node's store: client id, login key and expiry interval (s).
        sessions: Vec<(CompactString, Option<CompactString>, u32)>,
        /// Routes, wills, and clients that connected before the node had joined.
        deltas: Vec<Delta>,
    },
    /// Changes of the node's rows after its series.
    Deltas {
        /// The sequence number of the first delta in this entry. Each incarnation counts from 1.
        first: u64,
        deltas: Vec<Delta>,
    },
}

/// A node's request to own a client id. The client's CONNACK waits for the verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The node that the client has connected to.
    pub node: NodeId,
    /// The incarnation of `node`.
    pub boot: Incarnation,
    /// The claim's sequence number in this incarnation, from 1. A repeated claim gets the same verdict again.
    pub number: u64,
    /// The node has received the verdicts of all its claims below this number, so the tables can forget those verdicts.
    pub answered: u64,
    pub client_id: CompactString,
    /// The client's login key (the user name or client id under which it has logged in), if it has one.
    pub user: Option<CompactString>,
    /// The number that the node gave the connection. A later connection of the same process has a greater number.
    pub connection: u64,
    /// The node's wall-clock time of the CONNECT (ms).
    pub at_ms: u64,
    /// The CONNECT's Clean Start flag, which ends an existing session.
    pub clean_start: bool,
    /// The Session Expiry Interval (s). With 0 the session ends with the connection.
    pub expiry_secs: u32,
}

/// Timeouts that the founder fixes for all nodes of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// The leader declares a node dead after this much silence.
    pub dead_node: Duration,
    /// How long a node may trust its tables, counted from its request to the leader.
    pub lease: Duration,
}

/// `dead_node` is at least this many leases, so that no node is declared dead while it holds a lease.
const LEASES_PER_DEATH: u32 = 3;

impl Timeouts {
    /// Whether `dead_node` is long enough for `lease`. No cluster is founded otherwise.
    #[must_use]
    pub fn are_possible(&self) -> bool {
        self.dead_node >= LEASES_PER_DEATH * self.lease
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// Sets the cluster's id and timeouts. Refused if they are set already, or if `Timeouts::are_possible` is false.
    Founded {
        /// The cluster's id, drawn at random by the founder.
        cluster: NonZeroU64,
        timeouts: Timeouts,
    },
    /// Makes a node a member. Refused if another member has the name, or the cluster is full.
    Joined { node: NodeId, name: CompactString },
    /// A node announces rows: its routes, clients, sessions and wills.
    Rows {
        node: NodeId,
        /// The incarnation of `node`.
        boot: Incarnation,
        rows: Rows,
    },
    /// A node claims a client id.
    Claim(Claim),
    /// Withdraws a claim whose answer came too late. A claim that was applied before this entry keeps its verdict.
    Unclaimed {
        node: NodeId,
        /// The incarnation of `node`.
        boot: Incarnation,
        /// The [`Claim::number`] of the withdrawn claim.
        number: u64,
    },
    /// Ends a node's incarnation. The leader proposes this for a silent node, and a stopping node for itself.
    NodeDead {
        node: NodeId,
        /// The incarnation that ends.
        boot: Incarnation,
    },
    /// Removes a member with its routes and sessions; other nodes publish its wills. Refused if the node has begun another
    /// incarnation meanwhile.
    NodeRemoved {
        node: NodeId,
        /// The node's last incarnation; `None` if the node never announced its rows.
        boot: Option<Incarnation>,
    },
    /// Bans a client id, or lifts the ban.
    Ban {
        client_id: CompactString,
        /// False lifts the ban.
        is_banned: bool,
    },
    /// Begins the hand-over of a session. Until the hand-over ends, only a claim with Clean Start is granted for the client.
    /// This entry's index identifies the hand-over.
    Freeze {
        client_id: CompactString,
        /// The new holder.
        node: NodeId,
        /// The incarnation of `node`.
        boot: Incarnation,
    },
    /// Advances or ends a hand-over. Refused if that hand-over has already ended.
    HandOver {
        client_id: CompactString,
        /// The index of the hand-over's [`Entry::Freeze`].
        began: u64,
        stage: Stage,
    },
    /// Records that a node has been silent for at least `holder-timeout`, or is heard again. While a node is down, the
    /// clients of its sessions may begin new sessions on other nodes.
    HolderDown {
        node: NodeId,
        /// The node's last incarnation.
        boot: Incarnation,
        /// False: the node is heard again.
        is_down: bool,
    },
    /// A dead node's sessions have all moved or ended. The node's routes are removed, so no more messages are queued for it.
    Adopted {
        node: NodeId,
        /// The index of the entry that ended the node's incarnation.
        died_at: u64,
        /// No message can come from the node's store any more. Either its adopter has emptied the outboxes from and to the
        /// node, or the node emptied its own store when it stopped.
        is_wound_up: bool,
    },
    /// Every member speaks this level, and the cluster uses it from now on. A level that is not higher than the
    /// cluster's has no effect, so hand-overs use the entry to get a log index.
    ProtocolLevel(ProtocolLevel),
    /// Entries for different clients, applied in order at one log index.
    Batch(Vec<ClientEntry>),
    /// Compares and sets a [`crate::Record`].
    SetRecord {
        key: CompactString,
        value: Vec<u8>,
        /// The record's expected version; 0 for a new record. Not checked if the record already has `value`.
        replaces: u64,
    },
    /// Hand-overs went on without a silent member.
    Bypassed {
        /// The silent member.
        node: NodeId,
        /// The old holder of the moving sessions, which forwards the member's late messages.
        holder: NodeId,
    },
    /// [`Self::Claim`] of a CONNECT with a will.
    ClaimWithWill {
        claim: Claim,
        /// The id that the will's copies are going to carry.
        name: u64,
    },
    /// [`Self::NodeDead`], and in the same step the node's store is taken from it.
    NodeFailed {
        node: NodeId,
        /// The incarnation that ends.
        boot: Incarnation,
        /// The node whose replica becomes the store's leader.
        adopter: NodeId,
    },
}

/// A part of an [`Entry::Batch`]. Each variant has the effect of the [`Entry`] of the same name.
///
/// All entries of a batch are applied with the batch's index. That index becomes a session's epoch or names a hand-over, and
/// both are only compared among entries of the same client. A batch therefore holds at most one entry for each client id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientEntry {
    /// See [`Entry::Claim`].
    Claim(Claim),
    /// See [`Entry::Unclaimed`].
    Unclaimed {
        /// The node that made the claim.
        node: NodeId,
        /// The incarnation of `node`.
        boot: Incarnation,
        /// The claim's number.
        number: u64,
    },
    /// See [`Entry::Ban`].
    Ban {
        client_id: CompactString,
        /// False lifts the ban.
        is_banned: bool,
    },
    /// See [`Entry::Freeze`].
    Freeze {
        /// The client whose session moves.
        client_id: CompactString,
        /// The new holder.
        node: NodeId,
        /// The incarnation of `node`.
        boot: Incarnation,
    },
    /// See [`Entry::HandOver`].
    HandOver {
        /// The client whose session moves.
        client_id: CompactString,
        /// The index of the hand-over's first entry.
        began: u64,
        stage: Stage,
    },
    /// See [`Entry::ClaimWithWill`].
    ClaimWithWill {
        claim: Claim,
        /// The will's id.
        name: u64,
    },
}

impl ClientEntry {
    /// The client whose rows the entry may change.
    pub(crate) const fn client_id(&self) -> Option<&CompactString> {
        match self {
            Self::Claim(Claim { client_id, .. })
            | Self::ClaimWithWill {
                claim: Claim { client_id, .. },
                ..
            }
            | Self::Ban { client_id, .. }
            | Self::Freeze { client_id, .. }
            | Self::HandOver { client_id, .. } => Some(client_id),
            Self::Unclaimed { .. } => None,
        }
    }

    /// An estimate of the entry's size in the log.
    pub(crate) fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 40;
        let user = match self {
            Self::Claim(claim) | Self::ClaimWithWill { claim, .. } => claim.user.as_ref(),
            _ => None,
        };
        let names = self.client_id().into_iter().chain(user);
        FIXED_BYTES + names.map(CompactString::len).sum::<usize>()
    }
}

impl From<ClientEntry> for Entry {
    fn from(entry: ClientEntry) -> Self {
        match entry {
            ClientEntry::Claim(claim) => Self::Claim(claim),
            ClientEntry::ClaimWithWill { claim, name } => Self::ClaimWithWill { claim, name },
            ClientEntry::Unclaimed { node, boot, number } => Self::Unclaimed { node, boot, number },
            ClientEntry::Ban {
                client_id,
                is_banned,
            } => Self::Ban {
                client_id,
                is_banned,
            },
            ClientEntry::Freeze {
                client_id,
                node,
                boot,
            } => Self::Freeze {
                client_id,
                node,
                boot,
            },
            ClientEntry::HandOver {
                client_id,
                began,
                stage,
            } => Self::HandOver {
                client_id,
                began,
                stage,
            },
        }
    }
}

impl Entry {
    pub(crate) const fn death(node: NodeId, boot: Incarnation) -> Self {
        Self::NodeDead { node, boot }
    }

    pub(crate) const fn removal(node: NodeId, boot: Option<Incarnation>) -> Self {
        Self::NodeRemoved { node, boot }
    }

    /// The oldest format version that has this kind of entry. A reader accepts the entry with no other version.
    fn version(&self) -> u8 {
        match self {
            Self::NodeFailed { .. } => 3,
            Self::ProtocolLevel(_)
            | Self::Batch(_)
            | Self::SetRecord { .. }
            | Self::Bypassed { .. }
            | Self::ClaimWithWill { .. } => 2,
            Self::Rows {
                rows: Rows::Series { deltas, .. } | Rows::Deltas { deltas, .. },
                ..
            } => deltas.iter().map(Delta::version).max().unwrap_or(1),
            _ => 1,
        }
    }
}

/// A step of a hand-over. `Moved`, `Missing` and `Void` end the hand-over; the first of them in the log wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The new holder's routes are in the tables. Messages matched at or after this entry's index belong to the new holder.
    Cut,
    /// The new holder is about to store the session's queued messages of shared groups, which the old holder has too.
    Copied {
        /// The highest sequence number among those messages in the old holder's queue.
        shared_upto: u64,
    },
    /// The new holder's store has the session.
    Moved,
    /// The old holder has no such session.
    Missing,
    /// The hand-over is aborted, and the session stays with the old holder.
    Void,
}

/// The latest version that [`encode_entry`] writes.
const VERSION: u8 = 3;

/// Why bytes cannot be decoded as an [`Entry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEntry {
    /// The entry has a format version that this release does not know.
    #[error(
        "an entry of version {0}, this node knows {VERSION}: it needs the release of its peers"
    )]
    Version(u8),
    #[error("an entry that cannot be read")]
    Malformed,
}

/// Encodes an entry for the log: a version byte, then postcard.
#[must_use]
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    // postcard fails only for sequences of unknown length, and this value has none
    postcard::serialize_with_flavor(entry, vec![entry.version()]).expect("entries are plain values")
}

/// Decodes what [`encode_entry`] has written.
///
/// # Errors
/// The bytes are malformed, or have an unknown version.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, InvalidEntry> {
    match bytes.split_first() {
        Some((&version @ 1..=VERSION, rest)) => match postcard::take_from_bytes::<Entry>(rest) {
            Ok((entry, [])) if entry.version() == version => Ok(entry),
            _ => Err(InvalidEntry::Malformed),
        },
        Some((version, _)) => Err(InvalidEntry::Version(*version)),
        None => Err(InvalidEntry::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_comes_out_as_it_went_in() {
        let entry = Entry::Rows {
            node: NodeId(NonZeroU64::MIN),
            boot: Incarnation(3),
            rows: Rows::Deltas {
                first: 7,
                deltas: vec![Delta::Route {
                    filter: "a/+".into(),
                    want: Some(Want::Plain { persistent: true }),
                }],
            },
        };
        let bytes = encode_entry(&entry);
        assert_eq!(decode_entry(&bytes), Ok(entry));
        assert_eq!(
            decode_entry(&bytes[..bytes.len() - 1]),
            Err(InvalidEntry::Malformed)
        );
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode_entry(&longer), Err(InvalidEntry::Malformed));
    }

    #[test]
    fn an_entry_of_format_3_is_read() {
        let [node, adopter] = [1, 300].map(|id| NodeId::new(id).expect("it is not 0"));
        let boot = Incarnation(7);
        let entry = Entry::NodeFailed {
            node,
            boot,
            adopter,
        };
        assert_eq!(decode_entry(&[3, 17, 1, 7, 0xac, 2]), Ok(entry));
    }

    #[test]
    fn an_entry_of_a_later_version_is_named() {
        assert_eq!(
            decode_entry(&[VERSION + 1, 0]),
            Err(InvalidEntry::Version(VERSION + 1))
        );
        assert_eq!(decode_entry(&[]), Err(InvalidEntry::Malformed));
    }
}
