// SPDX-License-Identifier: Apache-2.0
//! The protocol: what each packet does to a session.

pub(crate) mod accept;
pub(crate) mod acks;
mod bridge;
pub(crate) mod bridge_port;
pub(crate) mod connect;
pub(crate) mod filters;
mod overlapping;
pub(crate) mod packets;
pub(crate) mod pending;
pub(crate) mod pending_wills;
pub(crate) mod publish;
pub(crate) mod publish_run;
pub(crate) mod session;
pub(crate) mod sessions;
pub(crate) mod subscribe;
pub(crate) mod will;
pub(crate) mod will_owner;
pub(crate) mod wills_in_transit;
