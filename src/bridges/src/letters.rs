// SPDX-License-Identifier: Apache-2.0
//! A bridge's side of the node's dead letters: storing them, and sending them again.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corqtt_codec::namespace::ALL_TENANTS;
use corqtt_codec::{Message, QoS, TopicName};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, NewLetter, NoRoom};
use corqtt_platform::delivery::NotAccepted;
use corqtt_port::kernel::{boottime_ns, wall_ms};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use corqtt_shards::outputs::OutputKind;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::flow::{Flow, Letter};
use super::handshake::describe;
use super::status::Skip;

/// A dead letter on its way to the remote again.
#[derive(Debug)]
pub(super) struct Resend {
    pub(super) message: Message,
    /// No operator has asked for it.
    pub(super) is_retry: bool,
    pub(super) reply_to: oneshot::Sender<Result<(), NotAccepted>>,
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
) -> Result<(), NotAccepted> {
    let Content::Message {
        is_outbound, topic, ..
    } = &mut letter.content
    else {
        return Ok(());
    };
    if letter.reason != Skip::NoRule.name() {
        return Ok(());
    }
    let is_gone = || NotAccepted::Failed("the settings no longer have this bridge".to_owned());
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
        || NotAccepted::Refused("no rule of the bridge takes its topic; add one".to_owned());
    *topic = parts.ok_or_else(has_no_rule)?.concat();
    Ok(())
}

type Storing = BoxFuture<'static, Result<(), NoRoom>>;

struct Unstored {
    letter: Letter,
    is_outbound: bool,
    at_ms: u64,
}

/// Stores one batch at a time.
pub(super) struct Writer {
    store: Arc<DeadLetters>,
    bridge: Arc<MqttBridgeSettings>,
    source: Arc<str>,
    next: Vec<Unstored>,
    batch: Option<(Vec<Unstored>, Storing)>,
    /// They had no room, and no source has them any more.
    held: Vec<Unstored>,
    /// Of the last batch.
    no_room: Option<NoRoom>,
}

impl Writer {
    pub(super) fn new(store: Arc<DeadLetters>, bridge: Arc<MqttBridgeSettings>) -> Self {
        Self {
            source: OutputKind::Bridge.output(&bridge.name).into(),
            store,
            bridge,
            next: Vec::new(),
            batch: None,
            held: Vec::new(),
            no_room: None,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.batch.is_none() && self.next.is_empty()
    }

    /// Why a message that was set aside has had to stay.
    pub(super) const fn no_room(&self) -> Option<NoRoom> {
        self.no_room
    }

    /// Takes what the flows have set aside in a turn, and tells the dead letters of an acceptance.
    pub(super) fn collect(&mut self, outbound: &mut Flow, inbound: &mut Flow) {
        // first, since it may have come before this turn's refusals
        if outbound.take_accepted() {
            self.store.note_acceptance(&self.source);
        }
        for (flow, is_outbound) in [(outbound, true), (inbound, false)] {
            let letters = flow.take_letters().into_iter();
            self.next.extend(letters.map(|letter| Unstored {
                letter,
                is_outbound,
                at_ms: wall_ms(),
            }));
        }
        if self.batch.is_none() && !self.next.is_empty() {
            let letters = Vec::from_iter(self.next.iter().map(|each| self.describe(each)));
            let (store, source) = (self.store.clone(), self.source.clone());
            let storing = async move { store.set_aside(&source, letters).await };
            self.batch = Some((std::mem::take(&mut self.next), storing.boxed()));
        }
    }

    /// To be called several times a second.
    pub(super) fn handle_tick(&mut self, outbound: &mut Flow, is_any_failing: bool) {
        // an acceptance in the millisecond of an earlier refusal has not counted for that
        if outbound.take_last_accepted() {
            self.store.note_acceptance(&self.source);
        }
        self.no_room = self
            .no_room
            .filter(|_| is_any_failing || !self.held.is_empty());
        self.next.append(&mut self.held);
    }

    fn describe(&self, unstored: &Unstored) -> NewLetter {
        let (Letter { why, message, .. }, is_outbound) = (&unstored.letter, unstored.is_outbound);
        let by_wall = |at_ms: u64| (at_ms + wall_ms()).saturating_sub(boottime_ns() / 1_000_000);
        let letter = DeadLetter {
            at_ms: unstored.at_ms,
            reason: match unstored.letter.reason {
                Some(reason) => format!("{}: {}", why.name(), describe(reason, None)),
                None => why.name().to_owned(),
            },
            content: Content::Message {
                is_outbound,
                topic: message.topic.to_string(),
                qos: message.qos.bits(),
                retain: message.retain,
                properties: message.properties.to_vec(),
                expires_at_ms: message.expires_at_ms.map(by_wall),
            },
            payload: message.payload.to_vec(),
        };
        NewLetter {
            letter,
            // a message without a rule has its source's topic
            tenant: match (why, is_outbound) {
                (Skip::NoRule, true) => self.tenant_of(&message.topic, false),
                (Skip::NoRule, false) => None,
                _ => self.tenant_of(&message.topic, is_outbound),
            },
            // this broker has no rules for a bridge, so it refuses only what a message causes
            is_retried: is_outbound && matches!(why, Skip::Refused | Skip::Undeliverable),
        }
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

    /// Ready when the flows have learnt what has become of a batch.
    pub(super) fn poll_stored(
        &mut self,
        cx: &mut Context<'_>,
        outbound: &mut Flow,
        inbound: &mut Flow,
    ) -> Poll<()> {
        let Some((letters, storing)) = &mut self.batch else {
            return Poll::Pending;
        };
        self.no_room = ready!(storing.poll_unpin(cx)).err();
        let stored = self.no_room.map_or(usize::MAX, |no_room| no_room.stored);
        let now_ms = boottime_ns() / 1_000_000;
        for (at, each) in letters.drain(..).enumerate() {
            let flow = match each.is_outbound {
                true => &mut *outbound,
                false => &mut *inbound,
            };
            match each.letter.seq {
                _ if at < stored => flow.handle_stored(&each.letter, now_ms),
                Some(_) => flow.handle_no_room(&each.letter, now_ms),
                None => self.held.push(each),
            }
        }
        self.batch = None;
        Poll::Ready(())
    }
}
