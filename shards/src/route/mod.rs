// SPDX-License-Identifier: Apache-2.0
//! The path of a message: matching, delivery, and the streams between shards and nodes.

mod births;
pub(crate) mod completion;
pub(crate) mod deliver;
pub(crate) mod fan_out;
pub(crate) mod fan_outs;
pub(crate) mod flush_locks;
pub(crate) mod groups;
pub(crate) mod inbound;
pub(crate) mod inbound_streams;
pub(crate) mod matching;
pub(crate) mod outbound;
pub(crate) mod outbound_streams;
pub(crate) mod routed;
pub(crate) mod router;
pub(crate) mod run;
pub(crate) mod stream;
pub(crate) mod waiter;
