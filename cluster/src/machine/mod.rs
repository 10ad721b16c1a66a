// SPDX-License-Identifier: Apache-2.0
//! The replicated machine: the tables, and what an entry does to them.
//!
//! Rows belong to a start of a node. A node says all of its rows when it starts (a series) and then what changes
//! (deltas, numbered); repeats are known, gaps refused. So a node that comes back replaces what was known of it, and one
//! that is dead leaves only what outlives it: sessions that a store keeps, and who wants what for them.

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

/// The cluster's tables, as of one index of the log.
///
/// [`Self::apply`] is called with each committed entry once, in the order of the log; what it gives out is for this node
/// alone. Two machines that applied the same entries are equal but for whose they are.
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
    /// Of starts that go on, by node and client, see [`will_key`].
    wills: Table<WillRow>,
    /// Of starts that are over, by client: [`DUE_MAX`] of each, the oldest first.
    due: Table<Vec<WillRow>>,
    bans: BTreeSet<CompactString>,
    /// Hand-overs that run, by client.
    moves: BTreeMap<CompactString, Move>,
    /// The last entry.
    applied: u64,
    /// A snapshot has it in its header, because version 3 has no place for it.
    #[serde(skip)]
    protocol_level: ProtocolLevel,
    /// A snapshot has them behind the other tables, for the same reason.
    #[serde(skip)]
    records: Records,
    /// A snapshot has this and the next two behind the records.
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
    /// Its last start; `None`: it has said nothing yet.
    boot: Option<Boot>,
    /// That start is over.
    is_dead: bool,
    /// By which entry.
    died_at: u64,
    /// Its heir has delivered all that it had for others.
    is_wound_up: bool,
    /// Nothing was heard of it for `holder-timeout`.
    is_down: bool,
    /// The part of its series that comes next; `None`: it is complete.
    part: Option<u32>,
    /// Number of the delta that comes next.
    delta: u64,
    routes: Table<RouteRow>,
    /// Sessions that are over for it and that its store may still have, by client: by which entry, and why.
    ended: Table<(u64, Fate)>,
    /// Connections that others have taken over and that it has not said to be gone, by client.
    taken: Table<u64>,
    /// Verdicts of claims whose answer it may not have, by number; those below are known to it.
    claims: BTreeMap<u64, Verdict>,
    answered: u64,
}

/// What a node wants of a filter.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct RouteRow {
    want: Want,
    /// In which start it said so.
    boot: Boot,
}

/// A will that its node publishes, or when it is dead another one.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct WillRow {
    id: WillId,
    client_id: CompactString,
    delay_secs: u32,
    message: Vec<u8>,
    /// Who publishes it, once it is due; `None`: there is nobody yet.
    sender: Option<NodeId>,
}

/// Whom a client id belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientRow {
    /// As whom it connected.
    pub user: Option<CompactString>,
    /// What becomes of its session.
    pub kind: Kind,
    /// Where it is connected, with the number that its node gave the connection.
    pub connected: Option<(NodeId, u64)>,
    /// The entry that gave it away last.
    pub epoch: u64,
    /// When its client came, by its node's wall clock.
    at_ms: u64,
    /// In which start of its node the row was made.
    boot: Boot,
}

/// What becomes of a session without its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// It ends.
    Clean,
    /// It stays in a node's store.
    Kept {
        /// Whose.
        holder: NodeId,
        /// For so long (s).
        expiry_secs: u32,
    },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    /// Its raft id.
    pub node: NodeId,
    /// Its name.
    pub name: CompactString,
    /// Its last start.
    pub boot: Option<Boot>,
    /// It has started, its series is complete, and it is not dead.
    pub is_live: bool,
    /// That start was declared dead.
    pub is_dead: bool,
}

/// How much is in a table, and a number that is equal where it is equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableNumbers {
    /// Rows.
    pub rows: usize,
    /// Of all rows.
    pub digest: u64,
}

/// What whoever proposed an entry is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// It is applied, or was before.
    Done,
    /// Of a claim.
    Claim(Verdict),
    /// It is not.
    Refused(Refusal),
    /// The answers to the entries of a batch, in their order.
    Batch(Vec<Self>),
}

/// What becomes of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The client id is the client's, with this epoch.
    Granted {
        /// The claim's index.
        epoch: u64,
    },
    /// Another node holds the session, or it is moving.
    HeldBy(NodeId),
    /// The client id is another user's.
    OtherUser,
    /// Nobody waited for it any more.
    Void,
}

/// Why an entry did nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// It is of a node that is no member.
    NoMember,
    /// It is of a start that is over, or has not said its rows yet.
    OtherBoot {
        /// The one that the table has.
        current: Option<Boot>,
    },
    /// Deltas or parts are missing before it.
    Gap {
        /// The number that comes next.
        next: u64,
    },
    /// Another member has that name.
    NameTaken(NodeId),
    /// There are [`MEMBERS_MAX`] members.
    Full,
    /// The cluster is founded already.
    Founded,
    /// A node would be dead before its lease is over.
    Timeouts,
    /// It has been answered, and its node has the answer.
    Answered,
    /// The hand-over has ended, or cannot begin.
    NoHandOver,
    /// The record has changed since its proposer read it.
    OtherVersion,
}

/// What this node has to do because of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Another node wants this of a filter from now on; `None`: nothing.
    Route {
        /// Which.
        node: NodeId,
        /// The whole filter.
        filter: CompactString,
        /// What.
        want: Option<Want>,
    },
    /// A client of that start of this node is connected elsewhere now: close that connection, and those before it.
    Taken {
        /// Who.
        client_id: CompactString,
        /// Which start.
        boot: Boot,
        /// Which.
        connection: u64,
    },
    /// A session that this node holds is over here. Said again after each start until the node says
    /// [`Delta::Ended`] with that epoch.
    Ended {
        /// Whose.
        client_id: CompactString,
        /// By which entry.
        epoch: u64,
        /// Why.
        fate: handover::Fate,
    },
    /// A session begins anew on this node because its holder is down.
    Fresh {
        /// Whose.
        client_id: CompactString,
        /// The claim.
        epoch: u64,
    },
    /// This node publishes a dead node's will after its delay, unless it becomes void before, and says so with
    /// [`Delta::WillSent`]. Said again with another delay. To be acted on once the node has caught up: it may have been taken
    /// for dead, and then the will is another node's.
    WillDue {
        /// In which start; the next one has to be told itself.
        boot: Boot,
        /// Whose copies are known by.
        id: WillId,
        /// Whose.
        client_id: CompactString,
        /// What.
        will: Will,
    },
    /// A will that was due is not to be published by this node any more: its session goes on, it is another node's to send, it
    /// is known that it was sent, or too many later ones of its client are due.
    WillVoid {
        /// Which.
        id: WillId,
    },
    /// Another node is no member any more: nobody waits for it.
    Removed {
        /// Which.
        node: NodeId,
    },
    /// A start of this node was declared dead: if it is the present one its connections are to be closed, and it needs
    /// another one.
    Died {
        /// Which.
        boot: Boot,
    },
    /// A client id is banned, or no more.
    Ban {
        /// Which.
        client_id: CompactString,
        /// Whether.
        is_banned: bool,
    },
    /// A node came, went, died or was heard of again.
    Members,
    /// The client of a connection that is about to be [`Output::Taken`] has its CONNACK already: the will comes too late.
    WillTooLate {
        /// The client.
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

/// Bytes that are no snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidSnapshot {
    /// Of another version.
    Version(u8),
    /// Not what a snapshot looks like.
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

/// The protocol level, the tables of version 3, then those that came later.
const SNAPSHOT_VERSION: u8 = 4;
/// The tables alone. It is written at [`ProtocolLevel::INITIAL`], where a member may know no other version.
const INITIAL_SNAPSHOT_VERSION: u8 = 3;

/// Nodes of a cluster at most.
pub const MEMBERS_MAX: usize = 12;

/// Wills of one client that are due at most; the oldest one gives way. Each is of another start, so there are as many only
/// where nobody can send them.
const DUE_MAX: usize = 16;

impl Want {
    /// What is left of it when the node is dead.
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
    /// Empty tables of node `me`.
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            state: State::default(),
            outputs: Vec::new(),
        }
    }

    /// The tables of a snapshot. What they say comes out as outputs, as if it were new; so does what has changed since
    /// `before` for the clients of this node, and what is gone.
    ///
    /// # Errors
    /// When the bytes are none that this version knows.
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

    /// All tables as bytes, for [`Self::restore`].
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let header = match self.state.protocol_level {
            ProtocolLevel::INITIAL => vec![INITIAL_SNAPSHOT_VERSION],
            ProtocolLevel(level) => vec![SNAPSHOT_VERSION, level],
        };
        // fails for sequences of unknown length only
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

    /// The last entry that was applied; 0: none.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.state.applied
    }

    /// The cluster's name, once it is founded.
    #[must_use]
    pub const fn cluster(&self) -> Option<NonZeroU64> {
        self.state.cluster
    }

    /// The cluster's timeouts, once it is founded.
    #[must_use]
    pub const fn timeouts(&self) -> Option<Timeouts> {
        self.state.timeouts
    }

    /// All members, by id.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRow> {
        self.state.nodes.iter().map(|(id, node)| node.row(*id))
    }

    /// One of them.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeRow> {
        self.state.nodes.get(&id).map(|node| node.row(id))
    }

    /// Sessions that only this node's store has.
    #[must_use]
    pub fn sessions_held_by(&self, node: NodeId) -> usize {
        let is_held = |row: &ClientRow| row.holder() == Some(node);
        self.state
            .clients
            .iter()
            .filter(|(_, row)| is_held(row))
            .count()
    }

    /// Whom a client id belongs to.
    #[must_use]
    pub fn client(&self, client_id: &str) -> Option<&ClientRow> {
        self.state.clients.get(client_id)
    }

    /// Sessions of a node's store that a claim elsewhere has ended, with that claim, and that it has not said to be gone;
    /// without those clients whose session it holds again since.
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

    /// Clients that are connected; looks at all of them.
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

    /// Of the clients.
    #[must_use]
    pub fn client_numbers(&self) -> TableNumbers {
        numbers(&self.state.clients)
    }

    /// Of all nodes' routes.
    #[must_use]
    pub fn route_numbers(&self) -> TableNumbers {
        sum(self.state.nodes.values().map(|node| numbers(&node.routes)))
    }

    /// Of all nodes' wills.
    #[must_use]
    pub fn will_numbers(&self) -> TableNumbers {
        let due = TableNumbers {
            rows: self.state.due.iter().map(|(_, wills)| wills.len()).sum(),
            digest: self.state.due.digest(),
        };
        sum([numbers(&self.state.wills), due].into_iter())
    }

    /// What this node has to do next because of entries, in order.
    pub fn poll_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Applies the entry of an index, which is above [`Self::applied`].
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
                // also if it was so before: somebody waits for it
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

    /// The row of a member whose present start is `boot`, and is not over.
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
                    // a repeat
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

    /// A node has started anew: whether that was not known. What it said in its former start is over as if it were dead.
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
        // its heir is too late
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

    /// A node's store has a session.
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
            // the node has claimed it again since
            ended = back_at.is_none_or(|back_at| back_at < epoch);
            if !ended {
                row.ended.remove(&client_id);
            }
        }
        let (epoch, at_ms) = match self.state.clients.get(&client_id) {
            // the node did not know yet when it said this
            _ if ended => return,
            // and may not have had it on its disk when it said that this one was gone
            Some(row) if row.holder() != Some(node) => {
                let epoch = row.epoch;
                return self.end_held(node, client_id, epoch, Fate::Ended);
            }
            Some(row) => (row.epoch, row.at_ms),
            // who did not know of it does not end it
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

    /// What the series did not name is not there any more.
    fn end_series(&mut self, node: NodeId, boot: Boot) {
        let is_old = |row: &ClientRow| row.holder() == Some(node) && row.boot < boot;
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        for client_id in self.state.clients.names(is_old) {
            self.state.clients.remove(&client_id);
            // nor is an earlier session of that client, of whose end the node was not told again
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
        // there may have been nobody else to send them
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
            // what is said of it may have waited for long, on a node that was cut off. Who did not know of a session that is kept
            // does not end it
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

    /// A client id has a new owner: those before it hear of it. Without a Clean Start its session goes on
    /// where it is, or is stranded there.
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

    /// A node's connection of a client is over; it may not know for long.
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

    /// A session that a node holds is over; it may not know for long.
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

    /// A node's store does not have a session any more.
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

    /// A client is back whose wills may be due. One that waits for its delay is void if its session goes on
    /// `[MQTT5-3.1.3-9]`; otherwise that session has ended, and it is due at once. One that does not wait is owed all the same.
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

    /// Whoever says so: a node that was taken for dead has sent it all the same, and whose it is now need not.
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

    /// A claim is void from now on, or was judged before; its verdict.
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

    /// A start of a node is over: what goes with its connections goes, and its wills are due.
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

    /// Every will that is due has a live sender, as far as there is one.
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
        // with their sessions the delays end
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

    /// What is due of a client now; without anything it has no row.
    fn put_due(&mut self, client_id: CompactString, wills: Vec<WillRow>) {
        if !wills.is_empty() {
            self.state.due.insert(client_id, wills);
        }
    }

    /// A will that is due is so without a delay.
    fn bring_forward(&mut self, will: &mut WillRow) {
        will.delay_secs = 0;
        self.outputs.extend(self.due(will));
    }

    /// A will that is due is not its sender's any more.
    fn take_back(&mut self, will: &WillRow) {
        if will.sender == Some(self.me) {
            self.outputs.push(Output::WillVoid { id: will.id });
        }
    }

    /// Wills that are due and this node's to send.
    fn own_due(&self) -> impl Iterator<Item = &WillRow> {
        let is_own = |will: &WillRow| will.sender == Some(self.me);
        let clients = self.state.due.names(|wills| wills.iter().any(is_own));
        let wills = clients.into_iter().filter_map(|id| self.state.due.get(&id));
        wills.flatten().filter(move |will| is_own(will))
    }

    /// A will is this node's to send, in its present start; `None`: it is not.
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

    /// What has become of this node's own since `before`, and what others do not want any more.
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

    /// Everything that others than this node have said, as if it were new.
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
    /// Of a claim that was granted at that index.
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

    /// Whose store has its session.
    #[must_use]
    pub const fn holder(&self) -> Option<NodeId> {
        match self.kind {
            Kind::Clean => None,
            Kind::Kept { holder, .. } => Some(holder),
        }
    }

    /// Nodes that have its connection or its session.
    fn owners(&self) -> impl Iterator<Item = NodeId> {
        let connected = self.connected.map(|(node, _)| node);
        connected.into_iter().chain(self.holder())
    }
}

/// A client may have one on each node.
fn will_key(node: NodeId, client_id: &str) -> CompactString {
    compact_str::format_compact!("{:016x}{client_id}", node.0)
}

/// The same node everywhere, and another one for another client (highest random weight, Thaler and Ravishankar 1998).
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
