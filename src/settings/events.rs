// SPDX-License-Identifier: Apache-2.0
//! The `events` block: presence topics and webhooks.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;

use super::choices::{BufferFull, EventName};
use super::value::Secret;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventSettings {
    pub(crate) has_topics: bool,
    pub(crate) directory: PathBuf,
    pub(crate) webhooks: Vec<WebhookSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebhookSettings {
    pub(crate) name: String,
    pub(crate) url: Secret,
    pub(crate) selection: Selection,
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) headers: Vec<(String, Secret)>,
    pub(crate) batch: usize,
    pub(crate) concurrency: usize,
    pub(crate) timeout: Duration,
    pub(crate) ca_cert: Option<PathBuf>,
    /// The client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) directory: PathBuf,
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) full: BufferFull,
}

/// The events that a sink takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) events: Vec<EventName>,
    /// Valid filters for `message.publish`; none selects every topic.
    pub(crate) topics: Vec<String>,
}

impl Selection {
    pub(crate) fn has_presence(&self) -> bool {
        self.events
            .iter()
            .any(|name| matches!(name, EventName::Connected | EventName::Disconnected))
    }
}

/// A URL's scheme, host and port. Many services have a token in the path or the query.
pub(crate) fn without_secrets(url: &str) -> String {
    match Url::parse(url).ok().filter(|url| url.origin().is_tuple()) {
        Some(url) if url.path() == "/" && url.query().is_none() => {
            url.origin().ascii_serialization()
        }
        Some(url) => url.origin().ascii_serialization() + "/***",
        None => "***".to_owned(),
    }
}
