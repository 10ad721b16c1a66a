// SPDX-License-Identifier: Apache-2.0
//! Banned client ids. In a cluster the shards propose a change, so it holds on all nodes.

use corqtt_port::admin::{Answer, Ask};

use crate::edge::http::error::Failure;
use crate::edge::http::sources::Sources;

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
pub(super) async fn set(sources: &Sources, id: &str, is_banned: bool) -> Result<(), Failure> {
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
