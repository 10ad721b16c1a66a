// SPDX-License-Identifier: Apache-2.0
//! Nobody is refused, and no message dropped, well below a limit. The use is taken from the sessions, not from the broker's totals.

use corqtt_shards::SessionUse;
use corqtt_shards::tenants::Quota;

use super::super::limits::Limits;
use super::super::observer::Observer;
use super::super::record::{Refusal, Request};

/// How long a node may take to learn that room is free again: a slow commit, or the refresh of a quota.
const LAG_MS: u64 = 1_000;
/// The most that the store adds to each queued message.
const ENTRY_BYTES: u64 = 32;

fn is_near(used: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| 4 * used >= 3 * limit)
}

/// When the use was last near each limit (ms).
#[derive(Debug)]
pub(in super::super) struct Pressure {
    /// `queued-bytes` or `queue-messages`, by node.
    nodes: Vec<Option<u64>>,
    quotas: [Option<u64>; Quota::SHARED],
    /// Since when a fault may have kept nodes from learning that room is free; `None` after the next rest.
    pub(in super::super) disturbed_ms: Option<u64>,
}

impl Pressure {
    pub(in super::super) fn new(nodes: usize) -> Self {
        Self {
            nodes: vec![None; nodes],
            quotas: [None; Quota::SHARED],
            disturbed_ms: None,
        }
    }

    /// `arrivals` are the clients that are connecting, each with its node.
    pub(in super::super) fn turn(
        &mut self,
        limits: &Limits,
        observer: &Observer,
        arrivals: &[(&str, usize)],
        now_ms: u64,
    ) {
        let is_disturbed = self.disturbed_ms.is_some();
        for (node, near_ms) in self.nodes.iter_mut().enumerate() {
            let own = observer.sessions_of(node);
            // any node may be adopting the queues of another
            let may_be_here = |client_id: &str| {
                is_disturbed
                    || arrivals.contains(&(client_id, node))
                    || own.iter().any(|session| session.client_id == client_id)
            };
            let bytes = observer.total(|session| match may_be_here(&session.client_id) {
                true => session.bytes + ENTRY_BYTES * (session.queued + session.inflight),
                false => 0,
            });
            let is_long = |session: &SessionUse| is_near(session.queued, limits.queue_messages);
            if is_near(bytes, limits.queued_bytes) || own.iter().any(is_long) {
                *near_ms = Some(now_ms);
            }
        }
        for (quota, near_ms) in Quota::ALL.into_iter().zip(&mut self.quotas) {
            let Some(limit) = limits.quota(quota) else {
                continue;
            };
            let used = observer.total(|session| match quota {
                Quota::Connections => session.is_connected.into(),
                Quota::Sessions => 1,
                Quota::Subscriptions => session.subscriptions,
                _ => session.bytes,
            });
            // linked nodes count clients and subscriptions exactly
            let is_exact = quota != Quota::QueuedBytes && !is_disturbed;
            let is_full = match is_exact {
                true => used >= limit && !limits.admits_all,
                false => is_near(used, Some(limit)),
            };
            if is_full {
                *near_ms = Some(now_ms);
            }
        }
    }

    /// Whether a time of pressure can explain a decision from `asked_ms` on.
    fn explains(&self, near_ms: Option<u64>, asked_ms: u64) -> bool {
        let since_ms = self.disturbed_ms.unwrap_or(asked_ms).min(asked_ms);
        near_ms.is_some_and(|near_ms| near_ms + LAG_MS >= since_ms)
    }

    fn was_at(&self, quota: Quota, asked_ms: u64) -> bool {
        self.explains(self.quotas[quota as usize], asked_ms)
    }

    fn lacked_room(&self, node: usize, asked_ms: u64) -> bool {
        self.explains(self.nodes[node], asked_ms) || self.was_at(Quota::QueuedBytes, asked_ms)
    }

    pub(in super::super) fn check_drop(&self, node: usize, now_ms: u64) -> Option<String> {
        (!self.lacked_room(node, now_ms)).then(|| {
            format!("refused: n{node} dropped messages at {now_ms} ms, well below its limits")
        })
    }

    pub(in super::super) fn check_refusal(&self, refusal: &Refusal) -> Option<String> {
        let Refusal {
            client_id,
            request,
            asked_ms,
        } = refusal;
        let was_at = |quota| self.was_at(quota, *asked_ms);
        let is_right = match request {
            Request::NewSession => was_at(Quota::Connections) || was_at(Quota::Sessions),
            Request::Resume => was_at(Quota::Connections),
            Request::Subscribe => was_at(Quota::Subscriptions),
            Request::Publish => (0..self.nodes.len()).any(|node| self.lacked_room(node, *asked_ms)),
        };
        (!is_right).then(|| {
            format!("refused: {request:?} of {client_id} from {asked_ms} ms, below the limits")
        })
    }
}
