// SPDX-License-Identifier: Apache-2.0
//! Maps the YAML tree of a settings file to rows of the table, and records the line of each value.
//!
//! An unknown or repeated key is a problem; only top-level `x-` keys are skipped. A setting whose value is null, `[]`
//! or `{}` counts as absent.

use super::error::Problem;
use super::nearest::nearest_key;
use super::syntax::{Content, Node, parse};
use super::table;
use super::value::Raw;

/// One setting from the file. `index` is its row in the table.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) index: usize,
    pub(super) raw: Raw,
    pub(super) line: usize,
}

/// The settings of the whole file, or of one item in a list of blocks.
#[derive(Debug, Default)]
pub(super) struct Scope {
    pub(super) entries: Vec<Entry>,
    pub(super) items: Vec<Item>,
    /// Whether the file has the key `cluster`, even without anything below it.
    pub(super) has_cluster_block: bool,
}

/// One block of a list such as `mqtt.listeners`.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) list: &'static str,
    pub(super) line: usize,
    pub(super) scope: Scope,
}

/// Reads the text of a settings file. `file` is its name in problems.
pub(super) fn read(text: &str, file: &str, problems: &mut Vec<Problem>) -> Scope {
    let mut scope = Scope::default();
    match parse(text) {
        Ok(Some(root)) => Walk { file, problems }.root(root, &mut scope),
        Ok(None) => {}
        Err(error) => problems.push(Problem::file(file, error.line, error.text)),
    }
    scope
}

/// Sorts the nodes of a document into settings.
struct Walk<'a> {
    file: &'a str,
    problems: &'a mut Vec<Problem>,
}

impl Walk<'_> {
    fn root(&mut self, root: Node, scope: &mut Scope) {
        match root.content {
            Content::Map(pairs) => {
                scope.has_cluster_block = pairs.iter().any(|(key, _)| key == "cluster");
                self.read_block("", pairs, scope);
            }
            _ => self.refuse(root.line, "a settings file is a block of keys".to_owned()),
        }
    }

    /// Takes the keys of the block at `path` ("" is the whole file, else it ends with a dot).
    fn read_block(&mut self, path: &str, pairs: Vec<(String, Node)>, scope: &mut Scope) {
        for (name, node) in pairs {
            let key = format!("{path}{name}");
            if let Some(index) = table::index_of_key(&key) {
                self.entry(&key, index, node, &mut scope.entries);
            } else if let Some(list) = table::lists().find(|list| *list == key) {
                self.list(list, node, &mut scope.items);
            } else if is_block(&key) {
                match node.content {
                    Content::Map(pairs) => self.read_block(&format!("{key}."), pairs, scope),
                    content if content.is_empty() => {}
                    _ => {
                        self.refuse(node.line, format!("{key} is a block of keys, not a value"));
                    }
                }
            } else {
                let near = match nearest_key(&key) {
                    Some(path) => format!("the nearest known key is {}", path.replace("[]", "")),
                    None => "configs/SETTINGS.md lists the keys".to_owned(),
                };
                let mut key = key.replace("[]", "");
                // in `password:a: b` a part of the secret is read as a key
                key.truncate(key.find(':').map_or(key.len(), |at| at + 1));
                let key = key.escape_debug();
                self.refuse(node.line, format!("unknown key {key}; {near}"));
            }
        }
    }

    fn entry(&mut self, key: &str, index: usize, node: Node, entries: &mut Vec<Entry>) {
        let line = node.line;
        let is_blank = match &node.content {
            Content::Scalar(text) => text.trim().is_empty(),
            other => other.is_empty(),
        };
        // a template without its value must not mean no tenant
        if is_blank && key.ends_with("].tenant") {
            return self.refuse(
                line,
                format!(
                    "{} is empty; name a tenant, or remove the line",
                    key.replace("[]", "")
                ),
            );
        }
        let raw = match node.content {
            // comqtt's own files leave values out to mean the default
            Content::Null { .. } => return,
            Content::Scalar(text) => Some(Raw::Scalar(text)),
            content if content.is_empty() => return,
            Content::List(items) => items
                .into_iter()
                .map(Node::scalar)
                .collect::<Option<_>>()
                .map(Raw::List),
            Content::Map(pairs) => pairs
                .into_iter()
                .map(|(name, node)| match node.content {
                    // the only block whose values may be lists
                    Content::List(items) if key == "sinks[].only.equals" && !items.is_empty() => {
                        let texts = items.into_iter().map(Node::scalar);
                        Some((name, texts.collect::<Option<Vec<_>>>()?.join("\n")))
                    }
                    _ => Some((name, node.scalar()?)),
                })
                .collect::<Option<_>>()
                .map(Raw::Map),
        };
        match raw {
            Some(raw) => {
                // a setting may be written twice, as under its key and its alias: report both lines, and do not pick one
                if let Some(earlier) = entries.iter().find(|entry| entry.index == index) {
                    let first = earlier.line;
                    self.refuse(line, format!("{key} is there twice, first in line {first}"));
                } else {
                    entries.push(Entry { index, raw, line });
                }
            }
            None => self.refuse(line, format!("{key} takes texts, not blocks")),
        }
    }

    fn list(&mut self, list: &'static str, node: Node, found: &mut Vec<Item>) {
        let name = list.replace("[]", "");
        let items = match node.content {
            Content::List(items) => items,
            content if content.is_empty() => return,
            _ => return self.refuse(node.line, format!("{name} is a list of blocks")),
        };
        for Node { line, content } in items {
            let Content::Map(pairs) = content else {
                self.refuse(line, format!("each item of {name} is a block of keys"));
                continue;
            };
            let mut scope = Scope::default();
            self.read_block(&format!("{list}[]."), pairs, &mut scope);
            found.push(Item { list, line, scope });
        }
    }

    fn refuse(&mut self, line: usize, text: String) {
        self.problems.push(Problem::file(self.file, line, text));
    }
}

impl Node {
    fn scalar(self) -> Option<String> {
        match self.content {
            Content::Scalar(text) => Some(text),
            Content::Null { .. } => Some(String::new()),
            Content::List(_) | Content::Map(_) => None,
        }
    }
}

/// Whether some setting lies below this path.
fn is_block(path: &str) -> bool {
    table::keys().any(|key| {
        key.strip_prefix(path)
            .is_some_and(|rest| rest.starts_with('.'))
    })
}
