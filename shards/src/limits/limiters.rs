// SPDX-License-Identifier: Apache-2.0
//! The state behind a shard's limits: admission, memory, publish rates and backpressure.
//!
//! The limits that are passed to sessions are kept here too, because they include whether memory is full.

use corqtt_port::paging::PagingLimits;
use corqtt_session::{MemberMemory, Session};

use crate::config::{Config, Options};
use crate::limits::announced::Announcements;
use crate::limits::memory::Memory;
use crate::limits::overflows::Overflows;
use crate::limits::paths::Paths;
use crate::limits::publish_rates::PublishRates;
use crate::limits::queue_scan::QueueScan;
use crate::limits::trim_lag::TrimLag;

#[derive(Debug)]
pub(crate) struct Limiters {
    memory: Memory,
    session: corqtt_session::Limits,
    /// As `session`, with the queue limits of a paged session.
    paged: corqtt_session::Limits,
    /// As `paged`, with the length from which `queued-bytes` makes a queue full; `None` while it makes none full.
    level: Option<corqtt_session::Limits>,
    /// As `paged`, and at most `queued-bytes`. That limit does not see an allowance, so each move would add it to a queue.
    moved: corqtt_session::Limits,
    announcements: Announcements,
    queue_scan: QueueScan,
    trim_lag: TrimLag,
    rates: PublishRates,
    paths: Paths,
    options: Options,
    overflows: Overflows,
}

impl Limiters {
    pub(crate) fn new(config: &Config, paging: &PagingLimits) -> Self {
        let paged = corqtt_session::Limits {
            queue_messages_max: paging.messages_max,
            queue_bytes_max: paging.bytes_max,
            ..config.mqtt.session.clone()
        };
        Self {
            announcements: Announcements::new(config),
            options: config.mqtt.options,
            memory: Memory::new(config.mqtt.limits.memory_bytes_max, config.shards),
            session: config.mqtt.session.clone(),
            moved: paged.clone(),
            paged,
            level: None,
            queue_scan: QueueScan::default(),
            trim_lag: TrimLag::default(),
            rates: PublishRates::new(config.mqtt.limits.publishes_per_sec),
            paths: Paths::default(),
            overflows: Overflows::default(),
        }
    }

    pub(crate) fn reload(&mut self, config: &Config) {
        self.session = corqtt_session::Limits {
            memory_full: self.session.memory_full,
            member_memory: self.session.member_memory,
            ..config.mqtt.session
        };
        self.paged = corqtt_session::Limits {
            queue_messages_max: config.mqtt.limits.stored_messages_max,
            queue_bytes_max: config.mqtt.limits.stored_bytes_max,
            ..self.session
        };
        // the next turn sets them again
        (self.level, self.moved) = (None, self.paged.clone());
        self.announcements.reload(config);
        self.rates.set(config.mqtt.limits.publishes_per_sec);
        self.options = config.mqtt.options;
    }

    #[inline]
    pub(crate) const fn options(&self) -> Options {
        self.options
    }

    #[inline]
    pub(crate) const fn overflows(&self) -> &Overflows {
        &self.overflows
    }

    pub(crate) const fn overflows_mut(&mut self) -> &mut Overflows {
        &mut self.overflows
    }

    #[inline]
    pub(crate) const fn announcements(&self) -> &Announcements {
        &self.announcements
    }

    #[inline]
    pub(crate) const fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(crate) const fn memory_mut(&mut self) -> &mut Memory {
        &mut self.memory
    }

    #[inline]
    pub(crate) const fn is_memory_full(&self) -> bool {
        self.session.memory_full
    }

    pub(crate) fn set_memory_full(&mut self, is_full: bool) {
        self.announcements.set_memory_full(is_full);
        self.session.memory_full = is_full;
        self.paged.memory_full = is_full;
        self.moved.memory_full = is_full;
    }

    /// Returns the value from before.
    pub(crate) const fn replace_member_memory(&mut self, memory: MemberMemory) -> MemberMemory {
        std::mem::replace(&mut self.session.member_memory, memory)
    }

    /// The limits that apply to a new message for this session's queue.
    #[inline]
    pub(crate) fn of_queue(&self, session: &Session) -> &corqtt_session::Limits {
        match &self.level {
            _ if !session.is_paged() => &self.session,
            // what transfers have brought does not make a queue full
            Some(level)
                if session.counted_bytes() < level.queue_bytes_max.min(session.queue_bytes()) =>
            {
                self.of_paged_queue(session)
            }
            // a subscriber that keeps up adds nothing to the store for long
            Some(level) if !session.is_connected() || session.queue_bytes() > 0 => level,
            _ => self.of_paged_queue(session),
        }
    }

    /// The limits of a paged session's queue, whatever the other queues hold.
    #[inline]
    pub(crate) fn of_paged_queue(&self, session: &Session) -> &corqtt_session::Limits {
        match session.has_unread_allowance() {
            true => &self.moved,
            false => &self.paged,
        }
    }

    /// Takes `queued-bytes`; 0 for no limit.
    #[inline]
    pub(crate) fn set_queued_bytes_max(&mut self, bytes: usize) {
        self.moved.queue_bytes_max = match (self.paged.queue_bytes_max, bytes) {
            (0, only) | (only, 0) => only,
            (own, all) => own.min(all),
        };
    }

    /// Whether [`Self::of_queue`] returned these limits because of `queued-bytes`.
    pub(crate) fn is_level(&self, limits: &corqtt_session::Limits) -> bool {
        !std::ptr::eq(limits, &raw const self.session)
            && limits.queue_bytes_max != self.paged.queue_bytes_max
    }

    pub(crate) fn set_queue_level(&mut self, bytes: Option<usize>) {
        let bytes_max = self.paged.queue_bytes_max;
        let bytes = bytes.filter(|bytes| bytes_max == 0 || *bytes < bytes_max);
        self.level = bytes.map(|queue_bytes_max| corqtt_session::Limits {
            queue_bytes_max,
            ..self.paged.clone()
        });
    }

    #[inline]
    pub(crate) const fn queue_scan(&self) -> &QueueScan {
        &self.queue_scan
    }

    pub(crate) const fn queue_scan_mut(&mut self) -> &mut QueueScan {
        &mut self.queue_scan
    }

    pub(crate) const fn trim_lag_mut(&mut self) -> &mut TrimLag {
        &mut self.trim_lag
    }

    /// The limits of every session. For the queue of a paged one, see [`Self::of_queue`].
    #[inline]
    pub(crate) const fn session(&self) -> &corqtt_session::Limits {
        &self.session
    }

    #[inline]
    pub(crate) const fn rates(&self) -> &PublishRates {
        &self.rates
    }

    pub(crate) const fn rates_mut(&mut self) -> &mut PublishRates {
        &mut self.rates
    }

    #[inline]
    pub(crate) const fn paths(&self) -> &Paths {
        &self.paths
    }

    pub(crate) const fn paths_mut(&mut self) -> &mut Paths {
        &mut self.paths
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.memory.is_limited() || !self.is_memory_full());
        self.overflows.assert_invariants();
    }
}
