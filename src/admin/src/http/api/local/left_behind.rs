// SPDX-License-Identifier: Apache-2.0
//! Finds the session that a client had before `username-as-client-id` replaced its id, and that it can no longer resume.

use corqtt_codec::namespace;
use corqtt_shards::Probe;

use crate::http::error::Failure;
use crate::http::sources::Sources;

/// Whether the user of the session with the qualified `id` has an offline session under `sent_id`, on any node.
pub(super) async fn has_session(
    sources: &Sources,
    id: &str,
    sent_id: &str,
) -> Result<bool, Failure> {
    let (own, username) = namespace::split_id(id);
    let former = own.map_or_else(
        || sent_id.to_owned(),
        |own| namespace::qualify_id(own, sent_id),
    );
    if let Some(cluster) = &sources.cluster {
        let rows = cluster.client(&former).0.zip(cluster.client(id).0);
        return Ok(rows.is_some_and(|(former, current)| {
            former.connected.is_none() && former.user == current.user
        }));
    }
    let probe = |to| Probe::Client(former.as_str().into(), to);
    let found = sources.shards.ask_owner(probe).await?;
    Ok(found
        .is_some_and(|(_, former)| !former.details.online && *former.details.username == *username))
}
