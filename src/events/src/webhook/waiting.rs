// SPDX-License-Identifier: Apache-2.0
//! The events of clients for which a receiver fails while it takes those of others. They are tried again apart from the rest.
//!
//! Each such client has a [list](crate::lists), whose name is a hash of its id. A value is the client id in postcard, the event's
//! id in 16 bytes, big-endian, and then its JSON. A client's new events go behind its list for as long as it has one.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corqtt_codec::namespace;
use corqtt_platform::backoff::Backoff;
use corqtt_port::locks::lock;
use corqtt_shards::outputs::{Size, Trials};
use foldhash::{HashMap, HashSet};
use futures_util::{StreamExt, stream};
use xxhash_rust::xxh3::xxh3_128;

use super::courier::Courier;
use super::endpoint::Failure;
use super::group::{Group, Item};
use crate::delivery::Reader;
use crate::lists::{ALL, Lists, Value};
use crate::migration::ListsFile;
use crate::spools::RETRY;

const CLIENTS_MAX: usize = 10_000;
/// How many clients are tried at a time, and how much of each one's events is read at a time.
const CLIENTS_AT_ONCE: usize = 16;
const PAGE_BYTES: u64 = 256 << 10;
/// A rejected event is judged by those behind it, so its page has more, and a few events even if they are large.
const REJECTED_PAGE_BYTES: u64 = 2 << 20;
const REJECTED_PAGE_MIN: Size = Size {
    count: 1 + Trials::PER_SOURCE as u64,
    bytes: 32 << 20,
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
    /// What a release before 0.7.0 has left.
    old: Option<ListsFile>,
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
            old: ListsFile::open(&directory.join("waiting.redb"), names)?,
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

    pub(super) fn client_count(&self) -> usize {
        self.lists.sizes().len()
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
        self.lists.sizes().values().map(|size| size.bytes).sum()
    }

    pub(super) fn contains(&self, client_id: &str) -> bool {
        !self.is_empty() && self.lists.contains(&list_of(client_id))
    }

    /// Whether requests time out for a client of this one's tenant.
    pub(super) fn is_tenant_hanging(&self, client_id: &str) -> bool {
        let own = namespace::split_id(client_id).0;
        own.is_some_and(|own| lock(&self.progress).hanging.contains(own))
    }

    /// Takes over groups of one client each. False if there is no room for them.
    pub(super) async fn add(&self, groups: &[Group]) -> bool {
        let items = groups.iter().flat_map(|group| &group.items);
        let values = Vec::from_iter(
            items.map(|item| encode(&item.client_id, &[&item.id.to_be_bytes(), &item.json])),
        );
        let bytes: u64 = values.iter().map(|(_, value)| value.len() as u64).sum();
        // The JSON is larger than the entries that it replaces, and those may fill the output already. A few events at a time are
        // large ones, which grow little, or trials, which must get behind the rejected event.
        let has_room = values.len() <= Trials::MAX
            || (self.lists.output().bytes_max())
                .is_none_or(|limit| self.bytes() + bytes <= 2 * limit);
        let is_added = has_room
            && self.client_count() <= CLIENTS_MAX
            && self.lists.append(&values).await.is_ok();
        if is_added {
            lock(&self.progress)
                .hanging
                .extend(groups.iter().filter_map(timed_out_namespace));
        }
        is_added
    }

    /// Never returns.
    pub(super) async fn retry(&self, courier: &Courier<'_>, reader: &Reader) {
        let (failing, mut fruitless_passes) = (&RefCell::new(HashMap::default()), 0);
        let (mut growth, mut old) = (reader.growth(), self.old.as_ref());
        loop {
            while self.is_empty() {
                if let Some(old) = old.take().filter(|_| !self.lists.output().is_stored()) {
                    old.delete().await;
                }
                *lock(&self.progress) = Progress::default();
                fruitless_passes = 0;
                // every chunk counts as growth, so the pause keeps this from running for each
                let _ = growth.changed().await;
                tokio::time::sleep(RETRY).await;
            }
            reader.await_unpaused().await;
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
                        .send_client_turn(courier, &list, earlier.unwrap_or_default())
                        .await;
                    if still.is_some() || !self.lists.contains(&list) {
                        lock(&self.progress).recovered.remove(&list);
                    }
                    failing
                        .borrow_mut()
                        .extend(still.map(|still| (list, still)));
                })
                .await;
            lock(&self.progress).hanging = failing
                .borrow()
                .values()
                .filter_map(timed_out_namespace)
                .collect();
            if self.failing_clients() == 0 {
                lock(&self.progress).failing_since = None;
            } else if lock(&self.progress).recovered.is_empty() {
                courier.pause(BACKOFF.pause(fruitless_passes), true).await;
                fruitless_passes = fruitless_passes.saturating_add(1);
            }
        }
    }

    /// Sends a client's events until none is left, one fails, or its turn ends. Returns the failures, with an empty event of
    /// the client, if there are any or its list cannot be read now.
    async fn send_client_turn(
        &self,
        courier: &Courier<'_>,
        list: &Arc<str>,
        mut group: Group,
    ) -> Option<Group> {
        let began = Instant::now();
        group.items.clear();
        while group.items.is_empty() && began.elapsed() < TURN_MAX {
            let Ok(values) = self.next_page(list, group.is_rejected()).await else {
                return Some(group);
            };
            values.first()?;
            group.items.extend(values.iter().filter_map(decode));
            courier.advance(&mut group, || 0).await;
            if group.items.is_empty() {
                lock(&self.progress).recovered.insert(list.clone());
            }
            let done = &values[..values.len() - group.items.len()];
            if self.lists.remove_each(list, done).await.is_err() {
                return Some(Group::default());
            }
        }
        group.items.truncate(1);
        group
            .items
            .iter_mut()
            .for_each(|item| item.json = bytes::Bytes::new());
        group.items.shrink_to_fit();
        group.failing.is_some().then_some(group)
    }

    async fn next_page(&self, list: &Arc<str>, is_rejected: bool) -> anyhow::Result<Vec<Value>> {
        let read = |most| self.lists.read(std::slice::from_ref(list), ALL, most);
        let bytes = match is_rejected {
            true => REJECTED_PAGE_BYTES,
            false => PAGE_BYTES,
        };
        let count = u64::MAX;
        let values = read(Size { count, bytes }).await?;
        match is_rejected && (values.len() as u64) < REJECTED_PAGE_MIN.count {
            true => read(REJECTED_PAGE_MIN).await,
            false => Ok(values),
        }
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

fn decode(value: &Value) -> Option<Item> {
    let (client_id, rest) = postcard::take_from_bytes::<&str>(value.bytes()).ok()?;
    let (id, json) = rest.split_first_chunk()?;
    Some(Item {
        position: value.id,
        id: u128::from_be_bytes(*id),
        client_id: Rc::from(client_id),
        json: value.bytes().slice_ref(json),
    })
}

/// The namespace of a tenant's client whose request has timed out.
fn timed_out_namespace(group: &Group) -> Option<String> {
    let own = namespace::split_id(&group.items.front()?.client_id).0?;
    matches!(group.failing.as_ref()?.last, Failure::Timeout).then(|| own.to_owned())
}
