// SPDX-License-Identifier: Apache-2.0
//! Sends a dead letter to the remote past the queue, as a request of the bridge.
//!
//! An operator's letter goes at QoS 1, and a retry at its own. The local session knows nothing of a QoS 2 retry, so that has one of two
//! fixed packet ids, which a later process can release. Otherwise the remote would take a later message with that id for a repeat.

use std::time::Duration;

use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_codec::{Message, PacketId, QoS, ReasonCode, TopicName};
use corqtt_platform::delivery::NotAccepted;
use corqtt_shards::{Probe, RetainedSearch};
use futures_channel::oneshot;
use tokio::time::timeout;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Relay;
use crate::flow::{CLOSES_MAX, is_refusal};
use crate::handshake::describe;
use crate::letters::Resend;
use crate::remote::Remote;
use crate::requests::{Request, Resent, is_far, retry_id};

/// How long a retry waits for the shards to tell its topic's retained message.
const SHARDS_MAX: Duration = Duration::from_secs(1);

const CLOSED: &str = "the remote keeps closing at it, or ignores it";

/// A retry whose connection has ended before the answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unanswered {
    hash: u64,
    /// The remote may hold this packet id of QoS 2.
    pub(super) open_id: Option<PacketId>,
    /// As a flow counts them.
    closes: u8,
}

impl Relay<'_> {
    pub(crate) fn takes_resend(&self) -> bool {
        self.remote
            .as_ref()
            .is_none_or(|remote| remote.resend.is_none())
    }

    /// Without a connection, it is dropped unanswered. No message of the queue passes it from now on.
    pub(crate) async fn resend(&mut self, mut resend: Resend) {
        let message = &mut resend.message;
        if !resend.is_retry {
            message.qos = QoS::AtLeastOnce;
        } else if message.retain {
            let Ok(Some(is_current)) = timeout(SHARDS_MAX, self.is_retained_here(message)).await
            else {
                return;
            };
            message.retain = is_current;
        }
        if let Some(remote) = &mut self.remote {
            remote.resend = Some(resend);
        }
    }

    /// Whether this broker still has what a retained message for the remote has left here. `None`: a shard has ended.
    fn is_retained_here(&self, message: &Message) -> impl Future<Output = Option<bool>> + use<> {
        let rules = self.settings.outbound.iter();
        let sources = rules.filter_map(|rule| rule.unmap(TopicName::trusted(&message.topic)));
        let mut answers = Vec::new();
        for topic in sources.filter_map(|topic| self.qualify(topic)) {
            for shard in &self.host.probes {
                let (reply_to, answer) = oneshot::channel();
                let search = RetainedSearch::Filter(topic.as_str().into());
                shard.push(Probe::Retained(topic.as_str().into(), search, reply_to));
                answers.push(answer);
            }
        }
        let payload = message.payload.clone();
        async move {
            let mut found = Vec::new();
            for answer in answers {
                found.extend(answer.await.ok()?.messages);
            }
            Some(match payload.is_empty() {
                true => found.is_empty(),
                false => found.iter().any(|(each, _)| each.payload == payload),
            })
        }
    }

    /// A topic of the local session as the shards spell it. `None`: its tenant is gone.
    fn qualify(&self, topic: String) -> Option<String> {
        let below = topic.strip_prefix(ALL_TENANTS);
        match below.and_then(|below| below.split_once('/')) {
            Some((name, own)) if self.settings.sees_tenants => {
                let tenant = self.host.node_state.tenants().named(name)?;
                Some(namespace::qualify(tenant.namespace(), own))
            }
            _ => Some(topic),
        }
    }

    /// Sends the letter that waits, once the remote has room for it.
    pub(super) fn send_resend(&mut self, now_ms: u64) {
        if (self.unanswered.and_then(|last| last.open_id))
            .is_some_and(|id| !is_far(id, self.message_id))
        {
            self.forget_unanswered();
        }
        let Some(remote) = self
            .remote
            .as_mut()
            .filter(|remote| remote.requests.is_empty())
        else {
            return;
        };
        remote
            .resend
            .take_if(|resend| resend.reply_to.is_canceled());
        let Some(resend) = &remote.resend else {
            return;
        };
        let (own, bytes) = (
            resend.is_retry.then(|| hash(&resend.message)),
            resend.message.size(),
        );
        if self.unanswered.is_some_and(|last| Some(last.hash) != own) {
            self.forget_unanswered();
        }
        // another node does not wait as long as a silent remote takes, and asks again
        if self
            .unanswered
            .is_some_and(|last| last.closes >= CLOSES_MAX)
        {
            self.forget_unanswered();
            return self.refuse_resend(CLOSED.to_owned());
        }
        // QoS 2 messages behind one that waits may fill the window for good
        let has_room = self.outbound.flow.inflight() == 0
            || self.unanswered.is_none() && self.has_room_for_request();
        if has_room
            && !self.outbound.releases.has_own()
            && self.outbound.flow.take_rate(bytes, now_ms)
        {
            self.publish_resend(now_ms);
        }
    }

    fn publish_resend(&mut self, now_ms: u64) {
        let Some(remote) = &mut self.remote else {
            return;
        };
        let Some(resend) = remote.resend.take() else {
            return;
        };
        let open_id = self.unanswered.and_then(|last| last.open_id);
        let id = match resend.message.qos {
            QoS::ExactlyOnce => open_id.unwrap_or_else(|| retry_id(self.message_id)),
            _ => remote.requests.free_id(self.message_id),
        };
        let (limits, output) = (&remote.limits, &mut remote.link.output);
        match limits.publish(&resend.message, id, open_id.is_some(), now_ms, output) {
            Ok(qos) => {
                if qos == QoS::AtMostOnce {
                    remote.confirm_by_ping(id, &mut self.outbound.flow);
                }
                let resent = Resent {
                    resend,
                    qos2_id: (qos == QoS::ExactlyOnce).then_some(id),
                    is_alone: self.outbound.flow.inflight() == 0,
                };
                remote.requests.add(id, Request::Resend(Box::new(resent)));
            }
            Err(why) => {
                remote.resend = Some(resend);
                self.refuse_resend(format!(
                    "the remote's limits still forbid it ({})",
                    why.name()
                ));
            }
        }
    }

    fn refuse_resend(&mut self, why: String) {
        if let Some(resend) = self.remote.as_mut().and_then(|remote| remote.resend.take()) {
            drop(resend.reply_to.send(Err(NotAccepted::Refused(why))));
        }
    }

    /// `code` is that of the PUBACK or the PUBREC.
    pub(super) fn handle_resend_answer(&mut self, resent: Resent, code: ReasonCode) {
        let is_repeat = (self.unanswered.take()).is_some_and(|last| last.open_id.is_some());
        let why = || format!("the remote refuses it with {}", describe(code, None));
        let answer = match code {
            // some brokers answer a repeated QoS 2 message with this code
            ReasonCode::PACKET_IDENTIFIER_IN_USE if is_repeat => Ok(()),
            _ if is_refusal(code) => Err(NotAccepted::Refused(why())),
            _ if code.is_error() => Err(NotAccepted::Failed(why())),
            _ => Ok(()),
        };
        if let Some(id) = resent.qos2_id.filter(|_| answer.is_ok()) {
            (self.outbound.releases).add_own(id, Some(resent.resend.message));
        }
        drop(resent.resend.reply_to.send(answer));
    }

    /// A connection has ended, perhaps by the remote's will if `is_blamed`. Returns whether that counts against a retry.
    pub(super) fn handle_resend_lost(&mut self, remote: &mut Remote, is_blamed: bool) -> bool {
        let Some(resent) = remote
            .requests
            .take_resent()
            .filter(|sent| sent.resend.is_retry)
        else {
            return false;
        };
        let (is_counted, earlier) = (
            is_blamed && resent.is_alone,
            self.unanswered.map_or(0, |last| last.closes),
        );
        let closes = if is_counted { earlier + 1 } else { 0 };
        self.unanswered = Some(Unanswered {
            hash: hash(&resent.resend.message),
            open_id: resent.qos2_id,
            closes,
        });
        let refusal = || Err(NotAccepted::Refused(CLOSED.to_owned()));
        if closes >= CLOSES_MAX && resent.resend.reply_to.send(refusal()).is_ok() {
            self.forget_unanswered();
        }
        is_counted
    }

    fn forget_unanswered(&mut self) {
        if let Some(id) = self.unanswered.take().and_then(|last| last.open_id) {
            self.outbound.releases.add_own(id, None);
        }
    }
}

fn hash(message: &Message) -> u64 {
    xxh3_64_with_seed(&message.payload, xxh3_64(message.topic.as_bytes()))
}
