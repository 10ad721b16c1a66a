// SPDX-License-Identifier: Apache-2.0
//! One turn of a shard: what the kernel reports goes in, and everything that came of it goes out.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use crate::event_loop::budget::{SERVED_WORK, WORK_MAX};
use crate::event_loop::clocks::clocks;
use crate::event_loop::poller::Ready;
use crate::flows::observe::probing::Probes;
use crate::shard::Shard;

impl Shard {
    /// The descriptor that is readable when [`Shard::poll_kernel`] would find an event. It knows of no deadline.
    #[must_use]
    pub fn epoll_fd(&self) -> BorrowedFd<'_> {
        self.poller.fd()
    }

    /// True once the shard has been drained: the thread may end.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.lifecycle.is_finished()
    }

    /// Prepares for waiting. Returns false if there is work already, so that the driver takes a turn at once.
    pub fn arm(&mut self) -> bool {
        let mut deadline_ms = u64::MAX;
        let waits = !self.has_work() && {
            let deadlines = [
                self.timers.next_ms(),
                self.persistence.deadline_ms(),
                self.groups.deadline_ms(),
                self.delayed.deadline_ms(self.now),
                self.store_path_deadline_ms(),
                self.limits.queue_scan().deadline_ms(),
                self.access
                    .tenancy()
                    .polls_quotas()
                    .then_some(self.now.mono_ms + 1),
            ];
            if let Some(at_ms) = deadlines.into_iter().flatten().min()
                && self.lifecycle.is_open()
            {
                deadline_ms = at_ms;
            }
            self.inbox.arm()
        };
        self.poller.set_wait(waits.then_some(deadline_ms));
        waits
    }

    fn has_work(&self) -> bool {
        let may_read = self.connections.has_ready()
            || self.has_due_publishers()
            || self.limits.rates().has_due();
        (may_read && !self.outbound.is_local_stream_full())
            || self.inbox.has_messages()
            || self.operators.has_probes()
            || self.inbound.has_runnable()
            || self.connections.has_dirty()
            || self.fan_outs.has_work()
            || self.groups.has_work()
            || !self.jobs.is_empty()
            || self.timers.has_due()
            || self.connections.has_closing()
            || self.pages.has_work()
            || self.persistence.has_work()
            || self.persistence.has_reads(self.limits.is_memory_full())
            || self.outboxes.has_more()
            || self.access.has_renewals()
            || self.lifecycle.is_finished()
    }

    /// Fetches epoll events, and waits for one until the shard's next deadline, and at most `wait` (whole milliseconds;
    /// `None`: without limit). Call [`Shard::arm`] before a wait.
    ///
    /// # Errors
    /// If the epoll descriptor is broken, which ends the process.
    pub fn poll_kernel(&mut self, wait: Option<Duration>) -> rustix::io::Result<()> {
        self.poller.poll(wait)
    }

    /// Whether the last [`Shard::poll_kernel`] found events.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        self.poller.event_count() > 0
    }

    /// One turn: handles what is ready and sends the results, as far as the turn's budget allows.
    pub fn turn(&mut self, probes: &mut Probes) {
        self.inbox.disarm();
        let due_ms = self.poller.begin_turn(self.now.mono_ms);
        let now_ns;
        (self.now, now_ns) = clocks(self.config.calendar);
        self.metrics.begin_turn(now_ns);
        self.budget.begin_input(now_ns);
        self.timers.begin_turn(self.now.mono_ms, due_ms);
        self.update_fence();
        self.watch_outputs();
        self.connections.begin_turn();
        let woken = self.has_events();
        for index in 0..self.poller.event_count() {
            match self.poller.event(index) {
                (Ready::Wakeup, _) => {}
                (Ready::Pages, _) => self.persistence.pager_mut().fetch(),
                (Ready::Probes, _) => self.fetch_probes(probes),
                (Ready::Listener(index), _) => self.accept(index),
                (Ready::Connection(key), flags) => self.connections.handle_event(key, flags),
            }
        }
        self.take_messages();
        if self.operators.has_probes() {
            self.answer_probes(probes);
        }
        self.continue_durable();
        let has_fired = self.fire_timers();
        if has_fired {
            // for the probes that are not worth a wake-up
            self.fetch_probes(probes);
        }
        self.continue_fan_outs();
        self.handle_late();
        self.continue_jobs();
        self.renew_rules();
        self.observe_paths();
        if self.limits.paths().is_active() {
            self.with_work(SERVED_WORK, Self::release_publishers);
        }
        if self.access.tenancy().polls_quotas() {
            self.with_work(SERVED_WORK, Self::release_for_quotas);
        }
        self.serve_ready();
        self.with_work(SERVED_WORK, Self::continue_paging);
        self.continue_delayed();
        self.continue_groups();
        self.watch_queued_bytes();
        if !self.persistence.pager().is_idle() {
            self.with_work(SERVED_WORK, Self::continue_reads);
        }
        self.close_connections();
        self.continue_backlog();
        self.commit();
        let busy = woken || self.budget.left() < WORK_MAX;
        self.advance_outboxes();
        self.poll_wills_in_transit();
        self.outbound.flush();
        self.flush_dirty();
        self.close_connections();
        self.commit();
        // sends the wills and the removed filters of the connections that were just closed
        self.outbound.flush();
        self.router.end_turn(&self.outbound);
        self.inbound.wake_for_peers();
        self.flush_outputs();
        self.access.tenancy().sent().flush();
        if self.limits.paths().is_active() {
            // observed again, because a batch that this turn sent to the store may have made room for held publishers
            self.observe_paths();
        }
        self.schedule_lease_check();
        self.watch_memory();
        self.check_restored();
        self.check_drained();
        self.metrics.end_turn(busy);
        if cfg!(debug_assertions) {
            self.assert_invariants(has_fired);
        }
    }

    /// Runs `part` with at least `least` units of work, whatever the earlier parts of the turn have spent.
    pub(crate) fn with_work(&mut self, least: i64, part: impl FnOnce(&mut Self)) {
        self.with_exact_work(least.max(self.budget.left()), part);
    }

    /// Runs `part` with `work` units of work. What it spends counts against the turn.
    pub(crate) fn with_exact_work(&mut self, work: i64, part: impl FnOnce(&mut Self)) {
        let given = work - self.budget.left();
        self.budget.lend(given);
        part(self);
        self.budget.spend(given);
    }
}
