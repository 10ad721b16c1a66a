// SPDX-License-Identifier: Apache-2.0
//! Sends a group's requests, and decides which events are dead letters.
//!
//! A rejection counts against an event only if the receiver takes other events at the same time. Either another request
//! succeeds between two rejections of the event, or a probe does: the events behind it, sent right after its rejection.
//! A probe has the settings of that rejection, so a corrected secret does not look like a receiver that picks its events.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_platform::delivery::{Answer, Verdict, judge};
use corqtt_port::kernel::{boottime_ns, wall_ms};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::endpoint::{Endpoint, Failure};
use super::group::{Failing, Group, request};
use super::health::Health;
use crate::dead_letters::{Content, DeadLetter, DeadLetters, OTHER_TENANT};
use crate::delivery::Reader;

const FOR_GOOD: Duration = Duration::from_secs(1 << 30);
/// How many events the first probe tries. Each probe without a success doubles that.
const PROBE_EVENTS_MIN: usize = 4;
/// If the receiver is corrected amid a probe, good events become dead letters. Probes that fail therefore take at most this
/// part of the time.
const PROBE_TIME_PART: u32 = 200;
/// An event is tried this many times before a probe, unless there was a verdict within [`VERDICT_RECENT`].
const ATTEMPTS_BEFORE_PROBE: u32 = 3;
const VERDICT_RECENT: Duration = Duration::from_secs(10);

/// Shared by all groups of a webhook, on its exporter's thread.
#[derive(Debug)]
pub(super) struct Courier<'a> {
    /// Its version is that of the last request.
    endpoints: RefCell<watch::Receiver<Arc<Endpoint>>>,
    permits: RefCell<Rc<Semaphore>>,
    health: &'a Health,
    reader: &'a Reader,
    dead_letters: Arc<DeadLetters>,
    accepted: Cell<u64>,
    /// When the next probe may begin, and how many events it tries.
    next_probe: Cell<(Instant, usize)>,
    verdict_at: Cell<Option<Instant>>,
}

impl<'a> Courier<'a> {
    pub(super) fn new(
        endpoint: &watch::Sender<Arc<Endpoint>>,
        health: &'a Health,
        reader: &'a Reader,
        dead_letters: Arc<DeadLetters>,
    ) -> Self {
        Self {
            endpoints: endpoint.subscribe().into(),
            permits: permits(&endpoint.borrow()).into(),
            health,
            reader,
            dead_letters,
            accepted: 0.into(),
            next_probe: (Instant::now(), PROBE_EVENTS_MIN).into(),
            verdict_at: None.into(),
        }
    }

    pub(super) fn endpoint(&self) -> Arc<Endpoint> {
        self.endpoints.borrow().borrow().clone()
    }

    fn is_current(&self, endpoint: &Arc<Endpoint>) -> bool {
        Arc::ptr_eq(endpoint, &self.endpoint())
    }

    pub(super) const fn health(&self) -> &Health {
        self.health
    }

    /// The requests that the receiver has accepted so far.
    pub(super) const fn accepted(&self) -> u64 {
        self.accepted.get()
    }

    /// Sends a group's events until one fails without a verdict. Those at positions below `dropped_below` have left the queue.
    pub(super) async fn advance(&self, group: &mut Group, dropped_below: impl Fn() -> u64) {
        let mut count_max = if group.is_rejected() { 1 } else { usize::MAX };
        while !group.items.is_empty() {
            self.await_turn().await;
            if group.items[0].position < dropped_below() {
                self.reader.count_dropped(1);
                group.items.pop_front();
                continue;
            }
            let endpoint = self.endpoint();
            let foreign = group
                .items
                .iter()
                .take_while(|item| !item.is_selected(&endpoint.settings().selection))
                .count();
            if foreign > 0 {
                self.set_aside(group, vec![OTHER_TENANT.to_owned(); foreign])
                    .await;
                continue;
            }
            let (accepted, was_stopping) = (self.accepted(), self.reader.is_stopping());
            let (count, Err(failure)) = self.post(&endpoint, group, 0, count_max).await else {
                if group.failing.take().is_some() {
                    count_max = usize::MAX;
                }
                continue;
            };
            if !self.is_current(&endpoint) {
                continue;
            }
            let answer = failure.answer();
            if judge(answer, count, false) == Verdict::Split {
                count_max = count.div_ceil(2);
                continue;
            }
            let failing = self.failed(group, failure, was_stopping);
            let (mut reasons, attempts) = (vec![failing.last.to_string()], failing.count);
            let takes_others = accepted > failing.accepted
                || answer == Answer::Refused
                    && self.probe(&endpoint, group, attempts, &mut reasons).await;
            if judge(answer, count, takes_others) == Verdict::Wait {
                if answer == Answer::Refused {
                    self.health.trials().handle_doubt(boottime_ns() / 1_000_000);
                }
                return;
            }
            self.set_aside(group, reasons).await;
            count_max = usize::MAX;
        }
    }

    /// Waits between two attempts. New settings end the wait, and so does a stop that began after the last attempt did.
    pub(super) async fn pause(&self, pause: Duration, was_stopping: bool) {
        let mut changes = self.endpoints.borrow().clone();
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = self.reader.pause(pause, was_stopping) => {}
        }
        self.take_new_settings();
    }

    fn not_before(&self) -> Instant {
        *self.health.not_before()
    }

    fn take_new_settings(&self) {
        let mut endpoints = self.endpoints.borrow_mut();
        let endpoint = endpoints.borrow_and_update();
        if endpoint.has_changed() {
            self.permits.replace(permits(&endpoint));
            *self.health.not_before() = Instant::now();
            self.health.set_paused(false);
        }
    }

    async fn await_turn(&self) {
        self.take_new_settings();
        while Instant::now() < self.not_before() {
            let was_stopping = self.reader.is_stopping();
            if was_stopping && self.health.is_paused() {
                self.reader.give_up();
            }
            self.pause(self.not_before() - Instant::now(), was_stopping)
                .await;
        }
    }

    /// One request, with up to `count_max` events from the index `first` on. Returns their number. A success removes them.
    /// Nothing is sent if `endpoint` has been replaced.
    async fn post(
        &self,
        endpoint: &Arc<Endpoint>,
        group: &mut Group,
        first: usize,
        count_max: usize,
    ) -> (usize, Result<(), Failure>) {
        let permits = self.permits.borrow().clone();
        let _permit = permits.acquire().await;
        let (batch, selection) = (endpoint.settings().batch, &endpoint.settings().selection);
        let items = group.items.range(first..).take(count_max.min(batch));
        let selected = items.take_while(|item| item.is_selected(selection)).count();
        if selected == 0 || !self.is_current(endpoint) {
            return (0, Err(Failure::Closed));
        }
        let (count, id, body) = request(group.items.range(first..).take(selected), batch);
        let Err(failure) = endpoint.post(id, body).await else {
            self.accepted.update(|count| count + 1);
            self.health.sent(count);
            group.items.drain(first..first + count);
            return (count, Ok(()));
        };
        self.reader
            .metrics()
            .retried
            .fetch_add(count as u64, Relaxed);
        let delay = match failure {
            _ if !self.is_current(endpoint) => None,
            _ if failure.is_gone() => Some(FOR_GOOD),
            Failure::Status { retry_after, .. } => retry_after,
            _ => None,
        };
        if delay == Some(FOR_GOOD) {
            self.health.set_paused(true);
        }
        let until = self
            .not_before()
            .max(Instant::now() + delay.unwrap_or_default());
        *self.health.not_before() = until;
        (count, Err(failure))
    }

    fn failed<'g>(&self, group: &'g mut Group, last: Failure, was_stopping: bool) -> &'g Failing {
        // a connection can die unnoticed while it is idle
        if group.failing.is_some() || !matches!(last, Failure::Closed) {
            self.health.failed(&last);
            if was_stopping {
                self.reader.give_up();
            }
        }
        let earlier = group.failing.take();
        let alike = earlier
            .as_ref()
            .filter(|old| old.last.is_rejection() == last.is_rejection());
        group.failing.insert(Failing {
            count: earlier
                .as_ref()
                .map_or(1, |old| old.count.saturating_add(1)),
            since: earlier.as_ref().map_or_else(Instant::now, |old| old.since),
            accepted: alike.map_or_else(|| self.accepted(), |old| old.accepted),
            last,
        })
    }

    /// Whether an event behind the first is accepted. Those in between are rejected too, and add their `reasons`.
    async fn probe(
        &self,
        endpoint: &Arc<Endpoint>,
        group: &mut Group,
        attempts: u32,
        reasons: &mut Vec<String>,
    ) -> bool {
        let ((due_at, events), began) = (self.next_probe.get(), Instant::now());
        let is_likely = self
            .verdict_at
            .get()
            .is_some_and(|at| at.elapsed() < VERDICT_RECENT);
        if group.items.len() < 2 || began < due_at || attempts < ATTEMPTS_BEFORE_PROBE && !is_likely
        {
            return false;
        }
        self.next_probe.set((began + FOR_GOOD, events));
        for at in 1..group.items.len().min(events + 1) {
            if Instant::now() < self.not_before() {
                break;
            }
            match self.post(endpoint, group, at, 1).await.1 {
                Ok(()) => {
                    self.next_probe.set((began, PROBE_EVENTS_MIN));
                    return true;
                }
                Err(failure) if failure.is_rejection() => reasons.push(failure.to_string()),
                // the time of a request that hangs says nothing about the next probe
                Err(_) => {
                    self.next_probe
                        .set((Instant::now() + VERDICT_RECENT, events));
                    return false;
                }
            }
        }
        let due_at = Instant::now() + began.elapsed() * PROBE_TIME_PART;
        self.next_probe.set((due_at, events.max(2 * reasons.len())));
        false
    }

    /// Makes a dead letter of one event for each of `reasons`.
    async fn set_aside(&self, group: &mut Group, reasons: Vec<String>) {
        let (count, reason) = (reasons.len(), reasons[0].clone());
        let letters = group
            .items
            .drain(..count)
            .zip(reasons)
            .map(|(item, reason)| {
                let tenant = item.tenant();
                let letter = DeadLetter {
                    at_ms: wall_ms(),
                    reason,
                    content: Content::Event {
                        client_id: item.client_id.to_string(),
                        id: item.id,
                    },
                    payload: item.json.into(),
                };
                (letter, tenant)
            });
        let (source, letters) = (
            format!("webhook/{}", self.endpoint().settings().name),
            letters.collect(),
        );
        self.verdict_at.set(Some(Instant::now()));
        self.dead_letters.clone().put(source, letters).await;
        self.health.rejected(count, &reason);
        group.failing = None;
    }
}

fn permits(endpoint: &Endpoint) -> Rc<Semaphore> {
    Rc::new(Semaphore::new(endpoint.settings().concurrency))
}
