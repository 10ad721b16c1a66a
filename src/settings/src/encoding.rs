// SPDX-License-Identifier: Apache-2.0
//! Turns the bytes of a file into text: UTF-8 or UTF-16, with or without a byte order mark.
//!
//! Bytes that are not UTF-8 are accepted in comments only. In a value, any guess at their encoding could give another name,
//! secret or filter than the one that was meant.

use std::io;

use super::syntax;

/// Stands for each byte that is not UTF-8 while the comments are located. It is a noncharacter, which real text lacks.
const STRAY: char = '\u{10ffff}';

/// Windows-1252 from 0x80 to 0x9F, where Latin-1 has control characters, which YAML forbids.
const WINDOWS_1252: &str = "€?‚ƒ„…†‡ˆ‰Š‹Œ?Ž??‘’“”•–—˜™š›œ?žŸ";

/// Where a kind of file has its comments.
#[derive(Clone, Copy, Debug)]
pub enum Comments {
    /// The file has no comments.
    None,
    /// As in YAML, where a comment may also follow a value on its line.
    Yaml,
    /// In lines that begin with `#`.
    HashLines,
    /// In the lines for which this function returns true. It is given each line without its indentation.
    Lines(fn(&str) -> bool),
    /// Anywhere between the sections of PEM. Inside a section, the base64 decoder refuses what is not ASCII.
    Pem,
}

impl Comments {
    /// The first line of `text` that has [`STRAY`] outside a comment.
    fn first_stray_line(self, text: &str) -> Option<usize> {
        let is_comment: fn(&str) -> bool = match self {
            Self::Yaml => return syntax::line_of_value_with(text, STRAY),
            Self::Pem => return None,
            Self::None => |_| false,
            Self::HashLines => |line| line.starts_with('#'),
            Self::Lines(is_comment) => is_comment,
        };
        let text = text.replace("\r\n", "\n");
        let mut lines = text.split(['\n', '\r']).map(str::trim_ascii_start);
        let index = lines.position(|line| line.contains(STRAY) && !is_comment(line))?;
        Some(index + 1)
    }
}

/// The text of a file. Bytes in comments that are not UTF-8 are read as Latin-1 (Windows-1252).
pub fn decode(bytes: &[u8], comments: Comments) -> io::Result<String> {
    let text = match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => {
            Err(io::Error::other("it is UTF-32; save it as UTF-8"))
        }
        [0xFF, 0xFE, ..] | [1..=255, 0, 1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xFE, 0xFF, ..] | [0, 1..=255, 0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes, comments),
    }?;
    Ok(without_boms(&text))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let units = bytes.as_chunks().0.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.map_err(|_| io::Error::other("it is not valid UTF-16; save it as UTF-8"))
}

fn utf8(bytes: &[u8], comments: Comments) -> io::Result<String> {
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(text.to_owned());
    }
    match comments.first_stray_line(&without_boms(&replacing(bytes, |_| STRAY))) {
        Some(line) => Err(io::Error::other(format!(
            "line {line} is not UTF-8; save the file as UTF-8"
        ))),
        None => Ok(replacing(bytes, latin1)),
    }
}

/// The text, in which each byte that is not UTF-8 is replaced by `stray(byte)`.
fn replacing(bytes: &[u8], stray: fn(u8) -> char) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(stray));
    }
    text
}

fn latin1(byte: u8) -> char {
    let index = usize::from(byte).checked_sub(0x80);
    let of_windows = index.and_then(|index| WINDOWS_1252.chars().nth(index));
    of_windows.unwrap_or_else(|| char::from(byte))
}

/// Removes byte order marks at the start of lines, and a final Ctrl-Z. Files that were joined have such marks in the
/// middle, and `copy` on Windows ends a joined file with Ctrl-Z.
fn without_boms(text: &str) -> String {
    text.trim_start_matches('\u{feff}')
        .trim_end_matches('\u{1a}')
        .replace("\n\u{feff}", "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_may_be_latin1_beside_values_in_utf8() {
        let bytes = b"\xef\xbb\xbf# M\xfcnchen, 5 \x80\r\na: \xc3\xa4 # \x9f\xff\n";
        let text = decode(bytes, Comments::Yaml).expect("only comments are Latin-1");
        assert_eq!(text, "# München, 5 €\r\na: ä # Ÿÿ\n");
    }

    #[test]
    fn what_only_looks_like_a_comment_is_refused_with_its_line() {
        let table: &[(Comments, &[u8], usize)] = &[
            (Comments::Yaml, b"# \xfc\na: p\xe4", 2),
            (Comments::Yaml, b"a: 1\nj\xfcrgen: 1", 2),
            (Comments::Yaml, b"a: \"b # \xfc\"", 1),
            (Comments::Yaml, b"a: b#\xfc", 1),
            (Comments::Yaml, b"a: 'b\n  # \xfc'", 1),
            (Comments::Yaml, b"a: |\n  # \xfc\n", 2),
            (Comments::HashLines, b" # \xfc\r\ntopic a # \xfc", 2),
            (Comments::HashLines, b"# a\ruser \xfc", 2),
            (Comments::None, b"#p\xe4ssword", 1),
        ];
        for &(comments, bytes, line) in table {
            let shown = bytes.escape_ascii().to_string();
            let error = decode(bytes, comments).expect_err(&shown).to_string();
            let expected = format!("line {line} is not UTF-8");
            assert!(error.starts_with(&expected), "{shown}: {error}");
        }
    }
}
