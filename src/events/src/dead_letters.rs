// SPDX-License-Identifier: Apache-2.0
//! A node's dead letters: messages and events that a remote has refused, while it took others.
//!
//! Each source has a [list](crate::lists) for each tenant. The shards append the letters of shared groups themselves. In the file of a
//! release before 0.7.0, the list is the source and the namespace follows the letter.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use anyhow::Context;
use corqtt_codec::namespace;
use corqtt_port::locks::lock;
use corqtt_settings::EventSettings;
pub use corqtt_shards::outputs::Size;
use corqtt_shards::outputs::letter::list_of;
pub use corqtt_shards::outputs::letter::{Content, DeadLetter};
use corqtt_shards::outputs::{OutputKind, Terms};
use corqtt_shards::tenants::{TenantState, Tenants};
use corqtt_shards::{NodeState, QueueFull};
use tokio::sync::watch;

use crate::lists::{ALL, Lists};
use crate::migration::ListsFile;
use crate::spools::{NotStored, Spools};
use crate::throttle::Throttle;

/// The reason for a message or event that waited while the `tenant` of its receiver was changed.
pub const OTHER_TENANT: &str =
    "the receiver is now another tenant's; give it its former tenant to send this";
/// The time between two attempts to write to a full store.
const STORE_RETRY: Duration = Duration::from_secs(2);
/// How long a start waits for the letters of an earlier release.
const MIGRATION_MAX: Duration = Duration::from_secs(5);
/// Full letters free this part of their room beyond what is needed, so that few letters cost a second commit.
const FREED_PART: u64 = 64;
const WATCH_PERIOD: Duration = Duration::from_secs(5);
const TRIM_PERIOD: Duration = Duration::from_millis(500);
const PAGE_BYTES: u64 = 4 << 20;

/// Why a dead letter that was sent again stays.
#[derive(Debug)]
pub enum NotResent {
    /// The receiver may well take other letters.
    Refused(String),
    /// The receiver would take no letter now.
    Unavailable(String),
}

/// Selects the letters of one tenant.
#[derive(Clone, Debug)]
pub struct Owner(Vec<String>);

impl Owner {
    /// `has_source`: the source serves only this tenant, so letters that name none are the tenant's too.
    pub fn new(namespace: &str, has_source: bool) -> Self {
        let names = [namespace, namespace::tenant(namespace)].into_iter();
        Self(Vec::from_iter(
            names.chain(has_source.then_some("")).map(str::to_owned),
        ))
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|own| own == name)
    }
}

/// The futures of its methods need a Tokio runtime.
#[derive(Debug)]
pub struct DeadLetters {
    lists: Lists,
    /// What a release before 0.7.0 has left. Without a store it keeps each letter until that is removed.
    old: Option<ListsFile>,
    is_migrated: watch::Sender<bool>,
    trouble: Mutex<Trouble>,
    node_state: OnceLock<Arc<NodeState>>,
    /// Held from making room to the append, so that two writers do not take the same room.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Trouble {
    /// Why the last write has failed.
    error: Option<String>,
    errors: Throttle,
    drops: Throttle,
}

impl DeadLetters {
    /// # Errors
    /// The file of an earlier release exists, and cannot be used.
    pub(crate) fn open(settings: &EventSettings, spools: Arc<Spools>) -> anyhow::Result<Arc<Self>> {
        let (name, bytes_max) = (
            OutputKind::DeadLetters.name(),
            Some(settings.dead_letter_bytes),
        );
        let terms = Terms {
            queue_full: Some(QueueFull::DropOldest),
            stored_bytes_max: bytes_max,
            memory_bytes_max: bytes_max,
            ..Terms::default()
        };
        spools
            .outputs()
            .configure(&[OutputKind::DeadLetters], [(name.to_owned(), terms)]);
        let output = spools.outputs().get(name);
        let path = settings.directory.join("dead-letters.redb");
        let old = ListsFile::open(&path, ["the file of dead letters", "events.path"])?;
        Ok(Arc::new(Self {
            lists: Lists::new(spools, output),
            is_migrated: watch::Sender::new(old.is_none()),
            old,
            trouble: Mutex::default(),
            node_state: OnceLock::new(),
            writing: tokio::sync::Mutex::default(),
        }))
    }

    /// Gives access to the node's tenants. Only the first call counts.
    pub fn connect(&self, node_state: Arc<NodeState>) {
        let _ = self.node_state.set(node_state);
    }

    /// Moves the letters of an earlier release into the shards, which must be open. A long move goes on after this returns.
    pub(crate) fn migrate(self: Arc<Self>) {
        if self.old.is_none() {
            return;
        }
        let ((running, ended), (halt, halted)) =
            (mpsc::channel::<()>(), tokio::sync::oneshot::channel::<()>());
        corqtt_port::threads::at_halt(move || {
            let _ = halt.send(());
        });
        let this = self.clone();
        let migration = async move {
            if let Some(old) = &this.old {
                tokio::select! {
                    () = old.move_into(&this.lists, from_old) => {}
                    Ok(()) = halted => {}
                }
            }
            this.is_migrated.send_replace(true);
            drop(running);
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let spawn = |runtime: tokio::runtime::Runtime| {
            corqtt_port::threads::spawn("migration", move || runtime.block_on(migration))
        };
        if let Err(error) = runtime.and_then(spawn) {
            log::error!(error:% = error; "the dead letters of an earlier release stay in their file until the next start");
            self.is_migrated.send_replace(true);
        }
        let _ = ended.recv_timeout(MIGRATION_MAX);
    }

    /// By source.
    pub fn sizes(&self) -> BTreeMap<String, Size> {
        self.sizes_where(|_, _| true)
    }

    /// By source, of the letters that the source's `owner` selects.
    pub fn sizes_of(&self, owner: impl Fn(&str) -> Option<Owner>) -> BTreeMap<String, Size> {
        self.sizes_where(|source, name| owner(source).is_some_and(|owner| owner.has(name)))
    }

    pub fn count(&self, source: &str, owner: Option<&Owner>) -> u64 {
        let selects =
            |own: &str, name: &str| own == source && owner.is_none_or(|owner| owner.has(name));
        self.sizes_where(selects)
            .values()
            .map(|size| size.count)
            .sum()
    }

    /// The letters that had no room, since the start.
    pub fn dropped(&self) -> u64 {
        self.lists.output().dropped()
    }

    /// Why the last write has failed, if it has.
    pub fn error(&self) -> Option<String> {
        lock(&self.trouble).error.clone()
    }

    /// Returns when the letters are durable, or are counted as dropped. Each comes with the name or the namespace of its
    /// tenant, if it has one.
    pub async fn put(self: Arc<Self>, source: String, letters: Vec<(DeadLetter, Option<String>)>) {
        let encode = |(letter, tenant): (DeadLetter, Option<String>)| {
            let namespace = |tenant: String| {
                let record = self.tenants().and_then(|all| all.record(&tenant));
                record.map_or(tenant, |record| record.namespace())
            };
            (
                list_of(&source, &tenant.map(namespace).unwrap_or_default()),
                letter.encode(),
            )
        };
        let values = Vec::from_iter(letters.into_iter().map(encode));
        while !self.record_outcome(self.write(&values).await) {
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    /// No letter that the source has now has a higher id.
    #[must_use]
    pub fn last_id(&self, source: &str, owner: Option<&Owner>) -> Option<u64> {
        let lists = self.lists_of(source, owner);
        lists
            .iter()
            .filter_map(|list| self.lists.last_id(list))
            .max()
    }

    /// A source's oldest letters within `ids`: at most `count`, and fewer if they are large.
    pub async fn read(
        self: Arc<Self>,
        source: String,
        ids: RangeInclusive<u64>,
        owner: Option<Owner>,
        count: u64,
    ) -> anyhow::Result<Vec<(u64, DeadLetter)>> {
        let most = Size {
            count,
            bytes: PAGE_BYTES,
        };
        let values = self
            .lists
            .read(&self.lists_of(&source, owner.as_ref()), ids, most)
            .await?;
        values
            .iter()
            .map(|value| Some((value.id, DeadLetter::decode(value.bytes())?)))
            .collect::<Option<_>>()
            .context("a dead letter cannot be read")
    }

    /// Returns how many there were.
    pub async fn remove(
        self: Arc<Self>,
        source: String,
        ids: RangeInclusive<u64>,
        owner: Option<Owner>,
    ) -> anyhow::Result<u64> {
        let lists = self.lists_of(&source, owner.as_ref());
        let count = self.remove_from(&source, &lists, ids, u64::MAX).await?;
        anyhow::ensure!(
            count == 0 || self.lists.commit().await,
            "the store has not confirmed that they are gone; look again"
        );
        Ok(count)
    }

    /// Removes the letters of deleted tenants.
    pub async fn remove_deleted(self: Arc<Self>) -> anyhow::Result<()> {
        for list in self.lists.sizes().into_keys() {
            let (source, owner) = split(&list);
            if self.is_deleted(owner) {
                self.remove_from(source, std::slice::from_ref(&list), ALL, u64::MAX)
                    .await?;
            }
        }
        Ok(())
    }

    /// Never returns. Removes letters that come after their tenant's deletion, or whose node has missed it.
    pub async fn watch_tenants(self: Arc<Self>) {
        loop {
            tokio::time::sleep(WATCH_PERIOD).await;
            // letters that are moving are removed by their new node
            let _ = self.clone().remove_deleted().await;
        }
    }

    /// Never returns. Makes room for the letters that the shards have appended.
    pub async fn watch_room(self: Arc<Self>) {
        self.await_migration().await;
        let output = self.lists.output();
        let mut known = output.size().bytes;
        loop {
            tokio::time::sleep(TRIM_PERIOD).await;
            let _writing = self.writing.lock().await;
            let bytes = output.size().bytes;
            let excess = bytes.saturating_sub(output.bytes_max().unwrap_or(u64::MAX));
            let excess = excess.min(bytes.saturating_sub(known));
            if excess > 0 {
                self.drop_oldest(excess).await;
            }
            known = output.size().bytes.min(bytes);
        }
    }

    pub fn tenants(&self) -> Option<&Tenants> {
        self.node_state.get().map(|node_state| node_state.tenants())
    }

    /// `owner` is a mere name if the letter came before the node had read its tenants.
    fn is_deleted(&self, owner: &str) -> bool {
        self.tenants().is_some_and(|all| match owner.contains('/') {
            true => all.is_deleted(owner),
            false => all
                .record(owner)
                .is_some_and(|tenant| tenant.state == TenantState::Deleted),
        })
    }

    fn sizes_where(&self, selects: impl Fn(&str, &str) -> bool) -> BTreeMap<String, Size> {
        let mut sizes = BTreeMap::<String, Size>::new();
        for (list, size) in self.lists.sizes() {
            let (source, owner) = split(&list);
            if selects(source, owner) {
                let sum = sizes.entry(source.to_owned()).or_default();
                *sum = [*sum, size].into_iter().sum();
            }
        }
        sizes
    }

    fn lists_of(&self, source: &str, owner: Option<&Owner>) -> Vec<Arc<str>> {
        let is_selected =
            |(own, name): (&str, &str)| own == source && owner.is_none_or(|owner| owner.has(name));
        self.lists
            .sizes()
            .into_keys()
            .filter(|list| is_selected(split(list)))
            .collect()
    }

    /// New letters have higher ids, and a spool takes ids only in their order.
    async fn await_migration(&self) {
        let _ = self
            .is_migrated
            .subscribe()
            .wait_for(|is_migrated| *is_migrated)
            .await;
    }

    async fn write(&self, mut values: &[(String, Vec<u8>)]) -> Result<(), NotStored> {
        self.await_migration().await;
        let (_writing, count, output) =
            (self.writing.lock().await, values.len(), self.lists.output());
        let bytes_max = output.bytes_max().unwrap_or(u64::MAX);
        let mut bytes: u64 = values.iter().map(|(_, value)| value.len() as u64).sum();
        while bytes > bytes_max
            && let Some((_, oldest)) = values.split_off_first()
        {
            bytes -= oldest.len() as u64;
        }
        // letters above a lowered limit stay, so no more go than the new ones need
        let excess = (output.size().bytes + bytes)
            .saturating_sub(bytes_max)
            .min(bytes);
        self.drop_oldest(excess).await;
        self.lists.append(values).await?;
        self.count_dropped((count - values.len()) as u64);
        Ok(())
    }

    async fn drop_oldest(&self, bytes: u64) {
        let output = self.lists.output();
        let bytes_max = output.bytes_max().unwrap_or(u64::MAX);
        let kept_max = output.size().bytes.saturating_sub(bytes);
        // the longest list pays, so that a flood does not cost other sources and tenants their letters
        while let Some(due @ 1..) = output.size().bytes.checked_sub(kept_max)
            && let Some((list, _)) = self
                .lists
                .sizes()
                .into_iter()
                .max_by_key(|(_, size)| size.bytes)
            && let Ok(dropped @ 1..) = self
                .remove_from(
                    split(&list).0,
                    std::slice::from_ref(&list),
                    ALL,
                    due + bytes_max / FREED_PART,
                )
                .await
        {
            self.count_dropped(dropped);
        }
    }

    async fn remove_from(
        &self,
        source: &str,
        lists: &[Arc<str>],
        ids: RangeInclusive<u64>,
        bytes: u64,
    ) -> anyhow::Result<u64> {
        let removed = self.lists.remove(lists, ids, bytes).await?;
        if let Some(old) = self
            .old
            .as_ref()
            .filter(|_| !self.lists.output().is_stored())
        {
            old.remove(removed.iter().map(|id| (source.to_owned(), *id)).collect())
                .await;
        }
        Ok(removed.len() as u64)
    }

    /// Returns whether the letters are stored.
    fn record_outcome(&self, outcome: Result<(), NotStored>) -> bool {
        let mut trouble = lock(&self.trouble);
        trouble.error = outcome
            .is_err()
            .then(|| "the store takes nothing now".to_owned());
        if outcome.is_err() && trouble.errors.is_due() {
            log::error!(
                "dead letters cannot be written, and their source waits; check the store and its free space"
            );
        }
        outcome.is_ok()
    }

    fn count_dropped(&self, count: u64) {
        self.lists.output().count_dropped(count);
        if count > 0 && lock(&self.trouble).drops.is_due() {
            log::error!(total = self.dropped(); "dead letters are dropped; send them again or delete them, or raise events.dead-letter-bytes");
        }
    }
}

/// A list's source, and the namespace or the name of its tenant, which is empty if it has none.
fn split(list: &str) -> (&str, &str) {
    list.split_once(' ').unwrap_or((list, ""))
}

/// The list and the value of a letter in the form of a release before 0.7.0.
fn from_old(source: &str, mut value: Vec<u8>) -> (String, Vec<u8>) {
    // the fields of a `DeadLetter`, without a copy of its payload
    let rest = postcard::take_from_bytes::<(u64, &str, Content, &[u8])>(&value);
    let owner = rest.map_or("", |(_, rest)| str::from_utf8(rest).unwrap_or_default());
    let (list, bytes) = (list_of(source, owner), value.len() - owner.len());
    value.truncate(bytes);
    (list, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = b"\x07\x02no\x01\x01c\x09\x02{}";

    #[test]
    fn an_old_letter_goes_into_the_list_of_the_tenant_behind_it() {
        let owned = [FORMAT_1, b"acme/0000000000002a"].concat();
        let (list, value) = from_old("webhook/a", owned);
        assert_eq!(
            (split(&list), &*value),
            (("webhook/a", "acme/0000000000002a"), FORMAT_1)
        );
        assert_eq!(split(&from_old("webhook/a", value).0), ("webhook/a", ""));
        assert_eq!(
            DeadLetter::decode(FORMAT_1).expect("a letter").encode(),
            FORMAT_1
        );
    }
}
