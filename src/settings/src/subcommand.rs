// SPDX-License-Identifier: Apache-2.0
//! What the subcommands share: how they read flags, what they print, and their exit codes.
//!
//! Write errors, such as a closed pipe, are ignored.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use argh::{EarlyExit, FromArgs};

/// Runs the parsed command `corqtt NAME`, or prints its help or what is wrong with its flags.
pub fn run<T, E: Display>(
    name: &str,
    help: &str,
    parsed: Result<T, EarlyExit>,
    run: impl FnOnce(T) -> Result<String, E>,
) -> ExitCode {
    match parsed {
        Ok(command) => report(run(command)),
        Err(exit) if exit.status.is_ok() => report::<E>(Ok(help.trim_end().to_owned())),
        Err(exit) => wrong_usage(name, exit.output.trim_end()),
    }
}

/// Parses the arguments behind `corqtt NAME`.
pub fn parse<T: FromArgs>(
    name: &str,
    words: impl Iterator<Item = OsString>,
) -> Result<T, EarlyExit> {
    let words = split_flags(words)?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    T::from_args(&["corqtt", name], &words)
}

/// Splits each `--flag=value`, as the broker's other flags are written, into the two words that argh takes.
pub fn split_flags(words: impl Iterator<Item = OsString>) -> Result<Vec<String>, EarlyExit> {
    let words: Result<Vec<String>, _> = words.map(OsString::into_string).collect();
    let words = words.map_err(|word| format!("{} is not UTF-8", word.display()))?;
    let words = words.iter().flat_map(|word| match word.split_once('=') {
        Some((flag, value)) if flag.starts_with("--") => vec![flag, value],
        _ => vec![word.as_str()],
    });
    Ok(words.map(str::to_owned).collect())
}

pub fn report<E: Display>(outcome: Result<String, E>) -> ExitCode {
    let _ = match &outcome {
        Ok(text) if text.is_empty() => Ok(()),
        Ok(text) => writeln!(io::stdout(), "{text}"),
        Err(error) => writeln!(io::stderr(), "corqtt: {error:#}"),
    };
    ExitCode::from(u8::from(outcome.is_err()))
}

pub fn wrong_usage(name: &str, problem: impl Display) -> ExitCode {
    let usage = format!("`corqtt {name} --help` shows the usage");
    let _ = writeln!(io::stderr(), "corqtt: {problem}\n{usage}");
    ExitCode::from(2)
}
