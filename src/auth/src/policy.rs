// SPDX-License-Identifier: Apache-2.0
//! The decisions: who may log in, with which rules, and who may stay.

mod admin;
mod enhanced;
mod hook;
mod listeners;
mod login;
mod lookup;
mod owner;
mod password;
mod permissions;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::auth::{Action, Grant, Identity, LoginKey, Question, Verdict};
use corqtt_settings::{AuthWay, CertificateUser};
use corqtt_topics::acl::{Acl, Names, Rules};

use super::config::{Config, SourceFile};
use super::directory::{Directory, Purpose};
use super::interner::Interner;
use super::list::List;
use super::metrics::Metrics;
use super::password::Stored;
use super::pool::Pool;
use super::refusal::Refusal;
use super::source::Logins;
use super::verified::Verified;

pub use admin::Explanation;
pub(super) use admin::{Reply, Request};
pub(super) use listeners::Listeners;

use enhanced::Exchanges;

/// One version of a source's files, with its cache. SIGHUP makes a new one.
pub(super) struct Policy {
    file: Rc<SourceFile>,
    list: Rc<List>,
    directory: Directory,
    /// The salted hash that was seen last: checking it costs what checking a real user costs.
    decoy: RefCell<Option<Stored>>,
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
    metrics: Arc<Metrics>,
}

impl Policy {
    /// A policy for each source, with the source's name.
    pub(super) fn of_sources(
        config: Config,
        listeners: Listeners,
        pool: Pool,
        metrics: Arc<Metrics>,
    ) -> Vec<(Rc<str>, Rc<Self>)> {
        let common = Common {
            listeners,
            certificate_user: config.certificate_user,
            pool,
            verified: Verified::default(),
            exchanges: RefCell::default(),
            rules: RefCell::default(),
            acls: RefCell::default(),
            metrics,
        };
        let (list, common) = (Rc::new(config.list), Rc::new(common));
        let sources = config
            .sources
            .into_iter()
            .enumerate()
            .map(|(index, (name, file))| {
                (
                    name.into(),
                    Rc::new(Self::with(
                        index,
                        Rc::new(file),
                        list.clone(),
                        common.clone(),
                    )),
                )
            });
        sources.collect()
    }

    /// The next version, with an empty cache. `None` keeps a file as it is.
    pub(super) fn reloaded(&self, file: Option<SourceFile>, list: Option<Rc<List>>) -> Self {
        let file = file.map_or_else(|| self.file.clone(), Rc::new);
        let list = list.unwrap_or_else(|| self.list.clone());
        Self::with(self.directory.index(), file, list, self.common.clone())
    }

    fn with(index: usize, file: Rc<SourceFile>, list: Rc<List>, common: Rc<Common>) -> Self {
        common.verified.shrink_to(file.cache.size);
        Self {
            directory: Directory::new(index, file.clone(), common.metrics.clone()),
            decoy: RefCell::default(),
            file,
            list,
            common,
        }
    }

    pub(super) async fn decide(&self, shard: u8, question: &Question) -> Result<Verdict, Refusal> {
        let client = &question.identity;
        let connection = (shard, question.connection);
        match &question.wish {
            Action::Connect {
                password,
                method,
                data,
                ..
            } => match self.admit_by_certificate(client).await {
                Ok(None) if method.is_some() => {
                    self.begin_scram(connection, client, data.as_deref()).await
                }
                Ok(None) => self.admit(client, password.as_deref()).await,
                Ok(Some(verdict)) => Ok(verdict),
                Err(refusal) => Err(refusal),
            },
            Action::Continue { data } => {
                self.continue_scram(connection, client, data.as_deref().unwrap_or_default())
                    .await
            }
            Action::Renew { acl } => self.renew(client, acl.as_deref()).await.map(Verdict::Renew),
            Action::Publish(topic) => self
                .judge_will(client, topic)
                .await
                .map(|()| Verdict::Allow),
            Action::Subscribe(_) => Err(Refusal::revoked("subscriptions are judged by the shard")),
        }
    }

    /// Looks up an account, so that a source that is down is logged and shown in the metrics.
    pub(super) async fn probe(&self) {
        if let Logins::Stored(accounts) = self.file.source.logins()
            && self.file.auth_mode != AuthWay::Anonymous
        {
            let _ = self.directory.account(accounts, "", Purpose::Owner).await;
        }
    }

    pub(super) fn is_source_down(&self) -> bool {
        self.directory.is_down()
    }

    /// Bounds the wait of a login.
    pub(super) fn timeout(&self) -> Duration {
        self.file.timeout
    }

    /// Frees what has expired.
    pub(super) fn sweep(&self) {
        self.directory.sweep();
        self.common.exchanges.borrow_mut().sweep();
        self.common.acls.borrow_mut().sweep();
        self.common.rules.borrow_mut().sweep();
    }

    /// The name that this client logs in with: its listener's `auth`, or else `auth-mode`.
    fn login_key(&self, client: &Identity) -> LoginKey {
        let own = self.common.listeners.auth(client.listener);
        key_of(own.unwrap_or(self.file.auth_mode))
    }
}

const fn key_of(mode: AuthWay) -> LoginKey {
    match mode {
        AuthWay::Anonymous => LoginKey::None,
        AuthWay::Username => LoginKey::Username,
        AuthWay::ClientId => LoginKey::ClientId,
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

/// The client, with the user name that a certificate or a SCRAM exchange gives it.
fn with_user(client: &Identity, user: Arc<str>) -> Identity {
    Identity {
        username: Some(user),
        ..client.clone()
    }
}

/// The last step of making a grant, since the tenant travels in its user name.
pub(super) fn in_tenant(mut grant: Box<Grant>, tenant: Option<&str>) -> Box<Grant> {
    if let Some(tenant) = tenant {
        grant.set_tenant(tenant);
    }
    grant
}
