// SPDX-License-Identifier: Apache-2.0
//! Checks passwords one at a time, off the admin thread. An attempt that is throttled or finds the queue full costs no hash.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corqtt_platform::blocking::blocking;
use corqtt_port::locks::lock;
use tokio::sync::Semaphore;

use super::throttle::{Attempt, Throttle};

/// The most attempts that may wait, counted separately for familiar addresses and for all others.
const WAITING_MAX: usize = 32;
/// Stands in for an unknown user's hash, so that the time of a refusal does not tell which users exist.
pub(super) const DECOY: &str = "$2b$10$.....................................................";

/// The attempt is refused for this long.
pub(super) struct Throttled(pub(super) Duration);

pub(super) struct Verifier {
    throttle: Arc<Mutex<Throttle>>,
    /// Separate queues, so that a flood from strangers leaves room for the operator.
    familiar: Semaphore,
    strangers: Semaphore,
    turn: Arc<Semaphore>,
}

impl Verifier {
    pub(super) fn new() -> Self {
        Self {
            throttle: Arc::new(Mutex::new(Throttle::new())),
            familiar: Semaphore::new(WAITING_MAX),
            strangers: Semaphore::new(WAITING_MAX),
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// Whether `password` matches the hash that `stored` gives when it is this attempt's turn.
    pub(super) async fn verify(
        &self,
        address: IpAddr,
        username: &str,
        password: &str,
        stored: impl Future<Output = String>,
    ) -> Result<bool, Throttled> {
        let attempt = lock(&self.throttle).attempt(address, username);
        self.admit(attempt)?;
        let is_familiar = lock(&self.throttle).is_familiar(attempt);
        let permits = if is_familiar {
            &self.familiar
        } else {
            &self.strangers
        };
        let _permit = permits
            .try_acquire()
            .map_err(|_| Throttled(Duration::from_secs(1)))?;
        let hash = stored.await;
        let turn = self.turn.clone().acquire_owned().await;
        // the attempts ahead of this one may have failed meanwhile
        self.admit(attempt)?;
        let (throttle, password) = (self.throttle.clone(), password.to_owned());
        // the job holds the turn and counts the failure, also if the caller hangs up
        let job = move || {
            let matches = bcrypt::verify(password, &hash).unwrap_or(false);
            if matches {
                lock(&throttle).handle_success(attempt);
            } else {
                lock(&throttle).handle_failure(attempt, Instant::now());
            }
            drop(turn);
            matches
        };
        Ok(blocking(job).await)
    }

    fn admit(&self, attempt: Attempt) -> Result<(), Throttled> {
        let left = lock(&self.throttle).locked_for(attempt, Instant::now());
        left.map_or(Ok(()), |left| Err(Throttled(left)))
    }
}
