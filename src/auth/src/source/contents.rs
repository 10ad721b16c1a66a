// SPDX-License-Identifier: Apache-2.0
//! The users and rules that were read from files, in either format.

use std::collections::BTreeMap;
use std::path::Path;

use corqtt_codec::namespace;
use corqtt_settings::side_file::Field;
use corqtt_topics::acl::{Permission, Rule};

use super::Account;
use crate::file_rules::{Warnings, read_rules};
use crate::passwd::document::User;
use crate::password::{Scheme, Stored};
use crate::roles::Roles;

/// What the files have under one key.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) account: Option<Account>,
    pub(super) rules: Vec<Rule>,
    pub(super) roles: Vec<String>,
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

    pub(super) fn read_user(&mut self, name: &str, user: Field<'_>, scheme: &Scheme, file: &Path) {
        let (line, mut entry) = (user.line(), user.block());
        let user = User::read_without_rules(&mut entry);
        let rules = read_rules(entry.take("acl"), file, &mut self.warnings);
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
        let draft = self.draft(name, user, rules, scheme);
        self.drafts.insert(name.into(), draft);
    }

    /// Replaces what the file has under `name`.
    pub(super) fn override_user(&mut self, name: &str, user: Option<&User>, scheme: &Scheme) {
        let user = user.cloned().unwrap_or_default();
        let rule =
            |(filter, access): &(String, i64)| Rule::new(filter, Permission::from_number(*access));
        let rules = user.acl.iter().map(rule).collect();
        let draft = self.draft(name, user, rules, scheme);
        self.drafts.insert(name.into(), draft);
    }

    fn draft(&mut self, name: &str, user: User, rules: Vec<Rule>, scheme: &Scheme) -> Draft {
        // an empty entry is no user
        let account = (user.is_account() || !rules.is_empty()).then(|| {
            let stored = user.password.as_ref();
            let stored = stored.map(|text| scheme.stored(text.as_bytes()));
            self.account(name, user.allow.unwrap_or(true), stored)
                .in_tenant(user.tenant.as_deref())
        });
        Draft {
            account,
            rules,
            roles: user.roles,
        }
    }
}
