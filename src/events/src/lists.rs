// SPDX-License-Identifier: Apache-2.0
//! Named lists of values in an output's spools.
//!
//! A value's id is the time of its append (µs since 1970), or else one more than the highest so far.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::Context;
use corqtt_port::kernel::wall_ns;
use corqtt_shards::outputs::{Lane, Layout, Output, Size, Spool, list_message};
use futures_util::future::try_join_all;
use tokio::sync::Mutex;

use crate::spools::{InFlight, NotStored, Spools, Value};

pub(crate) const ALL: RangeInclusive<u64> = 0..=u64::MAX;
/// One step of a removal reads this much.
const STEP: Size = Size {
    count: 4096,
    bytes: 4 << 20,
};

#[derive(Debug)]
pub(crate) struct Lists {
    spools: Arc<Spools>,
    output: Arc<Output>,
    last_id: AtomicU64,
    /// Held from reading values to removing them, since a shard cannot tell that a stored one has gone already.
    removing: Mutex<()>,
}

impl Lists {
    pub(crate) fn new(spools: Arc<Spools>, output: Arc<Output>) -> Self {
        Self {
            spools,
            output,
            last_id: 0.into(),
            removing: Mutex::default(),
        }
    }

    pub(crate) const fn output(&self) -> &Arc<Output> {
        &self.output
    }

    /// Of the lists that are not empty.
    pub(crate) fn sizes(&self) -> BTreeMap<Arc<str>, Size> {
        self.output.with_lanes(Layout::List, |lanes| {
            let size = |spools: &[Spool]| spools.iter().map(|spool| spool.size).sum();
            lanes
                .map(|(lane, spools)| (lane.name.clone(), size(spools)))
                .collect()
        })
    }

    /// What a value adds to the size of its list.
    pub(crate) fn weight(&self, value: &[u8]) -> u64 {
        self.output.weight(list_message(&[]).size() + value.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.output
            .with_lanes(Layout::List, |lanes| lanes.next().is_none())
    }

    pub(crate) fn contains(&self, list: &str) -> bool {
        !self.spools_of(list).is_empty()
    }

    /// Appends each value to its list, and returns when all are durable. After an error some lists may have theirs. With
    /// `in_flight`, the values are of one list, and replace the first of those messages.
    pub(crate) async fn append(
        &self,
        values: &[(String, Vec<u8>)],
        in_flight: Option<&InFlight>,
    ) -> Result<(), NotStored> {
        let lists = BTreeSet::from_iter(values.iter().map(|(list, _)| list));
        let least = self.last_id(lists).unwrap_or(0).max(wall_ns() / 1000);
        self.last_id.fetch_max(least, Relaxed);
        let first_id = self.last_id.fetch_add(values.len() as u64, Relaxed) + 1;
        let numbered = (first_id..).zip(values);
        let numbered = Vec::from_iter(numbered.map(|(id, (list, value))| (&**list, id, &**value)));
        self.insert(numbered, in_flight).await
    }

    /// Appends values of another list, which ascend. They keep their ids unless the list has later ones.
    pub(crate) async fn copy(&self, values: &[Value], list: &str) -> Result<(), NotStored> {
        let first_id = values.first().map(|first| first.id);
        if self.last_id([list]) < first_id {
            let numbered = values
                .iter()
                .map(|value| (list, value.id, &**value.bytes()));
            return self.insert(numbered.collect(), None).await;
        }
        let copies = Vec::from_iter(
            values
                .iter()
                .map(|value| (list.to_owned(), value.bytes().to_vec())),
        );
        self.append(&copies, None).await
    }

    /// As [`Self::append`], for values that have ids already. Those of one list must ascend.
    pub(crate) async fn insert(
        &self,
        values: Vec<(&str, u64, &[u8])>,
        in_flight: Option<&InFlight>,
    ) -> Result<(), NotStored> {
        let mut by_list = BTreeMap::<_, Vec<_>>::new();
        for (list, id, value) in values {
            by_list
                .entry(Lane::new(Layout::List, list))
                .or_default()
                .push((id, list_message(value)));
        }
        let mut appends = Vec::new();
        for (lane, messages) in by_list {
            appends.push(self.spools.append(&self.output, lane, messages, in_flight));
        }
        try_join_all(appends).await.map(drop)
    }

    /// The first values of these lists within `ids`, until they reach the count or the bytes of `most`.
    pub(crate) async fn read(
        &self,
        lists: &[Arc<str>],
        ids: RangeInclusive<u64>,
        most: Size,
    ) -> anyhow::Result<Vec<Value>> {
        let mut spools = Vec::from_iter(lists.iter().flat_map(|list| self.spools_of(list)));
        spools.sort_by_key(|spool| spool.first_seq);
        let (mut values, mut last_id) = (Vec::new(), *ids.end());
        for spool in spools {
            let (spool, mut from) = (Arc::new(spool), *ids.start());
            while from.max(spool.first_seq) <= last_id.min(spool.last_seq) {
                let read = self.spools.read(&spool, from, true).await;
                let (page, next) = read.context("they are moving to another node; try again")?;
                values.extend(page.into_iter().filter(|value| value.id <= last_id));
                last_id = keep_first(&mut values, most).unwrap_or(last_id);
                from = next;
            }
        }
        Ok(values)
    }

    /// Removes the first values of these lists within `ids`, until they free `bytes` of room. Returns their ids.
    pub(crate) async fn remove(
        &self,
        lists: &[Arc<str>],
        ids: RangeInclusive<u64>,
        mut bytes: u64,
    ) -> anyhow::Result<Vec<u64>> {
        let (_removing, mut removed) = (self.removing.lock().await, Vec::new());
        while bytes > 0 {
            let most = Size {
                bytes: bytes.min(STEP.bytes),
                ..STEP
            };
            let mut values = self.read(lists, ids.clone(), most).await?;
            if values.is_empty() {
                break;
            }
            values.retain(|value| {
                let is_due = bytes > 0;
                bytes = bytes.saturating_sub(self.output.weight(value.message.size()));
                is_due
            });
            removed.extend(values.iter().map(|value| value.id));
            self.spools.remove(values).await;
        }
        Ok(removed)
    }

    /// Removes those of a list's `done` values, which ascend, that are still there.
    pub(crate) async fn remove_each(&self, list: &Arc<str>, done: &[Value]) -> anyhow::Result<()> {
        let _removing = self.removing.lock().await;
        self.spools.remove(self.present(list, done).await?).await;
        Ok(())
    }

    /// Those of `values`, which ascend, that are in the list. Others may have come between them with a spool of another node.
    pub(crate) async fn present(
        &self,
        list: &Arc<str>,
        values: &[Value],
    ) -> anyhow::Result<Vec<Value>> {
        let (Some(first), Some(last)) = (values.first(), values.last()) else {
            return Ok(Vec::new());
        };
        let (lists, mut from, mut found) = (std::slice::from_ref(list), first.id, Vec::new());
        while let page = self.read(lists, from..=last.id, STEP).await?
            && let Some(end) = page.last()
        {
            from = end.id + 1;
            found.extend(page.into_iter().filter(|value| {
                let later = &values[values.partition_point(|known| known.id < value.id)..];
                let mut same = later.iter().take_while(|known| known.id == value.id);
                // spools that have come from several nodes may have one id twice
                same.any(|known| known.spool.id == value.spool.id)
            }));
        }
        Ok(found)
    }

    /// Returns when the removals so far are durable, or false.
    pub(crate) async fn commit(&self) -> bool {
        self.spools.commit().await
    }

    /// No value of these lists has a higher id.
    pub(crate) fn last_id(&self, lists: impl IntoIterator<Item: AsRef<str>>) -> Option<u64> {
        let spools = (lists.into_iter()).flat_map(|list| self.spools_of(list.as_ref()));
        spools.map(|spool| spool.last_seq).max()
    }

    fn spools_of(&self, list: &str) -> Vec<Spool> {
        self.output.spools(&Lane::new(Layout::List, list))
    }
}

/// Sorts the values, and drops those behind the one that reaches `most`. Returns the id of that one.
fn keep_first(values: &mut Vec<Value>, most: Size) -> Option<u64> {
    values.sort_by_key(|value| value.id);
    let mut size = Size::default();
    let last = values.iter().position(|value| {
        size.count += 1;
        size.bytes += value.bytes().len() as u64;
        size.count >= most.count || size.bytes >= most.bytes
    })?;
    values.truncate(last + 1);
    Some(values[last].id)
}
