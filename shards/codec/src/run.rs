// SPDX-License-Identifier: Apache-2.0
//! Runs: consecutive PUBLISH packets that differ only in packet id and payload.
//!
//! Only the first packet of a run is decoded. The later packets are validated by comparing their header bytes with the first
//! one's.

use crate::{Frame, PacketId, Publish, frame};

/// The packets that follow a decoded PUBLISH and have the same flags, topic and properties.
#[derive(Clone, Debug)]
pub struct PublishRun<'a> {
    first: u8,
    /// The topic name with its length.
    topic: &'a [u8],
    has_packet_id: bool,
    /// The property block with its length; empty before 5.0.
    properties: &'a [u8],
    packet_bytes_max: u32,
    rest: &'a [u8],
}

/// The fields in which the packets of a [`PublishRun`] differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunPacket<'a> {
    /// Present exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    /// The application message.
    pub payload: &'a [u8],
    /// The input behind the packet.
    rest: &'a [u8],
}

impl<'a> PublishRun<'a> {
    /// Returns a run if `rest`, the input after `publish`, begins with a complete packet of the same flags, topic and
    /// properties. `publish` was decoded from `frame`. A packet above `packet_bytes_max` ends the run.
    #[inline]
    #[must_use]
    pub fn behind(
        frame: Frame<'a>,
        publish: &Publish<'_>,
        rest: &'a [u8],
        packet_bytes_max: u32,
    ) -> Option<Self> {
        if rest.first() != Some(&frame.first) {
            return None;
        }
        let header_bytes = frame.body.len().checked_sub(publish.payload.len())?;
        let topic_bytes = 2 + publish.topic.map_or(0, |topic| topic.as_str().len());
        let has_packet_id = publish.packet_id.is_some();
        let properties = topic_bytes + 2 * usize::from(has_packet_id)..header_bytes;
        let run = Self {
            first: frame.first,
            topic: frame.body.get(..topic_bytes)?,
            has_packet_id,
            properties: frame.body.get(properties)?,
            packet_bytes_max,
            rest,
        };
        run.peek().is_some().then_some(run)
    }

    /// The next packet, if it is complete, valid and part of the run. Whatever else follows is for [`crate::decode`].
    #[inline(always)]
    #[must_use]
    pub fn peek(&self) -> Option<RunPacket<'a>> {
        let (next, size) = frame(self.rest, self.packet_bytes_max).ok()??;
        if next.first != self.first {
            return None;
        }
        let mut body = next.body.strip_prefix(self.topic)?;
        let mut packet_id = None;
        if self.has_packet_id {
            let (id, rest) = body.split_first_chunk()?;
            // [MQTT-2.3.1-1] [MQTT5-2.2.1-3]
            packet_id = Some(PacketId::new(u16::from_be_bytes(*id))?);
            body = rest;
        }
        // the two usual cases, no property block and an empty one, need no call of `memcmp`
        let payload = match self.properties {
            [] => body,
            [0] => body.strip_prefix(&[0])?,
            properties => body.strip_prefix(properties)?,
        };
        Some(RunPacket {
            packet_id,
            payload,
            rest: self.rest.get(size..)?,
        })
    }

    /// Moves past the packet that [`Self::peek`] has returned.
    #[inline]
    pub const fn consume(&mut self, packet: &RunPacket<'a>) {
        self.rest = packet.rest;
    }

    /// The input behind the last consumed packet.
    #[inline]
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }
}
