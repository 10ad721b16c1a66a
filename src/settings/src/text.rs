// SPDX-License-Identifier: Apache-2.0
//! The one place where users' bytes become text: UTF-8, unless a byte order mark says UTF-16.
//!
//! A byte that cannot be decoded is accepted in a comment only. In a value, any guess at it could give another name, secret or
//! filter than the one that was meant.

use std::borrow::Cow;
use std::io;

use encoding_rs::{Encoding, UTF_8};

use super::syntax;

/// Decoded text, in which U+FFFD stands for each byte that could not be decoded.
#[derive(Debug)]
pub struct Text<'a> {
    text: Cow<'a, str>,
    is_malformed: bool,
}

impl<'a> Text<'a> {
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Self {
        let (text, _, is_malformed) = UTF_8.decode(bytes);
        Self { text, is_malformed }
    }

    /// For a reader that refuses or skips U+FFFD by itself, such as that of PEM.
    #[must_use]
    pub fn lossy(self) -> Cow<'a, str> {
        self.text
    }

    /// For a text without comments.
    ///
    /// # Errors
    /// A line cannot be decoded.
    pub fn strict(self) -> io::Result<Cow<'a, str>> {
        self.lines(|_| false)?;
        Ok(self.text)
    }

    /// # Errors
    /// A key or value cannot be decoded.
    pub fn yaml(self) -> io::Result<Cow<'a, str>> {
        let search = || {
            let first = syntax::line_of_value_with(&self.text, char::REPLACEMENT_CHARACTER)?;
            let mut lines = all_lines(&self.text).skip(first - 1);
            let below = lines.position(|line| line.contains(char::REPLACEMENT_CHARACTER));
            Some(first + below.unwrap_or(0))
        };
        match self.is_malformed.then(search).flatten() {
            Some(line) => Err(undecodable(line)),
            None => Ok(self.text),
        }
    }

    /// The lines that are neither blank nor comments, each trimmed and with its number.
    ///
    /// # Errors
    /// One of those lines cannot be decoded.
    pub fn lines(&self, is_comment: fn(&str) -> bool) -> io::Result<Vec<(usize, &str)>> {
        let is_wrong = |c| c == '\0' || self.is_malformed && c == char::REPLACEMENT_CHARACTER;
        // where files were joined, a line can begin with an invisible U+FEFF, which must not become part of a secret
        let is_space = |c: char| c.is_ascii_whitespace() || c == '\u{feff}';
        let lines = all_lines(&self.text).map(|line| line.trim_matches(is_space));
        let numbered = (1..).zip(lines);
        numbered
            .filter(|(_, line)| !line.is_empty() && !is_comment(line))
            .map(|(number, line)| match line.contains(is_wrong) {
                true => Err(undecodable(number)),
                false => Ok((number, line)),
            })
            .collect()
    }
}

/// The lines of a text, whether they end with LF, CRLF or CR.
pub fn all_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| {
        line.split_terminator('\r')
            .chain(line.is_empty().then_some(""))
    })
}

#[must_use]
pub fn is_hash_comment(line: &str) -> bool {
    line.starts_with('#')
}

/// A secret that may be binary: its text in UTF-8 if it has a byte order mark, and otherwise its bytes.
#[must_use]
pub fn secret(bytes: &[u8]) -> Cow<'_, [u8]> {
    if Encoding::for_bom(bytes).is_none() {
        return bytes.into();
    }
    match Text::decode(bytes).strict() {
        Ok(Cow::Borrowed(text)) => text.as_bytes().into(),
        Ok(Cow::Owned(text)) => text.into_bytes().into(),
        Err(_) => bytes.into(),
    }
}

/// For data that is parsed as UTF-8 afterwards.
#[must_use]
pub fn without_utf8_mark(bytes: &[u8]) -> &[u8] {
    let mark = Encoding::for_bom(bytes).filter(|(encoding, _)| *encoding == UTF_8);
    &bytes[mark.map_or(0, |(_, length)| length)..]
}

fn undecodable(line: usize) -> io::Error {
    io::Error::other(format!("line {line} is not UTF-8; save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_refused(read: io::Result<()>, line: usize, bytes: &[u8]) {
        let shown = bytes.escape_ascii().to_string();
        let error = read.expect_err(&shown).to_string();
        let expected = format!("line {line} is not UTF-8");
        assert!(error.starts_with(&expected), "{shown}: {error}");
    }

    #[test]
    fn a_comment_may_have_any_bytes_beside_values_in_utf8() {
        let bytes = b"\xef\xbb\xbf# M\xfcnchen\r\na: \xc3\xa4 # \x9f\n";
        let text = Text::decode(bytes)
            .yaml()
            .expect("only comments are Latin-1");
        assert_eq!(text, "# M\u{fffd}nchen\r\na: ä # \u{fffd}\n");
    }

    #[test]
    fn a_replacement_character_that_is_written_is_a_character() {
        let text = "a: \u{fffd}";
        assert_eq!(Text::decode(text.as_bytes()).yaml().expect("valid"), text);
        assert_eq!(Text::decode(text.as_bytes()).strict().expect("valid"), text);
    }

    #[test]
    fn what_only_looks_like_a_comment_of_yaml_is_refused_with_its_line() {
        let table: &[(&[u8], usize)] = &[
            (b"# \xfc\na: p\xe4", 2),
            (b"a: 1\nj\xfcrgen: 1", 2),
            (b"a: \"b # \xfc\"", 1),
            (b"a: b#\xfc", 1),
            (b"a: 'b\n  # \xfc'", 2),
            (b"a: |\n  # \xfc\n", 2),
            (b"a: 1\rb: 'c\r  \xfc'", 3),
        ];
        for &(bytes, line) in table {
            assert_refused(Text::decode(bytes).yaml().map(drop), line, bytes);
        }
    }

    #[test]
    fn a_line_that_cannot_be_decoded_is_refused_with_its_number() {
        let table: &[(&[u8], usize)] = &[
            (b" # \xfc\r\n\r\ntopic a # \xfc", 3),
            (b"# a\r\ruser \xfc", 3),
            // UTF-16 without a byte order mark, and with half a surrogate pair
            (b"a\0b\0", 1),
            (b"\xff\xfea\0\n\0\0\xd8", 2),
        ];
        for &(bytes, line) in table {
            let read = Text::decode(bytes).lines(is_hash_comment).map(drop);
            assert_refused(read, line, bytes);
        }
        let bytes = b"#p\xe4ssword";
        assert_refused(Text::decode(bytes).strict().map(drop), 1, bytes);
    }

    #[test]
    fn only_a_marked_secret_is_text() {
        assert_eq!(*secret(b"\xef\xbb\xbfab"), *b"ab");
        assert_eq!(*secret(b"\xfe\xff\0a\0b"), *b"ab");
        assert_eq!(*secret(b"\xff\0a"), *b"\xff\0a");
    }
}
