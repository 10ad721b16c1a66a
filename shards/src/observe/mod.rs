// SPDX-License-Identifier: Apache-2.0
//! Metrics, operators' queries and events.

pub(crate) mod activity;
pub(crate) mod admin;
pub(crate) mod events;
pub(crate) mod feed;
pub(crate) mod inspect;
pub(crate) mod listing;
pub(crate) mod metrics;
pub(crate) mod observers;
pub(crate) mod operators;
