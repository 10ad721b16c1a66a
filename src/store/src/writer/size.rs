// SPDX-License-Identifier: Apache-2.0
//! Measures the store, and holds it to `store-bytes`.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Writer;
use crate::engine::{EngineError, Result};

/// How often the size of a changing store is measured. Writes that may reach `store-bytes` cause an earlier check.
pub(super) const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While a store counts as full by `store-bytes`, it is asked to reclaim space once per this many size checks.
/// An engine that has garbage is asked at each check, because it needs many steps.
const CHECKS_PER_RECLAIM: u32 = 5;
/// A store that has reached `store-bytes` counts as full until it is below this percentage of the limit.
const ROOM_PERCENT: u64 = 95;

impl Writer {
    fn reclaim_space(&mut self) -> Result<()> {
        match self.engine.reclaim_space() {
            Err(broken @ EngineError::Broken(_)) => return Err(broken),
            // the engine may have closed
            Err(EngineError::Full(why)) => self.disk_is_full(&why),
            _ => {}
        }
        Ok(())
    }

    /// Measures the store's size when that is due, and compares it with `store-bytes`.
    pub(super) fn check_size(&mut self, now: Instant) -> Result<()> {
        let written = self.metrics.written_bytes.load(Ordering::Relaxed);
        let is_due = self
            .size_checked_at
            .is_none_or(|at| at + SIZE_CHECK_INTERVAL <= now)
            || written >= self.size_check_at_bytes;
        if self.is_size_current || !is_due || self.is_stuck() || self.outage.is_some() {
            return Ok(());
        }
        self.size_checked_at = Some(now);
        self.is_size_current = true;
        let (bytes, used) = (self.engine.bytes(), self.engine.used_bytes());
        self.metrics.bytes.store(bytes, Ordering::Relaxed);
        self.metrics.used_bytes.store(used, Ordering::Relaxed);
        let limit = self.bytes_max;
        // on a full disk, an engine's estimate of its garbage must not decide
        if self.checks_above.is_none() && (self.full.is_some() || self.engine.has_garbage()) {
            // the checks go on until the engine is done
            self.is_size_current = false;
            self.reclaim_space()?;
        }
        // the store may have gone on without a reserve, in the free space of its own file
        if let Some(reserve) = self.reserve.as_ref().filter(|_| self.full.is_none()) {
            reserve.allocate(reserve.bytes());
        }
        if limit == 0 {
            return Ok(());
        }
        let room = u128::from(limit) * u128::from(ROOM_PERCENT) / 100;
        match &mut self.checks_above {
            None if used >= limit => {
                log::warn!(used_bytes = used, limit = limit; "the store has reached store-bytes: requests that need the store are refused");
                self.checks_above = Some(0);
            }
            Some(_) if u128::from(used) < room => {
                log::info!(used_bytes = used, limit = limit; "the store has room again");
                self.checks_above = None;
            }
            Some(checks) => {
                *checks += 1;
                if checks.is_multiple_of(CHECKS_PER_RECLAIM) || self.engine.has_garbage() {
                    self.reclaim_space()?;
                }
            }
            None => {}
        }
        // above the limit the checks go on without commits, because compaction frees space in the background
        self.is_size_current &= self.checks_above.is_none();
        self.size_check_at_bytes = match self.checks_above {
            // on the disk rows take up to twice their bytes
            None => written + (limit.saturating_sub(used) / 2).max(limit / 1024),
            Some(_) => u64::MAX,
        };
        self.report_full();
        Ok(())
    }
}
