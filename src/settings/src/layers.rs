// SPDX-License-Identifier: Apache-2.0
//! Merges the file, the environment and the flags into one value per row of the table, and records each value's origin.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::error::Problem;
use super::row::Row;
use super::table::{self, ROWS};
use super::text::Text;
use super::typed::{FromValue, typed};
use super::value::{Dialect, Kind, Raw, Value, without_secrets};
use super::yaml;
use super::{NamedSetting, Notice, Program, paths};
use crate::command_line::Args;
use crate::nearest;

/// The largest settings file that is read. A larger file is almost certainly something else.
const FILE_BYTES_MAX: u64 = 1 << 20;
const PREFIX: &str = "CORQTT_";
/// The prefix of the variables with which comqtt overrides keys of its file, such as `COMQTT_AUTH_WAY`.
const COMQTT_PREFIX: &str = "COMQTT_";

/// The text of a settings file and its name for messages.
#[derive(Debug)]
pub(super) struct FileText {
    pub(super) name: String,
    pub(super) text: String,
    /// Absolute.
    pub(super) path: Option<PathBuf>,
}

/// The `CORQTT_*` and `COMQTT_*` variables. An empty `CORQTT_*` counts as not set; an empty `COMQTT_*` is read like `""`
/// in the file.
pub(super) fn corqtt_variables(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    problems: &mut Vec<Problem>,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (name, value) in environment {
        let Ok(name) = name.into_string() else {
            continue;
        };
        if !name.starts_with(COMQTT_PREFIX) && (!name.starts_with(PREFIX) || value.is_empty()) {
            continue;
        }
        match value.into_string() {
            Ok(value) => {
                found.insert(name, value);
            }
            Err(_) => problems.push(Problem::new(format!("{name}: the value is not UTF-8"))),
        }
    }
    found
}

/// Reads the file that `--conf` or `CORQTT_CONF` names.
pub(super) fn read_file(
    args: &Args,
    environment: &BTreeMap<String, String>,
    problems: &mut Vec<Problem>,
) -> Option<FileText> {
    let flag = args.flags.iter().find(|(flag, _)| *flag == "conf");
    let path = flag
        .map(|(_, path)| path)
        .or_else(|| environment.get("CORQTT_CONF"))
        .filter(|path| !path.is_empty())?;
    let name = path.escape_debug().to_string();
    match read_text(path) {
        Ok((text, path)) => Some(FileText {
            name,
            text,
            path: std::path::absolute(path).ok(),
        }),
        Err(error) => {
            problems.push(Problem::new(format!(
                "cannot read the settings file {name}: {error}"
            )));
            None
        }
    }
}

/// Also returns the expanded path.
fn read_text(path: &str) -> std::io::Result<(String, PathBuf)> {
    let (path, _) = paths::unless_existing(path, None).map_err(std::io::Error::other)?;
    Ok((read_expanded(&path)?, path))
}

fn read_expanded(path: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(std::io::Error::new(
            std::io::ErrorKind::FileTooLarge,
            "it is larger than 1 MiB",
        ));
    }
    Ok(Text::decode(&bytes).yaml()?.into_owned())
}

/// The raw flags, environment variables and file.
pub(super) struct Sources<'a> {
    pub(super) program: &'a Program,
    pub(super) flags: &'a [(&'static str, String)],
    pub(super) environment: &'a BTreeMap<String, String>,
    pub(super) file: Option<&'a FileText>,
}

impl Sources<'_> {
    pub(super) fn conf_dir(&self) -> Option<&Path> {
        self.file?.path.as_deref()?.parent()
    }

    /// Merges the sources. The environment overrides the file, and flags override both.
    pub(super) fn layered(&self, notices: &mut Vec<Notice>, problems: &mut Vec<Problem>) -> Values {
        let mut values = Values::default();
        if let Some(FileText { name, text, path }) = self.file {
            values.take_text(text, name, problems);
            values.files.extend(path.clone());
            values.include(self.conf_dir(), problems);
        }
        self.take_environment(&mut values, notices, problems);
        for (flag, text) in self.flags {
            let index =
                table::index_of_flag(flag).expect("the parser takes flags of the table only");
            values.take_scalar(index, text, Origin::Flag(flag), problems);
        }
        self.program.override_values(&mut values, problems);
        values.expand_paths(self.conf_dir(), notices, problems);
        values
    }

    fn take_environment(
        &self,
        values: &mut Values,
        notices: &mut Vec<Notice>,
        problems: &mut Vec<Problem>,
    ) {
        for (name, text) in self.environment {
            if is_of_an_orchestrator(name, text) {
                continue;
            }
            // COMQTT_ sorts before CORQTT_, which therefore overrides it
            let of_comqtt = name.strip_prefix(COMQTT_PREFIX);
            let index = match of_comqtt {
                Some(key) => table::index_of_variable_key(key),
                None => ROWS
                    .iter()
                    .position(|row| row.variable().as_ref() == Some(name)),
            };
            if let Some(index) = index {
                values.take_scalar(index, text, Origin::Variable(name.clone()), problems);
            } else if of_comqtt.is_none()
                && ![crate::OPTIONAL_DIRS, crate::OPTIONAL_VARIABLES].contains(&name.as_str())
            {
                report_unknown(name, notices, problems);
            }
        }
    }
}

/// A variable that looks like a typo of a known one is a problem. Any other gets a warning.
fn report_unknown(name: &str, notices: &mut Vec<Notice>, problems: &mut Vec<Problem>) {
    let known: Vec<String> = ROWS.iter().filter_map(Row::variable).collect();
    let shown = name.escape_debug();
    let like = match nearest(name, known.iter().map(String::as_str)) {
        Some((near, distance)) if distance <= variable_typo_distance_max(name) => {
            let text =
                format!("unknown environment variable {shown}; the nearest known one is {near}");
            return problems.push(Problem::new(text));
        }
        Some((near, distance)) if distance <= (name.len() - PREFIX.len()) / 3 => {
            format!("; the nearest known one is {near}")
        }
        _ => String::new(),
    };
    notices.push(Notice {
        level: log::Level::Warn,
        text: format!("the environment variable {shown} is unknown and not used{like}"),
    });
}

/// The largest edit distance at which an unknown variable counts as a typo. Short names get less, as many names are close.
fn variable_typo_distance_max(name: &str) -> usize {
    if name.len() <= PREFIX.len() + 4 { 1 } else { 2 }
}

/// Whether the variable looks like one that Kubernetes or Docker sets for a service whose name begins with `corqtt`.
/// Examples are `CORQTT_SERVICE_HOST`, `CORQTT_WS_PORT_1882_TCP_ADDR`, and `CORQTT_RAFT_PORT` with a URL as its value.
fn is_of_an_orchestrator(name: &str, text: &str) -> bool {
    const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
    let is_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    let is_url = |protocol: &str| {
        let scheme = text.get(..protocol.len());
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(protocol))
            && text[protocol.len()..].starts_with("://")
    };
    let is_part = |(_, rest): (&str, &str)| {
        let (port, rest) = rest.split_once('_').unwrap_or((rest, ""));
        let protocol = rest.split('_').next().unwrap_or_default();
        port.bytes().all(|byte| byte.is_ascii_digit()) && PROTOCOLS.contains(&protocol)
    };
    is_service
        || name.ends_with("_PORT") && PROTOCOLS.into_iter().any(is_url)
        || name.rsplit_once("_PORT_").is_some_and(is_part)
}

/// Whether a value was copied from the settings in force, where it has a mask in place of its secret.
fn is_masked(kind: Kind, raw: &Raw) -> bool {
    let is_mask = |text: &String| match kind {
        Kind::Secret | Kind::SecretMap => text == "***",
        Kind::Url | Kind::RedisAddress | Kind::Texts => {
            text.contains("://") && ["/***", "?***"].iter().any(|mask| text.contains(mask))
        }
        _ => false,
    };
    match raw {
        Raw::Scalar(text) => is_mask(text),
        Raw::List(items) => items.iter().any(is_mask),
        Raw::Map(pairs) => pairs.iter().any(|(_, text)| is_mask(text)),
    }
}

/// A URL that has nothing to mask stays as it is written, so that a copy of it is the same text.
fn shown_url(url: &str) -> String {
    match without_secrets(url) {
        origin if url.strip_suffix('/') == Some(&origin) => url.to_owned(),
        origin if url.contains('@') && !origin.ends_with("***") => {
            origin.replacen("://", "://***@", 1)
        }
        masked => masked,
    }
}

/// Masks the user name and password in a URL.
fn without_password(url: &str) -> String {
    match (url.find("://"), url.rfind('@')) {
        (Some(scheme), Some(host)) if scheme < host => {
            format!("{}://***{}", &url[..scheme], &url[host..])
        }
        _ => url.to_owned(),
    }
}

/// Where a value was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Flag(&'static str),
    Variable(String),
    File {
        file: String,
        line: usize,
        key: &'static str,
    },
}

impl Origin {
    pub(super) fn problem(&self, text: impl fmt::Display) -> Problem {
        let mut problem = Problem::new(format!("{self}: {text}"));
        problem.from_command_line = matches!(self, Self::Flag(_));
        problem
    }

    fn dialect(&self) -> Dialect {
        match self {
            Self::Variable(name) if name.starts_with(COMQTT_PREFIX) => Dialect::File,
            Self::Flag(_) | Self::Variable(_) => Dialect::CommandLine,
            Self::File { .. } => Dialect::File,
        }
    }

    fn location(&self) -> String {
        match self {
            Self::Flag(flag) => format!("--{flag}"),
            Self::Variable(name) => name.clone(),
            Self::File { file, line, .. } => format!("{file}:{line}"),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location())?;
        match self {
            Self::File { key, .. } => write!(f, ": {}", key.replace("[]", "")),
            Self::Flag(_) | Self::Variable(_) => Ok(()),
        }
    }
}

/// A value that was set explicitly. "Named" has this meaning throughout the settings.
#[derive(Debug)]
pub(super) struct Named {
    pub(super) value: Value,
    pub(super) origin: Origin,
    pub(super) shown: String,
}

/// The explicitly set values, by row index. All other rows have their default.
#[derive(Debug, Default)]
pub(super) struct Values {
    rows: BTreeMap<usize, Named>,
    /// The items of each list of blocks, by the list's path.
    lists: BTreeMap<&'static str, Vec<(Origin, Self)>>,
    /// The settings files.
    files: Vec<PathBuf>,
    /// Whether a file has the key `cluster`, even without anything below it.
    pub(super) has_cluster_block: bool,
    /// The included file has given no value, because it cannot be read or parsed.
    pub(super) lacks_included: bool,
}

/// Keys that only the log block of comqtt's older files has.
const OLDER_LOG_KEYS: [&str; 6] = [
    "log.node-name",
    "log.info-file",
    "log.error-file",
    "log.thirdparty-file",
    "log.sampler.burst",
    "log.sampler.period",
];

/// comqtt's older files number the log levels as `--level` does. If `entries` has a key that only those files have, replaces
/// the number with the level's unambiguous name.
fn name_older_level(entries: &mut [yaml::Entry]) {
    let key = |entry: &yaml::Entry| ROWS[entry.index].key.unwrap_or_default();
    if !entries
        .iter()
        .any(|entry| OLDER_LOG_KEYS.contains(&key(entry)))
    {
        return;
    }
    let level = entries.iter_mut().find(|entry| key(entry) == "log.level");
    if let Some(entry) = level
        && let Ok(Value::Level(level)) = Kind::Level.read(&entry.raw, Dialect::CommandLine)
    {
        entry.raw = Raw::Scalar(level.filter().as_str().to_lowercase());
    }
}

impl Values {
    fn take_text(&mut self, text: &str, file: &str, problems: &mut Vec<Problem>) {
        let scope = yaml::read(text, file, problems);
        self.has_cluster_block = scope.has_cluster_block;
        self.take_file(scope, file, problems);
    }

    /// Puts the file that `include` names below these values.
    fn include(&mut self, conf_dir: Option<&Path>, problems: &mut Vec<Problem>) {
        let Some((named, written)) = self.named("include").zip(self.path("include")) else {
            return;
        };
        let read = paths::expand(&written.to_string_lossy(), conf_dir).and_then(|path| {
            let path = conf_dir.unwrap_or_else(|| Path::new("")).join(path);
            let shown = path.display().to_string().escape_debug().to_string();
            match read_expanded(&path) {
                Ok(text) => Ok((text, shown, path)),
                Err(error) => Err(format!("cannot read {shown}: {error}; copy it there")),
            }
        });
        let (text, name, path) = match read {
            Ok(read) => read,
            Err(why) => {
                problems.push(named.origin.problem(why));
                self.lacks_included = true;
                return;
            }
        };
        let (mut included, earlier) = (Self::default(), problems.len());
        included.take_text(&text, &name, problems);
        self.lacks_included =
            problems.len() > earlier && included.rows.is_empty() && included.lists.is_empty();
        problems.extend(included.problem("include", "an included file cannot include another one"));
        self.files.push(path);
        self.has_cluster_block |= included.has_cluster_block;
        self.fall_back_on(included);
    }

    /// Takes what these values lack from `included`. An item of a list continues the included item of its name, or for a
    /// listener of its kind; other items follow the included ones.
    fn fall_back_on(&mut self, included: Self) {
        for (index, named) in included.rows {
            self.rows.entry(index).or_insert(named);
        }
        for (list, mut items) in included.lists {
            let mut own = self.lists.remove(list).unwrap_or_default();
            for item in &mut items {
                let name = item.1.item_name(list);
                let is_same = |(_, other): &(Origin, Self)| other.item_name(list) == name;
                if let Some(at) = own.iter().position(is_same).filter(|_| name.is_some()) {
                    let (_, below) = std::mem::replace(item, own.remove(at));
                    item.1.fall_back_on(below);
                }
            }
            items.extend(own);
            self.lists.insert(list, items);
        }
    }

    /// The `name` of an item of `list`, or the `kind` of a listener.
    pub(super) fn item_name(&self, list: &str) -> Option<String> {
        let index = |field| table::index_of_key(&format!("{list}[].{field}"));
        let row = &ROWS[index("name").or_else(|| index("kind"))?];
        match (self.effective(row), row.kind) {
            ((Value::Choice(at), _), Kind::Choice(choices)) => Some(choices[at].name().to_owned()),
            ((_, shown), _) => Some(shown),
        }
    }

    /// The settings files, and every path that is named but those of the log.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let is_read = |index: usize| !ROWS[index].name().starts_with("log.");
        let named = self
            .rows
            .iter()
            .filter_map(|(index, named)| match &named.value {
                Value::Path(path) if is_read(*index) => Some(path.clone()),
                _ => None,
            });
        let of_items = self.lists.values().flatten();
        let of_items = of_items.flat_map(|(_, item)| item.paths());
        self.files
            .iter()
            .cloned()
            .chain(named)
            .chain(of_items)
            .collect()
    }

    fn take_file(&mut self, mut scope: yaml::Scope, file: &str, problems: &mut Vec<Problem>) {
        let origin = |line, key| Origin::File {
            file: file.to_owned(),
            line,
            key,
        };
        name_older_level(&mut scope.entries);
        for entry in scope.entries {
            let origin = origin(entry.line, ROWS[entry.index].key.unwrap_or_default());
            self.set_value(entry.index, &entry.raw, origin, problems);
        }
        for yaml::Item { list, line, scope } in scope.items {
            let mut values = Self::default();
            values.take_file(scope, file, problems);
            let origin = origin(line, list);
            self.lists.entry(list).or_default().push((origin, values));
        }
    }

    pub(super) fn take_scalar(
        &mut self,
        index: usize,
        text: &str,
        origin: Origin,
        problems: &mut Vec<Problem>,
    ) {
        self.set_value(index, &Raw::Scalar(text.to_owned()), origin, problems);
    }

    /// Sets a value, overriding earlier sources; an absent value restores the default. An invalid value is a problem even if
    /// a later source overrides it.
    fn set_value(&mut self, index: usize, raw: &Raw, origin: Origin, problems: &mut Vec<Problem>) {
        let kind = ROWS[index].kind;
        let shown = match (kind, raw) {
            (Kind::Url, Raw::Scalar(text)) => shown_url(text),
            (Kind::Secret | Kind::SecretMap | Kind::Url, _) => "***".to_owned(),
            (Kind::RedisAddress, Raw::Scalar(text)) => without_password(text),
            (_, Raw::Scalar(text)) => text.clone(),
            (_, Raw::List(items)) => items.join(","),
            (_, Raw::Map(pairs)) => pairs
                .iter()
                .map(|(key, text)| format!("{key}={text}"))
                .collect::<Vec<_>>()
                .join(","),
        };
        if is_masked(kind, raw) {
            let text = "*** stands for a secret that the HTTP API has masked; write the real value";
            return problems.push(origin.problem(text));
        }
        match ROWS[index].read(raw, origin.dialect()) {
            Ok(Value::Absent) => {
                self.rows.remove(&index);
            }
            Ok(value) => {
                self.rows.insert(
                    index,
                    Named {
                        value,
                        origin,
                        shown,
                    },
                );
            }
            Err(expected) => {
                problems.push(
                    origin.problem(format_args!("{shown:?} is not valid; expected {expected}")),
                );
            }
        }
    }

    /// Expands `~` and variables in paths. Warns if a text value looks like a variable, since it is not expanded.
    fn expand_paths(
        &mut self,
        conf_dir: Option<&Path>,
        notices: &mut Vec<Notice>,
        problems: &mut Vec<Problem>,
    ) {
        for (_, item) in self.lists.values_mut().flatten() {
            item.expand_paths(conf_dir, notices, problems);
        }
        for (&index, Named { value, origin, .. }) in &mut self.rows {
            let warning = match value {
                Value::Path(path) => {
                    let written = path.to_string_lossy().into_owned();
                    // log paths are expanded even if a file has the literal name, because the broker does not need its
                    // old log
                    let is_log = ROWS[index].name().starts_with("log.");
                    let expanded = match paths::expand(&written, conf_dir) {
                        Ok(path) if is_log => Ok((path, None)),
                        _ => paths::unless_existing(&written, conf_dir),
                    };
                    match expanded {
                        Ok((expanded, warning)) => {
                            *path = expanded;
                            warning
                        }
                        Err(cause) => {
                            problems.push(origin.problem(cause));
                            None
                        }
                    }
                }
                Value::Text(text) if text.starts_with("${") && text.ends_with('}') => Some(
                    "variables are expanded in paths only, so this value is used as it is written"
                        .to_owned(),
                ),
                _ => None,
            };
            notices.extend(warning.map(|warning| Notice {
                level: log::Level::Warn,
                text: format!("{origin}: {warning}"),
            }));
        }
    }

    /// The items of a list of blocks, such as `mqtt.listeners`.
    pub(super) fn items(&self, list: &str) -> &[(Origin, Self)] {
        self.lists.get(list).map_or(&[], Vec::as_slice)
    }

    pub(super) fn named(&self, name: &str) -> Option<&Named> {
        self.rows.get(&table::index(name))
    }

    /// A problem with a setting, if that is named.
    pub(super) fn problem(&self, name: &str, text: impl fmt::Display) -> Option<Problem> {
        Some(self.named(name)?.origin.problem(text))
    }

    /// Whether a flag or a variable sets `name`. Such a value can override a related key too: `--env` wins over
    /// `log.format`.
    pub(super) fn overrides_file(&self, name: &str) -> bool {
        self.named(name)
            .is_some_and(|named| !matches!(named.origin, Origin::File { .. }))
    }

    /// Every named value with its row, in the order of the table.
    pub(super) fn all_named(&self) -> impl Iterator<Item = (&'static Row, &Named)> {
        self.rows
            .iter()
            .map(|(&index, named)| (&ROWS[index], named))
    }

    pub(super) fn shown(&self) -> Vec<NamedSetting> {
        self.all_named()
            .map(|(row, named)| NamedSetting {
                name: row.name(),
                value: named.shown.clone(),
                origin: named.origin.location(),
            })
            .collect()
    }

    /// The effective value of a row, and its text for display.
    pub(super) fn effective(&self, row: &Row) -> (Value, String) {
        let name = row.name();
        let shown = match self.named(&name) {
            Some(named) => named.shown.clone(),
            None => row.default.text().unwrap_or_default().to_owned(),
        };
        (self.value(&name), shown)
    }

    /// The explicitly set value, else the table's default. `Absent` if the default is derived or there is none.
    pub(super) fn value(&self, name: &str) -> Value {
        let index = table::index(name);
        if let Some(named) = self.rows.get(&index) {
            return named.value.clone();
        }
        let row = &ROWS[index];
        row.default.text().map_or(Value::Absent, |text| {
            let read = row.kind.read(&Raw::Scalar(text.to_owned()), Dialect::File);
            read.expect("a test reads every default")
        })
    }

    /// A setting that has a default, or as a type that can stand for an absent value, such as an `Option` or a list.
    pub(super) fn get<T: FromValue>(&self, name: &str) -> T {
        typed(self.value(name))
    }

    /// As [`Self::get`], for the first of these settings that has a value.
    pub(super) fn first<T: FromValue>(&self, names: &[&str]) -> T {
        let mut values = names.iter().map(|name| self.value(name));
        let found = values.find(|value| *value != Value::Absent);
        typed(found.unwrap_or(Value::Absent))
    }

    pub(super) fn converted<T: FromValue, U>(&self, name: &str, convert: fn(T) -> U) -> U {
        convert(self.get(name))
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        self.get(name)
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.get(name)
    }

    pub(super) fn texts(&self, name: &str) -> Vec<String> {
        self.get(name)
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name)
    }

    pub(super) fn map(&self, name: &str) -> BTreeMap<String, String> {
        self.get(name)
    }
}
