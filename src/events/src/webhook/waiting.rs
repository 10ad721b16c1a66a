// SPDX-License-Identifier: Apache-2.0
//! The events of clients for which a receiver fails while it takes those of others. They are tried again apart from the rest.
//!
//! Each such client has a [list](crate::lists), whose name is a hash of its id. A value is the client id in postcard, the event's
//! id in 16 bytes, big-endian, and then its JSON. A client's new events go behind its list for as long as it has one.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::slice;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corqtt_codec::namespace;
use corqtt_platform::backoff::Backoff;
use corqtt_port::locks::lock;
use corqtt_shards::outputs::Size;
use foldhash::{HashMap, HashSet};
use futures_util::{StreamExt, stream};
use xxhash_rust::xxh3::xxh3_128;

use super::endpoint::Failure;
use super::group::{Group, Item};
use super::receiver::HttpReceiver;
use crate::delivery::Pass;
use crate::lists::{ALL, Lists};
use crate::migration::Rows;
use crate::spools::{RETRY, Value};

const CLIENTS_MAX: usize = 10_000;
/// How many clients are tried at a time, and how much of each one's events is read at a time.
const CLIENTS_AT_ONCE: usize = 16;
const PAGE: Size = Size {
    count: u64::MAX,
    bytes: 256 << 10,
};
/// So many events find room whatever their size.
const FEW_EVENTS: usize = 32;
/// How long one client catches up before all have their turn again.
const TURN_MAX: Duration = Duration::from_secs(1);
pub(super) const BACKOFF: Backoff = Backoff {
    min: Duration::from_secs(1),
    max: Duration::from_secs(5),
};

#[derive(Debug)]
pub struct Waiting {
    lists: Arc<Lists>,
    /// What a release before 0.7.0 has left.
    old: Option<Arc<Rows>>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The lists whose events arrive again.
    recovered: HashSet<Arc<str>>,
    /// The namespaces of the tenants for which a request times out.
    hanging: HashSet<String>,
    failing_since: Option<Instant>,
}

impl Waiting {
    pub(super) fn open(lists: Arc<Lists>, directory: &Path) -> anyhow::Result<Self> {
        let names = ["the file of a webhook's waiting events", "buffer.path"];
        Ok(Self {
            lists,
            old: Rows::open_lists(&directory.join("waiting.redb"), names)?,
            progress: Mutex::default(),
        })
    }

    /// Before any other event of these clients is sent.
    pub(super) async fn migrate(&self) {
        if let Some(old) = &self.old {
            old.move_into(&self.lists, |client_id, value| encode(client_id, &[&value]))
                .await;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    pub fn client_count(&self) -> usize {
        self.lists.sizes().len()
    }

    /// The waiting clients, except those that are catching up.
    pub fn failing_clients(&self) -> usize {
        self.client_count()
            .saturating_sub(lock(&self.progress).recovered.len())
    }

    pub(super) fn failing_secs(&self) -> u64 {
        lock(&self.progress)
            .failing_since
            .map_or(0, |since| since.elapsed().as_secs())
    }

    pub fn bytes(&self) -> u64 {
        self.lists.sizes().values().map(|size| size.bytes).sum()
    }

    pub(crate) fn contains(&self, client_id: &str) -> bool {
        !self.is_empty() && self.lists.contains(&list_of(client_id))
    }

    /// Whether requests time out for a client of this one's tenant.
    pub(super) fn is_tenant_hanging(&self, client_id: &str) -> bool {
        let own = namespace::split_id(client_id).0;
        own.is_some_and(|own| lock(&self.progress).hanging.contains(own))
    }

    /// Takes over groups of one client each. False if there is no room for them.
    pub(super) async fn add(&self, groups: &[Group]) -> bool {
        let items = groups.iter().flat_map(|group| &group.events.pending);
        let values = Vec::from_iter(
            items.map(|item| encode(&item.client_id, &[&item.id.to_be_bytes(), &item.json])),
        );
        let bytes: u64 = values.iter().map(|(_, value)| value.len() as u64).sum();
        // The JSON is larger than the entries that it replaces, and those may fill the output already. A few events at a time are
        // large ones, which grow little.
        let has_room = values.len() <= FEW_EVENTS
            || (self.lists.output().bytes_max())
                .is_none_or(|limit| self.bytes() + bytes <= 2 * limit);
        let is_added = has_room
            && self.client_count() <= CLIENTS_MAX
            && self.lists.append(&values, None).await.is_ok();
        if is_added {
            lock(&self.progress)
                .hanging
                .extend(groups.iter().filter_map(timed_out_namespace));
        }
        is_added
    }

    /// Never returns.
    pub(super) async fn retry(&self, receiver: HttpReceiver<'_>) {
        let (failing, sender) = (RefCell::default(), receiver.sender);
        let (mut growth, mut old) = (sender.reader.growth(), self.old.as_ref());
        loop {
            while self.is_empty() {
                if let Some(old) = old.take().filter(|_| !self.lists.output().is_stored()) {
                    old.delete().await;
                }
                *lock(&self.progress) = Progress::default();
                // every chunk counts as growth, so the pause keeps this from running for each
                let _ = growth.changed().await;
                tokio::time::sleep(RETRY).await;
            }
            sender
                .repeat(async |_| self.try_clients(receiver, &failing).await)
                .await;
        }
    }

    /// Gives each client a turn. `failing` has the failures of each list.
    async fn try_clients(
        &self,
        receiver: HttpReceiver<'_>,
        failing: &RefCell<HashMap<Arc<str>, Group>>,
    ) -> Pass {
        receiver.sender.reader.await_unpaused().await;
        lock(&self.progress)
            .failing_since
            .get_or_insert_with(Instant::now);
        let lists = self.lists.sizes();
        failing
            .borrow_mut()
            .retain(|list, _| lists.contains_key(list));
        lock(&self.progress)
            .recovered
            .retain(|list| lists.contains_key(list));
        stream::iter(lists.into_keys())
            .for_each_concurrent(CLIENTS_AT_ONCE, |list| async move {
                let earlier = failing.borrow_mut().remove(&list);
                let still = self
                    .send_client_turn(receiver, &list, earlier.unwrap_or_default())
                    .await;
                if still.is_some() || !self.lists.contains(&list) {
                    lock(&self.progress).recovered.remove(&list);
                }
                failing
                    .borrow_mut()
                    .extend(still.map(|still| (list, still)));
            })
            .await;
        let is_any_failing = self.failing_clients() > 0;
        let mut progress = lock(&self.progress);
        progress.hanging = failing
            .borrow()
            .values()
            .filter_map(timed_out_namespace)
            .collect();
        progress.failing_since.take_if(|_| !is_any_failing);
        // a client that catches up must not wait for the pauses of those that fail
        match is_any_failing && progress.recovered.is_empty() {
            true => Pass::Fruitless,
            false => Pass::Done,
        }
    }

    /// Sends a client's events until none is left, one stays, or its turn ends. Returns the failures, with an empty event of
    /// the client, if one stays or its list cannot be read now.
    async fn send_client_turn(
        &self,
        receiver: HttpReceiver<'_>,
        list: &Arc<str>,
        mut group: Group,
    ) -> Option<Group> {
        let began = Instant::now();
        group.events.pending.clear();
        while group.is_empty() && began.elapsed() < TURN_MAX {
            let Ok(values) = self.lists.read(slice::from_ref(list), ALL, PAGE).await else {
                return Some(group);
            };
            values.first()?;
            group
                .events
                .pending
                .extend((0..).zip(&values).filter_map(decode));
            receiver.advance(&mut group, |_| false).await;
            receiver.set_aside(slice::from_mut(&mut group)).await;
            if group.is_empty() {
                lock(&self.progress).recovered.insert(list.clone());
            }
            let left = HashSet::from_iter(group.events.pending.iter().map(|item| item.position));
            let done = (0..).zip(values).filter(|(at, _)| !left.contains(at));
            let done = Vec::from_iter(done.map(|(_, value)| value));
            if self.lists.remove_each(list, &done).await.is_err() {
                return Some(Group::default());
            }
        }
        let mut first = group.events.pending.pop_front()?;
        first.json = bytes::Bytes::new();
        group.events.pending = [first].into();
        Some(group)
    }
}

fn list_of(client_id: &str) -> String {
    format!("{:032x}", xxh3_128(client_id.as_bytes()))
}

/// The list and the value of an event. `parts` are its id and its JSON.
fn encode(client_id: &str, parts: &[&[u8]]) -> (String, Vec<u8>) {
    let mut value = postcard::to_vec(client_id).expect("writing to a vector cannot fail");
    parts.iter().for_each(|part| value.extend_from_slice(part));
    (list_of(client_id), value)
}

fn decode((position, value): (u64, &Value)) -> Option<Item> {
    let (client_id, rest) = postcard::take_from_bytes::<&str>(value.bytes()).ok()?;
    let (id, json) = rest.split_first_chunk()?;
    Some(Item {
        position,
        id: u128::from_be_bytes(*id),
        client_id: Rc::from(client_id),
        json: value.bytes().slice_ref(json),
    })
}

/// The namespace of a tenant's client whose request has timed out.
fn timed_out_namespace(group: &Group) -> Option<String> {
    let own = namespace::split_id(group.client_id()).0?;
    matches!(group.failing.as_ref()?.last, Failure::Timeout).then(|| own.to_owned())
}
