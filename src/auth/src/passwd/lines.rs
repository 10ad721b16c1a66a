// SPDX-License-Identifier: Apache-2.0
//! Replaces the lines of single entries in a YAML text, and keeps all other bytes.

use std::ops::Range;

/// Some bytes of a text, and what is to stand in their place.
pub(super) struct Replacement(pub(super) Range<usize>, pub(super) String);

impl Replacement {
    /// The comments among the replaced bytes of `old` move above the `new` lines. `None` removes the entry with its comments.
    pub(super) fn new(
        old: &str,
        replaced: Range<usize>,
        indent: &str,
        new: Option<Vec<String>>,
    ) -> Self {
        let text = new.map_or_default(|new| {
            let comments = old[replaced.clone()].lines().filter_map(comment_of);
            let comments = comments.map(|comment| format!("{indent}{comment}"));
            comments
                .chain(new)
                .map(|line| line + "\n")
                .collect::<String>()
        });
        Self(replaced, text)
    }
}

/// The new lines get the line end of `old`.
pub(super) fn replace(old: &str, mut replacements: Vec<Replacement>) -> String {
    let line_end = line_end(old);
    replacements.sort_by_key(|Replacement(replaced, _)| replaced.start);
    replacements.push(Replacement(old.len()..old.len(), String::new()));
    let added_bytes: usize = replacements
        .iter()
        .map(|Replacement(_, new)| new.len())
        .sum();
    let (mut text, mut copied) = (String::with_capacity(old.len() + added_bytes), 0);
    for Replacement(replaced, new) in replacements {
        // entries that share a line overlap; the caller refuses that layout
        let kept = &old[copied..replaced.start.max(copied)];
        let is_open = !kept.is_empty() && !kept.ends_with('\n');
        text.extend([kept, if is_open { line_end } else { "" }]);
        text.extend(new.lines().flat_map(|line| [line, line_end]));
        copied = replaced.end.max(copied);
    }
    text
}

pub(super) fn line_end(text: &str) -> &'static str {
    if text.contains("\r\n") { "\r\n" } else { "\n" }
}

/// The offset of each line. The parser also takes a lone CR for a line end, and so may count more lines.
pub(super) fn starts(text: &str) -> Vec<usize> {
    lines_from(text, 0).map(|(bytes, _)| bytes.start).collect()
}

/// The lines from the offset `start` on, each with its bytes and its line end.
pub(super) fn lines_from(
    text: &str,
    mut start: usize,
) -> impl Iterator<Item = (Range<usize>, &str)> {
    text[start..].split_inclusive('\n').map(move |line| {
        start += line.len();
        (start - line.len()..start, line)
    })
}

pub(super) fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

/// The comment at the end of a line, with its `#`.
fn comment_of(line: &str) -> Option<&str> {
    let (mut quote, mut previous, mut is_escaped) = (None, ' ', false);
    for (at, sign) in line.char_indices() {
        match (quote, sign) {
            (None, '#') if previous.is_whitespace() => return Some(&line[at..]),
            // the last of these doubles a single quote
            (None, '"' | '\'') if " \t[{,:'".contains(previous) => quote = Some(sign),
            (Some(open), _) if open == sign && !is_escaped => quote = None,
            _ => {}
        }
        is_escaped = quote == Some('"') && sign == '\\' && !is_escaped;
        previous = sign;
    }
    None
}

/// The bytes of the entry whose first line begins at the offset `first`. Comments behind it belong to the next entry.
pub(super) fn extent(text: &str, first: usize) -> Range<usize> {
    let (mut lines, indent) = (lines_from(text, first), indentation(&text[first..]));
    let end = lines.next().map_or(first, |(bytes, _)| bytes.end);
    let below = lines.filter(|(_, line)| !line.trim().is_empty() && !line.trim().starts_with('#'));
    let last = below
        .take_while(|(_, line)| indentation(line) > indent)
        .last();
    first..last.map_or(end, |(bytes, _)| bytes.end)
}
