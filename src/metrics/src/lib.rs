// SPDX-License-Identifier: Apache-2.0
//! Asks the shards for their numbers, and renders those for Prometheus, `$SYS` and the dashboard's charts.
//!
//! ```text
//!  shards <─ shard_probes <─ shard_queries ─> snapshot ─> prometheus, sys_topics, history
//! ```
//!
//! All of it runs on the admin thread, whose HTTP API also sends its other probes through [`shard_probes`].

pub mod delay_queues;
#[cfg(any(test, feature = "doubles"))]
pub mod doubles;
pub mod history;
pub mod maxima;
pub mod prometheus;
pub mod shard_probes;
pub mod shard_queries;
pub mod snapshot;
pub mod sys_topics;
pub mod topic_fit;
