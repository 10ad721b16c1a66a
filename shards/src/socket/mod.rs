// SPDX-License-Identifier: Apache-2.0
//! Listening sockets, and the layers between a client's socket and its MQTT bytes.

pub(crate) mod keep_alive;
pub(crate) mod layers;
pub(crate) mod listener;
pub(crate) mod slow_handshakes;
