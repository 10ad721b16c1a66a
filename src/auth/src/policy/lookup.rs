// SPDX-License-Identifier: Apache-2.0
//! What a source knows of a client before any password is checked.

use corqtt_port::auth::{Action, Identity, LoginKey, Question};

use super::{Policy, with_user};
use crate::certificate;
use crate::directory::Purpose;
use crate::refusal::Refusal;
use crate::source::{Account, Jwt, Logins};

impl Policy {
    pub(crate) fn stores_passwords(&self) -> bool {
        matches!(self.file.source.logins(), Logins::Stored(_))
    }

    /// Whether only the check of a password tells the tenant, so that the white list cannot skip it.
    pub(super) fn tenant_needs_password(&self) -> bool {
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
    pub(crate) async fn knows(&self, shard: u8, question: &Question) -> Result<bool, Refusal> {
        let client = &question.identity;
        let by_certificate = client
            .certificate
            .as_deref()
            .map(|der| certificate::user(der, self.common.certificate_user));
        let (user, key, password) = match (by_certificate.transpose()?.flatten(), &question.wish) {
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
        match self.file.source.logins() {
            Logins::Service(_) => Ok(true),
            Logins::Hook(_) => Ok(false),
            Logins::Token(_) => Ok(password.is_some_and(Jwt::is_token)),
            Logins::Stored(accounts) => {
                let named = user.map(|user| with_user(client, user));
                let (_, account) = self
                    .find(
                        accounts,
                        named.as_ref().unwrap_or(client),
                        key,
                        Purpose::Login,
                    )
                    .await?;
                Ok(account.value != Account::Unknown)
            }
        }
    }

    /// The tenant in the account of a client that needs no account, or is admitted already.
    pub(crate) async fn account_tenant(
        &self,
        client: &Identity,
        key: LoginKey,
        purpose: Purpose,
    ) -> Result<Option<Box<str>>, Refusal> {
        match self.file.source.logins() {
            Logins::Stored(accounts) if accounts.has_tenants() => {
                let (_, account) = self.find(accounts, client, key, purpose).await?;
                Ok(account
                    .value
                    .tenant()
                    .map_err(Refusal::revoked)?
                    .map(Into::into))
            }
            _ => Ok(None),
        }
    }
}
