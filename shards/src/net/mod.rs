// SPDX-License-Identifier: Apache-2.0
//! Client sockets: accept, read, write and close. No other folder reads or writes one.

pub(crate) mod accept;
pub(crate) mod close;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod deadline;
pub(crate) mod decode;
pub(crate) mod hand_off;
pub(crate) mod layers;
pub(crate) mod listener;
pub(crate) mod read;
pub(crate) mod read_ahead;
pub(crate) mod reason;
pub(crate) mod relayed;
pub(crate) mod serve;
pub(crate) mod write;
