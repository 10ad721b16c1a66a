// SPDX-License-Identifier: Apache-2.0
//! What all nodes must agree on about logins: the users, the logouts and the signing key. This file does no IO.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::tokens::{Claims, sha256};
use super::users::User;

/// Logouts that are remembered per user. One more ends all of the user's logins.
const LOGOUTS_MAX: usize = 256;
/// Deleted and replaced hashes that are remembered.
const DELETED_MAX: usize = 1024;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Accounts {
    /// Signs logins unless there is a `dashboard.secret-file`.
    key: String,
    users: BTreeMap<String, Account>,
    /// Digests of deleted and replaced hashes, so that an outdated file on a new node brings no deleted user back.
    deleted: VecDeque<String>,
    /// How many users were ever deleted. It makes the stamp of a user who is added again a new one.
    deletions: u64,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) user: User,
    /// Part of each login's token. A new stamp ends all logins.
    pub(super) stamp: String,
    /// The first admin, while it has its generated password.
    is_initial: bool,
    /// Expiry by id of the logins that were logged out.
    logouts: BTreeMap<String, i64>,
}

/// A change that a request asks for.
pub(super) enum Change {
    /// It has no effect if the user's hash is no longer `old_hash`.
    Password {
        username: String,
        old_hash: String,
        hash: String,
    },
    Logout(Claims),
}

impl Account {
    fn end_logins(&mut self) {
        let User { hash, role, .. } = &self.user;
        self.stamp = sha256(&format!("{}:{hash}:{role}", self.stamp))[..16].to_owned();
        self.logouts.clear();
    }
}

impl Accounts {
    pub(super) fn new(key: String) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }

    /// Accounts with the users of a backup. A new `stamp` ends their earlier logins even if a `dashboard.secret-file` stays.
    pub(super) fn restored(key: String, stamp: &str, users: &[User], retired: &[String]) -> Self {
        let mut accounts = Self::new(key);
        accounts.deleted = retired.iter().take(DELETED_MAX).cloned().collect();
        for user in users {
            stamp.clone_into(&mut accounts.put(user.clone()).stamp);
        }
        accounts
    }

    pub(super) fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }

    pub(super) fn get(&self, username: &str) -> Option<&Account> {
        self.users.get(username)
    }

    pub(super) fn users(&self) -> Vec<User> {
        self.users
            .values()
            .map(|account| account.user.clone())
            .collect()
    }

    pub(super) fn names(&self) -> BTreeSet<&str> {
        self.users.keys().map(String::as_str).collect()
    }

    pub(super) fn retired(&self) -> Vec<String> {
        self.deleted.iter().cloned().collect()
    }

    /// Whether the user has this password, or had it once.
    pub(super) fn has_had_password(&self, user: &User) -> bool {
        let account = self.get(&user.username);
        account.is_some_and(|known| known.user.hash == user.hash)
            || self.deleted.contains(&sha256(&user.hash))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub(super) fn has_initial_password(&self) -> bool {
        self.users.values().any(|account| account.is_initial)
    }

    /// The account of a token with a valid signature, unless the token was revoked.
    pub(super) fn of_login(&self, claims: &Claims) -> Option<&Account> {
        let account = self.users.get(&claims.username)?;
        let is_current = match &claims.stamp {
            Some(stamp) => *stamp == account.stamp,
            None => claims.iat >= account.user.password_set_at,
        };
        let is_logged_out = account.logouts.contains_key(&claims.id());
        (is_current && !is_logged_out && claims.role == account.user.role).then_some(account)
    }

    pub(super) fn add_first_admin(&mut self, user: User) {
        self.put(user).is_initial = true;
    }

    /// Returns false if the change is outdated.
    pub(super) fn apply(&mut self, change: &Change, now: i64) -> bool {
        match change {
            Change::Password {
                username,
                old_hash,
                hash,
            } => {
                let user = self.get(username).map(|account| account.user.clone());
                let Some(mut user) = user.filter(|user| user.hash == *old_hash) else {
                    return false;
                };
                user.set_password(hash.clone(), false);
                self.put(user);
            }
            Change::Logout(claims) => {
                let Some(account) = self.users.get_mut(&claims.username) else {
                    return false;
                };
                account.logouts.retain(|_, expiry| *expiry >= now);
                account.logouts.insert(claims.id(), claims.exp);
                if account.logouts.len() > LOGOUTS_MAX {
                    account.end_logins();
                }
            }
        }
        true
    }

    /// Takes over what an operator has changed in a node's users file since it held `before`. Other differences are
    /// changes that the file has missed. Without `before`, only new users and newer passwords count.
    pub(super) fn import(&mut self, before: Option<&[User]>, file: &[User]) {
        for entry in file {
            let old = before.map(|users| users.iter().find(|old| old.username == entry.username));
            let imported = match (old, self.get(&entry.username)) {
                (Some(Some(old)), _) if old == entry => continue,
                (Some(Some(old)), Some(account)) => merged(old, entry, account.user.clone()),
                (None, None) if self.deleted.contains(&sha256(&entry.hash)) => continue,
                (None, Some(account))
                    if !account.is_initial
                        && entry.password_set_at <= account.user.password_set_at =>
                {
                    continue;
                }
                _ => entry.clone(),
            };
            self.put(imported);
        }
        for old in before.unwrap_or_default() {
            if file.iter().all(|entry| entry.username != old.username) {
                self.delete(old);
            }
        }
    }

    fn put(&mut self, user: User) -> &mut Account {
        let known = self
            .users
            .get(&user.username)
            .map(|account| &account.user.hash);
        if let Some(replaced) = known.filter(|hash| **hash != user.hash).cloned() {
            self.retire(&replaced);
        }
        let new = || Account {
            stamp: self.deletions.to_string(),
            ..Account::default()
        };
        let account = self.users.entry(user.username.clone()).or_insert_with(new);
        let old = std::mem::replace(&mut account.user, user);
        account.is_initial &= old.hash == account.user.hash;
        if old.hash != account.user.hash || old.role != account.user.role {
            account.end_logins();
        }
        account
    }

    fn delete(&mut self, user: &User) {
        if self.users.remove(&user.username).is_some() {
            self.deletions += 1;
            self.retire(&user.hash);
        }
    }

    fn retire(&mut self, hash: &str) {
        self.deleted.push_front(sha256(hash));
        self.deleted.truncate(DELETED_MAX);
    }
}

/// `current` with the fields in which `edited` differs from `old`.
fn merged(old: &User, edited: &User, mut current: User) -> User {
    if edited.hash != old.hash {
        current.hash.clone_from(&edited.hash);
        current.password_set_at = edited.password_set_at;
    }
    if edited.hash != old.hash || edited.must_change != old.must_change {
        current.must_change = edited.must_change;
    }
    if edited.role != old.role {
        current.role.clone_from(&edited.role);
    }
    if edited.locked_until != old.locked_until {
        current.locked_until = edited.locked_until;
    }
    current
}
