// SPDX-License-Identifier: Apache-2.0
//! The state of the broker's files: what a reload has refused, and whether the broker would start with them again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use corqtt_platform::blocking::blocking;
use corqtt_port::locks::lock;
use corqtt_settings::reload::Outcome;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::error::Failure;

/// A longer check goes on in the background, so that a node's problems still reach the node that asks.
const CHECK_MAX: Duration = Duration::from_millis(700);
const RELOADS_WAITING_MAX: usize = 8;

/// Looks at the broker's files as they are now. It may block.
pub type StartCheck = Box<dyn FnMut() -> FileCheck + Send>;
/// Asks the main thread to do what it does at SIGHUP, and gets the outcomes.
pub type ReloadRequest = oneshot::Sender<Vec<Outcome>>;

#[derive(Debug, Default)]
pub struct FileCheck {
    /// Why the broker would not start.
    pub start_problems: Vec<String>,
    /// The keys that have changed since the broker last read its files, and for how long they have been so.
    pub unread_keys: Vec<String>,
    pub unread_for: Duration,
    /// The Kafka bridge's file has changed since the start.
    pub has_new_kafka_file: bool,
}

/// What a reload has done with one item.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Reloaded {
    /// Such as `certificates`.
    pub(super) what: String,
    /// Whose they are, such as a listener's id.
    pub(super) of: String,
    /// `applied`, `refused` or `needs-restart`; or `differs` for cluster secrets that are not those of the other nodes.
    result: String,
    /// Empty if the item is applied.
    pub(super) why: String,
}

impl Reloaded {
    fn new(outcome: &Outcome) -> Self {
        let (what, owner) = outcome.item();
        let (why, result) = match outcome.cause() {
            None => ("", "applied"),
            Some((why, true)) => (why, "needs-restart"),
            Some((why, false)) => (why, "refused"),
        };
        Self {
            what: what.to_owned(),
            of: owner.to_owned(),
            result: result.to_owned(),
            why: why.to_owned(),
        }
    }

    pub(super) fn of_other_secrets(others: &[String]) -> Self {
        Self {
            what: "secrets".to_owned(),
            of: "cluster".to_owned(),
            result: "differs".to_owned(),
            why: format!("they are not those of {}", others.join(", ")),
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        self.result == "refused"
    }
}

#[derive(Default)]
pub struct Files {
    /// The items whose last reload has left the old version in force.
    not_applied: Mutex<BTreeMap<(String, String), Reloaded>>,
    /// Not set in an embedded broker.
    process: OnceLock<Process>,
}

struct Process {
    check: Arc<tokio::sync::Mutex<StartCheck>>,
    reloads: mpsc::SyncSender<ReloadRequest>,
}

impl Files {
    /// For a broker that is a process of its own. Its main thread must answer the requests.
    pub fn attach(&self, check: StartCheck) -> mpsc::Receiver<ReloadRequest> {
        let (reloads, requests) = mpsc::sync_channel(RELOADS_WAITING_MAX);
        let check = Arc::new(check.into());
        self.process.get_or_init(|| Process { check, reloads });
        requests
    }

    /// Notes the outcomes of a reload. `is_whole`: it has read every file.
    pub fn record_reload(&self, outcomes: &[Outcome], is_whole: bool) {
        let mut known = lock(&self.not_applied);
        let item = |one: &Reloaded| (one.what.clone(), one.of.clone());
        let outcomes = Vec::from_iter(outcomes.iter().map(Reloaded::new));
        // several auth sources are one item, so a good one must not hide a bad one
        known.retain(|key, _| !is_whole && outcomes.iter().all(|new| item(new) != *key));
        let not_applied = outcomes
            .into_iter()
            .filter(|outcome| !outcome.why.is_empty());
        known.extend(not_applied.map(|outcome| (item(&outcome), outcome)));
    }

    pub(super) fn not_applied(&self) -> Vec<Reloaded> {
        lock(&self.not_applied).values().cloned().collect()
    }

    /// `None`: the check is not done yet.
    pub(super) async fn check(&self) -> Option<FileCheck> {
        let Some(process) = self.process.get() else {
            return Some(FileCheck::default());
        };
        let checked = async {
            let mut check = process.check.clone().lock_owned().await;
            blocking(move || check.as_mut()()).await
        };
        timeout(CHECK_MAX, checked).await.ok()
    }

    pub(super) async fn reload(&self) -> Result<Vec<Reloaded>, Failure> {
        let process = self.process.get().ok_or_else(|| {
            Failure::conflict("this broker is starting, or is part of another program and has no settings file to reload")
        })?;
        let (request, outcomes) = oneshot::channel();
        // a refused request is dropped
        let _ = process.reloads.try_send(request);
        let outcomes = outcomes.await.map_err(|_| {
            Failure::unavailable(
                "nothing was reloaded",
                "the broker is busy or stopping; try again",
            )
        })?;
        Ok(outcomes.iter().map(Reloaded::new).collect())
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").finish_non_exhaustive()
    }
}
