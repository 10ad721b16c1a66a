// SPDX-License-Identifier: Apache-2.0
//! Sends a message to a client whose listener rewrites topics.

use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::{MessageRef, PublishProperties, TopicName};

use super::{Delivered, Grant, PublishFields};
use crate::drops::Drops;
use crate::outgoing::{Frame, Outgoing};
use crate::{Limits, Output, Session};

impl Session {
    /// `topic` is in the broker's layout, without a tenant's namespace.
    #[expect(clippy::too_many_arguments, reason = "those of `send_as`")]
    #[inline(never)]
    pub(super) fn send_rewritten(
        &mut self,
        topic: TopicName<'_>,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        fields: PublishFields,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        let version = self.version;
        if self.topic_alias_maximum == 0
            && self.is_plain(outgoing, grant, fields)
            && !(version.is_v5() && has_response_topic(outgoing.message.properties))
            && let Some(rewriting) = self.rewriting_mut()
        {
            rewriting.look_up_delivery(topic.as_str());
            let (qos, retain, id) = (fields.qos, grant.retain, fields.packet_id);
            match (rewriting.delivered.rewritten(), &rewriting.rewrites) {
                (Some(shown), Some(rewrites)) => {
                    let shown = (shown, Arc::as_ptr(rewrites));
                    outgoing.write_rewritten(shown, version, qos, retain, id, out);
                }
                _ => outgoing.write_plain(topic, version, qos, retain, id, out),
            }
            rewriting.delivered.free_if_large();
            return Delivered::Sent;
        }
        self.send_rewritten_as(topic, outgoing, grant, fields, out, limits, drops)
    }

    /// For a PUBLISH that no other client shares. It is a function of its own, so that a fan-out does not pay for its locals.
    #[expect(clippy::too_many_arguments, reason = "those of `send_as`")]
    #[inline(never)]
    fn send_rewritten_as(
        &mut self,
        topic: TopicName<'_>,
        outgoing: &Outgoing<'_>,
        grant: &Grant<'_>,
        fields: PublishFields,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        let (version, message) = (self.version, outgoing.message);
        let Some(rewriting) = self.rewriting_mut() else {
            return self.send_as(topic, outgoing, grant, fields, out, limits, drops);
        };
        rewriting.look_up_delivery(topic.as_str());
        let rewritten = rewriting.delivered.rewritten();
        let properties = (rewritten.is_some() && version.is_v5())
            .then(|| rewriting.properties_for_client(message.properties))
            .flatten();
        let shown = CompactString::new(rewritten.unwrap_or(topic).as_str());
        rewriting.delivered.free_if_large();
        let properties = properties.as_deref().unwrap_or(message.properties);
        let (topic, mut frame) = (TopicName::trusted(&shown), Frame::default());
        let shown = MessageRef {
            properties,
            ..message
        };
        let outgoing = Outgoing::new(shown, &mut frame);
        self.send_as(topic, &outgoing, grant, fields, out, limits, drops)
    }
}

#[inline(always)]
fn has_response_topic(properties: &[u8]) -> bool {
    #[inline(never)]
    fn search(properties: &[u8]) -> bool {
        let block = PublishProperties::from_forwarded(properties);
        block.response_topic().is_some()
    }
    !properties.is_empty() && search(properties)
}
