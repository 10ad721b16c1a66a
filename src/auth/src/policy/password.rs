// SPDX-License-Identifier: Apache-2.0
//! Logins with a password that the source stores.
//!
//! Every refusal costs one hash and one turn in its address's flow of refusals, so its time does not tell whether the user
//! exists.

use std::borrow::Cow;
use std::sync::Arc;

use corqtt_port::auth::{LoginKey, PasswordTag, Proof, Verdict};

use super::changeover::admit_with_old_password;
use super::{Client, Policy, in_tenant, name};
use crate::cache::Aged;
use crate::directory::Purpose;
use crate::password::{Salted, Stored};
use crate::pool::Flow;
use crate::refusal::Refusal;
use crate::source::{Account, Accounts, Changeover, Logins};
use crate::verified::Checked;

impl Policy {
    pub(super) async fn admit_by_password(
        &self,
        accounts: &dyn Accounts,
        client: &Client,
        key: LoginKey,
        password: &[u8],
    ) -> Result<Verdict, Refusal> {
        let (client, account) = self.find(accounts, client, key, Purpose::Login).await?;
        let is_renamed = matches!(client, Cow::Owned(_));
        let mut changeover = None;
        let (proof, account) = if is_renamed && self.is_whitelisted(&client, Refusal::login)? {
            (Proof::List, account)
        } else if let Some(running) = self.changeover(name(key, &client), &account.value)
            && self
                .is_old_password(accounts, (&client, key), &account.value, running, password)
                .await?
        {
            changeover = Some(running);
            (Proof::Password, account)
        } else {
            let checked = self.check_password(accounts, &client, key, account, password);
            (Proof::Password, checked.await?)
        };
        let age = (proof == Proof::Password).then_some(account.age);
        let mut grant = self.grant(&client, key, proof, age).await?;
        if proof == Proof::Password {
            grant.password = account.value.password_tag();
        }
        if let Some(changeover) = changeover {
            admit_with_old_password(&mut grant, &client, changeover);
        }
        if is_renamed {
            grant.username.clone_from(&client.username);
        }
        in_tenant(grant, account.value.tenant()?)
    }

    /// Checks that the source still stores the password that a connected client has proved. Returns its changeover if it is the
    /// user's old one.
    pub(super) async fn check_unchanged(
        &self,
        client: &Client,
        proved: PasswordTag,
        purpose: Purpose,
    ) -> Result<Option<&Changeover>, Refusal> {
        let (Logins::Stored(accounts), Some(login)) = (self.file.source.logins(), client.login)
        else {
            return Ok(None);
        };
        if self.is_whitelisted(client, Refusal::revoked)? {
            return Ok(None);
        }
        let (_, mut account) = self.find(accounts, client, login.key, purpose).await?;
        // the cache may be older than the account that the login has seen
        if account.value.password_tag() != Some(proved) {
            (_, account) = self
                .find(accounts, client, login.key, Purpose::Fresh)
                .await?;
        }
        let changeover = self.changeover(name(login.key, client), &account.value);
        match account.value.password() {
            Ok(stored) if stored.tag() == Some(proved) => Ok(None),
            _ if changeover.is_some_and(|it| it.password.tag() == Some(proved)) => Ok(changeover),
            Err(cause) if !account.value.is_allowed() => Err(Refusal::revoked(cause)),
            _ => Err(Refusal::login("its password was changed")),
        }
    }

    /// The client's account, and the client with its login key as the source spells it.
    pub(super) async fn find<'a>(
        &self,
        accounts: &dyn Accounts,
        client: &'a Client,
        key: LoginKey,
        purpose: Purpose,
    ) -> Result<(Cow<'a, Client>, Aged<Account>), Refusal> {
        let directory = &self.directory;
        let found = directory
            .account(accounts, name(key, client), purpose)
            .await?;
        let Account::Alias(spelling) = found.value else {
            return Ok((Cow::Borrowed(client), found));
        };
        let account = directory.account(accounts, &spelling, purpose).await?;
        let mut client = client.clone();
        match key {
            LoginKey::ClientId => client.client_id = spelling,
            LoginKey::Username | LoginKey::None => client.username = Some(spelling),
        }
        Ok((Cow::Owned(client), account))
    }

    /// Returns the account that the password matches.
    async fn check_password(
        &self,
        accounts: &dyn Accounts,
        client: &Client,
        key: LoginKey,
        first: Aged<Account>,
        password: &[u8],
    ) -> Result<Aged<Account>, Refusal> {
        let key = name(key, client);
        let flow = Flow::new(&client.remote, key);
        let Err(cause) = self.verify(accounts, &first.value, password, flow).await? else {
            return Ok(first);
        };
        // A changed password works after `negative-ttl`. Also, the source is now asked as often about an existing user as
        // about an unknown one, so the time of a refusal does not tell them apart.
        if first.age > self.file.cache.negative_ttl {
            let directory = &self.directory;
            // while the source fails, nobody knows whether the password is wrong or new
            let second = directory
                .account(accounts, key, Purpose::WrongPassword)
                .await?;
            if second.value != first.value {
                let verified = self.verify(accounts, &second.value, password, flow).await?;
                return verified.map(|()| second).map_err(Refusal::login);
            }
        }
        Err(Refusal::login(cause))
    }

    /// Checks the password, or else a decoy. The inner error is the cause.
    async fn verify(
        &self,
        accounts: &dyn Accounts,
        account: &Account,
        password: &[u8],
        flow: Flow,
    ) -> Result<Result<(), &'static str>, Refusal> {
        let stored = account.password();
        let checked = stored.cloned().unwrap_or_else(|_| self.decoy(accounts));
        if let Stored::Salted(_) = checked {
            self.decoy.replace(Some(checked.clone()));
        }
        let matches = match checked {
            Stored::Salted(text) if Salted::is_fast(&text) => Salted::matches(&text, password),
            Stored::Salted(text) if stored.is_ok() => {
                self.verify_slowly(text, password, flow).await?
            }
            Stored::Salted(text) => self.hash(text, password, flow.of_refusals()).await?,
            unsalted => accounts.scheme().verify_unsalted(&unsalted, password),
        };
        Ok(stored.and_then(|_| matches.then_some(()).ok_or("wrong password")))
    }

    /// Checks a user's own hash, which is slow on purpose.
    async fn verify_slowly(
        &self,
        stored: Arc<str>,
        password: &[u8],
        flow: Flow,
    ) -> Result<bool, Refusal> {
        let refusals = flow.of_refusals();
        match self.check_slowly(&stored, password, flow).await? {
            Checked::Right => Ok(true),
            Checked::Wrong => self.compute(refusals, || false).await,
            Checked::WrongLikeAnother => self.hash(stored, password, refusals).await,
        }
    }

    pub(super) async fn check_slowly(
        &self,
        stored: &Arc<str>,
        password: &[u8],
        flow: Flow,
    ) -> Result<Checked, Refusal> {
        let hash = async || self.hash(stored.clone(), password, flow).await;
        let (verified, size) = (&self.common.verified, self.file.cache.size);
        verified.check(stored, password, size, hash).await
    }

    async fn hash(&self, stored: Arc<str>, password: &[u8], flow: Flow) -> Result<bool, Refusal> {
        let password = password.to_vec();
        let verify = move || Salted::matches(&stored, &password);
        self.compute(flow, verify).await
    }

    /// Runs a slow job on the hash threads, within the source's timeout.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        flow: Flow,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        self.common.pool.run(flow, self.file.timeout, job).await
    }

    pub(super) fn decoy(&self, accounts: &dyn Accounts) -> Stored {
        let seen = self.decoy.borrow().clone();
        seen.unwrap_or_else(|| accounts.decoy())
    }
}
