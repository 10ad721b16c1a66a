// SPDX-License-Identifier: Apache-2.0
//! What a broker takes, and a PUBLISH within that.

use corqtt_codec::{Message, PacketId, PublishHeader, QoS, TopicName, Version};

use super::status::Skip;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) version: Version,
    pub(super) inflight_max: usize,
    /// Nothing is sent while this many QoS 2 messages wait for PUBCOMP.
    pub(super) qos2_inflight_max: usize,
    pub(super) qos_max: QoS,
    pub(super) retain: bool,
    pub(super) packet_bytes_max: u32,
    pub(super) levels_max: Option<usize>,
}

impl Limits {
    /// Appends a PUBLISH, and returns the QoS that it has.
    pub(super) fn publish(
        &self,
        message: &Message,
        id: PacketId,
        dup: bool,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) -> Result<QoS, Skip> {
        let qos = message.qos.min(self.qos_max);
        // [MQTT5-4.3.3-7] a QoS 2 delivery that has begun does not expire
        let may_be_known = dup && qos == QoS::ExactlyOnce;
        if !may_be_known && message.expires_at_ms.is_some_and(|at_ms| at_ms < now_ms) {
            return Err(Skip::Expired);
        }
        let topic = TopicName::parse(&message.topic).map_err(|_| Skip::InvalidTopic)?;
        if self.levels_max.is_some_and(|max| topic.level_count() > max) {
            return Err(Skip::InvalidTopic);
        }
        let header = PublishHeader {
            version: self.version,
            dup: dup && qos > QoS::AtMostOnce,
            qos,
            retain: message.retain && self.retain,
            topic: Some(topic),
            packet_id: (qos > QoS::AtMostOnce).then_some(id),
            properties: &message.properties,
            message_expiry_secs: message
                .expires_at_ms
                .map(|at_ms| at_ms.saturating_sub(now_ms).div_ceil(1000) as u32),
            topic_alias: None,
            subscription_ids: &[],
            payload_bytes: message.payload.len(),
        };
        // [MQTT5-3.2.2-15]
        if header.packet_bytes() > self.packet_bytes_max as usize {
            return Err(Skip::TooLarge);
        }
        header.encode(out);
        out.extend_from_slice(&message.payload);
        Ok(qos)
    }
}
