// SPDX-License-Identifier: Apache-2.0
//! A node's dead letters: messages and events that their receivers have refused.
//!
//! Each source has two [lists](List) for each tenant, which operators see as one. The shards append the letters of shared groups
//! themselves. In the file of a release before 0.7.0, the list is the source and the namespace follows the letter.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use corqtt_codec::namespace;
use corqtt_platform::delivery::{NoRoom, NotAccepted};
use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use corqtt_settings::EventSettings;
use corqtt_shards::NodeState;
pub use corqtt_shards::outputs::Size;
pub use corqtt_shards::outputs::letter::{Content, DeadLetter};
use corqtt_shards::outputs::letter::{List, list_of};
use corqtt_shards::outputs::{LetterRoom, OutputKind, Outputs, Terms};
use corqtt_shards::tenants::{TenantState, Tenants};
use futures_util::future::BoxFuture;
use tokio::sync::{RwLock, watch};

use crate::lists::{ALL, Lists};
use crate::migration::Rows;
pub use crate::spools::InFlight;
use crate::spools::{Spools, Value};
use crate::throttle::Throttle;

const STORE_FULL: &str = "the store takes nothing now";
/// How long a start waits for the letters of an earlier release.
const MIGRATION_MAX: Duration = Duration::from_secs(5);
/// Letters that drop free this part of their room beyond what is needed, so that few letters cost a second commit.
const FREED_PART: u64 = 64;
const WATCH_PERIOD: Duration = Duration::from_secs(5);
const TRIM_PERIOD: Duration = Duration::from_millis(500);
const PAGE_BYTES: u64 = 4 << 20;
/// How long retries leave a source to an operator's command, which sends for 5 s between two of its steps here.
const COMMAND_TIME: Duration = Duration::from_secs(6);
/// Beyond so many sources, their activity is forgotten, which only delays retries.
const ACTIVITIES_MAX: usize = 4096;

/// A message to set aside.
#[derive(Clone, Debug)]
pub struct NewLetter {
    /// Its `at_ms` is the time of the refusal, which later acceptances are compared with.
    pub letter: DeadLetter,
    /// The name or the namespace of its tenant.
    pub tenant: Option<String>,
    /// The receiver has refused it, so it is tried again. Otherwise it comes back only by command.
    pub is_retried: bool,
}

/// The way to the receivers of some sources. Each method answers `None` for any other source.
pub trait Receivers: Send + Sync {
    /// Sends a letter as its message was sent at first.
    fn retry<'a>(
        &'a self,
        source: &'a str,
        letter: &'a DeadLetter,
    ) -> BoxFuture<'a, Option<Result<(), NotAccepted>>>;

    /// [`DeadLetters::accepted_ms`] of another node, if that runs the source's output.
    fn accepted_elsewhere<'a>(&'a self, _source: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async { None })
    }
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

    fn only(name: &str) -> Self {
        Self(vec![name.to_owned()])
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|own| own == name)
    }
}

/// The futures of its methods need a Tokio runtime.
#[derive(Debug)]
pub struct DeadLetters {
    lists: Lists,
    outputs: Arc<Outputs>,
    /// What a release before 0.7.0 has left. Without a store it keeps each letter until that is removed.
    old: Option<Arc<Rows>>,
    is_migrated: watch::Sender<bool>,
    trouble: Mutex<Trouble>,
    node_state: OnceLock<Arc<NodeState>>,
    /// Held from the look at the room to the append, so that two writers do not take the same room.
    writing: tokio::sync::Mutex<()>,
    /// Written while letters change their list, and are in both. Readers and removals wait for that.
    moving: RwLock<()>,
    /// The sizes of the lists before that move.
    sizes_before_move: Mutex<Option<BTreeMap<Arc<str>, Size>>>,
    activities: Mutex<BTreeMap<String, Activity>>,
    receivers: Mutex<Vec<Weak<dyn Receivers>>>,
}

#[derive(Debug, Default)]
struct Trouble {
    /// Why the last write has failed.
    error: Option<String>,
    errors: Throttle,
    drops: Throttle,
}

/// What has last happened to a source.
#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    accepted_ms: u64,
    commanded_at: Option<Instant>,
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
            stored_bytes_max: bytes_max,
            memory_bytes_max: bytes_max,
            ..Terms::default()
        };
        spools
            .outputs()
            .configure(&[OutputKind::DeadLetters], [(name.to_owned(), terms)]);
        let output = spools.outputs().get(name);
        let path = settings.directory.join("dead-letters.redb");
        let old = Rows::open_lists(&path, ["the file of dead letters", "events.path"])?;
        Ok(Arc::new(Self {
            outputs: spools.outputs().clone(),
            lists: Lists::new(spools, output),
            is_migrated: watch::Sender::new(old.is_none()),
            old,
            trouble: Mutex::default(),
            node_state: OnceLock::new(),
            writing: tokio::sync::Mutex::default(),
            moving: RwLock::default(),
            sizes_before_move: Mutex::default(),
            activities: Mutex::default(),
            receivers: Mutex::default(),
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
        let (this, (running, ended)) = (self.clone(), mpsc::channel::<()>());
        let migration = async move || {
            if let Some(old) = &this.old {
                old.move_into(&this.lists, from_old).await;
            }
            this.is_migrated.send_replace(true);
            drop(running);
        };
        if let Err(error) = crate::thread::spawn("migration", migration) {
            log::error!(error:% = error; "the dead letters of an earlier release stay in their file until the next start");
            self.is_migrated.send_replace(true);
        }
        let _ = ended.recv_timeout(MIGRATION_MAX);
    }

    /// By source, of the letters that the source's `owner` selects, or of all without one.
    pub fn sizes(&self, owner: impl Fn(&str) -> Option<Owner>) -> BTreeMap<String, Size> {
        self.sizes_where(|source, name| owner(source).is_none_or(|owner| owner.has(name)))
    }

    pub fn count(&self, source: &str, owner: Option<&Owner>) -> u64 {
        let selects =
            |own: &str, name: &str| own == source && owner.is_none_or(|owner| owner.has(name));
        self.sizes_where(selects)
            .values()
            .map(|size| size.count)
            .sum()
    }

    /// The letters that have made room in an output that drops, since the start.
    pub fn dropped(&self) -> u64 {
        self.lists.output().dropped()
    }

    /// Why the last write has failed, if it has.
    pub fn error(&self) -> Option<String> {
        lock(&self.trouble).error.clone()
    }

    /// The rooms of the outputs' letters, and last the common one.
    pub fn rooms(&self) -> Vec<LetterRoom> {
        self.outputs.letter_rooms()
    }

    /// Returns when the letters are durable. They cost one commit together. The messages `in_flight` leave their session in that
    /// commit, and their letters must have the same `tenant` and `is_retried`.
    ///
    /// # Errors
    /// Some have no room.
    pub async fn set_aside(
        &self,
        source: &str,
        letters: Vec<NewLetter>,
        in_flight: Option<InFlight>,
    ) -> Result<(), NoRoom> {
        let Some(first) = letters.first().map(|first| self.list_for(source, first)) else {
            return Ok(());
        };
        self.await_migration().await;
        let _writing = self.writing.lock().await;
        let (mut room, mut values) = (self.outputs.letter_room(&first), Vec::new());
        let before = room.bytes;
        for letter in &letters {
            let value = letter.letter.encode();
            let bytes = self.lists.weight(&value);
            if !room.drops() && !room.takes(bytes) {
                break;
            }
            room.bytes += bytes;
            // one commit takes one list, although a tenant's record may change meanwhile
            let list = match in_flight {
                Some(_) => first.clone(),
                None => self.list_for(source, letter),
            };
            values.push((list, value));
        }
        let appended = self.lists.append(&values, in_flight.as_ref()).await;
        let is_store_full = appended.is_err();
        self.record_outcome(is_store_full);
        if room.drops() {
            // letters above a lowered limit stay, so no more go than the new ones need
            self.drop_oldest(&first, room.bytes - before).await;
        }
        let stored = if is_store_full { 0 } else { values.len() };
        match stored == letters.len() {
            true => Ok(()),
            false => Err(NoRoom {
                stored,
                is_store_full,
            }),
        }
    }

    /// The source's receiver has accepted something, so what it has refused until now is sent once more.
    pub fn note_acceptance(&self, source: &str) {
        self.change_activity(source, |activity| activity.accepted_ms = wall_ms());
    }

    /// When this node last saw that (ms since 1970), or 0.
    pub fn accepted_ms(&self, source: &str) -> u64 {
        self.activity(source).accepted_ms
    }

    /// An operator sends or deletes the source's letters, so retries pause, and none is sent by both.
    pub fn note_command(&self, source: &str) {
        self.change_activity(source, |activity| {
            activity.commanded_at = Some(Instant::now());
        });
    }

    /// Retries use `receivers` while they live, after those that were added before.
    pub fn add_receivers(&self, receivers: &Arc<impl Receivers + 'static>) {
        let receivers = Arc::downgrade(receivers);
        lock(&self.receivers).push(receivers);
    }

    /// No letter that the source has now has a higher id.
    #[must_use]
    pub fn last_id(&self, source: &str, owner: Option<&Owner>) -> Option<u64> {
        self.lists.last_id(self.lists_of(source, owner))
    }

    /// A source's oldest letters within `ids`: at most `count`, and fewer if they are large.
    pub async fn read(
        self: Arc<Self>,
        source: String,
        ids: RangeInclusive<u64>,
        owner: Option<Owner>,
        count: u64,
    ) -> anyhow::Result<Vec<(u64, DeadLetter)>> {
        let lists = |letters: &Self| letters.lists_of(&source, owner.as_ref());
        let letters = self.read_lists(lists, ids, count).await?.into_iter();
        Ok(letters.map(|(value, letter)| (value.id, letter)).collect())
    }

    /// Returns how many there were.
    pub async fn remove(
        self: Arc<Self>,
        source: String,
        ids: RangeInclusive<u64>,
        owner: Option<Owner>,
    ) -> anyhow::Result<u64> {
        self.note_command(&source);
        let count = self.remove_from(&source, owner, ids, u64::MAX).await?;
        anyhow::ensure!(
            count == 0 || self.lists.commit().await,
            "the store has not confirmed that they are gone; look again"
        );
        Ok(count)
    }

    /// Removes the letters of deleted tenants.
    pub async fn remove_deleted(self: Arc<Self>) -> anyhow::Result<()> {
        for list in self.lists.sizes().into_keys() {
            let List { source, owner, .. } = List::of(&list);
            if self.is_deleted(owner) {
                let owner = Some(Owner::only(owner));
                self.remove_from(source, owner, ALL, u64::MAX).await?;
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

    /// Never returns. Makes room for the jobs that the shards have appended, in the groups that drop.
    pub async fn watch_room(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TRIM_PERIOD).await;
            for room in self.rooms() {
                if let Some((list, _)) = room.lists.first()
                    && room.output.kind() == OutputKind::Group
                    && room.drops()
                {
                    self.drop_oldest(list, u64::MAX).await;
                }
            }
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
        let (before_move, mut sizes) = (lock(&self.sizes_before_move), BTreeMap::new());
        for (list, size) in before_move.clone().unwrap_or_else(|| self.lists.sizes()) {
            let List { source, owner, .. } = List::of(&list);
            if selects(source, owner) {
                let sum: &mut Size = sizes.entry(source.to_owned()).or_default();
                *sum = [*sum, size].into_iter().sum();
            }
        }
        sizes
    }

    fn lists_of(&self, source: &str, owner: Option<&Owner>) -> Vec<Arc<str>> {
        self.lists_where(|list| {
            list.source == source && owner.is_none_or(|owner| owner.has(list.owner))
        })
    }

    fn lists_where(&self, selects: impl Fn(List<'_>) -> bool) -> Vec<Arc<str>> {
        let lists = self.lists.sizes().into_keys();
        lists.filter(|list| selects(List::of(list))).collect()
    }

    fn list_for(&self, source: &str, letter: &NewLetter) -> String {
        let tenant = letter.tenant.as_deref().unwrap_or_default();
        let record = self.tenants().and_then(|all| all.record(tenant));
        let namespace = record.map(|record| record.namespace());
        let list = List {
            source,
            owner: namespace.as_deref().unwrap_or(tenant),
            is_to_retry: letter.is_retried,
        };
        list.name()
    }

    async fn read_lists(
        &self,
        lists: impl FnOnce(&Self) -> Vec<Arc<str>>,
        ids: RangeInclusive<u64>,
        count: u64,
    ) -> anyhow::Result<Vec<(Value, DeadLetter)>> {
        let most = Size {
            count,
            bytes: PAGE_BYTES,
        };
        let _settled = self.moving.read().await;
        let values = self.lists.read(&lists(self), ids, most).await?;
        let decode = |value: Value| DeadLetter::decode(value.bytes()).map(|letter| (value, letter));
        let letters = values.into_iter().map(decode).collect::<Option<_>>();
        letters.context("a dead letter cannot be read")
    }

    fn activity(&self, source: &str) -> Activity {
        let activities = lock(&self.activities);
        activities.get(source).copied().unwrap_or_default()
    }

    fn change_activity(&self, source: &str, change: impl FnOnce(&mut Activity)) {
        let mut activities = lock(&self.activities);
        if let Some(activity) = activities.get_mut(source) {
            return change(activity);
        }
        if activities.len() >= ACTIVITIES_MAX {
            activities.clear();
        }
        change(activities.entry(source.to_owned()).or_default());
    }

    /// New letters have higher ids, and a spool takes ids only in their order.
    async fn await_migration(&self) {
        let _ = self
            .is_migrated
            .subscribe()
            .wait_for(|is_migrated| *is_migrated)
            .await;
    }

    /// Brings the room of a list down to its limit, but by no more than about `bytes`.
    async fn drop_oldest(&self, list: &str, bytes: u64) {
        let mut room = self.outputs.letter_room(list);
        let kept_max = room.bytes.saturating_sub(bytes).max(room.bytes_max);
        // the longest list pays, so that a flood does not cost other topics and tenants their letters
        while let Some(due @ 1..) = room.bytes.checked_sub(kept_max)
            && let Some((longest, _)) = room.lists.iter().max_by_key(|(_, bytes)| *bytes)
            && let List { source, owner, .. } = List::of(longest)
            && let (owner, freed) = (Owner::only(owner), due + room.bytes_max / FREED_PART)
            && let Ok(dropped @ 1..) = self.remove_from(source, Some(owner), ALL, freed).await
        {
            self.count_dropped(dropped);
            room = self.outputs.letter_room(list);
        }
    }

    async fn remove_from(
        &self,
        source: &str,
        owner: Option<Owner>,
        ids: RangeInclusive<u64>,
        bytes: u64,
    ) -> anyhow::Result<u64> {
        let _settled = self.moving.read().await;
        let lists = self.lists_of(source, owner.as_ref());
        let removed = self.lists.remove(&lists, ids, bytes).await?;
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

    fn record_outcome(&self, is_store_full: bool) {
        let mut trouble = lock(&self.trouble);
        trouble.error = is_store_full.then(|| STORE_FULL.to_owned());
        if is_store_full && trouble.errors.is_due() {
            log::error!(
                "dead letters cannot be written, and their source waits; check the store and its free space"
            );
        }
    }

    fn count_dropped(&self, count: u64) {
        self.lists.output().count_dropped(count);
        if count > 0 && lock(&self.trouble).drops.is_due() {
            log::error!(total = self.dropped(); "dead letters are dropped, since their output has drop-oldest; send them again or delete them");
        }
    }
}

/// What the retries of `healing.rs` need.
impl DeadLetters {
    pub(crate) fn on_growth(&self, wake: impl Fn() + Send + 'static) {
        self.lists.output().on_growth(wake);
    }

    pub(crate) fn receivers(&self) -> Vec<Arc<dyn Receivers>> {
        let all = lock(&self.receivers);
        all.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn is_commanded(&self, source: &str) -> bool {
        let commanded_at = self.activity(source).commanded_at;
        commanded_at.is_some_and(|at| at.elapsed() < COMMAND_TIME)
    }

    pub(crate) fn sources_to_retry(&self) -> BTreeSet<String> {
        let lists = self.lists_where(|list| list.is_to_retry);
        BTreeSet::from_iter(lists.iter().map(|list| List::of(list).source.to_owned()))
    }

    /// `None`: the source has no letter to retry.
    pub(crate) fn last_id_to_retry(&self, source: &str) -> Option<u64> {
        self.lists.last_id(self.lists_to_retry(source))
    }

    pub(crate) async fn read_to_retry(
        &self,
        source: &str,
        first_id: u64,
        count: u64,
    ) -> anyhow::Result<Vec<(Value, DeadLetter)>> {
        let lists = |letters: &Self| letters.lists_to_retry(source);
        self.read_lists(lists, first_id..=u64::MAX, count).await
    }

    /// Deletes the `accepted` letters, and leaves the `refused` ones to the operator. Both ascend.
    pub(crate) async fn end_retries(
        &self,
        source: &str,
        accepted: &[Value],
        refused: &[Value],
    ) -> anyhow::Result<()> {
        let lists = self.lists_to_retry(source);
        for list in &lists {
            self.lists.remove_each(list, accepted).await?;
        }
        // a sink or a bridge knows only its latest retries as repeats
        anyhow::ensure!(accepted.is_empty() || self.lists.commit().await, STORE_FULL);
        if refused.is_empty() {
            return Ok(());
        }
        self.await_migration().await;
        let _writing = self.writing.lock().await;
        let _moving = self.moving.write().await;
        *lock(&self.sizes_before_move) = Some(self.lists.sizes());
        let moved = self.move_refused(&lists, refused).await;
        *lock(&self.sizes_before_move) = None;
        moved
    }

    /// A crash between the two steps leaves a letter in both lists.
    async fn move_refused(&self, lists: &[Arc<str>], refused: &[Value]) -> anyhow::Result<()> {
        for list in lists {
            // an operator may have deleted some meanwhile
            let present = self.lists.present(list, refused).await?;
            let List { source, owner, .. } = List::of(list);
            let copied = self.lists.copy(&present, &list_of(source, owner)).await;
            copied.map_err(|_| anyhow!(STORE_FULL))?;
            self.lists.remove_each(list, &present).await?;
        }
        Ok(())
    }

    fn lists_to_retry(&self, source: &str) -> Vec<Arc<str>> {
        self.lists_where(|list| list.is_to_retry && list.source == source)
    }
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
            (&*list, &*value),
            ("webhook/a acme/0000000000002a", FORMAT_1)
        );
        assert_eq!(from_old("webhook/a", value).0, "webhook/a ");
        assert_eq!(
            DeadLetter::decode(FORMAT_1).expect("a letter").encode(),
            FORMAT_1
        );
    }
}
