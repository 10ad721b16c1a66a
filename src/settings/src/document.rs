// SPDX-License-Identifier: Apache-2.0
//! The table of settings as text: `--help`, the commented `configs/corqtt.yml`, and the tables of `configs/SETTINGS.md`.
//! `scripts/reference.sh` writes the two files.

use std::fmt::Write as _;

use super::row::{Effect, Preset, Row};
use super::side_keys::SIDE_FILES;
use super::table::{ACTIONS, ROWS, effect_of};
use super::value::{Dialect, Kind, Raw};

/// What `--help` prints.
#[must_use]
pub fn help() -> String {
    let mut text = String::from(
        "corqtt, a clustered MQTT broker\n\n\
         usage: corqtt [--flag=value]...\n\
         \x20      corqtt init DIR NAME=ADDRESS... (settings, certificates and users of a secured broker or cluster)\n\
         \x20      corqtt ctl COMMAND (operates a running broker or cluster; corqtt ctl --help has the commands)\n\
         \x20      corqtt passwd FILE USER [--flag=value]... (a users file; corqtt passwd --help has the flags)\n\
         \x20      corqtt health [--ready] [--flag=value]... (exits with 0 if the running broker is well)\n\
         \x20      corqtt dashboard passwd|token FILE NAME [--flag=value]... (users and tokens of the HTTP API)\n\
         \x20      corqtt backup FILE [--flag=value]... (a running broker or cluster; corqtt backup --help has the flags)\n\
         \x20      corqtt restore FILE [--flag=value]... (a new broker, or the first node of a new cluster)\n\
         \x20      corqtt import mosquitto FILE --out=DIR (settings from a mosquitto.conf)\n\
         \x20      corqtt store check|dump|load FILE|compact [--flag=value]... (a store that no broker uses)\n\
         \x20      corqtt cluster recover [--confirm] [--flag=value]... (a stopped node whose majority is lost)\n\
         \x20      corqtt cluster announce-crash [--flag=value]... (for the supervisor of a node that has failed)\n\n\
         Each setting has an environment variable (--storage-way is CORQTT_STORAGE_WAY). Flags override the environment,\n\
         which overrides the file that --conf names, which overrides the defaults. --help=yaml describes the file.\n\n",
    );
    let flags = ROWS.iter().filter_map(|row| Some((row.flag?, row)));
    for (flag, row) in flags {
        let takes = if row.is_switch() { "[=true]" } else { "" };
        entry(&mut text, &format!("{flag}{takes}"), row.meaning);
        if let Some(why) = row.unused {
            wrap(
                &mut text,
                &format!("accepted and unused: {why}"),
                "        ",
            );
            continue;
        }
        let mut details = Vec::new();
        if let Kind::Choice(_) | Kind::Level | Kind::Sync = row.kind {
            details.push(row.kind.expected(Dialect::CommandLine));
        }
        if let Some(default) = default_text(row) {
            details.push(format!("default: {default}"));
        }
        if !details.is_empty() {
            wrap(&mut text, &details.join("; "), "        ");
        }
    }
    text.push('\n');
    for (name, meaning) in ACTIONS {
        entry(&mut text, name, meaning);
    }
    text
}

fn entry(text: &mut String, name: &str, meaning: &str) {
    let _ = writeln!(text, "  --{name}");
    wrap(text, meaning, "        ");
}

/// The commented settings file: every key with its default, its unit and its meaning, each commented out.
#[must_use]
pub fn reference() -> String {
    let mut text = String::from(
        "# Settings of corqtt: every key with its meaning, what it takes and its default.\n\
         # Each key shows its default. One that depends on other things is empty, and its comment says what\n\
         # applies. Flags and CORQTT_* variables override this file; an unknown key is an error.\n\
         # Durations: 500ms, 10s, 5m, 2h, 1d. Sizes: 512KiB, 64MiB, 1GiB (1024), kB, MB, GB (1000).\n\
         # The cluster block, even an empty one, switches cluster mode on.\n",
    );
    let mut open: Vec<&str> = Vec::new();
    for row in ROWS {
        let Some(key) = row.key else { continue };
        let mut path: Vec<&str> = key.split('.').collect();
        let name = path.pop().unwrap_or_default();
        let shared = open.iter().zip(&path).take_while(|(a, b)| a == b).count();
        for (depth, &block) in path.iter().enumerate().skip(shared) {
            open_block(&mut text, &path, depth, block);
        }
        let is_first_of_item =
            path.last().is_some_and(|block| block.ends_with("[]")) && shared < path.len();
        open.clone_from(&path);
        leaf(&mut text, row, &path, name, is_first_of_item);
    }
    text
}

/// Spaces before the keys of the block at this path: two for each block, four for a list of blocks.
fn indent(path: &[&str]) -> String {
    let columns: usize = path
        .iter()
        .map(|block| if block.ends_with("[]") { 4 } else { 2 })
        .sum();
    " ".repeat(columns)
}

/// Whether the block's own line is commented out too: in lists of blocks, and in `cluster`, which has an effect even when
/// empty.
fn is_commented_block(path: &[&str]) -> bool {
    path.first() == Some(&"cluster") || path.iter().any(|block| block.ends_with("[]"))
}

fn open_block(text: &mut String, path: &[&str], depth: usize, block: &str) {
    let here = indent(&path[..depth]);
    if depth == 0 {
        text.push('\n');
    }
    let comment = if is_commented_block(&path[..=depth]) {
        "#"
    } else {
        ""
    };
    let _ = writeln!(text, "{here}{comment}{}:", block.trim_end_matches("[]"));
}

fn leaf(text: &mut String, row: &Row, path: &[&str], name: &str, is_first_of_item: bool) {
    let here = indent(path);
    if path.is_empty() {
        text.push('\n');
    }
    let mut about = row.meaning.to_owned();
    if let Some(why) = row.unused {
        about = format!("accepted and unused ({why}): {about}");
    }
    wrap(text, &about, &format!("{here}# "));
    let mut takes = format!("takes {}", row.kind.expected(Dialect::File));
    if let Some(flag) = row.flag {
        let _ = write!(takes, "; flag --{flag}");
    }
    if let Some(how) = row.default.description() {
        let _ = write!(takes, "; default: {how}");
    }
    if matches!(row.default, Preset::None) {
        takes.push_str("; default: none");
    }
    wrap(text, &takes, &format!("{here}# "));
    let value = match row.default {
        Preset::Is(default) => format!(" {default}"),
        Preset::Usually(..) | Preset::Derived(_) | Preset::None => String::new(),
    };
    if is_first_of_item {
        let dash = " ".repeat(here.len() - 2);
        let _ = writeln!(text, "{dash}#- {name}:{value}");
    } else {
        let _ = writeln!(text, "{here}#{name}:{value}");
    }
}

/// Every setting in tables, one for each block of the file, and the keys of the files that settings name.
#[must_use]
pub fn manual() -> String {
    let mut text = String::from(
        "<!-- Generated by scripts/reference.sh from table.rs and side_keys.rs in src/settings/src. -->\n\
         # Settings\n\n\
         A flag overrides its environment variable, which overrides the file that `--conf` names, which overrides the\n\
         default. Each flag has a variable: `--storage-way` is `CORQTT_STORAGE_WAY`. Unknown flags and keys are errors.\n\
         [corqtt.yml](corqtt.yml) is the file with every key commented out; `corqtt --check` says what would run.\n\
         A change needs a restart, unless its row names SIGHUP.\n\n\
         | value | examples |\n\
         |---|---|\n\
         | duration | `500ms`, `1m30s`, `1.5h`, `1d`; a plain number is in the unit of its row |\n\
         | size | `512Ki`, `64MiB`, `1.5GiB` (powers of 1024); `512k`, `64MB`, `1G` (powers of 1000); a plain number is bytes |\n\
         | path | `~/corqtt.log`, `${DATA}/store`, `${DATA:-/data}/store`; `${CORQTT_CONF_DIR}` is the folder of the settings file; `$$` is a dollar sign; an unset variable is an error; a relative path begins at the working directory |\n\
         | choice | words that a slash separates mean the same |\n\
         | empty | an absent value or `\"\"` selects the default; `\"\"` switches a listener off |\n\n\
         Files are UTF-8, or UTF-16 with a byte order mark. Only a comment may have other bytes.\n\
         Anchors, aliases and merge keys work. Top-level keys that begin with `x-` are ignored, so they can hold anchors.\n\
         The same applies to the files of [auth sources](#every-auth-source) and of the [Kafka bridge](#kafka-bridge).\n",
    );
    for (block, rows) in blocks() {
        let title = match block {
            "" => "Top level".to_owned(),
            block => format!("`{}`", block.replace("[]", "[...]")),
        };
        let head = "| key and flag | default | meaning | takes |\n|---|---|---|---|";
        let _ = writeln!(text, "\n## {title}\n\n{head}");
        for row in rows {
            manual_row(&mut text, row);
        }
    }
    text.push_str("\n## Accepted and unused\n\nThese keys of comqtt have no effect.\n\n| key and flag | why |\n|---|---|\n");
    for row in ROWS {
        if let Some(why) = row.unused {
            table_row(&mut text, &[&names(row.key, row), why]);
        }
    }
    for (title, keys) in SIDE_FILES {
        let head = "| key in its file | default | meaning |\n|---|---|---|";
        let _ = writeln!(text, "\n## {title}\n\n{head}");
        for (names, default, meaning) in *keys {
            let names = format!("`{}`", names.join("`, `"));
            table_row(&mut text, &[&names, default, meaning]);
        }
    }
    text
}

/// The rows that have an effect, by the block of their key. A row without a key is in the block of the preceding row.
fn blocks() -> Vec<(&'static str, Vec<&'static Row>)> {
    let (mut blocks, mut block) = (Vec::<(&str, Vec<&Row>)>::new(), "");
    for row in ROWS.iter().filter(|row| row.unused.is_none()) {
        if let Some(key) = row.key {
            block = key.rsplit_once('.').map_or("", |(block, _)| block);
        }
        match blocks.iter_mut().find(|(name, _)| *name == block) {
            Some((_, rows)) => rows.push(row),
            None => blocks.push((block, vec![row])),
        }
    }
    blocks
}

fn manual_row(text: &mut String, row: &Row) {
    let default = match row.default {
        Preset::Is(default) => format!("`{default}`"),
        Preset::Usually(_, how) | Preset::Derived(how) => how.to_owned(),
        Preset::None => String::new(),
    };
    let takes = match row.kind.in_short() {
        (takes, "" | "bytes") => takes,
        (takes, unit) => format!("{takes} ({unit})"),
    };
    let mut meaning = row.meaning.to_owned();
    if row.zero_is_default {
        meaning.push_str("; 0 = the default");
    }
    if let Some(also) = row.also {
        let _ = write!(meaning, "; also `{also}`");
    }
    meaning.push_str(match effect_of(&row.name()) {
        Effect::Restart => "",
        Effect::Sighup => " (SIGHUP)",
        Effect::NextConnect => " (SIGHUP, for new connections)",
    });
    let key = row.key.and_then(|key| key.rsplit('.').next());
    table_row(text, &[&names(key, row), &default, &meaning, &takes]);
}

/// The key as given, and the row's flag.
fn names(key: Option<&str>, row: &Row) -> String {
    let key = key.map(|key| format!("`{key}`"));
    let flag = row.flag.map(|flag| format!("`--{flag}`"));
    Vec::from_iter(key.into_iter().chain(flag)).join(", ")
}

fn table_row(text: &mut String, cells: &[&str]) {
    for cell in cells {
        // outside of code, Markdown would take `<name>` for a tag
        let cell = match cell.contains('`') {
            true => (*cell).to_owned(),
            false => cell.replace('<', "\\<"),
        };
        let _ = write!(text, "| {} ", cell.replace('|', "\\|"));
    }
    text.push_str("|\n");
}

fn default_text(row: &Row) -> Option<String> {
    match row.default {
        Preset::Is(default) => {
            // the default must also be valid for the flag: log levels have different numbers there, but the same names
            debug_assert!(
                row.kind
                    .read(&Raw::Scalar(default.to_owned()), Dialect::CommandLine)
                    .is_ok()
            );
            Some(default.to_owned())
        }
        Preset::Usually(_, how) | Preset::Derived(how) => Some(how.to_owned()),
        Preset::None => None,
    }
}

/// Appends words in lines of at most 110 columns, each after the prefix.
fn wrap(text: &mut String, words: &str, prefix: &str) {
    let mut column = 0;
    for word in words.split(' ') {
        if column == 0 || column + 1 + word.len() > 110 {
            if column > 0 {
                text.push('\n');
            }
            text.push_str(prefix);
            column = prefix.len();
        } else {
            text.push(' ');
            column += 1;
        }
        text.push_str(word);
        column += word.len();
    }
    text.push('\n');
}
