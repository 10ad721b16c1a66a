// SPDX-License-Identifier: Apache-2.0
//! Voids the delayed messages of a publisher whose login an operator has taken away.

use std::sync::Arc;
use std::time::Duration;

use corqtt_metrics::delay_queues::last_stamp;
use corqtt_port::auth::withdrawal::{NameKind, Publisher, Tenancy, Withdrawal};
use corqtt_port::kernel::wall_ms;
use corqtt_port::tenants::Record;
use corqtt_shards::BanTarget;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::leader::no_majority;
use super::local::bans::{self, CONFIRM_BANS, Changes};
use super::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::sources::Sources;

/// Beyond this number, a withdrawal replaces the oldest.
const WITHDRAWALS_MAX: usize = 20_000;
/// How long a node may take to disconnect the publisher's clients.
const DISCONNECT_MAX: Duration = Duration::from_secs(4);
/// A node that hangs holds a withdrawal up for this long.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// A stamp above those of the node's delayed messages, taken when it has disconnected the clients that have lost their login.
pub(super) const STAMP_DELAYED: NodeRequest<(), u64> =
    NodeRequest::slow("StampDelayed", |sources, ()| Box::pin(stamp(sources)));

/// Whose messages a ban voids. A message does not have its publisher's address.
pub(super) fn banned(sources: &Sources, target: &BanTarget) -> Vec<Publisher> {
    let (kind, name) = match target {
        BanTarget::ClientId(id) => (NameKind::ClientId, id),
        BanTarget::Username(name) => (NameKind::Username, name),
        _ => return Vec::new(),
    };
    let tenancy = Tenancy::of(sources.scope.tenant());
    vec![Publisher::new(kind, name, tenancy)]
}

/// Makes a change that keeps `publishers` out, and then voids their delayed messages on all nodes.
pub(crate) async fn withdraw_after(
    sources: &Arc<Sources>,
    publishers: Vec<Publisher>,
    change: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    let sources = sources.clone();
    // a task of its own, so that a caller who hangs up leaves no half of a change
    let task = tokio::spawn(async move {
        change.await?;
        withdraw(&sources, publishers).await.map_err(|failure| {
            let detail = format!("the change is in force; repeat it: {}", failure.detail);
            Failure::unavailable("its delayed messages are not dropped", detail)
        })
    });
    let stopping = |_| Failure::unavailable("the broker is shutting down", "repeat the request");
    task.await.map_err(stopping)?
}

async fn withdraw(sources: &Arc<Sources>, publishers: Vec<Publisher>) -> Result<(), Failure> {
    let (Some(node), false) = (sources.api.node_state(), publishers.is_empty()) else {
        return Ok(());
    };
    let asked = STAMP_DELAYED.ask_each(sources, &()).into_iter();
    let answers = join_all(Vec::from_iter(
        asked.map(|answer| timeout(ANSWER_MAX, answer)),
    ))
    .await;
    let stamps = answers.into_iter().map(|answer| answer.ok()?.result.ok());
    let stamps = Vec::from_iter(stamps);
    let has_all = !stamps.contains(&None);
    // in a cluster, messages may be on their way, or on a node that is down
    if sources.cluster.is_none() && has_all && node.delayed().count() == 0 {
        return Ok(());
    }
    // the clock stands in for the nodes that have not answered
    let stamp = stamps
        .into_iter()
        .flatten()
        .fold((wall_ms() + 1) * 1000, u64::max);
    for publisher in publishers {
        let new = Withdrawal { publisher, stamp };
        bans::set(sources, &new.entry(), true).await?;
        let displaced = node.withdrawals().displaced_by(&new, WITHDRAWALS_MAX);
        let displaced = Vec::from_iter(displaced.iter().map(|old| old.entry().into()));
        bans::remove(sources, &displaced).await?;
        // a silent node applies it before its next lease, and would only hold up the answer again
        if has_all {
            let (entries, is_banned) = (vec![new.entry().into()], true);
            CONFIRM_BANS
                .gather(sources, &Changes { entries, is_banned })
                .await;
        }
    }
    Ok(())
}

async fn stamp(sources: &Sources) -> Result<u64, Failure> {
    if let Some(cluster) = &sources.cluster {
        cluster.catch_up().await.map_err(no_majority)?;
    }
    Ok(last_stamp(&sources.shards, DISCONNECT_MAX).await?)
}
