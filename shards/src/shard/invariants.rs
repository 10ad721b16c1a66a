// SPDX-License-Identifier: Apache-2.0
//! Asserts the invariants of the shard's parts, and those between parts, in builds with debug assertions.

use crate::net::connection::Stage;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// The checks read whole tables, so they run only after every so many turns, and after a turn in which a timer fired.
const TURNS_PER_CHECK: u64 = 64;
/// A shard with more connection or session slots than this is not checked: its turns would take too long for tests at that
/// size.
const SLOTS_MAX: usize = 1024;

impl Shard {
    /// Called at the end of a turn. `has_fired`: a timer fired in that turn.
    pub(crate) fn assert_invariants(&self, has_fired: bool) {
        let is_due = has_fired || self.metrics.turn_count().is_multiple_of(TURNS_PER_CHECK);
        if !is_due
            || self
                .connections
                .slot_count()
                .max(self.sessions.slot_count())
                > SLOTS_MAX
        {
            return;
        }
        self.budget.assert_invariants();
        self.timers.assert_invariants();
        self.poller.assert_invariants();
        self.lifecycle.assert_invariants();
        self.inbox.assert_invariants();
        self.jobs.assert_invariants();
        self.connections.assert_invariants();
        self.sessions.assert_invariants();
        self.wills.assert_invariants();
        self.held_wills.assert_invariants();
        self.access.assert_invariants();
        self.router.assert_invariants();
        self.route_waits.assert_invariants();
        self.fan_outs.assert_invariants();
        self.groups.assert_invariants();
        self.outbound.assert_invariants();
        self.inbound.assert_invariants();
        self.pages.assert_invariants();
        self.persistence.assert_invariants();
        self.cluster.assert_invariants();
        self.fence.assert_invariants();
        self.outboxes.assert_invariants();
        self.hand_overs.assert_invariants();
        self.forwarding.assert_invariants();
        self.limits.assert_invariants();
        self.metrics.assert_invariants();
        self.observers.assert_invariants();
        self.outputs.assert_invariants();
        self.sink_readers.assert_invariants();
        self.delayed.assert_invariants();
        self.operators.assert_invariants();
        self.assert_connections_match_sessions();
    }

    fn assert_connections_match_sessions(&self) {
        for slot in self.connections.in_use() {
            let connection = &self.connections[slot];
            if connection.stage == Stage::Live {
                assert_eq!(self.sessions[connection.session].connection, slot);
            }
            assert_eq!(connection.paging, self.pages.has(slot));
            let (waiting, _) = self.limits.overflows().size(slot);
            assert_eq!(connection.overflows, waiting > 0);
        }
        for (session, entry) in self.sessions.iter_from(0) {
            if entry.connection != ConnectionSlot::NONE {
                assert!(entry.used);
                assert_eq!(self.connections[entry.connection].session, session);
            }
        }
    }
}
