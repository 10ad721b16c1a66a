// SPDX-License-Identifier: Apache-2.0
//! This node's dead letters.

use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_codec::{Message, QoS};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, Owner, Receivers};
use corqtt_platform::delivery::NotAccepted;
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_shards::outputs::letter::GROUP_SOURCE;
use corqtt_shards::{Outcome, Probe};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::clients::rfc3339;
use super::publish::{check_refusal, check_topic, publish};
use super::webhooks;
use crate::http::api::request::NodeRequest;
use crate::http::api::values::Payload;
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::scoped::no_tenant;
use crate::http::sources::{Sources, own_name};

const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const FETCHED_MAX: u64 = 256;

pub(crate) const DEAD_LETTERS: NodeRequest<(), Vec<LetterSource>> =
    NodeRequest::quick("DeadLetters", |sources, ()| {
        Box::pin(async move { Ok(list(sources)) })
    });
/// With the size of the page.
pub(crate) const READ_LETTERS: NodeRequest<(Selection, u64), LetterPage> =
    NodeRequest::slow("ReadLetters", |sources, (selection, limit)| {
        Box::pin(read(sources, selection, *limit))
    });
pub(crate) const DELETE_LETTERS: NodeRequest<Selection, Deleted> =
    NodeRequest::slow("DeleteLetters", |sources, args| {
        Box::pin(delete(sources, args))
    });
/// The next letters, each with its id and in base64.
pub(crate) const FETCH_LETTERS: NodeRequest<Selection, Vec<(u64, String)>> =
    NodeRequest::slow("FetchLetters", |sources, args| {
        Box::pin(fetch(sources, args))
    });
/// To the node that runs the letter's bridge, or else has the letter. It fails if the receiver would take no letter now.
pub(crate) const SEND_LETTER: NodeRequest<Sending, Result<(), String>> =
    NodeRequest::slow("SendLetter", |sources, args| {
        Box::pin(async move { keep_refusal(send(sources, args).await) })
    });
/// As [`SEND_LETTER`], for the retry of a bridge's or a sink's letter.
pub(crate) const RETRY_LETTER: NodeRequest<Sending, Result<(), String>> =
    NodeRequest::slow("RetryLetter", |sources, args| {
        Box::pin(async move { keep_refusal(retry(sources, args).await) })
    });
/// When a source's receiver has last accepted something (ms since 1970); `None` if this node does not run its bridge or sink.
pub(crate) const LAST_ACCEPTANCE: NodeRequest<String, Option<u64>> =
    NodeRequest::quick("LastAcceptance", |sources, source| {
        Box::pin(async move {
            let runs = (sources.mqtt_bridges.as_ref()).is_some_and(|all| all.runs(source));
            Ok(runs.then_some(store(sources)?.accepted_ms(source)))
        })
    });

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Sending {
    pub(crate) source: String,
    pub(crate) letter: String,
}

/// The dead letters of one bridge, sink, webhook, Kafka topic or shared group on one node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct LetterSource {
    /// `bridge/NAME`, `sink/NAME`, `webhook/NAME`, `kafka/TOPIC` or `group/NAME`.
    pub(crate) source: String,
    /// Empty on a single broker.
    pub(crate) node: String,
    count: u64,
    bytes: u64,
    /// As the parameter `to`, it leaves out the letters that come later.
    pub(crate) last_id: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Selection {
    /// `bridge/NAME`, `sink/NAME`, `webhook/NAME`, `kafka/TOPIC` or `group/NAME`.
    pub(crate) source: String,
    /// The node that has the letters; by default the one that is asked.
    pub(crate) node: Option<String>,
    /// Only this letter.
    id: Option<u64>,
    /// Only the letters from this id on.
    from: Option<u64>,
    /// Only the letters up to this id.
    to: Option<u64>,
}

impl Selection {
    pub(crate) fn ids(&self) -> RangeInclusive<u64> {
        self.id.or(self.from).unwrap_or(0)..=self.id.or(self.to).unwrap_or(u64::MAX)
    }

    pub(crate) fn with_ids(&self, ids: &RangeInclusive<u64>) -> Self {
        Self {
            id: None,
            from: Some(*ids.start()),
            to: Some(*ids.end()),
            ..self.clone()
        }
    }
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct LetterPage {
    items: Vec<Letter>,
    /// The `from` of the next page.
    next: Option<u64>,
}

/// A bridge's or a sink's message, a group's job, a record for Kafka, or a webhook's event as its payload. In a list, the payload is cut at 16 KiB.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct Letter {
    id: u64,
    /// When it was set aside (RFC 3339).
    at: String,
    reason: String,
    /// `out` or `in`; `null` for an event.
    direction: Option<String>,
    /// At the receiving broker, or that of a record's message; `null` for an event.
    topic: Option<String>,
    /// If it is sent again, it replaces its topic's retained message, which may be newer.
    #[serde(default)]
    retain: bool,
    /// Of an event or a record, or the member that had a job last.
    client_id: Option<String>,
    #[serde(flatten)]
    payload: Payload,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Deleted {
    pub(crate) deleted: u64,
}

/// Whether a source serves all tenants.
pub(crate) fn is_shared(sources: &Sources, source: &str) -> bool {
    source.starts_with("kafka/")
        || source.starts_with(GROUP_SOURCE)
        || sources.tenant_of_receiver(source).flatten().as_deref() == Some(EVERY_TENANT)
}

/// Selects the letters of the request's tenant. A request without one has them all.
fn owner(sources: &Sources, source: &str) -> Option<Owner> {
    let namespace = sources.scope.namespace()?;
    Some(Owner::new(namespace, sources.has_receiver(source)))
}

fn list(sources: &Sources) -> Vec<LetterSource> {
    let sizes = sources
        .dead_letters
        .iter()
        .flat_map(|store| store.sizes(|source| owner(sources, source)));
    let describe = |(source, size): (String, corqtt_events::dead_letters::Size)| LetterSource {
        last_id: (sources.dead_letters.as_ref())
            .and_then(|store| store.last_id(&source, owner(sources, &source).as_ref())),
        source,
        node: own_name(sources),
        count: size.count,
        bytes: size.bytes,
    };
    sizes.map(describe).collect()
}

async fn read(sources: &Sources, selection: &Selection, limit: u64) -> Result<LetterPage, Failure> {
    let letters = stored(sources, selection, limit).await?;
    let mut next = None;
    if let Some((last, _)) = letters.last() {
        let behind = stored(
            sources,
            &selection.with_ids(&(last + 1..=*selection.ids().end())),
            1,
        )
        .await?;
        next = behind.first().map(|(id, _)| *id);
    }
    let bytes_max = if selection.id.is_some() {
        usize::MAX
    } else {
        PAYLOAD_BYTES_MAX
    };
    let describe = |(id, letter): (u64, DeadLetter)| {
        let retain = matches!(letter.content, Content::Message { retain: true, .. });
        let (direction, topic, client_id) = match letter.content {
            Content::Message {
                is_outbound, topic, ..
            } => (
                Some(if is_outbound { "out" } else { "in" }.to_owned()),
                Some(topic),
                None,
            ),
            Content::Job {
                topic, client_id, ..
            } => {
                let own = namespace::split_topic(&topic)
                    .0
                    .and_then(|_| sources.scope.namespace());
                (
                    None,
                    Some(namespace::written(own, &topic).into_owned()),
                    Some(client_id),
                )
            }
            Content::Event { client_id, .. } => (None, None, Some(client_id)),
            Content::Record {
                client_id, topic, ..
            } => (
                None,
                Some(topic).filter(|topic| !topic.is_empty()),
                Some(client_id),
            ),
        };
        let payload = Payload::cut(&letter.payload, bytes_max);
        Letter {
            id,
            at: rfc3339(letter.at_ms),
            reason: letter.reason,
            direction,
            topic,
            retain,
            client_id,
            payload,
        }
    };
    Ok(LetterPage {
        items: letters.into_iter().map(describe).collect(),
        next,
    })
}

async fn delete(sources: &Sources, selection: &Selection) -> Result<Deleted, Failure> {
    let owner = owner(sources, &selection.source);
    let removed = store(sources)?.remove(selection.source.clone(), selection.ids(), owner);
    let deleted = removed.await.map_err(unreadable)?;
    Ok(Deleted { deleted })
}

async fn fetch(sources: &Sources, selection: &Selection) -> Result<Vec<(u64, String)>, Failure> {
    store(sources)?.note_command(&selection.source);
    let letters = stored(sources, selection, FETCHED_MAX).await?.into_iter();
    Ok(letters.map(|(id, letter)| (id, encode(&letter))).collect())
}

pub(crate) fn encode(letter: &DeadLetter) -> String {
    BASE64_STANDARD.encode(letter.encode())
}

/// Reads a letter of [`FETCH_LETTERS`].
pub(crate) fn decode(letter: &str) -> Result<DeadLetter, String> {
    let letter = BASE64_STANDARD
        .decode(letter)
        .ok()
        .and_then(|bytes| DeadLetter::decode(&bytes));
    letter.ok_or_else(|| "the letter has another format; upgrade all nodes".to_owned())
}

/// A refusal is an answer to a request, and a failure is an error.
fn keep_refusal(answer: Result<(), NotAccepted>) -> Result<Result<(), String>, Failure> {
    match answer {
        Ok(()) => Ok(Ok(())),
        Err(NotAccepted::Refused(why)) => Ok(Err(why)),
        Err(NotAccepted::Failed(why)) => Err(Failure::conflict(why)),
    }
}

async fn retry(sources: &Sources, Sending { source, letter }: &Sending) -> Result<(), NotAccepted> {
    let letter = decode(letter).map_err(NotAccepted::Failed)?;
    let is_elsewhere = || NotAccepted::Failed(format!("this node does not run {source}"));
    let bridges = sources.mqtt_bridges.as_ref().ok_or_else(is_elsewhere)?;
    let answer = bridges.retry(source, &letter).await;
    answer.ok_or_else(is_elsewhere)?
}

async fn send(sources: &Sources, Sending { source, letter }: &Sending) -> Result<(), NotAccepted> {
    let mut letter = decode(letter).map_err(NotAccepted::Refused)?;
    if let Some(bridges) = &sources.mqtt_bridges {
        bridges.apply_rules(source, &mut letter)?;
        if matches!(letter.content, Content::Message { is_outbound, .. } if is_outbound) {
            return bridges.resend(source, letter).await;
        }
    }
    let name = source.split_once('/').map_or(&**source, |(_, name)| name);
    match letter.content {
        Content::Record { .. } => {
            let is_gone =
                || NotAccepted::Failed("the settings no longer have the Kafka bridge".to_owned());
            let kafka = sources.api.events.kafka().ok_or_else(is_gone)?;
            kafka.resend(&letter).await
        }
        Content::Job {
            group,
            topic,
            qos,
            properties,
            ..
        } => {
            let job = Message {
                topic: topic.into(),
                qos: QoS::from_bits(qos).unwrap_or(QoS::AtLeastOnce),
                retain: false,
                properties: properties.into(),
                expires_at_ms: None,
                payload: letter.payload.into(),
            };
            send_job(sources, &group, job).await
        }
        Content::Event { id, .. } => {
            let is_gone =
                || NotAccepted::Failed("the settings no longer have this webhook".to_owned());
            let webhook = webhooks::find(sources, name).ok_or_else(is_gone)?;
            webhook.resend(id, &letter.payload).await
        }
        Content::Message {
            topic,
            qos,
            retain,
            properties,
            ..
        } => {
            let refused = |failure: Failure| NotAccepted::Refused(failure.detail);
            let topic = local_topic(sources, source, &topic).map_err(refused)?;
            let message = Message {
                topic: topic.into(),
                qos: QoS::from_bits(qos).unwrap_or(QoS::AtLeastOnce),
                retain,
                properties: properties.into(),
                expires_at_ms: None,
                payload: letter.payload.into(),
            };
            publish(sources, message).await.map(drop).map_err(refused)
        }
    }
}

async fn send_job(sources: &Sources, group: &str, job: Message) -> Result<(), NotAccepted> {
    let unavailable = |failure: Failure| NotAccepted::Failed(failure.detail);
    let probe = |to| Probe::ResendJob(group.into(), job, to);
    match sources.shards.ask(0, probe).await {
        Ok(Outcome::NotHere) => Err(NotAccepted::Refused(format!(
            "{} has no member; start a worker, or declare the group",
            namespace::written(namespace::of_subject(group), group)
        ))),
        Ok(outcome) => check_refusal(outcome).map_err(unavailable),
        Err(no_reply) => Err(unavailable(no_reply.into())),
    }
}

/// The qualified topic of a bridge's incoming letter. Only a bridge with a `tenant` means a tenant by `$tenants/NAME/`.
fn local_topic(sources: &Sources, source: &str, topic: &str) -> Result<Box<str>, Failure> {
    let below = topic
        .strip_prefix(ALL_TENANTS)
        .and_then(|below| below.split_once('/'));
    let Some((name, own)) = below else {
        return check_topic(topic).map(|()| topic.into());
    };
    match sources.tenant_of_receiver(source) {
        None => Err(Failure::not_found(
            "the settings no longer have this bridge",
        )),
        Some(None) => check_topic(topic).map(|()| topic.into()),
        Some(Some(_)) => {
            check_topic(own)?;
            let tenant = sources.api.tenants().and_then(|all| all.named(name));
            Scope::of(tenant.ok_or_else(|| no_tenant(name))?.namespace()).subject(own)
        }
    }
}

fn store(sources: &Sources) -> Result<Arc<DeadLetters>, Failure> {
    sources
        .dead_letters
        .clone()
        .ok_or_else(|| Failure::not_found("this node keeps no dead letters"))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn unreadable(error: anyhow::Error) -> Failure {
    Failure::unavailable(
        "the dead letters cannot be used",
        format!("{error:#}; check corqtt ctl status"),
    )
}

async fn stored(
    sources: &Sources,
    selection: &Selection,
    limit: u64,
) -> Result<Vec<(u64, DeadLetter)>, Failure> {
    let owner = owner(sources, &selection.source);
    let letters = store(sources)?.read(selection.source.clone(), selection.ids(), owner, limit);
    letters.await.map_err(unreadable)
}
