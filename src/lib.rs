// SPDX-License-Identifier: Apache-2.0
//! corqtt: a clustered MQTT broker. This package is the process around the crates: settings, logging, wiring.

mod auth;
mod backup;
mod bridge;
mod buffer;
mod cli;
mod cluster;
mod compat;
mod edge;
mod events;
pub mod logging;
mod metrics;
mod mqtt_bridge;
mod os;
mod ports;
pub mod process;
mod quic_listener;
mod redis_client;
pub mod reload;
pub mod settings;
#[cfg(feature = "doubles")]
#[path = "../tests/simulation/mod.rs"]
pub mod simulation;
mod store;
mod tasks;
pub mod tls;
pub mod wiring;

pub use cli::{args, check};
pub use os::notify;
