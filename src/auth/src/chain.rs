// SPDX-License-Identifier: Apache-2.0
//! The auth sources together: which one answers for a client, and which tenant the client is in.
//!
//! A [`Policy`] sees a client's names as it writes them. The shards have them qualified by tenant and source.

mod admin;
mod reserved_ids;

use std::rc::Rc;
use std::sync::Arc;

use corqtt_codec::{ReasonCode, namespace};
use corqtt_port::auth::{Action, Identity, Proof, Question, UNKNOWN_USER, Verdict};
use corqtt_settings::CertificateTenant;
use corqtt_settings::sources::DEFAULT_SOURCE;
use tokio::sync::Notify;

use super::certificate;
use super::config::{Config, SourceFile};
use super::directory::Purpose;
use super::health::TenantKey;
use super::list::List;
use super::metrics::Metrics;
use super::policy::{Client, Listeners, Policy};
use super::pool::Pool;
use super::refusal::Refusal;

pub(super) use admin::Intent;

/// A source with its name.
type Named = (Rc<str>, Rc<Policy>);

/// One version of all sources. A reload makes a new one.
#[derive(Clone)]
pub(super) struct Chain {
    /// In the order of the settings.
    pub(super) sources: Vec<Named>,
    pub(super) primary: usize,
    pub(super) listeners: Listeners,
    pub(super) certificate_tenant: CertificateTenant,
}

impl Chain {
    pub(super) fn new(
        config: Config,
        listeners: Listeners,
        pool: Pool,
        metrics: Arc<Metrics>,
        keys_changed: &Rc<Notify>,
    ) -> Self {
        Self {
            primary: config.primary,
            certificate_tenant: config.certificate_tenant,
            sources: Policy::of_sources(config, listeners.clone(), pool, metrics, keys_changed),
            listeners,
        }
    }

    pub(super) fn primary(&self) -> &Rc<Policy> {
        &self.sources[self.primary].1
    }

    pub(super) fn policies(&self) -> impl Iterator<Item = &Rc<Policy>> {
        self.sources.iter().map(|(_, policy)| policy)
    }

    /// Whether no client at all can log in until an identity provider has answered.
    pub(super) fn awaits_keys(&self) -> bool {
        !self.listeners.has_open() && self.policies().all(|policy| policy.awaits_keys())
    }

    /// The next version, in which the source at `index` has an empty cache. `None` keeps a file as it is.
    pub(super) fn reloaded(
        &self,
        index: usize,
        mut file: Option<SourceFile>,
        list: Option<List>,
    ) -> Self {
        let (mut next, list) = (self.clone(), list.map(Rc::new));
        for (at, (_, policy)) in next.sources.iter_mut().enumerate() {
            if at == index || list.is_some() {
                *policy = Rc::new(policy.reloaded(file.take_if(|_| at == index), list.clone()));
            }
        }
        next
    }

    pub(super) async fn decide(&self, shard: u8, mut question: Question) -> Verdict {
        let qualified = question.identity.client_id.clone();
        let user = question.identity.username.clone();
        let ((own, client_id), (source, name)) = (
            namespace::split_id(&qualified),
            namespace::split_user(user.as_deref()),
        );
        if own.is_some() || source.is_some() {
            (question.identity.client_id, question.identity.username) =
                (client_id.into(), name.map(Into::into));
        }
        if let (Some(_), Action::Publish(topic)) = (own, &mut question.wish) {
            *topic = namespace::written(own, topic).into();
        }
        let is_unnamed = certificate::remove_unnamed(&mut question.identity);
        let decided = match question.wish {
            Action::Connect { .. } | Action::Continue { .. } => {
                match self.log_in(shard, &question).await {
                    Err(refusal) if is_unnamed => Err(certificate::explain_unnamed(&refusal)),
                    decided => decided,
                }
            }
            _ => {
                self.review(question, source, own.map(namespace::tenant))
                    .await
            }
        };
        decided.unwrap_or_else(Verdict::from)
    }

    /// The tenant that a client's certificate names, or else its listener.
    fn named_tenant(&self, client: &Identity) -> Result<Option<Box<str>>, Refusal> {
        let of_certificate = client
            .certificate
            .as_deref()
            .map(|der| certificate::tenant(der, self.certificate_tenant));
        let of_listener = || self.listeners.tenant(client.listener).map(Into::into);
        Ok(of_certificate.transpose()?.flatten().or_else(of_listener))
    }

    fn check_required(
        &self,
        policy: &Policy,
        client: &Identity,
        tenant: Option<&str>,
    ) -> Result<(), Refusal> {
        let part = match tenant {
            None if self.listeners.requires_tenant(client.listener) => "listener",
            None if policy.file.requires_tenant => "auth source",
            _ => return Ok(()),
        };
        Err(Refusal::revoked(format!(
            "its login names no tenant, and its {part} has require-tenant"
        )))
    }

    async fn log_in(&self, shard: u8, question: &Question) -> Result<Verdict, Refusal> {
        let named = self.named_tenant(&question.identity)?;
        let client = &Client::new(question.identity.clone(), named.as_deref());
        let ((source, policy), mut verdict) = self.ask_sources(shard, question, client).await?;
        let Verdict::Grant(grant) = &mut verdict else {
            return Ok(verdict);
        };
        grant.tenant = match (grant.tenant.take(), named) {
            (Some(one), Some(other)) if one != other => {
                let is_of_listener = self.listeners.tenant(client.listener) == Some(&other);
                let part = if is_of_listener {
                    "listener"
                } else {
                    "certificate"
                };
                return Err(Refusal::revoked(format!(
                    "its login is of the tenant {one}, and its {part} of {other}"
                )));
            }
            (of_login, named) => of_login.or(named),
        };
        self.check_required(policy, client, grant.tenant.as_deref())?;
        grant.is_id_reserved = self.is_id_reserved(source, client, grant);
        if **source != *DEFAULT_SOURCE {
            let name = grant.username.as_deref().or(client.username.as_deref());
            grant.username = Some(namespace::qualify_user(source, name).into());
        }
        Ok(verdict)
    }

    /// The verdict of the first of the listener's sources that knows the client, and that source. If none does, one that stores
    /// passwords answers, so that the refusal takes as long as that of a wrong password, and a certificate's holder gets its common
    /// rules.
    async fn ask_sources(
        &self,
        shard: u8,
        question: &Question,
        client: &Client,
    ) -> Result<(&Named, Verdict), Refusal> {
        let order: Vec<_> = match self.listeners.sources(client.listener) {
            Some(own) => own.iter().map(|at| &self.sources[*at]).collect(),
            None => self.sources.iter().collect(),
        };
        // a token that one source refuses may be of the next one's issuer, but is no password
        let mut of_token: Option<Refusal> = None;
        for source @ (name, policy) in order.iter().copied() {
            if of_token.is_some() && !policy.takes_tokens() {
                continue;
            } else if policy.is_hook() {
                if let Some(verdict) = policy.admit_by_hook(question, client).await? {
                    return Ok((source, verdict));
                }
            } else if order.len() == 1 || policy.knows(shard, question, client).await? {
                match policy.log_in(shard, question, client).await {
                    Err(refusal)
                        if policy.takes_tokens()
                            && refusal.reason == ReasonCode::BAD_USER_NAME_OR_PASSWORD =>
                    {
                        of_token = Some(match of_token {
                            Some(earlier) => Refusal::login(format!(
                                "{}; at the source {name}, {}",
                                earlier.cause(),
                                refusal.cause()
                            )),
                            None => refusal,
                        });
                    }
                    decided => return Ok((source, decided?)),
                }
            }
        }
        of_token.map_or(Ok(()), Err)?;
        let others = order.into_iter().filter(|(_, policy)| !policy.is_hook());
        let last_resort = others.min_by_key(|(_, policy)| !policy.stores_passwords());
        let source = last_resort.ok_or_else(|| Refusal::login(UNKNOWN_USER))?;
        Ok((source, source.1.log_in(shard, question, client).await?))
    }

    /// Answers about a client that was admitted by `source` into `tenant`: a renewal, or its will.
    async fn review(
        &self,
        question: Question,
        source: Option<&str>,
        tenant: Option<&str>,
    ) -> Result<Verdict, Refusal> {
        let Question { identity, wish, .. } = question;
        // a will has neither listener nor certificate to compare
        let (purpose, named) = match identity.listener {
            Some(_) => (
                Purpose::Renewal(TenantKey::of(tenant)),
                self.named_tenant(&identity)?,
            ),
            None => (Purpose::Will, tenant.map(Into::into)),
        };
        let client = &Client::new(identity, named.as_deref());
        let Some(login) = client
            .login
            .filter(|login| login.proof != Proof::OpenListener)
        else {
            return self.primary().review(&wish, client, purpose).await;
        };
        let policy = self
            .named(source)
            .ok_or_else(|| Refusal::revoked("its auth source was removed"))?;
        self.check_required(policy, client, tenant)?;
        let verdict = policy.review(&wish, client, purpose).await?;
        if matches!(
            login.proof,
            Proof::Password | Proof::Certificate | Proof::List
        ) && policy.stores_passwords()
        {
            let of_account = policy
                .account_tenant(client, (login.key, login.proof), purpose)
                .await?;
            if of_account.or(named).as_deref() != tenant {
                return Err(Refusal::revoked("its user is in another tenant now"));
            }
        }
        Ok(verdict)
    }

    /// Answers [`corqtt_port::auth::Auth::ask_owner_deleted`]. `absent_user` is as for [`Policy::key_of_owner`].
    pub(super) async fn judge_owner(
        &self,
        owner: &Identity,
        absent_user: impl FnOnce() -> Option<Arc<str>>,
    ) -> Result<Verdict, Refusal> {
        const OTHER_USER: &str = "its client id belongs to another user";
        let (key, needs_account): (Arc<str>, _) = self
            .primary()
            .key_of_owner(owner, absent_user)
            .ok_or_else(|| Refusal::revoked(OTHER_USER))?;
        let (source, name) = namespace::split_user(Some(&key));
        let name = name
            .filter(|name| **name != *owner.client_id)
            .unwrap_or_else(|| namespace::split_id(&owner.client_id).1);
        // the users of a source that was removed are all deleted
        if let Some(policy) = self.named(source)
            && !(needs_account && policy.is_deleted(name).await?)
        {
            return Err(Refusal::revoked(match self.sources.len() {
                1 => OTHER_USER.to_owned(),
                _ => format!(
                    "{OTHER_USER}, who logged in through the auth source {}",
                    source.unwrap_or(DEFAULT_SOURCE)
                ),
            }));
        }
        Ok(Policy::grant_of_deleted(key))
    }

    fn named(&self, source: Option<&str>) -> Option<&Rc<Policy>> {
        let name = source.unwrap_or(DEFAULT_SOURCE);
        self.sources
            .iter()
            .find(|(known, _)| **known == *name)
            .map(|(_, policy)| policy)
    }
}
