// SPDX-License-Identifier: Apache-2.0
//! Gives dead letters to the outgoing flow, and its answers to those who have sent them.
//!
//! A letter goes past the queue. A retry at QoS 2 is also a message of the local session, which keeps its packet id
//! through a crash. Its acceptance is [recorded](crate::retried) before that session gets the PUBREC, so the letter is not sent again
//! if its own removal is lost.

use std::num::NonZeroU16;
use std::time::Duration;

use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_codec::{Message, PacketId, Publish, TopicName};
use corqtt_events::dead_letters::{Content, DeadLetter};
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_shards::{Probe, RetainedSearch};
use futures_channel::oneshot;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::Relay;
use crate::flow::Answer;
use crate::host::Host;
use crate::letters::{Resend, message_of, retry_id_of};
use crate::subscriptions::Subscriptions;

/// How long a retry waits for the shards to tell its topic's retained message.
const SHARDS_MAX: Duration = Duration::from_secs(1);
/// From the packet id of the latest message to that of a letter. Requests lie twice as far.
const ID_DISTANCE: u16 = 0x4000;

/// The letters whose senders wait.
#[derive(Default)]
pub(super) struct Resends {
    /// Each with its key: its retry id, or else its hash.
    awaited: Vec<(u64, Resend)>,
    /// Another node does not wait as long as a silent remote takes, and asks again.
    unheard: Option<Answer>,
    /// Of the local session's last retry, until its PUBREL.
    pub(super) packet_id: Option<PacketId>,
}

impl Resends {
    /// The key and the message of a retry from the local session. `None`: the remote must not get it.
    pub(super) fn open(
        &self,
        publish: &Publish<'_>,
        subscriptions: &Subscriptions,
    ) -> Option<(u64, Message)> {
        let stored = DeadLetter::decode(publish.payload)?;
        let id = retry_id_of(&stored).filter(|id| !subscriptions.has_retried(*id))?;
        let awaited = self.awaited.iter().find(|(key, _)| *key == id);
        // without DUP the remote has not had it, so a letter that nobody asks for can wait
        let letter = awaited.map(|(_, resend)| &resend.letter);
        Some(id).zip(message_of(
            letter.or_else(|| publish.dup.then_some(&stored))?,
        ))
    }

    /// A newer retained message is on its way to this topic of the remote.
    pub(super) fn note_retained(&mut self, newer_topic: &str) {
        for (_, resend) in &mut self.awaited {
            if let Content::Message { topic, retain, .. } = &mut resend.letter.content {
                *retain &= topic != newer_topic;
            }
        }
    }
}

impl Relay<'_> {
    pub(crate) fn takes_resend(&self) -> bool {
        self.outbound.flow.passing_letter().is_none()
    }

    /// A resend that is dropped has failed.
    pub(crate) async fn resend(&mut self, mut resend: Resend) {
        let (retry_id, message) = (retry_id_of(&resend.letter), message_of(&resend.letter));
        let Some(mut message) = message.filter(|_| !resend.reply_to.is_canceled()) else {
            return;
        };
        let key = retry_id.unwrap_or_else(|| xxh3_64(&resend.letter.encode()));
        let is_its = |answer: &mut Answer| resend.is_retry && answer.key == key;
        let unheard = self.resends.unheard.take_if(is_its);
        if retry_id.is_some_and(|id| self.subscriptions.has_retried(id)) {
            return drop(resend.reply_to.send(Ok(())));
        } else if let Some(answer) = unheard {
            return drop(resend.reply_to.send(answer.outcome));
        } else if retry_id.is_some() && !self.host.may_queue_retries() {
            return;
        }
        if resend.is_retry
            && let Content::Message { retain, .. } = &mut resend.letter.content
            && *retain
        {
            let Some(is_current) = is_retained_here(&self.settings, &self.host, &message).await
            else {
                return;
            };
            (*retain, message.retain) = (is_current, is_current);
        }
        if retry_id.is_some() {
            self.local.queue_retry(resend.letter.encode());
        } else {
            let id = NonZeroU16::new(self.message_id.wrapping_add(ID_DISTANCE));
            let id = PacketId(id.unwrap_or(NonZeroU16::MIN));
            self.outbound.flow.handle_letter(key, id, message);
        }
        self.resends.awaited.retain(|(other, _)| *other != key);
        self.resends.awaited.push((key, resend));
    }

    /// Precedes the local session's changes, and so its acknowledgements.
    pub(super) fn answer_resends(&mut self) {
        for answer in self.outbound.flow.take_answers() {
            if answer.was_queued && answer.outcome.is_ok() {
                self.subscriptions.record_retried(answer.key);
            }
            let awaited = &mut self.resends.awaited;
            let own = awaited.extract_if(.., |(key, _)| *key == answer.key).next();
            if own.is_none_or(|(_, own)| own.reply_to.send(answer.outcome.clone()).is_err()) {
                self.resends.unheard = Some(answer);
            }
        }
    }

    /// Forgets the letters that nobody waits for, and repeats the retries for which the local session may have had no room.
    pub(super) fn tend_resends(&mut self) {
        let (awaited, flow) = (&mut self.resends.awaited, &mut self.outbound.flow);
        awaited.retain(|(_, resend)| !resend.reply_to.is_canceled());
        if (awaited.iter()).all(|(key, _)| Some(*key) != flow.passing_letter()) {
            flow.withdraw_letter();
        }
        self.repeat_retry();
    }

    pub(super) fn repeat_retry(&self) {
        let awaited = self.resends.awaited.iter();
        let mut letters = awaited.map(|(_, resend)| &resend.letter);
        if let Some(letter) = letters.find(|letter| retry_id_of(letter).is_some()) {
            self.local.queue_retry(letter.encode());
        }
    }
}

/// Whether this broker still has what a retained message for the remote has left here. `None`: a shard does not answer.
pub(super) async fn is_retained_here(
    settings: &MqttBridgeSettings,
    host: &Host,
    message: &Message,
) -> Option<bool> {
    let rules = settings.outbound.iter();
    let sources = rules.filter_map(|rule| rule.unmap(TopicName::trusted(&message.topic)));
    let (mut answers, mut found) = (Vec::new(), Vec::new());
    for topic in sources.filter_map(|topic| qualify(settings, host, topic)) {
        for shard in &host.probes {
            let (reply_to, answer) = oneshot::channel();
            let search = RetainedSearch::Filter(topic.as_str().into());
            shard.push(Probe::Retained(topic.as_str().into(), search, reply_to));
            answers.push(answer);
        }
    }
    let deadline = Instant::now() + SHARDS_MAX;
    for answer in answers {
        found.extend(timeout_at(deadline, answer).await.ok()?.ok()?.messages);
    }
    Some(match message.payload.is_empty() {
        true => found.is_empty(),
        false => (found.iter()).any(|(each, _)| each.payload == message.payload),
    })
}

/// A topic of the local session as the shards spell it. `None`: its tenant is gone.
fn qualify(settings: &MqttBridgeSettings, host: &Host, topic: String) -> Option<String> {
    let below = topic.strip_prefix(ALL_TENANTS);
    match below.and_then(|below| below.split_once('/')) {
        Some((name, own)) if settings.sees_tenants => {
            let tenant = host.node_state.tenants().named(name)?;
            Some(namespace::qualify(tenant.namespace(), own))
        }
        _ => Some(topic),
    }
}
