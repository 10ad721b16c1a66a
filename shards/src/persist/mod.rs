// SPDX-License-Identifier: Apache-2.0
//! The shard's side of the store: batches, commits and the restore at start.

pub(crate) mod backlog;
pub(crate) mod batch_writes;
pub(crate) mod commit;
pub(crate) mod commit_delay;
pub(crate) mod in_flight;
pub(crate) mod persistence;
pub(crate) mod receipts;
pub(crate) mod restore;
