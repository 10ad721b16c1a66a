// SPDX-License-Identifier: Apache-2.0
//! The other shards that serve a group, on any node: their last reports, and the transfers that those do not cover yet.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::QoS;
use corqtt_port::routes::Label;
use corqtt_topics::{ShardId, StreamSet};

use super::job::JobRecord;
use super::report::{Arrived, Demand, Report};
use super::transfer::Address;

/// A shard that has sent no report for this long is forgotten, and so is a transfer that no report has covered.
const VALID_MS: u64 = 3000;
/// The most messages on their way to one shard, and their bytes apart from the last one. More would only wait in an outbox.
const UNCOVERED_MESSAGES_MAX: usize = 4096;
const UNCOVERED_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
struct Sent {
    number: u64,
    qos: QoS,
    at_ms: u64,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Remote {
    id: u64,
    stream: ShardId,
    address: Address,
    /// The last transfer's record and label. The next one mostly has the same.
    label: (Option<JobRecord>, Arc<Label>),
    heard_ms: u64,
    report: Report,
    /// Its demand on this shard, less the transfers in `uncovered`.
    demand: Demand,
    uncovered: VecDeque<Sent>,
    uncovered_bytes: usize,
    /// Its last transfers to this shard.
    arrived: Arrived,
    /// What it has been told; `None` if it waits for an answer.
    told: Option<(Report, Demand)>,
}

impl Remote {
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) const fn stream(&self) -> ShardId {
        self.stream
    }

    /// Its number on its node.
    pub(crate) const fn shard(&self) -> u8 {
        self.address.shard
    }

    /// The label of a transfer to it.
    pub(crate) fn label(&mut self, record: Option<JobRecord>) -> Arc<Label> {
        if self.label.0 != record {
            self.label = (record, self.address.label(record, None));
        }
        self.label.1.clone()
    }

    pub(crate) const fn report(&self) -> &Report {
        &self.report
    }

    pub(crate) const fn arrived(&self) -> Arrived {
        self.arrived
    }

    pub(crate) fn uncovered_len(&self) -> usize {
        self.uncovered.len()
    }

    pub(crate) fn has_room_on_the_way(&self) -> bool {
        self.uncovered.len() < UNCOVERED_MESSAGES_MAX && self.uncovered_bytes < UNCOVERED_BYTES_MAX
    }

    /// Whether it wants a message now or, if this shard `gives_ahead`, soon.
    pub(crate) fn wants_message(&self, gives_ahead: bool) -> bool {
        self.has_room_on_the_way() && (self.demand.now > 0 || gives_ahead && self.demand.ahead > 0)
    }

    pub(crate) fn handle_sent(&mut self, number: u64, qos: QoS, bytes: usize, at_ms: u64) {
        self.uncovered.push_back(Sent {
            number,
            qos,
            at_ms,
            bytes,
        });
        self.uncovered_bytes += bytes;
        self.demand.subtract(1);
    }

    fn handle_demand(&mut self, mut demand: Demand) {
        // a number that is not among these is old, or belongs to an earlier run of this shard
        let last = self.uncovered.back().map_or(0, |sent| sent.number);
        self.uncovered
            .retain(|sent| !(sent.number..=last).contains(&demand.arrived.last(sent.qos)));
        self.uncovered_bytes = self.uncovered.iter().map(|sent| sent.bytes).sum();
        demand.subtract(self.uncovered.len() as u32);
        self.demand = demand;
    }

    /// Whether it has yet to be told this. If so, it counts as told.
    pub(crate) fn mark_reported(&mut self, report: &Report, demand: &Demand) -> bool {
        let told = self.told.as_ref();
        let is_new = told.is_none_or(|told| (&told.0, &told.1) != (report, demand));
        if is_new {
            self.told = Some((report.clone(), demand.clone()));
        }
        is_new
    }
}

impl Demand {
    const fn subtract(&mut self, count: u32) {
        self.ahead = self.ahead.saturating_sub(count.saturating_sub(self.now));
        self.now = self.now.saturating_sub(count);
    }
}

/// Sorted by id.
#[derive(Debug, Default)]
pub(crate) struct Remotes(Vec<Remote>);

impl Remotes {
    pub(crate) fn all(&self) -> &[Remote] {
        &self.0
    }

    pub(crate) fn all_mut(&mut self) -> &mut [Remote] {
        &mut self.0
    }

    /// Takes a report of the shard `id`, which has the number `shard` behind `stream`. `me` is this shard's id.
    pub(crate) fn handle_report(
        &mut self,
        me: u64,
        (id, stream, shard): (u64, ShardId, u8),
        (report, demand): (Report, Option<Demand>),
        now_ms: u64,
    ) {
        // an earlier run of that shard
        self.0
            .retain(|known| known.id == id || (known.stream, known.shard()) != (stream, shard));
        let found = self.0.binary_search_by_key(&id, |known| known.id);
        let at = found.unwrap_or_else(|at| {
            let address = Address { shard, sender: me };
            let new = Remote {
                id,
                stream,
                address,
                label: (None, address.label(None, None)),
                ..Remote::default()
            };
            self.0.insert(at, new);
            at
        });
        let remote = &mut self.0[at];
        remote.heard_ms = now_ms;
        match demand {
            Some(demand) => {
                remote.report = report;
                remote.handle_demand(demand);
            }
            None => (remote.report, remote.told) = (report, None),
        }
    }

    pub(crate) fn handle_arrived(&mut self, sender: u64, qos: QoS, number: u64) {
        if let Ok(at) = self.0.binary_search_by_key(&sender, |known| known.id) {
            self.0[at].arrived.set_last(qos, number);
        }
    }

    /// Forgets the shards that are silent or out of reach, and transfers that may have gone elsewhere or have expired.
    pub(crate) fn expire(&mut self, reachable: StreamSet, now_ms: u64) {
        let is_old = |at_ms: u64| at_ms + VALID_MS < now_ms;
        self.0
            .retain(|remote| reachable.contains(remote.stream) && !is_old(remote.heard_ms));
        for remote in &mut self.0 {
            while let Some(sent) = remote.uncovered.pop_front_if(|sent| is_old(sent.at_ms)) {
                remote.uncovered_bytes -= sent.bytes;
            }
        }
    }

    /// The sum of `count` over the reports from behind one stream.
    pub(crate) fn sum(&self, stream: ShardId, count: impl Fn(&Report) -> u32) -> u32 {
        let behind = self.0.iter().filter(|remote| remote.stream == stream);
        behind.map(|remote| count(&remote.report)).sum()
    }

    pub(crate) fn any(&self, holds: impl Fn(&Report) -> bool) -> bool {
        self.0.iter().any(|remote| holds(&remote.report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: (u64, ShardId, u8) = (9, ShardId(1), 1);

    fn ask(remotes: &mut Remotes, last: u64, now: u32) {
        let mut arrived = Arrived::default();
        arrived.set_last(QoS::AtLeastOnce, last);
        let demand = Demand {
            arrived,
            now,
            ..Demand::default()
        };
        remotes.handle_report(1, OTHER, (Report::default(), Some(demand)), 0);
    }

    /// Sends all that is wanted, and returns how many that were.
    fn send(remotes: &mut Remotes, next: &mut u64) -> u64 {
        let (first, remote) = (*next, &mut remotes.all_mut()[0]);
        while remote.wants_message(true) {
            remote.handle_sent(*next, QoS::AtLeastOnce, 10, 0);
            *next += 1;
        }
        *next - first
    }

    #[test]
    fn transfers_on_their_way_count_against_a_demand() {
        let (mut remotes, mut next) = (Remotes::default(), 100);
        ask(&mut remotes, 0, 5);
        assert_eq!(send(&mut remotes, &mut next), 5);
        for stale in [0, 99, 7000] {
            ask(&mut remotes, stale, 5);
            assert_eq!(send(&mut remotes, &mut next), 0);
        }
        ask(&mut remotes, 101, 5);
        assert_eq!(send(&mut remotes, &mut next), 2);
    }

    #[test]
    fn a_later_qos_1_transfer_does_not_cover_one_with_qos_2() {
        let mut remotes = Remotes::default();
        ask(&mut remotes, 0, 2);
        for (number, qos) in [(100, QoS::ExactlyOnce), (101, QoS::AtLeastOnce)] {
            remotes.all_mut()[0].handle_sent(number, qos, 10, 0);
        }
        ask(&mut remotes, 101, 2);
        assert_eq!(remotes.all()[0].uncovered_len(), 1);
    }

    #[test]
    fn a_silent_or_unreachable_shard_is_forgotten() {
        for (reachable, now_ms, left) in [
            (StreamSet::ALL, VALID_MS, 1),
            (StreamSet::ALL, VALID_MS + 1, 0),
            (StreamSet::EMPTY, 0, 0),
        ] {
            let mut remotes = Remotes::default();
            ask(&mut remotes, 0, 1);
            remotes.expire(reachable, now_ms);
            assert_eq!(remotes.all().len(), left);
        }
    }
}
