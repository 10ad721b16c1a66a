// SPDX-License-Identifier: Apache-2.0
//! corqtt: a clustered MQTT broker, as a program and as a library.
//!
//! A [`Builder`] starts a [`Broker`] inside your program, a [`Client`] publishes and subscribes there, and [`Hooks`] add logins,
//! checks and reactions of your own. `main_with` makes a binary of them that has all of corqtt's flags and commands.
//! docs/library.md is the manual.

mod library;
mod ports;
#[cfg(feature = "full")]
pub mod process;
mod reexports;
pub mod wiring;

pub use corqtt_auth::{Authentication, Grant, Login};
pub use corqtt_codec::QoS;
pub use corqtt_shards::hooks::{Action, ClientInfo, Decision, Origin, Publish, Refusal};
pub use corqtt_topics::acl::Permission;
pub use library::{
    Broker, Builder, Client, Error, ErrorKind, Event, EventKind, Hooks, Message, Pending,
    Subscription,
};
#[cfg(feature = "full")]
pub use process::main_with;
#[cfg(feature = "doubles")]
pub use reexports::simulation;
pub use reexports::{args, logging, notify, reload, settings};
#[cfg(feature = "full")]
pub use reexports::{check, tls};
