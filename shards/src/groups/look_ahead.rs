// SPDX-License-Identifier: Apache-2.0
//! The buckets of the jobs in a home's stored range, so that large jobs of a key that waits hide no other key's.

use std::collections::{BTreeMap, VecDeque};

use corqtt_session::{Delivery, Held, StoredRange};
use corqtt_topics::Strategy;

use super::buckets::ANY_BUCKET;
use super::home;

/// A job from the store, with its sequence number.
type ReadJob = (u64, Held, Delivery);

/// The store is read only if the jobs in memory last this long, so a backlog that drains fast is read once.
const SLOW_MS: u64 = 200;

#[derive(Debug, Default)]
pub(crate) struct LookAhead {
    /// Where the stored range began at a past time (monotonic ms). A job that was in memory then still waits.
    mark: Option<(u64, u64)>,
    index: Index,
    /// The jobs of the last page, by sequence number.
    page: BTreeMap<u64, (Held, Delivery)>,
}

#[derive(Debug, Default)]
struct Index {
    /// The sequence number and the bucket of every job from `from` to before `next`.
    jobs: VecDeque<(u64, u16)>,
    from: u64,
    next: u64,
    /// The home's [gaps](corqtt_session::Session::gaps) that `jobs` reflect.
    gaps: u32,
    /// The ticket and the first sequence number of the running read.
    reading: Option<(u64, u64)>,
}

impl LookAhead {
    /// `first` is the sequence number of the home's first job in memory.
    pub(crate) fn handle_home(
        &mut self,
        first: Option<u64>,
        range: Option<StoredRange>,
        now_ms: u64,
    ) {
        if (self.mark.zip(first)).is_none_or(|((seq, _), first)| first >= seq) {
            self.mark = range.map(|range| (range.first, now_ms));
            self.page.clear();
        }
    }

    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        (self.mark).is_some_and(|(_, since_ms)| since_ms + SLOW_MS <= now_ms)
    }

    /// Makes the index begin where the stored range does.
    pub(crate) fn follow(&mut self, range: StoredRange, gaps: u32) {
        if range.first < self.index.from || gaps != self.index.gaps {
            self.index = Index {
                gaps,
                ..Index::default()
            };
            self.page.clear();
        }
        let index = &mut self.index;
        let paged_in = index.jobs.partition_point(|job| job.0 < range.first);
        index.jobs.drain(..paged_in);
        (index.from, index.next) = (range.first, index.next.max(range.first));
    }

    /// The sequence number and the bucket of the job at this position of the stored range.
    pub(crate) fn job(&self, position: usize) -> Option<(u64, u16)> {
        self.index.jobs.get(position).copied()
    }

    /// The first sequence number that the index does not cover.
    pub(crate) const fn next(&self) -> u64 {
        self.index.next
    }

    pub(crate) fn message(&self, seq: u64) -> Option<&Held> {
        Some(&self.page.get(&seq)?.0)
    }

    /// Takes a job that is in the last page. [`Self::handle_removed`] must follow.
    pub(crate) fn take(&mut self, position: usize) -> Option<(Held, Delivery)> {
        self.page.remove(&self.index.jobs.remove(position)?.0)
    }

    pub(crate) const fn handle_removed(&mut self, gaps: u32) {
        self.index.gaps = gaps;
    }

    /// Returns false if a read is running.
    pub(crate) fn begin_read(&mut self, ticket: u64, from: u64) -> bool {
        *self.index.reading.get_or_insert((ticket, from)) == (ticket, from)
    }

    /// `page` has its last sequence number and its jobs; `None` if the read has failed.
    pub(crate) fn end_read(
        &mut self,
        ticket: u64,
        strategy: Strategy,
        page: Option<(u64, Vec<ReadJob>)>,
    ) {
        let index = &mut self.index;
        let read = index.reading.take_if(|read| read.0 == ticket);
        let Some(((_, from), (upto, jobs))) = read.zip(page) else {
            return;
        };
        self.page.clear();
        for (seq, message, delivery) in jobs {
            if seq >= index.next {
                let bucket = home::bucket_of(strategy, &message.as_ref());
                index.jobs.push_back((seq, bucket.unwrap_or(ANY_BUCKET)));
            }
            self.page.insert(seq, (message, delivery));
        }
        // the row of a job may have been damaged since it was first read
        let is_gone = |seq: &u64| (from..=upto).contains(seq) && !self.page.contains_key(seq);
        index.jobs.retain(|(seq, _)| !is_gone(seq));
        index.next = index.next.max(upto + 1);
    }
}
