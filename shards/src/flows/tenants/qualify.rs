// SPDX-License-Identifier: Apache-2.0
//! Turns the topics and filters that a client writes into those of its view.

use std::borrow::Cow;

use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_codec::{PublishProperties, TopicName};
use corqtt_session::{View, Will};

use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

const TOPIC_BYTES_MAX: usize = u16::MAX as usize;

impl Shard {
    /// The topic under which a client's message is routed. `None`: it is too long, or names a tenant that does not exist.
    /// `buffer` is empty.
    #[inline]
    pub(crate) fn qualify_topic<'a>(
        &mut self,
        session: SessionSlot,
        topic: TopicName<'a>,
        buffer: &'a mut String,
    ) -> Option<TopicName<'a>> {
        let entry = &self.sessions[session];
        if let Some(member) = &entry.member {
            namespace::push_topic(buffer, member.tenant().namespace(), topic.as_str());
        } else if entry.session.view() == View::AllTenants
            && let Some(below) = topic.as_str().strip_prefix(ALL_TENANTS)
        {
            let (name, rest) = below.split_once('/').filter(|(_, rest)| !rest.is_empty())?;
            let tenant = self.access.tenancy().find(self.node.tenants(), name)?;
            namespace::push_topic(buffer, tenant.namespace(), rest);
        } else {
            return Some(topic);
        }
        (buffer.len() <= TOPIC_BYTES_MAX).then(|| TopicName::trusted(buffer))
    }

    /// Turns the Response Topic `$tenants/NAME/TOPIC` of a back end's message to that tenant into `TOPIC`, at which the tenant's
    /// clients can answer. `topic` is qualified.
    #[inline(never)]
    pub(crate) fn localize_response_topic(
        &self,
        slot: ConnectionSlot,
        topic: &str,
        properties: &mut Cow<'_, [u8]>,
    ) {
        let localized = || {
            let block = PublishProperties::from_forwarded(properties);
            let below = block.response_topic()?.as_str().strip_prefix(ALL_TENANTS)?;
            let (name, rest) = below.split_once('/').filter(|(_, rest)| !rest.is_empty())?;
            let is_same = namespace::split_topic(topic).0.map(namespace::tenant) == Some(name);
            is_same.then(|| block.with_response_topic(rest))
        };
        if self.sessions[self.connections[slot].session]
            .member
            .is_none()
            && let Some(localized) = localized()
        {
            *properties = localized.into();
        }
    }

    /// Removes a Response Topic below `$tenants/` from the message of a client that cannot reach tenants. A back end's answer
    /// would go into a tenant.
    #[inline(never)]
    pub(crate) fn confine_response_topic(
        &self,
        slot: ConnectionSlot,
        properties: &mut Cow<'_, [u8]>,
    ) {
        let block = PublishProperties::from_forwarded(properties);
        if block
            .response_topic()
            .is_some_and(|topic| topic.as_str().starts_with(ALL_TENANTS))
            && self.sessions[self.connections[slot].session].session.view() != View::AllTenants
        {
            *properties = block.with_response_topic("").into();
        }
    }

    /// Rewrites and qualifies a will. `None` as in [`Self::qualify_topic`], or if a back end's will is for a tenant's `$SYS`.
    pub(crate) fn qualify_will(
        &mut self,
        session: SessionSlot,
        mut will: Box<Will>,
    ) -> Option<Box<Will>> {
        self.rewrite_will(session, &mut will);
        let mut buffer = String::new();
        let written = TopicName::trusted(&will.message.topic);
        let topic = self.qualify_topic(session, written, &mut buffer)?.as_str();
        let is_system = corqtt_topics::is_system(namespace::split_topic(topic).1);
        if is_system && !corqtt_topics::is_system(written.as_str()) {
            return None;
        }
        will.message.topic = topic.into();
        Some(will)
    }

    /// The filter under which a client subscribes: rewritten, and then qualified. `None`: it is too long.
    #[inline]
    pub(crate) fn qualify_filter<'a>(
        &self,
        session: SessionSlot,
        filter: &'a str,
    ) -> Option<Cow<'a, str>> {
        match self.rewrite_filter(session, filter) {
            Some(filter) => Some(self.filter_in_view(session, &filter)?.into_owned().into()),
            None => self.filter_in_view(session, filter),
        }
    }

    /// As [`Self::qualify_filter`], and also `None` if the filter is not rewritten.
    pub(crate) fn qualify_rewritten(&self, session: SessionSlot, filter: &str) -> Option<String> {
        let rewritten = self.rewrite_filter(session, filter)?;
        Some(self.filter_in_view(session, &rewritten)?.into_owned())
    }

    #[inline]
    fn filter_in_view<'a>(&self, session: SessionSlot, filter: &'a str) -> Option<Cow<'a, str>> {
        let entry = &self.sessions[session];
        let qualified = match &entry.member {
            Some(member) => Some(namespace::qualify(member.tenant().namespace(), filter)),
            None if entry.session.view() == View::AllTenants => namespace::qualify_across(filter),
            None => None,
        };
        Some(qualified.map_or(Cow::Borrowed(filter), Cow::Owned))
            .filter(|filter| filter.len() <= TOPIC_BYTES_MAX)
    }

    /// The filters that an UNSUBSCRIBE of this one ends. A client may have got or lost the view of all tenants since it
    /// subscribed, and its listener may not have rewritten topics then.
    pub(crate) fn forms_of_filter<'a>(
        &self,
        session: SessionSlot,
        filter: &'a str,
    ) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        let entry = &self.sessions[session];
        let rewritten = self.qualify_rewritten(session, filter).map(Cow::Owned);
        let forms = match entry.member {
            // where the two layouts overlap, this is what another of the client's filters has become
            _ if rewritten.is_some() && entry.session.is_rewritten(filter) => [None, None],
            Some(_) => [self.filter_in_view(session, filter), None],
            None => [
                Some(filter.into()),
                namespace::qualify_across(filter).map(Cow::Owned),
            ],
        };
        forms
            .into_iter()
            .chain([rewritten])
            .flatten()
            .filter(|form| form.len() <= TOPIC_BYTES_MAX)
    }

    /// A topic or filter as the session's client writes it.
    pub(crate) fn as_written<'a>(&self, session: SessionSlot, subject: &'a str) -> Cow<'a, str> {
        let (own, _) = namespace::split_id(self.sessions[session].session.client_id());
        namespace::written(own, subject)
    }
}
