// SPDX-License-Identifier: Apache-2.0
//! The decisions: who may log in, with which rules, and who may stay.

mod admin;
mod changeover;
mod client;
mod enhanced;
mod hook;
mod listeners;
mod login;
mod lookup;
mod owner;
mod password;
mod permissions;
mod roles;
mod token;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use corqtt_port::auth::{Action, Grant, Identity, LoginKey, Permissions, Proof, Question, Verdict};
use corqtt_settings::{AuthWay, CertificateUser};
use corqtt_topics::acl::{Acl, Names, Rules};
use tokio::sync::Notify;

use super::config::{Config, SourceFile, key_of};
use super::directory::{Directory, Purpose};
use super::interner::Interner;
use super::list::List;
use super::metrics::Metrics;
use super::password::Stored;
use super::pool::Pool;
use super::refusal::Refusal;
use super::source::{KeyContext, KeyRing, Logins};
use super::token_clients::TokenClients;
use super::verified::Verified;

pub use admin::{Explanation, ListedRole};

pub(super) use client::Client;
pub(super) use listeners::Listeners;

use enhanced::Exchanges;

/// One version of a source's files, with its cache. SIGHUP makes a new one.
pub(super) struct Policy {
    pub(super) file: Rc<SourceFile>,
    list: Rc<List>,
    pub(super) directory: Directory,
    /// The salted hash that was seen last: checking it costs what checking a real user costs.
    decoy: RefCell<Option<Stored>>,
    /// `Some` for a source of tokens.
    key_ring: Option<KeyRing>,
    common: Rc<Common>,
}

/// What outlasts a reload.
struct Common {
    listeners: Listeners,
    certificate_user: CertificateUser,
    pool: Pool,
    verified: Verified,
    exchanges: RefCell<Exchanges>,
    rules: RefCell<Interner<Rules>>,
    acls: RefCell<Interner<Acl>>,
    token_clients: RefCell<TokenClients>,
    /// By source.
    key_contexts: Vec<KeyContext>,
    metrics: Arc<Metrics>,
}

impl Policy {
    /// A policy for each source, with the source's name.
    pub(super) fn of_sources(
        config: Config,
        listeners: Listeners,
        pool: Pool,
        metrics: Arc<Metrics>,
        keys_changed: &Rc<Notify>,
    ) -> Vec<(Rc<str>, Rc<Self>)> {
        let key_context = |(index, (name, _)): (usize, &(String, SourceFile))| KeyContext {
            index,
            file: config.state_dir.join(format!("token-keys-{name}.json")),
            metrics: metrics.clone(),
            changed: keys_changed.clone(),
        };
        let key_contexts = config.sources.iter().enumerate().map(key_context).collect();
        let common = Common {
            listeners,
            certificate_user: config.certificate_user,
            pool,
            verified: Verified::default(),
            exchanges: RefCell::default(),
            rules: RefCell::default(),
            acls: RefCell::default(),
            token_clients: RefCell::default(),
            key_contexts,
            metrics,
        };
        let (list, common) = (Rc::new(config.list), Rc::new(common));
        let named = |(index, (name, file)): (usize, (String, SourceFile))| {
            let policy = Self::with(index, Rc::new(file), list.clone(), common.clone(), None);
            (name.into(), Rc::new(policy))
        };
        config.sources.into_iter().enumerate().map(named).collect()
    }

    /// The next version, with an empty cache. `None` keeps a file as it is.
    pub(super) fn reloaded(&self, file: Option<SourceFile>, list: Option<Rc<List>>) -> Self {
        let file = file.map_or_else(|| self.file.clone(), Rc::new);
        let list = list.unwrap_or_else(|| self.list.clone());
        let (index, keys) = (self.directory.index, self.key_ring.as_ref());
        Self::with(index, file, list, self.common.clone(), keys)
    }

    fn with(
        index: usize,
        file: Rc<SourceFile>,
        list: Rc<List>,
        common: Rc<Common>,
        earlier_keys: Option<&KeyRing>,
    ) -> Self {
        common.verified.shrink_to(file.cache.size);
        Self {
            key_ring: match file.source.logins() {
                Logins::Token(jwt) => {
                    Some(KeyRing::new(jwt, earlier_keys, &common.key_contexts[index]))
                }
                _ => None,
            },
            directory: Directory::new(index, file.clone(), common.metrics.clone()),
            decoy: RefCell::default(),
            file,
            list,
            common,
        }
    }

    /// Answers a step of a login. `client` replaces the question's identity.
    pub(super) async fn log_in(
        &self,
        shard: u8,
        question: &Question,
        client: &Client,
    ) -> Result<Verdict, Refusal> {
        let connection = (shard, question.connection);
        match &question.wish {
            Action::Connect {
                password,
                method,
                data,
                ..
            } => match self.admit_by_certificate(client).await? {
                None if method.is_some() => {
                    self.begin_scram(connection, client, data.as_deref()).await
                }
                None => self.admit(client, password.as_deref()).await,
                Some(verdict) => Ok(verdict),
            },
            Action::Continue { data } => {
                self.continue_scram(connection, client, data.as_deref().unwrap_or_default())
                    .await
            }
            _ => Err(Refusal::revoked("this is no login")),
        }
    }

    /// Answers about an admitted client: a renewal, or its will.
    pub(super) async fn review(
        &self,
        wish: &Action,
        client: &Client,
        purpose: Purpose,
    ) -> Result<Verdict, Refusal> {
        match wish {
            Action::Renew { acl, password } => {
                let mut permissions = self.renew(client, acl.as_ref(), purpose).await?;
                if let Some(password) = password
                    && let Some(running) = self.check_unchanged(client, *password, purpose).await?
                {
                    changeover::renew_at_end(&mut permissions, running);
                }
                Ok(Verdict::Renew(permissions))
            }
            Action::Publish(topic) => self
                .judge_will(client, topic)
                .await
                .map(|()| Verdict::Allow),
            _ => Err(Refusal::revoked("subscriptions are judged by the shard")),
        }
    }

    /// Looks up an account, so that a source that is down is logged and shown in the metrics.
    pub(super) async fn probe(&self) {
        if let Logins::Stored(accounts) = self.file.source.logins()
            && self.file.auth_mode != AuthWay::Anonymous
        {
            let _ = self.directory.account(accounts, "", Purpose::Fresh).await;
        }
    }

    /// Frees what has expired.
    pub(super) fn sweep(&self) {
        self.directory.sweep();
        self.common.exchanges.borrow_mut().sweep();
        self.common.acls.borrow_mut().sweep();
        self.common.token_clients.borrow_mut().sweep();
        self.common.rules.borrow_mut().sweep();
    }

    /// The name that this client logs in with: its listener's `auth`, or else `auth-mode`.
    fn login_key(&self, client: &Identity) -> LoginKey {
        let own = self.common.listeners.auth(client.listener);
        key_of(own.unwrap_or(self.file.auth_mode))
    }
}

/// The name under which the source knows a client; empty without a user name, as in comqtt.
fn name(key: LoginKey, client: &Identity) -> &str {
    key.of(&client.client_id, client.username.as_deref())
        .unwrap_or("")
}

/// What `%c` and `%u` stand for.
fn names(client: &Identity) -> Names<'_> {
    Names {
        client_id: &client.client_id,
        username: client.username.as_deref().unwrap_or(""),
    }
}

/// # Errors
/// The user's name has a NUL. MQTT forbids that, and the stored form of a user sets its auth source off with one.
pub(super) fn in_tenant(mut grant: Box<Grant>, tenant: Option<&str>) -> Result<Verdict, Refusal> {
    if grant
        .username
        .as_ref()
        .is_some_and(|name| name.contains('\0'))
    {
        return Err(Refusal::login("the user's name has a NUL character"));
    }
    grant.tenant = tenant.map(Into::into);
    Ok(Verdict::Grant(grant))
}

/// A grant that does not expire, and keeps the user name that the client has sent.
pub(super) fn new_grant(key: LoginKey, proof: Proof, permissions: Permissions) -> Box<Grant> {
    Box::new(Grant {
        username: None,
        username_as_client_id: false,
        is_id_reserved: false,
        tenant: None,
        password: None,
        key,
        proof,
        permissions,
        expires_in: None,
        data: Box::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_of_a_grant_has_a_nul() {
        for name in ["\0tacme", "\0tacme\0ann", "\0sstaff\0ann", "ann\0"] {
            let Verdict::Grant(grant) = Policy::grant_of_deleted(name.into()) else {
                panic!("no grant");
            };
            for tenant in [None, Some("bolt")] {
                assert!(in_tenant(grant.clone(), tenant).is_err(), "{name:?}");
            }
        }
    }
}
