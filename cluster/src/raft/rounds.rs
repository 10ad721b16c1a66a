// SPDX-License-Identifier: Apache-2.0
//! Lets the members' requests for the commit index share the leader's rounds of confirmation (Ongaro 2014, section 6.4).
//!
//! In a round, the leader asks every voter whether it still leads. Rounds are shared because every member requests the index
//! five times per `cluster.lease`. A request joins only a round that has not begun, because an earlier confirmation does not
//! prove that this node still leads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

use super::{Consensus, RaftFailure};
use crate::threads::lock;

/// The least time between the beginnings of two rounds: a twentieth of the shortest allowed `cluster.lease`.
const GAP: Duration = Duration::from_millis(50);
/// The members ask for their leases at the same [tick](crate::tick), so a round waits this long for the other requests.
const GATHER: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct Round {
    begins: Instant,
    index: OnceCell<Result<u64, RaftFailure>>,
}

/// The latest round.
#[derive(Debug, Default)]
pub(super) struct Rounds(Mutex<Option<Arc<Round>>>);

impl Rounds {
    /// As [`Consensus::confirm`]. Rounds may overlap, so a slow link adds no further wait.
    pub(super) async fn confirm(&self, consensus: &dyn Consensus) -> Result<u64, RaftFailure> {
        let round = self.join(Instant::now());
        let run = || async {
            sleep_until(round.begins).await;
            consensus.confirm().await
        };
        round.index.get_or_init(run).await.clone()
    }

    /// The round for a request that arrives at `now`.
    fn join(&self, now: Instant) -> Arc<Round> {
        let mut latest = lock(&self.0);
        let begins = match &*latest {
            Some(round) if now < round.begins => return round.clone(),
            Some(round) => (now + GATHER).max(round.begins + GAP),
            None => now + GATHER,
        };
        let index = OnceCell::new();
        latest.insert(Arc::new(Round { begins, index })).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_share_a_round_only_if_it_has_not_begun() {
        let (rounds, start) = (Rounds::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let joined = [0, 1, 2, 51, 52, 500].map(|ms| rounds.join(at(ms)));
        let begins = joined.each_ref().map(|round| round.begins);
        assert_eq!(begins, [2, 2, 52, 52, 102, 502].map(at));
        assert!(Arc::ptr_eq(&joined[2], &joined[3]));
    }
}
