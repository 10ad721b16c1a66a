// SPDX-License-Identifier: Apache-2.0
//! Logins that take one step: by certificate, by the list, by password, by token.

use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::ReasonCode;
use corqtt_port::auth::{Grant, LoginKey, Proof, UNKNOWN_USER, Verdict};

use super::{Client, Policy, in_tenant, key_of, name, new_grant};
use crate::certificate;
use crate::directory::Purpose;
use crate::refusal::Refusal;
use crate::source::{Account, Attempt, Logins};

impl Policy {
    /// `None`: no certificate gives this client its user name.
    pub(super) async fn admit_by_certificate(
        &self,
        client: &Client,
    ) -> Result<Option<Verdict>, Refusal> {
        let Some(user) = self.certificate_user(client)? else {
            return Ok(None);
        };
        let client = &client.with_user(user);
        // whatever `auth-mode` is, the user name is what the certificate proves
        let (key, proof) = (LoginKey::Username, Proof::Certificate);
        let (_, age) = self
            .check_not_barred(client, key, proof, Purpose::Login)
            .await?;
        let mut grant = self.grant(client, key, proof, age).await?;
        grant.username.clone_from(&client.username);
        let tenant = self
            .account_tenant(client, (key, proof), Purpose::Login)
            .await?;
        in_tenant(grant, tenant.as_deref()).map(Some)
    }

    /// The user that the client's certificate stands for, with `certificate-user`.
    pub(super) fn certificate_user(&self, client: &Client) -> Result<Option<Arc<str>>, Refusal> {
        let der = client.certificate.as_deref();
        der.map_or(Ok(None), |der| {
            certificate::user(der, self.common.certificate_user)
        })
    }

    pub(super) async fn admit(
        &self,
        client: &Client,
        password: Option<&[u8]>,
    ) -> Result<Verdict, Refusal> {
        let key = self.login_key(client);
        let (sent, password) = (password, password.unwrap_or_default());
        match self.file.source.logins() {
            logins if key == LoginKey::None => self.admit_unchecked(client, logins, password).await,
            // the user name that was sent means nothing, to the list either
            Logins::Token(jwt)
                if jwt
                    .naming_token(client.username.as_deref(), password)
                    .is_some() =>
            {
                self.admit_by_token(jwt, client, key, password).await
            }
            _ if self.is_whitelisted(client, Refusal::login)? && !self.tenant_needs_password() => {
                let tenant = self
                    .account_tenant(client, (key, Proof::List), Purpose::Login)
                    .await?;
                let grant = self.grant(client, key, Proof::List, None).await?;
                in_tenant(grant, tenant.as_deref())
            }
            _ if self.is_anonymous(client, key, sent).await? => {
                self.admit_without_login(client).await
            }
            Logins::Stored(accounts) => {
                self.admit_by_password(accounts, client, key, password)
                    .await
            }
            Logins::Service(service) => {
                let attempt = Attempt {
                    key: name(key, client),
                    password,
                    client,
                };
                let account = self.directory.check_login(service, &attempt).await?;
                let tenant = account.tenant()?;
                let grant = self.grant(client, key, Proof::Password, None).await?;
                in_tenant(grant, tenant)
            }
            Logins::Token(jwt) => self.admit_by_token(jwt, client, key, password).await,
            Logins::Hook(_) => Err(Refusal::login(UNKNOWN_USER)),
        }
    }

    /// Whether `allow-anonymous` admits the client.
    pub(super) async fn is_anonymous(
        &self,
        client: &Client,
        key: LoginKey,
        password: Option<&[u8]>,
    ) -> Result<bool, Refusal> {
        let may_be = self.file.allows_anonymous && self.is_nameless(client);
        if !may_be || key != LoginKey::ClientId {
            return Ok(may_be);
        }
        // the client id is the login here, so a password, or an account under that id, has to be checked
        match (password, self.file.source.logins()) {
            (Some(_), _) => Ok(false),
            (None, Logins::Stored(accounts)) => {
                let account = self
                    .directory
                    .account(accounts, &client.client_id, Purpose::Login);
                Ok(account.await?.value == Account::Unknown)
            }
            (None, Logins::Service(_) | Logins::Token(_) | Logins::Hook(_)) => Ok(true),
        }
    }

    /// Whether the client has sent no user name. With mosquitto's password file an empty one counts as none, as it does there.
    pub(super) fn is_nameless(&self, client: &Client) -> bool {
        let is_of_mosquitto = || {
            self.file
                .source
                .files()
                .is_some_and(|users| users.is_of_mosquitto)
        };
        let name = client.username.as_deref();
        name.is_none_or(|name| name.is_empty() && is_of_mosquitto())
    }

    /// With `auth-mode: 0` everybody gets in, but only a valid token brings a token's rules.
    async fn admit_unchecked(
        &self,
        client: &Client,
        logins: Logins<'_>,
        password: &[u8],
    ) -> Result<Verdict, Refusal> {
        if let Logins::Token(jwt) = logins
            && let key @ (LoginKey::Username | LoginKey::ClientId) = key_of(self.file.acl_mode)
        {
            match self.admit_by_token(jwt, client, key, password).await {
                Ok(verdict) => return Ok(verdict),
                // a valid token with a claim that cannot be read
                Err(refusal) if refusal.reason == ReasonCode::NOT_AUTHORIZED => {
                    return Err(refusal);
                }
                Err(_) => {}
            }
        }
        self.admit_without_login(client).await
    }

    async fn admit_without_login(&self, client: &Client) -> Result<Verdict, Refusal> {
        let grant = self.grant(client, LoginKey::None, Proof::Unchecked, None);
        in_tenant(grant.await?, None)
    }

    /// Whether the list admits the client without a password.
    ///
    /// # Errors
    /// The list bars the client.
    pub(super) fn is_whitelisted(
        &self,
        client: &Client,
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

    /// Admits the client with the rules of the source. `account_age` is `Some` if a renewal checks its account.
    pub(super) async fn grant(
        &self,
        client: &Client,
        key: LoginKey,
        proof: Proof,
        account_age: Option<Duration>,
    ) -> Result<Box<Grant>, Refusal> {
        let roles = self
            .membership(client, (key, proof), Purpose::Login)
            .await?;
        let (options, client) = (
            roles.options,
            self.with_final_id(client, key, roles.options)?,
        );
        let permissions =
            self.permissions(&client, (key, proof), roles, account_age, Purpose::Login);
        let mut grant = new_grant(key, proof, permissions.await?);
        grant.username_as_client_id = options.username_as_client_id;
        Ok(grant)
    }
}
