// SPDX-License-Identifier: Apache-2.0
//! Keeps the node's table of outputs true for this shard's sessions, and gives those sessions their limits.

use corqtt_codec::{MessageRef, TopicFilter};
use corqtt_session::{QueueFull, SessionKind};

use crate::outputs::gates::Gates;
use crate::outputs::{OutputKind, Room, Terms};
use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    /// At the start of a turn: learns which outputs are near their limit.
    #[inline]
    pub(crate) fn watch_outputs(&mut self) {
        if self.outputs.sees_change(self.node.outputs()) {
            self.observers.set_gates(Gates::of(self.node.outputs()));
        }
    }

    /// At the start, at a reload and with each sweep.
    pub(crate) fn tend_outputs(&mut self) {
        self.configure_declared_groups();
        let pager = self.persistence.pager();
        if let Some(usage) = pager.usage() {
            usage.set_lends_shares(self.limits.session().queue_full == QueueFull::DropOldest);
        }
        let stored_bytes = pager.usage().map_or(0, |usage| usage.limit(pager.limits()));
        let limits = &self.config.mqtt.limits;
        let room = Room {
            stored_bytes: self.persistence.has_store().then_some(stored_bytes),
            memory_bytes: limits.memory_bytes_max,
            limits: limits.outputs,
        };
        self.node.outputs().set_room(room, pager.shared_usage());
        let segments = self.groups.iter().flat_map(|group| group.segments.all());
        let segments = segments.map(|segment| segment.session);
        for session in Vec::from_iter(segments.chain(self.sessions.bridges())) {
            self.attach_to_output(session);
        }
        self.tend_spools();
        self.resume_held_publishers();
        self.measure_outputs();
    }

    /// Precedes a declared group's first segment, whose queue would otherwise count as that of a removed output.
    pub(crate) fn configure_declared_groups(&mut self) {
        if !self.outputs.sees_tenants_change(self.node.declarations()) {
            return;
        }
        let groups = self
            .node
            .declared_groups()
            .filter_map(|(declared, filter)| {
                let filter = filter?;
                let terms = Terms {
                    filters: vec![TopicFilter::trusted(&filter).filter().to_owned()],
                    queue_full: declared.queue_full,
                    is_shared: declared.tenant.is_none(),
                    ..Terms::default()
                };
                Some((OutputKind::Group.output(&filter), terms))
            });
        self.node.outputs().configure(&[OutputKind::Group], groups);
    }

    /// Has the session measured from now on if it is an output's, and returns whether it is.
    pub(crate) fn attach_to_output(&mut self, session: SessionSlot) -> bool {
        if self.outputs.output_of(session).is_some() {
            self.outputs.note_change(session);
            return true;
        }
        let is_attached = self.attach_anew(session);
        let state = &self.sessions[session].session;
        // a restored session gets its queue after this
        if is_attached
            && (state.queue_len() + state.inflight_len() > 0 || !self.lifecycle.is_open())
        {
            self.outputs.note_uncounted(session);
        }
        is_attached
    }

    fn attach_anew(&mut self, session: SessionSlot) -> bool {
        let state = &self.sessions[session].session;
        let name = match state.kind() {
            SessionKind::Client | SessionKind::Local | SessionKind::Delay => None,
            SessionKind::Spool => return self.attach_spool(session),
            SessionKind::Sink | SessionKind::Bridge => {
                OutputKind::output_of_session(state.client_id())
            }
            SessionKind::Segment => (self.groups.filter_of(session))
                .filter(|filter| {
                    self.groups.is_declared(filter) || self.is_segment_of_declared_group(session)
                })
                .map(|filter| OutputKind::Group.output(filter)),
        };
        name.map(|name| self.outputs.add(session, self.node.outputs().get(&name)))
            .is_some()
    }

    /// Takes a session that ends or has moved out of the table.
    pub(crate) fn detach_from_output(&mut self, session: SessionSlot) {
        if self.outputs.output_of(session).is_some() {
            let change = self.outputs.remove(session, self.node.outputs());
            self.count_output_bytes(change);
        }
    }

    /// Prepares the delivery of a message to a session that is no client's. True: it is an output's, and has its own limits.
    #[inline(never)]
    pub(crate) fn prepare_output(
        &mut self,
        session: SessionSlot,
        message: &MessageRef<'_>,
    ) -> bool {
        if !self.set_output_limits(session) {
            return false;
        }
        self.note_tenants(session, message);
        true
    }

    /// True: the session is an output's, and `self.outputs` has its limits.
    pub(crate) fn set_output_limits(&mut self, session: SessionSlot) -> bool {
        self.attach_to_output(session)
            && (self.outputs).set_limits(
                session,
                &self.sessions[session].session,
                self.limits.session(),
            )
    }

    /// Whether the session's output has no room for a message that nobody can refuse or repeat, which is then counted.
    pub(crate) fn output_drops(&mut self, session: SessionSlot, topic: &str) -> bool {
        let output = self.outputs.output_of(session);
        output.is_some_and(|output| output.refuses() && output.sheds(topic))
    }

    /// Tells the table of the queues that have changed.
    pub(crate) fn measure_outputs(&mut self) {
        for session in self.outputs.take_due(self.now.mono_ms) {
            let state = self.sessions.get(session).map(|entry| &entry.session);
            let change = self.outputs.resize(session, state, self.node.outputs());
            self.count_output_bytes(change);
        }
    }

    fn count_output_bytes(&self, change: u64) {
        if let Some(usage) = self.persistence.pager().usage().filter(|_| change != 0) {
            usage.change_output_bytes(change);
        }
    }
}
