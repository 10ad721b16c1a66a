// SPDX-License-Identifier: Apache-2.0
//! Logs the users that a file adds or deletes.

use std::path::Path;

use log::Level;

/// The log cuts a longer value, and would drop lines if each of many users had its own.
const LINE_BYTES: usize = 1500;

/// `change` is "adds" or "deletes".
pub fn log_users<'a, S: AsRef<str> + 'a>(
    file: &Path,
    change: &str,
    names: impl IntoIterator<Item = &'a S>,
) {
    let mut names = names.into_iter().map(S::as_ref).peekable();
    while let Some(first) = names.next() {
        let mut line = first.to_owned();
        while let Some(name) = names.next_if(|name| line.len() + name.len() < LINE_BYTES) {
            line = line + ", " + name;
        }
        let level = if change == "deletes" {
            Level::Warn
        } else {
            Level::Info
        };
        log::log!(level, file:% = file.display(), users = line.as_str(); "the users file {change} users");
    }
}
