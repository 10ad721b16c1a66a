// SPDX-License-Identifier: Apache-2.0
//! The time that connections earn by making progress towards their CONNECT.

use std::collections::BTreeMap;

use crate::slot::ConnectionSlot;
use crate::socket::slow_handshakes::SlowPermit;

/// The connections that have sent something, but no whole CONNECT. An entry ends with that CONNECT, or with its connection.
#[derive(Debug, Default)]
pub(crate) struct Openings(BTreeMap<ConnectionSlot, Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// Monotonic ms.
    earned_ms: u64,
    /// Held from `connect-timeout` on.
    permit: Option<SlowPermit>,
}

impl Openings {
    /// Lets a connection stay at least until `until_ms`.
    pub(crate) fn extend(&mut self, slot: ConnectionSlot, until_ms: u64) {
        let progress = self.0.entry(slot).or_default();
        progress.earned_ms = progress.earned_ms.max(until_ms);
    }

    /// Replaces the time that a connection has earned.
    pub(crate) fn reset(&mut self, slot: ConnectionSlot, until_ms: u64) {
        self.0.entry(slot).or_default().earned_ms = until_ms;
    }

    /// The next deadline of an overdue connection. `None`: it has earned no more time, or gets no permit.
    pub(crate) fn prolong(
        &mut self,
        slot: ConnectionSlot,
        now_ms: u64,
        take_permit: impl FnOnce() -> Option<SlowPermit>,
    ) -> Option<u64> {
        let progress = self.0.get_mut(&slot).filter(|own| own.earned_ms > now_ms)?;
        progress.permit = progress.permit.take().or_else(take_permit);
        let at_ms = progress.earned_ms.min(progress.permit.as_ref()?.ends_ms);
        (at_ms > now_ms).then_some(at_ms)
    }

    /// Returns whether the connection was prolonged.
    pub(crate) fn remove(&mut self, slot: ConnectionSlot) -> bool {
        self.0.remove(&slot).is_some_and(|own| own.permit.is_some())
    }
}
