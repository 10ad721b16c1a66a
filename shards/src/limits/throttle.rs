// SPDX-License-Identifier: Apache-2.0
//! Pauses connections that exceed `publish-rate`, or a rate of their tenant.

use crate::limits::limited::Limited;
use crate::net::connection::Stage;
use crate::shard::Shard;
use crate::shard::wheel::{Timer, Wheel};
use crate::slot::ConnectionSlot;

impl Shard {
    /// Counts the current PUBLISH of `bytes` against the rates. If one is exceeded, returns false and stops decoding the
    /// connection for a while. Acknowledgements and pings behind the PUBLISH wait too.
    #[inline]
    pub(crate) fn may_publish(&mut self, slot: ConnectionSlot, bytes: usize) -> bool {
        let connection = &self.connections[slot];
        if connection.stage != Stage::Live || !connection.privileges.is_limited() {
            return true;
        }
        let session = connection.session;
        let paced = self.limits.rates_mut().take(session, self.now.mono_ms);
        let paced = paced.inspect_err(|_| self.limited_client(Limited::PublishRate, slot));
        let Err(wait_ns) = paced.and_then(|()| self.pace_tenant(session, bytes)) else {
            return true;
        };
        self.throttle(slot, wait_ns);
        false
    }

    #[cold]
    fn throttle(&mut self, slot: ConnectionSlot, wait_ns: u64) {
        self.connections[slot].throttled = true;
        let at_ms = self.now.mono_ms + wait_ns.div_ceil(1_000_000);
        let key = self.connections.key(slot);
        if self.limits.rates_mut().pause(key, Wheel::tick_of(at_ms)) {
            self.timers.schedule(at_ms, Timer::Publish);
        }
    }

    /// Resumes the throttled connections whose wait is over.
    pub(crate) fn resume_publishers(&mut self) {
        let now = self.now.mono_ms;
        while let Some(due) = self.limits.rates_mut().pop_due(Wheel::tick_now(now)) {
            for key in due {
                if let Some(slot) = self.connections.find(key)
                    && std::mem::take(&mut self.connections[slot].throttled)
                {
                    // restarts the keep-alive, because the client's packets were not read
                    self.connections[slot].note_activity(now);
                    self.connections.make_ready(slot);
                }
            }
        }
    }
}
