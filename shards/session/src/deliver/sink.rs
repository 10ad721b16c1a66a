// SPDX-License-Identifier: Apache-2.0
//! A sink's session. Its reader takes pages of [`SinkCopy`]s instead of packets, and finishes each copy in one step, since the
//! ids in their stamps already keep the database from taking one twice.

use bytes::Bytes;
use corqtt_codec::{MessageRef, PacketId};

use super::inflight::Step;
use crate::{Output, Receipt, Session};

/// The packet id, and the lengths of the properties and of the payload.
const HEADER_BYTES: usize = 10;

/// A message in flight to a sink. It shares the memory of its page.
#[derive(Clone, Debug)]
pub struct SinkCopy {
    packet_id: Option<PacketId>,
    /// The properties, then the payload.
    bytes: Bytes,
    payload_at: usize,
}

impl SinkCopy {
    /// A copy that no session has, such as that of a dead letter.
    #[must_use]
    pub fn new(properties: &[u8], payload: &[u8]) -> Self {
        Self {
            packet_id: None,
            bytes: [properties, payload].concat().into(),
            payload_at: properties.len(),
        }
    }

    /// Takes the first copy off a page.
    pub fn split_from(page: &mut Bytes) -> Option<Self> {
        let [high, low, lengths @ ..] = *page.first_chunk::<HEADER_BYTES>()?;
        let length = |at: usize| u32::from_be_bytes(lengths.as_chunks().0[at]) as usize;
        bytes::Buf::advance(page, HEADER_BYTES);
        Some(Self {
            packet_id: PacketId::new(u16::from_be_bytes([high, low])),
            bytes: page.split_to(length(0) + length(1)),
            payload_at: length(0),
        })
    }

    #[must_use]
    pub const fn packet_id(&self) -> Option<PacketId> {
        self.packet_id
    }

    #[must_use]
    pub fn properties(&self) -> &[u8] {
        &self.bytes[..self.payload_at]
    }

    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.payload_at..]
    }

    /// Its bytes in a page.
    #[must_use]
    pub const fn size(&self) -> usize {
        HEADER_BYTES + self.bytes.len()
    }

    /// How many of the first `copies` fit into `bytes_max`, but at least one of any.
    pub fn count_within<'a>(copies: impl Iterator<Item = &'a Self>, bytes_max: usize) -> usize {
        let mut bytes = 0;
        let within = copies.take_while(|copy| {
            bytes += copy.size();
            bytes <= bytes_max || bytes == copy.size()
        });
        within.count()
    }

    /// Adds a message to the page that `out` holds.
    pub(super) fn write(message: &MessageRef<'_>, id: Option<PacketId>, out: &mut Output) {
        let (page, parts) = (out.bytes_mut(), [message.properties, message.payload.bytes]);
        page.extend(id.map_or(0, PacketId::value).to_be_bytes());
        for part in parts {
            page.extend((part.len() as u32).to_be_bytes());
        }
        for part in parts {
            page.extend_from_slice(part);
        }
        out.count_message();
    }
}

impl Session {
    /// Removes a copy that the reader is done with, and returns its receipt.
    pub fn finish_copy(&mut self, id: PacketId) -> Option<Receipt> {
        let is_read = self.outbound.get_mut(id)?.step == Step::Published;
        is_read.then(|| self.finish(id))?
    }

    /// Removes the QoS 2 copies that release 0.7.0 or an earlier one has written, and has left between PUBREC and PUBCOMP.
    pub fn finish_released_copies(&mut self) {
        let flights = self.outbound.iter();
        let released = flights.filter(|(_, flight)| flight.step.has_pubrec());
        for id in Vec::from_iter(released.map(|(id, _)| id)) {
            self.finish(id);
        }
    }
}
