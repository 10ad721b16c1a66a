// SPDX-License-Identifier: Apache-2.0
//! The cluster of a corqtt broker: its members, their routes, and the owners of client ids, agreed through Raft.
//!
//! ```text
//!  raft log ─► Entry ─► Machine::apply(index) ─► Answer      to whoever proposed it
//!                            │                └► Output ...  to this node's shards, in order
//!                            └► snapshot, Machine::restore
//! ```
//!
//! The [`Machine`] is a plain value: each node applies the same entries in the same order and has the same tables.
#![forbid(unsafe_code)]

mod carrier;
mod core;
mod entry;
mod exchange;
mod gossip;
mod handover;
mod lease;
mod level;
mod machine;
mod member;
mod own;
mod raft;
#[cfg(test)]
#[path = "../tests/common/scaffold.rs"]
mod testing;
mod threads;

pub use carrier::{Carrier, StreamNumbers};
pub use core::{
    ADMIN_REQUEST_MAX, AdminRequest, Bootstrap, Change, Core, CoreError, CoreEvent, CoreNumbers,
    CoreSettings, CoreStatus, Credentials, Farewell, GossipNumbers, Gossiping, JoinPolicy,
    MemberStatus, OnApplied, Opened, OwnRows, PeerNumbers, Presence, Proposer, RecordError,
    Recovery, Roster, StatisticsAsked, Surroundings, begin, forget_if_removed, is_member_directory,
};
pub use corqtt_quic::{Identity, InvalidIdentity, LinkNumbers};
pub use corqtt_wire::{InvalidWire, decode_will, encode_will, is_deferred};
pub use entry::{
    Boot, Claim, ClientEntry, Delta, Entry, InvalidEntry, NodeId, Rows, Stage, Timeouts, Want,
    Will, WillId, decode_entry, encode_entry,
};
pub use exchange::{Carried, Exchange, Intake, Marked, Merge, Shards};
pub use gossip::{
    Card, Event, Gossip, GossipError, NotJoined, OnStranger, Seal, Settings as GossipSettings,
    TAGS_BYTES_MAX, Tags, tags_bytes,
};
pub use handover::{HandOvers, Holder};
pub use lease::Lease;
pub use level::ProtocolLevel;
pub use machine::{
    Answer, Census, ClientRow, InvalidSnapshot, Kind, MEMBERS_MAX, Machine, NodeRow, Output,
    Record, Refusal, TableNumbers, Verdict,
};
pub use member::{Mailboxes, Member, MemberSettings};
pub use own::{OwnClients, OwnRoutes, OwnWills, Way, Wish};
pub use raft::{
    Agreed, Applied, AskError, BatchError, Consensus, Deciding, InvalidQuestion, Peers,
    RaftFailure, RaftNode, RaftNumbers, RaftTiming, Standing, StartError,
};
