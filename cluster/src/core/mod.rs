// SPDX-License-Identifier: Apache-2.0
//! The cluster thread: keeps this node a member of its cluster, and its copy of the cluster's state current.
//!
//! ```text
//!  gossip ─ Seen, Gone ─► links to all nodes ─► Raft ─► tables ─► CoreEvent::Applied ─► broker
//!  broker ─ deltas ─► rows, one entry at a time      broker ─ applied ─► lease ─► CoreEvent::Lease
//!  leader: makes members learners and voters; grants leases, and declares the nodes dead that cannot use one
//! ```
//!
//! All tasks run on one thread. Once it has started, other threads do its disk writes and name resolution.

mod accept;
mod admin;
mod announce;
mod backup;
mod broken_links;
mod callers;
mod calm;
mod comparison;
mod damage;
mod deaths;
mod detector;
mod dial;
mod dialler;
mod discovery;
mod event;
mod failover;
mod founding;
mod handle;
mod hello;
mod hung_disk;
mod join;
mod leader;
mod lease;
mod leave;
mod ledger;
mod link_health;
mod local_node;
mod metrics;
mod network_faults;
mod node;
mod not_ready;
mod notice;
mod pace;
mod peer_cache;
mod reception;
mod records;
mod recovery;
mod redundancy;
mod rejoin;
mod relay;
mod removal;
mod replacement;
mod requests;
mod roster;
mod scaling;
mod settings;
mod shared;
mod starting;
mod starts;
mod status;
mod stores;
mod strangers;
mod stream_gate;
mod surroundings;
mod thread;
mod upgrade;
mod voters;

pub use admin::{ADMIN_REQUEST_MAX, AdminRequest};
pub use backup::{BackupMember, BackupState};
pub use broken_links::BrokenLink;
pub use damage::{set_raft_files_aside, verify_raft_directory};
pub use event::{CoreEvent, OwnRows};
pub use handle::Proposer;
pub use local_node::is_member_directory;
pub use metrics::{CoreMetrics, GossipMetrics, PeerMetrics, StatisticsAsked};
pub use network_faults::NetworkFault;
pub use node::{Opened, StopMode, begin};
pub use notice::announce_crash;
pub use records::RecordError;
pub use recovery::{CopyState, Recovery, StoreCopy, found_offline};
pub use redundancy::Redundancy;
pub use rejoin::forget_if_removed;
pub use removal::{Activity, LostMajority, RemovalCost};
pub(crate) use requests::{HAND_OVER, HandOverService};
pub use roster::Roster;
pub use settings::{Bootstrap, CoreError, CoreSettings, Credentials, JoinPolicy};
pub use starts::StartNotices;
pub use status::{CoreStatus, MemberStatus};
pub use stores::DEFAULT_REPLICAS;
pub use surroundings::{Change, Gossiping, OnApplied, Presence, Surroundings};
pub use thread::Core;
