// SPDX-License-Identifier: Apache-2.0
//! The three-way merge of one user: the file's entry, the baseline's, and the cluster's.

use std::fmt;

use super::baseline::Seen;
use super::records::Recorded;
use crate::passwd::edit::Entry;
use crate::passwd::user::User;

pub(super) struct Sides<'a> {
    pub(super) file: &'a Entry,
    pub(super) seen: &'a Seen,
    pub(super) record: Option<&'a Recorded>,
    pub(super) is_read_only: bool,
}

pub(super) struct Outcome {
    /// The entry that counts.
    pub(super) entry: Entry,
    /// The file differs from the baseline.
    pub(super) is_edited: bool,
    /// The cluster does not have `entry` yet.
    pub(super) is_new: bool,
    pub(super) replaced_passwords: Vec<String>,
    pub(super) ignored: Option<Ignored>,
}

/// Why an edit does not count, or not all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ignored {
    Conflict,
    RetiredPassword,
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Conflict => "another node has changed that user meanwhile; repeat the edit if it should count",
            Self::RetiredPassword => "it has a password that was replaced or deleted; set a new password, or restore-users: true to restore a backup",
        })
    }
}

pub(super) fn merge(sides: &Sides<'_>, is_retired: impl FnOnce(&str) -> bool) -> Outcome {
    let Sides {
        file,
        seen,
        record,
        is_read_only,
    } = *sides;
    let current = record.map_or(&seen.entry, |record| &record.entry);
    // Nodes that propose the same edit each give its record a new version. But a read-only file may have a version that the
    // cluster has taken back since.
    let has_news = record.is_some_and(|record| record.version != seen.version)
        && (is_read_only || !is_same(current, &seen.entry));
    let is_edited = !is_same(file, &seen.entry);
    let (entry, ignored) = match present(file) {
        _ if !is_edited || is_same(file, current) => (current.clone(), None),
        None if has_news && is_read_only => (current.clone(), Some(Ignored::Conflict)),
        // The other nodes keep an empty entry, so that `corqtt passwd --delete` can still be run on each of them.
        None => (Some(User::default()), None),
        Some(_) if has_news => (current.clone(), Some(Ignored::Conflict)),
        Some(user) => match user.password.as_deref() {
            stored if stored == password(current) => (file.clone(), None),
            // a file that cannot be written keeps a password that the cluster has replaced
            Some(stored)
                if Some(stored) == password(&seen.entry) || !is_read_only && is_retired(stored) =>
            {
                let with_current = |current: &User| User {
                    password: current.password.clone(),
                    old_password: current.old_password.clone(),
                    ..user.clone()
                };
                let entry = present(current)
                    .map(with_current)
                    .or_else(|| current.clone());
                (entry, Some(Ignored::RetiredPassword))
            }
            _ => (file.clone(), None),
        },
    };
    let earlier = [password(&seen.entry), password(current)]
        .into_iter()
        .flatten();
    let replaced = earlier.filter(|old| (is_edited || has_news) && Some(*old) != password(&entry));
    Outcome {
        replaced_passwords: replaced.map(str::to_owned).collect(),
        is_new: !is_same(&entry, current),
        entry,
        is_edited,
        ignored,
    }
}

/// An empty entry is the same as none.
pub(super) fn is_same(one: &Entry, other: &Entry) -> bool {
    present(one) == present(other)
}

fn present(entry: &Entry) -> Option<&User> {
    entry.as_ref().filter(|user| !user.is_empty())
}

pub(super) fn password(entry: &Entry) -> Option<&str> {
    entry.as_ref()?.password.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `PASSWORD` or `PASSWORD FILTER`; the empty text is no entry.
    fn entry(text: &str) -> Entry {
        let mut words = text.split_whitespace().map(str::to_owned);
        Some(User {
            password: Some(words.next()?),
            acl: words.map(|filter| (filter, 3)).collect(),
            ..User::default()
        })
    }

    #[test]
    fn the_latest_change_wins_and_a_retired_password_stays_out() {
        use Ignored::{Conflict, RetiredPassword};
        // the baseline has version 1 of a record, or 0 without one
        #[rustfmt::skip]
        let cases = [
            // file, baseline, record => entry, is new, retires, ignored
            ("a", "a", None, "a", false, "", None),
            ("", "a", None, "", true, "a", None),
            ("b", "a", None, "b", true, "a", None),
            ("b", "", None, "b", true, "", None),
            ("a", "a", Some(("b", 2)), "b", false, "a", None),
            ("a", "a", Some(("", 2)), "", false, "a", None),
            ("b", "a", Some(("b", 2)), "b", false, "a", None),
            ("c", "a", Some(("b", 2)), "b", false, "a", Some(Conflict)),
            ("c", "a", Some(("a", 2)), "c", true, "a", None),
            ("c", "a", Some(("", 2)), "", false, "a", Some(Conflict)),
            ("", "a", Some(("b", 2)), "", true, "a b", None),
            ("a", "a", Some(("b", 1)), "b", false, "", None),
            ("a x", "a", Some(("b", 1)), "b x", true, "a", Some(RetiredPassword)),
            ("retired", "b", Some(("b", 1)), "b", false, "", Some(RetiredPassword)),
            ("retired", "", Some(("", 1)), "", false, "", Some(RetiredPassword)),
            ("c", "", Some(("", 1)), "c", true, "", None),
        ];
        for case @ (file, seen, record, counts, is_new, retires, ignored) in cases {
            let record = record.map(|(text, version)| Recorded {
                entry: entry(text),
                version,
                own_version: version,
            });
            let sides = Sides {
                file: &entry(file),
                seen: &Seen {
                    entry: entry(seen),
                    version: record.is_some().into(),
                },
                record: record.as_ref(),
                is_read_only: false,
            };
            let mut outcome = merge(&sides, |password| password == "retired");
            outcome.replaced_passwords.dedup();
            assert!(is_same(&outcome.entry, &entry(counts)), "{case:?}");
            assert_eq!(
                (
                    outcome.is_new,
                    &*outcome.replaced_passwords.join(" "),
                    outcome.ignored
                ),
                (is_new, retires, ignored),
                "{case:?}"
            );
        }
    }

    #[test]
    fn a_change_of_a_read_only_file_counts_unless_the_node_has_missed_one() {
        // file, baseline at version 1, record => entry
        let cases = [
            ("retired", "b", ("b", 1), "retired"),
            ("retired", "", ("", 1), "retired"),
            ("", "a", ("a", 1), ""),
            ("a", "a", ("b", 1), "b"),
            ("a x", "a", ("b", 1), "b x"),
            ("retired", "a", ("a", 3), "a"),
            ("retired", "", ("", 3), ""),
            ("", "a", ("a", 3), "a"),
        ];
        for case @ (file, seen, (recorded, version), counts) in cases {
            let sides = Sides {
                file: &entry(file),
                seen: &Seen {
                    entry: entry(seen),
                    version: 1,
                },
                record: Some(&Recorded {
                    entry: entry(recorded),
                    version,
                    own_version: version,
                }),
                is_read_only: true,
            };
            let outcome = merge(&sides, |password| password == "retired");
            assert!(is_same(&outcome.entry, &entry(counts)), "{case:?}");
        }
    }
}
