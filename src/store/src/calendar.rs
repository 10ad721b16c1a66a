// SPDX-License-Identifier: Apache-2.0
//! Carries the calendar, the clock for expiry times, from one process to the next.
//!
//! * Without a reboot in between, the calendar follows the machine's monotonic clock, which nobody can set.
//! * After a reboot, or if the boot id is unknown, the wall clock gives the time since the store's last heartbeat. That
//!   time counts as 0 if the wall clock is now behind that heartbeat, or was not set then. See [`downtime`](crate::downtime).

use corqtt_port::calendar::Calendar;
use corqtt_port::kernel::wall_ms;

use super::engine::{Engine, Result};
use super::stored_number;

/// Keys in `Table::Meta`: the last heartbeat, by the calendar and by the wall clock (ms).
pub(super) const ALIVE: &[u8] = b"alive";
pub(super) const ALIVE_WALL: &[u8] = b"alive-wall";
/// Keys in `Table::Meta`: the machine's boot id at the last start, and the calendar's time at that boot.
pub(super) const BOOT_ID: &[u8] = b"boot";
pub(super) const ORIGIN: &[u8] = b"origin";

/// 1 January 2020. A wall clock that shows an earlier time has never been set.
const SET_MS: u64 = 1_577_836_800_000;

/// The first 64 bits of the kernel's boot id; 0 if it is unknown.
pub(super) fn boot_id() -> u64 {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = id.chars().filter(char::is_ascii_hexdigit).collect();
    let first = digits.get(..16);
    first.map_or(0, |first| u64::from_str_radix(first, 16).unwrap_or(0))
}

/// The clock rows that the previous process left in the store.
#[derive(Clone, Copy, Debug)]
struct StoredClock {
    alive_ms: u64,
    alive_wall_ms: u64,
    boot: u64,
    origin_ms: u64,
}

impl StoredClock {
    fn resume(self, boot: u64, wall_ms: u64) -> Calendar {
        let same = Calendar {
            origin_ms: self.origin_ms,
        };
        if boot != 0 && boot == self.boot && same.now_ms() >= self.alive_ms {
            return same;
        }
        let passed_ms = if self.alive_wall_ms < SET_MS {
            0
        } else {
            wall_ms.saturating_sub(self.alive_wall_ms)
        };
        Calendar::with(self.alive_ms.saturating_add(passed_ms))
    }
}

/// The calendar that continues a store's. For a store without a heartbeat it begins at the wall clock's time. After a reboot,
/// also returns how far the wall clock was ahead of the calendar before it.
pub(super) fn of_store(engine: &dyn Engine) -> Result<(Calendar, Option<u64>)> {
    let Some(alive_ms) = stored_number(engine, ALIVE)? else {
        return Ok((Calendar::begin(), None));
    };
    let last = StoredClock {
        alive_ms,
        // earlier builds have no such row: their calendar was the wall clock
        alive_wall_ms: stored_number(engine, ALIVE_WALL)?.unwrap_or(alive_ms),
        boot: stored_number(engine, BOOT_ID)?.unwrap_or(0),
        origin_ms: stored_number(engine, ORIGIN)?.unwrap_or(0),
    };
    let boot = boot_id();
    let has_rebooted = ![0, boot].contains(&last.boot) && boot != 0 && last.alive_wall_ms >= SET_MS;
    let offset_ms = has_rebooted.then(|| last.alive_wall_ms.wrapping_sub(alive_ms));
    Ok((last.resume(boot, wall_ms()), offset_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn the_wall_clock_counts_only_where_the_machine_has_not_run_on() {
        let alive_wall_ms = SET_MS + 100 * HOUR_MS;
        let began = Calendar::with(5 * HOUR_MS);
        let last = StoredClock {
            alive_ms: 5 * HOUR_MS,
            alive_wall_ms,
            boot: 7,
            origin_ms: began.origin_ms,
        };
        for wall_ms in [0, alive_wall_ms - HOUR_MS, alive_wall_ms + HOUR_MS] {
            assert_eq!(last.resume(7, wall_ms), began);
        }
        let passed = |last: StoredClock, boot, wall_ms| {
            let ms = last.resume(boot, wall_ms).now_ms() - last.alive_ms;
            // whole hours, because the test itself takes some time
            ms / HOUR_MS
        };
        for boot in [0, 8] {
            assert_eq!(passed(last, boot, alive_wall_ms + HOUR_MS), 1);
            assert_eq!(passed(last, boot, alive_wall_ms - HOUR_MS), 0, "set back");
        }
        let unset = StoredClock {
            alive_wall_ms: HOUR_MS,
            ..last
        };
        assert_eq!(passed(unset, 8, alive_wall_ms), 0);
        let unknown = StoredClock { boot: 0, ..last };
        assert_eq!(passed(unknown, 0, alive_wall_ms + HOUR_MS), 1);
    }

    #[test]
    fn a_start_of_the_machine_has_a_number() {
        assert_ne!(boot_id(), 0);
        assert_eq!(boot_id(), boot_id());
    }
}
