// SPDX-License-Identifier: Apache-2.0
//! Reads the YAML files that settings name: an auth source, the black and white list, the bridge.
//!
//! * A problem with a key names file, line and key. It never quotes a value that may be a secret.
//! * Null and `""` count as absent, and a text keeps its spelling (`0123`).
//! * A key that the caller neither takes nor ignores is a problem. Top-level `x-` keys are skipped.
//! * A getter that finds a problem records it and returns `None`, so that one run reports all problems, up to a limit.

use std::cell::RefCell;
use std::fmt::Display;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::error::{Problem, SettingsError};
use super::syntax::{self, Content, Node};
use super::text::Text;
pub use super::text::is_hash_comment;
use super::typed::FromValue;
use super::value::{Dialect, Kind, Raw, Unit};
use super::{Secret, nearest, paths, quantity, typo_distance_max};

/// The largest file that is read. It has room for a users file with 100,000 users.
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// The most problems reported for one file, so that the same mistake in every entry does not flood the log.
const PROBLEMS_MAX: usize = 20;

/// Reads the file at `path`; `build` takes what it knows from the top-level block.
///
/// # Errors
/// The file cannot be read, is not YAML, or has a problem such as an unknown key or an invalid value.
pub fn read<T>(path: &Path, build: impl FnOnce(&mut Block<'_>) -> T) -> Result<T, SettingsError> {
    read_with(None, path, build)
}

/// As [`read`]. In the file's paths, `${CORQTT_CONF_DIR}` stands for `conf_dir`.
pub fn read_with<T>(
    conf_dir: Option<&Path>,
    path: &Path,
    build: impl FnOnce(&mut Block<'_>) -> T,
) -> Result<T, SettingsError> {
    let name = path.display().to_string();
    match read_yaml(path) {
        Ok(text) => parse_with(conf_dir, &name, &text, build),
        Err(error) => Err(Problem::new(format!("cannot read {name}: {error}")).into()),
    }
}

/// As [`read`], for a text that is already in memory. `name` is the file's name in problems.
///
/// # Errors
/// The text is not YAML, or has a problem such as an unknown key or an invalid value.
pub fn parse<T>(
    name: &str,
    text: &str,
    build: impl FnOnce(&mut Block<'_>) -> T,
) -> Result<T, SettingsError> {
    parse_with(None, name, text, build)
}

/// As [`parse`]. In the text's paths, `${CORQTT_CONF_DIR}` stands for `conf_dir`.
pub fn parse_with<T>(
    conf_dir: Option<&Path>,
    name: &str,
    text: &str,
    build: impl FnOnce(&mut Block<'_>) -> T,
) -> Result<T, SettingsError> {
    Parsed::new(name, text)?.read(conf_dir, build)
}

/// A file that the YAML parser has read. It can be evaluated several times, which is much cheaper than parsing it again.
#[derive(Clone)]
pub struct Parsed {
    name: String,
    root: Node,
}

impl Parsed {
    /// `name` is the file's name in problems.
    ///
    /// # Errors
    /// The text is not YAML.
    pub fn new(name: &str, text: &str) -> Result<Self, SettingsError> {
        let root =
            syntax::parse(text).map_err(|error| Problem::file(name, error.line, error.text))?;
        let empty = Node {
            line: 1,
            content: Content::ABSENT,
        };
        Ok(Self {
            name: name.to_owned(),
            root: root.unwrap_or(empty),
        })
    }

    /// A copy without this top-level key.
    #[must_use]
    pub fn without(&self, key: &str) -> Self {
        let content = match &self.root.content {
            Content::Map(pairs) => {
                let others = pairs.iter().filter(|(other, _)| other != key);
                Content::Map(others.cloned().collect())
            }
            content => content.clone(),
        };
        let (name, line) = (self.name.clone(), self.root.line);
        let root = Node { line, content };
        Self { name, root }
    }

    /// This file with the top-level keys of `other` in place of its own.
    #[must_use]
    pub fn with_keys_of(mut self, other: Self) -> Self {
        let pairs = |content| match content {
            Content::Map(pairs) => pairs,
            _ => Vec::new(),
        };
        let (mut all, new) = (pairs(self.root.content), pairs(other.root.content));
        all.retain(|(key, _)| new.iter().all(|(other, _)| other != key));
        all.extend(new);
        self.root.content = Content::Map(all);
        self
    }

    /// As [`parse_with`].
    ///
    /// # Errors
    /// The file has a problem such as an unknown key or an invalid value.
    pub fn read<T>(
        self,
        conf_dir: Option<&Path>,
        build: impl FnOnce(&mut Block<'_>) -> T,
    ) -> Result<T, SettingsError> {
        let report = Report {
            file: &self.name,
            conf_dir,
            problems: RefCell::default(),
            paths: RefCell::default(),
        };
        let built = build(&mut Field::new(&report, String::new(), self.root).block());
        SettingsError::of(report.problems.into_inner()).map_or(Ok(built), Err)
    }
}

impl std::fmt::Debug for Parsed {
    /// Without the values, which may be secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Parsed").field(&self.name).finish()
    }
}

/// A YAML text as JSON, with every scalar as a string. `None`: it is not YAML.
#[must_use]
pub fn tree(text: &str) -> Option<serde_json::Value> {
    fn convert(node: Node) -> serde_json::Value {
        match node.content {
            Content::Null { .. } => serde_json::Value::Null,
            Content::Scalar(text) => text.into(),
            Content::List(items) => items.into_iter().map(convert).collect(),
            Content::Map(pairs) => pairs
                .into_iter()
                .map(|(key, node)| (key, convert(node)))
                .collect(),
        }
    }
    Some(syntax::parse(text).ok()?.map(convert).unwrap_or_default())
}

/// The text without the lines below a top-level `users:`, which may be nearly all of a large file. The rest is no valid YAML if
/// it needs an anchor among the users.
#[must_use]
pub fn without_users(text: &str) -> String {
    let mut is_below = false;
    let is_kept = |line: &&str| {
        if line.starts_with([' ', '#', '\r', '\n']) {
            return !is_below;
        }
        is_below = line.starts_with("users:");
        true
    };
    text.split_inclusive('\n').filter(is_kept).collect()
}

/// The text of a file without comments.
///
/// # Errors
/// The file cannot be read, is larger than 64 MiB, or cannot be decoded.
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(Text::decode(&read_bytes(path)?).strict()?.into_owned())
}

/// The first line of a file that is not empty.
///
/// # Errors
/// What is wrong with the file that the setting `key` names.
pub fn read_secret(key: &str, path: &Path) -> Result<String, String> {
    let shown = path.display();
    let text =
        read_text(path).map_err(|error| format!("check {key}: {shown} cannot be read: {error}"))?;
    let mut lines = text.lines().map(|line| line.trim_matches('\r'));
    let line = lines.find(|line| !line.is_empty()).map(str::to_owned);
    let secret = key.trim_end_matches("-file");
    line.ok_or_else(|| format!("{key} {shown} is empty; write the {secret} into it"))
}

/// What to say of a secret that begins or ends with white space. The space is kept, since it may belong to the secret.
#[must_use]
pub fn padding_hint(secret: &str) -> Option<&'static str> {
    let hint = "the password or token begins or ends with a space, which is sent too; remove the space unless it belongs there";
    (secret.trim() != secret).then_some(hint)
}

/// As [`read_text`], for YAML, whose comments may have any bytes.
pub fn read_yaml(path: &Path) -> io::Result<String> {
    let bytes = match String::from_utf8(read_bytes(path)?) {
        // a large file is not copied
        Ok(text) if !text.starts_with('\u{feff}') => return Ok(text),
        Ok(text) => text.into_bytes(),
        Err(error) => error.into_bytes(),
    };
    Ok(Text::decode(&bytes).yaml()?.into_owned())
}

/// As [`read_text`], for PEM, which may have any bytes between its sections.
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(Text::decode(&read_bytes(path)?).lossy().into_owned())
}

/// As [`read_text`], for a file with one entry a line: see [`Text::lines`].
pub fn read_lines(path: &Path, is_comment: fn(&str) -> bool) -> io::Result<Vec<(usize, String)>> {
    let bytes = read_bytes(path)?;
    let text = Text::decode(&bytes);
    let lines = text.lines(is_comment)?.into_iter();
    Ok(lines
        .map(|(number, line)| (number, line.to_owned()))
        .collect())
}

/// The bytes of a file.
///
/// # Errors
/// The file cannot be read, or is larger than 64 MiB.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    let mut bytes = Vec::with_capacity(file.metadata()?.len().min(FILE_BYTES_MAX) as usize + 1);
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 64 MiB"));
    }
    Ok(bytes)
}

/// The problems of one file, and the paths that it names.
#[derive(Debug)]
struct Report<'a> {
    file: &'a str,
    conf_dir: Option<&'a Path>,
    problems: RefCell<Vec<Problem>>,
    paths: RefCell<Vec<PathBuf>>,
}

impl Report<'_> {
    fn add(&self, line: usize, path: &str, text: impl Display) {
        let mut problems = self.problems.borrow_mut();
        if problems.len() < PROBLEMS_MAX {
            let text = match path {
                "" => text.to_string(),
                path => format!("{}: {text}", path.escape_debug()),
            };
            problems.push(Problem::file(self.file, line, text));
        }
    }
}

/// A block whose keys the caller knows. Keys that are left when it is dropped are reported as unknown.
#[derive(Debug)]
pub struct Block<'a> {
    report: &'a Report<'a>,
    path: String,
    line: usize,
    pairs: Vec<(String, Node)>,
    known: Vec<&'static str>,
}

impl<'a> Block<'a> {
    /// Takes the value of `key`, which may be absent. Dropping the result accepts the key and leaves it unused.
    pub fn take(&mut self, key: &'static str) -> Field<'a> {
        self.known.push(key);
        let node = match self.pairs.iter().position(|(name, _)| name == key) {
            Some(at) => self.pairs.remove(at).1,
            None => Node {
                line: self.line,
                content: Content::ABSENT,
            },
        };
        Field::new(self.report, join(&self.path, key), node)
    }

    /// Whether `key` has a value and has not been taken.
    pub fn has(&self, key: &str) -> bool {
        let is_it = |(name, node): &(String, Node)| name == key && !node.content.is_empty();
        self.pairs.iter().any(is_it)
    }

    /// Whether `key` is written, even without a value, and has not been taken.
    pub fn has_key(&self, key: &str) -> bool {
        self.pairs.iter().any(|(name, _)| name == key)
    }

    /// Whether `key` is written as `null` or `~`, and has not been taken.
    #[must_use]
    pub fn is_null(&self, key: &str) -> bool {
        let is_spelt = |node: &Node| matches!(node.content, Content::Null { is_spelt: true });
        self.pairs
            .iter()
            .any(|(name, node)| name == key && is_spelt(node))
    }

    /// Accepts all keys that were not taken, for a caller that needs only some.
    pub fn ignore_rest(&mut self) {
        self.pairs.clear();
    }

    /// Every path that [`Field::path`] has returned so far for this file, in any of its blocks.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        self.report.paths.borrow().clone()
    }

    /// Records a problem of a value that was read earlier, at this line and with these keys.
    pub fn refuse_at(&self, line: usize, keys: &str, text: impl Display) {
        self.report.add(line, &join(&self.path, keys), text);
    }

    /// Records a problem of the block as a whole, such as two keys that exclude each other.
    pub fn refuse(&self, text: impl Display) {
        self.report.add(self.line, &self.path, text);
    }
}

impl Drop for Block<'_> {
    fn drop(&mut self) {
        for (key, node) in &self.pairs {
            let near = nearest(key, self.known.iter().copied());
            let text = match near {
                Some((near, edits)) if edits <= typo_distance_max(key) => {
                    format!("unknown key {key:?}; the nearest known key is {near}")
                }
                // in `{password: a,b}` and in `{password:a}` a part of the secret is read as a key
                _ if matches!(node.content, Content::Null { .. }) => {
                    "an unknown key without a value; check the spaces, commas and quotes".to_owned()
                }
                _ => format!("unknown key {key:?}; known are {}", self.known.join(", ")),
            };
            self.report.add(node.line, &self.path, text);
        }
    }
}

/// The value of a key, or an item of a list. It may be absent.
#[derive(Debug)]
pub struct Field<'a> {
    report: &'a Report<'a>,
    path: String,
    node: Node,
}

impl<'a> Field<'a> {
    fn new(report: &'a Report<'a>, path: String, mut node: Node) -> Self {
        if matches!(&node.content, Content::Scalar(text) if text.is_empty()) {
            node.content = Content::ABSENT;
        }
        Self { report, path, node }
    }

    /// Whether the field has a value.
    #[must_use]
    pub const fn is_present(&self) -> bool {
        !matches!(self.node.content, Content::Null { .. })
    }

    /// Whether the field is a block with this key.
    #[must_use]
    pub fn has_key(&self, key: &str) -> bool {
        self.below(key).is_some()
    }

    /// Whether the field is a block that has another block under this key.
    #[must_use]
    pub fn has_block(&self, key: &str) -> bool {
        matches!(self.below(key), Some(Content::Map(_)))
    }

    fn below(&self, key: &str) -> Option<&Content> {
        let Content::Map(pairs) = &self.node.content else {
            return None;
        };
        let (_, node) = pairs.iter().find(|(name, _)| name == key)?;
        Some(&node.content)
    }

    /// The line of the field's key or list item; if the key is missing, that of its block.
    #[must_use]
    pub const fn line(&self) -> usize {
        self.node.line
    }

    /// Records a problem of this value. `text` must not quote a secret.
    pub fn refuse(&self, text: impl Display) {
        self.report.add(self.node.line, &self.path, text);
    }

    /// Records a problem if the value is absent.
    #[must_use]
    pub fn required(self) -> Self {
        if !self.is_present() {
            self.refuse("is required");
        }
        self
    }

    /// Parses a single value with `read`. `None` if the value is absent, or invalid, which records the problem "expected
    /// `expected`".
    pub fn parse<T>(&self, expected: &str, read: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = match &self.node.content {
            Content::Null { .. } => return None,
            Content::Scalar(text) => read(text),
            Content::List(_) | Content::Map(_) => None,
        };
        if value.is_none() {
            self.refuse(format_args!("expected {expected}"));
        }
        value
    }

    /// A text, exactly as it is written.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        self.parse("a text", |text| Some(text.to_owned()))
    }

    /// One text, or a list of texts.
    #[must_use]
    pub fn texts(self) -> Vec<String> {
        self.values().iter().filter_map(Self::text).collect()
    }

    /// The items of a list, or else the one value.
    #[must_use]
    pub fn values(self) -> Vec<Self> {
        match self.node.content {
            Content::List(_) => self.items(),
            Content::Null { .. } => Vec::new(),
            Content::Scalar(_) | Content::Map(_) => vec![self],
        }
    }

    /// A text that is never shown.
    #[must_use]
    pub fn secret(&self) -> Option<Secret> {
        self.text().map(Secret::new)
    }

    /// A path, with `~` and variables expanded unless a file or a non-empty directory has the literal name. A relative
    /// path begins at the working directory, as in the settings file.
    #[must_use]
    pub fn path(&self) -> Option<PathBuf> {
        let written = self.parse("a path", |text| Some(text.trim().to_owned()))?;
        let expanded = paths::unless_existing(&written, self.report.conf_dir);
        let (path, warning) = expanded.map_err(|cause| self.refuse(cause)).ok()?;
        if let Some(warning) = warning {
            log::warn!("{}:{}: {warning}", self.report.file, self.node.line);
        }
        self.report.paths.borrow_mut().push(path.clone());
        Some(path)
    }

    /// `true` or `false`, in any spelling that the settings file takes.
    #[must_use]
    pub fn bool(&self) -> Option<bool> {
        self.of_kind(Kind::Bool)
    }

    /// A whole number within `range`.
    #[must_use]
    pub fn number<T>(&self, range: RangeInclusive<T>) -> Option<T>
    where
        T: std::str::FromStr + PartialOrd + Display,
    {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        self.parse(&expected, |text| {
            let number = quantity::integer(text.trim())?.to_string().parse().ok()?;
            range.contains(&number).then_some(number)
        })
    }

    /// A duration of at most `max_secs`; a number alone counts seconds.
    #[must_use]
    pub fn duration(&self, max_secs: u64) -> Option<Duration> {
        self.of_kind(Kind::Duration {
            unit: Unit::Seconds,
            min: 0,
            max: max_secs,
        })
    }

    /// A size like `64MiB` within `range`; a number alone counts bytes.
    #[must_use]
    pub fn bytes(&self, range: RangeInclusive<u64>) -> Option<u64> {
        let (min, max) = range.into_inner();
        self.of_kind(Kind::Bytes { min, max })
    }

    /// A block with known keys; an empty one if it is absent.
    #[must_use]
    pub fn block(mut self) -> Block<'a> {
        Block {
            pairs: self.take_pairs(),
            report: self.report,
            path: self.path,
            line: self.node.line,
            known: Vec::new(),
        }
    }

    /// A block whose keys the user chooses, in the order of the file.
    #[must_use]
    pub fn entries(self) -> Vec<(String, Self)> {
        self.each_entry().collect()
    }

    /// As [`Self::entries`], for a block that may be large.
    pub fn each_entry(mut self) -> impl Iterator<Item = (String, Self)> {
        self.take_pairs().into_iter().map(move |(key, node)| {
            let field = Self::new(self.report, join(&self.path, &key), node);
            (key, field)
        })
    }

    /// The items of a list, without those that are null or `""`.
    #[must_use]
    pub fn items(self) -> Vec<Self> {
        let items = match self.node.content {
            Content::List(items) => items,
            ref content if content.is_empty() => Vec::new(),
            _ => {
                self.refuse("expected a list");
                Vec::new()
            }
        };
        let item = |node| Self::new(self.report, self.path.clone(), node);
        let items = items.into_iter().map(item);
        items.filter(Self::is_present).collect()
    }

    fn take_pairs(&mut self) -> Vec<(String, Node)> {
        match std::mem::replace(&mut self.node.content, Content::ABSENT) {
            Content::Map(pairs) => return pairs,
            content if content.is_empty() => {}
            _ => self.refuse("expected a block of keys"),
        }
        Vec::new()
    }

    fn of_kind<T: FromValue>(&self, kind: Kind) -> Option<T> {
        let written = match &self.node.content {
            Content::Scalar(text) => text.as_str(),
            _ => "",
        };
        self.parse(&kind.expected_instead_of(written, Dialect::File), |text| {
            let raw = Raw::Scalar(text.to_owned());
            T::from_value(kind.read(&raw, Dialect::File).ok()?)
        })
    }
}

fn join(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        path => format!("{path}.{key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq)]
    struct Sample {
        password: Option<String>,
        port: Option<u16>,
        timeout: Option<Duration>,
        hosts: Vec<String>,
    }

    fn build(root: &mut Block<'_>) -> Sample {
        let mut server = root.take("server").block();
        let hosts = root.take("hosts").items();
        Sample {
            password: server.take("password").text(),
            port: server.take("port").number(1..=u16::MAX),
            timeout: root.take("timeout").duration(60),
            hosts: hosts.iter().filter_map(Field::text).collect(),
        }
    }

    fn problems(text: &str) -> String {
        parse("s.yml", text, build).expect_err(text).to_string()
    }

    #[test]
    fn a_text_keeps_its_spelling_and_an_empty_value_is_absent() {
        let text = "server:\n  password: 0123\n  port:\ntimeout: ''\nhosts: [' a', '', 1e3]";
        let expected = Sample {
            password: Some("0123".into()),
            hosts: vec![" a".into(), "1e3".into()],
            ..Sample::default()
        };
        assert_eq!(parse("s.yml", text, build), Ok(expected));
        assert_eq!(parse("s.yml", "", build), Ok(Sample::default()));
    }

    #[test]
    fn every_problem_names_file_line_and_key() {
        assert_eq!(
            problems("server:\n  port: 0\n  pasword: x\nhosts: a\nextra: 1"),
            "s.yml:4: hosts: expected a list\n\
             s.yml:2: server.port: expected a whole number from 1 to 65535\n\
             s.yml:3: server: unknown key \"pasword\"; the nearest known key is password\n\
             s.yml:5: unknown key \"extra\"; known are server, hosts, timeout"
        );
    }

    #[test]
    fn no_problem_quotes_a_value() {
        for text in [
            "server: {password: [hunter2]}",
            "server: {password: a,hunter2}",
            "server: {password:hunter2}",
            "server:\n  password:hunter2",
            "server:\n  password: \"hunter2",
            "server:\n  password: *hunter2",
            "server: {port: hunter2}",
        ] {
            assert!(!problems(text).contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let text = "\u{feff}server:\r\n  password: pä\r\ntimeout: 2\r\n";
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().expect("a file");
        for bytes in [text.as_bytes().to_vec(), utf16] {
            std::fs::write(&file, bytes).expect("written");
            let sample = read(file.path(), build).expect("a valid file");
            assert_eq!(sample.password.as_deref(), Some("pä"));
            assert_eq!(sample.timeout, Some(Duration::from_secs(2)));
        }
        std::fs::write(&file, b"a: 1\nb: p\xe4").expect("written");
        let error = read(file.path(), build).expect_err("Latin-1").to_string();
        assert!(error.contains("line 2 is not UTF-8"), "{error}");
    }
}
