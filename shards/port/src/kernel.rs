// SPDX-License-Identifier: Apache-2.0
//! The kernel's clocks and random numbers. In a simulation each thread has its own instead, see [`simulated`].

use std::time::UNIX_EPOCH;

use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, clock_gettime};

/// `CLOCK_BOOTTIME` (ns), the clock of leases and timers. It keeps running while the machine is suspended.
#[inline]
#[must_use]
pub fn boottime_ns() -> u64 {
    #[cfg(feature = "doubles")]
    if let Some(clocks) = simulated::clocks() {
        return clocks.boottime_ns;
    }
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Nanoseconds since 1970 by the machine's clock, which may be set forward or back at any time.
#[must_use]
pub fn wall_ns() -> u64 {
    #[cfg(feature = "doubles")]
    if let Some(clocks) = simulated::clocks() {
        return clocks.wall_ns;
    }
    // through libc, as the broker's other readings are, so that libfaketime moves them all
    UNIX_EPOCH
        .elapsed()
        .map_or(0, |since| since.as_nanos() as u64)
}

/// As [`wall_ns`], in milliseconds.
#[must_use]
pub fn wall_ms() -> u64 {
    wall_ns() / 1_000_000
}

/// An unpredictable random number.
///
/// # Errors
/// When `getrandom` fails.
pub fn random() -> rustix::io::Result<u64> {
    #[cfg(feature = "doubles")]
    if let Some(number) = simulated::roll() {
        return Ok(number);
    }
    let mut bytes = [0; 8];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}

/// Per-thread clocks and random numbers that replace the kernel's in a simulation.
#[cfg(feature = "doubles")]
pub mod simulated {
    use std::cell::{Cell, RefCell};

    use crate::doubles::Dice;

    /// The current readings of the simulated clocks.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Clocks {
        /// See [`super::boottime_ns`].
        pub boottime_ns: u64,
        /// See [`super::wall_ns`].
        pub wall_ns: u64,
    }

    thread_local! {
        static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
        static DICE: RefCell<Option<Dice>> = const { RefCell::new(None) };
    }

    /// Makes this thread draw its random numbers from `seed` from now on.
    pub fn begin(seed: u64) {
        DICE.set(Some(Dice::new(seed)));
    }

    /// Whether this thread has simulated clocks.
    #[must_use]
    pub fn is_here() -> bool {
        CLOCKS.get().is_some()
    }

    /// Sets the clocks of this thread.
    pub fn set(clocks: Clocks) {
        CLOCKS.set(Some(clocks));
    }

    /// The simulated clocks of this thread; `None`: the kernel's clocks apply.
    #[must_use]
    pub fn clocks() -> Option<Clocks> {
        CLOCKS.get()
    }

    /// This thread's next simulated random number; `None` if [`begin`] was not called.
    #[must_use]
    pub fn roll() -> Option<u64> {
        DICE.with_borrow_mut(|dice| dice.as_mut().map(Dice::roll))
    }
}
