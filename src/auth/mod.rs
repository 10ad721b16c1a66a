// SPDX-License-Identifier: Apache-2.0
//! Authentication, off the shards: checks logins and fetches the rules that the shards then apply.
//!
//! ```text
//! shard ─ port ─► service (thread "auth") ─► policy ─┬► list
//!   ▲                │                                ├► directory (cache) ─► source
//!   └─── verdict ────┘                                └► pool (threads "hash")
//! ```
//!
//! * Every question is answered exactly once.
//! * No password, hash or token is part of an error, a log line or the cause of a refusal.

mod admin;
mod cache;
mod certificate;
mod config;
mod directory;
mod edit;
mod file_rules;
mod fingerprint;
mod health;
mod interner;
mod list;
mod metrics;
pub(crate) mod passwd;
mod password;
mod policy;
mod pool;
mod port;
mod refusal;
mod scram;
mod service;
mod source;

use std::sync::{Arc, mpsc};

use anyhow::Context;
use corqtt_port::auth::Auth;
use corqtt_port::lane::Sender;
use corqtt_shards::{Listener, ToShard};

use crate::reload::Outcome;
use crate::settings::{AuthSettings, AuthWay, Settings, SettingsError};

pub(crate) use admin::Admin;
pub(crate) use config::Config;
pub(crate) use edit::{Edit, EditError};
pub(crate) use metrics::Metrics;
pub(crate) use policy::Explanation;

use config::SourceFile;
use list::List;
use policy::Listeners;
use port::Port;
use service::Command;

/// The running auth thread. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Authority {
    settings: AuthSettings,
    /// The source's file had a non-zero `auth-mode` at start, so listeners may have left loopback.
    checks_logins: bool,
    listeners: Listeners,
    commands: Sender<Command>,
    metrics: Arc<Metrics>,
}

impl Authority {
    /// Starts the thread. It does not wait for the source, which may be down.
    ///
    /// # Errors
    /// When the process has no thread or file descriptor left.
    pub(crate) fn start(
        config: Config,
        settings: &Settings,
        listeners: &[Listener],
        inboxes: &[Sender<ToShard>],
    ) -> anyhow::Result<Self> {
        config.warnings().for_each(|text| log::warn!("{text}"));
        let checks_logins = config.source.auth_mode != AuthWay::Anonymous;
        let listeners = Listeners::new(settings, listeners);
        let metrics = Arc::new(Metrics::default());
        let commands = service::start(config, listeners.clone(), inboxes.to_vec(), metrics.clone())
            .context("the auth thread cannot be started")?;
        Ok(Self {
            settings: settings.auth.clone(),
            checks_logins,
            listeners,
            commands,
            metrics,
        })
    }

    /// Through this, a shard asks its questions.
    pub(crate) fn port(&self, shard: u8) -> Box<dyn Auth> {
        Box::new(Port {
            shard,
            listeners: self.listeners.clone(),
            commands: self.commands.clone(),
            metrics: self.metrics.clone(),
        })
    }

    /// Through this, the HTTP API reads and changes users and rules.
    pub(crate) fn admin(&self) -> Arc<Admin> {
        Arc::new(Admin::new(
            self.settings.clone(),
            self.checks_logins,
            self.commands.clone(),
        ))
    }

    pub(crate) fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// Reads the files again, empties the cache, and has the shards renew all clients. A bad file leaves the old one in force.
    pub(crate) fn reload(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let source = SourceFile::read_again(&self.settings, self.checks_logins)
            .map_err(|why| Outcome::kept(SOURCE, "auth", why));
        let source = note(source, SOURCE, &mut outcomes);
        let list = self.settings.blacklist_file.as_deref().and_then(|path| {
            let list =
                List::read(path).map_err(|error| Outcome::kept(LIST, "auth", one_line(&error)));
            note(list, LIST, &mut outcomes)
        });
        let warnings = source.iter().flat_map(|source| &source.warnings);
        let warnings = warnings.chain(list.iter().flat_map(List::warnings));
        warnings.for_each(|text| log::warn!("{text}"));
        let (done, in_force) = mpsc::channel();
        let source = source.map(Box::new);
        self.commands.push(Command::Reload { source, list, done });
        // an error means that the thread has ended, and the process with it
        let _ = in_force.recv();
        outcomes
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        self.commands.push(Command::Stop);
    }
}

/// The subjects of a reload's log lines.
const SOURCE: &str = "the source's settings and users";
const LIST: &str = "the entries of the black and white list";

fn note<T>(read: Result<T, Outcome>, what: &'static str, outcomes: &mut Vec<Outcome>) -> Option<T> {
    let (value, outcome) = match read {
        Ok(value) => (Some(value), Outcome::taken_over(what, "auth")),
        Err(kept) => (None, kept),
    };
    outcomes.push(outcome);
    value
}

fn one_line(error: &SettingsError) -> String {
    let problems: Vec<_> = error.problems().iter().map(ToString::to_string).collect();
    problems.join("; ")
}
