// SPDX-License-Identifier: Apache-2.0
//! Times the cluster thread's periodic work. Waking an idle thread costs far more than a check, so the checks share wake-ups.

use std::time::Duration;

use corqtt_port::kernel::wall_ns;

/// The period of checks that run while nothing happens. Longer ones are multiples of it.
pub(crate) const TICK: Duration = Duration::from_millis(200);

/// Sleeps until the wall clock is at a multiple of `period`. Nodes with synchronised clocks then wake together too, and their
/// requests share rounds. A clock that is wrong or jumps only moves the phase.
pub(crate) async fn next_tick(period: Duration) {
    tokio::time::sleep(until_tick(wall_ns(), period)).await;
}

fn until_tick(now_ns: u64, period: Duration) -> Duration {
    let past_ns = u128::from(now_ns) % period.as_nanos().max(1);
    let left = period.saturating_sub(Duration::from_nanos(past_ns as u64));
    // a sleep that ends just early, by a slow wall clock, must not cause a second tick
    if left < period / 16 {
        left + period
    } else {
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_ends_at_a_multiple_of_its_period_and_is_never_very_short() {
        let left = [1000, 1001, 1180, 1199].map(|ms| until_tick(ms * 1_000_000, TICK).as_millis());
        assert_eq!(left, [200, 199, 20, 201]);
    }
}
