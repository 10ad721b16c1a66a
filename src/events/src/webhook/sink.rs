// SPDX-License-Identifier: Apache-2.0
//! Delivers a webhook's events over parallel requests.
//!
//! The events of a loan are split into groups, and a client's events are all in one. A group has one request under way, and
//! repeats it until it succeeds. That keeps each client's order.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use corqtt_port::bridge::Event;
use foldhash::HashMap;
use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::endpoint::{Endpoint, Failure};
use super::health::Health;
use crate::buffer::{Loan, Reader, Sink};
use crate::json::{self, Medium};

/// The size of a loan with `batch: 1`, and with batches.
const LOAN_BYTES: usize = 128 << 10;
const BATCHED_LOAN_BYTES: usize = 2 << 20;
/// A batch takes no further event once its body has this size. Many servers refuse more than 1 MiB.
const BODY_BYTES: usize = 512 << 10;
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(50),
    max: Duration::from_secs(5),
};

#[derive(Debug)]
pub(super) struct HttpSink<'a> {
    node: &'a str,
    endpoint: &'a watch::Sender<Arc<Endpoint>>,
    health: &'a Health,
    reader: &'a Reader,
    /// The end of the longest `Retry-After`, which holds for all groups.
    not_before: Cell<Instant>,
}

#[derive(Debug)]
struct Item<'a> {
    offset: u64,
    /// A hash of the node, the offset and the entry, so it is the same after a restart.
    id: u128,
    event: Event<'a>,
}

impl Sink for HttpSink<'_> {
    fn loan_bytes(&self) -> usize {
        match self.endpoint.borrow().settings().batch {
            1 => LOAN_BYTES,
            _ => BATCHED_LOAN_BYTES,
        }
    }

    async fn deliver(&mut self, loan: &Loan) {
        let seed = xxh3_64(self.node.as_bytes());
        let items = self.reader.decode(loan, |offset, event, bytes| Item {
            offset,
            id: xxh3_128_with_seed(bytes, seed.wrapping_add(offset)),
            event,
        });
        let endpoint = self.endpoint.borrow().clone();
        let settings = endpoint.settings();
        stream::iter(groups(&items, settings.batch))
            .for_each_concurrent(settings.concurrency, |group| self.send(loan, group))
            .await;
    }
}

impl<'a> HttpSink<'a> {
    pub(super) fn new(
        node: &'a str,
        endpoint: &'a watch::Sender<Arc<Endpoint>>,
        health: &'a Health,
        reader: &'a Reader,
    ) -> Self {
        Self {
            node,
            endpoint,
            health,
            reader,
            not_before: Cell::new(Instant::now()),
        }
    }

    /// Returns when each event of the group is sent, rejected or dropped.
    async fn send(&self, loan: &Loan, group: Vec<&Item<'_>>) {
        let (mut endpoints, metrics) = (self.endpoint.subscribe(), self.reader.metrics());
        let (mut rest, mut count_max, mut failures) = (&group[..], usize::MAX, 0);
        while !rest.is_empty() {
            self.heed_retry_after(&mut endpoints).await;
            if rest[0].offset < loan.dropped_below() {
                metrics.backlog.count_dropped(1);
                rest = &rest[1..];
                continue;
            }
            let endpoint = endpoints.borrow_and_update().clone();
            let (count, body) = self.body(
                &rest[..rest.len().min(count_max)],
                endpoint.settings().batch,
            );
            let id = rest[..count].iter().fold(0, |id, item| id ^ item.id);
            let was_stopping = self.reader.is_stopping();
            match endpoint.post(id, body).await {
                Ok(_) => self.health.sent(count),
                Err(failure) if failure.is_rejection() && count == 1 => {
                    self.health.rejected(&failure);
                    count_max = usize::MAX;
                }
                Err(failure) => {
                    metrics.retried.fetch_add(count as u64, Relaxed);
                    if failure.is_rejection() {
                        // halves the batch until the event at fault is alone
                        count_max = count.div_ceil(2);
                    } else {
                        let pause = self.failed(&failure, failures, id, was_stopping);
                        failures += 1;
                        // a clone, so that `heed_retry_after` sees the change too
                        let mut changes = endpoints.clone();
                        tokio::select! {
                            biased;
                            _ = changes.changed() => {}
                            () = self.reader.pause(pause, was_stopping) => {}
                        }
                    }
                    continue;
                }
            }
            (rest, failures) = (&rest[count..], 0);
        }
    }

    /// New settings end the wait.
    async fn heed_retry_after(&self, endpoints: &mut watch::Receiver<Arc<Endpoint>>) {
        while Instant::now() < self.not_before.get() {
            if timeout_at(self.not_before.get(), endpoints.changed())
                .await
                .is_ok()
            {
                self.not_before.set(Instant::now());
            }
        }
    }

    /// Returns the pause before the request with this id is repeated.
    fn failed(&self, failure: &Failure, earlier: u32, id: u128, was_stopping: bool) -> Duration {
        if let Failure::Status {
            retry_after: Some(delay),
            ..
        } = failure
        {
            self.not_before.update(|at| at.max(Instant::now() + *delay));
        }
        // a connection can die unnoticed while it is idle
        if earlier > 0 || !matches!(failure, Failure::Connection(_)) {
            self.health.failed(failure);
            if was_stopping {
                self.reader.give_up();
            }
        }
        // the id is random enough to spread the groups' attempts
        BACKOFF.jittered(earlier, id as u64)
    }

    /// The body of the next request, and how many of `items` it has.
    fn body(&self, items: &[&Item<'_>], batch: usize) -> (usize, Vec<u8>) {
        let (mut count, mut body) = (0, Vec::with_capacity(512));
        for Item { id, event, .. } in items.iter().take(batch) {
            if batch > 1 {
                body.push(if count == 0 { b'[' } else { b',' });
            }
            json::write(event, self.node, Medium::Webhook { id: *id }, &mut body);
            count += 1;
            if body.len() >= BODY_BYTES {
                break;
            }
        }
        body.extend((batch > 1).then_some(b']'));
        (count, body)
    }
}

/// Clients share a group as long as it fits into one batch. The longest groups come first, since they take longest.
fn groups<'a, 'loan>(items: &'a [Item<'loan>], batch: usize) -> Vec<Vec<&'a Item<'loan>>> {
    let mut by_client = HashMap::<_, Vec<_>>::default();
    for item in items {
        by_client
            .entry(item.event.client_id)
            .or_default()
            .push(item);
    }
    let mut clients: Vec<_> = by_client.into_values().collect();
    clients.sort_unstable_by_key(|items| (Reverse(items.len()), items[0].offset));
    let mut groups: Vec<Vec<_>> = Vec::new();
    for items in clients {
        match groups.last_mut() {
            Some(last) if last.len() + items.len() <= batch => last.extend(items),
            _ => groups.push(items),
        }
    }
    for group in &mut groups {
        group.sort_unstable_by_key(|item| item.offset);
    }
    groups
}
