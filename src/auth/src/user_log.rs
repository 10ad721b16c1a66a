// SPDX-License-Identifier: Apache-2.0
//! Logs the users that a file adds or deletes.

use std::path::Path;

use log::Level;

/// The log cuts a longer value, and would drop lines if each of many users had its own.
const LINE_BYTES: usize = 1500;

/// The names of `these` that `those` lack. Both are in order.
pub(crate) fn lacking<'a, 'b>(
    these: impl Iterator<Item = &'a str>,
    those: impl Iterator<Item = &'b str>,
) -> Vec<&'a str> {
    let mut those = those.peekable();
    let is_lacking = |name: &&str| {
        while those.next_if(|other| *other < *name).is_some() {}
        those.next_if(|other| *other == *name).is_none()
    };
    these.filter(is_lacking).collect()
}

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
