// SPDX-License-Identifier: Apache-2.0
//! The events of clients for which a receiver fails while it takes those of others. They are tried again apart from the buffer.
//!
//! `waiting.redb` has one [list](crate::lists) for each such client. A value is an event's id in 16 bytes, big-endian, and then
//! its JSON. A client's new events go behind its list for as long as it has one.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corqtt_codec::namespace;
use corqtt_platform::backoff::Backoff;
use corqtt_platform::blocking::blocking;
use corqtt_port::locks::lock;
use corqtt_settings::WebhookSettings;
use foldhash::{HashMap, HashSet};
use futures_util::{StreamExt, stream};
use tokio::sync::Notify;

use super::courier::Courier;
use super::endpoint::Failure;
use super::group::{Failing, Group, Item};
use crate::buffer::Throttle;
use crate::lists::{ALL, Lists};
use crate::room::Refusal;
use crate::size::Size;

const CLIENTS_MAX: usize = 10_000;
/// How many clients are tried at a time, and how much of each one's events is read at a time.
const CLIENTS_AT_ONCE: usize = 16;
const PAGE: Size = Size {
    count: u64::MAX,
    bytes: 256 << 10,
};
/// A rejected event is judged by those behind it, so its page has more.
const REJECTED_PAGE: Size = Size {
    bytes: 2 << 20,
    ..PAGE
};
/// How long one client catches up before all have their turn again.
const TURN_MAX: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff {
    min: Duration::from_secs(1),
    max: Duration::from_secs(5),
};

#[derive(Debug)]
pub(super) struct Waiting {
    lists: Arc<Lists>,
    added: Notify,
    errors: Mutex<Throttle>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The clients whose events arrive again.
    recovered: HashSet<String>,
    /// The namespaces of the tenants for which a request times out.
    hanging: HashSet<String>,
    failing_since: Option<Instant>,
}

impl Waiting {
    pub(super) fn open(directory: &Path) -> anyhow::Result<Self> {
        let names = ["the file of a webhook's waiting events", "buffer.path"];
        Ok(Self {
            lists: Arc::new(Lists::open(directory.join("waiting.redb"), names, |_| "")?),
            added: Notify::new(),
            errors: Mutex::default(),
            progress: Mutex::default(),
        })
    }

    pub(super) fn client_count(&self) -> usize {
        self.lists.len()
    }

    pub(super) fn failing_clients(&self) -> usize {
        self.client_count()
            .saturating_sub(lock(&self.progress).recovered.len())
    }

    pub(super) fn failing_secs(&self) -> u64 {
        lock(&self.progress)
            .failing_since
            .map_or(0, |since| since.elapsed().as_secs())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.lists.bytes()
    }

    pub(super) fn contains(&self, client_id: &str) -> bool {
        self.lists.contains(client_id)
    }

    /// Whether requests time out for a client of this one's tenant.
    pub(super) fn is_tenant_hanging(&self, client_id: &str) -> bool {
        let own = namespace::split_id(client_id).0;
        own.is_some_and(|own| lock(&self.progress).hanging.contains(own))
    }

    /// Takes over groups of one client each. False if there is no room for them.
    pub(super) async fn add(&self, groups: &[Group], settings: &WebhookSettings) -> bool {
        let items = || groups.iter().flat_map(|group| &group.items);
        let bytes: u64 = items()
            .map(|item| (size_of::<u128>() + item.json.len()) as u64)
            .sum();
        if self.bytes() + bytes > settings.disk_bytes || self.client_count() > CLIENTS_MAX {
            return false;
        }
        let value = |item: &Item| {
            (
                item.client_id.to_string(),
                [&item.id.to_be_bytes(), &*item.json].concat(),
            )
        };
        let values: Vec<_> = items().map(value).collect();
        let is_added = self
            .on_disk(move |lists| lists.append(&values))
            .await
            .is_some();
        let failures = groups
            .iter()
            .filter_map(|group| Some((&*group.items[0].client_id, group.failing.as_ref()?)));
        lock(&self.progress).hanging.extend(
            failures
                .filter_map(timed_out_namespace)
                .filter(|_| is_added),
        );
        self.added.notify_one();
        is_added
    }

    pub(super) fn lists(&self) -> Arc<Lists> {
        self.lists.clone()
    }

    /// Stores values of another node's [`Self::lists`].
    pub(super) async fn store_from_peer(
        &self,
        values: Vec<(String, Vec<u8>)>,
        capacity_bytes: u64,
    ) -> Result<(), Refusal> {
        if self.client_count() > CLIENTS_MAX {
            return Err(Refusal::Full);
        }
        let lists = self.lists();
        blocking(move || lists.append_from_peer(&values, capacity_bytes)).await?;
        self.added.notify_one();
        Ok(())
    }

    /// Never returns.
    pub(super) async fn retry(&self, courier: &Courier<'_>) {
        let (failing, mut fruitless_passes) = (&RefCell::new(HashMap::default()), 0);
        loop {
            while self.client_count() == 0 {
                self.added.notified().await;
                fruitless_passes = 0;
            }
            lock(&self.progress)
                .failing_since
                .get_or_insert_with(Instant::now);
            stream::iter(self.lists.sizes().into_keys())
                .for_each_concurrent(CLIENTS_AT_ONCE, |client_id| async move {
                    let earlier = failing.borrow_mut().remove(&client_id);
                    let still = self.send_client_turn(courier, &client_id, earlier).await;
                    if still.is_some() || !self.contains(&client_id) {
                        lock(&self.progress).recovered.remove(&client_id);
                    }
                    failing
                        .borrow_mut()
                        .extend(still.map(|still| (client_id, still)));
                })
                .await;
            lock(&self.progress).hanging = (failing.borrow().iter())
                .filter_map(|(client_id, failing)| timed_out_namespace((client_id, failing)))
                .collect();
            if self.failing_clients() == 0 {
                lock(&self.progress).failing_since = None;
            } else if lock(&self.progress).recovered.is_empty() {
                courier.pause(BACKOFF.pause(fruitless_passes), true).await;
                fruitless_passes = fruitless_passes.saturating_add(1);
            }
        }
    }

    /// Sends a client's events until none is left, one fails, or its turn ends.
    async fn send_client_turn(
        &self,
        courier: &Courier<'_>,
        client_id: &str,
        failing: Option<Failing>,
    ) -> Option<Failing> {
        let mut group = Group {
            failing,
            ..Group::default()
        };
        let shared_id = Rc::<str>::from(client_id);
        let began = Instant::now();
        while group.items.is_empty() && began.elapsed() < TURN_MAX {
            let (list, is_rejected) = (client_id.to_owned(), group.is_rejected());
            let read = move |lists: &Lists| {
                let mut values = lists.read(&list, ALL, None, PAGE)?;
                if let Some((last, _)) = values.last().filter(|_| is_rejected) {
                    values.append(&mut lists.read(
                        &list,
                        last + 1..=u64::MAX,
                        None,
                        REJECTED_PAGE,
                    )?);
                }
                Ok(values)
            };
            let values = self.on_disk(read).await?;
            let (first, last) = (values.first()?.0, values.last()?.0);
            group
                .items
                .extend(values.into_iter().filter_map(|(position, value)| {
                    let id = u128::from_be_bytes(*value.first_chunk()?);
                    let json = Bytes::from(value).slice(size_of::<u128>()..);
                    Some(Item {
                        position,
                        id,
                        client_id: shared_id.clone(),
                        json,
                    })
                }));
            courier.advance(&mut group, || 0).await;
            if group.items.is_empty() {
                lock(&self.progress).recovered.insert(client_id.to_owned());
            }
            let (list, done) = (
                client_id.to_owned(),
                first..=group.items.front().map_or(last, |next| next.position - 1),
            );
            if !done.is_empty() {
                self.on_disk(move |lists| lists.remove(&list, done, None, u64::MAX))
                    .await?;
            }
        }
        group.failing
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Lists) -> anyhow::Result<T> + Send + 'static,
    ) -> Option<T> {
        let lists = self.lists.clone();
        let outcome = blocking(move || work(&lists)).await;
        if outcome.is_err() {
            lock(&self.progress).recovered.clear();
        }
        if let Err(error) = &outcome
            && lock(&self.errors).is_due()
        {
            log::error!(error = format!("{error:#}"); "a webhook cannot use its disk, so a failing client holds up the others; check the free space of buffer.path");
        }
        outcome.ok()
    }
}

/// The namespace of a tenant's client whose request has timed out.
fn timed_out_namespace((client_id, failing): (&str, &Failing)) -> Option<String> {
    let own = namespace::split_id(client_id).0?;
    matches!(failing.last, Failure::Timeout).then(|| own.to_owned())
}
