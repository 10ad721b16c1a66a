// SPDX-License-Identifier: Apache-2.0
//! Moves the feed's entries into spools, and lets what waits for them go on.

use bytes::Bytes;
use corqtt_codec::TopicName;

use crate::flows::limits::backpressure::is_held;
use crate::observe::feed::Feed;
use crate::outputs::sessions::{Claim, Intake};
use crate::outputs::{Chunk, Exporters, Lane, Layout, RowId};
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

impl Shard {
    pub(crate) fn set_exporters(&mut self, exporters: Exporters) {
        self.tend_outputs();
        self.spool_entries();
        self.observers.open_feed().set_exporters(exporters);
    }

    /// Before each commit, so that an event is in the same one as its publisher's packet id.
    #[inline]
    pub(crate) fn flush_outputs(&mut self) {
        if !self.observers.is_empty() || !self.outputs.is_empty() {
            self.settle_outputs();
        }
    }

    #[inline(never)]
    fn settle_outputs(&mut self) {
        self.outputs
            .release_withheld(self.persistence.store().durable());
        self.await_spools(Claim::OfEvents, Vec::new());
        if self.outputs.sees_grants() {
            self.resume_held_publishers();
        }
        // a loop, because resolving an acknowledgement may decide further entries
        loop {
            self.spool_entries();
            let mut released = self
                .observers
                .feed()
                .map(Feed::take_released)
                .unwrap_or_default();
            if released.is_empty() {
                break;
            }
            self.resolve(&mut released);
        }
        self.measure_outputs();
        self.continue_census();
    }

    pub(crate) fn spool_entries(&mut self) {
        let Some(feed) = self.observers.feed() else {
            return;
        };
        let (awaiting, has_packet_id) = (feed.take_awaiting(), feed.take_has_packet_id());
        if let Some(lanes) = feed.chunks_mut().take() {
            let (at_ms, node) = (feed.take_time_ms(), self.node.clone());
            for lane in &lanes {
                let intake = if lane.is_stored {
                    Intake::Stored
                } else {
                    Intake::Unstored
                };
                for (entries, count) in lane.chunks() {
                    let session = self.spool_for(&lane.output, &lane.lane, intake);
                    let chunk = Chunk {
                        node: node.outputs().node(),
                        stamp: node.outputs().next_stamp(self.now.wall_ms),
                        at_ms,
                        count,
                        entries,
                    };
                    let before = self.sessions[session].session.last_seq();
                    chunk.with_message(|message| self.append(session, count, message));
                    // after a crash before this commit, the repeated PUBLISH makes another event, with another id
                    if has_packet_id && lane.is_stored {
                        self.outputs.withhold(
                            session,
                            before,
                            self.persistence.batch().last_token(),
                        );
                    }
                }
            }
            self.observers.open_feed().chunks_mut().put_back(lanes);
            // before any acknowledgement, so that a reader finds no later event without these
            self.measure_outputs();
        }
        let feed = self.observers.open_feed();
        feed.chunks_mut().set_store(
            self.persistence.is_full(),
            self.outputs.overflow_bytes(),
            &self.config,
        );
        feed.tell_ledger();
        if !awaiting.is_empty() {
            self.await_spools(Claim::OfEvents, awaiting);
        }
    }

    /// Holds a persistent client's QoS 2 PUBLISH while its event could not be in the commit of its packet id, or would not be
    /// adopted with that. Returns whether it did.
    pub(crate) fn holds_for_event(
        &mut self,
        slot: ConnectionSlot,
        topic: TopicName<'_>,
        packet: (&[u8], Option<&Bytes>),
    ) -> bool {
        let Some(feed) = self.observers.feed() else {
            return false;
        };
        let audience = feed.audience_of(topic.as_str());
        if !feed.chunks().delay_acks(audience) {
            return false;
        }
        let client_id = self.sessions[self.connections[slot].session]
            .session
            .client_id();
        let awaits_ledger = feed.awaits_ledger(audience, client_id);
        let is_held = self.lacks_spool_for(topic.as_str()) || awaits_ledger;
        if is_held {
            self.observers
                .open_feed()
                .hold_publisher(self.connections.key(slot));
            self.hold_publish(slot, topic, packet);
        }
        is_held
    }

    /// Whether the event of a message on this topic would go to a spool that the cluster would not adopt. Creates the spools.
    pub(crate) fn lacks_spool_for(&mut self, topic: &str) -> bool {
        let Some(feed) = self.observers.feed().filter(|_| self.cluster.is_on()) else {
            return false;
        };
        let outlets = feed.chunks().outlets(feed.audience_of(topic));
        let lanes = outlets
            .filter(|outlet| outlet.output().is_stored())
            .map(|outlet| {
                let lane = Lane::new(Layout::Log, outlet.lane(Some(topic)));
                (outlet.output().clone(), lane)
            });
        let lanes = Vec::from_iter(lanes);
        for (output, lane) in &lanes {
            self.spool_for(output, lane, Intake::Stored);
        }
        !lanes.is_empty() && self.outputs.lacks(Claim::OfEvents)
    }

    pub(super) fn handle_recorded(&mut self, rows: Vec<RowId>) {
        self.budget.spend(rows.len() as i64);
        self.observers.open_feed().handle_recorded(rows);
        self.resume_held_publishers();
    }

    pub(super) fn report_orphans(&mut self, events: &[u8]) {
        self.observers.open_feed().push_orphans(events);
        self.spool_entries();
    }

    /// Each is held again if it still has to wait.
    pub(crate) fn resume_held_publishers(&mut self) {
        if !self.may_release() {
            return;
        }
        for key in self
            .observers
            .feed()
            .map(Feed::take_held_publishers)
            .unwrap_or_default()
        {
            if is_held(&self.connections, key) {
                self.resume_publish(ConnectionSlot::of(key));
            }
        }
    }

    /// The shard is about to end, and can wait for the ledger no longer.
    pub(crate) fn finish_feed(&mut self) {
        if let Some(lost @ 1..) = self.observers.feed().map(Feed::finish) {
            log::warn!(events = lost; "the connects and disconnects of the last clients are not sent, because they could not be recorded in time");
        }
    }
}
