// SPDX-License-Identifier: Apache-2.0
//! Puts the source's file in force on the auth thread; in a cluster, together with the users that the nodes share.
//!
//! Every method here blocks.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use corqtt_port::mailbox::Sender;
use corqtt_settings::{AuthSettings, ExtendedSettings};
use tokio::sync::{Notify, watch};

use super::config::SourceFile;
use super::list::List;
use super::passwd::edit::{self as file, Entries};
use super::service::Command;
#[cfg(feature = "full")]
use super::shared_users::{Outstanding, SharedUsers};

pub(super) struct Loader {
    /// The source's place among all sources.
    index: usize,
    settings: AuthSettings,
    /// The source's file had a non-zero `auth-mode` at start, so listeners may have left loopback.
    checks_logins: bool,
    commands: Sender<Command>,
    in_force: Mutex<InForce>,
    reloaded: Notify,
    /// False while the file may have users whom the cluster has changed; logins wait meanwhile.
    has_users: watch::Sender<bool>,
}

/// The version of the file that was last found good. Only a reload replaces it, since the disk may hold half of the next one.
struct InForce {
    /// The files that it names.
    paths: Vec<PathBuf>,
    /// Its text, if it is a users file in a cluster.
    text: Option<String>,
    /// The users for which the cluster's entry counts instead of the file's.
    overrides: Entries,
    /// `None` until this node's copy of the cluster state is current.
    #[cfg(feature = "full")]
    shared: Option<SharedUsers>,
    is_clustered: bool,
    judges_rules: bool,
}

impl Loader {
    /// `source` is the file that the auth thread starts with.
    pub(super) fn new(
        settings: &ExtendedSettings,
        index: usize,
        source: &mut SourceFile,
        commands: Sender<Command>,
        has_users: watch::Sender<bool>,
    ) -> Self {
        let is_clustered = settings.cluster.is_some() && index == settings.sources.primary;
        let in_force = InForce {
            paths: source.paths.clone(),
            text: source.take_users_text().filter(|_| is_clustered),
            overrides: Entries::new(),
            #[cfg(feature = "full")]
            shared: None,
            is_clustered,
            judges_rules: source.judges_rules(),
        };
        has_users.send_replace(in_force.text.is_none());
        Self {
            has_users,
            index,
            settings: settings.sources.sources[index].1.clone(),
            checks_logins: source.checks_logins(),
            commands,
            in_force: Mutex::new(in_force),
            reloaded: Notify::new(),
        }
    }

    pub(super) const fn settings(&self) -> &AuthSettings {
        &self.settings
    }

    /// The source's file, the files that it names, and the list.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let own = [&self.settings.source_file, &self.settings.blacklist_file];
        let own = own.into_iter().flatten().cloned();
        own.chain(self.lock().paths.clone()).collect()
    }

    /// Reads the source's file again, and returns its warnings. `list` comes into force even if that file is bad.
    pub(super) fn reload(&self, list: Option<List>) -> Result<Vec<String>, String> {
        let mut in_force = self.lock();
        if self.settings.source_file.is_none() {
            // a hook has no file
            self.send(None, list);
            return Ok(Vec::new());
        }
        let (source, result) = match self.read(&mut in_force) {
            Ok(source) => {
                let warnings = source.warnings.clone();
                (Some(source), Ok(warnings))
            }
            Err(why) => (None, Err(why)),
        };
        self.send(source, list);
        self.reloaded.notify_one();
        result
    }

    /// Completes after a reload.
    pub(super) async fn reloaded(&self) {
        self.reloaded.notified().await;
    }

    /// From now on the cluster's users count. This node's copy of the cluster state must be current.
    #[cfg(feature = "full")]
    pub(super) fn share(&self, shared: SharedUsers) {
        self.lock().shared = Some(shared);
    }

    /// Puts the cluster's latest users in force, and returns what the cluster has yet to learn of this node's file. If that is
    /// nothing, brings the file up to date.
    #[cfg(feature = "full")]
    pub(super) fn merge(&self) -> Result<Outstanding, String> {
        let in_force = &mut *self.lock();
        let (Some(text), Some(shared)) = (&mut in_force.text, &mut in_force.shared) else {
            return Ok(Outstanding::default());
        };
        let (path, overrides) = (self.path(), &mut in_force.overrides);
        let mut merged = shared.merge(path, text)?;
        if merged.overrides != *overrides {
            let source = SourceFile::parse(&self.settings, text.clone(), &merged.overrides)?;
            self.send(Some(source), None);
            overrides.clone_from(&merged.overrides);
        }
        self.has_users.send_replace(true);
        let outstanding = shared.outstanding(&mut merged);
        if !outstanding.is_empty() {
            return Ok(outstanding);
        }
        let mut result = Ok(outstanding);
        if !overrides.is_empty() {
            match file::write_if_unchanged(path, text, overrides) {
                Ok(Some(written)) => (*text, *overrides) = (written, Entries::new()),
                Ok(None) => {
                    result = Err(format!(
                        "{} has an edit that is not in force",
                        path.display()
                    ))
                }
                Err(error) => shared.warn_of_outdated_file(overrides, &error),
            }
        }
        shared.settle(path, text, &merged).and(result)
    }

    /// Lets clients log in by the file alone, for a node that is to serve without its cluster.
    pub(super) fn trust_file(&self) {
        self.has_users.send_replace(true);
    }

    fn read(&self, in_force: &mut InForce) -> Result<SourceFile, String> {
        // a file that was truncated is valid, but would delete every user or let everybody in
        if self.path().metadata().is_ok_and(|file| file.len() == 0) {
            return Err(format!("{} is empty", self.path().display()));
        }
        let mut source = SourceFile::read(&self.settings)?;
        if self.checks_logins && !source.checks_logins() {
            return Err(
                "auth-mode would become 0, which admits everybody; that needs a restart".into(),
            );
        }
        if in_force.judges_rules && !source.judges_rules() && !source.names_acl_mode {
            return Err(
                "acl-mode is gone, which allows every topic; write acl-mode: 0 if you mean that"
                    .into(),
            );
        }
        let text = source.take_users_text().filter(|_| in_force.is_clustered);
        let mut overrides = Entries::new();
        #[cfg(feature = "full")]
        if let (Some(text), Some(shared)) = (&text, &mut in_force.shared) {
            overrides = shared.merge(self.path(), text)?.overrides;
            if !overrides.is_empty() {
                source = SourceFile::parse(&self.settings, text.clone(), &overrides)?;
            }
        }
        in_force.judges_rules = source.judges_rules();
        in_force.paths.clone_from(&source.paths);
        (in_force.text, in_force.overrides) = (text, overrides);
        Ok(source)
    }

    fn send(&self, mut source: Option<SourceFile>, list: Option<List>) {
        source.as_mut().map(SourceFile::take_users_text);
        let (done, in_force) = mpsc::channel();
        let source = source.map(Box::new);
        self.commands.push(Command::Reload {
            index: self.index,
            source,
            list,
            done,
        });
        // an error means that the thread has ended, and the process with it
        let _ = in_force.recv();
    }

    fn path(&self) -> &Path {
        SourceFile::path(&self.settings)
    }

    fn lock(&self) -> MutexGuard<'_, InForce> {
        self.in_force.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Loader {
    /// Without the contents: a users file holds passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loader").finish_non_exhaustive()
    }
}
