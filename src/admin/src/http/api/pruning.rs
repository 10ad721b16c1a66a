// SPDX-License-Identifier: Apache-2.0
//! What the pruning of offline sessions and that of retained messages share: the time of the preview, the pace and the answer.
//!
//! The broker keeps no state between requests. A deletion names the time of its preview, and leaves alone what has changed
//! since. It works for some seconds, and its caller repeats it for as long as the answer says so.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Extension;
use corqtt_port::inspect::Refusal;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use utoipa::ToSchema;

use crate::http::error::Failure;
use crate::http::login::Identity;
use crate::http::sources::Sources;

/// How many examples a preview has.
pub(super) const EXAMPLES_MAX: usize = 10;
/// How long one request goes on deleting. Together with the wait for its last step, that is within a peer's patience.
const WORK_TIME: Duration = Duration::from_secs(4);
/// In a cluster, the least time from one deleting step to the next, which keeps its log and links free for clients.
const STEP_PERIOD: Duration = Duration::from_millis(20);

/// The answer to one request.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Pruned {
    /// The sessions or messages that this request has deleted.
    deleted: u64,
    /// Nothing is left to delete, except on the nodes of `skip_nodes`.
    complete: bool,
    /// The request's time was over; repeat it to delete more.
    repeat: bool,
    #[serde(flatten)]
    gaps: Gaps,
}

impl Pruned {
    /// `has_failed`: something was to be deleted and could not be, as `gaps` says.
    pub(super) const fn new(deleted: u64, repeat: bool, has_failed: bool, gaps: Gaps) -> Self {
        Self {
            deleted,
            complete: !repeat && !has_failed,
            repeat,
            gaps,
        }
    }
}

/// What one node has done for one request. It travels between nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodePruned {
    pub(super) deleted: u64,
    /// The node has come to the end, or has failed. Otherwise its time was over.
    #[serde(rename = "complete")]
    pub(super) has_ended: bool,
    /// Each of its problems is something that the node could not delete.
    #[serde(flatten)]
    pub(super) gaps: Gaps,
}

impl NodePruned {
    pub(super) fn record_outcome(&mut self, has_ended: Result<bool, Failure>) {
        self.has_ended = has_ended.unwrap_or_else(|failure| {
            let problem = format!("the deletion has stopped: {}", failure.detail);
            self.gaps.problems.push(problem);
            true
        });
    }
}

/// What a preview or a deletion has left out.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = PruningGaps)]
pub(crate) struct Gaps {
    pub(super) missing_nodes: Vec<String>,
    /// Sentences that say what was left out and why.
    pub(super) problems: Vec<String>,
}

/// Spaces the deleting steps of one request, and says when the request is to answer.
pub(super) struct Pace {
    ends_at: Instant,
    next_step_at: Instant,
    period: Duration,
}

impl Pace {
    pub(super) fn begin(sources: &Sources) -> Self {
        let now = Instant::now();
        Self {
            ends_at: now + WORK_TIME,
            next_step_at: now,
            period: (sources.cluster.as_ref()).map_or(Duration::ZERO, |_| STEP_PERIOD),
        }
    }

    /// Waits after a step that has deleted something. Returns false if the request's time is over.
    pub(super) async fn wait_for_next_step(&mut self) -> bool {
        // the timer would round even a past instant up to its next tick
        if Instant::now() < self.next_step_at {
            sleep_until(self.next_step_at).await;
        }
        let now = Instant::now();
        self.next_step_at = now + self.period;
        now < self.ends_at
    }
}

/// Runs a deletion to its end even if its caller disconnects, so that the log has its count.
pub(super) async fn detached(
    sources: &Arc<Sources>,
    deletion: impl Future<Output = NodePruned> + Send + 'static,
) -> Result<NodePruned, Failure> {
    let sources = sources.clone();
    let task = tokio::spawn(async move {
        let pruned = deletion.await;
        sources.api.scans.clear();
        pruned
    });
    let stopped = |_| Failure::unavailable("refused", "this node is stopping; ask another node");
    task.await.map_err(stopped)
}

/// The caller's name in the log.
pub(super) fn user_of(identity: Option<Extension<Identity>>) -> String {
    identity.map_or_else(|| "(loopback)".to_owned(), |identity| identity.0.name)
}

pub(super) fn format_time(unix_ns: u64) -> String {
    humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(unix_ns)).to_string()
}

/// Reads the parameter `as_of`, as Unix time in nanoseconds.
pub(super) fn parse_as_of(text: Option<&str>) -> Result<u64, Failure> {
    let time = text.and_then(|text| humantime::parse_rfc3339(text).ok());
    let unix = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let unix_ns = unix.and_then(|unix| unix.as_nanos().try_into().ok());
    unix_ns.ok_or_else(|| {
        Failure::bad_request("as_of must be the time of a preview; GET this address to get one")
    })
}

/// Why a shard has refused a step.
pub(super) fn refused(refusal: Refusal) -> Failure {
    let detail = match refusal {
        Refusal::NoLease => "the node is cut off from its cluster",
        Refusal::Busy => "too many requests are waiting; try again",
        Refusal::NotSupported => "retain-available is off; turn it on to delete retained messages",
        Refusal::Quota | Refusal::BridgeFull | Refusal::DelayedFull => {
            "a store, a link or an output is full; try again"
        }
    };
    Failure::unavailable("refused", detail)
}
