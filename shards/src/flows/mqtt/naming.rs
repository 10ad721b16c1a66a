// SPDX-License-Identifier: Apache-2.0
//! Names the publisher in the messages of the topics that `mqtt.publisher-names` lists.
//!
//! A message is stamped once, on the shard that accepts it, when its topic is final. Queues, retained messages and other
//! nodes carry the properties as they are.

use std::borrow::Cow;
use std::sync::Arc;

use corqtt_codec::{Message, namespace};
use corqtt_port::auth::{Identity, Owner};
use corqtt_session::Will;

use crate::observe::probe::Naming;
use crate::publisher_names::PublisherNames;
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::sparkplug;

impl Shard {
    #[inline]
    pub(crate) fn publisher_names(&self, session: SessionSlot) -> PublisherNames<'_> {
        let client_id = self.sessions[session].session.client_id();
        PublisherNames::of(client_id, self.owner(session))
    }

    /// Stamps the forwarded `properties` of a client's message, if its qualified `topic` is listed.
    #[inline(always)]
    pub(crate) fn name_publisher(
        &self,
        session: SessionSlot,
        topic: &str,
        properties: &mut Cow<'_, [u8]>,
    ) {
        if !self.config.mqtt.named_topics.is_empty() {
            self.name_listed_publisher(session, topic, properties);
        }
    }

    #[inline(never)]
    fn name_listed_publisher(
        &self,
        session: SessionSlot,
        topic: &str,
        properties: &mut Cow<'_, [u8]>,
    ) {
        if self.is_named(topic) {
            *properties = self.publisher_names(session).stamp(properties).into();
        }
    }

    /// Stamps an authorized will. Its stored login decides, so any node can do it.
    pub(crate) fn name_will(&self, will: &mut Will, client: &Identity) {
        let owner = Owner {
            username: client.username.as_deref(),
            login: client.login,
        };
        let names = PublisherNames::of(&client.client_id, owner);
        will.is_user_proved = names.username.is_some();
        if self.is_named(&will.message.topic) {
            will.message.properties = names.stamp(&will.message.properties).into();
        }
    }

    /// Stamps a message of the HTTP API.
    pub(crate) fn name_operator(&self, mut message: Arc<Message>) -> Arc<Message> {
        if self.is_named(&message.topic) {
            let properties = PublisherNames::API.stamp(&message.properties);
            Arc::make_mut(&mut message).properties = properties.into();
        }
        message
    }

    #[inline]
    fn is_named(&self, topic: &str) -> bool {
        let topics = &self.config.mqtt.named_topics;
        // the copy of a birth has the birth's properties
        topics.selects(topic)
            || self.limits.options().is_sparkplug_aware
                && sparkplug::is_birth(topic)
                && topics.selects(&sparkplug::copy_of(topic))
    }

    /// For operators; `None` if no topic that the client can write is listed.
    pub(crate) fn naming_of(&self, session: SessionSlot) -> Option<Naming> {
        let (own, _) = namespace::split_id(self.sessions[session].session.client_id());
        let filters = self.config.mqtt.named_topics.filters_in(own);
        (!filters.is_empty()).then(|| Naming {
            filters,
            username: self.publisher_names(session).username.map(Into::into),
        })
    }
}
