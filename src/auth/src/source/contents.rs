// SPDX-License-Identifier: Apache-2.0
//! The users and rules that were read from files, in either format.

use std::collections::BTreeMap;
use std::path::Path;

use corqtt_codec::namespace;
use corqtt_settings::side_file::Block;
use corqtt_topics::acl::{Permission, Rule};

use super::Account;
use crate::changeover::ChangeoverEnd;
use crate::file_rules::{self, Warnings};
use crate::passwd::user::{Slot, User};
use crate::password::{Scheme, Stored};
use crate::roles::Roles;

/// A user's old password, which works beside the new one until `end`.
pub(crate) struct Changeover {
    pub(crate) password: Stored,
    pub(crate) end: ChangeoverEnd,
}

/// What the files have under one key.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) account: Option<Account>,
    pub(super) rules: Vec<Rule>,
    pub(super) roles: Vec<String>,
    pub(super) changeover: Option<Box<Changeover>>,
}

/// The contents of the files, before the rules are compiled.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) drafts: BTreeMap<Box<str>, Draft>,
    pub(super) roles: Roles,
    /// The top-level `acl`, for every user.
    pub(super) common: Vec<Rule>,
    /// mosquitto's patterns, for anonymous clients too.
    pub(super) patterns: Vec<Rule>,
    pub(super) warnings: Warnings,
    /// The names of users whose stored password does not fit `password-hash`.
    pub(super) unusable: Vec<String>,
}

impl Contents {
    pub(super) fn account(
        &mut self,
        name: &str,
        is_allowed: bool,
        stored: Option<Stored>,
    ) -> Account {
        if stored == Some(Stored::Unusable) {
            self.unusable.push(name.to_owned());
        }
        Account::new(is_allowed, stored.unwrap_or(Stored::Unusable))
    }

    /// A rule that cannot work becomes a problem of `root`.
    pub(super) fn add_user(&mut self, slot: &Slot, scheme: &Scheme, root: &Block<'_>, file: &Path) {
        let (name, user, line) = (slot.name.as_str(), &slot.user, slot.line);
        let draft = self.draft(name, user, scheme);
        for (rule, &line) in draft.rules.iter().zip(&slot.rule_lines) {
            match file_rules::check(rule) {
                Ok(None) => {}
                Ok(Some(warning)) => self.warnings.add(file, line, warning),
                Err(problem) => {
                    let keys = format!("users.{name}.acl.{}", rule.filter());
                    root.refuse_at(line, &keys, problem);
                }
            }
        }
        if !user.tenant.as_deref().is_none_or(namespace::is_name) {
            let rule = namespace::NAME_RULE;
            let text =
                format!("the tenant of {name:?} is not valid, so this user is refused; {rule}");
            self.warnings.add(file, line, text);
        }
        if let Some(role) = user.roles.iter().find(|role| !self.roles.has(role)) {
            let text = format_args!(
                "the role {role:?} of {name:?} is not under roles, so this user is refused"
            );
            self.warnings.add(file, line, text);
        }
        self.drafts.insert(name.into(), draft);
    }

    /// Replaces what the file has under `name`.
    pub(super) fn override_user(&mut self, name: &str, user: Option<&User>, scheme: &Scheme) {
        let draft = user.map_or_default(|user| self.draft(name, user, scheme));
        self.drafts.insert(name.into(), draft);
    }

    fn draft(&mut self, name: &str, user: &User, scheme: &Scheme) -> Draft {
        let account = (!user.is_empty()).then(|| {
            let stored = user.password.as_ref();
            let stored = stored.map(|text| scheme.stored(text.as_bytes()));
            self.account(name, user.allow.unwrap_or(true), stored)
                .in_tenant(user.tenant.as_deref())
        });
        let changeover = user.old_password.as_ref().map(|old| {
            let (password, end) = (scheme.stored(old.stored.as_bytes()), old.end);
            if password == Stored::Unusable {
                self.unusable.push(name.to_owned());
            }
            Box::new(Changeover { password, end })
        });
        let rule =
            |(filter, access): &(String, i64)| Rule::new(filter, Permission::from_number(*access));
        Draft {
            account,
            rules: user.acl.iter().map(rule).collect(),
            roles: user.roles.clone(),
            changeover,
        }
    }
}
