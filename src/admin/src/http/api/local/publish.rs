// SPDX-License-Identifier: Apache-2.0
//! Hands an operator's message to this node's shards.

use std::sync::Arc;

use axum::http::StatusCode;
use corqtt_codec::{Message, namespace};
use corqtt_port::inspect::Refusal;
use corqtt_port::kernel::wall_ms;
use corqtt_shards::delayed::Delay;
use corqtt_shards::hooks::Refusal as Refused;
use corqtt_shards::{DelayRequest, Outcome, Probe, ReplyTo};
use futures_channel::oneshot;
use serde::Serialize;
use utoipa::ToSchema;

use super::clients::rfc3339;
use super::topics::check_name;
use crate::http::error::Failure;
use crate::http::scope::Scope;
use crate::http::sources::Sources;

pub(crate) fn check_topic(topic: &str) -> Result<(), Failure> {
    check_name(topic)?;
    if corqtt_topics::is_system(topic) {
        return Err(Failure::bad_request("only the broker publishes below $SYS"));
    }
    Ok(())
}

/// A delayed message that was stored.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Scheduled {
    /// As in `/api/v1/delayed`.
    id: String,
    /// RFC 3339.
    due_at: String,
}

/// Passes a message through the hooks, and publishes it, or stores it if its topic has a delay.
pub(crate) async fn publish(
    sources: &Sources,
    mut message: Message,
) -> Result<Option<Scheduled>, Failure> {
    let delay = take_delay(&mut message)?;
    let mut message = Arc::new(message);
    if sources.api.hooks.is_some() {
        let error = "a hook has refused the message";
        let refused = |why: Refused| Failure::new(StatusCode::FORBIDDEN, error, why.to_string());
        let screened = sources.shards.ask(0, |to| Probe::Screen(message, to));
        message = screened.await?.map_err(refused)?;
    }
    let Some(delay) = delay else {
        let probe = |to| Probe::PublishMessage(message.clone(), to);
        return submit(sources, probe).await.map(|()| None);
    };
    let (name_to, name) = oneshot::channel();
    // always the same shard, which keeps the order of a caller's messages
    let outcome = sources.shards.ask(0, |reply_to| {
        Probe::Delayed(DelayRequest::Publish {
            message,
            delay,
            name_to,
            reply_to,
        })
    });
    check_refusal(outcome.await?)?;
    Ok(name.await.ok().flatten().map(|(id, due_ms)| Scheduled {
        id: id.to_string(),
        due_at: rfc3339(due_ms),
    }))
}

/// Gives a message below `$delayed/` its real topic.
fn take_delay(message: &mut Message) -> Result<Option<Delay>, Failure> {
    let (own, written) = namespace::split_topic(&message.topic);
    if !Delay::is_in(written) {
        return Ok(None);
    }
    let (delay, real) = Delay::split_at(written, wall_ms())
        .map_err(|error| Failure::bad_request(format!("the topic is not valid: {error}")))?;
    check_topic(&real)?;
    let topic = own.map(Scope::of).unwrap_or_default().subject(&real)?;
    message.topic = topic.into();
    Ok(Some(delay))
}

/// Waits until the shard that owns the topic has made a message durable.
pub(crate) async fn submit(
    sources: &Sources,
    probe: impl Fn(ReplyTo<Outcome>) -> Probe,
) -> Result<(), Failure> {
    let outcome = sources.shards.order(probe).await?;
    sources.api.scans.clear();
    check_refusal(outcome)
}

pub(crate) fn check_refusal(outcome: Outcome) -> Result<(), Failure> {
    let Outcome::Refused(refusal) = outcome else {
        return Ok(());
    };
    let detail = match refusal {
        Refusal::NotSupported => {
            return Err(Failure::bad_request(
                "the settings maximum-qos, retain-available, topic-levels or sparkplug-aware rule this message out",
            ));
        }
        Refusal::Quota => {
            "a queue, an outbox, the store or the retained messages are full; other subscribers may have got the message"
        }
        Refusal::BridgeFull => {
            "an output for this topic is full; corqtt ctl outputs names it; try again when its receiver takes messages"
        }
        Refusal::DelayedFull => {
            "there is no room for another delayed message; raise queued-bytes or the tenant's quota, or cancel some with corqtt ctl delayed"
        }
        Refusal::NoLease => "this node is cut off from its cluster; ask another node",
        Refusal::Busy => "too many requests are waiting; try again",
    };
    Err(Failure::unavailable("refused", detail))
}
