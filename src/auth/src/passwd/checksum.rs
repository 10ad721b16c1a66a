// SPDX-License-Identifier: Apache-2.0
//! Tells a copy of a users file that `init` or the broker has written from an operator's edit.
//!
//! Such a file has a comment with the checksum of its users. The users alone would not do: deleting the user who was added last
//! also gives an earlier state. Every edit therefore gets a new checksum, or marks the comment as edited.

use ring::digest::{SHA256, digest};
use serde_json::Value;

use super::document::Document;
use super::user::User;

const PREFIX: &str = "# corqtt checksum: ";
/// Only a file with other keys than `users` has this line.
const KEYS_PREFIX: &str = "# corqtt checksum of the other keys: ";
const EDITED: &str = " edited";
const CHECKSUM_BYTES: usize = 8;
/// The first line that `init` writes. In a file of release 0.4.0, it is the only sign.
const INIT_HEADING: &str = "# The users of MQTT clients. `corqtt ctl users` changes them, and so does `corqtt passwd` with this file.";
/// The user that `init` creates.
pub const FIRST_USER: &str = "app";

fn init_text(stored: &str) -> String {
    format!(
        "{INIT_HEADING}\n# Access: 0 deny, 1 read, 2 write, 3 both.\n\
         users:\n  {FIRST_USER}:\n    password: \"{stored}\"\n    acl:\n      \"#\": 3\n"
    )
}

/// The users file of `init`, whose only user has the password `stored`.
pub fn first_file(stored: &str) -> anyhow::Result<String> {
    // `init_text` alone identifies a file of 0.4.0
    let text = init_text(stored) + "      \"$SYS/#\": 1\n";
    Ok(Document::parse("the first users", text)?
        .with_checksum()
        .text()
        .to_owned())
}

impl Document {
    /// Whether this is a file of `init` or the broker, edited or not.
    pub(crate) fn is_tracked(&self) -> bool {
        self.comment().is_some() || self.text().starts_with(INIT_HEADING)
    }

    /// Whether the users are as `init` or the broker has written them, and the operator has not asked to restore them.
    pub(crate) fn is_unedited(&self) -> bool {
        let is_of_init = |user: User| {
            let text = init_text(user.password.as_deref().unwrap_or_default());
            text.lines().eq(self.text().lines())
        };
        !self.restores_users()
            && match self.comment() {
                Some(comment) => !comment.ends_with(EDITED) && comment == self.checksum(),
                None => self.user(FIRST_USER).is_some_and(is_of_init),
            }
    }

    /// The checksum that the users had before they were edited.
    pub(crate) fn former_checksum(&self) -> String {
        let written = self.comment().map(|it| it.trim_end_matches(EDITED));
        written.map_or_else(|| self.checksum(), str::to_owned)
    }

    pub(crate) fn with_checksum(self) -> Self {
        let (of_keys, of_users) = (self.keys_checksum(), self.checksum());
        self.with_comments(&[(PREFIX, Some(&of_users)), (KEYS_PREFIX, of_keys.as_deref())])
    }

    /// Of the keys beside `users`, such as the top-level `acl`. `None`: there are none.
    pub(crate) fn keys_checksum(&self) -> Option<String> {
        let keys = self.keys().filter(|keys| !keys.is_empty())?;
        Some(checksum_of(Value::Object(keys).to_string().as_bytes()))
    }

    /// Whether the keys beside `users` are as `init` or the broker has written them.
    pub(crate) fn has_unedited_keys(&self) -> bool {
        self.keys_checksum().as_deref() == self.line(KEYS_PREFIX)
    }

    /// `edit`, which is an edit of this file, in a form that never passes for unedited.
    pub(crate) fn marked_as_edited(&self, edit: Self) -> Self {
        match self.is_tracked() {
            true => edit.with_comments(&[(PREFIX, Some(&(self.former_checksum() + EDITED)))]),
            false => edit,
        }
    }

    /// The file after an operator's change of one user.
    pub(super) fn with_user(&self, name: &str, user: Option<&User>) -> anyhow::Result<Self> {
        let edit = self.with_users(&[(name.to_owned(), user.cloned())].into())?;
        Ok(self.marked_as_edited(edit))
    }

    fn checksum(&self) -> String {
        let compute = || {
            let users = Vec::from_iter(self.users().filter(|(_, user)| !user.is_empty()));
            checksum_of(&serde_json::to_vec(&users).expect("it has no map"))
        };
        self.checksum.get_or_init(compute).clone()
    }

    fn comment(&self) -> Option<&str> {
        self.line(PREFIX)
    }

    fn line(&self, prefix: &str) -> Option<&str> {
        let mut lines = self.text().lines();
        lines.find_map(|line| Some(line.strip_prefix(prefix)?.trim_end()))
    }
}

fn checksum_of(bytes: &[u8]) -> String {
    hex::encode(&digest(&SHA256, bytes).as_ref()[..CHECKSUM_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Document {
        Document::parse("users.yml", text.to_owned()).expect(text)
    }

    #[test]
    fn the_files_of_init_are_unedited_in_both_releases() {
        let released = "# The users of MQTT clients. `corqtt ctl users` changes them, and so does `corqtt passwd` with this file.\n# Access: 0 deny, 1 read, 2 write, 3 both.\nusers:\n  app:\n    password: \"a\"\n    acl:\n      \"#\": 3\n";
        for text in [released, &first_file("a").expect("a file")] {
            assert!(parsed(text).is_unedited());
            assert!(parsed(&text.replace('\n', "\r\n")).is_unedited());
            assert!(!parsed(&text.replace(": 3\n", ": 1\n")).is_unedited());
        }
    }

    #[test]
    fn adding_a_user_and_deleting_it_is_an_edit() {
        let user = User {
            password: Some("b".to_owned()),
            ..User::default()
        };
        for text in [init_text("a"), first_file("a").expect("a file")] {
            let added = parsed(&text).with_user("bob", Some(&user)).expect("added");
            let deleted = added.with_user("bob", None).expect("deleted");
            assert!(!parsed(deleted.text()).is_unedited());
            assert!(parsed(deleted.with_checksum().text()).is_unedited());
        }
    }
}
