// SPDX-License-Identifier: Apache-2.0
//! The engines' side of a replicated store. The logs and their Raft groups are in [`corqtt_cluster`].
//!
//! ```text
//!   storage-path/fjall                                the node's own engine; a row names its log
//!   storage-path/replicas/CLUSTER-REPLICA-NODE/log    a replica's log
//!   storage-path/replicas/CLUSTER-REPLICA-NODE/fjall  a follower's engine
//! ```

#[cfg(feature = "full")]
mod applier;
#[cfg(feature = "full")]
mod follower;
#[cfg(feature = "full")]
mod format;
#[cfg(feature = "full")]
mod local;
#[cfg(feature = "full")]
mod logged;
#[cfg(feature = "full")]
mod start;

#[cfg(feature = "full")]
pub(super) use local::Local;
#[cfg(feature = "full")]
pub(super) use start::{apply_tail, open, take_back};

/// The directory below `storage-path` that has the replicas.
pub(crate) const DIRECTORY: &str = "replicas";

/// Whether the engine in `path` may have relied on a log instead of syncing each commit.
pub(crate) fn has_logs(path: &std::path::Path) -> bool {
    corqtt_port::files::files().exists(&path.join(DIRECTORY))
}
