// SPDX-License-Identifier: Apache-2.0
//! Takes the *plain* entries out of a users file, since the YAML parser needs a second for 100,000 users.
//!
//! An entry is plain if it has the form that corqtt writes, with or without the quotes, and gives no cause for a warning:
//!
//! ```yaml
//!   "ann":
//!     password: "$6$..."
//!     roles: ["pump"]
//!     acl:
//!       "plant/#": 3
//! ```
//!
//! The parser reads the *rest*, and finds all errors. Of each run of plain entries, the first and the last stay in the rest, so
//! the lines around the run mean there what they mean in the file.

use std::num::NonZeroUsize;
use std::ops::Range;

use corqtt_codec::namespace;
use corqtt_topics::acl::{Permission, Rule};
use memchr::memchr;

use crate::file_rules::{check, read_access};

/// YAML limits a key to 1,024 characters.
const KEY_BYTES_MAX: usize = 1000;

/// Where a plain entry is in its file.
#[derive(Clone)]
pub(super) struct Place {
    /// The index of its first line.
    pub(super) line: usize,
    line_count: NonZeroUsize,
    pub(super) name: Range<usize>,
    pub(super) bytes: Range<usize>,
    /// Its index in the earlier version of the file, if it was [`Known`].
    pub(super) origin: Option<usize>,
}

/// The bytes of a text that were a plain entry in an earlier version. [`split`] does not read them again.
pub(super) struct Known {
    bytes: Range<usize>,
    shape: Shape,
}

/// What a [`Place`] has beside its position.
#[derive(Clone, Copy)]
struct Shape {
    name_bytes: usize,
    line_count: NonZeroUsize,
    origin: Option<usize>,
}

impl Place {
    /// This entry, which has the `index` in `old`, if `new` has the same bytes at the same distance from its start or its end.
    pub(super) fn find_in(&self, index: usize, old: &str, new: &str) -> Option<Known> {
        let entry = &old[self.bytes.clone()];
        let moved = (self.bytes.start + new.len()).checked_sub(old.len());
        let starts = [Some(self.bytes.start), moved].into_iter().flatten();
        let mut places = starts.map(|start| start..start + entry.len());
        Some(Known {
            bytes: places.find(|bytes| new.get(bytes.clone()) == Some(entry))?,
            shape: Shape {
                name_bytes: self.name.len(),
                line_count: self.line_count,
                origin: Some(index),
            },
        })
    }
}

impl Shape {
    /// `None`: the entry is not plain.
    fn of(entry: &[Line<'_>]) -> Option<Self> {
        if let [only] = entry
            && only.known.is_some()
        {
            return only.known;
        }
        let is_compact = entry.last()?.index - entry[0].index < entry.len();
        let fields = Fields::read(entry).filter(|it| is_compact && it.needs_no_remark())?;
        Some(Self {
            name_bytes: fields.name.len(),
            line_count: NonZeroUsize::new(entry.len())?,
            origin: None,
        })
    }
}

/// A file without the entries that were taken out.
#[derive(Clone, Default)]
pub(super) struct Rest {
    text: String,
    gaps: Vec<Gap>,
    /// The index in the file of the line at which each run begins. The parser must find a user there.
    pub(super) runs: Vec<usize>,
}

/// Lines that the rest lacks.
#[derive(Clone, Copy, Default)]
struct Gap {
    /// The offset and the index of the rest's line behind the gap.
    offset: usize,
    line: usize,
    /// In this gap and all earlier ones.
    missing_lines: usize,
    missing_bytes: usize,
}

impl Rest {
    /// With nothing taken out.
    pub(super) fn whole(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) const fn is_whole(&self) -> bool {
        self.gaps.is_empty()
    }

    /// The index in the file of the rest's line with this index.
    pub(super) fn line_in_file(&self, line: usize) -> usize {
        line + self.gap_above(line).missing_lines
    }

    /// The offset in the file of each line of the rest, and then that of the file's end.
    pub(super) fn offsets_in_file(&self) -> Vec<usize> {
        let starts = lines_from(&self.text, 0).map(|(bytes, _)| bytes.start);
        let offsets = starts.chain([self.text.len()]).enumerate();
        offsets
            .map(|(line, offset)| offset + self.gap_above(line).missing_bytes)
            .collect()
    }

    fn gap_above(&self, line: usize) -> Gap {
        let above = &self.gaps[..self.gaps.partition_point(|gap| gap.line <= line)];
        above.last().copied().unwrap_or_default()
    }

    /// The text with empty lines in its gaps, so that each line has its number.
    pub(super) fn spaced(&self) -> String {
        let (mut text, mut last) = (String::new(), Gap::default());
        for &gap in &self.gaps {
            text += &self.text[last.offset..gap.offset];
            text += &"\n".repeat(gap.missing_lines - last.missing_lines);
            last = gap;
        }
        text + &self.text[last.offset..]
    }

    /// Adds the text that stands before an entry, and leaves out the entry.
    fn skip(&mut self, before: &str, entry: &Place) {
        let last = self.gaps.last().copied().unwrap_or_default();
        if before.is_empty() {
            self.gaps.pop();
        }
        self.text += before;
        self.gaps.push(Gap {
            offset: self.text.len(),
            line: entry.line - last.missing_lines,
            missing_lines: last.missing_lines + entry.line_count.get(),
            missing_bytes: last.missing_bytes + entry.bytes.len(),
        });
    }
}

/// The entries that are taken out of `text`, in its order, and the rest. `known` is in that order too.
pub(super) fn split(text: &str, known: impl Iterator<Item = Known>) -> (Vec<Place>, Rest) {
    let (mut taken, mut rest, mut copied) = (Vec::new(), Rest::default(), 0);
    let is_heading = |line: &Line<'_>| line.indent == 0 && line.field() == Some(("users", ""));
    let lines = lines(text, known)
        .skip_while(|line| !is_heading(line))
        .skip(1);
    let mut lines = lines.take_while(|line| line.indent > 0).peekable();
    let indent = lines.peek().map_or(0, |line| line.indent);
    // the latest entry of a run is taken out once another one follows it
    let (mut entry, mut is_in_run, mut latest) = (Vec::new(), false, None);
    while let Some(first) = lines.next() {
        entry.clear();
        entry.push(first);
        while let Some(line) = lines.next_if(|line| line.indent > indent) {
            entry.push(line);
        }
        let (first, last) = (&entry[0], &entry[entry.len() - 1]);
        let Some(shape) = Shape::of(&entry).filter(|_| first.indent == indent) else {
            (is_in_run, latest) = (false, None);
            continue;
        };
        if !std::mem::replace(&mut is_in_run, true) {
            rest.runs.push(first.index);
            continue;
        }
        let name = first.bytes.start + indent + usize::from(first.text.starts_with(QUOTES));
        let place = Place {
            line: first.index,
            line_count: shape.line_count,
            name: name..name + shape.name_bytes,
            bytes: first.bytes.start..last.bytes.end,
            origin: shape.origin,
        };
        if let Some(place) = latest.replace(place) {
            rest.skip(&text[copied..place.bytes.start], &place);
            copied = place.bytes.end;
            taken.push(place);
        }
    }
    rest.text += &text[copied..];
    (taken, rest)
}

/// The fields of an entry that [`split`] has taken out.
pub(super) fn fields(entry: &str) -> Fields<'_> {
    Fields::read(&Vec::from_iter(lines(entry, std::iter::empty()))).expect("it was read before")
}

struct Line<'a> {
    index: usize,
    bytes: Range<usize>,
    indent: usize,
    /// Without the indentation and the line end.
    text: &'a str,
    /// The line stands for a whole [`Known`] entry. Its text keeps all line ends, so it passes for no field or item.
    known: Option<Shape>,
}

/// The lines from the offset `start` on, each with its bytes and its line end.
pub(super) fn lines_from(
    text: &str,
    mut start: usize,
) -> impl Iterator<Item = (Range<usize>, &str)> {
    std::iter::from_fn(move || {
        let unread = Some(&text[start..]).filter(|unread| !unread.is_empty())?;
        let line = memchr(b'\n', unread.as_bytes()).map_or(unread, |at| &unread[..=at]);
        start += line.len();
        Some((start - line.len()..start, line))
    })
}

/// The lines that are neither blank nor comments.
fn lines(text: &str, known: impl Iterator<Item = Known>) -> impl Iterator<Item = Line<'_>> {
    let (mut known, mut index, mut offset) = (known.peekable(), 0, 0);
    let all = std::iter::from_fn(move || {
        while known.next_if(|it| it.bytes.start < offset).is_some() {}
        let (bytes, line, known) = if let Some(it) = known.next_if(|it| it.bytes.start == offset) {
            (it.bytes.clone(), &text[it.bytes], Some(it.shape))
        } else {
            let (bytes, line) = lines_from(text, offset).next()?;
            let line = line.strip_suffix('\n').unwrap_or(line);
            (bytes, line.strip_suffix('\r').unwrap_or(line), None)
        };
        let text = line.trim_start_matches(' ');
        let line = Line {
            index,
            bytes,
            indent: line.len() - text.len(),
            text,
            known,
        };
        index += known.map_or(1, |shape| shape.line_count.get());
        offset = line.bytes.end;
        Some(line)
    });
    // a CR would end the comment
    let is_comment = |text: &str| text.starts_with('#') && !text.contains('\r');
    all.filter(move |line| !line.text.is_empty() && !is_comment(line.text))
}

impl<'a> Line<'a> {
    /// The key of `KEY: VALUE` or `KEY:`, and what follows it unless that is a comment.
    fn field(&self) -> Option<(&'a str, &'a str)> {
        let (key, rest) = scalar(self.text).filter(|(key, _)| key.len() <= KEY_BYTES_MAX)?;
        match rest.strip_prefix(':')? {
            _ if !self.is_simple() => None,
            rest if is_blank(rest) => Some((key, "")),
            rest => Some((key, rest.strip_prefix(' ')?.trim_start_matches(' '))),
        }
    }

    /// The value of `- VALUE`.
    fn item(&self) -> Option<&'a str> {
        value(self.text.strip_prefix("- ")?).filter(|_| self.is_simple())
    }

    /// Whether it is printable ASCII without escapes.
    fn is_simple(&self) -> bool {
        // without an early exit or a pattern, the compiler checks many bytes at once
        (self.text.bytes()).fold(true, |all, byte| {
            all & (b' '..=b'~').contains(&byte) & (byte != b'\\')
        })
    }
}

const QUOTES: [char; 2] = ['"', '\''];

/// The text at the beginning, which is neither empty nor null, and what follows it.
fn scalar(text: &str) -> Option<(&str, &str)> {
    let is_in_word = |byte: u8| {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'#'..=b'%' | b'+'..=b'/' | b'=' | b'@' | b'_')
    };
    let (scalar, rest) = match text.chars().next()? {
        quote if QUOTES.contains(&quote) => {
            let end = 1 + memchr(quote as u8, &text.as_bytes()[1..])?;
            (&text[1..end], &text[end + 1..])
        }
        '#' | '%' | ',' | '-' | '@' => return None,
        _ => Some(text.split_at(text.bytes().take_while(|byte| is_in_word(*byte)).count()))
            .filter(|(word, _)| !word.eq_ignore_ascii_case("null"))?,
    };
    (!scalar.is_empty()).then_some((scalar, rest))
}

/// A text that only a comment may follow.
fn value(text: &str) -> Option<&str> {
    let (scalar, rest) = scalar(text)?;
    is_blank(rest).then_some(scalar)
}

/// Whether the end of a line has nothing but a comment.
fn is_blank(end: &str) -> bool {
    let trimmed = end.trim_start_matches(' ');
    trimmed.is_empty() || trimmed.starts_with('#') && trimmed.len() < end.len()
}

/// The texts of `[A, B]`, or else the one text.
fn values(text: &str) -> Option<Vec<&str>> {
    let Some(list) = text.strip_prefix('[') else {
        return Some(vec![value(text)?]);
    };
    let (list, _) = list.split_once(']').filter(|(_, end)| is_blank(end))?;
    let items = list.split(',').map(|item| scalar(item.trim_matches(' ')));
    items
        .map(|item| item.and_then(|(text, rest)| rest.is_empty().then_some(text)))
        .collect()
}

#[derive(Default)]
pub(super) struct Fields<'a> {
    name: &'a str,
    pub(super) password: Option<&'a str>,
    pub(super) allow: Option<bool>,
    pub(super) tenant: Option<&'a str>,
    pub(super) roles: Vec<&'a str>,
    pub(super) acl: Vec<(&'a str, i64)>,
}

impl<'a> Fields<'a> {
    /// `None`: the entry has another form.
    fn read(entry: &[Line<'a>]) -> Option<Self> {
        let (first, mut lines) = entry.split_first()?;
        let mut fields = Self {
            name: first.field().filter(|(_, rest)| rest.is_empty())?.0,
            ..Self::default()
        };
        let indent = lines.first().map_or(0, |line| line.indent);
        while let Some((line, more)) = lines.split_first() {
            let is_below = |next: &&Line<'_>| {
                next.indent > indent || next.indent == indent && next.text.starts_with('-')
            };
            let below;
            (below, lines) = more.split_at(more.iter().take_while(is_below).count());
            if line.indent != indent || below.iter().any(|it| it.indent != below[0].indent) {
                return None;
            }
            // the guards leave a repeated key to the parser
            match (line.field()?, below) {
                (("password", text), []) if fields.password.is_none() => {
                    fields.password = Some(value(text)?);
                }
                (("allow", text), []) if fields.allow.is_none() => {
                    fields.allow = Some(value(text)?.parse().ok()?);
                }
                (("tenant", text), []) if fields.tenant.is_none() => {
                    fields.tenant = Some(value(text)?);
                }
                (("roles", text), []) if fields.roles.is_empty() => fields.roles = values(text)?,
                (("roles", ""), [_, ..]) if fields.roles.is_empty() => {
                    fields.roles = below.iter().map(Line::item).collect::<Option<_>>()?;
                }
                (("acl", ""), [_, ..]) if fields.acl.is_empty() => {
                    let rule = |line: &Line<'a>| {
                        let (filter, access) = line.field()?;
                        Some((filter, read_access(value(access)?)?))
                    };
                    fields.acl = below.iter().map(rule).collect::<Option<_>>()?;
                }
                _ => return None,
            }
        }
        Some(fields)
    }

    /// Whether no rule is repeated or doubtful, and the tenant is valid.
    fn needs_no_remark(&self) -> bool {
        let mut filters = Vec::from_iter(self.acl.iter().map(|(filter, _)| *filter));
        filters.sort_unstable();
        let is_sound = |filter: &&str| check(&Rule::new(filter, Permission::Read)) == Ok(None);
        filters.is_sorted_by(|one, next| one < next)
            && filters.iter().all(is_sound)
            && self.tenant.is_none_or(namespace::is_name)
    }
}
