// SPDX-License-Identifier: Apache-2.0
//! What the operator has changed in the folders of all present nodes, so that a new node gets it too.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corqtt_settings::side_file::{read_text, tree};
use serde_json::Value;

use super::files::{Access, NewFiles};
use super::node_settings::{self, CLUSTER_FILE, MQTT_USERS, NODE_FILE};
use super::record::{Node, Record};

/// These name a node, or change with each node that is added.
const OWN_KEYS: [&str; 5] = [
    "cluster.node-name",
    "cluster.bind-addr",
    "cluster.bind-port",
    "cluster.members",
    "cluster.raft-bootstrap",
];
/// A broker that runs in its folder writes this.
const DATA_FOLDER: &str = "data";
const FILE_BYTES_MAX: u64 = 16 << 20;

/// One value of a node's file: as `init` has written it, and as it is now. Null stands for a missing key.
type Change<'a> = (&'a Value, &'a Value);

pub(super) struct Edits {
    includes: bool,
    folders: Vec<PathBuf>,
    files: Vec<(Value, Value)>,
    /// The keys and files in which the present nodes differ.
    differing: BTreeSet<String>,
}

impl Edits {
    /// Passes over a folder that is gone.
    pub(super) fn read(
        directory: &Path,
        record: &Record,
        present: &[Node],
    ) -> anyhow::Result<Self> {
        let includes = directory.join(CLUSTER_FILE).exists();
        let (mut folders, mut files) = (Vec::new(), Vec::new());
        for node in present {
            let folder = directory.join(&node.name);
            let path = folder.join(NODE_FILE);
            let text = match read_text(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.with_context(|| format!("cannot read {}", path.display()))?,
            };
            let now = tree(&text).with_context(|| {
                let shown = path.display();
                format!("{shown} is not YAML; corqtt --check --conf={shown} names the line")
            })?;
            let written = tree(&node_settings::of_node(record, node, includes));
            files.push((written.unwrap_or_default(), now));
            folders.push(folder);
        }
        Ok(Self {
            includes,
            folders,
            files,
            differing: BTreeSet::new(),
        })
    }

    /// The settings file of a new node.
    pub(super) fn settings(&mut self, record: &Record, node: &Node) -> String {
        let text = node_settings::of_node(record, node, self.includes);
        let plain = tree(&text).unwrap_or_default();
        let changes = Vec::from_iter(self.files.iter().map(|(written, now)| (written, now)));
        let merged = merge("", &plain, &changes, &mut self.differing);
        if merged == plain {
            return text;
        }
        let mut text = format!(
            "# The settings of {}, with the edits that all other nodes have; SETTINGS.md has all keys.\n",
            node.name
        );
        write_yaml(&merged, "", &mut text);
        text + "\n"
    }

    /// The users file, if all present folders have the same. It may have edits, such as a top-level `acl`.
    pub(super) fn mqtt_users(&self) -> Option<String> {
        let mut texts = self
            .folders
            .iter()
            .map(|folder| read_text(&folder.join(MQTT_USERS)).ok());
        let first = texts.next()??;
        texts
            .all(|text| text.as_ref() == Some(&first))
            .then_some(first)
    }

    /// Copies the files in `subfolder` that are the same on all present nodes, and that the new node lacks.
    pub(super) fn copy_files(
        &mut self,
        files: &mut NewFiles,
        node: &Node,
        subfolder: &Path,
    ) -> anyhow::Result<()> {
        let folders = self.folders.clone();
        let Some((first, others)) = folders.split_first() else {
            return Ok(());
        };
        let from = first.join(subfolder);
        let unreadable = |path: &Path| format!("cannot read {}", path.display());
        for entry in fs::read_dir(&from).with_context(|| unreadable(&from))? {
            let entry = entry.with_context(|| unreadable(&from))?;
            let (path, name) = (entry.path(), subfolder.join(entry.file_name()));
            let to = Path::new(&node.name).join(&name);
            let exists = files.directory().join(&to).exists();
            if [DATA_FOLDER, CLUSTER_FILE]
                .iter()
                .any(|file| name == Path::new(file))
                || others.iter().any(|folder| !folder.join(&name).exists())
            {
                continue;
            } else if entry.file_type()?.is_dir() {
                if !exists {
                    files.create_folder(&to)?;
                }
                self.copy_files(files, node, &name)?;
            } else if let Ok(about) = fs::metadata(&path)
                && !exists
                && about.is_file()
                && about.len() <= FILE_BYTES_MAX
            {
                let content = fs::read(&path).with_context(|| unreadable(&path))?;
                let is_same = |folder: &PathBuf| {
                    fs::read(folder.join(&name)).is_ok_and(|bytes| bytes == content)
                };
                let access = match about.mode() & 0o004 {
                    0 => Access::Private,
                    _ => Access::Public,
                };
                if others.iter().all(is_same) {
                    files.create(&to, &content, access)?;
                } else {
                    self.differing
                        .insert(format!("the file {}", name.display()));
                }
            }
        }
        Ok(())
    }

    /// A line for the operator, if the present nodes differ.
    pub(super) fn warning(&self) -> Option<String> {
        let keys = Vec::from_iter(self.differing.iter().map(String::as_str)).join(", ");
        (!keys.is_empty()).then(|| {
            format!("The present nodes differ in {keys}. The new folder has none of these; add those that it needs.")
        })
    }
}

/// `plain`, with the changes that all nodes have in common.
fn merge(
    key: &str,
    plain: &Value,
    changes: &[Change<'_>],
    differing: &mut BTreeSet<String>,
) -> Value {
    if OWN_KEYS.contains(&key) || changes.iter().all(|(written, now)| written == now) {
        return plain.clone();
    }
    let first = changes[0].1;
    let length = |list: &Value| list.as_array().map(Vec::len);
    if changes.iter().all(|(_, now)| now.is_object()) {
        let maps = changes.iter().map(|(_, now)| *now).chain([plain]);
        let names = maps.filter_map(Value::as_object).flat_map(|map| map.keys());
        let of_name = |name: &String| {
            let inner = Vec::from_iter(changes.iter().map(|(was, now)| (&was[name], &now[name])));
            let key = format!("{key}.{name}");
            let value = merge(key.trim_start_matches('.'), &plain[name], &inner, differing);
            (!value.is_null()).then(|| (name.clone(), value))
        };
        BTreeSet::from_iter(names)
            .into_iter()
            .filter_map(of_name)
            .collect()
    } else if let Some(count) = length(first)
        && changes.iter().all(|(_, now)| length(now) == Some(count))
    {
        let of_index = |at: usize| {
            let inner = Vec::from_iter(changes.iter().map(|(was, now)| (&was[at], &now[at])));
            merge(&format!("{key}[{at}]"), &plain[at], &inner, differing)
        };
        (0..count)
            .map(of_index)
            .filter(|item| !item.is_null())
            .collect()
    } else if changes.iter().all(|(_, now)| *now == first) {
        first.clone()
    } else {
        differing.insert(key.to_owned());
        plain.clone()
    }
}

/// Writes blocks, each line after a line break. A scalar in JSON is also one in YAML.
fn write_yaml(value: &Value, indent: &str, to: &mut String) {
    let is_bare = |name: &str| {
        name.chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    let entries: Vec<(String, &Value)> = match value {
        Value::Object(map) if !map.is_empty() => {
            let label = |name: &str| match is_bare(name) {
                true => format!("{name}:"),
                false => format!("{}:", Value::from(name)),
            };
            map.iter()
                .map(|(name, value)| (label(name), value))
                .collect()
        }
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(|item| ("-".to_owned(), item)).collect()
        }
        scalar => return to.push_str(&format!(" {scalar}")),
    };
    for (label, inner) in entries {
        let _ = write!(to, "\n{indent}{label}");
        write_yaml(inner, &format!("{indent}  "), to);
    }
}
