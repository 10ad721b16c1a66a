// SPDX-License-Identifier: Apache-2.0
//! The broker's own copy of a users file from `init`, for when the folder is delivered again.
//!
//! A single broker needs it for its users. A cluster needs it for the keys that it does not share.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corqtt_settings::Settings;

use super::config::state_dir;
use super::passwd::checksum::FIRST_USER;
use super::passwd::document::Document;
use super::passwd::edit::{self as file, Entries};
use super::passwd::{has_text, is_read_only, replace};

const FILE_NAME: &str = "last-users.yml";

pub(super) struct LastUsers(PathBuf);

/// Whether `document` is an unedited file from which `last` has come.
fn is_origin(document: &Document, last: &Document) -> bool {
    let password = |parsed: &Document| parsed.user(FIRST_USER)?.password;
    let is_related = last.former_checksum() == document.former_checksum()
        || password(last).is_some() && password(last) == password(document);
    is_related && document.is_unedited()
}

/// If `document` is an old copy of `last`, the entries that it has missed.
fn missed(document: &Document, last: Option<&Document>) -> Entries {
    let last = last.filter(|last| is_origin(document, last));
    last.map_or_default(|last| document.changes_to(last))
}

impl LastUsers {
    pub(super) fn new(settings: &Settings) -> Self {
        Self(state_dir(settings).join(FILE_NAME))
    }

    /// The copy, which usually has the text of `likely`.
    pub(super) fn read(&self, likely: &Arc<Document>) -> Option<Arc<Document>> {
        file::read(&self.0, Some(likely.clone())).ok()
    }

    /// For a single broker: whether `document`, the users file, is an old copy.
    pub(super) fn is_old(&self, document: &Arc<Document>) -> bool {
        let is_later = |last: Arc<Document>| {
            // the API marks the file that it changes; roles that were added by hand may be removed by hand
            let has_other_roles =
                !last.is_unedited() && last.definitions() != document.definitions();
            is_origin(document, &last)
                && (has_other_roles || !document.changes_to(&last).is_empty())
        };
        document.is_unedited() && self.read(document).is_some_and(is_later)
    }

    /// Replaces `old`, an old copy at `path`, by the last file if it would also take back keys beside `users`. Returns the new file.
    pub(super) fn put_back(&self, path: &Path, old: &Arc<Document>) -> Option<Arc<Document>> {
        let last = self.read(old)?;
        let is_needed = old.has_unedited_keys() && old.keys_checksum() != last.keys_checksum();
        let is_written =
            is_needed && file::replace_if_unchanged(path, old.text(), last.text()).ok()?;
        is_written.then_some(last)
    }

    /// Notes the users file of a cluster's node, or one that was restored.
    #[cfg(feature = "full")]
    pub(super) fn remember(&self, document: &Document) {
        if !document.is_tracked() {
            // there usually is none
            let _ = fs::remove_file(&self.0);
        } else if self.write_if_changed(document.text()) {
            // root may have run `corqtt restore`
            super::passwd::make_readable(&self.0, true);
        }
    }

    /// Notes `document`, a single broker's users file at `path`. If that is an old copy, returns the entries that count instead
    /// of its own, and whether they could be put back into the file.
    pub(super) fn take(&self, path: &Path, document: &Arc<Document>) -> (Entries, bool) {
        if !document.is_tracked() {
            // there usually is none
            let _ = fs::remove_file(&self.0);
            return (Entries::new(), false);
        }
        let (text, is_unedited) = (document.text(), document.is_unedited());
        // the broker has changed nothing in a read-only file, so its earlier versions lack nothing
        let last = (is_unedited && !is_read_only(path)).then(|| self.read(document));
        let overrides = missed(document, last.flatten().as_deref());
        let edited = match overrides.is_empty() {
            true if is_unedited => {
                self.write_if_changed(text);
                return (overrides, false);
            }
            true => Ok(Document::clone(document)),
            false => document.with_users(&overrides),
        };
        let Ok(edited) = edited.map(|edit| document.marked_as_edited(edit)) else {
            return (overrides, false);
        };
        let is_written = edited.text() != text
            && file::replace_if_unchanged(path, text, edited.text()).unwrap_or(false);
        if overrides.is_empty() {
            self.write_if_changed(edited.text());
        }
        (overrides, is_written)
    }

    /// Returns whether the copy differed.
    fn write_if_changed(&self, text: &str) -> bool {
        if has_text(&self.0, text) {
            return false;
        }
        let folder = self.0.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = folder.and_then(|()| replace(&self.0, text)) {
            log::warn!(file:% = self.0.display(), error:% = error; "cannot keep a copy of the users, so an old users file would replace them");
        }
        true
    }
}
