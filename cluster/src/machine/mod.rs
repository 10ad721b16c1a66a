// SPDX-License-Identifier: Apache-2.0
//! The replicated state machine: its tables, and how a log entry changes them.
//!
//! Rows belong to an incarnation of a node. A starting node announces all its rows in a *series*, and then each change as a
//! numbered *delta*. A repeat is ignored and a gap is refused. A node that comes back thus replaces its old rows. A dead
//! node leaves only its persistent sessions, their routes, and its wills, which become *due*: another node publishes them.

mod bypass;
mod census;
mod moves;
mod recent_wills;
mod records;
mod table;
mod wills;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU64;

use compact_str::CompactString;
use corqtt_port::handover;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::ClientEntry;
use crate::entry::{Boot, Claim, Delta, Entry, NodeId, Rows, Timeouts, Want, Will, WillId};
use crate::level::ProtocolLevel;
use bypass::Bypasses;
pub use census::Census;
use moves::Fate;
pub(crate) use moves::Move;
use recent_wills::{RecentWills, WillStage};
pub use records::Record;
use records::Records;
use table::Table;

/// The cluster's tables as of one log index.
///
/// Call [`Self::apply`] once for each committed entry, in log order. Machines that have applied the same entries have the
/// same tables. Only their [`Output`]s differ, because those are for the machine's own node.
#[derive(Clone, Debug)]
pub struct Machine {
    me: NodeId,
    state: State,
    outputs: Vec<Output>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct State {
    cluster: Option<NonZeroU64>,
    timeouts: Option<Timeouts>,
    nodes: BTreeMap<NodeId, Node>,
    clients: Table<ClientRow>,
    /// The wills of running incarnations, keyed by [`will_key`].
    wills: Table<WillRow>,
    /// Wills that wait to be published, mostly of ended incarnations. By client id; at most [`DUE_MAX`] each, the oldest
    /// first.
    due: Table<Vec<WillRow>>,
    bans: BTreeSet<CompactString>,
    /// Running hand-overs, by client id.
    moves: BTreeMap<CompactString, Move>,
    /// The index of the last applied entry.
    applied: u64,
    /// Stored in the snapshot's header, because snapshot version 3 has no field for the level.
    #[serde(skip)]
    protocol_level: ProtocolLevel,
    /// Stored behind the version 3 tables of a snapshot, like all fields below.
    #[serde(skip)]
    records: Records,
    #[serde(skip)]
    recent_wills: RecentWills,
    /// No published will is retained with a later timestamp (ns).
    #[serde(skip)]
    will_stamp_ns: u64,
    #[serde(skip)]
    bypasses: Bypasses,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Node {
    name: CompactString,
    /// The node's last incarnation; `None` until the node first announces its rows.
    boot: Option<Boot>,
    /// The node's last incarnation has ended.
    is_dead: bool,
    /// The index of the last entry that ended an incarnation of this node; 0 if none has.
    died_at: u64,
    /// The dead node's store has no more messages for other nodes, and other nodes have none for it.
    is_wound_up: bool,
    /// The leader has not heard the node for `holder-timeout`.
    is_down: bool,
    /// The next expected part of the node's series; `None` when no series is under way.
    part: Option<u32>,
    /// The sequence number of the next expected delta.
    delta: u64,
    routes: Table<RouteRow>,
    /// Sessions that the node must delete from its store, until it confirms with [`Delta::Ended`]. By client id: the index
    /// of the entry that ended the session there, and why.
    ended: Table<(u64, Fate)>,
    /// Connections that the node must close because their clients connected elsewhere, until it confirms with
    /// [`Delta::Disconnected`]. By client id: the connection's number.
    taken: Table<u64>,
    /// Verdicts that the node may not have received yet, by claim number. The node has all verdicts below `answered`.
    claims: BTreeMap<u64, Verdict>,
    answered: u64,
}

/// A node's interest in one filter.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct RouteRow {
    want: Want,
    /// The incarnation that announced the route.
    boot: Boot,
}

/// A replicated will. The client's own node publishes it, or another node does after that node's death.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct WillRow {
    id: WillId,
    client_id: CompactString,
    delay_secs: u32,
    message: Vec<u8>,
    /// The node that is assigned to publish the will once it is due; `None` while no node is assigned.
    sender: Option<NodeId>,
}

/// The owner of a client id: its user, connection and session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientRow {
    /// The client's login key, if it has one.
    pub user: Option<CompactString>,
    /// Whether the session is clean or persistent.
    pub kind: Kind,
    /// The node that the client is connected to, and that node's number for the connection.
    pub connected: Option<(NodeId, u64)>,
    /// The index of the last entry that gave the client id to a new owner.
    pub epoch: u64,
    /// When the client connected, by its node's wall clock (ms).
    at_ms: u64,
    /// The incarnation of the owning node when the row was written.
    boot: Boot,
}

/// Whether a session outlives its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// The session ends with its connection.
    Clean,
    /// A persistent session, which stays in a node's store.
    Kept {
        /// The node whose store has the session.
        holder: NodeId,
        /// The Session Expiry Interval (s).
        expiry_secs: u32,
    },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    pub node: NodeId,
    pub name: CompactString,
    /// The node's last incarnation; `None` until the node first announces its rows.
    pub boot: Option<Boot>,
    /// The node has announced all its rows, and has not died since.
    pub is_live: bool,
    /// The node's last incarnation has ended.
    pub is_dead: bool,
}

/// The size and digest of a table, by which nodes can be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableNumbers {
    pub rows: usize,
    /// A hash over all rows. Equal tables have equal digests.
    pub digest: u64,
}

/// The state machine's answer to the proposer of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The entry was applied, or repeats one that was.
    Done,
    /// The entry was a claim, or withdrew one.
    Claim(Verdict),
    /// The entry was not applied.
    Refused(Refusal),
    /// The answers to the entries of a batch, in their order.
    Batch(Vec<Self>),
}

/// The outcome of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The claiming connection now owns the client id.
    Granted {
        /// The log index of the claim.
        epoch: u64,
    },
    /// The given node holds the session and must hand it over first, or is already handing it over.
    HeldBy(NodeId),
    /// The client id belongs to another user.
    OtherUser,
    /// The claim was withdrawn before it was applied.
    Void,
}

/// Why an entry had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The entry's node is not a member.
    NoMember,
    /// The entry names an incarnation that has ended, or that has not announced all its rows yet.
    OtherBoot {
        /// The node's incarnation according to the tables.
        current: Option<Boot>,
    },
    /// Earlier deltas, or earlier parts of the series, are missing.
    Gap {
        /// The number of the next expected delta or part.
        next: u64,
    },
    /// Another member has that name.
    NameTaken(NodeId),
    /// There are [`MEMBERS_MAX`] members.
    Full,
    /// The cluster is founded already.
    Founded,
    /// The dead-node timeout is too short for the lease.
    Timeouts,
    /// The claim is an old repeat: its node has already confirmed that it has the verdict.
    Answered,
    /// The hand-over has ended, or cannot begin.
    NoHandOver,
    /// The record has changed since its proposer read it.
    OtherVersion,
}

/// What this node has to do because of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Another node's route for a filter has changed.
    Route {
        node: NodeId,
        /// The whole filter.
        filter: CompactString,
        /// `None`: the route was removed.
        want: Option<Want>,
    },
    /// A client of this node has connected to another node. Close the given connection and the client's earlier ones.
    Taken {
        client_id: CompactString,
        /// The incarnation of this node that had the connection.
        boot: Boot,
        /// The number that this node gave the connection.
        connection: u64,
    },
    /// This node must delete a session from its store. Repeated after each start until the node announces [`Delta::Ended`]
    /// with this epoch.
    Ended {
        client_id: CompactString,
        /// The index of the entry that ended the session on this node.
        epoch: u64,
        /// What to do with the session's queued messages.
        fate: handover::Fate,
    },
    /// A client begins a new session on this node, because the holder of its old session is down.
    Fresh {
        client_id: CompactString,
        /// The log index of the client's claim.
        epoch: u64,
    },
    /// This node must publish a will after its delay, unless [`Self::WillVoid`] comes first, and then announce
    /// [`Delta::WillSent`]. Repeated when the delay changes. Act on it only with a lease: a node that lags may have been
    /// declared dead, and the will reassigned.
    WillDue {
        /// The incarnation of this node that has the task. A later incarnation gets its own output.
        boot: Boot,
        id: WillId,
        client_id: CompactString,
        will: Will,
    },
    /// This node must no longer publish a will that was due. The session has resumed, the will was reassigned or already
    /// published, or too many newer wills of the client are due.
    WillVoid { id: WillId },
    /// Another node was removed from the cluster, so nothing may wait for that node any more.
    Removed { node: NodeId },
    /// An incarnation of this node was declared dead. If that is the current incarnation, the node must close its
    /// connections and begin a new one.
    Died {
        /// The incarnation that has ended.
        boot: Boot,
    },
    /// A client id was banned, or its ban was lifted.
    Ban {
        client_id: CompactString,
        /// False: the ban was lifted.
        is_banned: bool,
    },
    /// A member has joined, completed its series, died or been removed.
    Members,
    /// Drop the will of a connection that is about to be [`Output::Taken`]: the client's new connection already has its
    /// CONNACK.
    WillTooLate {
        client_id: CompactString,
        /// This node's connection.
        connection: u64,
    },
    /// The clients of these wills have connected again: copies that still come are dropped.
    WillsSuperseded {
        /// The ids that the copies carry.
        names: Vec<u64>,
    },
    /// Hand-overs went on without this node.
    Bypassed {
        /// The old holder, which forwards this node's late messages.
        holder: NodeId,
    },
}

/// Why bytes cannot be decoded as a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidSnapshot {
    /// The snapshot has a format version that this release does not know.
    Version(u8),
    Malformed,
}

impl fmt::Display for InvalidSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(
                f,
                "a snapshot of version {version}, this node knows {SNAPSHOT_VERSION}: it needs the release that wrote it"
            ),
            Self::Malformed => f.write_str("a snapshot that cannot be read"),
        }
    }
}

impl std::error::Error for InvalidSnapshot {}

/// A version 4 snapshot holds the protocol level, the tables of version 3, and then the newer tables.
const SNAPSHOT_VERSION: u8 = 4;
/// A version 3 snapshot holds only the original tables. It is written at [`ProtocolLevel::INITIAL`], where a member may know
/// no other version.
const INITIAL_SNAPSHOT_VERSION: u8 = 3;

/// The largest number of members in a cluster.
pub const MEMBERS_MAX: usize = 12;

/// The most wills that can be due for one client; the oldest is dropped beyond that. Each incarnation adds at most one, so
/// the limit is reached only while no node can publish them.
const DUE_MAX: usize = 16;

impl Want {
    /// The interest that remains when the node dies: that of its persistent sessions, which are all offline then.
    const fn of_dead(self) -> Option<Self> {
        match self {
            Self::Plain { persistent: true } => Some(self),
            Self::Plain { persistent: false } => None,
            Self::Group {
                kept,
                offline,
                persistent,
                ..
            } => {
                let offline = u32::saturating_add(offline, kept);
                if offline == 0 {
                    return None;
                }
                Some(Self::Group {
                    clean: 0,
                    kept: 0,
                    offline,
                    persistent,
                })
            }
        }
    }
}

impl Node {
    const fn is_live(&self) -> bool {
        self.boot.is_some() && self.part.is_none() && !self.is_dead
    }

    fn row(&self, id: NodeId) -> NodeRow {
        NodeRow {
            node: id,
            name: self.name.clone(),
            boot: self.boot,
            is_live: self.is_live(),
            is_dead: self.is_dead,
        }
    }
}

impl Machine {
    /// Empty tables for the node `me`.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            state: State::default(),
            outputs: Vec::new(),
        }
    }

    /// Restores the tables from a snapshot. The outputs then describe the whole state as if it were new. With `before`, the
    /// machine that the snapshot replaces, they also report what has been removed since.
    ///
    /// # Errors
    /// The snapshot is malformed, or has an unknown version.
    pub fn restore(
        me: NodeId,
        snapshot: &[u8],
        before: Option<&Self>,
    ) -> Result<Self, InvalidSnapshot> {
        let (protocol_level, rest) = match snapshot {
            [INITIAL_SNAPSHOT_VERSION, rest @ ..] => (ProtocolLevel::INITIAL, rest),
            [SNAPSHOT_VERSION, level, rest @ ..] => (ProtocolLevel(*level), rest),
            [] | [SNAPSHOT_VERSION] => return Err(InvalidSnapshot::Malformed),
            [version, ..] => return Err(InvalidSnapshot::Version(*version)),
        };
        let Ok((mut state, mut rest)) = postcard::take_from_bytes::<State>(rest) else {
            return Err(InvalidSnapshot::Malformed);
        };
        if protocol_level >= ProtocolLevel::RECORDS {
            let later;
            (later, rest) =
                postcard::take_from_bytes(rest).map_err(|_| InvalidSnapshot::Malformed)?;
            (
                state.records,
                state.recent_wills,
                state.will_stamp_ns,
                state.bypasses,
            ) = later;
        }
        if !rest.is_empty() {
            return Err(InvalidSnapshot::Malformed);
        }
        state.protocol_level = protocol_level;
        let mut machine = Self {
            me,
            state,
            outputs: Vec::new(),
        };
        if let Some(before) = before {
            machine.say_changes(before);
        }
        machine.say_all();
        Ok(machine)
    }

    /// Encodes all tables for [`Self::restore`].
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let header = match self.state.protocol_level {
            ProtocolLevel::INITIAL => vec![INITIAL_SNAPSHOT_VERSION],
            ProtocolLevel(level) => vec![SNAPSHOT_VERSION, level],
        };
        // postcard fails only for sequences of unknown length, and this value has none
        let bytes = if self.state.protocol_level >= ProtocolLevel::RECORDS {
            let State {
                records,
                recent_wills,
                will_stamp_ns,
                bypasses,
                ..
            } = &self.state;
            let later = (records, recent_wills, will_stamp_ns, bypasses);
            postcard::to_extend(&(&self.state, later), header)
        } else {
            postcard::to_extend(&self.state, header)
        };
        bytes.expect("tables are plain values")
    }

    /// The protocol level that every member speaks.
    #[must_use]
    pub const fn protocol_level(&self) -> ProtocolLevel {
        self.state.protocol_level
    }

    /// The index of the last applied entry; 0 before the first.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.state.applied
    }

    /// The cluster's id, once the cluster is founded.
    #[must_use]
    pub const fn cluster(&self) -> Option<NonZeroU64> {
        self.state.cluster
    }

    /// The cluster's timeouts, once the cluster is founded.
    #[must_use]
    pub const fn timeouts(&self) -> Option<Timeouts> {
        self.state.timeouts
    }

    /// All members, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRow> {
        self.state.nodes.iter().map(|(id, node)| node.row(*id))
    }

    /// The member with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeRow> {
        self.state.nodes.get(&id).map(|node| node.row(id))
    }

    /// Counts the persistent sessions that `node` holds. Scans all clients.
    #[must_use]
    pub fn sessions_held_by(&self, node: NodeId) -> usize {
        let is_held = |row: &ClientRow| row.holder() == Some(node);
        self.state
            .clients
            .iter()
            .filter(|(_, row)| is_held(row))
            .count()
    }

    /// The owner of a client id, if it has one.
    #[must_use]
    pub fn client(&self, client_id: &str) -> Option<&ClientRow> {
        self.state.clients.get(client_id)
    }

    /// The sessions that `node` has yet to delete from its store, each with the index of the entry that ended it there, and
    /// why. Leaves out clients for which `node` holds a newer session.
    #[must_use]
    pub fn ended_of(&self, node: NodeId) -> Vec<(CompactString, u64, handover::Fate)> {
        let Some(row) = self.state.nodes.get(&node) else {
            return Vec::new();
        };
        let names = row.ended.names(|_| true).into_iter();
        let ended = names.filter_map(|name| {
            let (epoch, fate) = *row.ended.get(&name)?;
            let now = self.state.clients.get(&name);
            let is_back = now.is_some_and(|now| now.holder() == Some(node) && now.epoch > epoch);
            (!is_back).then(|| (name, epoch, fate.into()))
        });
        ended.collect()
    }

    /// Counts the connected clients of all nodes. Scans all clients.
    #[must_use]
    pub fn clients_connected(&self) -> usize {
        let rows = self.state.clients.iter();
        rows.filter(|(_, row)| row.connected.is_some()).count()
    }

    /// Whether a client id is banned.
    #[must_use]
    pub fn is_banned(&self, client_id: &str) -> bool {
        self.state.bans.contains(client_id)
    }

    /// The size and digest of the client table.
    #[must_use]
    pub fn client_numbers(&self) -> TableNumbers {
        numbers(&self.state.clients)
    }

    /// The size and digest of all nodes' routes.
    #[must_use]
    pub fn route_numbers(&self) -> TableNumbers {
        sum(self.state.nodes.values().map(|node| numbers(&node.routes)))
    }

    /// The size and digest of all wills, due or not.
    #[must_use]
    pub fn will_numbers(&self) -> TableNumbers {
        let due = TableNumbers {
            rows: self.state.due.iter().map(|(_, wills)| wills.len()).sum(),
            digest: self.state.due.digest(),
        };
        sum([numbers(&self.state.wills), due].into_iter())
    }

    /// Takes the outputs that applied entries have produced for this node, in order.
    pub fn poll_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Applies the entry at `index`, which must be above [`Self::applied`].
    pub fn apply(&mut self, index: u64, entry: Entry) -> Answer {
        debug_assert!(index > self.state.applied, "each entry once, in order");
        self.state.applied = index;
        self.execute(index, entry)
    }

    fn execute(&mut self, index: u64, entry: Entry) -> Answer {
        let done = match entry {
            Entry::Batch(entries) => {
                let execute = |entry: ClientEntry| self.execute(index, entry.into());
                return Answer::Batch(entries.into_iter().map(execute).collect());
            }
            Entry::ProtocolLevel(level) => {
                self.state.protocol_level = level.max(self.state.protocol_level);
                Ok(())
            }
            Entry::SetRecord {
                key,
                value,
                replaces,
            } => self.state.records.set(index, key, value, replaces),
            Entry::Bypassed { node, holder } => {
                self.bypass(index, node, holder);
                Ok(())
            }
            Entry::Founded { cluster, timeouts } => self.found(cluster, timeouts),
            Entry::Joined { node, name } => self.join(node, name),
            Entry::Rows { node, boot, rows } => self.rows(index, node, boot, rows),
            Entry::Claim(claim) => match self.claim(index, claim, None) {
                Ok(verdict) => return Answer::Claim(verdict),
                Err(refusal) => Err(refusal),
            },
            Entry::ClaimWithWill { claim, name } => match self.claim(index, claim, Some(name)) {
                Ok(verdict) => return Answer::Claim(verdict),
                Err(refusal) => Err(refusal),
            },
            Entry::Unclaimed { node, boot, number } => match self.unclaimed(node, boot, number) {
                Ok(verdict) => return Answer::Claim(verdict),
                Err(refusal) => Err(refusal),
            },
            Entry::Freeze {
                client_id,
                node,
                boot,
            } => self.freeze(index, client_id, node, boot),
            Entry::HandOver {
                client_id,
                began,
                stage,
            } => self.hand_over(index, client_id, began, stage),
            Entry::HolderDown {
                node,
                boot,
                is_down,
            } => self.holder_down(node, boot, is_down),
            Entry::Adopted {
                node,
                died_at,
                is_wound_up,
            } => self.adopted(node, died_at, is_wound_up),
            Entry::NodeDead { node, boot } => {
                let known = self.state.nodes.get(&node);
                if known.is_some_and(|known| known.boot == Some(boot) && !known.is_dead) {
                    if node == self.me {
                        self.outputs.push(Output::Died { boot });
                    }
                    self.bury(node);
                }
                Ok(())
            }
            Entry::NodeRemoved { node, boot } => match self.state.nodes.get(&node) {
                Some(known) if known.boot != boot => Err(Refusal::OtherBoot {
                    current: known.boot,
                }),
                _ => {
                    self.remove(node);
                    Ok(())
                }
            },
            Entry::Ban {
                client_id,
                is_banned,
            } => {
                if is_banned {
                    self.state.bans.insert(client_id.clone());
                } else {
                    self.state.bans.remove(&client_id);
                }
                // even if nothing changed, because the shard that asked for the ban waits for this output
                self.outputs.push(Output::Ban {
                    client_id,
                    is_banned,
                });
                Ok(())
            }
        };
        match done {
            Ok(()) => Answer::Done,
            Err(refusal) => Answer::Refused(refusal),
        }
    }

    fn found(&mut self, cluster: NonZeroU64, timeouts: Timeouts) -> Result<(), Refusal> {
        if self.state.cluster.is_some() {
            return Err(Refusal::Founded);
        }
        if !timeouts.are_possible() {
            return Err(Refusal::Timeouts);
        }
        self.state.cluster = Some(cluster);
        self.state.timeouts = Some(timeouts);
        Ok(())
    }

    fn join(&mut self, node: NodeId, name: CompactString) -> Result<(), Refusal> {
        if self.state.nodes.len() >= MEMBERS_MAX && !self.state.nodes.contains_key(&node) {
            return Err(Refusal::Full);
        }
        let mut others = self.state.nodes.iter();
        if let Some((other, _)) = others.find(|(id, row)| **id != node && row.name == name) {
            return Err(Refusal::NameTaken(*other));
        }
        self.state.nodes.entry(node).or_default().name = name;
        self.outputs.push(Output::Members);
        Ok(())
    }

    /// The row of `node`, if the given incarnation is its current one and has not ended.
    fn current(&mut self, node: NodeId, boot: Boot) -> Result<&mut Node, Refusal> {
        let row = self.state.nodes.get_mut(&node).ok_or(Refusal::NoMember)?;
        if row.boot != Some(boot) || row.is_dead {
            return Err(Refusal::OtherBoot { current: row.boot });
        }
        Ok(row)
    }

    fn rows(&mut self, index: u64, node: NodeId, boot: Boot, rows: Rows) -> Result<(), Refusal> {
        match rows {
            Rows::Series {
                part,
                is_last,
                sessions,
                deltas,
            } => {
                if part == 0 && !self.begin_series(node, boot)? {
                    return Ok(());
                }
                let row = self.current(node, boot)?;
                match row.part {
                    Some(next) if next == part => row.part = Some(part + 1),
                    // the series is complete, so this part is a repeat
                    None => return Ok(()),
                    Some(next) if part < next => return Ok(()),
                    Some(next) => return Err(Refusal::Gap { next: next.into() }),
                }
                for (client_id, user, expiry_secs) in sessions {
                    self.state_session(index, node, boot, client_id, user, expiry_secs);
                }
                self.deltas(index, node, boot, deltas);
                if is_last {
                    self.end_series(node, boot);
                }
                Ok(())
            }
            Rows::Deltas { first, mut deltas } => {
                let row = self.current(node, boot)?;
                if row.part.is_some() {
                    return Err(Refusal::Gap { next: 0 });
                }
                if first > row.delta {
                    return Err(Refusal::Gap { next: row.delta });
                }
                let known = (row.delta - first).min(deltas.len() as u64);
                row.delta += deltas.len() as u64 - known;
                deltas.drain(..known as usize);
                self.deltas(index, node, boot, deltas);
                Ok(())
            }
        }
    }

    /// Begins a new incarnation of `node`, and ends the previous one as a death would. Returns false if the incarnation has
    /// already begun.
    fn begin_series(&mut self, node: NodeId, boot: Boot) -> Result<bool, Refusal> {
        let row = self.state.nodes.get(&node).ok_or(Refusal::NoMember)?;
        if row.boot == Some(boot) && !row.is_dead {
            return Ok(false);
        }
        if row.boot.is_some_and(|known| known >= boot) {
            return Err(Refusal::OtherBoot { current: row.boot });
        }
        if row.boot.is_some() && !row.is_dead {
            self.bury(node);
        }
        // the node is back, so its adopter must not finish the hand-overs that it has begun
        self.void_all(node);
        if let Some(row) = self.state.nodes.get_mut(&node) {
            row.boot = Some(boot);
            row.is_dead = false;
            row.is_down = false;
            row.is_wound_up = false;
            row.part = Some(0);
            row.delta = 1;
            row.taken = Table::default();
            row.claims.clear();
            row.answered = 0;
        }
        Ok(true)
    }

    /// Records a session that a starting node has found in its store, unless that session has ended or moved meanwhile.
    fn state_session(
        &mut self,
        index: u64,
        node: NodeId,
        boot: Boot,
        client_id: CompactString,
        user: Option<CompactString>,
        expiry_secs: u32,
    ) {
        let row = self.state.clients.get(&client_id);
        let back_at = row
            .filter(|row| row.holder() == Some(node))
            .map(|row| row.epoch);
        let mut ended = false;
        if let Some(row) = self.state.nodes.get_mut(&node)
            && let Some((epoch, _)) = row.ended.get(&client_id).copied()
        {
            // the session has not ended if the node has claimed the client id again since
            ended = back_at.is_none_or(|back_at| back_at < epoch);
            if !ended {
                row.ended.remove(&client_id);
            }
        }
        let (epoch, at_ms) = match self.state.clients.get(&client_id) {
            // the node announced the session before it learned of the session's end
            _ if ended => return,
            // another owner has the client id now; the node may have confirmed the deletion before that was on its disk
            Some(row) if row.holder() != Some(node) => {
                let epoch = row.epoch;
                return self.end_held(node, client_id, epoch, Fate::Ended);
            }
            Some(row) => (row.epoch, row.at_ms),
            // `u64::MAX`: a connection that was admitted without knowing of this session never counts as the later one
            None => (index, u64::MAX),
        };
        let row = ClientRow {
            user,
            kind: Kind::Kept {
                holder: node,
                expiry_secs,
            },
            connected: None,
            epoch,
            at_ms,
            boot,
        };
        self.state.clients.insert(client_id, row);
    }

    /// Completes a series: removes the node's sessions and routes from earlier incarnations that the series did not repeat.
    fn end_series(&mut self, node: NodeId, boot: Boot) {
        let is_old = |row: &ClientRow| row.holder() == Some(node) && row.boot < boot;
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        for client_id in self.state.clients.names(is_old) {
            self.state.clients.remove(&client_id);
            // the node's store has no session of this client, so no earlier session is left to delete either
            row.ended.remove(&client_id);
        }
        row.part = None;
        for filter in row.routes.names(|route| route.boot < boot) {
            row.routes.remove(&filter);
            if node != self.me {
                let want = None;
                self.outputs.push(Output::Route { node, filter, want });
            }
        }
        self.outputs.push(Output::Members);
        // due wills may have had no live node to publish them until now
        self.assign_wills();
    }

    fn deltas(&mut self, index: u64, node: NodeId, boot: Boot, deltas: Vec<Delta>) {
        for (at, delta) in deltas.into_iter().enumerate() {
            match delta {
                Delta::Route { filter, want } => self.route(node, boot, filter, want),
                Delta::Connected {
                    client_id,
                    user,
                    connection,
                    since,
                    at_ms,
                } => {
                    let row = ClientRow {
                        user,
                        kind: Kind::Clean,
                        connected: Some((node, connection)),
                        epoch: index,
                        at_ms,
                        boot,
                    };
                    self.connected(node, client_id, connection, since, row);
                }
                Delta::Disconnected {
                    client_id,
                    connection,
                } => self.disconnected(node, &client_id, connection),
                Delta::Ended { client_id, epoch } => self.ended(node, &client_id, epoch),
                Delta::WillSent { id, client_id } => self.will_sent(id, &client_id),
                Delta::WillPublished {
                    client_id,
                    name,
                    index,
                    stamp_ns,
                } => {
                    self.will_published(node, &client_id, name, index);
                    self.state.will_stamp_ns = self.state.will_stamp_ns.max(stamp_ns);
                }
                Delta::WillsSuperseded { client_id, names } => self.supersede(&client_id, names),
                Delta::WillReissued { id, client_id } => self.reissue(id, &client_id, node),
                Delta::Will { client_id, will } => {
                    let id = WillId {
                        node,
                        boot,
                        index,
                        delta: at as u32,
                    };
                    self.will(id, client_id, will);
                }
            }
        }
    }

    fn route(&mut self, node: NodeId, boot: Boot, filter: CompactString, want: Option<Want>) {
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        let old = match want {
            Some(want) => row.routes.insert(filter.clone(), RouteRow { want, boot }),
            None => row.routes.remove(&filter),
        };
        if node != self.me && old.map(|old| old.want) != want {
            self.outputs.push(Output::Route { node, filter, want });
        }
    }

    fn connected(
        &mut self,
        node: NodeId,
        client_id: CompactString,
        connection: u64,
        since: u64,
        new: ClientRow,
    ) {
        if let Some(row) = self.state.clients.get(&client_id) {
            if row
                .connected
                .is_some_and(|(at, known)| at == node && known > connection)
            {
                return;
            }
            let is_elsewhere = row.owners().any(|owner| owner != node);
            // This delta may be old, if its node was cut off. A connection that was admitted without knowing of a persistent
            // session must not end that session.
            let is_earlier = row.holder().is_some() || row.at_ms >= new.at_ms;
            let is_other_users =
                self.has_login_keys() && row.user.is_some() && row.user != new.user;
            if is_elsewhere && row.epoch > since && (is_earlier || is_other_users) {
                self.will_too_late((node, connection), &client_id);
                return self.take(node, client_id, new.boot, connection);
            }
            if let Some(old) = row.connected.filter(|(at, _)| *at != node) {
                self.will_too_late(old, &client_id);
            }
        }
        self.give(client_id, new, true);
    }

    /// Gives a client id to a new owner, and has the previous owner close its connection. A previous session on another node
    /// is ended with Clean Start. Without Clean Start it is stranded: its holder is down, and forwards the queue on its
    /// return.
    fn give(&mut self, client_id: CompactString, row: ClientRow, clean_start: bool) {
        self.void(&client_id);
        if clean_start {
            self.give_up_stranded(&client_id);
        }
        let mut goes_on = false;
        let (owner, holder, epoch) = (row.connected, row.holder(), row.epoch);
        if let Some(old) = self.state.clients.insert(client_id.clone(), row) {
            if let Some((node, connection)) = old.connected
                && owner.map(|(node, _)| node) != Some(node)
            {
                self.take(node, client_id.clone(), old.boot, connection);
            }
            match (old.holder(), owner) {
                (None, _) => {}
                (former, _) if former == holder => goes_on = !clean_start,
                (Some(former), Some((node, _))) if !clean_start => {
                    self.strand(former, node, client_id.clone(), epoch)
                }
                (Some(former), _) => self.end_held(former, client_id.clone(), epoch, Fate::Ended),
            }
        }
        self.settle_due(&client_id, goes_on);
    }

    /// Records that `node` must close a client's connection. The record stays until the node confirms, which may take long.
    fn take(&mut self, node: NodeId, client_id: CompactString, boot: Boot, connection: u64) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row.boot == Some(boot)
        {
            let known = row.taken.get(&client_id).copied().unwrap_or(0);
            row.taken.insert(client_id.clone(), connection.max(known));
        }
        if node == self.me {
            self.outputs.push(Output::Taken {
                client_id,
                boot,
                connection,
            });
        }
    }

    /// Records that `holder` must delete a session from its store. The record stays until the node confirms, which may take
    /// long.
    fn end_held(&mut self, holder: NodeId, client_id: CompactString, epoch: u64, fate: Fate) {
        let Some(row) = self.state.nodes.get_mut(&holder) else {
            return;
        };
        row.ended.insert(client_id.clone(), (epoch, fate));
        if holder == self.me {
            let fate = fate.into();
            self.outputs.push(Output::Ended {
                client_id,
                epoch,
                fate,
            });
        }
    }

    /// Applies [`Delta::Ended`]: `node` has deleted a session from its store.
    fn ended(&mut self, node: NodeId, client_id: &str, epoch: u64) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row.ended.get(client_id).is_some_and(|(by, _)| *by == epoch)
        {
            row.ended.remove(client_id);
        }
        let row = self.state.clients.get(client_id);
        if row.is_some_and(|row| row.holder() == Some(node) && row.epoch == epoch) {
            self.void(client_id);
            self.state.clients.remove(client_id);
        }
    }

    /// Updates the delayed wills that are due for a client that has connected again. If the session resumes, they are
    /// cancelled `[MQTT5-3.1.3-9]`. Otherwise the old session has ended, and they are due at once. A will without a delay
    /// stays due.
    fn settle_due(&mut self, client_id: &str, goes_on: bool) {
        let Some(mut wills) = self.state.due.remove(client_id) else {
            return;
        };
        wills.retain_mut(|will| {
            if will.delay_secs == 0 {
                return true;
            }
            if goes_on {
                self.take_back(will);
            } else {
                self.bring_forward(will);
            }
            !goes_on
        });
        self.put_due(client_id.into(), wills);
    }

    fn disconnected(&mut self, node: NodeId, client_id: &CompactString, connection: u64) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row
                .taken
                .get(client_id)
                .is_some_and(|taken| *taken <= connection)
        {
            row.taken.remove(client_id);
        }
        let Some(row) = self.state.clients.get(client_id) else {
            return;
        };
        if row.connected != Some((node, connection)) {
            return;
        }
        match row.kind {
            Kind::Clean => {
                self.state.clients.remove(client_id);
            }
            Kind::Kept { .. } => {
                let row = ClientRow {
                    connected: None,
                    ..row.clone()
                };
                self.state.clients.insert(client_id.clone(), row);
            }
        }
    }

    fn will(&mut self, id: WillId, client_id: CompactString, will: Option<Will>) {
        let key = will_key(id.node, &client_id);
        let Some(will) = will else {
            self.state.wills.remove(&key);
            return;
        };
        self.will_announced(&client_id, &will);
        let row = WillRow {
            id,
            client_id,
            delay_secs: will.delay_secs,
            message: will.message,
            sender: None,
        };
        self.state.wills.insert(key, row);
    }

    /// Removes a due will that was published, whichever node reports that. A node that was wrongly declared dead may have
    /// published the will, and the node assigned after it then need not.
    fn will_sent(&mut self, id: WillId, client_id: &str) {
        let Some(mut wills) = self.state.due.remove(client_id) else {
            return;
        };
        if let Some(at) = wills.iter().position(|will| will.id == id) {
            let will = wills.remove(at);
            self.take_back(&will);
        }
        self.put_due(client_id.into(), wills);
    }

    /// `will` is the id of the connection's will, if it has one.
    fn claim(&mut self, index: u64, claim: Claim, will: Option<u64>) -> Result<Verdict, Refusal> {
        let row = self.current(claim.node, claim.boot)?;
        if row.part.is_some() {
            return Err(Refusal::OtherBoot { current: row.boot });
        }
        if claim.answered > row.answered {
            row.answered = claim.answered;
            row.claims = row.claims.split_off(&claim.answered);
        }
        if claim.number < row.answered {
            return Err(Refusal::Answered);
        }
        if let Some(verdict) = row.claims.get(&claim.number) {
            return Ok(verdict.clone());
        }
        let (node, number) = (claim.node, claim.number);
        let will = will.map(|name| (claim.client_id.clone(), name));
        let verdict = self.judge(index, claim);
        if let (Verdict::Granted { .. }, Some((client_id, name))) = (&verdict, will) {
            self.state
                .recent_wills
                .insert(&client_id, name, WillStage::Claimed);
        }
        if let Some(row) = self.state.nodes.get_mut(&node) {
            row.claims.insert(number, verdict.clone());
        }
        Ok(verdict)
    }

    /// Withdraws a claim. Returns [`Verdict::Void`], or the claim's verdict if the claim was applied first.
    fn unclaimed(&mut self, node: NodeId, boot: Boot, number: u64) -> Result<Verdict, Refusal> {
        let row = self.current(node, boot)?;
        if number < row.answered {
            return Err(Refusal::Answered);
        }
        let verdict = row.claims.entry(number).or_insert(Verdict::Void);
        Ok(verdict.clone())
    }

    /// Every member judges login keys as this release does.
    fn has_login_keys(&self) -> bool {
        self.state.protocol_level >= ProtocolLevel::LOGIN_KEYS
    }

    fn judge(&mut self, index: u64, claim: Claim) -> Verdict {
        let mut is_held_here = false;
        if let Some(row) = self.state.clients.get(&claim.client_id) {
            // a session from before authentication was on goes to the first client with its id
            let is_free = self.has_login_keys() && row.user.is_none();
            if !is_free && row.user != claim.user {
                return Verdict::OtherUser;
            }
            if let Some(holder) = row.holder()
                && !claim.clean_start
                && (holder != claim.node && !self.is_down(holder)
                    || self.move_of(&claim.client_id).is_some())
            {
                return Verdict::HeldBy(holder);
            }
            is_held_here = row.holder() == Some(claim.node);
        }
        // a session that goes on is kept, if only up to the end of this connection
        let goes_on = !claim.clean_start && is_held_here;
        let kind = match claim.expiry_secs {
            0 if !goes_on => Kind::Clean,
            expiry_secs => Kind::Kept {
                holder: claim.node,
                expiry_secs,
            },
        };
        let row = ClientRow::new(&claim, kind, index);
        self.give(claim.client_id, row, claim.clean_start);
        Verdict::Granted { epoch: index }
    }

    /// Ends a node's incarnation: aborts its hand-overs, removes its connections and the routes of its clean sessions, and
    /// makes its wills due.
    fn bury(&mut self, node: NodeId) {
        self.void_all(node);
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        row.is_dead = true;
        row.died_at = self.state.applied;
        row.part = None;
        for filter in row
            .routes
            .names(|route| route.want.of_dead() != Some(route.want))
        {
            let Some(RouteRow { want, boot }) = row.routes.remove(&filter) else {
                continue;
            };
            let want = want.of_dead();
            if let Some(want) = want {
                row.routes.insert(filter.clone(), RouteRow { want, boot });
            }
            if node != self.me {
                self.outputs.push(Output::Route { node, filter, want });
            }
        }
        let is_here = |row: &ClientRow| row.connected.is_some_and(|(at, _)| at == node);
        for client_id in self.state.clients.names(is_here) {
            if let Some(connection) = self
                .state
                .clients
                .get(&client_id)
                .and_then(|row| row.connected)
            {
                self.disconnected(node, &client_id, connection.1);
            }
        }
        self.outputs.push(Output::Members);
        for key in self.state.wills.names(|will| will.id.node == node) {
            if let Some(will) = self.state.wills.remove(&key) {
                self.make_due(will);
            }
        }
        self.assign_wills();
    }

    fn make_due(&mut self, will: WillRow) {
        self.state.bypasses.handle_due(&will);
        let client_id = will.client_id.clone();
        let mut wills = self.state.due.remove(&client_id).unwrap_or_default();
        if wills.len() >= DUE_MAX {
            self.take_back(&wills.remove(0));
        }
        wills.push(will);
        self.put_due(client_id, wills);
    }

    /// Assigns a live node, if there is one, to each due will whose publisher is missing or not live.
    fn assign_wills(&mut self) {
        let nodes = self.state.nodes.iter();
        let live: Vec<NodeId> = nodes
            .filter(|(_, row)| row.is_live())
            .map(|(node, _)| *node)
            .collect();
        let is_orphaned = |will: &WillRow| will.sender.is_none_or(|sender| !live.contains(&sender));
        let orphaned = |wills: &Vec<WillRow>| wills.iter().any(is_orphaned);
        for client_id in self.state.due.names(orphaned) {
            let Some(mut wills) = self.state.due.remove(&client_id) else {
                continue;
            };
            let sender = rendezvous(&live, &client_id);
            for will in &mut wills {
                if is_orphaned(will) {
                    self.take_back(will);
                    will.sender = sender;
                    self.outputs.extend(self.due(will));
                }
            }
            self.put_due(client_id, wills);
        }
    }

    fn remove(&mut self, node: NodeId) {
        if self.state.nodes.get(&node).is_some_and(|row| !row.is_dead) {
            self.bury(node);
        }
        self.void_all(node);
        self.drop_routes(node);
        self.state.bypasses.forget(node);
        if self.state.nodes.remove(&node).is_none() {
            return;
        }
        for client_id in self.held_by(node) {
            self.state.clients.remove(&client_id);
        }
        // the node's sessions have ended, and the end of a session ends its will's delay
        let waits = |will: &WillRow| will.id.node == node && will.delay_secs > 0;
        for client_id in self.state.due.names(|wills| wills.iter().any(waits)) {
            let mut wills = self.state.due.remove(&client_id).unwrap_or_default();
            for will in wills.iter_mut().filter(|will| waits(will)) {
                self.bring_forward(will);
            }
            self.put_due(client_id, wills);
        }
        if node != self.me {
            self.outputs.push(Output::Removed { node });
        }
        self.outputs.push(Output::Members);
    }

    fn drop_routes(&mut self, node: NodeId) {
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        for filter in std::mem::take(&mut row.routes).names(|_| true) {
            if node != self.me {
                let want = None;
                self.outputs.push(Output::Route { node, filter, want });
            }
        }
    }

    /// Puts back a client's due wills after they were taken out of the table. An empty list gets no row.
    fn put_due(&mut self, client_id: CompactString, wills: Vec<WillRow>) {
        if !wills.is_empty() {
            self.state.due.insert(client_id, wills);
        }
    }

    /// Removes the delay of a due will.
    fn bring_forward(&mut self, will: &mut WillRow) {
        will.delay_secs = 0;
        self.outputs.extend(self.due(will));
    }

    /// Cancels the publishing of a due will, if this node was assigned to it.
    fn take_back(&mut self, will: &WillRow) {
        if will.sender == Some(self.me) {
            self.outputs.push(Output::WillVoid { id: will.id });
        }
    }

    /// The due wills that this node is assigned to publish.
    fn own_due(&self) -> impl Iterator<Item = &WillRow> {
        let is_own = |will: &WillRow| will.sender == Some(self.me);
        let clients = self.state.due.names(|wills| wills.iter().any(is_own));
        let wills = clients.into_iter().filter_map(|id| self.state.due.get(&id));
        wills.flatten().filter(move |will| is_own(will))
    }

    /// The output that has this node publish `will`; `None` if this node is not assigned to it.
    fn due(&self, will: &WillRow) -> Option<Output> {
        if will.sender != Some(self.me) {
            return None;
        }
        let boot = self.state.nodes.get(&self.me)?.boot?;
        Some(Output::WillDue {
            boot,
            id: will.id,
            client_id: will.client_id.clone(),
            will: Will {
                delay_secs: will.delay_secs,
                message: will.message.clone(),
            },
        })
    }

    /// Emits outputs for what a snapshot has skipped since `before`: lifted bans, removed routes and members, bypasses of
    /// this node, and wills that this node no longer has to publish.
    fn say_changes(&mut self, before: &Self) {
        let lifted = before.state.bans.difference(&self.state.bans);
        self.outputs.extend(lifted.map(|client_id| Output::Ban {
            client_id: client_id.clone(),
            is_banned: false,
        }));
        let me = self.me;
        for (node, old) in before.state.nodes.iter().filter(|(node, _)| **node != me) {
            let (node, now) = (*node, self.state.nodes.get(node));
            for filter in old.routes.names(|_| true) {
                if now.is_none_or(|now| now.routes.get(&filter).is_none()) {
                    let want = None;
                    self.outputs.push(Output::Route { node, filter, want });
                }
            }
            if now.is_none() {
                self.outputs.push(Output::Removed { node });
            }
        }
        self.say_bypasses(before);
        let due: BTreeSet<WillId> = self.own_due().map(|will| will.id).collect();
        let before = before.own_due().map(|will| will.id);
        let void = before.filter(|id| !due.contains(id));
        self.outputs.extend(void.map(|id| Output::WillVoid { id }));
    }

    /// Emits outputs for the whole state as if it were new: the other nodes' routes, bans, and everything that this node has
    /// yet to act on.
    fn say_all(&mut self) {
        let me = self.me;
        for (node, row) in &self.state.nodes {
            if *node != me {
                let mut routes: Vec<_> = row.routes.iter().collect();
                routes.sort_unstable_by_key(|(filter, _)| *filter);
                self.outputs
                    .extend(routes.into_iter().map(|(filter, route)| Output::Route {
                        node: *node,
                        filter: filter.clone(),
                        want: Some(route.want),
                    }));
            }
            if *node == me
                && let Some(boot) = row.boot.filter(|_| row.is_dead)
            {
                self.outputs.push(Output::Died { boot });
            }
        }
        if let Some(row) = self.state.nodes.get(&me)
            && let Some(boot) = row.boot
        {
            for client_id in row.taken.names(|_| true) {
                self.outputs
                    .extend(row.taken.get(&client_id).map(|connection| Output::Taken {
                        connection: *connection,
                        client_id,
                        boot,
                    }));
            }
        }
        for (client_id, epoch, fate) in self.ended_of(me) {
            self.outputs.push(Output::Ended {
                client_id,
                epoch,
                fate,
            });
        }
        self.say_superseded(self.state.recent_wills.superseded().collect());
        let due: Vec<Output> = self.own_due().filter_map(|will| self.due(will)).collect();
        self.outputs.extend(due);
        let bans = self.state.bans.iter().map(|client_id| Output::Ban {
            client_id: client_id.clone(),
            is_banned: true,
        });
        self.outputs.extend(bans);
        self.outputs.push(Output::Members);
    }
}

impl ClientRow {
    /// The row for a claim that was granted at the log index `epoch`.
    pub(crate) fn new(claim: &Claim, kind: Kind, epoch: u64) -> Self {
        Self {
            user: claim.user.clone(),
            kind,
            connected: Some((claim.node, claim.connection)),
            epoch,
            at_ms: claim.at_ms,
            boot: claim.boot,
        }
    }

    /// The node whose store has the session; `None` for a clean session.
    #[must_use]
    pub const fn holder(&self) -> Option<NodeId> {
        match self.kind {
            Kind::Clean => None,
            Kind::Kept { holder, .. } => Some(holder),
        }
    }

    /// The nodes that have the client's connection or its session.
    fn owners(&self) -> impl Iterator<Item = NodeId> {
        let connected = self.connected.map(|(node, _)| node);
        connected.into_iter().chain(self.holder())
    }
}

/// The key includes the node, because a client can have a will on each node.
fn will_key(node: NodeId, client_id: &str) -> CompactString {
    compact_str::format_compact!("{:016x}{client_id}", node.0)
}

/// Picks a node for a key by rendezvous hashing (Thaler and Ravishankar 1998). Every member picks the same node, and
/// different keys spread over all nodes.
fn rendezvous(nodes: &[NodeId], client_id: &str) -> Option<NodeId> {
    let weight = |node: &NodeId| {
        let mut key = node.0.get().to_le_bytes().to_vec();
        key.extend_from_slice(client_id.as_bytes());
        (xxh3_64(&key), *node)
    };
    nodes.iter().copied().max_by_key(weight)
}

fn numbers<V: std::hash::Hash>(table: &Table<V>) -> TableNumbers {
    TableNumbers {
        rows: table.len(),
        digest: table.digest(),
    }
}

fn sum(tables: impl Iterator<Item = TableNumbers>) -> TableNumbers {
    tables.fold(TableNumbers::default(), |sum, table| TableNumbers {
        rows: sum.rows + table.rows,
        digest: sum.digest.wrapping_add(table.digest),
    })
}
