// SPDX-License-Identifier: Apache-2.0
//! Who a caller of the HTTP interface is: users, passwords and tokens.
//!
//! No password, hash or token is part of an error or a log line. Nothing here blocks the admin thread.

mod accounts;
mod backup;
pub mod command;
mod local_token;
mod requests;
mod sync;
mod throttle;
mod tokens;
mod users;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corqtt_auth::OldFile;
use corqtt_cluster::Proposer;
use corqtt_settings::LoginSettings;
use corqtt_settings::reload::Outcome;
use corqtt_settings::side_file::read_bytes;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use utoipa::ToSchema;

use self::accounts::{Account, Change};
use self::sync::{AccountSync, Command, View};
use self::tokens::{ApiTokens, Claims};
use self::verifier::Verifier;

pub use self::local_token::LocalToken;
pub use self::requests::{Credentials, DashboardUser};
pub use self::tokens::LOGIN_SECS;
pub use self::users::{PASSWORD_CHARS_MIN, Role};

/// Where comqtt keeps its users.
const COMQTT_USERS_FILE: &str = "config/dashboard-users.json";
/// HS256 needs a key as long as its hash (RFC 7518, section 3.2).
const KEY_BYTES_MIN: usize = 32;
/// The most changes that may wait for the [`AccountSync`] task.
const CHANGES_MAX: usize = 64;
/// How long a request waits for the cluster's latest accounts. Then this node's copy decides.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// A caller with a valid token.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Identity {
    #[serde(rename = "username")]
    pub name: String,
    pub role: Role,
    /// The user may do nothing but change the password.
    pub must_change: bool,
}

/// Why a login, a logout or a new password is refused.
#[derive(Debug)]
pub enum Refusal {
    /// The user name or the password is wrong.
    WrongLogin,
    /// The login is locked for this long, or there were too many attempts.
    Throttled(Duration),
    UnknownRole(String),
    BadNewPassword(String),
    NotStored(anyhow::Error),
}

/// The contents of `dashboard.secret-file` and `dashboard.tokens-file`.
#[derive(Default)]
struct Secrets {
    key: Option<Vec<u8>>,
    api_tokens: ApiTokens,
}

impl Secrets {
    fn read(settings: &LoginSettings) -> anyhow::Result<Self> {
        let key = settings.secret_file.as_deref().map_or(Ok(None), read_key);
        let api_tokens = settings
            .tokens_file
            .as_deref()
            .map(ApiTokens::read)
            .transpose();
        Ok(Self {
            key: key.context("dashboard.secret-file")?,
            api_tokens: api_tokens
                .context("dashboard.tokens-file")?
                .unwrap_or_default(),
        })
    }
}

/// `None`: the file does not exist. comqtt's sample settings name one that nobody has made.
fn read_key(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    let (shown, advice) = (path.display(), "fill it with `openssl rand -hex 32`");
    if path.try_exists().is_ok_and(|exists| !exists) {
        log::warn!(
            "dashboard.secret-file {shown} does not exist, so logins are signed with the broker's random key; \
             remove the setting, or create the file and {advice}"
        );
        return Ok(None);
    }
    let key = read_bytes(path).with_context(|| format!("cannot read {shown}"))?;
    ensure!(!key.is_empty(), "{shown} is empty; {advice}");
    if key.len() < KEY_BYTES_MIN {
        log::warn!(
            "dashboard.secret-file {shown} has fewer than {KEY_BYTES_MIN} bytes, so logins can be forged; {advice}"
        );
    }
    Ok(Some(key))
}

/// The operator's users file; `None` if the broker keeps its own.
fn provided_users_file(settings: &LoginSettings) -> Option<&Path> {
    let of_comqtt = Some(Path::new(COMQTT_USERS_FILE)).filter(|path| path.exists());
    settings.users_file.as_deref().or(of_comqtt)
}

fn outcome<T>(what: &'static str, read: anyhow::Result<T>) -> Outcome {
    match read {
        Ok(_) => Outcome::taken_over(what, "dashboard"),
        Err(error) => Outcome::kept(what, "dashboard", format!("{error:#}")),
    }
}

/// Checks passwords and tokens.
pub struct Login {
    settings: LoginSettings,
    users_file: PathBuf,
    secrets: watch::Sender<Secrets>,
    view: watch::Receiver<Arc<View>>,
    commands: mpsc::Sender<Command>,
    verifier: Verifier,
}

/// The task without which a [`Login`] can change nothing.
pub struct LoginTask(AccountSync, mpsc::Receiver<Command>);

impl LoginTask {
    pub async fn run(self, cluster: Option<Proposer>) {
        self.0.run(cluster, self.1).await;
    }
}

impl Login {
    /// Reads the files, and writes nothing.
    ///
    /// # Errors
    /// A file that the settings name cannot be used.
    pub fn open(settings: &LoginSettings) -> anyhow::Result<(Self, LoginTask)> {
        let users_file = provided_users_file(settings);
        let account_sync = AccountSync::open(
            &settings.directory,
            users_file,
            settings.creates_first_admin,
        );
        let account_sync = account_sync.context("dashboard.users-file")?;
        let (commands, received) = mpsc::channel(CHANGES_MAX);
        let login = Self {
            settings: settings.clone(),
            users_file: account_sync.users_file().to_owned(),
            secrets: watch::Sender::new(Secrets::read(settings)?),
            view: account_sync.view(),
            commands,
            verifier: Verifier::new(),
        };
        Ok((login, LoginTask(account_sync, received)))
    }

    /// Admits nobody, and has no files. It is for a node without an HTTP listener.
    pub fn closed() -> Self {
        Self {
            settings: LoginSettings::default(),
            users_file: PathBuf::new(),
            secrets: watch::Sender::default(),
            view: watch::Sender::default().subscribe(),
            commands: mpsc::channel(1).0,
            verifier: Verifier::new(),
        }
    }

    /// Reads the files again. A bad file leaves the old one in force. It blocks, so the admin thread must not call it.
    pub fn reload(&self) -> Vec<Outcome> {
        let of_users = self.read_users().map(|read| outcome("users", read));
        self.reload_secrets().into_iter().chain(of_users).collect()
    }

    pub fn old_file(&self) -> Option<OldFile> {
        self.view.borrow().old_file.clone()
    }

    pub const fn is_behind_tls(&self) -> bool {
        self.settings.tls.is_some()
    }

    pub fn users_file(&self) -> &Path {
        &self.users_file
    }

    /// Reads the users file after it has changed, and blocks. `None`: nothing is new, as after the broker's own write.
    pub fn reload_changed_users(&self) -> Option<Outcome> {
        // skip a missing or empty file: the task would rewrite it, though the operator removed it to reset the users
        self.users_file
            .metadata()
            .ok()
            .filter(|file| file.len() > 0)?;
        let read = self.read_users().filter(|read| !matches!(read, Ok(false)));
        read.map(|read| outcome("users", read))
    }

    /// Whether the users file has changed. `None`: the [`AccountSync`] task has ended.
    fn read_users(&self) -> Option<anyhow::Result<bool>> {
        let (reply, read) = std::sync::mpsc::channel();
        self.commands.blocking_send(Command::Reload(reply)).ok()?;
        read.recv().ok()
    }

    /// The files of the signing key and of the API tokens.
    pub fn secret_files(&self) -> Vec<PathBuf> {
        let files = [&self.settings.secret_file, &self.settings.tokens_file];
        files.into_iter().flatten().cloned().collect()
    }

    /// Reads the [`secret_files`](Self::secret_files) again. `None`: there are none.
    pub fn reload_secrets(&self) -> Option<Outcome> {
        (!self.secret_files().is_empty()).then(|| {
            let read = Secrets::read(&self.settings);
            outcome(
                "key and tokens",
                read.map(|new| self.secrets.send_replace(new)),
            )
        })
    }

    /// Who holds this token; `None` if it is wrong, expired or revoked.
    pub async fn identify(&self, token: &str, cluster: Option<&Proposer>) -> Option<Identity> {
        if let Some((name, role)) = self.secrets.borrow().api_tokens.find(token) {
            return Some(Identity {
                name: name.clone(),
                role: *role,
                must_change: false,
            });
        }
        // the signature comes first, so that a stranger cannot cause traffic between the nodes
        let claims = self.claims(token)?;
        let view = self.latest(cluster).await;
        let user = &view.accounts.of_login(&claims)?.user;
        Some(Identity {
            role: Role::parse(&user.role).ok()?,
            must_change: user.must_change || claims.must_change,
            name: claims.username,
        })
    }

    fn with_key<T>(&self, work: impl FnOnce(&[u8]) -> T) -> T {
        match &self.secrets.borrow().key {
            Some(key) => work(key),
            None => work(self.view.borrow().accounts.key()),
        }
    }

    fn claims(&self, token: &str) -> Option<Claims> {
        self.with_key(|key| Claims::verify(token, key))
    }

    fn issue(&self, account: &Account, must_change: bool) -> String {
        let now = users::now();
        let claims = Claims {
            username: account.user.username.clone(),
            role: account.user.role.clone(),
            iat: now,
            exp: now + LOGIN_SECS,
            jti: Some(tokens::random::<8>()),
            stamp: Some(account.stamp.clone()),
            must_change,
        };
        self.with_key(|key| claims.sign(key))
    }

    /// The accounts, with every change that any node has confirmed to a caller.
    async fn latest(&self, cluster: Option<&Proposer>) -> Arc<View> {
        if let Some(cluster) = cluster {
            let catch_up = async {
                cluster.catch_up().await.ok()?;
                let version = cluster.record(sync::RECORD)?.version;
                self.view
                    .clone()
                    .wait_for(|view| view.version >= version)
                    .await
                    .ok()
                    .map(drop)
            };
            // after a timeout, use the local copy: an operator needs the login most when the cluster is failing
            let _ = timeout(CATCH_UP_MAX, catch_up).await;
        }
        self.view.borrow().clone()
    }

    /// Returns false if the change is outdated.
    async fn change(&self, change: Change) -> Result<bool, Refusal> {
        let (reply, changed) = oneshot::channel();
        // a refused command drops its reply
        let _ = self.commands.try_send(Command::Change(change, reply));
        let changed = changed
            .await
            .context("too many changes are waiting; try again")
            .flatten();
        changed.map_err(Refusal::NotStored)
    }
}
