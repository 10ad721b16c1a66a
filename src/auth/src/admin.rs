// SPDX-License-Identifier: Apache-2.0
//! Users and rules as the HTTP API reads and changes them. This code runs on the admin thread.

mod import;
mod replica;
mod roles;

use std::collections::HashMap;
use std::future::ready;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use corqtt_cluster::{Proposer, ProtocolLevel};
use corqtt_platform::blocking::blocking;
use corqtt_port::auth::Identity;
use corqtt_port::auth::withdrawal::Publisher;
use corqtt_port::mailbox::Sender;
use corqtt_settings::compared::Compared;
use corqtt_settings::{AuthSource, Settings};
use corqtt_shards::ToShard;
use corqtt_topics::acl::Action;
use tokio::sync::{Mutex, SetOnce, oneshot};
use tokio::task::spawn_local;

use super::chain::{Chain, Intent};
use super::changeover::ChangeoverEnd;
use super::deletions::Deletions;
use super::edit::{BanReach, Edit, EditError, Listed, OtherUsers};
use super::loader::{Loader, OldFile};
use super::passwd::document::Document;
use super::passwd::edit::{self as file, Entries};
use super::password::{NewPassword, Scheme};
use super::policy::{Client, Explanation, ListedRole};
use super::roles::NodeRoles;
use super::service::Command;
use super::shared_users::{all_retired, deleted};
use super::source::{Account, MissingRole};

/// What only a user of a users file can have.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Particulars {
    pub roles: Vec<String>,
    /// Until when its old password works.
    pub changeover_end: Option<ChangeoverEnd>,
}

/// A handle to the source of users and rules.
pub struct Admin {
    /// That of the source which the API changes.
    loader: Arc<Loader>,
    /// Those of all sources, each with the key that names its file.
    loaders: Vec<(String, Arc<Loader>)>,
    commands: Sender<Command>,
    /// For the auth thread, once the node has joined.
    cluster: Arc<SetOnce<Proposer>>,
    deletions: Arc<Deletions>,
    raft_dir: PathBuf,
    minority_start: bool,
    /// One change, hash or reading of the users file at a time.
    turn: Mutex<()>,
}

impl Admin {
    pub(super) fn new(
        settings: &Settings,
        loaders: Vec<Arc<Loader>>,
        commands: Sender<Command>,
        cluster: Arc<SetOnce<Proposer>>,
        shards: Vec<Sender<ToShard>>,
    ) -> Self {
        let sources = &settings.sources;
        let deletions = Arc::new(Deletions::new(settings, shards));
        let (follower, joined) = (deletions.clone(), cluster.clone());
        commands.push(Command::Admin(Box::new(|_| {
            spawn_local(async move { follower.follow(joined.wait().await).await });
        })));
        let keys = sources.sources.iter().enumerate();
        let keys = keys.map(|(index, (name, _))| match index == sources.primary {
            true => "auth.conf-path".to_owned(),
            false => format!("auth.sources.{name}.conf-path"),
        });
        Self {
            loader: loaders[sources.primary].clone(),
            loaders: keys.zip(loaders).collect(),
            commands,
            cluster,
            deletions,
            raft_dir: settings.raft_dir.clone(),
            minority_start: settings
                .cluster
                .as_ref()
                .is_some_and(|it| it.minority_start),
            turn: Mutex::new(()),
        }
    }

    pub fn source(&self) -> AuthSource {
        self.loader.settings().source
    }

    /// Whether no login can succeed, since every source is a file without users.
    pub fn admits_nobody(&self) -> bool {
        self.loaders
            .iter()
            .all(|(_, loader)| loader.admits_nobody())
    }

    /// Whether logins wait, since this node has yet to get the cluster's users, roles and common rules.
    pub fn awaits_users(&self) -> bool {
        !self.loader.has_users()
    }

    /// Adds what the sources' files must agree on with those of the other nodes.
    pub fn add_compared(&self, to: &mut Compared) {
        for (key, loader) in &self.loaders {
            to.add_file(key, loader.compared());
        }
    }

    pub fn old_file(&self) -> Option<OldFile> {
        self.loader.old_file()
    }

    pub fn missing_role(&self) -> Option<MissingRole> {
        let mut loaders = self.loaders.iter();
        loaders.find_map(|(_, loader)| loader.missing_role())
    }

    /// The users for a backup, with every change that a caller has been told of. Null unless they are in a users file.
    pub async fn back_up(
        &self,
        cluster: Option<&Proposer>,
    ) -> Result<serde_json::Value, EditError> {
        if let Some(cluster) = cluster.filter(|_| self.users_file().is_some()) {
            replica::await_all_changes(cluster).await?;
        }
        let (loader, cluster) = (self.loader.clone(), cluster.cloned());
        blocking(move || {
            let Some((document, mut changes)) = loader.users_file() else {
                return Ok(serde_json::Value::Null);
            };
            if let Some(cluster) = &cluster {
                let names = deleted(cluster).map_err(EditError::Failed)?;
                changes
                    .users
                    .extend(names.into_iter().map(|name| (name, None)));
            }
            let retired = cluster.as_ref().map(all_retired).unwrap_or_default();
            Ok(super::backup::to_json(
                document.text().to_owned(),
                changes,
                retired,
            ))
        })
        .await
    }

    pub async fn is_writable(&self) -> bool {
        match self.users_file() {
            Some(path) => {
                let _turn = self.turn.lock().await;
                let loader = self.loader.clone();
                blocking(move || file::read_writable(&path, loader.document()).is_ok()).await
            }
            None => self.scheme().await.is_ok(),
        }
    }

    /// With `only`, users of other names may be left out.
    pub async fn users(&self, only: Option<&str>) -> Result<Vec<Listed>, EditError> {
        match self.users_file() {
            Some(_) => Ok(file::users(&*self.document().await?, only)),
            None => {
                self.ask(|chain| async move { chain.primary().users().await })
                    .await
            }
        }
    }

    /// For each user of the source that the API changes, or with `key` for that one. Users without any are left out.
    pub async fn particulars(
        &self,
        key: Option<String>,
    ) -> Result<HashMap<String, Particulars>, EditError> {
        self.ask(move |chain| {
            let users = chain.primary().file.source.files();
            let all = users.map(|users| {
                let of = |name: &str| {
                    let found = Particulars {
                        roles: users.member(name).map_or_default(|it| it.roles.clone()),
                        changeover_end: users.changeover(name).map(|it| it.end),
                    };
                    (found != Particulars::default()).then(|| (name.to_owned(), found))
                };
                match key {
                    Some(key) => of(&key).into_iter().collect(),
                    None => users.names().filter_map(of).collect(),
                }
            });
            ready(Ok(all.unwrap_or_default()))
        })
        .await
    }

    /// The roles of the source that the API changes.
    pub async fn roles(&self) -> Result<Vec<ListedRole>, EditError> {
        self.ask(|chain| ready(Ok(chain.primary().roles()))).await
    }

    /// The user as the source that the API changes has it now.
    pub async fn user(&self, key: String) -> Result<Option<Listed>, EditError> {
        self.ask(|chain| async move {
            let account = chain.primary().current_account(&key).await?;
            let account = account.filter(|account| *account != Account::Unknown);
            Ok(account.map(|it| (key, it.is_allowed(), it.named_tenant().map(str::to_owned))))
        })
        .await
    }

    /// The users of the sources that the API does not change, and the name of the one that it does.
    pub async fn other_users(&self) -> Result<(OtherUsers, String), EditError> {
        self.ask(|chain| async move { Ok(chain.other_users().await) })
            .await
    }

    /// The tenant of each account of this name, in the sources that have tenants.
    pub async fn tenants_of(&self, key: &str) -> Result<Vec<Option<String>>, EditError> {
        let key = key.to_owned();
        self.ask(|chain| async move { chain.tenants_of(&key).await })
            .await
    }

    /// What a ban without a tenant does against this user, or with `None` against a client id.
    pub async fn ban_reach(&self, user: Option<String>) -> Result<BanReach, EditError> {
        self.ask(|chain| async move { Ok(chain.ban_reach(user.as_deref()).await) })
            .await
    }

    /// Each rule's filter and access. With a `tenant`, the key must be a user of that one.
    pub async fn rules(
        &self,
        key: String,
        tenant: Option<String>,
    ) -> Result<Vec<(String, i64)>, EditError> {
        self.permit(key.clone(), Intent::Other, tenant).await?;
        match self.users_file() {
            Some(_) => Ok(file::own_rules(&*self.document().await?, &key)),
            None => {
                self.ask(|chain| async move { chain.primary().own_rules(&key).await })
                    .await
            }
        }
    }

    /// The rules that every user has beside its own.
    pub async fn common_rules(&self) -> Result<Vec<(String, i64)>, EditError> {
        self.ask(|chain| ready(Ok(chain.primary().common_rules())))
            .await
    }

    /// What and where the source is, without secrets.
    pub async fn place(&self) -> Result<String, EditError> {
        self.ask(|chain| ready(Ok(chain.primary().file.source.place())))
            .await
    }

    pub async fn explain(
        &self,
        (client_id, username, tenant): (&str, &str, Option<&str>),
        action: Action,
        topic: &str,
    ) -> Result<Explanation, EditError> {
        let client = Identity {
            client_id: client_id.into(),
            username: (!username.is_empty()).then(|| username.into()),
            remote: "".into(),
            listener: None,
            certificate: None,
            login: None,
        };
        let (client, topic) = (Client::new(client, tenant), topic.to_owned());
        let explain =
            move |chain: Rc<Chain>| async move { chain.explain(&client, action, &topic).await };
        let (mut explanation, source) = self.ask(explain).await?;
        explanation.source = self.loaders[source].1.settings().source.name();
        Ok(explanation)
    }

    /// The value that the source is to store.
    pub async fn stored_form(&self, password: NewPassword) -> Result<String, EditError> {
        let scheme = self.scheme().await?;
        let _turn = self.turn.lock().await;
        let hashed = blocking(move || scheme.hash(&password, None)).await;
        hashed.map_err(|error| file::unsupported(&error))
    }

    /// The publishers whose login an edit would take away. Call it before the edit, which may remove the user's tenant.
    pub async fn withdrawn_by(
        &self,
        key: &str,
        edit: &Edit,
        tenant: Option<String>,
    ) -> Result<Vec<Publisher>, EditError> {
        if Intent::of(edit) != Intent::Delete && edit.new_login().1 != Some(false) {
            return Ok(Vec::new());
        }
        let (key, intent) = (key.to_owned(), Intent::of(edit));
        self.ask(|chain| async move { chain.publishers(&key, &intent, tenant.as_deref()).await })
            .await
    }

    /// Changes the source, and returns when the change is in force on every node that is up. With a `tenant`, it changes only
    /// a user of that one. A deleted user's sessions end.
    pub async fn edit(
        self: Arc<Self>,
        key: String,
        edit: Edit,
        tenant: Option<String>,
        cluster: Option<Proposer>,
        node_roles: NodeRoles,
    ) -> Result<(), EditError> {
        let roles = edit.new_roles().unwrap_or_default();
        node_roles.check(roles).map_err(EditError::Invalid)?;
        // a node of 0.7.0 would refuse the new password
        if let (Edit::Changeover { .. }, Some(cluster)) = (&edit, &cluster)
            && cluster.protocol_level() < ProtocolLevel::OLD_PASSWORDS
        {
            return Err(EditError::UpgradeUnfinished);
        }
        // a task of its own, so that a caller who hangs up leaves no half of a change
        let task = tokio::spawn(async move {
            let turn = self.turn.lock().await;
            // a node that lags would take another tenant's new user for a free name
            if let Some(cluster) = cluster
                .as_ref()
                .filter(|_| self.users_file().is_some() && tenant.is_some())
            {
                replica::await_all_changes(cluster).await?;
            }
            let intent = Intent::of(&edit);
            let deleted = (intent == Intent::Delete).then(|| (key.clone(), tenant.clone()));
            self.permit(key.clone(), intent, tenant).await?;
            let version = match (self.users_file(), &cluster) {
                (Some(path), Some(cluster)) => {
                    Some(replica::edit_file(cluster, &self.loader, path, key, edit).await?)
                }
                (Some(_), None) => {
                    let loader = self.loader.clone();
                    let entry = move |document: &Document| {
                        let entry = file::apply(document, document.user(&key), edit)?;
                        Ok(Entries::from([(key, entry)]))
                    };
                    blocking(move || loader.change(entry)).await?;
                    None
                }
                (None, _) => self.edit_server(key, edit, cluster.as_ref()).await?,
            };
            drop(turn);
            let spread = match cluster.as_ref().zip(version) {
                Some((cluster, version)) => replica::await_members(cluster, version).await,
                None => Ok(()),
            };
            // only now, so that no client of the user can log in and begin another session
            if let Some((name, tenant)) = deleted {
                self.deletions
                    .end_sessions(name, tenant, cluster.as_ref())
                    .await?;
            }
            spread
        });
        task.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Returns the version of the record that tells the other nodes.
    async fn edit_server(
        &self,
        key: String,
        edit: Edit,
        cluster: Option<&Proposer>,
    ) -> Result<Option<u64>, EditError> {
        let name = key.clone();
        let edited = self.ask(|chain| async move { chain.primary().edit(&name, &edit).await });
        let edited = edited.await;
        // a write that timed out may have happened
        if matches!(edited, Ok(()) | Err(EditError::Failed(_))) {
            self.forget(vec![key.clone()]).await;
        }
        edited?;
        Ok(match cluster {
            Some(cluster) => replica::announce(cluster, key).await,
            None => None,
        })
    }

    /// Drops these keys from the cache, and has the shards renew their clients.
    async fn forget(&self, keys: Vec<String>) {
        let (done, forgotten) = oneshot::channel();
        self.commands.push(Command::Forget { keys, done });
        // an error means that the auth thread has ended, and its cache with it
        let _ = forgotten.await;
    }

    fn users_file(&self) -> Option<PathBuf> {
        let path = self.loader.settings().source_file.clone();
        path.filter(|_| self.source() == AuthSource::File)
    }

    async fn document(&self) -> Result<Arc<Document>, EditError> {
        let (_turn, loader) = (self.turn.lock().await, self.loader.clone());
        let read = blocking(move || loader.users()).await;
        read.map_err(|error| file::unsupported(&error))
    }

    async fn scheme(&self) -> Result<Scheme, EditError> {
        self.ask(|chain| ready(chain.primary().scheme())).await
    }

    async fn permit(
        &self,
        key: String,
        intent: Intent,
        tenant: Option<String>,
    ) -> Result<(), EditError> {
        self.ask(|chain| async move { chain.permit(&key, &intent, tenant.as_deref()).await })
            .await
    }

    /// Runs a task on the auth thread, which owns the sources.
    async fn ask<T: Send + 'static, F: Future<Output = Result<T, EditError>> + 'static>(
        &self,
        task: impl FnOnce(Rc<Chain>) -> F + Send + 'static,
    ) -> Result<T, EditError> {
        let (reply, answer) = oneshot::channel();
        self.commands.push(Command::Admin(Box::new(|chain| {
            // a caller that has gone needs no answer
            spawn_local(async move { drop(reply.send(task(chain).await)) });
        })));
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admin").finish_non_exhaustive()
    }
}

fn stopping() -> EditError {
    EditError::Failed("the broker is shutting down".to_owned())
}
