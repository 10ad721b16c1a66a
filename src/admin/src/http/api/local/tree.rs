// SPDX-License-Identifier: Apache-2.0
//! This node's topic tree, written as JSON while it is read.
//!
//! Filters are stored in no order, so the tree is read in passes. Each pass scans the shards and keeps the next
//! [`PASS_PATHS_MAX`] paths in tree order. A node's count is written after its children, when it is known.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_codec::namespace::MARKERS;
use corqtt_port::inspect::{LEVEL_SEPARATOR, TreeCursor, TreeEntry, TreeWindow};
use corqtt_shards::Probe;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::IntoParams;

use crate::http::api::request::NodeRequest;
use crate::http::api::stream::{self, JsonWriter};
use crate::http::error::Failure;
use crate::http::sources::Sources;

const PASS_PATHS_MAX: usize = 200_000;
/// The largest tree that is built in memory, for a peer or for the cache.
const WHOLE_BYTES_MAX: usize = 4 << 20;

/// The tree is written as JSON in the first place, and nodes only pass it on.
pub(crate) const TOPICS: NodeRequest<Cut, Value> =
    NodeRequest::scan("Topics", |sources, cut| Box::pin(whole(sources, cut)));

/// The part of the topic tree to return.
#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Cut {
    /// The path of a subtree.
    root: Option<String>,
    /// Levels below the root.
    depth: Option<usize>,
    /// Children of each node. A node that has more gets `more: true`.
    limit: Option<usize>,
}

impl Cut {
    /// Whether the answer is small for a table of any size.
    pub(crate) fn is_small(&self) -> bool {
        self.depth.is_some_and(|depth| depth <= 1) && self.limit.is_some_and(|limit| limit <= 1000)
    }
}

async fn whole(sources: &Arc<Sources>, cut: &Cut) -> Result<Value, Failure> {
    let too_large = || {
        Failure::conflict(
            "the topic tree is too large for one answer; cut it with root, depth and limit",
        )
    };
    let mut chunks = stream::chunks(|out| write(sources.clone(), cut.clone(), out));
    let mut text = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        text.extend_from_slice(&chunk?);
        if text.len() > WHOLE_BYTES_MAX {
            return Err(too_large());
        }
    }
    // The parser limits nesting.
    serde_json::from_slice(&text).map_err(|_| too_large())
}

pub(crate) async fn write(
    sources: Arc<Sources>,
    cut: Cut,
    out: JsonWriter,
) -> Result<JsonWriter, Failure> {
    let root = cut.root.filter(|root| !root.is_empty());
    let limit = cut.limit.unwrap_or(usize::MAX);
    let is_whole_tenant = root.is_none() && sources.scope.namespace().is_some();
    let qualified = root.as_deref().map(|root| sources.scope.subject(root));
    let mut window = TreeWindow {
        root: qualified.transpose()?,
        depth: cut.depth.unwrap_or(usize::MAX),
        ..TreeWindow::default()
    };
    // One level needs the root's own entry, its children, and one more to see that there are more.
    let paths_max = if window.depth == 1 {
        limit.saturating_add(2).min(PASS_PATHS_MAX)
    } else {
        PASS_PATHS_MAX
    };
    let mut tree = TreeWriter::new(out, root, limit);
    loop {
        let (paths, subscribers) = match is_whole_tenant {
            true => pass_through_tenant(&sources, &window, paths_max).await?,
            false => scan_window(&sources, &window, paths_max).await?,
        };
        for (key, entry) in &paths {
            tree.add(key, *entry).await?;
        }
        if paths.len() < paths_max || tree.is_full() {
            return Ok(tree.finish(subscribers));
        }
        window.after = paths.into_keys().next_back();
    }
}

/// As [`scan_window`]. A tenant has two subtrees, since its `$` topics are kept apart.
async fn pass_through_tenant(
    sources: &Sources,
    window: &TreeWindow,
    paths_max: usize,
) -> Result<(BTreeMap<Box<str>, TreeEntry>, u64), Failure> {
    let (mut paths, mut subscribers) = (BTreeMap::<Box<str>, TreeEntry>::new(), 0);
    for marker in MARKERS {
        let root = [marker, sources.scope.namespace().unwrap_or_default()].concat();
        let window = TreeWindow {
            root: Some(root.into()),
            ..window.clone()
        };
        let (found, count) = scan_window(sources, &window, paths_max).await?;
        for (key, entry) in found {
            paths.entry(key).or_default().merge(entry);
        }
        subscribers += count;
    }
    Ok((paths.into_iter().take(paths_max).collect(), subscribers))
}

/// The first `paths_max` paths of the window, and the number of all subscriptions under its root.
async fn scan_window(
    sources: &Sources,
    window: &TreeWindow,
    paths_max: usize,
) -> Result<(BTreeMap<Box<str>, TreeEntry>, u64), Failure> {
    let mut paths = BTreeMap::<Box<str>, TreeEntry>::new();
    let mut subscribers = 0;
    for shard in 0..sources.shards.count() {
        let mut cursor = Some(TreeCursor::Filters(0));
        while let Some(from) = cursor.take() {
            let last = paths
                .keys()
                .next_back()
                .filter(|_| paths.len() == paths_max);
            let window = TreeWindow {
                until: last.cloned(),
                ..window.clone()
            };
            let probe = |to| Probe::Tree(window, from, to);
            let slice = sources.shards.ask(shard, probe).await?;
            for (key, entry) in slice.entries {
                paths.entry(key).or_default().merge(entry);
                if paths.len() > paths_max {
                    paths.pop_last();
                }
            }
            subscribers += slice.subscribers;
            cursor = slice.next;
        }
    }
    Ok((paths, subscribers))
}

/// A node whose JSON object is not closed yet.
#[derive(Debug, Default)]
struct Open {
    name: String,
    entry: TreeEntry,
    children: usize,
    /// The limit has left out children.
    has_more: bool,
}

/// Writes paths that arrive in tree order.
#[derive(Debug)]
struct TreeWriter {
    out: JsonWriter,
    root: Option<String>,
    limit: usize,
    /// From the root down; never empty.
    open: Vec<Open>,
}

impl TreeWriter {
    fn new(out: JsonWriter, root: Option<String>, limit: usize) -> Self {
        let last_level = root.as_deref().and_then(|root| root.rsplit('/').next());
        let name = last_level.unwrap_or_default().to_owned();
        let mut tree = Self {
            out,
            root,
            limit,
            open: Vec::new(),
        };
        tree.begin(name);
        tree
    }

    /// No further child of the root will be written.
    fn is_full(&self) -> bool {
        self.open[0].has_more
    }

    async fn add(&mut self, key: &str, entry: TreeEntry) -> Result<(), Failure> {
        let levels: Vec<_> = key.split(LEVEL_SEPARATOR).skip(1).collect();
        let shared = self.open[1..]
            .iter()
            .zip(&levels)
            .take_while(|(open, level)| open.name == **level)
            .count();
        while self.open.len() > shared + 1 {
            self.end();
        }
        for level in &levels[shared..] {
            let limit = self.limit;
            let parent = self.last();
            if parent.children == limit {
                parent.has_more = true;
                parent.entry.subscribers += entry.subscribers;
                return Ok(());
            }
            parent.children += 1;
            let is_first = parent.children == 1;
            self.out
                .raw(if is_first { r#","children":["# } else { "," });
            self.begin((*level).to_owned());
            self.out.flush_if_full().await?;
        }
        self.last().entry.merge(entry);
        Ok(())
    }

    fn finish(mut self, subscribers: u64) -> JsonWriter {
        while self.open.len() > 1 {
            self.end();
        }
        // The passes may have ended before the last child.
        self.last().entry.subscribers = subscribers;
        self.end();
        self.out
    }

    fn last(&mut self) -> &mut Open {
        self.open.last_mut().expect("the root stays open")
    }

    fn begin(&mut self, name: String) {
        self.out.raw(r#"{"name":"#);
        self.out.value(&name);
        self.open.push(Open {
            name,
            ..Open::default()
        });
        let below = self.open[1..].iter().map(|open| open.name.as_str());
        let path: Vec<_> = self.root.as_deref().into_iter().chain(below).collect();
        self.out.raw(r#","full_path":"#);
        self.out.value(&path.join("/"));
    }

    fn end(&mut self) {
        let Some(node) = self.open.pop() else { return };
        let TreeEntry {
            subscribers,
            has_retained,
            is_cut,
        } = node.entry;
        let has_children = is_cut || node.has_more || node.children > 0;
        let children_end = if node.children > 0 { "]" } else { "" };
        let more = if node.has_more { r#","more":true"# } else { "" };
        self.out.raw(&format!(
            r#"{children_end},"subscriber_count":{subscribers},"has_retained":{has_retained},"has_children":{has_children}{more}}}"#
        ));
        if let Some(parent) = self.open.last_mut() {
            parent.entry.subscribers += subscribers;
        }
    }
}
