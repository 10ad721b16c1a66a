// SPDX-License-Identifier: Apache-2.0
//! Estimates whose bytes a queue has that was restored or has moved here, from evenly spaced pages of it.

use std::collections::BTreeMap;

use futures_channel::oneshot;

use super::directory::Size;
use crate::caller::{QueuePage, ReplyTo};
use crate::slot::SessionSlot;

/// A queue with more pages than this is sampled, and a shorter one is read whole.
const PAGES: u64 = 64;

/// The count of one session's queue.
#[derive(Debug)]
pub(crate) struct Census {
    session: SessionSlot,
    /// The queue as of the beginning. Later messages are counted as they come.
    size: Size,
    last_seq: u64,
    /// Where the next page begins; `None` when no page is left.
    from: Option<u64>,
    pages: u64,
    page: Option<oneshot::Receiver<Option<QueuePage>>>,
    /// By namespace; `None` is no tenant. Only their ratios matter.
    weights: BTreeMap<Option<String>, f64>,
}

/// The tenant and the size of each entry of a page.
type Sample = Vec<(Option<String>, usize)>;

/// What a census needs next.
#[derive(Debug)]
pub(crate) enum Step {
    /// A read of the queue, from this sequence number on.
    Read(u64, ReplyTo<Option<QueuePage>>),
    Wait,
    /// A call of [`Census::handle_page`].
    Count(QueuePage),
    Done,
}

impl Census {
    pub(crate) const fn new(session: SessionSlot, size: Size, last_seq: u64) -> Self {
        Self {
            session,
            size,
            last_seq,
            from: Some(0),
            pages: 0,
            page: None,
            weights: BTreeMap::new(),
        }
    }

    pub(crate) const fn session(&self) -> SessionSlot {
        self.session
    }

    pub(crate) fn poll(&mut self) -> Step {
        match (self.page.as_mut().map(|page| page.try_recv()), self.from) {
            (Some(Ok(None)), _) => Step::Wait,
            (Some(Ok(Some(Some(page)))), _) => {
                self.page = None;
                Step::Count(page)
            }
            (None, Some(from)) => {
                let (reply_to, page) = oneshot::channel();
                self.page = Some(page);
                Step::Read(from, reply_to)
            }
            _ => Step::Done,
        }
    }

    /// The page stands for all entries up to the next one. `first_seq` and `next_seq` are its bounds.
    pub(crate) fn handle_page(&mut self, first_seq: u64, next_seq: Option<u64>, sample: Sample) {
        let stride = self.size.count.div_ceil(PAGES);
        let scale = (stride as f64 / sample.len().max(1) as f64).max(1.0);
        for (tenant, bytes) in sample {
            *self.weights.entry(tenant).or_default() += bytes as f64 * scale;
        }
        self.pages += 1;
        let from = next_seq.map(|next| next.max(first_seq + stride));
        self.from = from.filter(|from| *from <= self.last_seq && self.pages < PAGES);
    }

    /// Each tenant's bytes, if the queue has `bytes` now.
    pub(crate) fn tenants(&self, bytes: u64) -> impl Iterator<Item = (&str, u64)> {
        let unit = bytes.min(self.size.bytes) as f64 / self.weights.values().sum::<f64>();
        let weights = self.weights.iter();
        weights
            .filter_map(move |(tenant, weight)| Some((tenant.as_deref()?, (weight * unit) as u64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_is_counted_by_bytes_from_few_pages() {
        const COUNT: u64 = 6_400_000;
        // a quarter of the messages has three quarters of the bytes
        let message = |seq: u64| match seq <= COUNT / 4 {
            true => (Some("large/1"), 900),
            false => (seq.is_multiple_of(2).then_some("small/1"), 100),
        };
        let size = Size {
            count: COUNT,
            bytes: 300 * COUNT,
        };
        let (mut census, mut pages) = (Census::new(SessionSlot::new(0), size, COUNT), 0);
        while let Some(first) = census.from.map(|from| from.max(1)) {
            let (mut sample, next) = (Sample::default(), first + 9000 / message(first).1 as u64);
            for (tenant, bytes) in (first..next).map(message) {
                sample.push((tenant.map(str::to_owned), bytes));
            }
            census.handle_page(first, Some(next), sample);
            pages += 1;
        }
        let per_mille =
            (census.tenants(size.bytes)).map(|(_, bytes)| (bytes + 1) * 1000 / size.bytes);
        assert_eq!((pages, Vec::from_iter(per_mille)), (PAGES, vec![750, 125]));
    }
}
