// SPDX-License-Identifier: Apache-2.0
//! A single broker's copy of a users file from `init`. Without it, delivering the folder again would delete every added user.

use std::fs;
use std::path::{Path, PathBuf};

use corqtt_settings::side_file::read_text;

use super::passwd::checksum::FIRST_USER;
use super::passwd::document::Document;
use super::passwd::edit::{self as file, Entries};
use super::passwd::replace;

/// Below `storage-path`.
const FILE_NAME: &str = "last-users.yml";

pub(super) struct LastUsers(PathBuf);

impl LastUsers {
    pub(super) fn new(storage: &Path) -> Self {
        Self(storage.join(FILE_NAME))
    }

    /// Notes `text`, the users file at `path`. If that is an old copy, returns the entries that count instead of its own, and
    /// whether they could be put back into the file.
    pub(super) fn take(&self, path: &Path, text: &str) -> (Entries, bool) {
        let parse = |text: String| Document::parse(&path.display().to_string(), text).ok();
        let Some(document) = parse(text.to_owned()).filter(Document::is_tracked) else {
            // there usually is none
            let _ = fs::remove_file(&self.0);
            return (Entries::new(), false);
        };
        let last = read_text(&self.0).ok().and_then(parse);
        let is_origin = |last: &&Document| {
            let password = |of: &Document| of.user(FIRST_USER)?.password.clone();
            last.former_checksum() == document.former_checksum()
                || password(last).is_some() && password(last) == password(&document)
        };
        let overrides = match last.as_ref().filter(is_origin) {
            Some(last) if document.is_unedited() => document.changes_to(last),
            _ => Entries::new(),
        };
        if document.is_unedited() && overrides.is_empty() {
            self.keep(text, last.as_ref());
            return (overrides, false);
        }
        let edited = match document.with_users(&overrides) {
            _ if overrides.is_empty() => document.marked_as_edited(text.to_owned()),
            Ok(text) => document.marked_as_edited(text),
            Err(_) => return (overrides, false),
        };
        // a read-only file is compared again at each reload
        let is_written =
            edited != text && file::replace_if_unchanged(path, text, &edited).unwrap_or(false);
        if overrides.is_empty() {
            self.keep(&edited, last.as_ref());
        }
        (overrides, is_written)
    }

    fn keep(&self, text: &str, last: Option<&Document>) {
        if last.is_some_and(|last| last.text() == text) {
            return;
        }
        let folder = self.0.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = folder.and_then(|()| replace(&self.0, text)) {
            log::warn!(file:% = self.0.display(), error:% = error; "cannot keep a copy of the users, so an old users file would replace them");
        }
    }
}
