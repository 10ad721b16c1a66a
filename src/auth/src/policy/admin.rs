// SPDX-License-Identifier: Apache-2.0
//! Answers the HTTP API's requests on the auth thread, which owns the source.

use std::borrow::Cow;

use corqtt_codec::namespace::{self, ALL_TENANTS};
use corqtt_port::auth::{LoginKey, Proof};
use corqtt_settings::CertificateUser;
use corqtt_topics::acl::{Action, Rule};

use super::{Client, Policy, names};
use crate::directory::Purpose;
use crate::edit::{Edit, EditError, Listed};
use crate::password::Scheme;
use crate::refusal::Refusal;
use crate::roles::RoleOptions;
use crate::source::{Account, Editable, Logins, Lookup};

/// What the rules say about a client and a topic.
pub struct Explanation {
    pub allowed: bool,
    /// The deciding rule's filter and access.
    pub rule: Option<(String, i64)>,
    pub by_list: bool,
    /// The client can log in, so the answer is that of its rules.
    pub is_admitted: bool,
    /// The kind of the source that was asked.
    pub source: &'static str,
    pub reason: String,
}

impl Explanation {
    pub fn without_rule(allowed: bool, reason: impl Into<String>) -> Self {
        Self {
            allowed,
            rule: None,
            by_list: false,
            is_admitted: true,
            source: "none",
            reason: reason.into(),
        }
    }

    fn not_admitted(reason: &str) -> Self {
        Self {
            is_admitted: false,
            ..Self::without_rule(false, reason)
        }
    }
}

/// A role's name, the filter and access of each of its rules, and its options.
pub type ListedRole = (String, Vec<(String, i64)>, RoleOptions);

impl Policy {
    pub(crate) fn roles(&self) -> Vec<ListedRole> {
        let roles = self.file.roles();
        let roles = roles.map(|(name, role)| {
            (
                name.to_owned(),
                role.rules.rules().iter().map(listed).collect(),
                role.options,
            )
        });
        roles.collect()
    }

    pub(crate) async fn own_rules(&self, key: &str) -> Result<Vec<(String, i64)>, EditError> {
        self.with_server(|server| server.own_rules(key)).await
    }

    pub(crate) fn common_rules(&self) -> Vec<(String, i64)> {
        let common = self.file.source.files().map(|users| users.common.rules());
        common.unwrap_or_default().iter().map(listed).collect()
    }

    /// What the source has under `key` now; `None` if it keeps no accounts.
    pub(crate) async fn current_account(&self, key: &str) -> Result<Option<Account>, EditError> {
        let Logins::Stored(accounts) = self.file.source.logins() else {
            return Ok(None);
        };
        let found = self.directory.account(accounts, key, Purpose::Fresh).await;
        let failed = |refusal: Refusal| {
            EditError::Failed(format!("{}: {}", self.file.source.place(), refusal.cause()))
        };
        Ok(Some(found.map_err(failed)?.value))
    }

    pub(crate) async fn users(&self) -> Result<Vec<Listed>, EditError> {
        match self.file.source.files() {
            Some(files) => Ok(files.listed()),
            None => self.with_server(Editable::users).await,
        }
    }

    /// Whether a login may name a tenant.
    pub(crate) fn has_tenants(&self) -> bool {
        match self.file.source.logins() {
            Logins::Stored(accounts) => accounts.has_tenants(),
            _ => self.tenant_needs_password(),
        }
    }

    /// Whether rules may be meant for a name without an account: a certificate's, or one that is not the login's.
    pub(crate) fn has_rules_without_accounts(&self) -> bool {
        self.common.certificate_user != CertificateUser::Off
            || self.file.acl_mode != self.file.auth_mode
    }

    /// Fails if the source cannot be changed.
    pub(crate) fn scheme(&self) -> Result<Scheme, EditError> {
        match self.file.source.logins() {
            Logins::Stored(accounts) => Ok(accounts.scheme().clone()),
            Logins::Service(_) | Logins::Token(_) | Logins::Hook(_) => Err(unsupported()),
        }
    }

    async fn with_server<'a, T>(
        &'a self,
        ask: impl FnOnce(&'a dyn Editable) -> Lookup<'a, T>,
    ) -> Result<T, EditError> {
        let (source, timeout) = (&self.file.source, self.file.timeout);
        let answer =
            tokio::time::timeout(timeout, ask(source.editable().ok_or_else(unsupported)?)).await;
        let failed = |why| EditError::Failed(format!("{}: {why}", source.place()));
        let answer = answer.map_err(|_| failed(format!("no answer within {timeout:?}")))?;
        answer.map_err(|failure| failed(failure.to_string()))
    }

    pub(crate) async fn edit(&self, key: &str, edit: &Edit) -> Result<(), EditError> {
        if let Logins::Stored(accounts) = self.file.source.logins()
            && edit.tenant().is_some()
            && !accounts.has_tenants()
        {
            let why =
                "this source has no tenants; set tenant-field or auth.tenant-column in its file";
            return Err(EditError::Unsupported(why.to_owned()));
        }
        if edit.gives_roles() {
            let why = "only the users of a users file have roles; give this one rules instead";
            return Err(EditError::Unsupported(why.to_owned()));
        }
        if matches!(edit, Edit::Changeover { .. }) {
            let why = "only the users of a users file can keep an old password; add a second user instead";
            return Err(EditError::Unsupported(why.to_owned()));
        }
        let is_done = self.with_server(|server| server.edit(key, edit)).await?;
        is_done.then_some(()).ok_or_else(|| edit.refusal())
    }

    pub(crate) async fn explain(
        &self,
        client: &Client,
        action: Action,
        topic: &str,
    ) -> Result<Explanation, EditError> {
        let key = self.login_key(client);
        let is_anonymous =
            self.file.allows_anonymous && client.username.is_none() && key != LoginKey::ClientId;
        let mut client = Cow::Borrowed(client);
        match self.file.source.logins() {
            _ if is_anonymous => {}
            Logins::Hook(_) => {
                return Err(EditError::Unsupported(
                    "a client's rules come from the hook authenticate".to_owned(),
                ));
            }
            Logins::Token(_) => {
                return Err(EditError::Unsupported(
                    "a client's rules are in its token".to_owned(),
                ));
            }
            Logins::Stored(accounts)
                if key != LoginKey::None && self.list.login(&client).is_none() =>
            {
                let (found, account) = self.find(accounts, &client, key, Purpose::Login).await?;
                client = Cow::Owned(found.into_owned());
                let why = match account.value {
                    Account::Unknown => Some("the user is unknown, and cannot connect"),
                    other => other
                        .is_foreign(client.tenant())
                        .then_some("the user is of another tenant, and cannot connect to this one"),
                };
                // the holder of a certificate needs no account
                if let Some(why) =
                    why.filter(|_| self.common.certificate_user == CertificateUser::Off)
                {
                    return Ok(Explanation::not_admitted(why));
                }
            }
            _ => {}
        }
        let proof = if is_anonymous {
            Proof::Unchecked
        } else {
            Proof::Certificate
        };
        let client = &*client;
        if let Err(refusal) = self
            .check_not_barred(client, key, proof, Purpose::Login)
            .await
        {
            return Ok(Explanation::not_admitted(refusal.cause()));
        }
        // a login without a user name is not checked, and has no roles
        let login = (if is_anonymous { LoginKey::None } else { key }, proof);
        let roles = self.membership(client, login, Purpose::Login).await;
        let admitted =
            roles.and_then(|roles| Ok((self.with_final_id(client, key, roles.options)?, roles)));
        let (client, roles) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return Ok(Explanation::not_admitted(refusal.cause())),
        };
        let client = &*client;
        let permissions = self.permissions(client, (key, proof), roles, None, Purpose::Login);
        let Some(acl) = permissions.await?.acl else {
            let reason = "no rules apply to this client";
            return Ok(Explanation::without_rule(true, reason));
        };
        let names = names(client);
        let decision = match action {
            Action::Write => acl.judge(action, topic, names),
            Action::Read => acl.judge_subscription(topic, names),
        };
        let Some(rule) = decision.rule else {
            let reason = match namespace::split_share(topic).1.starts_with('$') {
                true => {
                    "no rule matches; a topic that begins with $ needs a rule that begins with $"
                }
                false => "no rule matches",
            };
            return Ok(Explanation::without_rule(false, reason));
        };
        let verb = if decision.allowed {
            "allows"
        } else {
            "forbids"
        };
        let misses_tenant =
            topic.starts_with(ALL_TENANTS) && (client.tenant().is_some() || !acl.grants_tenants());
        let note = match decision.allowed && misses_tenant {
            true => {
                ", but as an ordinary topic: only a client without a tenant, and with a rule that begins with $tenants/, reaches a tenant"
            }
            false => "",
        };
        Ok(Explanation {
            allowed: decision.allowed,
            rule: Some(listed(rule)),
            by_list: decision.by_list,
            is_admitted: true,
            source: "none",
            reason: format!("the rule for {} {verb} it{note}", rule.filter()),
        })
    }
}

fn unsupported() -> EditError {
    EditError::Unsupported(
        "the broker can list and change users only in Redis, SQL or a users file".to_owned(),
    )
}

fn listed(rule: &Rule) -> (String, i64) {
    (rule.filter().to_owned(), rule.permission() as i64)
}

impl From<Refusal> for EditError {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(refusal.cause().to_owned())
    }
}
