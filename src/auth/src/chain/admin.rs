// SPDX-License-Identifier: Apache-2.0
//! Answers those requests of the HTTP API that concern all sources: which one has a user, and in which tenant.

use std::collections::{BTreeSet, HashMap};

use corqtt_port::auth::withdrawal::{NameKind, Publisher, Tenancy};
use corqtt_settings::sources::DEFAULT_SOURCE;
use corqtt_settings::{AuthWay, CertificateTenant};
use corqtt_topics::acl::Action;

use super::Chain;
use crate::edit::{BanReach, Edit, EditError, OtherUsers};
use crate::policy::{Client, Explanation};
use crate::source::{Account, Forbidden};

/// What a request does with a key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Intent {
    /// Adds or replaces the user, in the tenant that the request's body names.
    Add(Option<String>),
    AddRule,
    Delete,
    /// Reads, or changes what exists.
    Other,
}

impl Intent {
    pub(crate) fn of(edit: &Edit) -> Self {
        match edit {
            Edit::PutUser { .. } => Self::Add(edit.tenant().map(str::to_owned)),
            Edit::PutRule { .. } => Self::AddRule,
            Edit::DeleteUser | Edit::DeleteUserOf(_) => Self::Delete,
            _ => Self::Other,
        }
    }
}

impl Chain {
    fn others(&self) -> impl Iterator<Item = (usize, &super::Named)> {
        self.sources
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != self.primary)
    }

    /// Fails unless the source that the API changes may be asked this about a key, within a tenant or without one.
    pub(crate) async fn permit(
        &self,
        key: &str,
        intent: &Intent,
        tenant: Option<&str>,
    ) -> Result<(), EditError> {
        if self.sources.len() == 1 && tenant.is_none() && !self.primary().has_tenants() {
            return Ok(());
        }
        // a source without accounts refuses the request itself
        let Some(account) = self.primary().current_account(key).await? else {
            return Ok(());
        };
        if account == Account::Unknown {
            self.permit_unknown(key, intent).await?;
        }
        let whose = account.named_tenant().map_or_else(
            || "has no tenant".to_owned(),
            |name| format!("is of the tenant {name}"),
        );
        match (&account, intent) {
            (Account::Forbidden(Forbidden::Ambiguous), Intent::Delete) if tenant.is_some() => {
                Ok(())
            }
            (Account::Forbidden(Forbidden::Ambiguous), _) => Err(EditError::Unsupported(format!(
                "the source has the user {key:?} in several tenants; name a tenant, and delete that one's user"
            ))),
            (Account::Unknown, Intent::Add(_)) => Ok(()),
            (_, Intent::Add(named))
                if account.is_foreign(named.as_deref())
                    || tenant.is_some() && account.named_tenant() != tenant =>
            {
                Err(EditError::Unsupported(format!(
                    "the user {key:?} exists, and {whose}; all tenants share the names of users, so choose another"
                )))
            }
            _ => match tenant.filter(|name| account.named_tenant() != Some(name)) {
                None => Ok(()),
                Some(name) if account == Account::Unknown => Err(EditError::NotInTenant(format!(
                    "the tenant {name} has no user {key:?}; add the user first"
                ))),
                Some(name) => Err(EditError::NotInTenant(format!(
                    "the tenant {name} has no user {key:?}; that user {whose}"
                ))),
            },
        }
    }

    /// Refuses a request that would seem to change a user of another source, or would lock that user out.
    async fn permit_unknown(&self, key: &str, intent: &Intent) -> Result<(), EditError> {
        let (own, mut unlisted) = (&self.sources[self.primary].0, Vec::new());
        let is_new_user = matches!(intent, Intent::Add(_));
        for (at, (name, policy)) in self.others() {
            if is_new_user && !self.listeners.ask_both([self.primary, at]) {
                continue;
            }
            match policy.current_account(key).await? {
                None => unlisted.push(&**name),
                Some(Account::Unknown) => {}
                Some(_) => {
                    return Err(EditError::Unsupported(format!(
                        "the user {key:?} is in the source {name}, and the broker changes only the source {own}; change the user in {name} itself"
                    )));
                }
            }
        }
        let may_mislead = *intent == Intent::Delete
            || *intent == Intent::AddRule && !self.primary().has_rules_without_accounts();
        if may_mislead && !unlisted.is_empty() {
            return Err(EditError::Unsupported(format!(
                "the source {own} has no user {key:?}, and the broker cannot change the users of {}; change the user there, or ban it",
                unlisted.join(" or ")
            )));
        }
        Ok(())
    }

    /// The names under which a user of the source that the API changes has published. `tenant` is that of the request.
    pub(crate) async fn publishers(
        &self,
        key: &str,
        intent: &Intent,
        tenant: Option<&str>,
    ) -> Result<Vec<Publisher>, EditError> {
        // a source without accounts refuses the request itself
        let Some(account) = self.primary().current_account(key).await? else {
            return Ok(Vec::new());
        };
        let listeners = || self.listeners.asking(self.primary);
        let is_unknown = account == Account::Unknown;
        let tenancies = match (tenant.or_else(|| account.named_tenant()), intent) {
            (Some(name), _) => BTreeSet::from([Tenancy::of(Some(name))]),
            (None, Intent::Add(_)) if is_unknown => BTreeSet::new(),
            // an edit of the source has removed the account with its tenant, or certificates name the tenants
            _ if is_unknown || self.certificate_tenant != CertificateTenant::Off => {
                BTreeSet::from([Tenancy::Any])
            }
            _ => BTreeSet::from_iter(listeners().map(|own| Tenancy::of(own.tenant.as_deref()))),
        };
        let mode = self.primary().file.auth_mode;
        let mut kinds = vec![NameKind::ProvedUsername];
        if listeners().any(|own| own.auth.unwrap_or(mode) == AuthWay::ClientId) {
            kinds.push(NameKind::ClientId);
        }
        let source = match &*self.sources[self.primary].0 {
            DEFAULT_SOURCE => "",
            name => name,
        };
        let mut publishers = Vec::new();
        for tenancy in tenancies {
            let named = |kind: &NameKind| Publisher::new(*kind, key, tenancy.clone());
            publishers.extend(kinds.iter().map(|kind| named(kind).in_source(Some(source))));
        }
        Ok(publishers)
    }

    /// The users whom a new user of the same name would lock out, each with the name of its source.
    pub(crate) async fn names_of_others(&self) -> Result<HashMap<String, String>, EditError> {
        let mut names = HashMap::new();
        for (at, (source, policy)) in self.others() {
            if policy.stores_passwords() && self.listeners.ask_both([self.primary, at]) {
                let users = policy.users().await?.into_iter();
                names.extend(users.map(|(name, ..)| (name, source.to_string())));
            }
        }
        Ok(names)
    }

    /// The users of the other sources, and the name of the one that the API changes.
    pub(crate) async fn other_users(&self) -> (OtherUsers, String) {
        let mut all = OtherUsers::default();
        for (_, (name, policy)) in self.others() {
            match policy.users().await {
                Ok(users) => all
                    .users
                    .extend(users.into_iter().map(|user| (name.to_string(), user))),
                Err(_) => all.unlisted.push((name.to_string(), policy.has_tenants())),
            }
        }
        (all, self.sources[self.primary].0.to_string())
    }

    /// The tenant of each account of this name.
    pub(crate) async fn tenants_of(&self, key: &str) -> Result<Vec<Option<String>>, EditError> {
        let mut tenants = Vec::new();
        for policy in self.policies().filter(|policy| policy.has_tenants()) {
            let account = policy
                .current_account(key)
                .await?
                .filter(|account| *account != Account::Unknown);
            tenants.extend(account.map(|account| account.named_tenant().map(str::to_owned)));
        }
        Ok(tenants)
    }

    /// What a ban without a tenant does against this user, or with `None` against a client id.
    pub(crate) async fn ban_reach(&self, user: Option<&str>) -> BanReach {
        let mut holds = self.listeners.are_open_without_tenant();
        let mut misses = false;
        for (at, policy) in self.policies().enumerate() {
            if policy.file.requires_tenant || !self.listeners.ask_without_tenant(at) {
                misses = true;
                continue;
            }
            misses |= policy.tenant_needs_password();
            let needs_account =
                policy.file.auth_mode == AuthWay::Username && !policy.has_rules_without_accounts();
            holds |= match user.filter(|_| needs_account) {
                // a source that fails must not prevent a ban
                Some(user) => !matches!(
                    policy.current_account(user).await,
                    Ok(Some(Account::Unknown))
                ),
                None => true,
            };
        }
        match (misses, holds) {
            (false, _) => BanReach::AsListed,
            (true, true) => BanReach::Partial,
            (true, false) => BanReach::Nobody,
        }
    }

    /// Asks the source that would answer the client's login with a password.
    /// Also gives the index of the source that was asked.
    pub(crate) async fn explain(
        &self,
        client: &Client,
        action: Action,
        topic: &str,
    ) -> Result<(Explanation, usize), EditError> {
        let mut source = self.primary;
        for (at, policy) in self.policies().enumerate() {
            if self.sources.len() > 1 && policy.knows_name(client).await? {
                source = at;
                break;
            }
        }
        let (_, policy) = &self.sources[source];
        Ok((policy.explain(client, action, topic).await?, source))
    }
}
