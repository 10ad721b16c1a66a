// SPDX-License-Identifier: Apache-2.0
//! What a shard does only in a cluster: the lease, claims, outboxes and moving sessions.

pub(crate) mod claim;
pub(crate) mod departure;
pub(crate) mod fence;
pub(crate) mod forwarding;
pub(crate) mod hand_over;
pub(crate) mod lease;
pub(crate) mod move_pages;
pub(crate) mod moving;
pub(crate) mod outbox;
pub(crate) mod outbox_gap;
pub(crate) mod port;
pub(crate) mod post;
pub(crate) mod redirect;
pub(crate) mod relay;
