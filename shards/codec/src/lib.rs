// SPDX-License-Identifier: Apache-2.0
//! MQTT 3.1, 3.1.1 and 5.0 between bytes and packets, without input or output.
//!
//! ```text
//!  bytes read ──► frame() ──► Frame ──► decode() ──► Packet<'_>   (borrows the bytes; nothing is copied)
//!  Packet<'_> / PublishHeader ──► encode() ──► bytes to write
//! ```
//!
//! * One packet model for all versions; the version is an argument of decoding and encoding.
//! * A decoded packet borrows from the input. Payloads that must outlive it can be taken with
//!   [`bytes::Bytes::slice_ref`] where the input is a `Bytes`, else copied by the caller.
//! * Decoding never allocates and never panics on any input.
#![forbid(unsafe_code)]
#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod decode;
mod encode;
mod error;
mod filter_set;
mod frame;
mod message;
pub mod namespace;
mod packet;
mod packet_id;
mod properties;
mod qos;
mod reader;
mod reason;
mod rewrite;
mod run;
mod topic;
mod version;
mod writer;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(any(test, feature = "fuzzing"))]
mod tests;

pub use decode::{
    check_first, connect_version, decode, decode_ack, decode_publish, decode_unchecked,
};
pub use encode::{PublishHeader, SubscribeFiltersBuf, UnsubscribeFiltersBuf, encode, encode_ack};
pub use error::{DecodeError, ErrorKind};
pub use filter_set::FilterSet;
pub use frame::{Frame, PACKET_BYTES_MAX, any_frame_len, frame, frame_len, frame_of, packet_type};
pub use message::{EXPIRES_AT_ONCE, Message, MessageId, MessageRef, Payload, expires_at_ms};
pub use namespace::SHARE_PREFIX;
pub use packet::*;
pub use packet_id::PacketId;
pub use properties::{
    InvalidProperty, PropertiesBuf, PublishProperties, SUBSCRIPTION_ID_MAX, SubscriptionIds,
    UserProperties, UserPropertiesIter, replace_user_properties,
};
pub use qos::QoS;
pub use reason::ReasonCode;
pub use rewrite::{InvalidRewrite, Rewrite, Rewrites};
pub use run::{PublishRun, RunPacket};
pub use topic::{InvalidTopic, TopicFilter, TopicName};
pub use version::Version;
