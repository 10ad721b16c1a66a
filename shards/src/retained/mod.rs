// SPDX-License-Identifier: Apache-2.0
//! Retained messages: setting them, sending them to new subscriptions, and repairing the copies of peers.

pub(crate) mod holders;
mod own_publish;
pub(crate) mod page_table;
pub(crate) mod pages;
pub(crate) mod paging;
pub(crate) mod query;
pub(crate) mod repair;
pub(crate) mod set;
