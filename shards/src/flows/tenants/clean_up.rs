// SPDX-License-Identifier: Apache-2.0
//! Disconnects the clients of suspended tenants, and frees the data of deleted ones, in steps.

use std::cell::RefCell;
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::{ReasonCode, namespace};
use corqtt_session::DropReason;

use crate::event_loop::job::Job;
use crate::flows::retained::set::cleared;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::tenants::TenantState;
use crate::tenants::table::Tenants;

/// One step looks at so many sessions, and ends at most `STEP_ENDED` of them.
const STEP_SESSIONS: usize = 512;
const STEP_ENDED: usize = 16;
/// One step removes so many retained messages, or skips so many tenants.
const STEP_RETAINED: usize = 128;

/// Recognises the topics of deleted tenants in a queue.
pub(crate) struct Deleted<'a> {
    tenants: &'a Tenants,
    /// The last namespace with its answer, which saves the table's lock.
    last: RefCell<(CompactString, bool)>,
}

impl<'a> Deleted<'a> {
    pub(crate) fn new(tenants: &'a Tenants) -> Self {
        Self {
            tenants,
            last: RefCell::default(),
        }
    }

    #[inline(never)]
    pub(crate) fn contains_topic(&self, topic: &str) -> bool {
        let Some(own) = namespace::split_topic(topic).0 else {
            return false;
        };
        let mut last = self.last.borrow_mut();
        if last.0 != own {
            *last = (own.into(), self.tenants.is_deleted(own));
        }
        last.1
    }
}

impl Shard {
    /// Whether a late message, such as a will from a dead node, is of a deleted tenant. If so, counts it as dropped. A back end
    /// would take it for one of the next tenant with that name.
    pub(crate) fn drops_for_deleted_tenant(&mut self, topic: &str) -> bool {
        let tenants = self.node.tenants();
        // the topics of sinks are in no tenant
        let own = namespace::split_topic(topic)
            .0
            .filter(|own| !own.starts_with('$'));
        let tenant = own.and_then(|own| self.access.tenancy().find(tenants, own));
        let is_deleted = tenant.is_some_and(|tenant| tenant.is(TenantState::Deleted));
        if is_deleted {
            self.metrics.count_drop(DropReason::TenantDeleted);
        }
        is_deleted
    }

    /// Begins a pass if a tenant was suspended or deleted, or data of a deleted one has arrived.
    pub(crate) fn watch_tenants(&mut self) {
        if self
            .access
            .tenancy()
            .begin_clean_up(self.node.tenants().closings())
        {
            self.jobs.push(Job::TenantSessions(0));
        }
    }

    pub(crate) fn clean_up_sessions(&mut self, from: usize) {
        let (mut next, mut ended) = (from, 0);
        while next < self.sessions.slot_count().min(from + STEP_SESSIONS) && ended < STEP_ENDED {
            ended += usize::from(self.clean_up_session(SessionSlot::new(next)));
            next += 1;
        }
        self.jobs.push(match next < self.sessions.slot_count() {
            true => Job::TenantSessions(next),
            false => Job::TenantRetained(namespace::MARKERS[0].into()),
        });
    }

    /// Returns whether a connection or the session has ended.
    fn clean_up_session(&mut self, session: SessionSlot) -> bool {
        let entry = &self.sessions[session];
        let is = |state| entry.tenant().is_some_and(|tenant| tenant.is(state));
        let (is_deleted, connection) = (is(TenantState::Deleted), entry.connection);
        if !is_deleted && !is(TenantState::Suspended) {
            return false;
        }
        let is_connecting = self.connections.is_connecting(connection);
        let must_wait = self.hand_overs.is_moving(session)
            || !self.fence.is_current()
            || self.persistence.batch().is_overfull();
        if is_connecting || is_deleted && must_wait {
            self.access.tenancy().ask_for_clean_up();
        }
        if connection != ConnectionSlot::NONE && !is_connecting {
            let close = Close {
                reason: Some(ReasonCode::ADMINISTRATIVE_ACTION),
                why: Why::Broker(if is_deleted {
                    "its tenant was deleted"
                } else {
                    "its tenant was suspended"
                }),
                keep_will: !is_deleted,
            };
            if is_deleted {
                self.close_now(connection, close);
            } else {
                self.connections.close_soon(connection, close);
            }
        }
        // a clean session has ended with its connection
        let ends = is_deleted && !is_connecting && !must_wait && self.sessions[session].used;
        if ends {
            self.sessions[session].session.take_will();
            if self.groups.is_segment(session) || self.sessions[session].session.is_delay_queue() {
                self.empty_segment(session, DropReason::TenantDeleted);
            }
            self.end_unwanted_session(session);
        }
        ends || connection != ConnectionSlot::NONE
    }

    /// Every node removes its own copies, under their own stamps, as it does when they expire.
    pub(crate) fn clean_up_retained(&mut self, from: Box<str>) {
        let mut from = String::from(from);
        for _ in 0..STEP_RETAINED {
            let Some((topic, live)) = self.retained.list(&from, 0).next() else {
                return self.access.tenancy().end_clean_up();
            };
            let topic = topic.to_owned();
            let live = live.map(|(message, stamp)| (Arc::clone(message), stamp));
            let (Some(own), written) = namespace::split_topic(&topic) else {
                let Some(marker) = namespace::MARKERS
                    .into_iter()
                    .find(|marker| **marker > *topic)
                else {
                    return self.access.tenancy().end_clean_up();
                };
                marker.clone_into(&mut from);
                continue;
            };
            if !self
                .node
                .tenants()
                .of_namespace(own)
                .is(TenantState::Deleted)
            {
                // `0` is the character after `/`
                from = format!("{}0", &topic[..topic.len() - written.len() - 1]);
                continue;
            }
            if let Some((message, stamp)) = live
                && !self.retain_here(cleared(message), stamp, false)
            {
                self.access.tenancy().ask_for_clean_up();
            }
            from = topic + "\0";
        }
        self.jobs.push(Job::TenantRetained(from.into()));
    }
}
