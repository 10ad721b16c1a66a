// SPDX-License-Identifier: Apache-2.0
//! Limits the guessing of passwords, so that no stranger can lock an operator out.
//!
//! Failures are counted per address and user, per address, and per user. The count per user stops only addresses from
//! which that user has not logged in before. A count is forgotten [`WINDOW`] after its last failure.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use lru::LruCache;

const WINDOW: Duration = Duration::from_secs(15 * 60);
/// The first lockout. Each further failure doubles it, up to [`WINDOW`].
const LOCKOUT: Duration = Duration::from_secs(30);
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// Who tries to log in as whom.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    /// An IPv6 address counts as its /64, which one host may own.
    network: IpAddr,
    /// A keyed hash of the name, whose length the caller chooses.
    user: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Counter {
    Pair(Attempt),
    Network(IpAddr),
    User(u64),
}

impl Counter {
    /// Failures until the first lockout.
    const fn limit(self) -> u32 {
        match self {
            Self::Pair(_) => 5,
            Self::Network(_) => 30,
            Self::User(_) => 50,
        }
    }
}

pub(super) struct Throttle {
    hasher: RandomState,
    /// The count, and the time of the last failure.
    failures: LruCache<Counter, (u32, Instant)>,
    succeeded: LruCache<Attempt, ()>,
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            failures: LruCache::sparse(ENTRIES_MAX),
            succeeded: LruCache::sparse(ENTRIES_MAX),
        }
    }

    pub(super) fn attempt(&self, address: IpAddr, username: &str) -> Attempt {
        let network = match address.to_canonical() {
            IpAddr::V6(v6) if !v6.is_loopback() => {
                Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into()
            }
            other => other,
        };
        Attempt {
            network,
            user: self.hasher.hash_one(username),
        }
    }

    /// Whether the address is loopback, or this user has logged in from it.
    pub(super) fn is_familiar(&self, attempt: Attempt) -> bool {
        attempt.network.is_loopback() || self.succeeded.contains(&attempt)
    }

    /// How long this attempt is still refused.
    pub(super) fn locked_for(&self, attempt: Attempt, now: Instant) -> Option<Duration> {
        let applying = if self.is_familiar(attempt) { 2 } else { 3 };
        let left = |counter: Counter| {
            let (count, last) = self.failures.peek(&counter)?;
            let doublings = count.checked_sub(counter.limit())?.min(8);
            (*last + WINDOW.min(LOCKOUT * (1 << doublings))).checked_duration_since(now)
        };
        counters(attempt)
            .into_iter()
            .take(applying)
            .filter_map(left)
            .max()
    }

    pub(super) fn handle_failure(&mut self, attempt: Attempt, now: Instant) {
        for counter in counters(attempt) {
            let (count, last) = self.failures.get_or_insert_mut(counter, || (0, now));
            let earlier = if now - *last > WINDOW { 0 } else { *count };
            (*count, *last) = (earlier.saturating_add(1), now);
        }
    }

    pub(super) fn handle_success(&mut self, attempt: Attempt) {
        self.failures.pop(&Counter::Pair(attempt));
        self.succeeded.put(attempt, ());
    }
}

const fn counters(attempt: Attempt) -> [Counter; 3] {
    [
        Counter::Pair(attempt),
        Counter::Network(attempt.network),
        Counter::User(attempt.user),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_lock_out_strangers_but_not_the_operator() {
        let (mut throttle, now) = (Throttle::new(), Instant::now());
        let from = |throttle: &Throttle, last| throttle.attempt([192, 0, 2, last].into(), "ops");
        let (office, new) = (from(&throttle, 200), from(&throttle, 201));
        throttle.handle_success(office);
        for last in 0..50 {
            throttle.handle_failure(from(&throttle, last), now);
        }
        assert_eq!(throttle.locked_for(new, now), Some(LOCKOUT));
        assert_eq!(throttle.locked_for(new, now + LOCKOUT * 2), None);
        let local = throttle.attempt([127, 0, 0, 1].into(), "ops");
        assert_eq!(
            [office, local].map(|own| throttle.locked_for(own, now)),
            [None, None]
        );
    }
}
