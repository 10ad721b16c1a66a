// SPDX-License-Identifier: Apache-2.0
//! Reports a shard's metrics, filters, topics and recent history to operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_port::admin::ShardMetrics;
use corqtt_port::inspect::{Disconnect, Scan, Scanned, Search, TreeCursor, TreeSlice, TreeWindow};

use crate::mqtt::activity::Activity;
use crate::observe::attempts::Attempts;
use crate::observe::listing::{self, COPY_COST, Cost, TreeStep};
use crate::observe::probe::{ClientHistory, RetainedSearch, RetainedSlice};
use crate::observe::topic_rates::TopicRate;
use crate::shard::Shard;

/// The most disconnects in one answer, and in a client's history.
const DISCONNECTS_MAX: usize = 200;
const HISTORY_MAX: usize = 20;

impl Shard {
    /// A copy of all counters.
    pub(crate) fn snapshot_metrics(&self) -> ShardMetrics {
        ShardMetrics {
            bytes_received: self.connections.bytes_received(),
            bytes_sent: self.connections.bytes_sent(),
            packets_sent: self.connections.packets_sent(),
            acl_allowed: self.access.decisions(true),
            acl_denied: self.access.decisions(false),
            clients_total: self.sessions.client_count() as u64,
            subscriptions: (self.router.topics().len() - self.count_segment_subscriptions()) as u64,
            retained: self.retained.of_clients() as u64,
            retained_bytes: self.retained.bytes_of_clients() as u64,
            retained_digest: self.retained.digest(),
            held_bytes: self.held_bytes() as u64,
            store_gathered: (self.persistence.batch().operation_count()
                + self.persistence.backlog().copies()) as u64,
            ..self.metrics.snapshot(self.connections.count())
        }
    }

    pub(super) fn scan_filters(
        &self,
        scan: &Scan,
        hidden: &BTreeSet<Box<str>>,
        cost: &mut Cost,
    ) -> Scanned<Box<str>> {
        let (topics, index) = (self.router.topics(), self.router.index());
        listing::filters(
            topics,
            index,
            self.config.local_shards(),
            scan,
            hidden,
            cost,
        )
    }

    pub(super) fn count_subscribers(&self, filters: &[Box<str>], cost: &mut Cost) -> Vec<u64> {
        cost.add(filters.len() * COPY_COST, 0);
        let topics = self.router.topics();
        let count = |filter| {
            let all = topics.subscriber_count(filter);
            all.saturating_sub(self.count_segments(filter))
        };
        Vec::from_iter(filters.iter().map(|filter| count(filter)))
    }

    pub(super) fn scan_retained(
        &self,
        from: &str,
        search: &RetainedSearch,
        cost: &mut Cost,
    ) -> RetainedSlice {
        listing::retained(&self.retained, from, search, self.now.wall_ms, cost)
    }

    pub(super) fn scan_tree(
        &self,
        window: &TreeWindow,
        cursor: TreeCursor,
        cost: &mut Cost,
    ) -> TreeSlice {
        let step = TreeStep::new(window, cost);
        match cursor {
            TreeCursor::Filters(from) => {
                let segments_of = |filter: &str| self.count_segments(filter);
                step.filters(self.router.topics(), from, segments_of)
            }
            TreeCursor::Retained(from) => step.retained(&self.retained, &from, self.now.wall_ms),
        }
    }

    pub(super) fn topic_rates(&mut self, is_watched: bool, cost: &mut Cost) -> Vec<TopicRate> {
        let topics = self.operators.topics_mut();
        if is_watched {
            topics.watch(self.now.mono_ms);
        }
        let rates = topics.all(self.now.mono_ms);
        cost.add(rates.len() * COPY_COST, 0);
        rates
    }

    pub(super) fn name_publishers(
        &mut self,
        filter: Arc<str>,
        hashes: &[u64],
    ) -> Vec<(u64, Box<str>)> {
        let tracer = self.operators.tracer_mut();
        tracer.watch(filter, self.now.mono_ms);
        let named = |hash: &u64| Some((*hash, tracer.publisher(*hash)?));
        hashes.iter().filter_map(named).collect()
    }

    pub(super) fn report_attempts(&mut self) -> Vec<Attempts> {
        let ids = Vec::from_iter(self.config.listeners.iter().map(|listener| &*listener.id));
        self.operators.attempts_mut().report(&ids, self.now.mono_ms)
    }

    pub(super) fn find_disconnects(
        &self,
        search: &Search,
        cost: &mut Cost,
    ) -> Vec<Arc<Disconnect>> {
        cost.add(DISCONNECTS_MAX * 4 * COPY_COST, 0);
        let disconnects = self.operators.disconnects();
        disconnects.find(search, DISCONNECTS_MAX, self.config.calendar)
    }

    /// Of a client's session, also if that has ended recently.
    pub(crate) fn activity_of(&mut self, id: &str) -> Option<&Activity> {
        match self.find_client(id) {
            Some(session) => Some(&self.sessions[session].activity),
            None => self.operators.ended_mut().get(self.sessions.hash(id)),
        }
    }

    pub(super) fn history_of(&mut self, id: &str) -> ClientHistory {
        let activity = self.activity_of(id);
        let mut problems = activity.map_or_else(Vec::new, |found| found.problems().to_vec());
        let (calendar, disconnects) = (self.config.calendar, self.operators.disconnects());
        for problem in &mut problems {
            problem.output.take_if(|(_, at_ms)| *at_ms != problem.at_ms);
            problem.at_ms = calendar.shown(problem.at_ms);
        }
        ClientHistory {
            problems,
            disconnects: disconnects.of(id, HISTORY_MAX, calendar),
        }
    }

    pub(super) fn namespaces_of(
        &self,
        id: &str,
        among: &[Box<str>],
        cost: &mut Cost,
    ) -> Vec<Box<str>> {
        cost.add(among.len() * COPY_COST, 0);
        let recent = self.operators.disconnects().namespaces_of(id);
        let is_known_in = |name: &str| {
            recent.contains(name)
                || self
                    .sessions
                    .find(&namespace::qualify_id(name, id))
                    .is_some()
        };
        Vec::from_iter(among.iter().filter(|name| is_known_in(name)).cloned())
    }
}
