// SPDX-License-Identifier: Apache-2.0
//! Logins that take one step: by certificate, by the list, by password, by token.

use std::time::Duration;

use corqtt_port::auth::{Grant, Identity, LoginKey, Proof, Verdict};

use super::{Policy, key_of, name, with_user};
use crate::auth::certificate;
use crate::auth::directory::Purpose;
use crate::auth::password::{Salted, Stored};
use crate::auth::refusal::Refusal;
use crate::auth::source::{Account, Accounts, Attempt, Jwt, Logins};

impl Policy {
    /// `None`: no certificate gives this client its user name.
    pub(super) async fn admit_by_certificate(
        &self,
        client: &Identity,
    ) -> Result<Option<Verdict>, Refusal> {
        let Some(der) = &client.certificate else {
            return Ok(None);
        };
        let Some(user) = certificate::user(der, self.common.certificate_user)? else {
            return Ok(None);
        };
        let client = &with_user(client, user);
        // whatever `auth-mode` is, the user name is what the certificate proves
        let (key, proof) = (LoginKey::Username, Proof::Certificate);
        let age = self
            .standing(client, key, proof, Purpose::Login, Refusal::login)
            .await?;
        let mut grant = self.grant(client, key, proof, age).await?;
        grant.username.clone_from(&client.username);
        Ok(Some(Verdict::Grant(grant)))
    }

    pub(super) async fn admit(
        &self,
        client: &Identity,
        password: &[u8],
    ) -> Result<Verdict, Refusal> {
        let key = self.login_key(client);
        let grant = match self.file.source.logins() {
            logins if key == LoginKey::None => {
                self.admit_unchecked(client, logins, password).await?
            }
            _ if self.is_whitelisted(client, Refusal::login)? => {
                self.grant(client, key, Proof::List, None).await?
            }
            Logins::Stored(accounts) => {
                let age = self
                    .check_password(accounts, name(key, client), password)
                    .await?;
                self.grant(client, key, Proof::Password, Some(age)).await?
            }
            Logins::Service(service) => {
                let attempt = Attempt {
                    key: name(key, client),
                    password,
                    client,
                };
                self.directory.check_login(service, &attempt).await?;
                self.grant(client, key, Proof::Password, None).await?
            }
            Logins::Token(jwt) => self.admit_by_token(jwt, client, key, password).await?,
        };
        Ok(Verdict::Grant(grant))
    }

    /// With `auth-mode: 0` everybody gets in, but only a valid token brings a token's rules.
    async fn admit_unchecked(
        &self,
        client: &Identity,
        logins: Logins<'_>,
        password: &[u8],
    ) -> Result<Box<Grant>, Refusal> {
        if let Logins::Token(jwt) = logins
            && let key @ (LoginKey::Username | LoginKey::ClientId) = key_of(self.file.acl_mode)
            && let Ok(grant) = self.admit_by_token(jwt, client, key, password).await
        {
            return Ok(grant);
        }
        self.grant(client, LoginKey::None, Proof::Unchecked, None)
            .await
    }

    async fn admit_by_token(
        &self,
        jwt: &Jwt,
        client: &Identity,
        key: LoginKey,
        token: &[u8],
    ) -> Result<Box<Grant>, Refusal> {
        let (jwt, name, token) = (jwt.clone(), name(key, client).to_owned(), token.to_vec());
        let verify = move || jwt.verify(&name, &token);
        let token = self.common.pool.run(self.file.timeout, verify).await??;
        let rules = self.common.rules.borrow_mut().intern(token.rules);
        Ok(Box::new(Grant {
            username: None,
            key,
            proof: Proof::Token,
            lease: self.token_lease(client, rules),
            expires_in: Some(token.expires_in),
            data: Box::default(),
        }))
    }

    /// Whether the list admits the client without a password.
    ///
    /// # Errors
    /// The list bars the client.
    pub(super) fn is_whitelisted(
        &self,
        client: &Identity,
        refuse: fn(String) -> Refusal,
    ) -> Result<bool, Refusal> {
        match self.list.login(client) {
            Some(entry) if !entry.allows => Err(refuse(format!(
                "barred by line {} of the black and white list",
                entry.line
            ))),
            entry => Ok(entry.is_some()),
        }
    }

    /// Returns the age of the account that the password matches.
    async fn check_password(
        &self,
        accounts: &dyn Accounts,
        key: &str,
        password: &[u8],
    ) -> Result<Duration, Refusal> {
        let first = self
            .directory
            .account(accounts, key, Purpose::Login)
            .await?;
        let Err(cause) = self.verify(accounts, &first.value, password).await? else {
            return Ok(first.age);
        };
        // A changed password works after `negative-ttl`. Also, the source is now asked as often about an existing user as
        // about an unknown one, so the time of a refusal does not tell them apart.
        if first.age > self.file.cache.negative_ttl
            && let Ok(second) = self
                .directory
                .account(accounts, key, Purpose::WrongPassword)
                .await
            && second.value != first.value
        {
            let verified = self.verify(accounts, &second.value, password).await?;
            return verified.map(|()| second.age).map_err(Refusal::login);
        }
        Err(Refusal::login(cause))
    }

    /// Checks the password, or else a decoy, so that every account takes the same time. The inner error is the cause.
    async fn verify(
        &self,
        accounts: &dyn Accounts,
        account: &Account,
        password: &[u8],
    ) -> Result<Result<(), &'static str>, Refusal> {
        let stored = account.password();
        let matches = match stored.cloned().unwrap_or_else(|_| self.decoy(accounts)) {
            Stored::Salted(text) => {
                self.decoy.replace(Some(Stored::Salted(text.clone())));
                let password = password.to_vec();
                let verify =
                    move || Salted::parse(&text).is_some_and(|hash| hash.verify(&password));
                self.common.pool.run(self.file.timeout, verify).await?
            }
            unsalted => accounts.scheme().verify_unsalted(&unsalted, password),
        };
        Ok(stored.and_then(|_| matches.then_some(()).ok_or("wrong password")))
    }

    pub(super) fn decoy(&self, accounts: &dyn Accounts) -> Stored {
        let seen = self.decoy.borrow().clone();
        seen.unwrap_or_else(|| accounts.decoy())
    }

    /// Admits the client with the rules of the source. `account_age` is `Some` if a renewal checks its account.
    pub(super) async fn grant(
        &self,
        client: &Identity,
        key: LoginKey,
        proof: Proof,
        account_age: Option<Duration>,
    ) -> Result<Box<Grant>, Refusal> {
        Ok(Box::new(Grant {
            username: None,
            key,
            proof,
            lease: self.lease(client, account_age, Purpose::Login).await?,
            expires_in: None,
            data: Box::default(),
        }))
    }
}
