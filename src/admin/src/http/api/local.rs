// SPDX-License-Identifier: Apache-2.0
//! What a node answers about itself, to its own HTTP callers and to its peers alike.
//!
//! A small resource has its requests beside its routes instead.

pub(super) mod backup;
pub(super) mod bans;
pub(super) mod causes;
pub(super) mod clients;
pub(super) mod dead_letters;
pub(super) mod delayed;
pub(super) mod evidence;
pub(super) mod filters;
pub(super) mod group_backlog;
pub(super) mod groups;
pub(super) mod left_behind;
pub(crate) mod membership;
pub(super) mod offline_sessions;
pub(super) mod publish;
pub(super) mod queue;
pub(super) mod ranking;
pub(super) mod rebalance;
pub(crate) mod records;
pub(super) mod retained;
pub(super) mod session_end;
pub(super) mod tenants;
pub(super) mod topics;
pub(crate) mod totals;
pub(super) mod traces;
pub(super) mod tree;
pub(super) mod webhooks;
