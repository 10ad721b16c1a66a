// SPDX-License-Identifier: Apache-2.0
//! How a client sees the topics of tenants. Every PUBLISH to a client passes here.

use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_codec::{MessageRef, PublishProperties};

use crate::{Session, SessionKind};

/// Which topics are a client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Those outside all tenants.
    Plain,
    /// The same, on a listener that rewrites topics. A listener may rewrite those of the other views too.
    Rewritten,
    /// Those of its tenant, whose qualified form has a prefix of so many bytes.
    Tenant(u8),
    /// Those outside all tenants, and every tenant's as `$tenants/NAME/TOPIC`.
    AllTenants,
}

impl View {
    pub(crate) fn of(client_id: &str) -> Self {
        let (own, _) = namespace::split_id(client_id);
        own.map_or(Self::Plain, |own| {
            Self::Tenant(namespace::prefix_bytes(own) as u8)
        })
    }

    /// A qualified topic as a tenant's client sees it; `None` for other topics and clients.
    #[inline(always)]
    pub(crate) fn of_tenant(self, topic: &str) -> Option<&str> {
        match (self, topic.as_bytes()) {
            (Self::Tenant(prefix_bytes), [b'$', b'+' | b'#', ..]) => {
                topic.get(prefix_bytes.into()..)
            }
            _ => None,
        }
    }

    /// A topic that begins with `$`, as a client outside the tenants sees it; `None` if it does not. `buffer` is empty.
    #[inline]
    pub(crate) fn show<'a>(self, topic: &'a str, buffer: &'a mut String) -> Option<&'a str> {
        match (self, namespace::without_marker(topic).is_some()) {
            (Self::AllTenants, true) => {
                *buffer = namespace::written(None, topic).into_owned();
                Some(buffer)
            }
            // a client without a tenant could pass its message off as a tenant's
            (Self::AllTenants, false) => {
                Some(topic).filter(|topic| !topic.starts_with(ALL_TENANTS))
            }
            (Self::Plain | Self::Rewritten, false) => Some(topic),
            (Self::Plain | Self::Rewritten, true) | (Self::Tenant(_), _) => None,
        }
    }
}

impl Session {
    /// The properties of a tenant's message for a back end, whose answer then goes to that tenant; `None` if they stay as they are.
    pub(crate) fn shown_properties(&self, message: &MessageRef<'_>) -> Option<Vec<u8>> {
        let own = namespace::split_topic(message.topic.as_str()).0?;
        let block = PublishProperties::from_forwarded(message.properties);
        let answers_at = block.response_topic()?.as_str();
        // the rules of a bridge decide where an answer goes
        (self.kind != SessionKind::Bridge).then(|| {
            block.with_response_topic(
                &[ALL_TENANTS, namespace::tenant(own), "/", answers_at].concat(),
            )
        })
    }

    #[inline]
    #[must_use]
    pub const fn view(&self) -> View {
        self.view
    }

    /// Gives or takes the view of all tenants. A tenant's client never gets it.
    pub fn set_sees_all_tenants(&mut self, sees_all: bool) {
        self.view = match self.view {
            View::Tenant(_) => return,
            _ if sees_all => View::AllTenants,
            _ if self.rewrites().is_some() => View::Rewritten,
            _ => View::Plain,
        };
    }
}
