// SPDX-License-Identifier: Apache-2.0
//! A shard's side of the admin API.

pub(crate) mod activity;
pub(crate) mod inspect;
pub(crate) mod listing;
pub(crate) mod operators;
