// SPDX-License-Identifier: Apache-2.0
//! The time that a machine without a hardware clock was off. It is known only when the clock is set, after the start.
//!
//! The calendar cannot jump then, or what was stored since the start would age too. Instead the shards age the sessions and
//! retained messages that they have restored, and queued messages are aged whenever they are read.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_port::paging::Downtime;

use crate::engine::{Result, Rows, Table};
use crate::rows;

/// Keys in [`Table::Meta`] for the fields of a [`Reboot`], so that it outlives a process.
const REBOOT: [&[u8]; 4] = [
    b"reboot-start",
    b"reboot-at",
    b"reboot-stamp",
    b"reboot-offset",
];
/// A smaller step is an ordinary correction of the clock (ms).
const STEP_MS_MIN: i64 = 5000;
/// The messages of so many earlier starts are aged.
const STARTS_MAX: u64 = 1024;

/// The first start since the machine's boot, while the clock has not stepped forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reboot {
    start: u64,
    /// Calendar time.
    at_ms: u64,
    /// The newest stamp of a retained message then.
    stamp: u64,
    /// The wall clock minus the calendar before the reboot. It wraps.
    offset_ms: u64,
}

impl Reboot {
    /// Also returns its rows.
    pub(crate) fn record(fields: [u64; 4]) -> (Self, impl Iterator<Item = (&'static [u8], u64)>) {
        (Self::of(fields), REBOOT.into_iter().zip(fields))
    }

    pub(crate) fn stored(engine: &dyn Rows) -> Result<Option<Self>> {
        let found = numbers(engine, &REBOOT)?.into_iter().flatten();
        Ok(Vec::from_iter(found).try_into().ok().map(Self::of))
    }

    const fn of([start, at_ms, stamp, offset_ms]: [u64; 4]) -> Self {
        Self {
            start,
            at_ms,
            stamp,
            offset_ms,
        }
    }

    /// What the wall clock shows at least when it is right.
    pub(crate) const fn least_wall_ms(self, calendar_ms: u64) -> u64 {
        calendar_ms.wrapping_add(self.offset_ms)
    }

    /// `None` unless the wall clock has stepped beyond the time that the calendar has counted.
    pub(crate) fn downtime(self, calendar_ms: u64, wall_ms: u64) -> Option<Downtime> {
        let step_ms = wall_ms.wrapping_sub(self.least_wall_ms(calendar_ms));
        (step_ms.cast_signed() >= STEP_MS_MIN)
            .then(|| Downtime::new(step_ms, self.at_ms, self.stamp))
    }

    /// The rows that add the downtime to that of the earlier starts, and remove this reboot's.
    pub(crate) fn settle(self, ms: u64, engine: &dyn Rows) -> Result<Vec<(Vec<u8>, Option<u64>)>> {
        let keys = Vec::from_iter((self.start.saturating_sub(STARTS_MAX)..self.start).map(key));
        let totals = numbers(engine, &keys)?.into_iter();
        let totals = totals.map(|before| Some(before.unwrap_or(0).saturating_add(ms)));
        let removed = REBOOT.map(|key| (key.to_vec(), None));
        Ok(keys.into_iter().zip(totals).chain(removed).collect())
    }
}

/// The key of the downtime that the calendar has missed since a start (ms).
fn key(start: u64) -> Vec<u8> {
    format!("downtime/{start}").into_bytes()
}

fn numbers(engine: &dyn Rows, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<u64>>> {
    let keys = Vec::from_iter(keys.iter().map(AsRef::as_ref));
    let number = |row: Option<Vec<u8>>| Ok(row.map(|row| rows::number(&row)).transpose()?);
    let found = engine.get_all(Table::Meta, &keys)?;
    found.into_iter().map(number).collect()
}

/// Brings the expiry of messages forward by the downtime since they were stored.
pub(crate) fn age<'a>(
    engine: &dyn Rows,
    messages: impl Iterator<Item = (MessageId, &'a mut Arc<Message>)>,
) -> Result<()> {
    let mut by_start = BTreeMap::<u32, Vec<_>>::new();
    for (id, message) in messages.filter(|(_, message)| message.expires_at_ms.is_some()) {
        by_start.entry(id.start).or_default().push(message);
    }
    if by_start.is_empty() {
        return Ok(());
    }
    let keys = Vec::from_iter(by_start.keys().map(|start| key((*start).into())));
    for (messages, ms) in by_start.into_values().zip(numbers(engine, &keys)?) {
        let Some(ms) = ms else { continue };
        for message in messages {
            *message = Arc::new(Downtime::new(ms, 0, 0).aged(message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;
    const BEFORE_MS: u64 = 1_800_000_000_000;

    #[test]
    fn only_a_step_beyond_the_time_before_the_reboot_is_downtime() {
        // the calendar was a day behind the wall clock already
        let reboot = Reboot::of([3, BEFORE_MS - DAY_MS, 7, DAY_MS]);
        let after = |wall_ms| reboot.downtime(BEFORE_MS - DAY_MS + 60_000, wall_ms);
        for wall_ms in [
            0,
            BEFORE_MS - DAY_MS,
            BEFORE_MS + 60_000,
            BEFORE_MS + 64_000,
        ] {
            assert_eq!(after(wall_ms), None);
        }
        let downtime = Downtime::new(3 * DAY_MS, BEFORE_MS - DAY_MS, 7);
        assert_eq!(after(BEFORE_MS + 60_000 + 3 * DAY_MS), Some(downtime));
    }
}
