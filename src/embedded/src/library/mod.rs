// SPDX-License-Identifier: Apache-2.0
//! The broker as a part of another program.

#![warn(missing_docs)]

mod adapter;
mod broker;
mod builder;
mod client;
mod error;
mod event;
mod hooks;
mod left_out;
mod pending;

pub use broker::Broker;
pub use builder::Builder;
pub use client::{Client, Message, Subscription};
pub use error::{Error, ErrorKind};
pub use event::{Event, EventKind};
pub use hooks::Hooks;
pub use pending::Pending;
