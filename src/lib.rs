// SPDX-License-Identifier: Apache-2.0
//! corqtt: a clustered MQTT broker. This package is the process around the crates: settings, logging, wiring.

pub mod args;
mod auth;
mod blocking;
mod bridge;
pub mod check;
mod cluster;
mod command_line;
mod compat;
mod edge;
mod health;
pub mod logging;
mod memory;
pub mod notify;
mod numbers;
mod polled;
mod ports;
pub mod process;
mod quic_listener;
mod random;
mod recover;
mod redis_client;
pub mod reload;
mod restart;
pub mod settings;
mod signals;
#[cfg(feature = "doubles")]
#[path = "../tests/simulation/mod.rs"]
pub mod simulation;
mod store;
pub mod tls;
mod watch;
pub mod wiring;
