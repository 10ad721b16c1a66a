// SPDX-License-Identifier: Apache-2.0
//! Moves the paused clock of a node's Tokio runtime.

use std::time::Duration;

use tokio::time::{Instant, advance, sleep_until};

/// Longer than any step: a runtime that lags by more than this had no turns.
const STOPPED: Duration = Duration::from_millis(50);

/// After a pause, all overdue timers fire at once.
pub(super) async fn catch_up(now: Instant) {
    let passed = now.saturating_duration_since(Instant::now());
    if passed > STOPPED {
        advance(passed).await;
    }
}

/// Runs the runtime's tasks and timers until its clock shows `now`.
pub(super) async fn run_until(now: Instant) {
    catch_up(now).await;
    sleep_until(now).await;
}
