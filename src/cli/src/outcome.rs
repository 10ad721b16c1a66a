// SPDX-License-Identifier: Apache-2.0
//! What a command prints, and its exit code. Write errors, such as a closed pipe, are ignored.

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

/// The file name that stands for standard input or output.
pub(super) const STANDARD: &str = "-";

/// Parses the arguments behind the command's name. The error is the exit code, after the help or the problem was printed.
pub(super) fn parse<T: clap::Parser>(words: impl Iterator<Item = OsString>) -> Result<T, ExitCode> {
    T::try_parse_from(std::iter::once(OsString::new()).chain(words)).map_err(|error| {
        let _ = error.print();
        ExitCode::from(if error.use_stderr() { 2 } else { 0 })
    })
}

/// Prints the warnings that a store logs while it opens.
pub fn print_warnings() {
    let warnings = env_logger::Builder::new()
        .filter_level(log::LevelFilter::Warn)
        .format(|out, record| {
            if corqtt_platform::logging::is_cache_warning(record) {
                return Ok(());
            }
            let prefix = record.key_values().get("path".into());
            let prefix = prefix.map_or_else(String::new, |path| format!("{path}: "));
            writeln!(out, "corqtt: {prefix}{}", record.args())
        })
        .try_init();
    debug_assert!(warnings.is_ok(), "nobody logs yet");
}

/// For example "1 node" or "3 nodes".
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
