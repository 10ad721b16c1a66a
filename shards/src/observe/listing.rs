// SPDX-License-Identifier: Apache-2.0
//! One bounded step of each listing of filters and retained messages.

use std::collections::BTreeSet;

use corqtt_codec::TopicFilter;
use corqtt_codec::namespace::{self, GROUP_ADDRESS_PREFIX};
use corqtt_port::inspect::{
    LEVEL_SEPARATOR, Scan, Scanned, Search, TreeCursor, TreeEntry, TreeSlice, TreeWindow,
};
use corqtt_topics::{Cursor, Partition, Retained, RouteIndex, Stamped, StreamSet, is_node_local};

use crate::observe::probe::{RetainedSearch, RetainedSlice};

/// One step of a listing stops at this [`Cost`]. Looking at a short row costs 1 to 3, and a unit is some 20 to 100
/// nanoseconds.
const STEP_COST_MAX: usize = 4096;
/// The cost of copying a short row, or of counting its subscribers.
pub(crate) const COPY_COST: usize = 4;
/// The cost of reading a short filter from the route index.
const INDEX_ROW_COST: usize = 3;
const BYTES_PER_COST: usize = 64;
/// The cost of a topic that the search for a filter examines, with those that it passes over.
const CANDIDATE_COST: usize = 4;

/// What a step has cost so far.
#[derive(Debug, Default)]
pub(crate) struct Cost(usize);

impl Cost {
    pub(crate) const fn add(&mut self, rows: usize, bytes: usize) {
        self.0 += rows + bytes / BYTES_PER_COST;
    }

    pub(crate) const fn is_spent(&self) -> bool {
        self.0 >= STEP_COST_MAX
    }

    /// The cost in a turn's units of work.
    pub(crate) const fn cost(&self) -> i64 {
        self.0 as i64 / 2
    }
}

/// Counts a match, and says whether the scan asks for its row.
pub(crate) const fn is_wanted<T>(scanned: &mut Scanned<T>, scan: &Scan) -> bool {
    scanned.matched += 1;
    scanned.matched > scan.skip && (scanned.rows.len() as u64) < scan.take
}

/// Lists the filters that have subscribers on this node. With a route index, the non-shared filters come from the index, and
/// then the shared ones from the shard's own table, whose cursors are offset by `RouteIndex::CURSOR_END`.
pub(crate) fn filters(
    topics: &Partition,
    index: Option<&RouteIndex>,
    local_shards: StreamSet,
    scan: &Scan,
    hidden: &BTreeSet<Box<str>>,
    cost: &mut Cost,
) -> Scanned<Box<str>> {
    let mut scanned = Scanned {
        rows: Vec::new(),
        matched: 0,
        next: None,
    };
    let mut scratch = String::new();
    let mut add = |filter: &str, cost: &mut Cost| {
        if scan.search.finds_subject(filter, &mut scratch)
            && !hidden.contains(filter)
            && !filter.starts_with(GROUP_ADDRESS_PREFIX)
            && is_wanted(&mut scanned, scan)
        {
            cost.add(COPY_COST, 0);
            scanned.rows.push(filter.into());
        }
    };
    let (mut from, mut offset, mut next) = (scan.from, 0, None);
    if let Some(index) = index {
        while from < RouteIndex::CURSOR_END && !cost.is_spent() {
            let filters;
            (filters, from) = index.list(from, local_shards);
            cost.add(1, 0);
            for filter in filters {
                cost.add(INDEX_ROW_COST, filter.len());
                add(&filter, cost);
            }
        }
        if from < RouteIndex::CURSOR_END {
            scanned.next = Some(from);
            return scanned;
        }
        offset = RouteIndex::CURSOR_END;
        from = (from - offset).max(Partition::FIRST_GROUP_CURSOR);
    }
    for row in topics.list(from) {
        if cost.is_spent() {
            next = Some(offset + row.cursor);
            break;
        }
        cost.add(1, row.filter.len());
        if row.subscribers > 0 || row.elsewhere & local_shards.low_bits() != 0 {
            add(row.filter, cost);
        }
    }
    Scanned { next, ..scanned }
}

pub(crate) fn retained(
    retained: &Retained,
    from: &str,
    search: &RetainedSearch,
    now_ms: u64,
    cost: &mut Cost,
) -> RetainedSlice {
    let (messages, next) = match search {
        RetainedSearch::Text(text) => retained_with_text(retained, from, text, now_ms, cost),
        RetainedSearch::Filter(filter) => retained_matching(retained, from, filter, now_ms, cost),
    };
    let with_seconds = |(message, stamp): Stamped| (message, stamp.time / 1_000_000_000);
    RetainedSlice {
        messages: messages.into_iter().map(with_seconds).collect(),
        next,
        total: (retained.of_clients() - retained.in_tenants()) as u64,
    }
}

fn retained_matching(
    retained: &Retained,
    from: &str,
    filter: &str,
    now_ms: u64,
    cost: &mut Cost,
) -> (Vec<Stamped>, Option<Box<str>>) {
    let (mut messages, mut cursor) = (Vec::new(), Cursor::before(from));
    let (filter, work_max) = (TopicFilter::trusted(filter), STEP_COST_MAX / CANDIDATE_COST);
    let is_over = retained.page(filter, &mut cursor, work_max, now_ms, &mut messages);
    cost.add(STEP_COST_MAX, 0);
    messages.retain(|(message, _)| !is_node_local(&message.topic));
    (messages, (!is_over).then(|| cursor.topic().into()))
}

fn retained_with_text(
    retained: &Retained,
    from: &str,
    search: &Search,
    now_ms: u64,
    cost: &mut Cost,
) -> (Vec<Stamped>, Option<Box<str>>) {
    let (mut messages, mut next, mut scratch) = (Vec::new(), None, String::new());
    let mut rows = retained.list(from, now_ms);
    while let Some((topic, live)) = rows.next() {
        if cost.is_spent() {
            next = Some(topic.into());
            break;
        }
        cost.add(2, topic.len());
        if namespace::of_subject(topic) != search.namespace() {
            let Some(from) = next_in(search.namespace(), topic) else {
                break;
            };
            rows = retained.list(&from, now_ms);
        } else if let Some((message, stamp)) = live
            && !is_node_local(topic)
            && search.finds_subject(topic, &mut scratch)
        {
            cost.add(COPY_COST, 0);
            messages.push((message.clone(), stamp));
        }
    }
    (messages, next)
}

/// Where the topics of a namespace, or those outside all, go on behind a topic that is not among them.
fn next_in(own: Option<&str>, topic: &str) -> Option<String> {
    match own {
        Some(own) => namespace::MARKERS
            .map(|marker| format!("{marker}{own}/"))
            .into_iter()
            .find(|first| **first > *topic),
        // `0` is the character after `/`
        None => topic.get(..2).map(|marker| format!("{marker}0")),
    }
}

/// One step through the topic tree.
#[derive(Debug)]
pub(crate) struct TreeStep<'a> {
    window: &'a TreeWindow,
    cost: &'a mut Cost,
    slice: TreeSlice,
    key: String,
}

impl<'a> TreeStep<'a> {
    pub(crate) fn new(window: &'a TreeWindow, cost: &'a mut Cost) -> Self {
        Self {
            window,
            cost,
            slice: TreeSlice::default(),
            key: String::new(),
        }
    }

    /// `segments_of` counts the subscribers of a filter that are no clients.
    pub(crate) fn filters(
        mut self,
        topics: &Partition,
        from: u64,
        segments_of: impl Fn(&str) -> u64,
    ) -> TreeSlice {
        self.slice.next = Some(TreeCursor::Retained(
            self.window.root.clone().unwrap_or_default(),
        ));
        for row in topics.list(from) {
            if self.cost.is_spent() {
                self.slice.next = Some(TreeCursor::Filters(row.cursor));
                break;
            }
            self.cost.add(1, row.filter.len());
            let subscribers = match row.cursor < Partition::FIRST_GROUP_CURSOR {
                true => row.subscribers,
                false => row.subscribers.saturating_sub(segments_of(row.filter)),
            };
            if subscribers > 0 && !row.filter.starts_with(GROUP_ADDRESS_PREFIX) {
                let shared = row
                    .filter
                    .strip_prefix("$share/")
                    .and_then(|rest| rest.split_once('/'));
                let filter = shared.map_or(row.filter, |(_, filter)| filter);
                let path = match namespace::of_subject(filter) {
                    Some(_) => filter.into(),
                    None => namespace::written(None, filter),
                };
                self.add(&path, subscribers, false);
            }
        }
        self.slice
    }

    pub(crate) fn retained(mut self, retained: &Retained, from: &str, now_ms: u64) -> TreeSlice {
        let root = self.window.root.as_deref().unwrap_or_default();
        let mut rows = retained.list(from, now_ms);
        while let Some((topic, live)) = rows.next().filter(|(topic, _)| topic.starts_with(root)) {
            if self.cost.is_spent() {
                self.slice.next = Some(TreeCursor::Retained(topic.into()));
                break;
            }
            self.cost.add(2, topic.len());
            if self.window.root.is_none() && namespace::without_marker(topic).is_some() {
                rows = retained.list(&next_in(None, topic).unwrap_or_default(), now_ms);
            } else if live.is_some()
                && !is_node_local(topic)
                && let Some(ancestor) = self.add(topic, 0, true)
            {
                // All other topics below that ancestor would give the same entry. `0` is the character after `/`.
                self.cost.add(4 * COPY_COST, 0);
                rows = retained.list(&format!("{ancestor}0"), now_ms);
            }
        }
        self.slice
    }

    /// Adds a path if it is in the window. If the depth cuts the path, returns the ancestor that stands for it.
    fn add<'p>(&mut self, path: &'p str, subscribers: u64, is_retained: bool) -> Option<&'p str> {
        let below = match self.window.root.as_deref() {
            None if namespace::without_marker(path).is_some() => return None,
            None => Some(path),
            Some(root) if root == path => None,
            Some(root) => Some(path.strip_prefix(root)?.strip_prefix('/')?),
        };
        self.slice.subscribers += subscribers;
        let mut levels = below.into_iter().flat_map(|below| below.split('/'));
        self.key.clear();
        for level in levels.by_ref().take(self.window.depth) {
            self.key.push(LEVEL_SEPARATOR);
            self.key.push_str(level);
        }
        let is_cut = levels.next().is_some();
        let entry = TreeEntry {
            subscribers,
            has_retained: is_retained && !is_cut,
            is_cut,
        };
        let key = self.key.as_str();
        let TreeWindow {
            after, until, root, ..
        } = self.window;
        if after.as_deref().is_none_or(|after| key > after)
            && until.as_deref().is_none_or(|until| key <= until)
        {
            match self.slice.entries.last_mut() {
                Some((last, known)) if **last == *key => known.merge(entry),
                _ => {
                    self.cost.add(COPY_COST, 0);
                    self.slice.entries.push((key.into(), entry));
                }
            }
        }
        // Without a root, the key's first separator stands for no character of the path.
        let ancestor_bytes = root.as_ref().map_or_else(
            || key.len().checked_sub(1),
            |root| Some(root.len() + key.len()),
        );
        ancestor_bytes
            .filter(|_| is_cut)
            .map(|bytes| &path[..bytes])
    }
}
