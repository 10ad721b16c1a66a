// SPDX-License-Identifier: Apache-2.0
//! What a source knows of a client before any password is checked.

use std::time::Duration;

use corqtt_port::auth::{Action, LoginKey, Proof, Question};

use super::{Client, Policy, name};
use crate::directory::Purpose;
use crate::refusal::Refusal;
use crate::source::{Account, Forbidden, Jwt, Logins};

impl Policy {
    pub(crate) fn stores_passwords(&self) -> bool {
        matches!(self.file.source.logins(), Logins::Stored(_))
    }

    /// Whether only the check of a password tells the tenant, so that the white list cannot skip it.
    pub(crate) fn tenant_needs_password(&self) -> bool {
        match self.file.source.logins() {
            Logins::Stored(_) => false,
            Logins::Service(service) => service.has_tenants(),
            Logins::Token(jwt) => jwt.has_tenants(),
            Logins::Hook(_) => true,
        }
    }

    /// Whether this source answers for a login, rather than the next one.
    ///
    /// # Errors
    /// The source fails, so nobody knows.
    pub(crate) async fn knows(
        &self,
        shard: u8,
        question: &Question,
        client: &Client,
    ) -> Result<bool, Refusal> {
        let (user, key, password) = match (self.certificate_user(client)?, &question.wish) {
            (Some(user), Action::Connect { .. }) => (Some(user), LoginKey::Username, None),
            (
                _,
                Action::Connect {
                    method: None,
                    password,
                    ..
                },
            ) => (None, self.login_key(client), password.as_deref()),
            (_, Action::Connect { data, .. } | Action::Continue { data })
                if self.stores_passwords() =>
            {
                let Some(user) = self.scram_user((shard, question.connection), data.as_deref())
                else {
                    return Ok(true);
                };
                (Some(user), self.login_key(client), None)
            }
            _ => return Ok(false),
        };
        if user.is_none() && self.is_anonymous(client, key, password).await? {
            return Ok(true);
        }
        let named = user.map(|user| client.with_user(user));
        self.knows_login(named.as_ref().unwrap_or(client), key, password)
            .await
    }

    /// As [`Self::knows`], for a client with a password that is no token.
    pub(crate) async fn knows_name(&self, client: &Client) -> Result<bool, Refusal> {
        let key = self.login_key(client);
        Ok(self.is_anonymous(client, key, None).await?
            || self.knows_login(client, key, None).await?)
    }

    async fn knows_login(
        &self,
        client: &Client,
        key: LoginKey,
        password: Option<&[u8]>,
    ) -> Result<bool, Refusal> {
        match self.file.source.logins() {
            Logins::Service(_) => Ok(true),
            Logins::Hook(_) => Ok(false),
            Logins::Token(_) => {
                let username = client.username.as_deref().map(str::as_bytes);
                Ok(password.into_iter().chain(username).any(Jwt::is_token))
            }
            Logins::Stored(accounts) => {
                let (_, account) = self.find(accounts, client, key, Purpose::Login).await?;
                Ok(account.value != Account::Unknown && !account.value.is_foreign(client.tenant()))
            }
        }
    }

    /// The tenant in the account of a client that needs no account, or is admitted already.
    pub(crate) async fn account_tenant(
        &self,
        client: &Client,
        (key, proof): (LoginKey, Proof),
        purpose: Purpose,
    ) -> Result<Option<Box<str>>, Refusal> {
        match self.file.source.logins() {
            Logins::Stored(accounts) if accounts.has_tenants() => {
                let (_, account) = self.find(accounts, client, key, purpose).await?;
                // a certificate needs no account, so another tenant's namesake does not matter
                if proof == Proof::Certificate && account.value.is_foreign(client.tenant()) {
                    return Ok(None);
                }
                // the will of a disabled user is still judged in its tenant
                if let (Purpose::Will, Account::ForbiddenIn(tenant)) = (purpose, &account.value) {
                    return Ok(Some(Box::from(&**tenant)));
                }
                Ok(account.value.tenant()?.map(Into::into))
            }
            _ => Ok(None),
        }
    }

    /// The age of the account under `rules_key`, if that is of a tenant and the client is not. Its rules are then not the client's.
    pub(super) async fn foreign_account_age(
        &self,
        client: &Client,
        (key, proof): (LoginKey, Proof),
        rules_key: &str,
        purpose: Purpose,
    ) -> Result<Option<Duration>, Refusal> {
        let Logins::Stored(accounts) = self.file.source.logins() else {
            return Ok(None);
        };
        if !accounts.has_tenants() || proof == Proof::Password && rules_key == name(key, client) {
            return Ok(None);
        }
        let owner = self.directory.account(accounts, rules_key, purpose).await?;
        let is_foreign = match (owner.value.named_tenant(), client.tenant()) {
            (None, _) => owner.value == Account::Forbidden(Forbidden::Ambiguous),
            (Some(tenant), Some(own)) => tenant != own,
            (Some(_), None) if key == LoginKey::None => true,
            (tenant, None) => {
                self.account_tenant(client, (key, proof), purpose)
                    .await?
                    .as_deref()
                    != tenant
            }
        };
        Ok(is_foreign.then_some(owner.age))
    }

    pub(crate) fn takes_tokens(&self) -> bool {
        matches!(self.file.source.logins(), Logins::Token(_))
    }
}
