// SPDX-License-Identifier: Apache-2.0
//! The subscription trie, fan-outs, and the streams between shards and nodes.

pub(crate) mod fan_outs;
pub(crate) mod inbound_streams;
pub(crate) mod outbound_streams;
pub(crate) mod route_waits;
pub(crate) mod router;
pub(crate) mod stream;
