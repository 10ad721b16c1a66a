// SPDX-License-Identifier: Apache-2.0
//! Hands an operator's message to this node's shards.

use axum::http::StatusCode;
use corqtt_port::inspect::{Refusal, Request, Response};
use corqtt_shards::Probe;
use corqtt_shards::hooks::Refusal as Refused;

use super::topics::check_name;
use crate::http::error::Failure;
use crate::http::sources::Sources;

pub(crate) fn check_topic(topic: &str) -> Result<(), Failure> {
    check_name(topic)?;
    if corqtt_topics::is_system(topic) {
        return Err(Failure::bad_request("only the broker publishes below $SYS"));
    }
    Ok(())
}

/// Waits until the shard that owns the topic has made a message durable.
pub(crate) async fn submit(sources: &Sources, request: &Request) -> Result<(), Failure> {
    let screened;
    let request = match request {
        Request::Publish(message) if sources.api.hooks.is_some() => {
            let answer = sources
                .api
                .probes
                .ask(0, |to| Probe::Screen(message.clone(), to))
                .await?;
            let refused = |why: Refused| {
                Failure::new(
                    StatusCode::FORBIDDEN,
                    "a hook has refused the message",
                    why.to_string(),
                )
            };
            screened = Request::Publish(answer.map_err(refused)?);
            &screened
        }
        other => other,
    };
    let responses = sources.queries.requests().inspect_each(request).await?;
    sources.api.scans.clear();
    responses.iter().try_for_each(check_refusal)
}

pub(crate) fn check_refusal(response: &Response) -> Result<(), Failure> {
    let Response::Refused(refusal) = response else {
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
            "the Kafka bridge's buffer is full, or a webhook's; try again when Kafka or the receiver takes records"
        }
        Refusal::NoLease => "this node is cut off from its cluster; ask another node",
        Refusal::Busy => "too many requests are waiting; try again",
    };
    Err(Failure::unavailable("refused", detail))
}
