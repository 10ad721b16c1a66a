// SPDX-License-Identifier: Apache-2.0
//! Access control on a shard: each session's login and rules, and the questions to the auth provider.
//!
//! * Rules are judged here, by the shard: a publish or a delivery costs no allocation, lock or message.
//! * A session has rules only while it has a connection. What is queued meanwhile is judged when it is sent.
//! * Without authentication no session has a login or rules.

pub(crate) mod auth_exchange;
pub(crate) mod ban;
pub(crate) mod ban_list;
pub(crate) mod deleted_owner;
pub(crate) mod judge;
pub(crate) mod login;
pub(crate) mod renewal;
pub(crate) mod table;
