// SPDX-License-Identifier: Apache-2.0
//! Parses the command line, with every flag form that comqtt accepts.
//!
//! `--x=y`, `--x y`, `-x=y` and `-x y` mean the same. A boolean flag may stand alone, take `=value`, or precede a word such
//! as `false`. Values stay strings here; the settings table defines their types.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

pub use crate::command_line::{Args, ClusterCommand, HelpForm, StoreCommand};
use crate::table::{ROWS, index_of_flag};
use crate::{nearest, read_bool, typo_distance_max};

/// What `corqtt store --help` prints.
pub const STORE_HELP: &str = "\
corqtt store, for the store of a broker that is stopped

usage: corqtt store check|dump|load FILE|compact [--flag=value]...

  check
        read every row and say what is wrong; exit with 1 if something is
  dump
        write every row to standard output, as a line of text
  load FILE
        read what dump wrote into an empty store; - reads standard input
  compact
        give back what deleted rows took

The flags are the broker's, and say which store it is: --conf, --storage-way and --storage-path, or --redis and
--node-name. corqtt --help describes them.
";

/// An invalid command line. The process exits with code 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageError(String);

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

/// Parses a command line without the program's name.
///
/// # Errors
///
/// For an invalid command line, such as one with an unknown flag or subcommand, a missing value or a word that is no flag.
pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Args, UsageError> {
    let mut words = words
        .into_iter()
        .map(|word| {
            word.into_string()
                .map_err(|word| UsageError(format!("{} is not UTF-8", word.display())))
        })
        .collect::<Result<Vec<_>, _>>()?;
    let is_on_store = words.first().is_some_and(|word| word == "store");
    let cluster = take_cluster_command(&mut words)?;
    let (store, words) = match cluster {
        Some(_) => (None, &words[..]),
        None => store_command(&words)?,
    };
    let args = read_flags(words)?;
    Ok(Args {
        store,
        cluster,
        help_on_store: args.help && is_on_store,
        ..args
    })
}

/// Splits off a leading `store` subcommand, and returns it with the remaining words.
fn store_command(words: &[String]) -> Result<(Option<StoreCommand>, &[String]), UsageError> {
    let Some((_, words)) = words.split_first().filter(|(word, _)| *word == "store") else {
        return Ok((None, words));
    };
    let usage = || {
        UsageError("corqtt store takes check, dump, load FILE or compact, and then flags".into())
    };
    let (what, behind) = words.split_first().ok_or_else(usage)?;
    let command = match what.as_str() {
        "check" => StoreCommand::Check,
        "dump" => StoreCommand::Dump,
        "compact" => StoreCommand::Compact,
        "load" => {
            let (file, rest) = behind.split_first().ok_or_else(usage)?;
            if is_help(file) {
                return Ok((None, behind));
            }
            return Ok((Some(StoreCommand::Load(file.clone())), rest));
        }
        word if is_help(word) => return Ok((None, words)),
        _ => return Err(usage()),
    };
    Ok((Some(command), behind))
}

/// Removes a leading `cluster` with its subcommand, and the `--confirm` of `recover`, from `words`.
fn take_cluster_command(words: &mut Vec<String>) -> Result<Option<ClusterCommand>, UsageError> {
    if words.first().is_none_or(|word| word != "cluster") {
        return Ok(None);
    }
    let taken = match words.get(1).map(String::as_str) {
        Some("announce-crash") => {
            words.drain(..2);
            return Ok(Some(ClusterCommand::AnnounceCrash));
        }
        Some("recover") => 2,
        Some(word) if is_help(word) => 1,
        _ => {
            return Err(UsageError(
                "corqtt cluster takes recover or announce-crash, and then flags".into(),
            ));
        }
    };
    words.drain(..taken);
    let before = words.len();
    words.retain(|word| word != "--confirm" && word != "-confirm");
    let is_confirmed = words.len() < before;
    Ok(Some(ClusterCommand::Recover { is_confirmed }))
}

fn is_help(word: &str) -> bool {
    matches!(word, "--help" | "-help" | "-h")
}

/// Reads the flags of the settings table, and those that act at once.
fn read_flags(words: &[String]) -> Result<Args, UsageError> {
    let mut args = Args::default();
    // by their row in the table; the last of a repeated flag holds
    let mut flags = BTreeMap::new();
    let mut words = words.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        let Some(body) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            return Err(UsageError(format!(
                "unexpected word {word:?}; flags start with a dash, corqtt --help lists them"
            )));
        };
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        let name = if name == "h" { "help" } else { name };
        if let ("help", Some(form @ ("yaml" | "markdown"))) = (name, value) {
            args.help = true;
            args.help_form = match form {
                "yaml" => HelpForm::Yaml,
                _ => HelpForm::Markdown,
            };
            continue;
        }
        if crate::is_action(name) {
            match value.map_or(Some(true), read_bool) {
                Some(true) if name == "help" => args.help = true,
                Some(true) if name == "version" => args.version = true,
                Some(true) => args.check = true,
                Some(false) => {}
                None => return Err(UsageError(format!("--{name} takes no value"))),
            }
            continue;
        }
        let Some(index) = index_of_flag(name) else {
            return Err(match name.chars().count() {
                1 => unknown_letter(word),
                _ => unknown(name),
            });
        };
        let value = match value {
            Some(value) => value,
            None if ROWS[index].is_switch() => words
                .next_if(|next| read_bool(next).is_some() || *next == "force")
                .unwrap_or("true"),
            None => words
                .next()
                .ok_or_else(|| UsageError(format!("--{name} needs a value")))?,
        };
        let flag = ROWS[index].flag.expect("the row was found by its flag");
        flags.insert(index, (flag, value.to_owned()));
    }
    args.flags = flags.into_values().collect();
    Ok(args)
}

/// The error for an unknown one-letter flag such as `-c`. One letter is too short to suggest a similar flag.
fn unknown_letter(word: &str) -> UsageError {
    let written = word.split('=').next().unwrap_or(word);
    let instead = match written.trim_start_matches('-') {
        "c" => "the settings file is named with --conf",
        _ => "corqtt --help lists the flags",
    };
    UsageError(format!(
        "unknown flag {}; {instead}",
        written.escape_debug()
    ))
}

fn unknown(name: &str) -> UsageError {
    let mut text = format!("unknown flag --{}", name.escape_debug());
    match nearest(name, crate::flags()) {
        Some((near, distance)) if distance <= typo_distance_max(name) => {
            text.push_str(&format!("; the nearest known flag is --{near}"));
        }
        _ => text.push_str("; corqtt --help lists the flags"),
    }
    UsageError(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &[&str]) -> Result<Args, String> {
        parse(words.iter().map(OsString::from)).map_err(|error| error.to_string())
    }

    fn flags(words: &[&str]) -> Vec<(&'static str, String)> {
        read(words).expect("the words are flags").flags
    }

    fn pairs(pairs: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
        pairs
            .iter()
            .map(|&(flag, value)| (flag, value.to_owned()))
            .collect()
    }

    #[test]
    fn every_form_of_a_flag_means_the_same() {
        for words in [
            &["--tcp=:1884"][..],
            &["--tcp", ":1884"],
            &["-tcp=:1884"],
            &["-tcp", ":1884"],
        ] {
            assert_eq!(flags(words), pairs(&[("tcp", ":1884")]), "{words:?}");
        }
    }

    #[test]
    fn switches_stand_alone_or_with_a_value() {
        type Flag = (&'static str, &'static str);
        let table: &[(&[&str], &[Flag])] = &[
            (&["--raft-bootstrap"], &[("raft-bootstrap", "true")]),
            (&["--raft-bootstrap=true"], &[("raft-bootstrap", "true")]),
            (&["--raft-bootstrap=force"], &[("raft-bootstrap", "force")]),
            (
                &["--raft-bootstrap", "force"],
                &[("raft-bootstrap", "force")],
            ),
            (
                &["-raft-bootstrap", "--tcp=:1"],
                &[("tcp", ":1"), ("raft-bootstrap", "true")],
            ),
            (&["--log-enable=false"], &[("log-enable", "false")]),
            (&["--log-enable", "false"], &[("log-enable", "false")]),
            (&["--log-enable"], &[("log-enable", "true")]),
            (&["--log-enable="], &[("log-enable", "")]),
        ];
        for &(words, expected) in table {
            assert_eq!(flags(words), pairs(expected), "{words:?}");
        }
    }

    #[test]
    fn the_last_of_a_repeated_flag_holds() {
        assert_eq!(
            flags(&["--level=0", "--level", "3"]),
            pairs(&[("level", "3")])
        );
    }

    #[test]
    fn a_value_may_look_like_a_flag() {
        assert_eq!(flags(&["--level", "-4"]), pairs(&[("level", "-4")]));
        assert_eq!(
            flags(&["--redis-pass", "--help"]),
            pairs(&[("redis-pass", "--help")])
        );
        assert_eq!(
            flags(&["--redis-pass=a=b"]),
            pairs(&[("redis-pass", "a=b")])
        );
    }

    #[test]
    fn a_command_for_the_store_comes_before_the_flags() {
        let table: &[(&[&str], StoreCommand)] = &[
            (&["store", "check", "--storage-way=2"], StoreCommand::Check),
            (&["store", "dump", "--storage-way=2"], StoreCommand::Dump),
            (
                &["store", "load", "-", "--storage-way", "2"],
                StoreCommand::Load("-".to_owned()),
            ),
            (
                &["store", "compact", "-storage-way=2"],
                StoreCommand::Compact,
            ),
        ];
        for (words, command) in table {
            let args = read(words).expect("a command");
            assert_eq!(args.store.as_ref(), Some(command), "{words:?}");
            assert_eq!(args.flags, pairs(&[("storage-way", "2")]), "{words:?}");
        }
        for words in [
            &["store", "--help"][..],
            &["store", "-h"],
            &["store", "dump", "--help"],
            &["store", "load", "--help"],
        ] {
            let args = read(words).expect("help");
            assert!(args.help && args.help_on_store, "{words:?}");
        }
        for words in [&["store"][..], &["store", "chek"], &["store", "load"]] {
            let error = read(words).expect_err("no command");
            assert!(
                error.starts_with("corqtt store takes check, dump"),
                "{words:?}"
            );
        }
        assert!(read(&["--tcp=:1", "store", "check"]).is_err());
    }

    #[test]
    fn flags_that_act_at_once() {
        assert!(read(&["--help"]).is_ok_and(|args| !args.help_on_store));
        assert!(read(&["--help"]).is_ok_and(|args| args.help));
        assert!(read(&["-h"]).is_ok_and(|args| args.help));
        assert!(read(&["-version"]).is_ok_and(|args| args.version));
        assert!(
            read(&["--check", "--tcp=:1"]).is_ok_and(|args| args.check && args.flags.len() == 1)
        );
        assert!(read(&["--check=false"]).is_ok_and(|args| !args.check));
        assert_eq!(
            read(&["--check=maybe"]),
            Err("--check takes no value".into())
        );
    }

    #[test]
    fn what_is_wrong_is_named() {
        let table: &[(&[&str], &str)] = &[
            (
                &["--tpc=:1"],
                "unknown flag --tpc; the nearest known flag is --tcp",
            ),
            (
                &["-storage_way", "1"],
                "unknown flag --storage_way; the nearest known flag is --storage-way",
            ),
            (
                &["--chek"],
                "unknown flag --chek; the nearest known flag is --check",
            ),
            (
                &["-c", "corqtt.yml"],
                "unknown flag -c; the settings file is named with --conf",
            ),
            (
                &["-p=1883"],
                "unknown flag -p; corqtt --help lists the flags",
            ),
            (&["--tcp"], "--tcp needs a value"),
            (
                &["start"],
                "unexpected word \"start\"; flags start with a dash, corqtt --help lists them",
            ),
            (
                &["help"],
                "unexpected word \"help\"; flags start with a dash, corqtt --help lists them",
            ),
        ];
        for &(words, expected) in table {
            assert_eq!(read(words), Err(expected.to_owned()), "{words:?}");
        }
    }

    #[test]
    fn the_parser_knows_exactly_the_flags_of_the_table() {
        for flag in crate::flags().filter(|flag| !crate::is_action(flag)) {
            assert_eq!(flags(&[&format!("--{flag}=x")]), pairs(&[(flag, "x")]));
        }
        // `read_flags` takes every other action for `--check`
        let actions = Vec::from_iter(crate::flags().filter(|flag| crate::is_action(flag)));
        assert_eq!(actions, ["check", "version", "help"]);
    }

    #[test]
    fn a_word_that_is_not_utf8_is_refused() {
        use std::os::unix::ffi::OsStringExt;
        let error = parse([OsString::from_vec(vec![b'-', 0xff])]).expect_err("not UTF-8");
        assert!(error.to_string().ends_with("is not UTF-8"));
    }
}
