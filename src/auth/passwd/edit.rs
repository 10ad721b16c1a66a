// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules of a users file for the HTTP API. Every function here blocks.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::document::{Document, User};
use super::replace;
use crate::auth::edit::{Edit, EditError};
use crate::settings::side_file;

/// What a file has under a key; `None` if it has nothing.
pub(in crate::auth) type Entry = Option<User>;

fn read(path: &Path) -> anyhow::Result<Document> {
    let text =
        side_file::read_text(path).with_context(|| format!("cannot read {}", path.display()))?;
    Document::parse(&path.display().to_string(), text)
}

fn unsupported(error: &anyhow::Error) -> EditError {
    EditError::Unsupported(format!("{error:#}"))
}

pub(in crate::auth) fn users(path: &Path) -> Result<Vec<(String, bool)>, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    let users = document.users().filter(|(_, user)| user.is_account());
    Ok(users
        .map(|(name, user)| (name.to_owned(), user.allow.unwrap_or(true)))
        .collect())
}

pub(in crate::auth) fn own_rules(path: &Path, key: &str) -> Result<Vec<(String, i64)>, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    Ok(document
        .user(key)
        .map(|user| user.acl.clone())
        .unwrap_or_default())
}

/// Fails unless the file can be replaced.
pub(in crate::auth) fn check_writable(path: &Path) -> Result<(), EditError> {
    let check = || {
        read(path)?;
        let made = place(path).and_then(|(_, directory)| tempfile::tempfile_in(directory));
        made.map(drop)
            .with_context(|| format!("cannot write beside {}", path.display()))
    };
    check().map_err(|error| unsupported(&error))
}

/// The entry that `key` has after `edit`. The file does not change.
pub(in crate::auth) fn edited(path: &Path, key: &str, edit: Edit) -> Result<Entry, EditError> {
    let document = read(path).map_err(|error| unsupported(&error))?;
    let mut user = document.user(key).cloned().unwrap_or_default();
    match edit {
        Edit::PutUser { password, allow } => {
            (user.password, user.allow) = (Some(password), Some(allow))
        }
        Edit::UpdateUser { .. } if !user.is_account() => return Err(EditError::Unknown),
        Edit::UpdateUser { password, allow } => {
            (user.password, user.allow) = (password.or(user.password), allow.or(user.allow))
        }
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
    let entry = Some(user).filter(|user| *user != User::default());
    document
        .with_user(key, entry.as_ref())
        .map_err(|error| unsupported(&error))?;
    Ok(entry)
}

/// Gives each key its entry, with one write.
pub(in crate::auth) fn write(path: &Path, entries: &[(String, Entry)]) -> Result<(), EditError> {
    let name = path.display().to_string();
    let write = || {
        let (path, directory) = place(path)?;
        // `corqtt passwd` takes the same lock
        let lock = File::open(&directory)?;
        lock.lock()?;
        let (mut document, mut changed) = (read(&path)?, None);
        for (key, entry) in entries {
            if document.user(key) != entry.as_ref() {
                let text = document.with_user(key, entry.as_ref())?;
                document = Document::parse(&name, text.clone())?;
                changed = Some(text);
            }
        }
        if let Some(text) = changed {
            replace(&path, &directory, &text)?;
            lock.sync_all()?;
        }
        anyhow::Ok(())
    };
    write().map_err(|error| unsupported(&error.context(format!("cannot write {name}"))))
}

/// The file behind any links, and its directory.
fn place(path: &Path) -> std::io::Result<(PathBuf, PathBuf)> {
    let path = fs::canonicalize(path)?;
    let directory = path.parent().unwrap_or(&path).to_owned();
    Ok((path, directory))
}
