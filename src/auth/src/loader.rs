// SPDX-License-Identifier: Apache-2.0
//! Puts the source's file in force on the auth thread; in a cluster, together with the users that the nodes share.
//!
//! Every method here blocks.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Instant;

use corqtt_port::locks::lock;
use corqtt_port::mailbox::Sender;
use corqtt_settings::{AuthSettings, CertificateUser, Settings};
use serde_json::Value;
use tokio::sync::{Notify, watch};

use super::config::{SourceFile, SourceUsage};
#[cfg(feature = "full")]
use super::edit::EditError;
use super::last_users::LastUsers;
use super::list::List;
use super::passwd::document::Document;
use super::passwd::edit::{self as file, Changes, Entry};
use super::passwd::replace;
use super::service::Command;
#[cfg(feature = "full")]
use super::shared_users::{Merged, Outstanding, SharedUsers};
use super::source::{MissingRole, Records};
use super::user_log::{lacking, log_users};

/// A users file that was found to be an old copy, and was ignored.
#[derive(Clone, Debug)]
pub struct OldFile {
    pub path: PathBuf,
    /// When the broker put the current users back into it; `None` while it has not.
    pub rewritten_at: Option<Instant>,
}

pub(super) struct Loader {
    /// The source's place among all sources.
    index: usize,
    settings: AuthSettings,
    conf_dir: Option<PathBuf>,
    /// The source's file had a non-zero `auth-mode` at start, so listeners may have left loopback.
    checks_logins: bool,
    usage: SourceUsage,
    commands: Sender<Command>,
    in_force: Mutex<InForce>,
    /// [`SourceFile::compared`] of the version in force. As `old_file`, it can be read during a reload.
    compared: watch::Sender<Value>,
    old_file: watch::Sender<Option<OldFile>>,
    missing_role: watch::Sender<Option<MissingRole>>,
    admits_nobody: AtomicBool,
    /// For the users file that the API changes.
    last_users: Option<LastUsers>,
    reloaded: Notify,
    /// False while the cluster may have changed what the file has; logins wait meanwhile.
    has_users: watch::Sender<bool>,
}

/// The version of the file that was last found good. Only a reload replaces it, since the disk may hold half of the next one.
struct InForce {
    /// The files that it names.
    paths: Vec<PathBuf>,
    /// `Some` if it is the users file that the API changes.
    document: Option<Arc<Document>>,
    /// Its users, if they are in files.
    records: Arc<Records>,
    /// The file as the API has just written it, and the users that it has changed.
    changed_by_api: Option<(Arc<Document>, BTreeSet<String>)>,
    /// The disk has a version that was refused.
    is_refused: bool,
    /// What counts instead of the file's contents.
    overrides: Changes,
    /// `None` until this node's copy of the cluster state is current.
    #[cfg(feature = "full")]
    shared: Option<SharedUsers>,
    is_clustered: bool,
    judges_rules: bool,
    requires_tenant: bool,
}

impl Loader {
    /// `source` is the file that the auth thread starts with.
    pub(super) fn new(
        settings: &Settings,
        index: usize,
        source: &mut SourceFile,
        commands: Sender<Command>,
        has_users: watch::Sender<bool>,
    ) -> Self {
        let is_primary = index == settings.sources.primary;
        let is_clustered = settings.cluster.is_some() && is_primary;
        let document = source.take_document().filter(|_| is_primary);
        has_users.send_replace(document.is_none() || !is_clustered);
        let loader = Self {
            has_users,
            index,
            settings: settings.sources.sources[index].1.clone(),
            conf_dir: settings.conf_dir.clone(),
            checks_logins: source.checks_logins(),
            usage: SourceUsage::new(settings, index),
            commands,
            in_force: Mutex::new(InForce {
                paths: source.paths.clone(),
                document: None,
                records: records_of(source),
                changed_by_api: None,
                is_refused: false,
                overrides: Changes::default(),
                #[cfg(feature = "full")]
                shared: None,
                is_clustered,
                judges_rules: source.judges_rules(),
                requires_tenant: source.requires_tenant,
            }),
            compared: watch::Sender::default(),
            old_file: watch::Sender::default(),
            missing_role: watch::Sender::default(),
            admits_nobody: AtomicBool::new(false),
            last_users: is_primary.then(|| LastUsers::new(settings)),
            reloaded: Notify::new(),
        };
        // the file may have been edited or replaced while the broker was stopped; a cluster finds that in its first merge
        let last_users = loader.last_users.as_ref().filter(|_| !is_clustered);
        let before =
            (last_users.zip(document.as_ref())).and_then(|(last, document)| last.read(document));
        let mut in_force = loader.lock();
        if let Err(why) = loader.take_document(&mut in_force, source, document) {
            log::warn!("{why}");
        }
        loader.put_in_force(&mut in_force, source);
        let is_in_force = |before: &Arc<Document>| {
            let document = in_force.document.as_ref();
            document.is_some_and(|document| Arc::ptr_eq(document, before))
        };
        if let Some(before) = before.filter(|before| !is_in_force(before)) {
            let users = before.users().filter(|(_, user)| !user.is_empty());
            let names = Vec::from_iter(users.map(|(name, _)| name));
            loader.log_changed_users(&names, &in_force.records, &BTreeSet::new());
        }
        drop(in_force);
        loader
    }

    pub(super) fn compared(&self) -> Value {
        self.compared.borrow().clone()
    }

    pub(super) fn old_file(&self) -> Option<OldFile> {
        self.old_file.borrow().clone()
    }

    pub(super) fn missing_role(&self) -> Option<MissingRole> {
        let missing = self.missing_role.borrow().clone();
        missing.filter(|_| self.has_users())
    }

    /// False until the cluster's users, roles and common rules are in force.
    pub(super) fn has_users(&self) -> bool {
        *self.has_users.borrow()
    }

    /// Whether this source is a file without users, and has no other way in.
    pub(super) fn admits_nobody(&self) -> bool {
        self.admits_nobody.load(Relaxed) && self.has_users()
    }

    /// Fails if the file is empty or gone while its users are in force, since writing to it would delete them all.
    #[cfg(feature = "full")]
    fn check_users_are_in_file(&self) -> Result<(), String> {
        let has_text = self.path().metadata().is_ok_and(|file| file.len() > 0);
        if has_text || self.lock().records.names().next().is_none() {
            return Ok(());
        }
        Err(format!(
            "{} is empty or gone, so a change would delete all users; put the file back, or write `users:` into it to delete them",
            self.path().display()
        ))
    }

    /// The users file that is in force, which spares its callers a parse if the disk still has it.
    pub(super) fn document(&self) -> Option<Arc<Document>> {
        self.lock().document.clone()
    }

    /// The users file that is in force, and what counts instead of its contents.
    pub(super) fn users_file(&self) -> Option<(Arc<Document>, Changes)> {
        let in_force = self.lock();
        Some((in_force.document.clone()?, in_force.overrides.clone()))
    }

    /// The users that count: those of the file on the disk, unless that is refused or lacks changes.
    pub(super) fn users(&self) -> anyhow::Result<Arc<Document>> {
        let in_force = self.lock();
        match in_force.document.clone() {
            // not every layout of a file can be edited
            Some(document) if !in_force.overrides.is_empty() => Ok(document
                .with(&in_force.overrides)
                .map_or(document, Arc::new)),
            Some(document) if in_force.is_refused => Ok(document),
            known => file::read(self.path(), known),
        }
    }

    /// The entry of `key` in the file when it was last read, and the entry that is in force.
    #[cfg(feature = "full")]
    pub(super) fn entries(&self, key: &str) -> (Entry, Entry) {
        let in_force = self.lock();
        let seen = in_force.document.as_ref().and_then(|file| file.user(key));
        (
            seen.clone(),
            in_force.overrides.users.get(key).cloned().unwrap_or(seen),
        )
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
        in_force.is_refused = result.is_err();
        self.send(source, list);
        self.reloaded.notify_one();
        result
    }

    /// For a single broker: writes the changes that `change` makes of the users file, and puts them in force.
    #[cfg(feature = "full")]
    pub(super) fn change<C: Into<Changes>>(
        &self,
        change: impl FnOnce(&Document) -> Result<C, EditError>,
    ) -> Result<(), EditError> {
        self.check_users_are_in_file()
            .map_err(EditError::Unsupported)?;
        let on_disk = file::read(self.path(), self.document()).ok();
        // an old copy that is not read yet must not pass for an edit
        if on_disk
            .as_ref()
            .is_some_and(|document| document.is_unedited())
        {
            self.reload(None).map_err(EditError::Failed)?;
        }
        let changed = file::change(self.path(), on_disk, |file| change(file).map(Into::into))?;
        self.lock().changed_by_api = Some(changed);
        self.reload(None).map(drop).map_err(EditError::Failed)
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
        let (Some(document), Some(shared)) = (&mut in_force.document, &mut in_force.shared) else {
            return Ok(Outstanding::default());
        };
        let (mut merged, is_put_back) = self.merge_document(shared, document)?;
        let outstanding = shared.outstanding(&mut merged);
        if is_put_back || merged.overrides != in_force.overrides {
            let source = self.compile(document, &merged.overrides)?;
            self.put_in_force(in_force, &source);
            self.send(Some(source), None);
            in_force.overrides.clone_from(&merged.overrides);
        }
        // the first merge finds what was edited while the node was stopped
        if !self.has_users.send_replace(true) {
            log_users(self.path(), "adds", &merged.added);
            log_users(self.path(), "deletes", &merged.deleted);
        }
        if !outstanding.is_empty() {
            return Ok(outstanding);
        }
        if let (Some(why), Some(document)) = (&merged.ignored_definitions, &in_force.document) {
            let kept = self.keep_ignored(document.text());
            log::warn!(file:% = self.path().display(), copy:% = kept.display(); "roles or common rules of the users file are ignored: {why}");
        }
        let written = self.write_back(in_force);
        if let (Some(document), Some(shared)) = (&in_force.document, &mut in_force.shared) {
            let is_up_to_date = in_force.overrides.is_empty();
            shared.set_baseline(document, &merged, is_up_to_date)?;
            if is_up_to_date {
                self.note_old(None);
                self.last_users
                    .iter()
                    .for_each(|last| last.remember(document));
            }
        }
        written.map(|()| outstanding)
    }

    /// Merges the file with the cluster's users. Also says whether an old copy was replaced first.
    #[cfg(feature = "full")]
    fn merge_document(
        &self,
        shared: &mut SharedUsers,
        document: &mut Arc<Document>,
    ) -> Result<(Merged, bool), String> {
        let mut merged = shared.merge(self.path(), document)?;
        let is_put_back = merged.is_old && self.put_back(document);
        if is_put_back {
            merged = shared.merge(self.path(), document)?;
        }
        self.note_old((merged.is_old && !merged.overrides.is_empty()).then(|| document.text()));
        Ok((merged, is_put_back))
    }

    /// Writes the cluster's changes into the file, and renews its checksum after an edit. An error asks for another attempt.
    #[cfg(feature = "full")]
    fn write_back(&self, in_force: &mut InForce) -> Result<(), String> {
        let (Some(document), Some(shared)) = (&mut in_force.document, &mut in_force.shared) else {
            return Ok(());
        };
        let (path, overrides) = (self.path(), &mut in_force.overrides);
        let renewed = match overrides.is_empty() {
            true if !document.is_tracked() => return Ok(()),
            true if document.is_unedited() && document.has_unedited_keys() => return Ok(()),
            true => Ok(Document::clone(document)),
            false => document.with(overrides),
        };
        let written = renewed.map(Document::with_checksum).and_then(|new| {
            let is_written = new.text() != document.text()
                && file::replace_if_unchanged(path, document.text(), new.text())?;
            Ok(is_written.then_some(new))
        });
        match written {
            Ok(Some(written)) => (*document, *overrides) = (Arc::new(written), Changes::default()),
            _ if overrides.is_empty() => {}
            // a file with an error is brought up to date once it is mended, and holds up no change until then
            Ok(None) if in_force.is_refused => {}
            Ok(None) => {
                return Err(format!(
                    "{} has an edit that is not in force",
                    path.display()
                ));
            }
            Err(error) => shared.warn_of_outdated_file(overrides, &error),
        }
        Ok(())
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
        let (written, changed_by_api) = in_force.changed_by_api.take().unzip();
        let known = written.or_else(|| in_force.document.clone());
        let source = SourceFile::read(&self.settings, self.conf_dir.as_deref(), known)?;
        let mut source = self.usage.check(source, &self.settings)?;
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
        if in_force.requires_tenant && !source.requires_tenant && !source.names_require_tenant {
            return Err("require-tenant is gone, which admits logins outside all tenants; write require-tenant: false if you mean that".into());
        }
        let document = source.take_document().filter(|_| self.last_users.is_some());
        self.take_document(in_force, &mut source, document)?;
        in_force.judges_rules = source.judges_rules();
        in_force.requires_tenant = source.requires_tenant;
        in_force.paths.clone_from(&source.paths);
        let before = self.put_in_force(in_force, &source);
        if self.has_users() {
            let before = Vec::from_iter(before.names());
            self.log_changed_users(
                &before,
                &in_force.records,
                &changed_by_api.unwrap_or_default(),
            );
        }
        Ok(source)
    }

    /// `before` is in order. The log does not blame the file for `changed_by_api`.
    fn log_changed_users(&self, before: &[&str], now: &Records, changed_by_api: &BTreeSet<String>) {
        for (change, mut names) in [
            ("adds", lacking(now.names(), before.iter().copied())),
            ("deletes", lacking(before.iter().copied(), now.names())),
        ] {
            names.retain(|name| !changed_by_api.contains(*name));
            log_users(self.path(), change, &names);
        }
    }

    /// Gives `source`, which has the users file `document`, the entries that count instead of the file's.
    fn take_document(
        &self,
        in_force: &mut InForce,
        source: &mut SourceFile,
        mut document: Option<Arc<Document>>,
    ) -> Result<(), String> {
        let (mut overrides, mut is_put_back) = (Changes::default(), false);
        let of_single_broker = self.last_users.as_ref().filter(|_| !in_force.is_clustered);
        if let (Some(document), Some(last_users)) = (&mut document, of_single_broker) {
            is_put_back = last_users.is_old(document) && self.put_back(document);
            let is_rewritten;
            (overrides.users, is_rewritten) = last_users.take(self.path(), document);
            self.note_old((!overrides.is_empty()).then(|| document.text()));
            if is_rewritten {
                self.note_old(None);
            }
        }
        #[cfg(feature = "full")]
        if let (Some(document), Some(shared)) = (&mut document, &mut in_force.shared) {
            let merged;
            (merged, is_put_back) = self.merge_document(shared, document)?;
            overrides = merged.overrides;
        }
        if let Some(document) = document
            .as_ref()
            .filter(|_| is_put_back || !overrides.is_empty())
        {
            *source = self.compile(document, &overrides)?;
            source.take_document();
        }
        (in_force.document, in_force.overrides) = (document, overrides);
        Ok(())
    }

    /// Replaces `document`, an old copy, if its keys beside `users` are old too. Returns whether it has.
    fn put_back(&self, document: &mut Arc<Document>) -> bool {
        let last = self.last_users.as_ref();
        let Some(last) = last.and_then(|last| last.put_back(self.path(), document)) else {
            return false;
        };
        self.note_old(Some(document.text()));
        self.note_old(None);
        *document = last;
        true
    }

    /// Notes that `source` comes into force. Returns the users until now.
    fn put_in_force(&self, in_force: &mut InForce, source: &SourceFile) -> Arc<Records> {
        self.compared.send_replace(source.compared.clone());
        let files = source.source.files();
        self.missing_role
            .send_replace(files.and_then(|files| files.records.missing_role()));
        let is_empty = files.is_some_and(|files| files.names().next().is_none());
        let needs_account = source.checks_logins()
            && !source.allows_anonymous
            && self.settings.blacklist_file.is_none()
            && self.settings.certificate_user == CertificateUser::Off;
        self.admits_nobody.store(is_empty && needs_account, Relaxed);
        std::mem::replace(&mut in_force.records, records_of(source))
    }

    /// Notes whether the file is an old copy now. `old` is then its text, which is kept, since it may be meant to undo a change.
    fn note_old(&self, old: Option<&str>) {
        let is_old = old.is_some();
        self.old_file.send_modify(|known| {
            let was_old = known.as_ref().is_some_and(|file| file.rewritten_at.is_none());
            if is_old != was_old {
                let (path, rewritten_at) = (self.path().to_owned(), was_old.then(Instant::now));
                *known = Some(OldFile { path, rewritten_at });
            }
            if let Some(text) = old.filter(|_| !was_old) {
                let kept = self.keep_ignored(text);
                log::warn!(file:% = self.path().display(), copy:% = kept.display(); "the users file is an old copy and is ignored; to go back to its users, add restore-users: true to the copy, and put that in its place");
            }
        });
    }

    /// Saves a version of the file before it is overwritten, and returns where it is.
    fn keep_ignored(&self, text: &str) -> PathBuf {
        let kept = self.path().with_added_extension("ignored");
        // in a read-only folder, the file itself stays
        replace(&kept, text).map_or_else(|_| self.path().to_owned(), |()| kept)
    }

    fn send(&self, mut source: Option<SourceFile>, list: Option<List>) {
        source.as_mut().map(SourceFile::take_document);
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

    fn compile(&self, document: &Arc<Document>, overrides: &Changes) -> Result<SourceFile, String> {
        let (conf_dir, document) = (self.conf_dir.as_deref(), document.clone());
        SourceFile::of_document(&self.settings, conf_dir, document, overrides)
    }

    fn path(&self) -> &Path {
        SourceFile::path(&self.settings)
    }

    fn lock(&self) -> MutexGuard<'_, InForce> {
        lock(&self.in_force)
    }
}

fn records_of(source: &SourceFile) -> Arc<Records> {
    let files = source.source.files();
    files.map_or_default(|files| files.records.clone())
}

impl std::fmt::Debug for Loader {
    /// Without the contents: a users file holds passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loader").finish_non_exhaustive()
    }
}
