// SPDX-License-Identifier: Apache-2.0
//! The task that keeps the [`Accounts`] in sync with the users file, the state file and the cluster's record.
//!
//! ```text
//! users file ◄─ import, export ─►  task  ◄─ compare-and-set ─► record in raft
//!                                   ├─► state file: this node's copy, for a start without a leader
//!                                   └─► view: what requests are judged by
//! ```

use std::io::{self, IsTerminal, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use corqtt_auth::passwd::is_read_only;
use corqtt_auth::{OldFile, log_users};
use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use corqtt_port::integrity::{matches_checksum, with_checksum};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::accounts::{Accounts, Change};
use super::tokens::random;
use super::users::{self, Mark, Role, User};

/// The key of the accounts among the cluster's records.
pub(super) const RECORD: &str = "dashboard";
const USERS_FILE: &str = "users.json";
const STATE_FILE: &str = "state.json";
const STATE_FORMAT: u32 = 1;
const FIRST_ADMIN: &str = "admin";
const PASSWORD_FILE: &str = "initial-password";
/// The generated password has 128 random bits, so a slow hash would protect nothing.
const INITIAL_COST: u32 = 4;
/// The interval between attempts to replicate a change of the users file to the cluster.
const RETRY: Duration = Duration::from_millis(250);
/// How often a change is attempted if other nodes change the accounts concurrently.
const TRIES: usize = 8;

/// The accounts against which requests are checked.
#[derive(Default)]
pub(super) struct View {
    pub(super) accounts: Accounts,
    /// The version of the cluster's record that this includes.
    pub(super) version: u64,
    pub(super) old_file: Option<OldFile>,
}

pub(super) enum Command {
    /// The answer is false if the change is outdated.
    Change(Change, oneshot::Sender<anyhow::Result<bool>>),
    /// Reads the users file again. The answer is whether it has changed.
    Reload(std::sync::mpsc::Sender<anyhow::Result<bool>>),
}

/// The state file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct State {
    format: u32,
    accounts: Accounts,
    /// The cluster and the version of the record that `accounts` is a copy of.
    copy_of: Option<(NonZeroU64, u64)>,
    /// The users file as it was last imported or exported.
    imported: Option<Vec<User>>,
}

pub(super) struct AccountSync {
    directory: PathBuf,
    users_file: PathBuf,
    /// The users file as it was last read; `None` if it is missing.
    file: Option<Vec<User>>,
    mark: Mark,
    /// Set once the users file was found to be an old copy.
    old_file: Option<OldFile>,
    /// The users file has an error, and must not be overwritten.
    is_file_bad: bool,
    state: State,
    /// What the state file holds.
    saved: Option<State>,
    wants_first_admin: bool,
    cluster: Option<Proposer>,
    view: watch::Sender<Arc<View>>,
}

impl AccountSync {
    /// Reads the files, and writes nothing.
    ///
    /// # Errors
    /// A users file that the operator has provided cannot be used.
    pub(super) fn open(
        directory: &Path,
        users_file: Option<&Path>,
        wants_first_admin: bool,
    ) -> anyhow::Result<Self> {
        let own_file = directory.join(USERS_FILE);
        let read = users::read(users_file.unwrap_or(&own_file));
        let is_file_bad = read.is_err();
        let file = match read {
            Err(error) if users_file.is_some() => return Err(error),
            read => read.unwrap_or_else(|error| {
                log::warn!("the HTTP users stay as they were: {error:#}");
                None
            }),
        };
        let (file, mark) = file.unzip();
        let saved = read_state(&directory.join(STATE_FILE)).unwrap_or_else(|error| {
            log::warn!("earlier HTTP logins have ended: {error:#}");
            None
        });
        let state = saved.clone().unwrap_or_else(|| State {
            format: STATE_FORMAT,
            accounts: Accounts::new(random::<32>()),
            copy_of: None,
            imported: None,
        });
        let mut account_sync = Self {
            directory: directory.to_owned(),
            users_file: users_file.map_or(own_file, Path::to_owned),
            file,
            mark: mark.unwrap_or_default(),
            old_file: None,
            is_file_bad,
            state,
            saved,
            wants_first_admin,
            cluster: None,
            view: watch::Sender::default(),
        };
        // on a single node, deleting the users file deletes the users
        if account_sync.file.is_none()
            && !is_file_bad
            && account_sync.state.copy_of.is_none()
            && account_sync.state.imported.is_some()
        {
            account_sync.file = Some(Vec::new());
        }
        account_sync.ignore_if_old(is_read_only(&account_sync.users_file));
        account_sync.publish();
        Ok(account_sync)
    }

    pub(super) fn users_file(&self) -> &Path {
        &self.users_file
    }

    pub(super) fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    pub(super) async fn run(
        mut self,
        cluster: Option<Proposer>,
        mut commands: mpsc::Receiver<Command>,
    ) {
        let mut records = cluster.as_ref().map(Proposer::watch_records);
        self.cluster = cluster;
        if self.state.imported.is_some() {
            self.log_changes(&self.state.accounts);
        }
        loop {
            let is_settled = self.update_files_and_cluster().await.is_ok();
            let record_changed = async {
                match &mut records {
                    Some(records) => records.changed().await.ok(),
                    None => None,
                }
            };
            tokio::select! {
                biased;
                command = commands.recv() => match command {
                    // a caller that has gone needs no answer
                    Some(Command::Change(change, reply)) => drop(reply.send(self.change(&change).await)),
                    Some(Command::Reload(reply)) => drop(reply.send(self.read_file().await)),
                    None => return,
                },
                Some(()) = record_changed => {}
                () = sleep(RETRY), if !is_settled => {}
            }
        }
    }

    /// The accounts with the changes of the users file. Those count on this node even while the cluster cannot agree.
    fn current(&self) -> Accounts {
        let mut accounts = self.state.accounts.clone();
        if let Some(file) = &self.file {
            accounts.import(self.state.imported.as_deref(), file);
        }
        accounts
    }

    fn publish(&self) {
        let version = self.state.copy_of.map_or(0, |(_, version)| version);
        self.view.send_replace(Arc::new(View {
            accounts: self.current(),
            version,
            old_file: self.old_file.clone(),
        }));
    }

    /// Takes a newly read file that nobody has edited as imported already, so that the users stay as they are. A file of another
    /// broker, none of whose passwords is known here, is no old copy. Nor is a read-only file: the broker has written nothing
    /// into it, so each of its changes is the operator's, even one that goes back to an earlier version.
    fn ignore_if_old(&mut self, is_read_only: bool) {
        let State {
            accounts, imported, ..
        } = &mut self.state;
        let Some((file, imported)) = self.file.as_ref().zip(imported.as_mut()) else {
            return;
        };
        if file == imported {
            return;
        }
        self.old_file.take_if(|file| file.rewritten_at.is_none());
        if !is_read_only
            && self.mark == Mark::Unedited
            && file.iter().any(|user| accounts.has_had_password(user))
        {
            imported.clone_from(file);
            if *file != accounts.users() {
                let (path, rewritten_at) = (self.users_file.clone(), None);
                self.old_file = Some(OldFile { path, rewritten_at });
            }
        }
    }

    /// Logs what the users file does to the accounts `before`.
    fn log_changes(&self, before: &Accounts) {
        let (now, file) = (self.current(), &self.users_file);
        let (before, now) = (before.names(), now.names());
        log_users(file, "adds", now.difference(&before));
        log_users(file, "deletes", before.difference(&now));
        if self
            .old_file
            .as_ref()
            .is_some_and(|file| file.rewritten_at.is_none())
        {
            log::warn!(file:% = file.display(); "the users file is an old copy and is ignored; change users with corqtt dashboard passwd");
        }
    }

    async fn read_file(&mut self) -> anyhow::Result<bool> {
        let path = self.users_file.clone();
        let (read, is_read_only) =
            blocking(move || (users::read(&path), is_read_only(&path))).await;
        let was_bad = std::mem::replace(&mut self.is_file_bad, read.is_err());
        let (file, mark) = read?.unzip();
        let accounts = self.current();
        let before = std::mem::replace(&mut self.file, file);
        self.mark = mark.unwrap_or_default();
        if before != self.file {
            self.ignore_if_old(is_read_only);
            self.log_changes(&accounts);
        }
        self.publish();
        Ok(was_bad || before != self.file)
    }

    /// Copies the cluster's record if it is newer. Returns the record's version on this node, 0 if there is none.
    fn follow_cluster(&mut self) -> anyhow::Result<u64> {
        let found = self
            .cluster
            .as_ref()
            .and_then(|cluster| cluster.status().cluster.zip(cluster.record(RECORD)));
        let Some((cluster, record)) = found else {
            return Ok(0);
        };
        let known = self.state.copy_of.filter(|(source, _)| *source == cluster);
        // after a restart, raft replays older versions first
        if known.is_none_or(|(_, version)| version < record.version) {
            self.state.accounts = serde_json::from_slice(&record.value)?;
            self.state.copy_of = Some((cluster, record.version));
            self.state.imported.take_if(|_| known.is_none());
            self.publish();
        }
        Ok(record.version)
    }

    /// Brings files and cluster up to date. An error means that the cluster does not have all changes yet.
    async fn update_files_and_cluster(&mut self) -> anyhow::Result<()> {
        let version = self.follow_cluster()?;
        let mut next = self.current();
        let mut password = None;
        if next.is_empty() && self.wants_first_admin && !self.is_file_bad {
            // the leader alone writes a password file
            if let Some(cluster) = &self.cluster {
                ensure!(
                    cluster.status().leader == Some(cluster.me()),
                    "the leader creates the first admin"
                );
                cluster.catch_up().await?;
                ensure!(
                    cluster.record(RECORD).map_or(0, |record| record.version) == version,
                    "the record has changed"
                );
            }
            password = self.add_first_admin(&mut next).await;
        }
        if next != self.state.accounts || (self.cluster.is_some() && version == 0) {
            ensure!(self.commit(next, version).await?, "another node was first");
        }
        let saved = self.save().await;
        if let Some(password) = password {
            self.announce(&password);
        } else if let Err(error) = saved {
            log::warn!("HTTP logins end with this process: {error:#}");
        }
        Ok(())
    }

    async fn change(&mut self, change: &Change) -> anyhow::Result<bool> {
        for _ in 0..TRIES {
            let version = self.follow_cluster()?;
            let (before, mut next) = (self.state.clone(), self.current());
            if !next.apply(change, users::now()) {
                return Ok(false);
            }
            if !self.commit(next, version).await? {
                continue;
            }
            // a logout in memory is better than none, but a new password must not revert at the next start
            if let Err(error) = self.save().await
                && self.cluster.is_none()
                && matches!(change, Change::Password { .. })
            {
                self.state = before;
                self.publish();
                return Err(error);
            }
            return Ok(true);
        }
        anyhow::bail!("other nodes keep changing the users; try again")
    }

    /// Stores `next`, which must include the users file's changes, as the accounts. Returns false if the cluster's record is
    /// no longer at `version`.
    async fn commit(&mut self, next: Accounts, version: u64) -> anyhow::Result<bool> {
        if let Some(cluster) = &self.cluster {
            let value = serde_json::to_vec(&next)?;
            let Some(version) = cluster.set_record(RECORD, value, version).await? else {
                return Ok(false);
            };
            self.state.copy_of = cluster.status().cluster.map(|cluster| (cluster, version));
        } else {
            self.state.copy_of = None;
        }
        self.state.accounts = next;
        self.state.imported.clone_from(&self.file);
        self.publish();
        Ok(true)
    }

    /// Writes the users file and the state file if they are outdated. Fails only if the users end up in neither file.
    async fn save(&mut self) -> anyhow::Result<()> {
        self.state.imported.clone_from(&self.file);
        if self.saved.as_ref() == Some(&self.state)
            || (self.saved.is_none() && self.state.accounts.is_empty())
        {
            return Ok(());
        }
        let is_exported = self.export().await;
        let (path, bytes) = (
            self.directory.join(STATE_FILE),
            with_checksum(&serde_json::to_string(&self.state)?),
        );
        let password_file = self.directory.join(PASSWORD_FILE);
        let admin = self.state.accounts.get(FIRST_ADMIN);
        let admin_hash = admin.map(|account| account.user.hash.clone());
        let written = blocking(move || {
            remove_if_outdated(&password_file, admin_hash.as_deref());
            users::write_private(&path, bytes.as_bytes())
                .with_context(|| format!("cannot write {}", path.display()))
        });
        match written.await {
            Ok(()) => self.saved = Some(self.state.clone()),
            Err(error) if !is_exported => return Err(error),
            Err(error) => log::warn!("logouts are forgotten at the next start: {error:#}"),
        }
        Ok(())
    }

    /// Returns whether the users file has the users. If it is read-only, the state file holds the differences.
    async fn export(&mut self) -> bool {
        let wanted = self.state.accounts.users();
        let mut listed = self.file.clone().unwrap_or_default();
        listed.sort_by(|a, b| a.username.cmp(&b.username));
        if listed == wanted && self.mark != Mark::Edited {
            return true;
        }
        let (path, known, users) = (self.users_file.clone(), self.file.clone(), wanted.clone());
        let mark = match self.cluster.is_some() || self.mark != Mark::None {
            true => Mark::Unedited,
            false => Mark::None,
        };
        let written = blocking(move || {
            let now = users::read(&path)?.map(|(users, _)| users);
            ensure!(
                now.is_none() || now == known,
                "it has an edit that is not read yet"
            );
            Ok(users::write(&path, &users, mark)?)
        });
        match written.await {
            Ok(()) => {
                (self.file, self.state.imported) = (Some(wanted.clone()), Some(wanted));
                self.mark = mark;
                if let Some(old_file) = &mut self.old_file {
                    old_file.rewritten_at.get_or_insert_with(Instant::now);
                    self.publish();
                }
            }
            Err(error) => {
                log::info!(file:% = self.users_file.display(); "the users file is not rewritten: {error:#}");
                return listed == wanted;
            }
        }
        true
    }

    /// Adds the user `admin` with a random password. Returns the password, or `None` if its file cannot be written.
    async fn add_first_admin(&mut self, accounts: &mut Accounts) -> Option<String> {
        let (path, password) = (self.directory.join(PASSWORD_FILE), random::<16>());
        let created = blocking(move || {
            users::write_private(&path, format!("{password}\n").as_bytes())
                .with_context(|| format!("cannot write {}", path.display()))?;
            anyhow::Ok((bcrypt::hash(&password, INITIAL_COST)?, password))
        });
        match created.await {
            Ok((hash, password)) => {
                let mut admin = User::new(FIRST_ADMIN, Role::Admin);
                admin.set_password(hash, true);
                accounts.add_first_admin(admin);
                Some(password)
            }
            Err(error) => {
                self.wants_first_admin = false;
                log::warn!(
                    "there is no login yet: {error:#}; name a writable --storage-path, or a dashboard.users-file"
                );
                None
            }
        }
    }

    fn announce(&self, password: &str) {
        let path = self.directory.join(PASSWORD_FILE);
        let path = std::path::absolute(&path).unwrap_or(path);
        log::info!(file:% = path.display(); "created the dashboard user admin; its password is in a file");
        if io::stderr().is_terminal() {
            let text =
                format!("corqtt: log in to the dashboard as admin with the password {password}\n");
            // a stopped terminal must not hold up this task; the file has the password too
            tokio::task::spawn_blocking(move || io::stderr().write_all(text.as_bytes()));
        }
    }
}

/// Writes the files with which a new broker starts with `accounts`. An operator's users file is merged in at that start.
pub(super) fn create_files(
    directory: &Path,
    accounts: Accounts,
    has_own_file: bool,
) -> io::Result<()> {
    let imported = has_own_file.then(|| accounts.users());
    if let Some(users) = &imported {
        users::write(&directory.join(USERS_FILE), users, Mark::None)?;
    }
    let state = State {
        format: STATE_FORMAT,
        accounts,
        copy_of: None,
        imported,
    };
    users::write_private(
        &directory.join(STATE_FILE),
        with_checksum(&serde_json::to_string(&state)?).as_bytes(),
    )
}

/// Removes the file with the initial password, unless the first admin still has that password. The hash decides, because a
/// first start may have ended before it wrote the state file.
fn remove_if_outdated(password_file: &Path, admin_hash: Option<&str>) {
    let Ok(password) = std::fs::read_to_string(password_file) else {
        return;
    };
    if !admin_hash.is_some_and(|hash| bcrypt::verify(password.trim_end(), hash).unwrap_or(false)) {
        // an outdated password opens nothing
        let _ = std::fs::remove_file(password_file);
    }
}

fn read_state(path: &Path) -> anyhow::Result<Option<State>> {
    let shown = path.display();
    let bytes = match std::fs::read(path) {
        Err(error) if users::is_missing(&error) => return Ok(None),
        read => read.with_context(|| format!("cannot read {shown}"))?,
    };
    let state = serde_json::from_slice(&bytes)
        .ok()
        .filter(|_| matches_checksum(&bytes));
    let state = state
        .filter(|state: &State| state.format == STATE_FORMAT && !state.accounts.key().is_empty());
    state
        .map(Some)
        .with_context(|| format!("{shown} is damaged, or of a later release"))
}
