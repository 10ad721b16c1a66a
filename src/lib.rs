// SPDX-License-Identifier: Apache-2.0
//! corqtt: a clustered MQTT broker. This crate wires the others together and runs them as a process.

mod ports;
pub mod process;
mod reexports;
pub mod wiring;

#[cfg(feature = "doubles")]
pub use reexports::simulation;
pub use reexports::{args, check, logging, notify, reload, settings, tls};
