// SPDX-License-Identifier: Apache-2.0
//! The cluster of a corqtt broker: its members, their routes, and the owners of client ids, agreed through Raft.
//!
//! ```text
//!  Raft log ─► Entry ─► Machine::apply(index) ─► Answer      to the proposer
//!                            │                └► Output ...  to this node's shards, in order
//!                            └► snapshot, Machine::restore
//! ```
//!
//! The [`Machine`] is a plain value: each node applies the same entries in the same order and has the same tables.
#![forbid(unsafe_code)]

mod bytes_at_once;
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
mod replication;
mod rest;
#[cfg(test)]
#[path = "../tests/common/scaffold.rs"]
mod testing;
mod threads;
mod tick;

pub use carrier::{Carrier, StreamMetrics};
pub use core::{
    ADMIN_REQUEST_MAX, Activity, AdminRequest, BackupMember, BackupState, Bootstrap, BrokenLink,
    Change, CopyState, Core, CoreError, CoreEvent, CoreMetrics, CoreSettings, CoreStatus,
    Credentials, DEFAULT_REPLICAS, GossipMetrics, Gossiping, JoinPolicy, LostMajority,
    MemberStatus, NetworkFault, OnApplied, Opened, OwnRows, PeerMetrics, Presence, Proposer,
    RecordError, Recovery, Redundancy, RemovalCost, Roster, StartNotices, StatisticsAsked,
    StopMode, StoreCopy, Surroundings, announce_crash, begin, forget_if_removed, found_offline,
    is_member_directory, set_raft_files_aside, verify_raft_directory,
};
pub use corqtt_quic::{Identity, InvalidIdentity, LinkMetrics};
pub use corqtt_wire::{InvalidWire, decode_will, encode_will, is_deferred};
pub use entry::{
    Claim, ClientEntry, Delta, Entry, Incarnation, InvalidEntry, NodeId, Rows, Stage, Timeouts,
    Want, Will, WillId, decode_entry, encode_entry,
};
pub use exchange::{Exchange, ExchangeCarrier, Intake, Merge, Shards, SourceAck};
pub use gossip::{
    Event, Gossip, GossipError, NodeMetadata, NotJoined, OnStranger, Seal,
    Settings as GossipSettings, TAGS_BYTES_MAX, Tags, tags_bytes,
};
pub use handover::{HandOvers, Holder};
pub use lease::Lease;
pub use level::ProtocolLevel;
pub use machine::{
    Answer, ClientRow, InvalidSnapshot, Kind, LedgerRow, Machine, MemberRowCounts, NodeRow,
    OrphanCursor, Output, Record, Refusal, TableMetrics, Verdict,
};
pub use member::{Mailboxes, Member, MemberSettings};
pub use own::{ConnectDecision, ConnectRequest, OwnClients, OwnRoutes, OwnWills};
pub use raft::{
    Agreed, Applied, AskError, BatchError, Consensus, Deciding, InvalidQuestion, Peers,
    RaftFailure, RaftMetrics, RaftNode, RaftStatus, RaftTiming, StartError,
};
pub use replication::{
    LocalStores, LogWriter, Proposed, ReplicaEngine, ReplicaLog, ReplicaStatus, Replication,
    ReplicationSettings, SnapshotPage, SnapshotSource, StoreStatus, WriteError, find_replica,
    find_returned, replica_damage,
};
