// SPDX-License-Identifier: Apache-2.0
//! Ends the connections whose client certificate a reload has revoked, by a list or by removing its anchor from `ca-cert`.
//!
//! A pass covers the connections that have sent their CONNECT. An earlier one may be in its handshake or on its way to another
//! shard, so each CONNECT is checked too.

use corqtt_codec::ReasonCode;
use corqtt_port::kernel::boottime_ns;

use crate::event_loop::job::Job;
use crate::net::connection::Stage;
use crate::net::reason::{Close, Denial, Why};
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// A step ends after this many slots, or this time. A revoked chain takes about as long as its handshake did.
const STEP_SLOTS: usize = 512;
const STEP_NS: u64 = 200_000;

impl Shard {
    /// Begins a pass if a listener has read files again that may revoke a certificate.
    pub(crate) fn watch_revocations(&mut self) {
        let listeners = self.config.listeners.iter();
        let certificates = listeners.filter_map(|listener| listener.certificates.as_ref());
        let reloads = certificates.map(|each| each.revoking_reloads()).sum();
        if self.connections.revocation_pass_mut().begin_after(reloads) {
            self.jobs.push(Job::Revocations(0));
        }
    }

    pub(crate) fn disconnect_revoked(&mut self, from: usize) {
        let ends_ns = boottime_ns() + STEP_NS;
        for index in from..self.connections.slot_count() {
            let slot = ConnectionSlot::new(index);
            let connection = &self.connections[slot];
            if matches!(connection.stage, Stage::Connecting | Stage::Live)
                && !connection.closing
                && let Some(cause) = self.revocation(slot)
            {
                self.close_revoked(slot, cause);
            }
            if index - from >= STEP_SLOTS || boottime_ns() >= ends_ns {
                return self.jobs.push(Job::Revocations(index + 1));
            }
        }
        self.connections.revocation_pass_mut().end();
    }

    /// The cause, if the listener's current files revoke the certificate of this connection.
    pub(crate) fn revocation(&self, slot: ConnectionSlot) -> Option<Box<str>> {
        let connection = &self.connections[slot];
        let transport = &connection.layers.as_ref()?.transport;
        let listener = self
            .config
            .listeners
            .get(usize::from(connection.listener))?;
        let terms = listener.certificates.as_ref()?.current();
        let check = terms.revocations.as_ref()?;
        let cause = check.revocation(&transport.peer_chain(), self.now.wall_ms)?;
        Some(format!("the certificate no longer counts: {cause}").into())
    }

    /// The will is published, so that the device shows as offline.
    fn close_revoked(&mut self, slot: ConnectionSlot, cause: Box<str>) {
        let (connection, reason) = (&self.connections[slot], ReasonCode::NOT_AUTHORIZED);
        let denied = |username| Why::Denied(Box::new(Denial { username, cause }));
        if connection.stage != Stage::Live {
            return self.refuse_why(slot, None, reason, denied(None));
        }
        let username = self.sessions[connection.session].session.username();
        let why = denied(username.map(Into::into));
        let close = Close::with_reason(self.obscured_reason(reason), why);
        self.connections.close_soon(slot, close);
    }
}
