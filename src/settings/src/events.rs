// SPDX-License-Identifier: Apache-2.0
//! The `events` block: presence topics and webhooks.

use std::path::PathBuf;
use std::time::Duration;

use corqtt_codec::namespace;

use super::choices::{BufferFull, EventName};
use super::sources::EVERY_TENANT;
use super::value::Secret;
use super::view::view;

view! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct EventSettings {
        pub has_topics: bool = "events.topics",
        pub directory: PathBuf,
        pub dead_letter_bytes: u64 = "events.dead-letter-bytes",
        pub webhooks: Vec<WebhookSettings>,
    }
}

view! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct WebhookSettings {
        pub name: String = "events.webhooks[].name" => Option::unwrap_or_default,
        pub url: Secret = "events.webhooks[].url"
            => |url: Option<String>| Secret::new(url.unwrap_or_default()),
        pub proxy: Option<Secret> = "events.webhooks[].proxy",
        pub selection: Selection,
        pub secret_file: Option<PathBuf> = "events.webhooks[].secret-file",
        pub headers: Vec<(String, Secret)>,
        pub batch: usize = "events.webhooks[].batch",
        pub concurrency: usize = "events.webhooks[].concurrency",
        pub timeout: Duration = "events.webhooks[].timeout",
        pub ca_cert: Option<PathBuf> = "events.webhooks[].tls.ca-cert",
        /// The client certificate and its key.
        pub identity: Option<(PathBuf, PathBuf)>,
        pub directory: PathBuf,
        pub memory_bytes: u64 = "events.webhooks[].buffer.memory-bytes",
        /// `Some(0)`: the queue is in memory only.
        pub disk_bytes: Option<u64>,
        pub full: BufferFull = "events.webhooks[].buffer.full",
    }
}

/// The events that a sink takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub events: Vec<EventName>,
    /// Valid filters for `message.publish`; none selects every topic.
    pub topics: Vec<String>,
    /// A tenant's name, or [`EVERY_TENANT`]. `None` selects the clients without one.
    pub tenant: Option<String>,
}

impl Selection {
    /// Whether the events of this namespace, or those outside all, are selected.
    pub fn covers(&self, namespace: Option<&str>) -> bool {
        let tenant = self.tenant.as_deref();
        tenant == Some(EVERY_TENANT) || tenant == namespace.map(namespace::tenant)
    }

    pub fn has_presence(&self) -> bool {
        self.events
            .iter()
            .any(|name| matches!(name, EventName::Connected | EventName::Disconnected))
    }
}
