// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

use crate::endpoint::{Caller, PendingLink};
use crate::error::LinkError;
use crate::frame::CumulativeAck;
use crate::incoming::Incoming;
use crate::link::{AckSender, Link, LinkMetrics, Stream};
use crate::outgoing::{InvalidAck, Outgoing};

#[deprecated(note = "renamed to `PendingLink`")]
pub use crate::endpoint::PendingLink as Knock;
#[deprecated(note = "renamed to `CumulativeAck`")]
pub use crate::frame::CumulativeAck as Mark;
#[deprecated(note = "renamed to `HandshakeSlot`")]
pub use crate::handshake_slots::HandshakeSlot as Place;
#[deprecated(note = "renamed to `HandshakeSlots`")]
pub use crate::handshake_slots::HandshakeSlots as Places;
#[deprecated(note = "renamed to `AckSender`")]
pub use crate::link::AckSender as MarkSender;
#[deprecated(note = "renamed to `AckWriter`")]
pub use crate::link::AckWriter as MarkWriter;
#[deprecated(note = "renamed to `LinkMetrics`")]
pub use crate::link::LinkMetrics as LinkNumbers;
#[deprecated(note = "renamed to `InvalidAck`")]
pub use crate::outgoing::InvalidAck as InvalidMark;

impl AckSender {
    #[deprecated(note = "renamed to `ack`")]
    pub fn mark(&self, done: u64, kept: u64, verdicts: &[(u64, u8)]) {
        self.ack(done, kept, verdicts);
    }
}

impl Caller {
    #[deprecated(note = "renamed to `handshake`")]
    pub async fn knock(self) -> Result<PendingLink, LinkError> {
        self.handshake().await
    }
}

impl Incoming {
    #[deprecated(note = "renamed to `ack`")]
    #[must_use]
    pub fn mark(&self) -> CumulativeAck {
        self.ack()
    }
}

impl Link {
    #[deprecated(note = "renamed to `metrics`")]
    #[must_use]
    pub fn numbers(&self) -> LinkMetrics {
        self.metrics()
    }
}

impl Outgoing {
    #[deprecated(note = "renamed to `set_applied`")]
    pub fn tell_applied(&mut self, applied: u64) {
        self.set_applied(applied);
    }

    #[deprecated(note = "renamed to `durable`")]
    #[must_use]
    pub const fn kept(&self) -> u64 {
        self.durable()
    }

    #[deprecated(note = "renamed to `handle_ack`")]
    pub fn handle_mark(&mut self, mark: &CumulativeAck) -> Result<(), InvalidAck> {
        self.handle_ack(mark)
    }
}

impl Stream {
    #[deprecated(note = "renamed to `set_applied`")]
    pub fn tell_applied(&self, applied: u64) {
        self.set_applied(applied);
    }
}
