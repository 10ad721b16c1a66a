// SPDX-License-Identifier: Apache-2.0
//! Writes YAML for people to edit: keys stay in order, every text is quoted, and a list item can be commented out.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(super) struct Map(Vec<(&'static str, Node)>);

pub(super) enum Node {
    /// YAML that fits behind its key.
    Inline(String),
    Map(Map),
    List(Vec<Item>),
}

pub(super) struct Item {
    pub(super) block: Map,
    pub(super) is_commented_out: bool,
}

impl Map {
    /// Adds a key that is not there yet. Dots in `path` separate nested blocks.
    pub(super) fn set(&mut self, path: &'static str, value: impl Into<Node>) {
        let Some((key, rest)) = path.split_once('.') else {
            return self.0.push((path, value.into()));
        };
        if let Some((_, Node::Map(block))) = self.0.iter_mut().find(|(name, _)| *name == key) {
            return block.set(rest, value);
        }
        let mut block = Self::default();
        block.set(rest, value);
        self.0.push((key, Node::Map(block)));
    }

    pub(super) fn set_some(&mut self, path: &'static str, value: Option<impl Into<Node>>) {
        if let Some(value) = value {
            self.set(path, value);
        }
    }
}

impl Display for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(key, node)| {
            let nested = match node {
                Node::Inline(text) => return writeln!(f, "{key}: {text}"),
                Node::Map(block) => block.to_string(),
                Node::List(items) => items.iter().map(Item::to_string).collect(),
            };
            writeln!(f, "{key}:")?;
            nested.lines().try_for_each(|line| writeln!(f, "  {line}"))
        })
    }
}

impl Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hash = if self.is_commented_out { "# " } else { "" };
        for (index, line) in self.block.to_string().lines().enumerate() {
            writeln!(f, "{hash}{} {line}", if index == 0 { '-' } else { ' ' })?;
        }
        Ok(())
    }
}

impl From<Map> for Item {
    fn from(block: Map) -> Self {
        Self {
            block,
            is_commented_out: false,
        }
    }
}

impl Node {
    pub(super) fn texts(texts: &[impl AsRef<str>]) -> Self {
        let texts: Vec<_> = texts.iter().map(|text| quoted(text.as_ref())).collect();
        Self::Inline(format!("[{}]", texts.join(", ")))
    }
}

impl From<&str> for Node {
    fn from(text: &str) -> Self {
        Self::Inline(quoted(text))
    }
}

impl From<String> for Node {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<PathBuf> for Node {
    fn from(path: PathBuf) -> Self {
        literal_path(&path).into()
    }
}

impl From<bool> for Node {
    fn from(is_on: bool) -> Self {
        Self::Inline(is_on.to_string())
    }
}

impl From<i64> for Node {
    fn from(number: i64) -> Self {
        Self::Inline(number.to_string())
    }
}

/// An absolute path in which the settings expand no variable.
pub(super) fn literal_path(path: &Path) -> String {
    path.to_string_lossy().replace('$', "$$")
}

pub(super) fn comment(text: &str) -> String {
    text.lines()
        .map(|line| format!("# {}\n", printable(line)))
        .collect()
}

fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        printable(&text.replace('\\', "\\\\").replace('"', "\\\""))
    )
}

/// Escapes the characters that YAML forbids or takes for the end of a line.
fn printable(text: &str) -> String {
    let escape =
        |c: char| match c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) {
            true => format!("\\u{:04x}", u32::from(c)),
            false => c.to_string(),
        };
    text.chars().map(escape).collect()
}
