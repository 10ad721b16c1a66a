// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules of a users file for the HTTP API. Every function here blocks.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;
use corqtt_settings::side_file::{self, Comments};

use super::document::{Document, User};
use super::{directory_of, lock, replace};
use crate::edit::{Edit, EditError, Listed};

/// What a file has under a key; `None` if it has nothing.
pub(crate) type Entry = Option<User>;
pub(crate) type Entries = BTreeMap<String, Entry>;

fn read(path: &Path) -> anyhow::Result<Document> {
    let text = side_file::read_commented(path, Comments::Yaml)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Document::parse(&path.display().to_string(), text)
}

fn unsupported(error: &anyhow::Error) -> EditError {
    EditError::Unsupported(format!("{error:#}"))
}

pub(crate) fn users(path: &Path) -> Result<Vec<Listed>, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    let users = document.users().filter(|(_, user)| user.is_account());
    Ok(users
        .map(|(name, user)| {
            (
                name.to_owned(),
                user.allow.unwrap_or(true),
                user.tenant.clone(),
            )
        })
        .collect())
}

pub(crate) fn own_rules(path: &Path, key: &str) -> Result<Vec<(String, i64)>, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    Ok(document
        .user(key)
        .map(|user| user.acl.clone())
        .unwrap_or_default())
}

/// Fails unless the file can be replaced.
pub(crate) fn check_writable(path: &Path) -> Result<(), EditError> {
    let check = || {
        read(path)?;
        let made =
            fs::canonicalize(path).and_then(|path| tempfile::tempfile_in(directory_of(&path)));
        made.map(drop)
            .with_context(|| format!("cannot write beside {}", path.display()))
    };
    check().map_err(|error| unsupported(&error))
}

/// The entry that `key` has after `edit`. The file does not change.
pub(crate) fn edited(path: &Path, key: &str, edit: Edit) -> Result<Entry, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    apply(&document, key, edit).map(|(entry, _)| entry)
}

/// Changes the file.
pub(crate) fn edit(path: &Path, key: &str, edit: Edit) -> Result<(), EditError> {
    let failed =
        |error| EditError::Unsupported(format!("cannot write {}: {error}", path.display()));
    let _lock = lock(path).map_err(failed)?;
    let document = read(path).map_err(|error| unsupported(&error))?;
    let (entry, text) = apply(&document, key, edit)?;
    if document.user(key) == entry.as_ref() {
        return Ok(());
    }
    replace(path, &text).map_err(failed)
}

/// The entry of `key` and the text of the file after `edit`.
fn apply(document: &Document, key: &str, edit: Edit) -> Result<(Entry, String), EditError> {
    let mut user = document.user(key).cloned().unwrap_or_default();
    if let Some(tenant) = edit.new_tenant() {
        user.tenant = tenant.map(str::to_owned);
    }
    match edit {
        Edit::PutUser {
            password, allow, ..
        } => (user.password, user.allow) = (Some(password), Some(allow)),
        Edit::UpdateUser { .. } if !user.is_account() => return Err(EditError::Unknown),
        Edit::UpdateUser {
            password, allow, ..
        } => (user.password, user.allow) = (password.or(user.password), allow.or(user.allow)),
        Edit::DeleteUser => user = User::default(),
        Edit::UpdateRule { filter, .. } if user.acl.iter().all(|(other, _)| *other != filter) => {
            return Err(EditError::Unknown);
        }
        Edit::PutRule { filter, access } | Edit::UpdateRule { filter, access } => {
            user.acl.retain(|(other, _)| *other != filter);
            user.acl.push((filter, access));
        }
        Edit::DeleteRule { filter } => user.acl.retain(|(other, _)| *other != filter),
    }
    let entry = Some(user).filter(|user| !user.is_empty());
    let text = document.with_user(key, entry.as_ref());
    Ok((entry, text.map_err(|error| unsupported(&error))?))
}

/// Gives each key its entry, and returns the new text. `None`: the file no longer holds `text`, and is left alone.
pub(crate) fn write_if_unchanged(
    path: &Path,
    text: &str,
    entries: &Entries,
) -> anyhow::Result<Option<String>> {
    let cannot_write = || format!("cannot write {}", path.display());
    let _lock = lock(path).with_context(cannot_write)?;
    if side_file::read_commented(path, Comments::Yaml).with_context(cannot_write)? != text {
        return Ok(None);
    }
    let text =
        Document::parse(&path.display().to_string(), text.to_owned())?.with_users(entries)?;
    replace(path, &text).with_context(cannot_write)?;
    Ok(Some(text))
}
