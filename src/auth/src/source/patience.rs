// SPDX-License-Identifier: Apache-2.0
//! How long a lookup waits on an open connection.
//!
//! A firewall or a failover can drop a connection without a reset. Only the missing answer shows that, so a lookup gives up
//! on such a connection early enough to ask again on a new one.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Even with a long `timeout`, a client waits only some seconds for its CONNACK.
const BASE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Patience {
    base: Duration,
    /// How long the latest answer took.
    latest_us: AtomicU64,
}

impl Patience {
    /// `timeout` bounds a whole lookup.
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            base: BASE_MAX.min(timeout / 5),
            latest_us: AtomicU64::new(0),
        }
    }

    /// The wait for a server that answers quickly.
    pub(super) const fn base(&self) -> Duration {
        self.base
    }

    /// The wait for this server. It grows with the server's delay, so that a slow server is not asked everything twice.
    pub(super) fn current(&self) -> Duration {
        let latest = Duration::from_micros(self.latest_us.load(Relaxed));
        self.base.max(latest * 2)
    }

    pub(super) fn handle_answer(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latest_us.store(took_us, Relaxed);
    }
}
