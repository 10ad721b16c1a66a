// SPDX-License-Identifier: Apache-2.0
//! Users and rules in files: the `users` block of the source's file, or the two files of mosquitto that it names.

use std::path::Path;
use std::sync::Arc;

use corqtt_settings::side_file::Block;
use corqtt_topics::acl::{Matching, Rule, Rules};

use super::contents::{Changeover, Contents};
use super::gains::gain_warnings;
use super::user_records::{Member, Records, digest_of_rules};
use super::{Account, Accounts, Logins, Lookup, Source, mosquitto, read_matching};
use crate::edit::Listed;
use crate::file_rules::read_rules;
use crate::passwd::edit::Entries;
use crate::passwd::user::Slot;
use crate::password::{Scheme, Stored};
use crate::roles::Roles;

pub(crate) struct Users {
    place: String,
    scheme: Scheme,
    pub(crate) records: Arc<Records>,
    pub(crate) roles: Roles,
    /// For a key without rules of its own.
    pub(crate) common: Arc<Rules>,
    /// The rules of the empty key, without the top-level `acl`.
    pub(crate) anonymous: Arc<Rules>,
    /// Of the users with their rules, and of the rules of all users. They leave out the passwords, whose salts may differ
    /// between nodes.
    pub(crate) digests: (u64, u64),
    /// The users are those of a password file of mosquitto.
    pub(crate) is_of_mosquitto: bool,
}

impl Users {
    /// Begins the warning about a file without users.
    pub(crate) const NO_USERS: &str = "there are no users";

    /// `slots` are the users that were taken out of `root` before, and `overrides` count instead of the file's. `located` gets
    /// the warnings that name their own file and line.
    pub(crate) fn read(
        root: &mut Block<'_>,
        path: &Path,
        (slots, overrides): (&[Slot], &Entries),
        warnings: &mut Vec<String>,
        located: &mut Vec<String>,
    ) -> Self {
        let scheme = Scheme::read(root, Scheme::Auto);
        let mut matching = read_matching(root, Matching::Longest);
        let [users, passwords, acl] =
            ["users", "mosquitto-passwords", "mosquitto-acl"].map(|key| root.take(key));
        if users.is_present() && (passwords.is_present() || acl.is_present()) {
            users.refuse("cannot be combined with mosquitto-passwords or mosquitto-acl");
        }
        // `corqtt passwd` and the cluster read it
        let _ = root.take("restore-users").bool();
        let mut contents = Contents::default();
        contents.common = read_rules(root.take("acl"), path, &mut contents.warnings);
        contents.roles = Roles::read(root.take("roles"), path, matching, &mut contents.warnings);
        for slot in slots.iter().chain(&Slot::read_all(users)) {
            contents.add_user(slot, &scheme, root, path);
        }
        for (name, user) in overrides {
            contents.override_user(name, user.as_ref(), &scheme);
        }
        mosquitto::read_passwords(&passwords, &scheme, &mut contents);
        mosquitto::read_acl(&acl, &mut contents);
        if acl.is_present() {
            matching = Matching::Mosquitto;
        } else if passwords.is_present() && contents.common.is_empty() {
            warnings.push(
                "there is no mosquitto-acl, so every user may use every topic, as in mosquitto"
                    .to_owned(),
            );
            contents.patterns = vec![Rule::everything()];
        }
        let nameless = contents.drafts.get("").into_iter().flat_map(|it| &it.rules);
        let anonymous = Rules::new(nameless.chain(&contents.patterns).cloned(), matching);
        let records = Records::new(&mut contents, matching);
        if let Some(first) = contents.unusable.first() {
            let count = contents.unusable.len();
            warnings.push(format!(
                "the stored password of {count} user(s), first {first:?}, does not fit password-hash, so no password admits them"
            ));
        }
        let count = records.names().count();
        if count == 0 {
            warnings.push(format!(
                "{}; add one with `corqtt passwd {} USER --acl '#=3'`, or allow anonymous clients with CORQTT_AUTH_WAY=anonymous",
                Self::NO_USERS,
                path.display()
            ));
        }
        located.extend(contents.warnings.into_lines());
        let (common, patterns) = (contents.common, contents.patterns);
        let of_users = records.all().iter().map(|record| record.digest);
        let of_patterns = digest_of_rules("patterns", "", &patterns);
        let users = Self {
            place: format!("{count} users of {}", path.display()),
            digests: (
                of_users.fold(0, u64::wrapping_add),
                digest_of_rules("common", "", &common).wrapping_add(of_patterns),
            ),
            common: Arc::new(Rules::new(common.into_iter().chain(patterns), matching)),
            anonymous: Arc::new(anonymous),
            records: Arc::new(records),
            roles: contents.roles,
            is_of_mosquitto: passwords.is_present(),
            scheme,
        };
        warnings.extend(gain_warnings(&users));
        users
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.records.names()
    }

    /// Each user's rules, with the common ones joined in. Users without rules of their own are left out.
    pub(crate) fn rules_by_user(&self) -> impl Iterator<Item = (&str, &Rules)> {
        let records = self.records.all().iter();
        records.filter_map(|record| Some((&*record.name, record.rules.as_deref()?)))
    }

    /// `None`: the user has no roles.
    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.records.get(name)?.member.as_deref()
    }

    pub(crate) fn account_of(&self, name: &str) -> Option<&Account> {
        self.records.get(name)?.account.as_ref()
    }

    /// `None` unless the user's old password still works.
    pub(crate) fn changeover(&self, name: &str) -> Option<&Changeover> {
        let changeover = self.records.get(name)?.changeover.as_deref();
        changeover.filter(|it| it.end.time_left().is_some())
    }

    /// Whether a role makes the user's name its client id.
    pub(crate) fn imposes_id(&self, name: &str) -> bool {
        let membership = self
            .member(name)
            .and_then(|member| member.membership.as_ref().ok());
        membership.is_some_and(|it| it.options.username_as_client_id)
    }

    pub(crate) fn listed(&self) -> Vec<Listed> {
        let listed = self.records.all().iter().filter_map(|record| {
            let account = record.account.as_ref()?;
            let tenant = account.named_tenant().map(str::to_owned);
            Some((record.name.to_string(), account.is_allowed(), tenant))
        });
        listed.collect()
    }
}

impl Source for Users {
    fn matching(&self) -> Option<Matching> {
        None
    }

    fn files(&self) -> Option<&Self> {
        Some(self)
    }

    fn place(&self) -> String {
        self.place.clone()
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Stored(self)
    }

    fn rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Arc<Rules>> {
        let own = self.records.get(key).and_then(|it| it.rules.as_ref());
        Box::pin(async move { Ok(own.unwrap_or(&self.common).clone()) })
    }
}

impl Accounts for Users {
    fn has_tenants(&self) -> bool {
        true
    }

    fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account> {
        let account = self.records.get(key).and_then(|it| it.account.clone());
        Box::pin(async { Ok(account.unwrap_or(Account::Unknown)) })
    }

    fn decoy(&self) -> Stored {
        // in a fleet, the middle one is a device, and the first may be its administrator
        let (before, from) = self.records.all().split_at(self.records.all().len() / 2);
        let mut records = from.iter().chain(before);
        let any = records.find_map(|record| record.account.as_ref()?.password().ok());
        any.cloned().unwrap_or_else(|| self.scheme.decoy())
    }
}
