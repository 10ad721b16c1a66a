// SPDX-License-Identifier: Apache-2.0
//! The users and rules that were read from files, in either format.

use std::collections::HashMap;

use corqtt_topics::acl::Rule;

use super::Account;
use crate::auth::file_rules::read_rules;
use crate::auth::password::{Scheme, Stored};
use crate::settings::side_file::Field;

/// The contents of the files, before the rules are compiled.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) accounts: HashMap<Box<str>, Account>,
    pub(super) rules: HashMap<Box<str>, Vec<Rule>>,
    pub(super) common: Vec<Rule>,
    /// The names of users whose stored password does not fit `password-hash`.
    pub(super) unusable: Vec<String>,
}

impl Contents {
    pub(super) fn add_account(&mut self, name: &str, is_allowed: bool, stored: Option<Stored>) {
        if stored == Some(Stored::Unusable) {
            self.unusable.push(name.to_owned());
        }
        let account = Account::new(is_allowed, stored.unwrap_or(Stored::Unusable));
        self.accounts.insert(name.into(), account);
    }

    pub(super) fn add_user(&mut self, name: &str, user: Field<'_>, scheme: &Scheme) {
        let mut user = user.block();
        let stored = user
            .take("password")
            .text()
            .map(|text| scheme.stored(text.as_bytes()));
        self.add_account(name, user.take("allow").bool().unwrap_or(true), stored);
        let rules = read_rules(user.take("acl"));
        if !rules.is_empty() {
            self.rules.insert(name.into(), rules);
        }
    }
}
