// SPDX-License-Identifier: Apache-2.0
//! The auth sources together: which one answers for a client, and which tenant the client is in.
//!
//! A [`Policy`] sees a client's names as it writes them. The shards have them qualified by tenant and source.

use std::rc::Rc;
use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_port::auth::{Action, Identity, Proof, Question, Verdict};
use corqtt_settings::CertificateTenant;
use corqtt_settings::sources::DEFAULT_SOURCE;

use super::certificate;
use super::config::{Config, SourceFile};
use super::directory::Purpose;
use super::list::List;
use super::metrics::Metrics;
use super::policy::{Listeners, Policy, in_tenant};
use super::pool::Pool;
use super::refusal::Refusal;

/// One version of all sources. A reload makes a new one.
#[derive(Clone)]
pub(super) struct Chain {
    /// In the order of the settings, each with its name.
    pub(super) sources: Vec<(Rc<str>, Rc<Policy>)>,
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
    ) -> Self {
        Self {
            primary: config.primary,
            certificate_tenant: config.certificate_tenant,
            sources: Policy::of_sources(config, listeners.clone(), pool, metrics),
            listeners,
        }
    }

    pub(super) fn primary(&self) -> &Rc<Policy> {
        &self.sources[self.primary].1
    }

    pub(super) fn policies(&self) -> impl Iterator<Item = &Rc<Policy>> {
        self.sources.iter().map(|(_, policy)| policy)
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
        let decided = match question.wish {
            Action::Connect { .. } | Action::Continue { .. } => self.log_in(shard, &question).await,
            _ => {
                self.review(shard, &question, source, own.map(namespace::tenant))
                    .await
            }
        };
        decided.unwrap_or_else(Verdict::from)
    }

    async fn log_in(&self, shard: u8, question: &Question) -> Result<Verdict, Refusal> {
        let client = &question.identity;
        let (source, verdict) = self.ask_sources(shard, question).await?;
        let mut grant = match verdict {
            Verdict::Grant(grant) => grant,
            other => return Ok(other),
        };
        let of_certificate = client
            .certificate
            .as_deref()
            .map(|der| certificate::tenant(der, self.certificate_tenant));
        let tenant = match (grant.take_tenant(), of_certificate.transpose()?.flatten()) {
            (Some(one), Some(other)) if one != other => {
                return Err(Refusal::revoked(format!(
                    "its login is of the tenant {one}, and its certificate of {other}"
                )));
            }
            (of_login, of_certificate) => of_login.or(of_certificate),
        };
        if source != DEFAULT_SOURCE {
            let name = grant.username.as_deref().or(client.username.as_deref());
            grant.username = Some(namespace::qualify_user(source, name).into());
        }
        Ok(Verdict::Grant(in_tenant(grant, tenant.as_deref())))
    }

    /// The verdict of the first of the listener's sources that knows the client, and its name. If none does, one that stores passwords answers, so that
    /// the refusal takes as long as that of a wrong password, and a certificate's holder gets its common rules.
    async fn ask_sources(
        &self,
        shard: u8,
        question: &Question,
    ) -> Result<(&str, Verdict), Refusal> {
        let order: Vec<_> = match self.listeners.sources(question.identity.listener) {
            Some(own) => own.iter().map(|at| &self.sources[*at]).collect(),
            None => self.sources.iter().collect(),
        };
        for (name, policy) in &order {
            if policy.is_hook() {
                if let Some(verdict) = policy.admit_by_hook(question).await? {
                    return Ok((name, verdict));
                }
            } else if order.len() == 1 || policy.knows(shard, question).await? {
                return Ok((name, policy.decide(shard, question).await?));
            }
        }
        let others = order.iter().filter(|(_, policy)| !policy.is_hook());
        let last_resort = others.min_by_key(|(_, policy)| !policy.stores_passwords());
        let (name, policy) = last_resort.ok_or_else(|| Refusal::login("unknown user"))?;
        Ok((name, policy.decide(shard, question).await?))
    }

    /// Answers about a client that was admitted by `source` into `tenant`: a renewal, or its will.
    async fn review(
        &self,
        shard: u8,
        question: &Question,
        source: Option<&str>,
        tenant: Option<&str>,
    ) -> Result<Verdict, Refusal> {
        let client = &question.identity;
        let Some(login) = client
            .login
            .filter(|login| login.proof != Proof::OpenListener)
        else {
            return self.primary().decide(shard, question).await;
        };
        let policy = self
            .named(source)
            .ok_or_else(|| Refusal::revoked("its auth source was removed"))?;
        let verdict = policy.decide(shard, question).await?;
        if matches!(
            login.proof,
            Proof::Password | Proof::Certificate | Proof::List
        ) && policy.stores_passwords()
        {
            let purpose = if client.listener.is_some() {
                Purpose::Renewal
            } else {
                Purpose::Will
            };
            let is_same = match policy.account_tenant(client, login.key, purpose).await? {
                Some(of_account) => Some(&*of_account) == tenant,
                // a will has neither listener nor certificate to compare
                None => {
                    self.listeners.tenant(client.listener) == tenant
                        || client.listener.is_none()
                        || self.certificate_tenant != CertificateTenant::Off
                            && self.listeners.asks_for_certificate(client.listener)
                }
            };
            if !is_same {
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
        let exists = || Refusal::revoked("its client id belongs to another user");
        let (key, needs_account): (Arc<str>, _) = self
            .primary()
            .key_of_owner(owner, absent_user)
            .ok_or_else(exists)?;
        let (source, name) = namespace::split_user(Some(&key));
        let name = name
            .filter(|name| **name != *owner.client_id)
            .unwrap_or_else(|| namespace::split_id(&owner.client_id).1);
        // the users of a source that was removed are all deleted
        if let Some(policy) = self.named(source)
            && !(needs_account && policy.is_deleted(name).await?)
        {
            return Err(exists());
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
