// SPDX-License-Identifier: Apache-2.0
//! Banned client ids. In a cluster the shards propose a change, so it holds on all nodes.

use std::time::Duration;

use corqtt_port::admin::{Answer, Ask};
use corqtt_port::inspect::{Request, Response};
use tokio::time::{Instant, sleep};

use crate::edge::http::error::Failure;
use crate::edge::http::sources::Sources;
use crate::edge::shard_requests::REPLY_MAX;

/// How often a node looks whether a change that another node proposed has reached its shards.
const CONFIRM_PERIOD: Duration = Duration::from_millis(10);

pub(crate) async fn list(sources: &Sources) -> Result<Vec<Box<str>>, Failure> {
    let mut all = Vec::new();
    for answer in sources.queries.requests().ask_each(|| Ask::Bans).await? {
        if let Answer::Bans(ids) = answer {
            all.extend(ids);
        }
    }
    all.sort_unstable();
    Ok(all)
}

/// Returns when the change is durable. Lifting a ban that does not exist is no error.
pub(crate) async fn set(sources: &Sources, id: &str, is_banned: bool) -> Result<(), Failure> {
    if id.len() > usize::from(u16::MAX) {
        return Err(Failure::bad_request("a client id has at most 65535 bytes"));
    }
    let ask = || {
        if is_banned {
            Ask::Ban(id.into())
        } else {
            Ask::Unban(id.into())
        }
    };
    let answers = sources.queries.requests().ask_each(ask).await?;
    sources.api.scans.clear();
    if answers
        .iter()
        .any(|answer| matches!(answer, Answer::NoRoom))
    {
        return Err(Failure::conflict(
            "the list of bans is full; lift some first",
        ));
    }
    Ok(())
}

/// Returns when this node enforces a change that the cluster has agreed on.
pub(super) async fn confirm(sources: &Sources, id: &str, is_banned: bool) -> Result<(), Failure> {
    let (request, deadline) = (Request::IsBanned(id.into()), Instant::now() + REPLY_MAX);
    while Instant::now() < deadline {
        let responses = sources.queries.requests().inspect_each(&request).await?;
        if responses.iter().any(|each| matches!(each, Response::Done)) == is_banned {
            sources.api.scans.clear();
            return Ok(());
        }
        sleep(CONFIRM_PERIOD).await;
    }
    Err(Failure::unavailable(
        "the node is behind its cluster",
        "it has not applied the change yet, or another request has undone it; check its /readyz",
    ))
}
