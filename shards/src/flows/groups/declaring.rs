// SPDX-License-Identifier: Apache-2.0
//! What a group's declaration means for clients: the QoS of its members, and a wait for publishers.
//!
//! Publishers are held until this shard has a route to one of the group's segments. Routing knows a declared group only by that
//! route, so an earlier message would be acknowledged and kept nowhere.

use corqtt_codec::{QoS, TopicFilter};
use corqtt_session::SessionKind;
use corqtt_topics::GroupView;

use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    /// A clean member of a declared group is granted at most QoS 1. A QoS 2 job has to leave the store before it is sent to such a
    /// member, and would be lost with that member's node.
    pub(crate) fn qos_max_in_group(&self, session: SessionSlot, filter: TopicFilter<'_>) -> QoS {
        let state = &self.sessions[session].session;
        let is_clean = state.kind() == SessionKind::Client && !state.is_persistent();
        // the shard learns of a new declaration or tenant only with its next sweep
        let is_declared = || match self.groups.has_declared_at(self.node.declarations()) {
            true => self.groups.is_declared(filter.full()),
            false => (self.node.declared_groups())
                .any(|(_, declared)| declared.as_deref() == Some(filter.full())),
        };
        match filter.is_shared() && is_clean && is_declared() {
            true => QoS::AtLeastOnce,
            false => QoS::ExactlyOnce,
        }
    }

    /// Whether a declared group has yet to take this shard's messages. Begins a new one without waiting for the sweep.
    #[cold]
    pub(crate) fn awaits_declared(&mut self) -> bool {
        self.try_to_turn_groups_on();
        self.declare_groups();
        self.groups.has_new_declarations() && self.may_keep_declared() && self.lacks_segment()
    }

    /// Lets the held publishers go on once each declared group has its route.
    #[cold]
    pub(super) fn settle_declarations(&mut self) {
        let is_going = self.lifecycle.is_draining() || self.cluster.redirects().is_leaving();
        if self.groups.is_on() && (is_going || !self.lacks_segment()) {
            self.groups.settle_declarations();
            if self.fence.is_current() {
                self.resume_held();
            }
        }
    }

    fn lacks_segment(&self) -> bool {
        let topics = self.router.topics();
        let mut declared = self.groups.declared();
        declared.any(|filter| !topics.group(filter).is_some_and(GroupView::is_persistent))
    }
}
