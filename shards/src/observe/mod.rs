// SPDX-License-Identifier: Apache-2.0
//! Metrics, operators' queries and events.

pub(crate) mod accounting;
pub(crate) mod activity;
pub(crate) mod admin;
pub(crate) mod attempts;
pub(crate) mod clients;
pub(crate) mod disconnects;
pub(crate) mod events;
pub(crate) mod feed;
mod idle_cuts;
pub(crate) mod inspect;
pub(crate) mod listing;
pub(crate) mod metrics;
pub(crate) mod observers;
pub(crate) mod operators;
pub(crate) mod packet_text;
pub(crate) mod probe;
pub(crate) mod probing;
pub(crate) mod problems;
pub(crate) mod queues;
pub(crate) mod recent;
pub(crate) mod topic_rates;
pub(crate) mod trace;
pub(crate) mod tracer;
pub(crate) mod tracing;
