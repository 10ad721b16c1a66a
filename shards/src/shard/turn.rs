// SPDX-License-Identifier: Apache-2.0
//! One turn of a shard: what the kernel reports goes in, and everything that came of it goes out.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use corqtt_port::calendar::Calendar;
use corqtt_port::kernel::boottime_ns;
use corqtt_session::Now;
use rustix::event::epoll::{self, EventFlags};
use rustix::io::Errno;
use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};

use crate::net::accept::ACCEPTS_MAX;
use crate::net::connection::Stage;
use crate::observe::metrics;
use crate::shard::Shard;
use crate::shard::budget::{HALF_TURN_NS, WORK_MAX};
use crate::shard::poller::{KEY_INBOX, KEY_LISTENER, KEY_TIMER};
use crate::shard::timeouts::STOPPED_MS;
use crate::slot::ConnectionSlot;

/// What clients that are connected get of a turn in any case, and what is retained for them.
const SERVED_WORK: i64 = 500;
/// What a TLS handshake may lead to at once: CONNECT and what is behind it in the same record.
const HANDSHAKES_WORK: i64 = 500;

/// Both clocks, once per turn; the first also in nanoseconds.
pub(super) fn clocks(calendar: Calendar) -> (Now, u64) {
    let mono_ns = boottime_ns();
    let mono_ms = mono_ns / 1_000_000;
    let now = Now {
        mono_ms,
        wall_ms: calendar.at(mono_ms),
    };
    (now, mono_ns)
}

impl Shard {
    /// Whether new clients may come.
    pub(crate) const fn is_listening(&self) -> bool {
        self.opened && self.draining.is_none()
    }

    /// The one descriptor to wait for: readable when [`Shard::poll_kernel`] would find something.
    #[must_use]
    pub fn epoll_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// True once the shard has been drained: the thread may end.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.finished
    }

    /// Prepares for waiting. False: there is work already, take a turn at once.
    pub fn arm(&mut self) -> bool {
        self.waits = !self.has_work() && {
            self.set_timer();
            self.inbox.arm()
        };
        self.waits
    }

    fn has_work(&self) -> bool {
        let ready = !self.ready.is_empty() || !self.handshaking.is_empty() || !self.bulk.is_empty();
        ((ready || self.has_due_publishers()) && !self.is_stream_full())
            || !self.messages.is_empty()
            || self.runnable_batches | self.looking_up != 0
            || !self.connections.dirty.is_empty()
            || !self.fan_outs.is_empty()
            || !self.fanned_out.is_empty()
            || !self.jobs.is_empty()
            || !self.due.is_empty()
            || !self.closing.is_empty()
            || !self.page_ready.is_empty()
            || !self.late.is_empty()
            || self.persistence.has_due()
            || self.persistence.wants_commit()
            || self.persistence.backlog.has_due()
            || self.outboxes.has_more
            || self.access.has_renewals()
            || self.finished
    }

    fn set_timer(&mut self) {
        let next = [self.wheel.next_ms(), self.persistence.looks_at_ms()];
        let Some(next_ms) = next.into_iter().flatten().min().filter(|_| self.opened) else {
            return;
        };
        // an earlier one may stay: it wakes the shard once for nothing, which is cheaper than setting it each time
        if next_ms < self.timer_ms || self.timer_ms <= self.now.mono_ms {
            let at = Timespec {
                tv_sec: (next_ms / 1000) as i64,
                tv_nsec: ((next_ms % 1000) * 1_000_000) as i64,
            };
            let spec = Itimerspec {
                it_interval: Timespec {
                    tv_sec: 0,
                    tv_nsec: 0,
                },
                it_value: at,
            };
            // fails only for a malformed time
            if timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec).is_ok() {
                self.timer_ms = next_ms;
            }
        }
    }

    /// Asks the kernel what is ready, and waits for it at most `wait` (whole milliseconds; `None`: as long as it takes).
    /// [`Shard::arm`] came before a wait.
    ///
    /// # Errors
    /// If the epoll descriptor is broken, which ends the process.
    pub fn poll_kernel(&mut self, wait: Option<Duration>) -> rustix::io::Result<()> {
        self.events_buffer.clear();
        // one that does not fit is as long as any
        let timeout = wait.and_then(|wait| Timespec::try_from(wait).ok());
        let result = epoll::wait(
            &self.epoll,
            rustix::buffer::spare_capacity(&mut self.events_buffer),
            timeout.as_ref(),
        );
        match result {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// The last [`Shard::poll_kernel`] found something.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        !self.events_buffer.is_empty()
    }

    /// One turn: everything that is ready goes in, everything that came of it goes out.
    pub fn turn(&mut self) {
        self.inbox.disarm();
        // a turn follows at once, or when the timer says so
        let due_ms = if self.waits {
            self.timer_ms
        } else {
            self.now.mono_ms
        };
        let now_ns;
        (self.now, now_ns) = clocks(self.config.calendar);
        self.metrics.turns.begin(now_ns, metrics::thread_cpu_ns);
        self.half_ends_ns = now_ns + HALF_TURN_NS;
        self.work = WORK_MAX;
        if self.now.mono_ms > due_ms.saturating_add(STOPPED_MS) {
            self.went_on_ms = self.now.mono_ms;
        }
        self.look_at_fence();
        self.layer_scratch.handshakes = Duration::ZERO;
        self.accepts = ACCEPTS_MAX;
        let woken = !self.events_buffer.is_empty();
        let events = std::mem::take(&mut self.events_buffer);
        for event in &events {
            self.handle_event(event.data.u64(), event.flags);
        }
        self.events_buffer = events;
        self.take_messages();
        self.continue_durable();
        self.fire_timers();
        self.continue_fan_outs();
        self.handle_late();
        self.continue_jobs();
        self.renew_rules();
        self.observe_paths();
        if self.paths.is_active() {
            self.with_work(SERVED_WORK, Self::release_publishers);
        }
        self.with_work(SERVED_WORK, Self::serve_ready);
        self.with_work(HANDSHAKES_WORK, Self::serve_handshakes);
        self.serve_bulk();
        self.with_work(SERVED_WORK, Self::continue_paging);
        self.close_connections();
        self.continue_backlog();
        self.commit();
        let busy = woken || self.work < WORK_MAX;
        self.tend_outboxes();
        self.tend_wills_in_transit();
        self.flush_streams();
        self.flush_dirty();
        self.close_connections();
        self.commit();
        // what came of connections that ended only now
        self.flush_streams();
        self.flush_events();
        if self.paths.is_active() {
            // a batch that has left for the store makes room
            self.observe_paths();
        }
        self.watch_memory();
        self.check_restored();
        self.check_drained();
        let turns = &mut self.metrics.turns;
        turns.end(boottime_ns(), busy, metrics::thread_cpu_ns);
    }

    fn handle_event(&mut self, key: u64, flags: EventFlags) {
        match key {
            // edge-triggered: each wake-up is an event of its own, and its counter is not looked at
            KEY_INBOX => {}
            KEY_TIMER => self.timer_ms = u64::MAX,
            key if key >= KEY_LISTENER => self.accept((key - KEY_LISTENER) as usize),
            key => {
                let (slot, generation) =
                    (ConnectionSlot::new(key as u32 as usize), (key >> 32) as u32);
                let Some(connection) = self.connections.get_mut(slot) else {
                    return;
                };
                if connection.generation != generation || connection.stage == Stage::Free {
                    return;
                }
                if flags.intersects(
                    EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR,
                ) {
                    connection.readable = true;
                    connection.hangup |=
                        flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR);
                    self.make_ready(slot);
                }
                if flags.contains(EventFlags::OUT) {
                    let connection = &mut self.connections[slot];
                    if connection.write_blocked {
                        connection.write_blocked = false;
                        if !connection.dirty {
                            connection.dirty = true;
                            self.connections.dirty.push(slot);
                        }
                    }
                }
            }
        }
    }

    /// Does a part of the turn with so much work at least, whatever the parts before it took.
    fn with_work(&mut self, least: i64, part: impl FnOnce(&mut Self)) {
        let given = (least - self.work).max(0);
        self.work += given;
        part(self);
        self.work -= given;
    }

    /// This half of the turn has lasted long enough.
    pub(crate) fn is_late(&self) -> bool {
        boottime_ns() >= self.half_ends_ns
    }

    /// What other shards send has lasted long enough: clients get the rest of this half.
    pub(crate) fn is_late_for_shards(&self) -> bool {
        boottime_ns() + HALF_TURN_NS / 4 >= self.half_ends_ns
    }
}
