// SPDX-License-Identifier: Apache-2.0
//! Delivers a webhook's queue over parallel requests.
//!
//! The events of a loan are split into groups, and each pass tries all that are left. While some keep failing, the loan
//! grows, so that other clients' events go on. If those arrive, the failing clients' events move to [`Waiting`](super::waiting::Waiting).

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use corqtt_platform::backoff::Backoff;
use corqtt_settings::sources::EVERY_TENANT;
use foldhash::{HashMap, HashSet};
use futures_util::{StreamExt, stream};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::group::{Failing, Group, Item, by_client, groups};
use super::receiver::HttpReceiver;
use crate::delivery::{Exporter, Loan, Origin, Pass};
use crate::json::{self, Medium};

/// The size of a loan with `batch: 1`, with batches, and at most while requests fail.
const LOAN_BYTES: usize = 128 << 10;
const BATCHED_LOAN_BYTES: usize = 2 << 20;
const GROWN_LOAN_BYTES: usize = 4 << 20;
pub(super) const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(50),
    max: Duration::from_secs(5),
};
/// A client's events move out of the way after failing for this long.
const FAILING_MAX: Duration = Duration::from_secs(1);
/// An output that has this part of its limit needs the room of what a loan has delivered.
const CROWDED_PART: f64 = 0.75;
/// If so few clients fill a grown loan, their events move although no other's has arrived.
const FEW_CLIENTS: usize = 8;
/// Up to this many do so after a longer time. With more, the receiver itself is at fault.
const MANY_CLIENTS: usize = 256;
const MANY_FAILING_MAX: Duration = Duration::from_secs(10);

impl Exporter<Loan> for HttpReceiver<'_> {
    fn loan_bytes(&self) -> usize {
        match self.webhook.endpoint().settings().batch {
            1 => LOAN_BYTES,
            _ => BATCHED_LOAN_BYTES,
        }
    }

    async fn deliver(&mut self, loan: &Loan) {
        let (mut left, mut lent_bytes, sender) = (Vec::new(), loan.bytes(), self.sender);
        let accepted_before = sender.accepted();
        self.add(loan, &mut left);
        let pass = async |pauses: u32| {
            if (left.iter().any(|group| persists(group).is_some())
                || pauses > 1 && self.is_shared() && are_few_tenants(&left))
                && let Some(room @ 1..) = GROWN_LOAN_BYTES.checked_sub(lent_bytes)
                && let Some(more) = self.sender.reader.extend_loan(room).await
            {
                lent_bytes += more.bytes();
                self.add(&more, &mut left);
            }
            let accepted = sender.accepted();
            self.try_groups(loan, &mut left).await;
            // the loan of a full output cannot grow, and no later event would show that the receiver works
            let is_crowded = sender.accepted() > accepted_before
                && self.sender.reader.metrics().output().used_part() >= CROWDED_PART;
            self.move_to_waiting(&mut left, is_crowded || lent_bytes >= GROWN_LOAN_BYTES)
                .await;
            let is_held_up = left.iter().any(|group| group.failures() > 1);
            self.webhook.is_held_up.store(is_held_up, Relaxed);
            match left.is_empty() {
                true => Pass::Done,
                false if sender.accepted() > accepted => Pass::Partial,
                false => Pass::Fruitless,
            }
        };
        sender.repeat(pass).await;
    }
}

impl HttpReceiver<'_> {
    /// Puts a loan's events behind those of their clients, or into new groups.
    fn add(&self, loan: &Loan, left: &mut Vec<Group>) {
        let items = left.iter().enumerate().flat_map(|(at, group)| {
            group
                .events
                .pending
                .iter()
                .map(move |item| (item.client_id.clone(), at))
        });
        let group_of: HashMap<_, _> = items.collect();
        let (mut new, mut behind) = (Vec::new(), Vec::new());
        let has_waiting = !self.webhook.waiting.is_empty();
        for item in self.render(loan) {
            match group_of.get(&item.client_id) {
                Some(at) => left[*at].events.pending.push_back(item),
                None if has_waiting && self.is_aside(&item.client_id) => behind.push(item),
                None => new.push(item),
            }
        }
        left.extend(by_client(behind));
        left.extend(groups(new, self.webhook.endpoint().settings().batch));
    }

    fn render(&self, loan: &Loan) -> Vec<Item> {
        let mut text = Vec::with_capacity(2 * loan.bytes());
        let mut client_ids = HashMap::<_, Rc<str>>::default();
        let events = loan.decode(|position, entry| {
            let Origin { node, offset } = entry.origin;
            let id = xxh3_128_with_seed(
                entry.event_bytes,
                xxh3_64(node.as_bytes()).wrapping_add(offset),
            );
            let (event, start) = (entry.event, text.len());
            json::write(&event, node, Medium::Webhook { id }, &mut text);
            let client_id = client_ids
                .entry(event.client_id)
                .or_insert_with(|| event.client_id.into());
            (position, id, client_id.clone(), start..text.len())
        });
        let text = Bytes::from(text);
        let item = |(position, id, client_id, range)| Item {
            position,
            id,
            client_id,
            json: text.slice(range),
        };
        events.into_iter().map(item).collect()
    }

    /// Tries the groups, those with the fewest failures first. A receiver that takes nothing gets only some.
    async fn try_groups(&self, loan: &Loan, left: &mut Vec<Group>) {
        let concurrency = self.webhook.endpoint().settings().concurrency;
        let (accepted, failed) = (self.sender.accepted(), &Cell::new(0));
        left.sort_by_key(Group::failures);
        if left.iter().any(|group| group.failures() > 0) {
            take_turns(left);
        }
        stream::iter(left.iter_mut())
            .for_each_concurrent(concurrency, |group| async move {
                let is_down = failed.get() >= concurrency.max(FEW_CLIENTS)
                    && self.sender.accepted() == accepted;
                if !is_down && !self.is_aside(group.client_id()) {
                    let is_dropped = |item: &Item| item.position < loan.dropped_below();
                    self.advance(group, is_dropped).await;
                    failed.update(|count| count + usize::from(!group.is_empty()));
                }
            })
            .await;
        self.set_aside(left).await;
        for group in std::mem::take(left) {
            match persists(&group) {
                _ if group.is_empty() => {}
                Some(_) => left.extend(group.split()),
                None => left.push(group),
            }
        }
    }

    /// Whether a client's events go to [`Waiting`](super::waiting::Waiting) untried. A pass waits for each request, so one that hangs holds up all.
    fn is_aside(&self, client_id: &str) -> bool {
        self.webhook.waiting.contains(client_id)
            || self.webhook.waiting.is_tenant_hanging(client_id) && self.is_shared()
    }

    fn is_shared(&self) -> bool {
        let endpoint = self.webhook.endpoint();
        endpoint.settings().selection.tenant.as_deref() == Some(EVERY_TENANT)
    }

    async fn move_to_waiting(&self, left: &mut Vec<Group>, is_loan_full: bool) {
        let are_few = is_loan_full
            && (left.len() <= FEW_CLIENTS || self.is_shared() && are_few_tenants(left));
        let are_many =
            is_loan_full && left.len() + self.webhook.waiting.client_count() <= MANY_CLIENTS;
        let is_singled_out = |failing: &Failing| self.sender.accepted() > failing.accepted;
        let moves = |group: &mut Group| {
            self.is_aside(group.client_id())
                || persists(group).is_some_and(|failing| {
                    failing.since.elapsed() >= FAILING_MAX && (are_few || is_singled_out(failing))
                        || are_many && failing.since.elapsed() >= MANY_FAILING_MAX
                })
        };
        let moved: Vec<_> = left.extract_if(.., moves).collect();
        if !moved.is_empty() && !self.webhook.waiting.add(&moved).await {
            left.extend(moved);
        }
    }
}

/// Orders the groups so that each tenant's first comes before any tenant's second.
fn take_turns(groups: &mut [Group]) {
    let mut counts = HashMap::<String, u32>::default();
    groups.sort_by_cached_key(|group| {
        let count = counts
            .entry(group.tenant_or_client().to_owned())
            .or_default();
        *count += 1;
        *count
    });
}

/// Whether the groups are of so few tenants that their trouble need not be the receiver's.
fn are_few_tenants(groups: &[Group]) -> bool {
    HashSet::from_iter(groups.iter().map(Group::tenant_or_client)).len() <= FEW_CLIENTS
}

/// The group's failures, if they repeat and may be due to its events.
fn persists(group: &Group) -> Option<&Failing> {
    group
        .failing
        .as_ref()
        .filter(|failing| failing.count > 1 && failing.last.may_depend_on_events())
}
