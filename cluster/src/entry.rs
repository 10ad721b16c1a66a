// SPDX-License-Identifier: Apache-2.0
//! What is proposed to the cluster, and how it looks in the log.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use crate::level::ProtocolLevel;

/// A node's raft id: drawn once, kept with its raft log, never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub NonZeroU64);

impl NodeId {
    /// `None` for 0.
    #[must_use]
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }
}

/// Which start of a node: counted with its raft log, so a later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Boot(pub u64);

/// What nodes want of one filter: a whole truth, as between shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Want {
    /// Of a plain filter.
    Plain {
        /// Some persistent session subscribes with QoS above 0: publishers wait for it.
        persistent: bool,
    },
    /// Of a shared group.
    Group {
        /// Members that are connected and go with their connection.
        clean: u32,
        /// Members that are connected and stay without it.
        kept: u32,
        /// Members that are not connected.
        offline: u32,
        /// Some member's session is persistent and subscribes with QoS above 0.
        persistent: bool,
    },
}

/// A will as it is kept for the case that its node dies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// Seconds between the end of the connection and the will; no longer than its session stays.
    pub delay_secs: u32,
    /// The message, in the form of its sender's version.
    pub message: Vec<u8>,
}

/// One change of a node's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delta {
    /// What the node wants of a filter from now on; `None`: nothing.
    Route {
        /// The whole filter, `$share/GROUP/` included.
        filter: CompactString,
        /// What.
        want: Option<Want>,
    },
    /// A client connected whose session ends with the connection. Not a claim: nobody waited for this.
    Connected {
        /// Who.
        client_id: CompactString,
        /// As whom.
        user: Option<CompactString>,
        /// Which connection of that client to its node; a later one is greater.
        connection: u64,
        /// Up to which entry the node knew the tables when it let the client in.
        since: u64,
        /// When that was by the node's wall clock (ms): where two nodes did not know of each other's connection, the later one
        /// stays.
        at_ms: u64,
    },
    /// A client's connection ended; of a session that stays, the connection alone.
    Disconnected {
        /// Who.
        client_id: CompactString,
        /// Which of its connections.
        connection: u64,
    },
    /// A session that the node held has ended, and is not in its store any more.
    Ended {
        /// Whose.
        client_id: CompactString,
        /// Of its row, or of the claim that ended it.
        epoch: u64,
    },
    /// What is to be published when the node dies; `None`: nothing, it has dealt with it.
    Will {
        /// Whose.
        client_id: CompactString,
        /// What.
        will: Option<Will>,
    },
    /// The node has published a dead node's will.
    WillSent {
        /// Which.
        id: WillId,
        /// Whose.
        client_id: CompactString,
    },
    /// The node has committed the results of publishing a will. Needs [`ProtocolLevel::ORDERED_WILLS`].
    WillPublished {
        /// The client.
        client_id: CompactString,
        /// The id that the will's copies carry.
        name: u64,
        /// The index at which the will was matched; 0 for QoS 0.
        index: u64,
        /// The will is not retained with a later timestamp than this (ns).
        stamp_ns: u64,
    },
    /// A client has its CONNACK, so no node may deliver these wills any more. Needs [`ProtocolLevel::ORDERED_WILLS`].
    WillsSuperseded {
        /// The client.
        client_id: CompactString,
        /// The ids of the wills of its earlier connections.
        names: Vec<u64>,
    },
    /// The node has received a bypassed member's will, and publishes it again. Needs [`ProtocolLevel::BYPASS`].
    WillReissued {
        /// The will's row.
        id: WillId,
        /// The client.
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

/// Names a will: who gets it twice knows it by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WillId {
    /// Whose client's it was.
    pub node: NodeId,
    /// In which start of it.
    pub boot: Boot,
    /// The entry that brought it, and which of its deltas did.
    pub index: u64,
    /// From 0.
    pub delta: u32,
}

/// Rows of one boot of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rows {
    /// A part of all the rows that it has at its start. The first one ends its former boot; with the last one all rows of
    /// former boots go that no part named.
    Series {
        /// From 0.
        part: u32,
        /// No other one follows.
        is_last: bool,
        /// Persistent sessions that it holds, with their users and expiry intervals (s).
        sessions: Vec<(CompactString, Option<CompactString>, u32)>,
        /// Routes and wills.
        deltas: Vec<Delta>,
    },
    /// Changes since.
    Deltas {
        /// Number of the first of them since the series, from 1.
        first: u64,
        /// In order.
        deltas: Vec<Delta>,
    },
}

/// A CONNECT that has to know that its client id is its own before it is answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Where the client is.
    pub node: NodeId,
    /// Which start of it.
    pub boot: Boot,
    /// Numbers the claims of that start, from 1: one that comes twice has one answer.
    pub number: u64,
    /// The node has the answers of all claims below this one.
    pub answered: u64,
    /// Who.
    pub client_id: CompactString,
    /// As whom.
    pub user: Option<CompactString>,
    /// As in [`Delta::Connected`].
    pub connection: u64,
    /// As there.
    pub at_ms: u64,
    /// Ends a session that there is.
    pub clean_start: bool,
    /// How long the session stays without a connection (s); 0: not.
    pub expiry_secs: u32,
}

/// Timeouts that are equal everywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// A node that is silent for so long is dead.
    pub dead_node: Duration,
    /// How long a node may trust its tables after it asked.
    pub lease: Duration,
}

/// A node is not declared dead while it may still trust its tables.
const LEASES_PER_DEATH: u32 = 3;

impl Timeouts {
    /// Whether a cluster can be founded with them.
    #[must_use]
    pub fn are_possible(&self) -> bool {
        self.dead_node >= LEASES_PER_DEATH * self.lease
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// The cluster's name and timeouts; the first entry of all.
    Founded {
        /// Drawn once.
        cluster: NonZeroU64,
        /// From then on.
        timeouts: Timeouts,
    },
    /// A node is a member, under a name that no other one has.
    Joined {
        /// Which.
        node: NodeId,
        /// Its name.
        name: CompactString,
    },
    /// Rows of a node.
    Rows {
        /// Whose.
        node: NodeId,
        /// Of which start.
        boot: Boot,
        /// What.
        rows: Rows,
    },
    /// A client id is claimed.
    Claim(Claim),
    /// Nobody waits for a claim any more: it is void, unless it was judged before.
    Unclaimed {
        /// Whose.
        node: NodeId,
        /// Of which start.
        boot: Boot,
        /// The claim's.
        number: u64,
    },
    /// A start of a node is over: nobody has heard of it.
    NodeDead {
        /// Whose.
        node: NodeId,
        /// Which.
        boot: Boot,
    },
    /// A node is no member any more, and all its rows go; refused if it has started again since.
    NodeRemoved {
        /// Which.
        node: NodeId,
        /// Its last start, if it had one.
        boot: Option<Boot>,
    },
    /// A client id is banned, or no more.
    Ban {
        /// Which.
        client_id: CompactString,
        /// Whether.
        is_banned: bool,
    },
    /// A session begins to move: until that ends only a Clean Start is granted. Its index names the hand-over.
    Freeze {
        /// Whose.
        client_id: CompactString,
        /// Where to.
        node: NodeId,
        /// Which start of that node.
        boot: Boot,
    },
    /// A hand-over goes on; refused if it has ended.
    HandOver {
        /// Whose.
        client_id: CompactString,
        /// The index of its [`Entry::Freeze`].
        began: u64,
        /// How far it is.
        stage: Stage,
    },
    /// Nothing was heard of a node for `holder-timeout`, or something is again. Meanwhile its sessions may begin anew elsewhere.
    HolderDown {
        /// Which.
        node: NodeId,
        /// Its last start.
        boot: Boot,
        /// Whether.
        is_down: bool,
    },
    /// Other nodes hold all sessions of a dead one: its routes go, and nothing more is kept for it.
    Adopted {
        /// Which.
        node: NodeId,
        /// The index of its [`Entry::NodeDead`].
        died_at: u64,
        /// Its outboxes are empty too, and so are those for it: nothing can come of it any more.
        is_wound_up: bool,
    },
    /// Every member speaks this level, and the cluster uses it from now on. A lower level than the cluster's has no effect.
    ProtocolLevel(ProtocolLevel),
    /// Entries of different clients, applied in order with one index. Needs [`ProtocolLevel::BATCHES`].
    Batch(Vec<ClientEntry>),
    /// Compares and sets a [`crate::Record`]. Needs [`ProtocolLevel::RECORDS`].
    SetRecord {
        /// The record's key.
        key: CompactString,
        /// Its new value.
        value: Vec<u8>,
        /// The version that it must have; 0 if it must be new.
        replaces: u64,
    },
    /// Hand-overs went on without a silent member. Needs [`ProtocolLevel::BYPASS`].
    Bypassed {
        /// The silent member.
        node: NodeId,
        /// The old holder, which forwards the member's late messages.
        holder: NodeId,
    },
    /// [`Self::Claim`] of a CONNECT with a will. Needs [`ProtocolLevel::ORDERED_WILLS`].
    ClaimWithWill {
        /// The claim.
        claim: Claim,
        /// The id that the will's copies are going to carry.
        name: u64,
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
        /// Its incarnation.
        boot: Boot,
        /// The claim's number.
        number: u64,
    },
    /// See [`Entry::Ban`].
    Ban {
        /// The client.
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
        /// Its incarnation.
        boot: Boot,
    },
    /// See [`Entry::HandOver`].
    HandOver {
        /// The client whose session moves.
        client_id: CompactString,
        /// The index of the hand-over's first entry.
        began: u64,
        /// The stage that it has reached.
        stage: Stage,
    },
    /// See [`Entry::ClaimWithWill`].
    ClaimWithWill {
        /// The claim.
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

    /// An estimate of its size in the log.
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
    /// The oldest format that has this kind of entry. It is written in that one, so that older releases can read it.
    fn version(&self) -> u8 {
        match self {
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

/// How far a hand-over is. The last three end it; the first of them in the log wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The new holder's routes are in the tables: what is matched from this index on is its own.
    Cut,
    /// The new holder is about to store messages of shared groups that the old one has too.
    Copied {
        /// The highest sequence number among them.
        shared_upto: u64,
    },
    /// The new holder's store has the session.
    Moved,
    /// The old holder has no such session.
    Missing,
    /// The session stays where it is.
    Void,
}

/// The latest version that [`encode_entry`] writes.
const VERSION: u8 = 2;

/// Bytes that are no entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidEntry {
    /// Of a later version.
    Version(u8),
    /// Not what an entry looks like.
    Malformed,
}

impl fmt::Display for InvalidEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(
                f,
                "an entry of version {version}, this node knows {VERSION}: it needs the release of its peers"
            ),
            Self::Malformed => f.write_str("an entry that cannot be read"),
        }
    }
}

impl std::error::Error for InvalidEntry {}

/// An entry as it stands in the log: its version, and postcard.
#[must_use]
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    // fails for sequences of unknown length only, and no entry has any
    postcard::to_extend(entry, vec![entry.version()]).expect("entries are plain values")
}

/// The entry of those bytes.
///
/// # Errors
/// When they are none that this version knows.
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
            boot: Boot(3),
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
    fn an_entry_of_a_later_version_is_named() {
        assert_eq!(
            decode_entry(&[VERSION + 1, 0]),
            Err(InvalidEntry::Version(VERSION + 1))
        );
        assert_eq!(decode_entry(&[]), Err(InvalidEntry::Malformed));
    }
}
