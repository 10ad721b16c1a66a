// SPDX-License-Identifier: Apache-2.0
//! Lets the members' requests for the commit index share the leader's confirmations (Ongaro 2014, section 6.4).
//!
//! For a confirmation, the leader asks every voter whether it still leads. Every member requests the index five times per
//! `cluster.lease`, so requests share one. A request joins only a confirmation that has not begun, because an earlier one
//! does not prove that this node still leads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::locks::lock;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

use super::{Consensus, RaftFailure};

/// The least time between the beginnings of two confirmations: a twentieth of the shortest allowed `cluster.lease`.
const GAP: Duration = Duration::from_millis(50);
/// The members ask for their leases at the same [tick](crate::tick), so a confirmation waits this long for the other requests.
const GATHER: Duration = Duration::from_millis(2);
/// A confirmation that begins this close to a heartbeat's time replaces that heartbeat.
const NEAR: Duration = Duration::from_millis(10);

#[derive(Debug)]
struct Confirmation {
    begins: Instant,
    index: OnceCell<Result<u64, RaftFailure>>,
}

/// The latest confirmation.
#[derive(Debug, Default)]
pub(super) struct Confirmations(Mutex<Option<Arc<Confirmation>>>);

impl Confirmations {
    /// As [`Consensus::confirm`]. Confirmations may overlap, so a slow link adds no further wait.
    pub(super) async fn confirm(&self, consensus: &dyn Consensus) -> Result<u64, RaftFailure> {
        let shared = self.join(Instant::now());
        let run = || async {
            sleep_until(shared.begins).await;
            consensus.confirm().await
        };
        shared.index.get_or_init(run).await.clone()
    }

    /// Whether a confirmation has just begun, or is about to.
    pub(super) fn is_near(&self, now: Instant) -> bool {
        let begins = lock(&self.0).as_ref().map(|latest| latest.begins);
        begins.is_some_and(|begins| begins < now + NEAR && now < begins + NEAR)
    }

    /// The confirmation for a request that arrives at `now`.
    fn join(&self, now: Instant) -> Arc<Confirmation> {
        let mut latest = lock(&self.0);
        let begins = match &*latest {
            Some(last) if now < last.begins => return last.clone(),
            Some(last) => (now + GATHER).max(last.begins + GAP),
            None => now + GATHER,
        };
        let index = OnceCell::new();
        let next = Arc::new(Confirmation { begins, index });
        latest.insert(next).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_share_a_confirmation_only_if_it_has_not_begun() {
        let (confirmations, start) = (Confirmations::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let joined = [0, 1, 2, 51, 52, 500].map(|ms| confirmations.join(at(ms)));
        let begins = joined.each_ref().map(|confirmation| confirmation.begins);
        assert_eq!(begins, [2, 2, 52, 52, 102, 502].map(at));
        assert!(Arc::ptr_eq(&joined[2], &joined[3]));
    }

    #[test]
    fn only_a_confirmation_at_about_its_time_replaces_a_heartbeat() {
        let (confirmations, start) = (Confirmations::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert!(!confirmations.is_near(start));
        confirmations.join(at(100));
        let near = [60, 100, 105, 150].map(|ms| confirmations.is_near(at(ms)));
        assert_eq!(near, [false, true, true, false]);
    }
}
