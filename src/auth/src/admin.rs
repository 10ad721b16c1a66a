// SPDX-License-Identifier: Apache-2.0
//! Users and rules as the HTTP API reads and changes them. This code runs on the admin thread.

mod replica;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use corqtt_port::auth::Identity;
use corqtt_port::mailbox::Sender;
use corqtt_settings::{AuthSource, Settings};
use corqtt_topics::acl::Action;
use tokio::sync::{Mutex, oneshot};

use super::edit::{Edit, EditError, Listed};
use super::loader::Loader;
use super::passwd::edit as file;
use super::password::NewHash;
use super::policy::{Explanation, Reply, Request};
use super::service::Command;

/// A handle to the source of users and rules.
pub struct Admin {
    loader: Arc<Loader>,
    commands: Sender<Command>,
    /// For the auth thread, once the node has joined.
    cluster: Arc<OnceLock<Proposer>>,
    raft_dir: PathBuf,
    minority_start: bool,
    /// One change, hash or reading of the users file at a time.
    turn: Mutex<()>,
}

impl Admin {
    pub(super) fn new(
        settings: &Settings,
        loader: Arc<Loader>,
        commands: Sender<Command>,
        cluster: Arc<OnceLock<Proposer>>,
    ) -> Self {
        Self {
            loader,
            commands,
            cluster,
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

    pub async fn is_writable(&self) -> bool {
        match self.users_file() {
            Some(path) => self.read(path, file::check_writable).await.is_ok(),
            None => self.ask(Request::Scheme).await.is_ok(),
        }
    }

    pub async fn users(&self) -> Result<Vec<Listed>, EditError> {
        match self.users_file() {
            Some(path) => self.read(path, file::users).await,
            None => self.ask(Request::Users).await,
        }
    }

    /// Each rule's filter and access.
    pub async fn rules(&self, key: String) -> Result<Vec<(String, i64)>, EditError> {
        match self.users_file() {
            Some(path) => {
                self.read(path, move |path| file::own_rules(path, &key))
                    .await
            }
            None => self.ask(|reply| Request::Rules(key, reply)).await,
        }
    }

    /// The rules that every user has beside its own.
    pub async fn common_rules(&self) -> Result<Vec<(String, i64)>, EditError> {
        self.ask(Request::CommonRules).await
    }

    /// What and where the source is, without secrets.
    pub async fn place(&self) -> Result<String, EditError> {
        self.ask(Request::Place).await
    }

    pub async fn explain(
        &self,
        client_id: &str,
        username: &str,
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
        self.ask(|reply| Request::Explain(client, action, topic.to_owned(), reply))
            .await
    }

    /// The value to store. With `may_be_hashed`, a password in the form of the source's hashes stays as it is.
    pub async fn stored_form(
        &self,
        password: String,
        may_be_hashed: bool,
    ) -> Result<String, EditError> {
        let scheme = self.ask(Request::Scheme).await?;
        if may_be_hashed && scheme.has_form(&password) {
            return Ok(password);
        }
        let _turn = self.turn.lock().await;
        let hashed = blocking(move || scheme.hash(&password, NewHash::Argon2id)).await;
        hashed.map_err(|error| EditError::Failed(format!("{error:#}")))
    }

    /// Changes the source, and returns when the change is in force on every node that is up.
    pub async fn edit(
        self: Arc<Self>,
        key: String,
        edit: Edit,
        cluster: Option<Proposer>,
    ) -> Result<(), EditError> {
        // a task of its own, so that a caller who hangs up leaves no half of a change
        let task = tokio::spawn(async move {
            let turn = self.turn.lock().await;
            let version = match (self.users_file(), &cluster) {
                (Some(path), Some(cluster)) => {
                    Some(replica::edit_file(cluster, path, key, edit).await?)
                }
                (Some(path), None) => {
                    let loader = self.loader.clone();
                    blocking(move || {
                        file::edit(&path, &key, edit)?;
                        loader.reload(None).map_err(EditError::Failed)
                    })
                    .await?;
                    None
                }
                (None, _) => self.edit_server(key, edit, cluster.as_ref()).await?,
            };
            drop(turn);
            match cluster.zip(version) {
                Some((cluster, version)) => replica::await_members(&cluster, version).await,
                None => Ok(()),
            }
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
        let edited = self
            .ask(|reply| Request::Edit(key.clone(), edit, reply))
            .await;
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

    async fn read<T: Send + 'static>(
        &self,
        path: PathBuf,
        read: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> T {
        let _turn = self.turn.lock().await;
        blocking(move || read(&path)).await
    }

    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, EditError> {
        let (reply, answer) = oneshot::channel();
        self.commands.push(Command::Admin(Box::new(request(reply))));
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
