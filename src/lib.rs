// SPDX-License-Identifier: Apache-2.0
//! corqtt: a clustered MQTT broker, as a program and as a library.
//!
//! A [`Builder`] starts a [`Broker`] inside your program, a [`Client`] publishes and subscribes there, and [`Hooks`] add logins,
//! checks and reactions of your own. [`main_with`] makes a binary of them that has all of corqtt's flags and commands.
//! The crate `corqtt-embedded` is a smaller form, for a single broker without HTTP. docs/library.md is the manual.

mod builder;
pub mod process;
mod reexports;

pub use builder::Builder;
pub use corqtt_embedded::{
    Action, Authentication, Broker, Client, ClientInfo, Decision, Error, ErrorKind, Event,
    EventKind, Grant, Hooks, Login, Message, Origin, Pending, Permission, Publish, QoS, Refusal,
    Subscription,
};
pub use process::main_with;
#[cfg(feature = "doubles")]
pub use reexports::simulation;
pub use reexports::{args, check, logging, notify, reload, settings, tls, wiring};
