// SPDX-License-Identifier: Apache-2.0
//! Shared groups as work queues: what a shard knows of each group's backlog, and of the other shards that serve the group.

pub(crate) mod borrower;
pub(crate) mod buckets;
pub(crate) mod declined;
pub(crate) mod group;
pub(crate) mod home;
pub(crate) mod job;
pub(crate) mod look_ahead;
pub(crate) mod owner;
pub(crate) mod remotes;
pub(crate) mod report;
pub(crate) mod segments;
pub(crate) mod signal;
pub(crate) mod table;
pub(crate) mod transfer;
