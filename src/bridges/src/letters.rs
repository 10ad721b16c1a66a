// SPDX-License-Identifier: Apache-2.0
//! A bridge's side of the node's dead letters: storing them, and sending them again.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corqtt_codec::namespace::ALL_TENANTS;
use corqtt_codec::{Message, PacketId, QoS, TopicName};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, InFlight, NewLetter};
use corqtt_platform::delivery::{NoRoom, NotAccepted};
use corqtt_port::kernel::{self, boottime_ns, wall_ms};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use corqtt_shards::outputs::OutputKind;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::flow::{Flow, Letter};
use super::handshake::describe;
use super::host::Host;
use super::status::Skip;

/// A dead letter on its way to the remote again.
#[derive(Debug)]
pub(super) struct Resend {
    pub(super) letter: DeadLetter,
    /// No operator has asked for it.
    pub(super) is_retry: bool,
    pub(super) reply_to: oneshot::Sender<Result<(), NotAccepted>>,
}

/// The message of a letter. A bridge's messages expire by the clock of its flows.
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

pub(super) const fn retry_id_of(letter: &DeadLetter) -> Option<u64> {
    match letter.content {
        Content::Message { retry_id, .. } => retry_id,
        _ => None,
    }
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
    tenant: Option<String>,
    /// 0 unless it is retried at QoS 2.
    retry_id: u64,
}

impl Unstored {
    /// This broker has no rules for a bridge, so it refuses only what a message causes.
    const fn is_retried(&self) -> bool {
        self.is_outbound && matches!(self.letter.why, Skip::Refused | Skip::Undeliverable)
    }

    /// Its packet id, if the local session has it in flight at QoS 2.
    fn local_id(&self) -> Option<PacketId> {
        self.letter.qos2_id.filter(|_| self.is_outbound)
    }
}

/// Stores one batch at a time.
pub(super) struct Writer {
    store: Arc<DeadLetters>,
    bridge: Arc<MqttBridgeSettings>,
    source: Arc<str>,
    /// Of the local session.
    shard: usize,
    /// Counts up from a random number, so that the record of accepted retries has few ranges.
    last_retry_id: u64,
    next: Vec<Unstored>,
    batch: Option<(Vec<Unstored>, Storing)>,
    /// They had no room, and no source has them any more.
    held: Vec<Unstored>,
    /// Of the last batch.
    no_room: Option<NoRoom>,
}

impl Writer {
    pub(super) fn new(host: &Host, bridge: Arc<MqttBridgeSettings>) -> Self {
        Self {
            source: OutputKind::Bridge.output(&bridge.name).into(),
            store: host.dead_letters.clone(),
            shard: (host.owner)(&bridge.local_id()),
            last_retry_id: kernel::random().unwrap_or_else(|_| kernel::wall_ns()) >> 1,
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
            for letter in flow.take_letters() {
                self.add(letter, is_outbound);
            }
        }
        if self.batch.is_none() && !self.next.is_empty() {
            self.begin_batch();
        }
    }

    fn add(&mut self, letter: Letter, is_outbound: bool) {
        let (topic, qos) = (&letter.message.topic, letter.message.qos);
        let mut unstored = Unstored {
            // a message without a rule has its source's topic
            tenant: match (letter.why, is_outbound) {
                (Skip::NoRule, true) => self.tenant_of(topic, false),
                (Skip::NoRule, false) => None,
                _ => self.tenant_of(topic, is_outbound),
            },
            letter,
            is_outbound,
            at_ms: wall_ms(),
            retry_id: 0,
        };
        if unstored.is_retried() && qos == QoS::ExactlyOnce {
            self.last_retry_id += 1;
            unstored.retry_id = self.last_retry_id;
        }
        self.next.push(unstored);
    }

    /// A QoS 2 message leaves the local session in the commit of its letter, which takes the letters of one list.
    fn begin_batch(&mut self) {
        let has_local_ids = |letters: &[Unstored]| letters.iter().any(|of| of.local_id().is_some());
        let (tenant, is_retried) = (self.next[0].tenant.clone(), self.next[0].is_retried());
        let takes_all = !has_local_ids(&self.next);
        let is_due =
            |of: &mut Unstored| takes_all || of.tenant == tenant && of.is_retried() == is_retried;
        let batch = Vec::from_iter(self.next.extract_if(.., is_due));
        let in_flight = has_local_ids(&batch).then(|| InFlight {
            shard: self.shard,
            client_id: self.bridge.local_id(),
            packet_ids: batch.iter().map(Unstored::local_id).collect(),
        });
        let letters = Vec::from_iter(batch.iter().map(Self::describe));
        let (store, source) = (self.store.clone(), self.source.clone());
        let storing = async move { store.set_aside(&source, letters, in_flight).await };
        self.batch = Some((batch, storing.boxed()));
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

    fn describe(unstored: &Unstored) -> NewLetter {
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
                retry_id: Some(unstored.retry_id).filter(|id| *id > 0),
            },
            payload: message.payload.to_vec(),
        };
        NewLetter {
            letter,
            tenant: unstored.tenant.clone(),
            is_retried: unstored.is_retried(),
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
                _ if at < stored => {
                    flow.handle_stored(&each.letter, each.local_id().is_some(), now_ms);
                }
                Some(_) => flow.handle_no_room(&each.letter, now_ms),
                None => self.held.push(each),
            }
        }
        self.batch = None;
        Poll::Ready(())
    }
}
