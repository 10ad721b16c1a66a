// SPDX-License-Identifier: Apache-2.0
//! Serves the readers of sinks.
//!
//! A reader has a connection without a socket. So it is admitted, claimed in the cluster, fenced, taken over and handed over as any
//! client is, and a node of release 0.7.0 sees it as one.

use std::sync::Arc;

use corqtt_codec::{Packet, PacketId, QoS, ReasonCode, TopicFilter, Version, encode};
use corqtt_session::Receipt;
use corqtt_topics::Subscription;

use crate::bridge::lasting_connect;
use crate::caller::reply;
use crate::flows::route::answers::Answers;
use crate::limits::memory::memory_share;
use crate::net::connection::{BRIDGE_LISTENER, Stage};
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::sinks::{SinkPorts, SinkRequest, queue_topic};
use crate::slot::ConnectionSlot;
use crate::socket::listener::Peer;
use crate::waiter::Waiter;

/// How far a reader may be ahead: two batches of the largest size, and at most 1/`READ_PART` of `memory-max`.
const READ_BYTES_MAX: usize = 8 << 20;
const READ_PART: u64 = 32;

impl Shard {
    pub(crate) fn handle_sink_request(&mut self, client_id: Arc<str>, request: SinkRequest) {
        match (request, self.sink_readers.connection_of(&client_id)) {
            (SinkRequest::Open(ports), _) => self.admit_sink(client_id, ports),
            (SinkRequest::Pause(is_paused), Some(slot)) => {
                if let Some(reader) = self.sink_readers.get_mut(slot) {
                    reader.is_paused = is_paused;
                    self.connections.make_dirty(slot);
                }
            }
            (SinkRequest::Finish(ids, bytes), Some(slot)) => self.finish_copies(slot, &ids, bytes),
            (SinkRequest::Close, Some(slot)) => {
                let why = Why::Disconnected(ReasonCode::NORMAL_DISCONNECTION);
                self.close_now(slot, Close::silent(why));
            }
            // the reader has yet to learn that it has lost its session
            (_, None) => {}
        }
    }

    fn admit_sink(&mut self, client_id: Arc<str>, ports: SinkPorts) {
        if !self.lifecycle.is_listening() {
            return reply(ports.ended, "the node takes no clients now".to_owned());
        }
        let timeout = self.config.mqtt.limits.connect_timeout;
        let deadline_ms = self.now.mono_ms + timeout.as_millis() as u64;
        let slot =
            (self.connections).add(None, None, Peer::Unix, BRIDGE_LISTENER, deadline_ms, false);
        self.connection_deadline(slot, deadline_ms);
        // an admission keeps its CONNECT while it waits for the cluster or the store
        let (connect, mut packet) = (lasting_connect(Version::V5, &client_id), Vec::new());
        encode(&Packet::Connect(connect), Version::V5, &mut packet);
        self.connections.put_handed_off(slot, &packet);
        self.connections.make_ready(slot);
        let share = memory_share(self.config.mqtt.limits.memory_bytes_max, READ_PART);
        self.sink_readers
            .add(client_id, slot, ports, share.min(READ_BYTES_MAX));
    }

    /// Follows the admission, before the session sends anything.
    #[cold]
    pub(crate) fn open_sink(&mut self, slot: ConnectionSlot) {
        // the CONNACK
        self.connections.drop_output(slot);
        let session = self.connections[slot].session;
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        state.set_receive_maximum(0);
        state.finish_released_copies();
        self.metrics.inflight_changed(before, state.inflight_len());
        let reader = self.sink_readers.get_mut(slot);
        let opened = reader.and_then(|reader| reader.opened.take());
        let Some((topic, opened)) = queue_topic(state.client_id()).zip(opened) else {
            return;
        };
        let filter = TopicFilter::trusted(&topic);
        let subscription = Subscription {
            no_local: true,
            ..Subscription::new(QoS::ExactlyOnce)
        };
        self.router.subscribe(session, filter, subscription);
        self.record_subscription(session, filter, subscription, false);
        self.record_changes(session);
        self.spread_interest();
        let mut answers = Answers::new(Waiter::Operator(self.begin_order(opened, None)));
        answers.await_interest(self);
        if self.sessions[session].session.is_durable() {
            self.persistence.wait(answers.expect_answer());
        }
        answers.close(self);
    }

    /// Flushes a connection without a socket: its output goes to the reader as one page.
    #[inline(never)]
    pub(crate) fn flush_to_sink(&mut self, slot: ConnectionSlot) {
        let connection = &self.connections[slot];
        let reader = self.sink_readers.get_mut(slot);
        let Some(reader) = reader.filter(|_| connection.stage == Stage::Live) else {
            return;
        };
        let page = connection.out.as_ref().and_then(|out| out.plain());
        if let Some(page) = page.filter(|page| !page.is_empty()) {
            reader.send(page);
        }
        let state = &mut self.sessions[connection.session].session;
        state.set_receive_maximum(reader.window());
        self.connections.drop_output(slot);
    }

    fn finish_copies(&mut self, slot: ConnectionSlot, ids: &[PacketId], bytes: usize) {
        let session = self.connections[slot].session;
        let before = self.sessions[session].session.inflight_len();
        for id in ids {
            let receipt = self.sessions[session].session.finish_copy(*id);
            if let Some(receipt) = receipt.filter(|receipt| *receipt != Receipt::default()) {
                self.receipt_done(receipt);
            }
        }
        let entry = &mut self.sessions[session];
        entry.activity.note_ack();
        self.metrics
            .inflight_changed(before, entry.session.inflight_len());
        self.budget.spend(ids.len() as i64);
        self.record_changes(session);
        if let Some(reader) = self.sink_readers.get_mut(slot) {
            reader.finish(bytes);
        }
        // the flush sends the next copies
        self.connections.make_dirty(slot);
    }
}
