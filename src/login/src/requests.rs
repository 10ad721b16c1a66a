// SPDX-License-Identifier: Apache-2.0
//! What callers ask for: to log in or out, to change their password, and the list of users.

use std::net::IpAddr;
use std::time::Duration;

use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use serde::Serialize;
use utoipa::ToSchema;

use super::accounts::{Account, Change};
use super::users::{self, Role, SAMPLE_PASSWORD};
use super::verifier::{DECOY, Throttled};
use super::{Identity, Login, Refusal};

/// A user name and a password, and where they come from.
pub struct Credentials<'a> {
    pub username: &'a str,
    pub password: &'a str,
    pub address: IpAddr,
    /// The request comes from loopback, and not through a proxy. Only then is comqtt's sample password accepted.
    pub is_local: bool,
}

#[derive(Serialize, ToSchema)]
pub struct DashboardUser {
    username: String,
    role: String,
    must_change: bool,
    locked: bool,
    /// Unix time in seconds.
    password_set_at: i64,
}

impl Login {
    /// Returns the caller and the token of the new login.
    pub async fn log_in(
        &self,
        given: &Credentials<'_>,
        cluster: Option<&Proposer>,
    ) -> Result<(Identity, String), Refusal> {
        let account = self.authenticate(given, cluster).await?;
        let role = Role::parse(&account.user.role).map_err(Refusal::UnknownRole)?;
        let is_sample = given.password == SAMPLE_PASSWORD;
        let token = self.issue(&account, is_sample);
        log::info!(user = given.username, role = role.name(), remote:% = given.address; "HTTP login");
        let identity = Identity {
            name: given.username.to_owned(),
            role,
            must_change: is_sample || account.user.must_change,
        };
        Ok((identity, token))
    }

    /// Revokes the token, unless it is invalid already.
    pub async fn log_out(
        &self,
        token: &str,
        address: IpAddr,
        cluster: Option<&Proposer>,
    ) -> Result<(), Refusal> {
        let Some(claims) = self.claims(token) else {
            return Ok(());
        };
        let view = self.latest(cluster).await;
        if view.accounts.of_login(&claims).is_some() {
            let user = claims.username.clone();
            self.change(Change::Logout(claims)).await?;
            log::info!(user = user.as_str(), remote:% = address; "HTTP logout");
        }
        Ok(())
    }

    pub async fn users(&self, cluster: Option<&Proposer>) -> Vec<DashboardUser> {
        let all = self.latest(cluster).await.accounts.users().into_iter();
        all.map(|user| DashboardUser {
            locked: user.locked_until > users::now(),
            username: user.username,
            role: user.role,
            must_change: user.must_change,
            password_set_at: user.password_set_at,
        })
        .collect()
    }

    /// Ends all logins of the user, and returns the token of a new one.
    pub async fn change_password(
        &self,
        given: &Credentials<'_>,
        new_password: String,
        cluster: Option<&Proposer>,
    ) -> Result<String, Refusal> {
        let account = self.authenticate(given, cluster).await?;
        users::check_new_password(&new_password).map_err(Refusal::BadNewPassword)?;
        if new_password == given.password {
            let why = "the new password is the old one".to_owned();
            return Err(Refusal::BadNewPassword(why));
        }
        let hash = blocking(move || users::hash(&new_password)).await;
        let hash = hash.map_err(|error| Refusal::BadNewPassword(error.to_string()))?;
        let change = Change::Password {
            username: given.username.to_owned(),
            old_hash: account.user.hash,
            hash,
        };
        let is_changed = self.change(change).await?;
        let view = self.view.borrow().clone();
        let account = view.accounts.get(given.username).filter(|_| is_changed);
        Ok(self.issue(account.ok_or(Refusal::WrongLogin)?, false))
    }

    /// The account that this password opens.
    async fn authenticate(
        &self,
        given: &Credentials<'_>,
        cluster: Option<&Proposer>,
    ) -> Result<Account, Refusal> {
        let &Credentials {
            username,
            password,
            address,
            is_local,
        } = given;
        let mut found = None;
        let stored = async {
            let view = self.latest(cluster).await;
            let is_usable = is_local || password != SAMPLE_PASSWORD;
            found = view.accounts.get(username).filter(|_| is_usable).cloned();
            found
                .as_ref()
                .map_or(DECOY, |account| &account.user.hash)
                .to_owned()
        };
        let verified = self.verifier.verify(address, username, password, stored);
        let matches = verified
            .await
            .map_err(|Throttled(left)| Refusal::Throttled(left))?;
        let locked_secs = found.as_ref().map_or(0, |account| {
            account.user.locked_until.saturating_sub(users::now())
        });
        if locked_secs > 0 {
            let left = Duration::from_secs(locked_secs.cast_unsigned());
            return Err(Refusal::Throttled(left));
        }
        match found {
            Some(account) if matches => Ok(account),
            // an unknown name may be a password that was typed into the wrong field
            _ => {
                let user = if found.is_some() {
                    username
                } else {
                    "(unknown)"
                };
                log::warn!(user = user, remote:% = address; "HTTP login refused");
                Err(Refusal::WrongLogin)
            }
        }
    }
}
