// SPDX-License-Identifier: Apache-2.0
//! The state behind a shard's limits: admission, memory, publish rates and backpressure.
//!
//! The limits that are passed to sessions are kept here too, because they include whether memory is full.

use std::sync::Arc;

use crate::config::Config;
use crate::limits::admission::Admission;
use crate::limits::memory::Memory;
use crate::limits::paths::Paths;
use crate::limits::publish_rates::PublishRates;
use crate::limits::shares::Shares;
use crate::retained::holders::Holders;

#[derive(Debug)]
pub(crate) struct Limiters {
    admission: Arc<Admission>,
    memory: Memory,
    session: corqtt_session::Limits,
    rates: PublishRates,
    paths: Paths,
}

impl Limiters {
    pub(crate) fn new(admission: Arc<Admission>, config: &Config) -> Self {
        Self {
            admission,
            memory: Memory::new(config.limits.memory_bytes_max),
            session: config.session.clone(),
            rates: PublishRates::new(config.limits.publishes_per_sec),
            paths: Paths::default(),
        }
    }

    /// The node-wide limits, shared by all shards.
    #[inline]
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    /// The memory and retained messages of all shards.
    #[inline]
    pub(crate) fn shares(&self) -> &Shares {
        &self.admission.shares
    }

    /// Which shards have retained messages.
    pub(crate) fn holders(&self) -> &Holders {
        &self.admission.holders
    }

    #[inline]
    pub(crate) const fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(super) const fn memory_mut(&mut self) -> &mut Memory {
        &mut self.memory
    }

    #[inline]
    pub(crate) const fn is_memory_full(&self) -> bool {
        self.session.memory_full
    }

    pub(super) const fn set_memory_full(&mut self, is_full: bool) {
        self.session.memory_full = is_full;
    }

    /// The limits of every session.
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

    pub(super) const fn paths_mut(&mut self) -> &mut Paths {
        &mut self.paths
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.memory.is_limited() || !self.is_memory_full());
    }
}
