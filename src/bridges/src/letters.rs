// SPDX-License-Identifier: Apache-2.0
//! A bridge's side of the node's dead letters: storing them, and sending them again.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corqtt_codec::namespace::ALL_TENANTS;
use corqtt_codec::{Message, QoS, ReasonCode, TopicName};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, NotResent};
use corqtt_port::kernel::{boottime_ns, wall_ms};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::handshake::describe;
use super::status::Skip;

/// A message that a flow has set aside.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) why: Skip,
    pub(super) reason: Option<ReasonCode>,
    pub(super) message: Message,
}

/// A dead letter on its way to the remote again.
pub(super) struct Resend {
    pub(super) message: Message,
    /// No operator has asked for it.
    pub(super) is_retry: bool,
    pub(super) reply_to: oneshot::Sender<Result<(), NotResent>>,
}

/// The message of a letter to retry. A bridge's messages expire by the clock of its flows.
pub(super) fn message_of(letter: &DeadLetter) -> Option<Message> {
    let Content::Message {
        topic,
        qos,
        retain,
        properties,
        expires_at_ms,
        ..
    } = &letter.content
    else {
        return None;
    };
    let by_boottime = |at_ms: u64| (at_ms + boottime_ns() / 1_000_000).saturating_sub(wall_ms());
    Some(Message {
        topic: topic.as_str().into(),
        qos: QoS::from_bits(*qos).unwrap_or(QoS::AtLeastOnce),
        retain: *retain,
        properties: properties.clone().into(),
        expires_at_ms: expires_at_ms.map(by_boottime),
        payload: letter.payload.clone().into(),
    })
}

/// Gives a letter that had no rule, and so has its source's topic, the topic that the present rules make of that.
pub(super) fn apply_rules(
    bridge: Option<&MqttBridgeSettings>,
    letter: &mut DeadLetter,
) -> Result<(), NotResent> {
    let Content::Message {
        is_outbound, topic, ..
    } = &mut letter.content
    else {
        return Ok(());
    };
    if letter.reason != Skip::NoRule.name() {
        return Ok(());
    }
    let is_gone = || NotResent::Unavailable("the settings no longer have this bridge".to_owned());
    let bridge = bridge.ok_or_else(is_gone)?;
    let rules = if *is_outbound {
        &bridge.outbound
    } else {
        &bridge.inbound
    };
    let parts = TopicName::parse(topic)
        .ok()
        .and_then(|topic| Rule::map(rules, topic));
    let has_no_rule =
        || NotResent::Refused("no rule of the bridge takes its topic; add one".to_owned());
    *topic = parts.ok_or_else(has_no_rule)?.concat();
    Ok(())
}

/// Stores one batch at a time.
pub(super) struct Writer {
    store: Arc<DeadLetters>,
    bridge: Arc<MqttBridgeSettings>,
    batch: Option<BoxFuture<'static, ()>>,
}

impl Writer {
    pub(super) const fn new(store: Arc<DeadLetters>, bridge: Arc<MqttBridgeSettings>) -> Self {
        Self {
            store,
            bridge,
            batch: None,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.batch.is_none()
    }

    pub(super) fn begin(&mut self, outbound: Vec<Letter>, inbound: Vec<Letter>) {
        let at_ms = wall_ms();
        let letters = outbound
            .into_iter()
            .map(|letter| (letter, true))
            .chain(inbound.into_iter().map(|letter| (letter, false)));
        let letters = letters.map(|(letter, is_outbound)| {
            let (why, message) = (letter.why, letter.message);
            // a message without a rule has its source's topic
            let tenant = match (why, is_outbound) {
                (Skip::NoRule, true) => self.tenant_of(&message.topic, false),
                (Skip::NoRule, false) => None,
                _ => self.tenant_of(&message.topic, is_outbound),
            };
            let letter = DeadLetter {
                at_ms,
                reason: match letter.reason {
                    Some(reason) => format!("{}: {}", why.name(), describe(reason, None)),
                    None => why.name().to_owned(),
                },
                content: Content::Message {
                    is_outbound,
                    topic: message.topic.into(),
                    qos: message.qos.bits(),
                    retain: message.retain,
                    properties: message.properties.into(),
                    expires_at_ms: None,
                },
                payload: message.payload.into(),
            };
            (letter, tenant)
        });
        let source = format!("bridge/{}", self.bridge.name);
        self.batch = Some(self.store.clone().put(source, letters.collect()).boxed());
    }

    /// Whether an incoming message is for a tenant at its quota, on a bridge that other tenants share.
    pub(super) fn is_for_full_tenant(&self, message: &Message) -> bool {
        let name = self
            .tenant_of(&message.topic, false)
            .filter(|_| self.bridge.is_shared_by_tenants);
        let tenant = name.and_then(|name| self.store.tenants()?.named(&name));
        tenant.is_some_and(|tenant| {
            tenant.is_full_for(
                (message.size() + tenant.namespace().len()) as u64,
                message.retain,
            )
        })
    }

    /// The tenant of a topic of either broker. `None` also if the rules give that topic to messages from several.
    fn tenant_of(&self, topic: &str, is_remote: bool) -> Option<String> {
        let name = |local: &str| {
            let below = local
                .strip_prefix(ALL_TENANTS)
                .filter(|_| self.bridge.sees_tenants)?;
            Some(below.split_once('/')?.0.to_owned())
        };
        if !is_remote {
            return name(topic);
        }
        let sources = self
            .bridge
            .outbound
            .iter()
            .filter_map(|rule| rule.unmap(TopicName::trusted(topic)));
        let mut names = sources.map(|local| name(&local));
        names
            .next()
            .filter(|first| names.all(|other| other == *first))?
    }

    /// Ready when a batch has been stored.
    pub(super) fn poll_stored(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(batch) = &mut self.batch else {
            return Poll::Pending;
        };
        ready!(batch.poll_unpin(cx));
        self.batch = None;
        Poll::Ready(())
    }
}
