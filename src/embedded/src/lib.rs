// SPDX-License-Identifier: Apache-2.0
//! The small form of corqtt: a single MQTT broker inside your program.
//!
//! A [`Builder`] starts a [`Broker`], a [`Client`] publishes and subscribes there, and [`Hooks`] add logins, checks and
//! reactions of your own. The cluster, Kafka, SQL, sinks, Redis, tokens, QUIC and HTTP are left out. The crate `corqtt` has
//! them, and the same types apart from its `Builder`. docs/library.md is the manual.

mod library;
mod ports;
/// For the crate `corqtt`.
#[doc(hidden)]
pub mod wiring;

pub use corqtt_auth::{Authentication, Grant, Login};
pub use corqtt_codec::QoS;
pub use corqtt_shards::hooks::{Action, ClientInfo, Decision, Origin, Publish, Refusal};
pub use corqtt_topics::acl::Permission;
pub use library::{
    Broker, Builder, Client, Error, ErrorKind, Event, EventKind, Hooks, Message, Pending,
    Subscription,
};
