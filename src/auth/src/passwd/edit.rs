// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules of a users file for the HTTP API. Every function here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use corqtt_settings::side_file;

use super::definitions::Definitions;
use super::document::Document;
use super::user::User;
use super::{check_folder, has_text, lock, replace};
use crate::edit::{Edit, EditError, Listed};

/// What a file has under a key; `None` if it has nothing.
pub(crate) type Entry = Option<User>;
pub(crate) type Entries = BTreeMap<String, Entry>;

/// What counts instead of the contents of a file, or is to be written into it.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) users: Entries,
    pub(crate) definitions: Option<Definitions>,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.definitions.is_none()
    }

    /// Without what `document` has already.
    pub(crate) fn beyond(mut self, document: &Document) -> Self {
        self.users
            .retain(|name, entry| document.user(name) != *entry);
        self.definitions
            .take_if(|own| own == document.definitions());
        self
    }
}

impl Document {
    /// The file after these changes.
    pub(crate) fn with(&self, changes: &Changes) -> anyhow::Result<Self> {
        let edited = match changes.users.is_empty() {
            true => self.clone(),
            false => self.with_users(&changes.users)?,
        };
        match &changes.definitions {
            Some(wanted) => edited.with_definitions(wanted),
            None => Ok(edited),
        }
    }
}

impl From<Entries> for Changes {
    fn from(users: Entries) -> Self {
        Self {
            users,
            definitions: None,
        }
    }
}

/// `text`, the file at `path`. It is not parsed again if it is that of `known`.
pub(crate) fn parse(
    path: &Path,
    text: impl Into<Arc<String>>,
    known: Option<Arc<Document>>,
) -> anyhow::Result<Arc<Document>> {
    let (name, text): (_, Arc<String>) = (path.display().to_string(), text.into());
    match known {
        Some(known) if known.text() == *text => Ok(known),
        _ => Document::parse(&name, text).map(Arc::new),
    }
}

pub(crate) fn read(path: &Path, known: Option<Arc<Document>>) -> anyhow::Result<Arc<Document>> {
    if let Some(known) = known.as_ref().filter(|known| has_text(path, known.text())) {
        return Ok(known.clone());
    }
    parse(path, read_text(path)?, known)
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    side_file::read_yaml(path).with_context(|| format!("cannot read {}", path.display()))
}

pub(crate) fn unsupported(error: &anyhow::Error) -> EditError {
    EditError::Unsupported(format!("{error:#}"))
}

/// All accounts, or the one with the name `only`.
pub(crate) fn users(document: &Document, only: Option<&str>) -> Vec<Listed> {
    let listed = |(name, user): (&str, User)| {
        (user.is_account()).then(|| (name.to_owned(), user.allow.unwrap_or(true), user.tenant))
    };
    match only {
        Some(name) => Vec::from_iter(document.user(name).and_then(|user| listed((name, user)))),
        None => document.users().filter_map(listed).collect(),
    }
}

pub(crate) fn own_rules(document: &Document, key: &str) -> Vec<(String, i64)> {
    document.user(key).map(|user| user.acl).unwrap_or_default()
}

/// The file, if it can be replaced.
pub(crate) fn read_writable(
    path: &Path,
    known: Option<Arc<Document>>,
) -> Result<Arc<Document>, EditError> {
    let checked = read(path, known).and_then(|document| check_folder(path).map(|()| document));
    checked.map_err(|error| unsupported(&error))
}

/// The entry that `key` has after `edit`. The file does not change. `in_force` counts if the file has no edit of that key since
/// it held `seen`, because the file may lack the cluster's latest change.
pub(crate) fn edited(
    document: &Document,
    key: &str,
    edit: Edit,
    (seen, in_force): (Entry, Entry),
) -> Result<Entry, EditError> {
    let in_file = document.user(key);
    let is_edited = in_file != seen && !document.is_unedited();
    let before = if is_edited { in_file } else { in_force };
    let entry = apply(document, before, edit)?;
    let written = document.with_users(&[(key.to_owned(), entry.clone())].into());
    written.map(|_| entry).map_err(|error| unsupported(&error))
}

/// Writes the changes that `change` makes of the file, at once. Returns the new file, and the names of the changed users.
pub(crate) fn change(
    path: &Path,
    known: Option<Arc<Document>>,
    change: impl FnOnce(&Document) -> Result<Changes, EditError>,
) -> Result<(Arc<Document>, BTreeSet<String>), EditError> {
    let failed =
        |error| EditError::Unsupported(format!("cannot write {}: {error}", path.display()));
    let _lock = lock(path).map_err(failed)?;
    let document = read(path, known).map_err(|error| unsupported(&error))?;
    let changes = change(&document)?.beyond(&document);
    if changes.is_empty() {
        return Ok((document, BTreeSet::new()));
    }
    let edited = document.with(&changes);
    let edited = document.marked_as_edited(edited.map_err(|error| unsupported(&error))?);
    replace(path, edited.text()).map_err(failed)?;
    Ok((Arc::new(edited), changes.users.into_keys().collect()))
}

/// An entry of `document` after `edit`.
pub(crate) fn apply(document: &Document, before: Entry, edit: Edit) -> Result<Entry, EditError> {
    let mut user = before.unwrap_or_default();
    let exists = user.is_account();
    if let Some(tenant) = edit.new_tenant() {
        user.tenant = tenant.map(str::to_owned);
    }
    if let Some(roles) = edit.new_roles() {
        document.check_roles(roles).map_err(EditError::Invalid)?;
        user.roles = roles.to_vec();
    }
    match edit {
        Edit::PutUser {
            may_replace: false, ..
        } if exists => return Err(EditError::Exists),
        Edit::PutUser {
            password, allow, ..
        } => {
            user.set_password(password);
            user.allow = Some(allow);
        }
        Edit::UpdateUser { .. } | Edit::Changeover { .. } if !exists => {
            return Err(EditError::Unknown);
        }
        Edit::UpdateUser {
            password, allow, ..
        } => {
            if let Some(password) = password {
                user.set_password(password);
            }
            user.allow = allow.or(user.allow);
        }
        Edit::Changeover { step, end } => user.change_over(step, end)?,
        Edit::DeleteUser | Edit::DeleteUserOf(_) => user = User::default(),
        Edit::UpdateRule { filter, .. } if user.acl.iter().all(|(other, _)| *other != filter) => {
            return Err(EditError::Unknown);
        }
        Edit::PutRule { filter, access } | Edit::UpdateRule { filter, access } => {
            user.acl.retain(|(other, _)| *other != filter);
            user.acl.push((filter, access));
        }
        Edit::DeleteRule { filter } => user.acl.retain(|(other, _)| *other != filter),
    }
    Ok(Some(user).filter(|user| !user.is_empty()))
}

/// Replaces `text` by `new`, and returns whether the file holds `new` now. Nodes that share the file all write the same `new`.
pub(crate) fn replace_if_unchanged(path: &Path, text: &str, new: &str) -> anyhow::Result<bool> {
    let cannot_write = || format!("cannot write {}", path.display());
    let _lock = lock(path).with_context(cannot_write)?;
    if !has_text(path, text) {
        // it may be the same text in another encoding
        let found = side_file::read_yaml(path).with_context(cannot_write)?;
        if found != text {
            return Ok(found == new);
        }
    }
    replace(path, new).with_context(cannot_write)?;
    Ok(true)
}
