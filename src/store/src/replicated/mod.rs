// SPDX-License-Identifier: Apache-2.0
//! The engines' side of a replicated store. The logs and their Raft groups are in [`corqtt_cluster`].
//!
//! ```text
//!   storage-path/fjall                                the node's own engine; a row names its log
//!   storage-path/replicas/CLUSTER-REPLICA-NODE/log    a replica's log
//!   storage-path/replicas/CLUSTER-REPLICA-NODE/fjall  a follower's engine
//! ```

mod applier;
mod follower;
mod format;
mod local;
mod logged;
mod overlay;
mod start;

pub(super) use local::Local;
pub(super) use start::{apply_tail, apply_tail_to_staged, open, take_back};
