// SPDX-License-Identifier: Apache-2.0
//! Parses YAML text into a tree that knows the line of each node.
//!
//! Aliases and merge keys are expanded, within a bound. Empty documents and top-level `x-` keys, which hold anchors, are
//! skipped. No error quotes a value, which may be a secret.

use std::collections::HashMap;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span, StrInput, Tag};

/// The deepest nesting of blocks and lists that is accepted. The settings need five levels.
const DEPTH_MAX: usize = 16;
/// Anchors and aliases may copy this many nodes, plus one for each byte of the file, up to `COPIED_NODES_MAX`.
const COPIED_NODES_MIN: usize = 100_000;
const COPIED_NODES_MAX: usize = 4_000_000;
/// For the limit on copied nodes, a text counts as one more node per this many bytes.
const BYTES_PER_NODE: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) content: Content,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    /// `is_spelt`: as `null` or `~`, and not merely left empty.
    Null {
        is_spelt: bool,
    },
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Content {
    pub(super) const ABSENT: Self = Self::Null { is_spelt: false };

    /// Whether the content is null, `""`, `[]` or `{}`, the forms in which templates render an unset value.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Null { .. } => true,
            Self::Scalar(text) => text.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Map(pairs) => pairs.is_empty(),
        }
    }

    /// The content's size in nodes, and the levels of nesting below it.
    fn measure(&self) -> (usize, usize) {
        let add = |(size, height): (usize, usize), key: &str, child: &Node| {
            let (more, below) = child.content.measure();
            (
                size + more + key.len() / BYTES_PER_NODE,
                height.max(below + 1),
            )
        };
        match self {
            Self::Null { .. } => (1, 0),
            Self::Scalar(text) => (1 + text.len() / BYTES_PER_NODE, 0),
            Self::List(items) => items.iter().fold((1, 0), |sum, item| add(sum, "", item)),
            Self::Map(pairs) => pairs
                .iter()
                .fold((1, 0), |sum, (key, value)| add(sum, key, value)),
        }
    }
}

pub(super) struct YamlError {
    pub(super) line: usize,
    pub(super) text: String,
}

fn refuse<T>(line: usize, text: impl Into<String>) -> Result<T, YamlError> {
    Err(YamlError {
        line,
        text: text.into(),
    })
}

/// The file's one document; `None` if it is empty.
pub(super) fn parse(text: &str) -> Result<Option<Node>, YamlError> {
    // the parser would treat a NUL as the end of the text
    if let Some((before, _)) = text.split_once('\0') {
        return refuse(
            before.split('\n').count(),
            "a NUL byte; save the file as UTF-8 text",
        );
    }
    let mut reader = Reader {
        text,
        events: Parser::new_from_str(text),
        anchors: HashMap::new(),
        copied_nodes_left: (COPIED_NODES_MIN + text.len()).min(COPIED_NODES_MAX),
    };
    let mut root = None;
    loop {
        match reader.next()? {
            (Event::StreamEnd, _) => return Ok(root),
            (
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing,
                _,
            ) => {}
            (event, span) => {
                let mut document = reader.node(event, span, 0)?;
                if document.content.is_empty() {
                    continue;
                }
                if root.is_some() {
                    return refuse(document.line, "a second document; a settings file has one");
                }
                if let Content::Map(pairs) = &mut document.content {
                    pairs.retain(|(key, _)| !key.starts_with("x-"));
                }
                root = Some(document);
            }
        }
    }
}

/// The line on which the first key or value with `wanted` begins. A syntax error ends the search; [`parse`] reports that error.
pub(super) fn line_of_value_with(text: &str, wanted: char) -> Option<usize> {
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    events.find_map(|(event, span)| match event {
        Event::Scalar(value, ..) if value.contains(wanted) => Some(span.start.line()),
        _ => None,
    })
}

struct Reader<'text> {
    text: &'text str,
    events: Parser<'text, StrInput<'text>>,
    anchors: HashMap<usize, Content>,
    copied_nodes_left: usize,
}

impl<'text> Reader<'text> {
    fn next(&mut self) -> Result<(Event<'text>, Span), YamlError> {
        match self.events.next_event() {
            Some(event) => event.map_err(|error| self.explain(&error)),
            None => refuse(1, "not YAML: the text ends inside a block"),
        }
    }

    /// The parser's error, with the usual causes in plain words.
    fn explain(&self, error: &ScanError) -> YamlError {
        let line = error.marker().line();
        // the parser notices a non-breaking space after a colon only in a later line
        let mut earlier = self.text.lines().take(line);
        if let Some(at) = earlier.position(|source| source.contains(":\u{a0}")) {
            let text =
                "not YAML: a non-breaking space follows the colon; use a plain space".to_owned();
            return YamlError { line: at + 1, text };
        }
        let source = self
            .text
            .lines()
            .nth(line.saturating_sub(1))
            .unwrap_or_default();
        let indentation = &source[..source.len() - source.trim_start().len()];
        let cause = if indentation.contains('\t') {
            "the line is indented with a tab; use spaces"
        } else if error.info().contains("unknown anchor") {
            "an alias without an anchor above it; put a text that begins with * in quotes"
        } else {
            error.info()
        };
        YamlError {
            line,
            text: format!("not YAML: {cause}"),
        }
    }

    fn node(&mut self, event: Event<'_>, span: Span, depth: usize) -> Result<Node, YamlError> {
        let line = span.start.line();
        if depth > DEPTH_MAX {
            return refuse(line, "blocks are nested too deeply");
        }
        let (content, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                if anchor != 0 && text.is_empty() && style == ScalarStyle::Plain {
                    return refuse(
                        line,
                        "an anchor without a value; put a text that begins with & in quotes",
                    );
                }
                (
                    scalar(text.into_owned(), style, tag.as_deref(), line)?,
                    anchor,
                )
            }
            Event::SequenceStart(anchor, _) => (self.sequence(depth)?, anchor),
            Event::MappingStart(anchor, _) => (self.mapping(depth)?, anchor),
            Event::Alias(anchor) => (self.alias(anchor, line, depth)?, 0),
            _ => return refuse(line, "not YAML: a value is missing"),
        };
        if anchor != 0 {
            self.count_copy(content.measure().0, line)?;
            self.anchors.insert(anchor, content.clone());
        }
        Ok(Node { line, content })
    }

    fn alias(&mut self, anchor: usize, line: usize, depth: usize) -> Result<Content, YamlError> {
        let Some((size, height)) = self.anchors.get(&anchor).map(Content::measure) else {
            return refuse(line, "an alias must refer to a value that ends before it");
        };
        if depth + height > DEPTH_MAX {
            return refuse(line, "aliases expand to blocks that are nested too deeply");
        }
        self.count_copy(size, line)?;
        Ok(self.anchors[&anchor].clone())
    }

    fn count_copy(&mut self, size: usize, line: usize) -> Result<(), YamlError> {
        let Some(left) = self.copied_nodes_left.checked_sub(size) else {
            return refuse(
                line,
                "anchors and aliases expand to too many values; use fewer aliases",
            );
        };
        self.copied_nodes_left = left;
        Ok(())
    }

    fn sequence(&mut self, depth: usize) -> Result<Content, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => break,
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
        items.shrink_to_fit();
        Ok(Content::List(items))
    }

    fn mapping(&mut self, depth: usize) -> Result<Content, YamlError> {
        let mut pairs = Vec::new();
        let mut merged: Vec<(String, Node)> = Vec::new();
        let mut lines = HashMap::new();
        loop {
            let (event, span) = self.next()?;
            let line = span.start.line();
            let (key, style) = match event {
                Event::MappingEnd => break,
                Event::Scalar(key, style, ..) => (key.into_owned(), style),
                _ => {
                    return refuse(
                        line,
                        "a key must be a plain word; is a template still to be rendered?",
                    );
                }
            };
            if style == ScalarStyle::Plain && key.starts_with(char::is_whitespace) {
                return refuse(
                    line,
                    "the line is indented with a non-breaking space; use plain spaces",
                );
            }
            if let Some(first) = lines.insert(key.clone(), line) {
                let key = key.escape_debug();
                return refuse(
                    line,
                    format!("the key {key} is there twice, first in line {first}"),
                );
            }
            let (event, span) = self.next()?;
            let mut value = self.node(event, span, depth + 1)?;
            // use the key's line: an empty value starts at the next token, and a nested block starts below its key
            value.line = line;
            if key == "<<" && style == ScalarStyle::Plain {
                merged = merged_pairs(value)?;
            } else {
                pairs.push((key, value));
            }
        }
        // the block's own keys win, then those of the earlier merged block
        merged.retain(|(key, value)| lines.insert(key.clone(), value.line).is_none());
        pairs.extend(merged);
        // a users file has a small block for each user
        pairs.shrink_to_fit();
        Ok(Content::Map(pairs))
    }
}

/// The keys that the value of a `<<` brings, in the order of their precedence.
fn merged_pairs(value: Node) -> Result<Vec<(String, Node)>, YamlError> {
    let line = value.line;
    let blocks = match value.content {
        Content::List(items) => items,
        content => vec![Node { line, content }],
    };
    let mut pairs = Vec::new();
    for block in blocks {
        let Content::Map(more) = block.content else {
            return refuse(line, "the merge key << takes a block or a list of blocks");
        };
        pairs.extend(more);
    }
    Ok(pairs)
}

fn scalar(
    text: String,
    style: ScalarStyle,
    tag: Option<&Tag>,
    line: usize,
) -> Result<Content, YamlError> {
    let is_known = |tag: &Tag| tag.is_yaml_core_schema() && tag.suffix != "binary";
    if tag.is_some_and(|tag| !is_known(tag)) {
        return refuse(
            line,
            "this tag is not supported; put a text that begins with ! in quotes",
        );
    }
    let is_plain = style == ScalarStyle::Plain && tag.is_none_or(|tag| tag.suffix != "str");
    if is_plain && text.starts_with(['“', '„', '‘']) && text.ends_with(['”', '“', '’'])
    {
        return refuse(
            line,
            "the value is in typographic quotes; use straight quotes",
        );
    }
    let is_null = is_plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
    Ok(if is_null {
        Content::Null {
            is_spelt: !text.is_empty(),
        }
    } else {
        Content::Scalar(text)
    })
}
