// SPDX-License-Identifier: Apache-2.0
//! Authentication, off the shards: checks logins and fetches the rules that the shards then apply.
//!
//! ```text
//! shard ─ port ─► service (thread "auth") ─► chain ─► policy of a source ─┬► list
//!   ▲                │                                                     ├► directory (cache) ─► source
//!   └─── verdict ────┘                                                     └► pool (threads "hash")
//! ```
//!
//! * Every question is answered exactly once.
//! * No password, hash or token is part of an error, a log line or the cause of a refusal.

// What only the parts that are left out use stays, and the linker drops it.
#![cfg_attr(not(feature = "full"), allow(unused))]

#[cfg(feature = "full")]
mod admin;
#[cfg(feature = "full")]
mod backup;
mod cache;
mod certificate;
mod chain;
mod changeover;
mod config;
#[cfg(feature = "full")]
mod deletions;
mod directory;
mod edit;
mod file_rules;
mod fingerprint;
mod health;
mod interner;
mod last_users;
mod list;
mod loader;
mod login_hook;
mod login_notes;
mod metrics;
pub mod passwd;
mod password;
mod policy;
mod pool;
mod port;
mod refusal;
mod roles;
mod rule_notes;
mod scram;
mod service;
#[cfg(feature = "full")]
mod shared_users;
mod source;
mod token_clients;
mod user_log;
#[cfg(feature = "full")]
pub mod user_table;
mod verified;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use corqtt_port::auth::Auth;
use corqtt_port::mailbox::Sender;
use corqtt_settings::reload::Outcome;
use corqtt_settings::{Settings, SettingsError};
use corqtt_shards::{Listener, ToShard};
use tokio::sync::{SetOnce, watch};

#[cfg(feature = "full")]
pub use admin::{Admin, Particulars};
#[cfg(feature = "full")]
pub use backup::Restoration;
pub use changeover::{ChangeoverEnd, ChangeoverStep, parse_changeover};
pub use config::Config;
pub use edit::{BanReach, Edit, EditError, Listed, OtherUsers};
pub use loader::OldFile;
pub use login_hook::{Authentication, Grant, Login, LoginHook};
pub use metrics::{Metrics, StaleKeys};
pub use passwd::definitions::RoleDefinition;
pub use password::NewPassword;
pub use policy::{Explanation, ListedRole};
pub use roles::{NodeRoles, RoleOptions};
pub use source::MissingRole;
pub use user_log::log_users;

use list::List;
use loader::Loader;
use policy::Listeners;
use port::Port;
use service::{ClusterView, Command, Thread};

/// The running auth thread. It ends when this is dropped.
#[derive(Debug)]
pub struct Authority {
    /// One for each source.
    loaders: Vec<Arc<Loader>>,
    #[cfg(feature = "full")]
    admin: Arc<Admin>,
    listeners: Listeners,
    commands: Sender<Command>,
    metrics: Arc<Metrics>,
}

impl Authority {
    /// Starts the thread. It does not wait for the source, which may be down.
    ///
    /// # Errors
    /// When the process has no thread or file descriptor left.
    pub fn start(
        mut config: Config,
        settings: &Settings,
        listeners: &[Listener],
        inboxes: &[Sender<ToShard>],
    ) -> anyhow::Result<Self> {
        config.warnings().for_each(|text| log::warn!("{text}"));
        let listeners = Listeners::new(settings, listeners);
        let metrics = Arc::new(Metrics::default());
        let (thread, commands) = Thread::new().context(CANNOT_START)?;
        let (has_users, awaits_users) = watch::channel(false);
        let loaders = config
            .sources
            .iter_mut()
            .enumerate()
            .map(|(index, (_, source))| {
                // logins wait only for the users that a cluster shares
                let has_users = if index == config.primary {
                    has_users.clone()
                } else {
                    watch::Sender::new(false)
                };
                Arc::new(Loader::new(
                    settings,
                    index,
                    source,
                    commands.clone(),
                    has_users,
                ))
            });
        let loaders: Vec<_> = loaders.collect();
        #[cfg(feature = "full")]
        let proposer = Arc::new(SetOnce::new());
        #[cfg(feature = "full")]
        let admin = Admin::new(
            settings,
            loaders.clone(),
            commands.clone(),
            proposer.clone(),
            inboxes.to_vec(),
        );
        let cluster = ClusterView {
            #[cfg(feature = "full")]
            proposer,
            has_users: awaits_users,
        };
        thread
            .start(
                config,
                listeners.clone(),
                cluster,
                inboxes.to_vec(),
                metrics.clone(),
            )
            .context(CANNOT_START)?;
        Ok(Self {
            loaders,
            #[cfg(feature = "full")]
            admin: Arc::new(admin),
            listeners,
            commands,
            metrics,
        })
    }

    /// Through this, a shard asks its questions.
    pub fn port(&self, shard: u8) -> Box<dyn Auth> {
        Box::new(Port::new(
            shard,
            self.listeners.clone(),
            self.commands.clone(),
            self.metrics.clone(),
        ))
    }

    /// Through this, the HTTP API reads and changes users and rules.
    #[cfg(feature = "full")]
    pub fn admin(&self) -> Arc<Admin> {
        self.admin.clone()
    }

    pub fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// The files that [`Self::reload`] reads.
    pub fn files(&self) -> Vec<PathBuf> {
        let files: BTreeSet<_> = self
            .loaders
            .iter()
            .flat_map(|loader| loader.files())
            .collect();
        files.into_iter().collect()
    }

    /// Reads the files again, empties the cache, and has the shards renew all clients. A bad file leaves the old one in force.
    pub fn reload(&self) -> Vec<Outcome> {
        let path = self.loaders[0].settings().blacklist_file.as_deref();
        let (mut list, of_list) = match path.map(read_list_again) {
            None => (None, None),
            Some(Err(why)) => (None, Some(outcome(LIST, Err(why)))),
            Some(Ok(list)) => {
                let warnings = list.warnings().to_vec();
                (Some(list), Some(outcome(LIST, Ok(warnings))))
            }
        };
        let of_sources = self
            .loaders
            .iter()
            .map(|loader| outcome(SOURCE, loader.reload(list.take())));
        of_sources.chain(of_list).collect()
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        self.commands.push(Command::Stop);
    }
}

const CANNOT_START: &str = "the auth thread cannot be started";
/// The subjects of a reload's log lines.
const SOURCE: &str = "the source's settings and users";
const LIST: &str = "the entries of the black and white list";

fn read_list_again(path: &Path) -> Result<List, String> {
    // a file that was truncated is valid, but would lift every bar
    if path.metadata().is_ok_and(|file| file.len() == 0) {
        let path = path.display();
        return Err(format!(
            "{path} is empty; write `auth: []` for a list without entries"
        ));
    }
    List::read(path).map_err(|error| one_line(&error))
}

/// Logs the warnings of a file that was read.
fn outcome(what: &'static str, read: Result<Vec<String>, String>) -> Outcome {
    match read {
        Ok(warnings) => {
            warnings.iter().for_each(|text| log::warn!("{text}"));
            Outcome::taken_over(what, "auth")
        }
        Err(why) => Outcome::kept(what, "auth", why),
    }
}

fn one_line(error: &SettingsError) -> String {
    let problems: Vec<_> = error.problems().iter().map(ToString::to_string).collect();
    problems.join("; ")
}
