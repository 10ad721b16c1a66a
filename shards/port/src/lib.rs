// SPDX-License-Identifier: Apache-2.0
//! A shard's edges as typed messages: what it asks of others, and what they answer.
//!
//! ```text
//!              ┌──────────────► store   (operations, "kept up to token")
//!              ├──────────────► auth    (questions, verdicts)
//!   shard ◄───┼──────────────► routes  (other shards, later other nodes: interest, publishes, marks)
//!              ├──────────────► claims  (whose a client id is, in a cluster)
//!              ├──────────────► bridge  (entries for Kafka, "durable up to batch")
//!              ├──────────────► events  (what happened, for a program that embeds the shards)
//!              └──────────────► admin   (queries about clients and numbers)
//! ```
//!
//! * Between threads travel batches through a [`mailbox`], with one wake-up per batch; never closures.
//! * An answer may come at once, as a return value, or later, through the shard's inbox. Nothing here blocks.
//! * Each message says who sends it, who receives it, what is lost if it is dropped, and who retries.
#![forbid(unsafe_code)]

pub mod admin;
pub mod auth;
pub mod bridge;
pub mod calendar;
pub mod claims;
mod compat;
pub mod departure;
#[cfg(feature = "doubles")]
pub mod doubles;
pub mod events;
pub mod handover;
pub mod histogram;
pub mod inspect;
pub mod kernel;
pub mod mailbox;
pub mod orphan;
pub mod outbox;
pub mod replica;
pub mod routes;
pub mod store;
#[cfg(feature = "doubles")]
pub mod suite;
pub mod superseded;

#[expect(deprecated, reason = "the module names of release 0.2.0")]
pub use compat::{copies, estate, lane};

/// Names a connection of a shard: its slot, and how often the slot was used, so that a late answer to a connection
/// that is gone finds nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionKey {
    /// Index in the shard's table.
    pub slot: u32,
    /// Uses of the slot before this one.
    pub generation: u32,
}
