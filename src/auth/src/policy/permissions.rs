// SPDX-License-Identifier: Apache-2.0
//! The rules of an admitted client, for how long they hold, and whether the client may stay.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::ReasonCode;
use corqtt_port::auth::{LoginKey, Permissions, Proof};
use corqtt_settings::AuthWay;
use corqtt_topics::acl::{Acl, Action, Matching, Permission, Rule, Rules};

use super::roles::check_id;
use super::{Client, Policy, key_of, name, names};
use crate::directory::Purpose;
use crate::list::Layers;
use crate::refusal::Refusal;
use crate::roles::Membership;
use crate::source::{Account, Forbidden, Logins, no_rules};

/// With a shorter `cache.ttl`, clients are still renewed only this often.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

impl Policy {
    /// `held`: the rules that the client has now.
    pub(super) async fn renew(
        &self,
        client: &Client,
        held: Option<&Arc<Acl>>,
        purpose: Purpose,
    ) -> Result<Permissions, Refusal> {
        if let Logins::Token(jwt) = self.file.source.logins()
            && let Some(login) = client.login.filter(|login| login.proof == Proof::Token)
        {
            self.check_not_barred(client, login.key, login.proof, purpose)
                .await?;
            return self.renew_token(jwt, client, login.key, held);
        }
        let of_token = || held.map_or_else(no_rules, |acl| acl.source().clone());
        let (key, proof) = login_of(client);
        if proof == Proof::OpenListener {
            return Ok(Permissions::default());
        }
        let (client, age) = self.check_not_barred(client, key, proof, purpose).await?;
        self.current_permissions(&client, age, purpose, of_token)
            .await
    }

    /// A will outlasts its client's login, so only the rules decide.
    pub(super) async fn judge_will(&self, client: &Client, topic: &str) -> Result<(), Refusal> {
        let ((key, proof), purpose) = (login_of(client), Purpose::Will);
        if proof == Proof::OpenListener {
            return Ok(());
        }
        let (named, age) = match self.check_not_barred(client, key, proof, purpose).await {
            Err(refusal) if refusal.reason == ReasonCode::BAD_USER_NAME_OR_PASSWORD => {
                // The rules are gone with the user, and have allowed the will at CONNECT and at the connection's end.
                // mosquitto's rules admit any will, and are in a file of their own.
                let mut files = self.file.source.files().into_iter();
                if proof == Proof::Password
                    && !files.any(|users| users.common.matching() == Matching::Mosquitto)
                    && self.is_deleted(name(key, client)).await?
                {
                    return Ok(());
                }
                (Cow::Borrowed(client), None)
            }
            checked => checked?,
        };
        // the token is gone, and allowed this topic at CONNECT
        let all = [
            Rule::everything(),
            Rule::new("$tenants/#", Permission::ReadWrite),
        ];
        let of_token = || Arc::new(Rules::new(all, Matching::Longest));
        let Some(acl) = self
            .current_permissions(&named, age, purpose, of_token)
            .await?
            .acl
        else {
            return Ok(());
        };
        let decision = acl.judge(Action::Write, topic, names(client));
        let cause = match decision.rule {
            _ if decision.allowed => return Ok(()),
            Some(rule) if decision.by_list => format!("rule {rule} of the black and white list"),
            Some(rule) => format!("rule {rule}"),
            None => "no rule matches".to_owned(),
        };
        Err(Refusal::revoked(cause))
    }

    /// `age` is that of the client's account, if one was looked up.
    async fn current_permissions(
        &self,
        client: &Client,
        age: Option<Duration>,
        purpose: Purpose,
        of_token: impl FnOnce() -> Arc<Rules>,
    ) -> Result<Permissions, Refusal> {
        let (key, proof) = login_of(client);
        match proof {
            Proof::Token => Ok(self.token_permissions(client, of_token())),
            _ => {
                let roles = self.membership(client, (key, proof), purpose).await?;
                check_id(client, key, roles.options)?;
                self.permissions(client, (key, proof), roles, age, purpose)
                    .await
            }
        }
    }

    /// Checks that neither the list nor the source bars a client whose proof stands. Returns the client under the name that its
    /// rules have, and the age of its account if one was looked up. A barred client gets 0x86, like one whose password is wrong.
    pub(super) async fn check_not_barred<'a>(
        &self,
        client: &'a Client,
        key: LoginKey,
        proof: Proof,
        purpose: Purpose,
    ) -> Result<(Cow<'a, Client>, Option<Duration>), Refusal> {
        let without_account = Ok((Cow::Borrowed(client), None));
        // a will has no listener, whose `auth` may have had its login checked
        let is_checked = self.login_key(client) != LoginKey::None || proof == Proof::Password;
        if !is_checked || self.is_whitelisted(client, Refusal::login)? {
            return without_account;
        }
        if proof == Proof::List {
            let cause = "the black and white list no longer admits it";
            return Err(Refusal::login(cause));
        }
        if client.login.is_some()
            && self.was_anonymous(client, proof)
            && !self.file.allows_anonymous
        {
            return Err(Refusal::login("anonymous clients are no longer allowed"));
        }
        let (Logins::Stored(accounts), Proof::Password | Proof::Certificate) =
            (self.file.source.logins(), proof)
        else {
            return without_account;
        };
        let (found, account) = self.find(accounts, client, key, purpose).await?;
        if let Cow::Owned(found) = &found {
            self.is_whitelisted(found, Refusal::login)?;
        }
        match account.value {
            _ if proof == Proof::Certificate && account.value.is_foreign(client.tenant()) => {
                Ok((Cow::Borrowed(client), Some(account.age)))
            }
            Account::ForbiddenIn(_) => Err(Refusal::login(Forbidden::NotAllowed.text())),
            Account::Forbidden(cause) => Err(Refusal::login(cause.text())),
            // a certificate needs no account, and proves its own spelling of the name only
            _ if proof == Proof::Certificate => Ok((Cow::Borrowed(client), Some(account.age))),
            Account::Unknown | Account::Alias(_) => Err(Refusal::login("the user was deleted")),
            Account::Allowed(_) | Account::InTenant(_) => Ok((found, Some(account.age))),
        }
    }

    /// The client's rules from the list, the source and its roles.
    pub(super) async fn permissions(
        &self,
        client: &Client,
        (key, proof): (LoginKey, Proof),
        roles: Membership,
        account_age: Option<Duration>,
        purpose: Purpose,
    ) -> Result<Permissions, Refusal> {
        // the list's rules for a client id are for the client that proves that id
        let is_unproved =
            self.login_key(client) == LoginKey::ClientId && self.was_anonymous(client, proof);
        let layers = if self.file.allows_anonymous && is_unproved {
            let mut nameless = client.clone();
            nameless.client_id = Arc::default();
            self.layers(&nameless)
        } else {
            self.layers(client)
        };
        let (acl, rules_age) = match layers {
            Layers::AllowAll => (None, None),
            Layers::Complete(layers) => (Some(self.acl(key, Acl::new(layers, no_rules()))), None),
            Layers::Partial(layers) => {
                let (rules, age) = self.rules(client, (key, proof), purpose).await?;
                let own = rules.for_names(match key {
                    LoginKey::ClientId => names(client).without_username(),
                    LoginKey::Username | LoginKey::None => names(client),
                });
                let rules = own.map_or(rules, |own| self.common.rules.borrow_mut().intern(own));
                (
                    Some(self.acl(key, Acl::new(layers, rules).with_roles(roles.rules))),
                    age,
                )
            }
        };
        // files change at a reload only, and then the shards are told to recheck
        let is_remote = self.file.source.is_remote();
        let ttl = self.file.cache.ttl.max(RENEWAL_INTERVAL_MIN);
        let left = |span: Duration, age: Option<Duration>| {
            age.filter(|_| is_remote)
                .map(|age| span.saturating_sub(age))
        };
        Ok(Permissions {
            acl,
            // a tenth is left for the renewal itself
            renew_in: left(ttl - ttl / 10, account_age.max(rules_age)),
            lapses_in: left(ttl * 2, rules_age),
            publish_rate: roles.options.publish_rate,
        })
    }

    /// The source's rules for the client, and their age if they were looked up.
    async fn rules(
        &self,
        client: &Client,
        login @ (_, proof): (LoginKey, Proof),
        purpose: Purpose,
    ) -> Result<(Arc<Rules>, Option<Duration>), Refusal> {
        let key = match &self.file.anonymous_rules {
            _ if !self.file.allows_anonymous || !self.was_anonymous(client, proof) => {
                name(key_of(self.file.acl_mode), client)
            }
            Some(rules) => return Ok((rules.clone(), None)),
            // not its client id, which nothing proves
            None => "",
        };
        if let Some(age) = self
            .foreign_account_age(client, login, key, purpose)
            .await?
        {
            let common = self.file.source.files().map_or_else(no_rules, |users| {
                self.common.rules.borrow_mut().intern(users.common.clone())
            });
            return Ok((common, Some(age)));
        }
        let rules = self
            .directory
            .rules(key, purpose, &self.common.rules)
            .await?;
        Ok((rules.value, Some(rules.age)))
    }

    /// The list, then the rules of a token. They are kept even while the list overrides them, since they are nowhere else.
    pub(super) fn token_permissions(&self, client: &Client, rules: Arc<Rules>) -> Permissions {
        // a hook has seen the user name before it has given these rules, and a token's will has passed at CONNECT
        let acl = || {
            self.acl(
                LoginKey::Username,
                Acl::new(self.token_layers(client), rules),
            )
        };
        Permissions {
            acl: self.file.judges_rules().then(acl),
            ..Permissions::default()
        }
    }

    /// What decides before the rules of a token.
    pub(super) fn token_layers(&self, client: &Client) -> Vec<Arc<Rules>> {
        match self.layers(client) {
            Layers::AllowAll => vec![Arc::new(Rules::allow_all())],
            Layers::Complete(layers) | Layers::Partial(layers) => layers,
        }
    }

    fn was_anonymous(&self, client: &Client, proof: Proof) -> bool {
        proof == Proof::Unchecked && self.is_nameless(client)
    }

    fn layers(&self, client: &Client) -> Layers {
        match self.file.acl_mode {
            AuthWay::Anonymous => Layers::AllowAll,
            AuthWay::Username | AuthWay::ClientId => self.list.layers(client),
        }
    }

    fn acl(&self, key: LoginKey, acl: Acl) -> Arc<Acl> {
        self.common.acls.borrow_mut().intern(for_login(key, acl))
    }
}

fn login_of(client: &Client) -> (LoginKey, Proof) {
    let login = client.login.map(|login| (login.key, login.proof));
    login.unwrap_or((LoginKey::None, Proof::Unchecked))
}

/// A login by client id leaves the user name to the client, which could choose another's topics with it.
pub(super) fn for_login(key: LoginKey, acl: Acl) -> Acl {
    match key {
        LoginKey::ClientId => acl.without_username(),
        LoginKey::Username | LoginKey::None => acl,
    }
}
