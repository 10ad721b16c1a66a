// SPDX-License-Identifier: Apache-2.0
//! Times the cluster thread's periodic work. Waking an idle thread costs far more than a check, so the checks share wake-ups.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use corqtt_port::kernel::wall_ns;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// The period of checks that run while nothing happens. Longer ones are multiples of it.
pub(crate) const TICK: Duration = Duration::from_millis(200);

/// A task that the first tick after this time wakes.
type Sleeper = (Instant, oneshot::Sender<()>);

thread_local! {
    /// `None` on a thread without a [ticker](start_ticker).
    static SLEEPERS: RefCell<Option<Vec<Sleeper>>> = const { RefCell::new(None) };
}

/// Takes this thread's ticks from one kernel timer. A sleep of Tokio that is longer than 64 ms wakes the thread twice, the first
/// time only to move within the timer wheel.
pub(crate) fn start_ticker() {
    SLEEPERS.set(Some(Vec::new()));
    tokio::spawn(async {
        // after an error, `next_tick` sleeps by itself
        drop(tick().await);
        SLEEPERS.set(None);
    });
}

async fn tick() -> io::Result<()> {
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    // a pipe's end is Tokio's only safe way to wait for any descriptor
    let timer = pipe::Receiver::from_owned_fd_unchecked(timer)?;
    loop {
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: until_tick(wall_ns(), TICK)
                .try_into()
                .map_err(io::Error::other)?,
        };
        // this also clears the last expiry, so the timer is never read
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
        timer.readable().await?;
        // clears the readiness without a system call
        let _ = timer.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        wake_sleepers(Instant::now());
    }
}

fn wake_sleepers(now: Instant) {
    SLEEPERS.with_borrow_mut(|sleepers| {
        let Some(sleepers) = sleepers else { return };
        for (_, wake) in sleepers.extract_if(.., |(after, _)| *after < now) {
            // the sleep may have been dropped
            let _ = wake.send(());
        }
    });
}

/// `None` on a thread without a ticker.
fn add_sleeper(after: Instant) -> Option<oneshot::Receiver<()>> {
    let (wake, woken) = oneshot::channel();
    SLEEPERS.with_borrow_mut(|sleepers| {
        sleepers.as_mut()?.push((after, wake));
        Some(woken)
    })
}

/// Sleeps until the wall clock is at a multiple of `period`. Nodes with synchronised clocks then wake together too, and their
/// requests share confirmations. A clock that is wrong or jumps only moves the phase.
pub(crate) async fn next_tick(period: Duration) {
    let (now, left) = (Instant::now(), until_tick(wall_ns(), period));
    // the ticker reads the clocks by itself, so its tick can come a little earlier
    let after = now + left.saturating_sub(TICK / 16);
    if period.as_nanos().is_multiple_of(TICK.as_nanos())
        && let Some(woken) = add_sleeper(after)
        && woken.await.is_ok()
    {
        return;
    }
    sleep_until(now + left).await;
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

    #[tokio::test]
    async fn the_ticker_ends_sleeps_without_tokios_timers() {
        start_ticker();
        let began = Instant::now();
        for _ in 0..5 {
            next_tick(TICK).await;
            assert_eq!(
                SLEEPERS.with_borrow(|all| all.as_ref().map(Vec::len)),
                Some(0)
            );
        }
        assert!(began.elapsed() > 3 * TICK);
        let parks = tokio::runtime::Handle::current()
            .metrics()
            .worker_park_count(0);
        let periods = began.elapsed().div_duration_f64(TICK).ceil() as u64;
        assert!(parks <= periods + 1, "the thread was parked {parks} times");
    }
}
