// SPDX-License-Identifier: Apache-2.0
//! A user's entry in a users file: how it is read, and the lines that it is written as.

use corqtt_settings::side_file::{Block, Field};
use corqtt_topics::acl::Permission;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::changeover::{ChangeoverEnd, ChangeoverStep};
use crate::edit::EditError;
use crate::file_rules::{ACCESS, read_access};

const OLD_PASSWORD: &str = "old-password";
const OLD_PASSWORD_UNTIL: &str = "old-password-until";

/// A user's entry, with its values as they are written. The names of the fields are part of stored formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) password: Option<String>,
    pub(crate) allow: Option<bool>,
    pub(crate) acl: Vec<(String, i64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) roles: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) old_password: Option<Box<OldPassword>>,
}

/// The password that works beside `password` during a changeover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OldPassword {
    pub(crate) stored: String,
    pub(crate) end: ChangeoverEnd,
}

impl OldPassword {
    /// An end without a password is ignored, so that deleting the password's line is enough to withdraw it.
    fn read(entry: &mut Block<'_>) -> Option<Self> {
        let (stored, until) = (entry.take(OLD_PASSWORD), entry.take(OLD_PASSWORD_UNTIL));
        let stored = stored.text()?;
        let expected = "a time in UTC, such as 2030-01-31T12:00:00Z";
        let end = until.required().parse(expected, ChangeoverEnd::parse)?;
        Some(Self { stored, end })
    }
}

/// A user, and where the file has it.
pub(crate) struct Slot {
    pub(crate) name: String,
    pub(crate) user: User,
    /// The number of its first line.
    pub(crate) line: usize,
    /// The number of the line of each of its rules.
    pub(crate) rule_lines: Box<[usize]>,
}

impl Slot {
    /// The entries of the block `users`, in the order of the file.
    pub(crate) fn read_all(users: Field<'_>) -> Vec<Self> {
        users.each_entry().map(Self::read).collect()
    }

    fn read((name, entry): (String, Field<'_>)) -> Self {
        let (line, mut entry) = (entry.line(), entry.block());
        let mut user = User {
            password: entry.take("password").text(),
            allow: entry.take("allow").bool(),
            tenant: read_tenant(&mut entry),
            roles: entry.take("roles").texts(),
            old_password: OldPassword::read(&mut entry).map(Box::new),
            acl: Vec::new(),
        };
        user.roles.shrink_to_fit();
        let rules = entry.take("acl").entries();
        let rule_lines = rules.iter().map(|(_, access)| access.line()).collect();
        user.acl.reserve_exact(rules.len());
        user.acl.extend(
            rules
                .into_iter()
                .map(|(filter, access)| (filter, access.parse(ACCESS, read_access).unwrap_or(0))),
        );
        Self {
            name,
            user,
            line,
            rule_lines,
        }
    }
}

impl User {
    /// False for a key that only has rules, such as a client id.
    pub(crate) const fn is_account(&self) -> bool {
        self.password.is_some()
            || self.allow.is_some()
            || self.tenant.is_some()
            || !self.roles.is_empty()
    }

    /// An empty entry is no user.
    pub(crate) const fn is_empty(&self) -> bool {
        !self.is_account() && self.acl.is_empty()
    }

    /// Also ends a changeover, since the old password may be the one that has leaked.
    pub(super) fn set_password(&mut self, stored: String) {
        (self.password, self.old_password) = (Some(stored), None);
    }

    /// An `end` of `None` is now.
    pub(super) fn change_over(
        &mut self,
        step: ChangeoverStep,
        end: Option<ChangeoverEnd>,
    ) -> Result<(), EditError> {
        let old = self.old_password.take();
        let stored = match (step, old) {
            (ChangeoverStep::MoveEnd, old) => old.map(|old| old.stored),
            (ChangeoverStep::ReplaceNew(new), old) => {
                self.password = Some(new);
                old.map(|old| old.stored)
            }
            // a third password would lock out the clients of one of the other two
            (_, Some(old)) if end.is_some() && old.end.time_left().is_some() => {
                return Err(EditError::ChangeoverRunning(old.end));
            }
            (ChangeoverStep::Begin(new), _) => self.password.replace(new),
        };
        if let Some(end) = end {
            let stored = stored.ok_or(EditError::NoOldPassword)?;
            self.old_password = Some(Box::new(OldPassword { stored, end }));
        }
        Ok(())
    }

    pub(super) fn set_rule(&mut self, filter: &str, permission: Permission) {
        self.acl.retain(|(other, _)| other != filter);
        self.acl.push((filter.to_owned(), permission as i64));
    }

    /// The lines of the entry. A JSON string is a quoted YAML string too.
    pub(super) fn lines(&self, name: &str, indent: &str) -> Vec<String> {
        let mut lines = vec![format!("{indent}{}:", Value::from(name))];
        let old = self.old_password.as_deref();
        let fields = [
            ("password", json!(self.password)),
            (OLD_PASSWORD, json!(old.map(|old| &old.stored))),
            (
                OLD_PASSWORD_UNTIL,
                json!(old.map(|old| old.end.to_string())),
            ),
            ("allow", json!(self.allow)),
            ("tenant", json!(self.tenant)),
            (
                "roles",
                json!((!self.roles.is_empty()).then_some(&self.roles)),
            ),
        ];
        for (key, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
            lines.push(format!("{indent}  {key}: {value}"));
        }
        lines.extend((!self.acl.is_empty()).then(|| format!("{indent}  acl:")));
        let rule = |(filter, access): &(String, i64)| {
            format!("{indent}    {}: {access}", Value::from(filter.as_str()))
        };
        lines.extend(self.acl.iter().map(rule));
        lines
    }
}

/// A `tenant` that is left empty, as by a template's unset variable, refuses the user. Taken as absent, it would admit the user
/// outside. `null` says that there is none.
fn read_tenant(user: &mut Block<'_>) -> Option<String> {
    let is_written = user.has_key("tenant") && !user.is_null("tenant");
    user.take("tenant")
        .text()
        .or_else(|| is_written.then(String::new))
}
