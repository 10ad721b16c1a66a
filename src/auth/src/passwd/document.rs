// SPDX-License-Identifier: Apache-2.0
//! Edits the text of a users file. Only the lines of one user or role change, and their comments move above them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, ensure};
use corqtt_settings::AuthWay;
use corqtt_settings::side_file::{self, Block, Parsed};
use serde_json::Value;

use super::definitions::{Definitions, Layout};
use super::lines::{self, Replacement, extent, indentation, lines_from};
use super::user::{Slot, User};
use crate::password::Scheme;

/// Room for the comments with the checksums.
const COMMENTS_BYTES_MAX: u64 = 256;

/// A users file, checked and indexed. Each version is read once and passed on.
#[derive(Clone)]
pub(crate) struct Document {
    name: String,
    text: Arc<String>,
    /// The keys beside `users`, whose tree would be several times as large as the text.
    other_keys: Arc<Parsed>,
    contents: Arc<Contents>,
    /// The checksum of the users, once it was needed.
    pub(super) checksum: OnceLock<String>,
}

struct Contents {
    scheme: Scheme,
    /// In the order of their names.
    slots: Vec<Slot>,
    definitions: Definitions,
    layout: Layout,
    /// Whether a user needs rules of its own to use a topic.
    needs_own_rules: bool,
    restores_users: bool,
}

impl Contents {
    fn read(root: &mut Block<'_>) -> Self {
        for key in ["mosquitto-passwords", "mosquitto-acl"] {
            let field = root.take(key);
            if field.is_present() {
                field.refuse(
                    "the users are in mosquitto's files; change them with mosquitto_passwd",
                );
            }
        }
        let checks_rules =
            AuthWay::of_key(root, "acl-mode").is_none_or(|mode| mode == AuthWay::Username);
        let scheme = Scheme::read(root, Scheme::Auto);
        let mut slots = Slot::read_all(root.take("users"));
        slots.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let (definitions, layout) = Definitions::read(root);
        let contents = Self {
            scheme,
            slots,
            needs_own_rules: definitions.acl.is_empty() && checks_rules,
            definitions,
            layout,
            restores_users: root.take("restore-users").bool().unwrap_or(false),
        };
        // not edited here; any other key shows that this is not a users file
        for key in [
            "auth-mode",
            "prefix-match",
            "cache",
            "timeout",
            "allow-anonymous",
            "anonymous-acl",
            "require-tenant",
        ] {
            root.take(key);
        }
        contents
    }
}

impl Document {
    pub(crate) fn parse(name: &str, text: impl Into<Arc<String>>) -> anyhow::Result<Self> {
        let text = text.into();
        let parsed = Parsed::new(name, &text)?;
        let other_keys = Arc::new(parsed.without("users"));
        let contents = parsed.read(None, Contents::read)?;
        Ok(Self {
            name: name.to_owned(),
            text,
            other_keys,
            contents: Arc::new(contents),
            checksum: OnceLock::new(),
        })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn other_keys(&self) -> &Parsed {
        &self.other_keys
    }

    /// In the order of their names.
    pub(crate) fn slots(&self) -> &[Slot] {
        &self.contents.slots
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (String, Option<User>)> {
        self.users()
            .map(|(name, user)| (name.to_owned(), Some(user)))
    }

    /// The entries that give this file the users of `other`.
    pub(crate) fn changes_to(&self, other: &Self) -> BTreeMap<String, Option<User>> {
        let (mut changes, mut slots) = (Vec::new(), self.contents.slots.iter().peekable());
        let removal = |slot: &Slot| (slot.name.clone(), None);
        for wanted in &other.contents.slots {
            while let Some(slot) = slots.next_if(|slot| slot.name < wanted.name) {
                changes.push(removal(slot));
            }
            let own = slots.next_if(|slot| slot.name == wanted.name);
            if own.is_none_or(|slot| slot.user != wanted.user) {
                changes.push((wanted.name.clone(), Some(wanted.user.clone())));
            }
        }
        changes.into_iter().chain(slots.map(removal)).collect()
    }

    pub(crate) fn scheme(&self) -> &Scheme {
        &self.contents.scheme
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.contents.definitions
    }

    /// In order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.contents.slots.iter().map(|slot| &*slot.name)
    }

    /// In the order of their names.
    pub(crate) fn users(&self) -> impl Iterator<Item = (&str, User)> {
        let slots = self.contents.slots.iter();
        slots.map(|slot| (&*slot.name, slot.user.clone()))
    }

    pub(crate) fn user(&self, name: &str) -> Option<User> {
        self.slot(name).map(|slot| slot.user.clone())
    }

    fn slot(&self, name: &str) -> Option<&Slot> {
        let slots = &self.contents.slots;
        let found = slots.binary_search_by(|slot| slot.name.as_str().cmp(name));
        found.ok().map(|at| &slots[at])
    }

    /// Whether a cluster takes retired passwords from this file.
    pub(crate) fn restores_users(&self) -> bool {
        self.contents.restores_users
    }

    pub(super) fn denies_everything_to(&self, user: &User) -> bool {
        self.contents.needs_own_rules && user.acl.is_empty() && user.roles.is_empty()
    }

    /// Fails for a role that the file does not define.
    pub(crate) fn check_roles(&self, roles: &[String]) -> Result<(), String> {
        let known = &self.definitions().roles;
        let Some(role) = roles.iter().find(|role| !known.contains_key(*role)) else {
            return Ok(());
        };
        let others = Vec::from_iter(known.keys().map(String::as_str)).join(", ");
        Err(match others.as_str() {
            "" => format!("there is no role {role:?}; define it under roles in the users file"),
            _ => format!("there is no role {role:?}; the users file has {others:.300}"),
        })
    }

    /// The file with these comments in its first lines, and with no others that have their prefixes. `None` only removes.
    pub(super) fn with_comments(self, comments: &[(&str, Option<&str>)]) -> Self {
        let line_end = lines::line_end(&self.text);
        let line =
            |&(prefix, value): &(&str, Option<&str>)| Some([prefix, value?, line_end].concat());
        let mut text = String::from_iter(comments.iter().filter_map(line));
        let count = text.lines().count();
        let is_old = |line: &&str| comments.iter().any(|(prefix, _)| line.starts_with(prefix));
        let lines = || self.text.split_inclusive('\n');
        text.reserve(self.text.len());
        text.extend(lines().filter(|line| !is_old(line)));
        // to the parser, a lone CR ends a comment
        let is_old_comment = |line: &str| is_old(&line) && !line.trim_end().contains('\r');
        if lines().take(count).all(is_old_comment) && lines().filter(is_old).count() == count {
            // only the first lines change, and they stay comments
            return Self {
                text: Arc::new(text),
                ..self
            };
        }
        match Self::parse(&self.name, text) {
            Ok(new) => Self {
                checksum: self.checksum,
                ..new
            },
            // such a line was part of a value
            Err(_) => self,
        }
    }

    /// Fails if the file would become too large to be read again with these entries.
    pub(crate) fn check_room(
        &self,
        entries: &BTreeMap<String, Option<User>>,
    ) -> anyhow::Result<()> {
        self.edit(entries).map(drop)
    }

    /// The file with these roles and common rules.
    ///
    /// # Errors
    /// The layout is one that cannot be edited by lines, such as JSON.
    pub(crate) fn with_definitions(&self, wanted: &Definitions) -> anyhow::Result<Self> {
        let text = (self.definitions()).edit(self.text(), &self.contents.layout, wanted);
        self.check_size(&text)?;
        let other_keys = |document: &Self| {
            let mut keys = document.keys()?;
            keys.retain(|key, _| key != "acl" && key != "roles");
            Some(keys)
        };
        let is_as_intended = |edited: &Self| {
            edited.definitions() == wanted
                && self.changes_to(edited).is_empty()
                && other_keys(self).unwrap_or_default() == other_keys(edited).unwrap_or_default()
        };
        let edited = Self::parse(&self.name, text).ok();
        edited.filter(is_as_intended).with_context(|| {
            format!(
                "cannot edit {}: begin `roles:` and `acl:` on lines of their own; edit a role with a YAML anchor by hand",
                self.name
            )
        })
    }

    /// The keys beside `users`, with their values.
    pub(super) fn keys(&self) -> Option<serde_json::Map<String, Value>> {
        let tree = side_file::tree(&side_file::without_users(self.text()));
        let Value::Object(mut keys) = tree.or_else(|| side_file::tree(self.text()))? else {
            return None;
        };
        keys.remove("users");
        Some(keys)
    }

    /// The file in which each of these names has its entry, or none.
    ///
    /// # Errors
    /// The layout is one that cannot be edited by lines, such as JSON.
    pub(crate) fn with_users(
        &self,
        entries: &BTreeMap<String, Option<User>>,
    ) -> anyhow::Result<Self> {
        let (text, has_lines) = self.edit(entries)?;
        let is_as_intended = |edited: &Self| {
            let is_met = |(name, wanted): (&String, &Option<User>)| edited.user(name) == *wanted;
            let changes = self.changes_to(edited);
            changes.keys().all(|name| entries.contains_key(name)) && entries.iter().all(is_met)
        };
        let edited = has_lines.then(|| Self::parse(&self.name, text).ok());
        edited.flatten().filter(is_as_intended).with_context(|| {
            format!(
                "cannot edit {}: write `users:` on a line of its own, and begin each user on a new line below it; edit a user with a YAML anchor by hand",
                self.name
            )
        })
    }

    /// The new text, and whether each user has lines of its own.
    fn edit(&self, entries: &BTreeMap<String, Option<User>>) -> anyhow::Result<(String, bool)> {
        let (old, starts) = (self.text(), lines::starts(self.text()));
        let offset = |slot: &Slot| starts.get(slot.line - 1).copied().unwrap_or(old.len());
        let firsts = || self.contents.slots.iter().map(offset);
        // an entry at the margin shares its line with `users:` or with other keys
        let has_lines = firsts().all(|at| old[at..].starts_with(' '));
        let mut changes = Vec::new();
        let (indent, end) = if let Some(last) = firsts().max() {
            (indentation(&old[last..]), extent(old, last).end)
        } else {
            let (replaced, heading) = users_heading(old);
            changes.push(Replacement(replaced.clone(), heading));
            (2, replaced.end)
        };
        let indent = " ".repeat(indent);
        for (name, user) in entries {
            let slot = self.slot(name);
            let replaced = slot.map_or(end..end, |slot| extent(old, offset(slot)));
            let new = user.as_ref().map(|user| user.lines(name, &indent));
            changes.push(Replacement::new(old, replaced, &indent, new));
        }
        let text = lines::replace(old, changes);
        self.check_size(&text)?;
        Ok((text, has_lines))
    }

    fn check_size(&self, text: &str) -> anyhow::Result<()> {
        ensure!(
            text.len() as u64 + COMMENTS_BYTES_MAX <= side_file::FILE_BYTES_MAX,
            "{} would grow beyond 64 MiB; keep so many users in Redis or an SQL database",
            self.name
        );
        Ok(())
    }
}

/// The line that makes `users:` the head of a block, and the bytes that it replaces.
fn users_heading(text: &str) -> (Range<usize>, String) {
    let found = lines_from(text, 0).find(|(_, line)| line.starts_with("users:"));
    let (bytes, line) = found.unwrap_or((text.len()..text.len(), ""));
    // without an empty value such as `{}`
    let comment = line.find(" #").map_or("", |at| line[at..].trim_end());
    (bytes, format!("users:{comment}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# plant\nusers:\n    ann: {password: a,\n      allow: false}\n    # night shift\n    bob:\n      password: b\n\nacl: {\"x/#\": 1}\n";

    fn edited(text: &str, name: &str, password: Option<&str>) -> anyhow::Result<String> {
        let document = Document::parse("users.yml", text.to_owned())?;
        let user = password.map(|password| User {
            password: Some(password.to_owned()),
            ..document.user(name).unwrap_or_default()
        });
        Ok(document.with_user(name, user.as_ref())?.text().to_owned())
    }

    #[test]
    fn an_edit_changes_the_lines_of_its_user_only() {
        let ann = "    ann: {password: a,\n      allow: false}\n";
        let changed = "    \"ann\":\n      password: \"new\"\n      allow: false\n";
        assert_eq!(
            edited(FILE, "ann", Some("new")).expect("changed"),
            FILE.replace(ann, changed)
        );
        assert_eq!(
            edited(FILE, "ann", None).expect("removed"),
            FILE.replace(ann, "")
        );
        let added = "b\n    \"a: \\\"#\":\n      password: \"new\"\n";
        assert_eq!(
            edited(FILE, "a: \"#", Some("new")).expect("added"),
            FILE.replace("b\n", added)
        );
    }

    #[test]
    fn format_1_of_an_old_password_stays_readable() {
        const RECORD: &str = r#"{"password":"b","allow":null,"acl":[],"old_password":{"stored":"a","end":1896091200}}"#;
        const FILE: &str = "users:\n  \"ann\":\n    password: \"b\"\n    old-password: \"a\"\n    old-password-until: \"2030-01-31T12:00:00Z\"\n";
        let user: User = serde_json::from_str(RECORD).expect("format 1");
        assert_eq!(serde_json::to_string(&user).expect("JSON"), RECORD);
        let empty = Document::parse("users.yml", String::new()).expect("an empty file");
        let written = empty.with_user("ann", Some(&user)).expect("added");
        assert_eq!(written.text(), FILE);
    }

    #[test]
    fn the_comments_of_a_changed_user_stay() {
        let text = "users:\n  ann: # hall 3\n# rotated\n    password: \"a \\\" # b\" # old\n    tenant: t#1\n    roles: ['it''s # c']\n";
        let changed = edited(text, "ann", Some("new")).expect("changed");
        assert!(
            changed.starts_with("users:\n  # hall 3\n  # rotated\n  # old\n  \"ann\":\n"),
            "{changed}"
        );
    }

    #[test]
    fn many_users_change_in_one_pass() {
        let document = Document::parse("users.yml", FILE.to_owned()).expect("a valid file");
        let empty = Some(User::default());
        let entries = [("abe", empty.clone()), ("ann", None), ("bob", empty)];
        let entries = entries.map(|(name, user)| (name.to_owned(), user));
        assert_eq!(
            document.with_users(&entries.into()).expect("edited").text(),
            "# plant\nusers:\n    # night shift\n    \"bob\":\n    \"abe\":\n\nacl: {\"x/#\": 1}\n"
        );
    }

    #[test]
    fn users_are_found_at_their_lines_after_the_comments_have_changed() {
        let mut document = Document::parse("users.yml", FILE.to_owned()).expect("a valid file");
        for (value, first) in [
            (Some("1"), "# sum: 1\n"),
            (Some("longer"), "# sum: longer\n"),
            (None, ""),
        ] {
            document = document.with_comments(&[("# sum: ", value)]);
            let without = document.with_users(&[("bob".to_owned(), None)].into());
            let rest = FILE.replace("    bob:\n      password: b\n", "");
            assert_eq!(without.expect("removed").text(), [first, &rest].concat());
        }
    }

    #[test]
    fn an_edit_among_unsorted_entries_keeps_all_other_bytes() {
        let entry =
            |name: &str, password: &str| format!("  \"{name}\":\n    password: \"{password}\"\n");
        let names = ["e", "a", "d", "b", "c"];
        let entries = String::from_iter(names.map(|name| entry(name, "old")));
        let text = format!("users:\n{entries}acl:\n  z: 1\n");
        for name in names {
            let old = entry(name, "old");
            let changed = edited(&text, name, Some("longer")).expect("changed");
            assert_eq!(changed, text.replace(&old, &entry(name, "longer")));
            let removed = edited(&text, name, None).expect("removed");
            assert_eq!(removed, text.replace(&old, ""));
        }
    }

    #[test]
    fn the_first_user_opens_the_block() {
        for (before, after) in [
            ("", "users:\n  \"ann\":\n    password: \"a\"\n"),
            (
                "acl-mode: 0",
                "acl-mode: 0\nusers:\n  \"ann\":\n    password: \"a\"\n",
            ),
            (
                "users: {} # none\r\nacl:\r\n",
                "users: # none\r\n  \"ann\":\r\n    password: \"a\"\r\nacl:\r\n",
            ),
        ] {
            assert_eq!(edited(before, "ann", Some("a")).expect(before), after);
        }
    }

    #[test]
    fn a_layout_that_would_lose_a_user_is_refused() {
        for text in [
            "users: {ann: {password: a}, bob: {password: b}}",
            "{\"users\": {\"ann\": {}}, \"acl-mode\": 0}",
        ] {
            for password in [None, Some("new")] {
                let error = edited(text, "ann", password).expect_err(text);
                assert!(
                    error.to_string().starts_with("cannot edit users.yml"),
                    "{error}"
                );
            }
        }
    }
}
