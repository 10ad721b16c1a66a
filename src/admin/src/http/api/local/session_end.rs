// SPDX-License-Identifier: Apache-2.0
//! Ends one session of this node.

use corqtt_shards::{Outcome, Probe};

use super::clients::{ClientId, no_session};
use super::queue::purge;
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::sources::Sources;

/// How many purges, of up to 10 s each, one request spends on the queue of a bridge or sink.
const PURGES_MAX: usize = 6;

pub(crate) const END_SESSION: NodeRequest<String, ClientId> =
    NodeRequest::slow("EndSession", |sources, id| {
        Box::pin(end_session(sources, id))
    });

async fn end_session(sources: &Sources, id: &str) -> Result<ClientId, Failure> {
    if is_configured_output(sources, id).await {
        // without its subscriptions, a bridge or sink would miss acknowledged messages until it has subscribed again
        purge_all(sources, id).await?;
        return Ok(ClientId { id: id.to_owned() });
    }
    let probe = |to| Probe::EndSession(sources.scope.id(id), to);
    let outcome = sources.shards.order(probe).await?;
    sources.api.scans.clear();
    match outcome {
        Outcome::Done => Ok(ClientId { id: id.to_owned() }),
        Outcome::Refused(_) => Err(Failure::conflict(
            "the session is connecting or moving to another node, or its node is cut off; try again",
        )),
        Outcome::NotHere => Err(no_session(id)),
    }
}

async fn purge_all(sources: &Sources, id: &str) -> Result<(), Failure> {
    for _ in 0..PURGES_MAX {
        if purge(sources, id).await?.complete {
            return Ok(());
        }
    }
    Err(Failure::unavailable(
        "the purge is not complete",
        "only a part of the queue was purged, since it is too long for one request; repeat the request",
    ))
}

async fn is_configured_output(sources: &Sources, id: &str) -> bool {
    let id = sources.scope.id(id);
    let reports = sources.bridge_reports().await;
    reports.iter().any(|output| output.session == *id)
}
