// SPDX-License-Identifier: Apache-2.0
//! What happens to a session when its connection closes, its will is due or it expires.

use corqtt_port::claims::ToCluster;
use corqtt_port::store::Op;
use corqtt_session::Deadline;
use corqtt_topics::acl::Action;

use crate::access::table::Rules;
use crate::event_loop::job::{FormerOwner, Job};
use crate::flows::access::judge::names_of;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Removing this many bytes of filters costs one unit of the turn's work budget.
const FILTER_BYTES_PER_WORK: usize = 256;
/// The most shared groups that an ending session leaves at once. It leaves any further groups as its subscriptions are
/// removed.
const MEMBERSHIPS_MAX: usize = 512;
/// The most subscriptions of an ended session that one step removes.
const SUBSCRIPTIONS_ENDED_MAX: usize = 512;
/// Units of work for ending a session, and for each of its subscriptions.
const END_WORK: i64 = 16;
const SUBSCRIPTION_WORK: i64 = 4;

impl Shard {
    pub(crate) fn leave_session(
        &mut self,
        session: SessionSlot,
        connection: ConnectionSlot,
        was_live: bool,
        keep_will: bool,
    ) {
        let unlooked = self.leave_pages(connection, session);
        self.limits.rates_mut().end_overdraft(session);
        let slot = &mut self.sessions[session];
        debug_assert_eq!(slot.connection, connection);
        slot.connection = ConnectionSlot::NONE;
        self.meter(session);
        if let Some(waiter) = unlooked {
            self.resolve(&mut vec![(waiter, false)]);
        }
        let slot = &mut self.sessions[session];
        if slot.number > 0 {
            let (client_id, number) = (slot.client_id(), slot.number);
            self.cluster
                .send(ToCluster::Disconnected { client_id, number });
        }
        let slot = &mut self.sessions[session];
        if !was_live {
            self.access.disconnect(session);
            self.wills.stored_mut().end_wait(connection);
            // no CONNACK was sent, so the session returns to its former state; what the CONNECT has ended stays ended
            if slot.session.poll_deadline().is_none() && !slot.session.is_persistent() {
                self.end_session(session);
            } else {
                self.schedule_session(session);
                self.store_as_before(session);
                if self.sessions[session].will_is_announced {
                    // the row may be that of the CONNECT's will
                    self.announce_will(session);
                }
            }
            return;
        }
        let had_will = slot.session.has_will();
        let mut closed = slot.session.close(keep_will, self.now);
        // the connection's rules refuse a delayed will now, since its user may have none when it is due
        if let (Some(will), Rules::Acl(acl)) = (slot.session.will(), self.access.rules(session))
            && !(acl.judge(
                Action::Write,
                will.message.topic.as_str(),
                names_of(&slot.session),
            ))
            .allowed
        {
            closed.will = slot.session.take_will();
        }
        if slot.session.is_durable() && !closed.ended {
            let client_id = slot.client_id();
            if had_will && !slot.session.has_will() {
                self.remove_stored_will(session);
            }
            let at_ms = self.now.wall_ms;
            // messages in the batch may be waiting for this client's acknowledgements
            let state = &self.sessions[session].session;
            let is_due = state.inflight_len() + state.queue_len() > 0;
            let batch = self.persistence.batch_mut();
            batch.push_unawaited(Op::Left { client_id, at_ms });
            if is_due {
                batch.end_hold();
            }
        }
        let will = closed.will.map(|will| (will, self.will_owner(session)));
        self.access.disconnect(session);
        let slot = &mut self.sessions[session];
        // the will's replicated copy in the cluster state is withdrawn after the will is published, not with the session
        let announced = (will.is_some() && std::mem::take(&mut slot.will_is_announced))
            .then(|| slot.client_id());
        if closed.ended {
            self.end_session(session);
        } else {
            let persistent = self.sessions[session].session.is_persistent();
            self.schedule_session(session);
            self.declare(session, persistent, false);
            self.spread_interest();
            self.record_changes(session);
            self.sessions[session].free_name();
            self.return_from_unsubscribed(session);
            self.pass_queue_on(session);
        }
        if let Some((will, owner)) = will {
            self.send_will(*will, owner);
        }
        if let Some(client_id) = announced {
            self.withdraw_will(client_id);
        } else if !closed.ended {
            self.announce_will(session);
        }
    }

    /// Removes a session's will from the store, once the session no longer has the will.
    pub(crate) fn remove_stored_will(&mut self, session: SessionSlot) {
        self.remove_stub(session);
        let slot = &mut self.sessions[session];
        if slot.session.is_durable() {
            let client_id = slot.client_id();
            let will = None;
            self.persistence.push(Op::Will { client_id, will });
        }
    }

    /// Ends a session with its subscriptions and queue, and publishes a will that it still has. Retained messages are no
    /// part of it `[MQTT-3.1.2-7]`.
    pub(crate) fn end_session(&mut self, session: SessionSlot) {
        self.record_ended_queue(session);
        self.end_unwanted_session(session);
    }

    /// As [`Shard::end_session`], without a note on the lost queue: an operator has asked for this.
    pub(crate) fn end_unwanted_session(&mut self, session: SessionSlot) {
        let slot = &mut self.sessions[session];
        if slot.is_held || slot.number > 0 {
            let (client_id, number) = (slot.client_id(), slot.number);
            self.cluster.send(ToCluster::Ended { client_id, number });
        }
        self.drop_unwanted_session(session);
    }

    /// As [`Shard::end_session`], without telling the cluster.
    pub(crate) fn drop_session(&mut self, session: SessionSlot) {
        self.record_ended_queue(session);
        self.drop_unwanted_session(session);
    }

    /// As [`Shard::end_unwanted_session`], without telling the cluster.
    pub(crate) fn drop_unwanted_session(&mut self, session: SessionSlot) {
        self.trace_decision(session, "session-ended", "", |shard| {
            format!("queued={}", shard.sessions[session].session.queue_len())
        });
        if !self.sessions[session].session.kind().is_queue_only() {
            self.report_session_ended(session);
        }
        self.remove_session(session);
    }

    /// As [`Shard::drop_session`], without an event: for a session that goes on at another node.
    pub(crate) fn remove_session(&mut self, session: SessionSlot) {
        self.set_bound_jobs_aside(session);
        self.detach_segment(session);
        self.detach_from_output(session);
        self.detach_delay_queue(session);
        self.end_range(session);
        self.remove_stub(session);
        let slot = &mut self.sessions[session];
        let will = slot.session.take_will();
        let announced = slot.will_is_announced.then(|| slot.client_id());
        let will = will.map(|will| (will, self.will_owner(session)));
        let former = self.former_owner(session);
        let slot = &mut self.sessions[session];
        let is_stored = slot.session.is_durable();
        if is_stored {
            self.persistence.end_session(slot.client_id(), slot.hash);
        }
        // a job may still be giving the session's shared messages to other group members; that has to be in one commit with
        // the session's end
        let ended = FormerOwner::Ended {
            is_one_commit: is_stored,
        };
        let restarted = self.jobs.restart_redispatch(former, ended);
        if is_stored {
            (0..restarted).for_each(|_| self.persistence.batch_mut().begin_atomic());
        }
        self.limits
            .rates_mut()
            .end(session, slot.hash, self.now.mono_ms);
        let returning = self.take_returning(session);
        self.metrics
            .inflight_ended(self.sessions[session].session.inflight_len());
        let unsent = self.sessions[session].session.into_unsent();
        let is_one_commit = is_stored && unsent.is_shared();
        if is_one_commit {
            self.persistence.batch_mut().begin_atomic();
        }
        self.budget.spend(END_WORK);
        // at once, so that the shared groups (up to `MEMBERSHIPS_MAX`) no longer choose the session
        self.router.leave_groups(session, MEMBERSHIPS_MAX);
        self.pages.remove_parked(session);
        self.hand_overs.forget(session);
        self.access.set_login(session, None);
        let slot = &mut self.sessions[session];
        self.operators
            .ended_mut()
            .insert(slot.hash, std::mem::take(&mut slot.activity));
        self.sessions.retire(session);
        self.end_subscriptions(session);
        self.return_from_ended(returning, is_stored);
        self.redispatch(unsent, FormerOwner::Ended { is_one_commit });
        if let Some((will, owner)) = will {
            self.send_will(*will, owner);
        }
        if let Some(client_id) = announced {
            self.withdraw_will(client_id);
        }
    }

    /// Removes the next subscriptions of an ended session. A job continues with the rest.
    pub(crate) fn end_subscriptions(&mut self, session: SessionSlot) {
        let client = session.key();
        let ended = self
            .router
            .topics()
            .subscription_count(client)
            .min(SUBSCRIPTIONS_ENDED_MAX);
        let before = self.router.topics().memory_bytes();
        let done = self
            .router
            .unsubscribe_some(session, SUBSCRIPTIONS_ENDED_MAX);
        let freed = before.saturating_sub(self.router.topics().memory_bytes());
        self.budget
            .spend(ended as i64 * SUBSCRIPTION_WORK + (freed / FILTER_BYTES_PER_WORK) as i64);
        self.spread_interest();
        if done {
            self.sessions.release(session);
        } else {
            self.jobs.push(Job::End(session));
        }
    }

    /// Handles a session's timer: its will delay or its expiry.
    pub(crate) fn session_timer(&mut self, session: SessionSlot) {
        let now = self.now.mono_ms;
        let Some(slot) = self.sessions.get_mut(session) else {
            return;
        };
        if !slot.used
            || slot.connection != ConnectionSlot::NONE
            || self.hand_overs.is_moving(session)
        {
            return;
        }
        match slot.session.poll_deadline() {
            None => {}
            Some(deadline) if deadline.at_ms() > now => {
                self.session_deadline(session, deadline.at_ms())
            }
            // [MQTT5-4.1.0-2]
            Some(Deadline::Expiry(_)) => self.end_session(session),
            Some(Deadline::Will(_)) => {
                if let Some(will) = slot.session.take_will() {
                    self.remove_stored_will(session);
                    self.schedule_session(session);
                    let owner = self.will_owner(session);
                    self.send_will(*will, owner);
                    self.announce_will(session);
                }
            }
        }
    }

    /// Applies a session's overdue will delay and expiry before it is resumed or handed over. The timers may be behind,
    /// especially after a start.
    pub(crate) fn catch_up(&mut self, session: SessionSlot) {
        for _ in 0..2 {
            let slot = &self.sessions[session];
            let deadline = slot.session.poll_deadline();
            let is_due = deadline.is_some_and(|deadline| deadline.at_ms() <= self.now.mono_ms);
            if slot.used && is_due {
                self.session_timer(session);
            }
        }
    }
}
