// SPDX-License-Identifier: Apache-2.0
//! The `events` block.

use std::fmt::Display;
use std::path::Path;

use http::header::{HeaderName, HeaderValue};

use super::{Builder, is_node_name};
use crate::choices::{Chosen, EventName};
use crate::events::{EventSettings, Selection, WebhookSettings};
use crate::layers::{Origin, Values};
use crate::value::Secret;
use crate::view::View;

/// Each webhook has a thread.
const WEBHOOKS_MAX: usize = 32;
/// The broker sets these itself.
const OWN_HEADERS: [&str; 6] = [
    "connection",
    "content-length",
    "transfer-encoding",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];

type Item = (Origin, Values);

impl Builder<'_> {
    pub(super) fn events(&mut self, data_folder: &Path) -> EventSettings {
        let values = self.values;
        let directory = values
            .path("events.path")
            .unwrap_or_else(|| data_folder.join("events"));
        let mut webhooks: Vec<WebhookSettings> = Vec::new();
        for item in values.items("events.webhooks") {
            let webhook = self.webhook(item, &directory);
            let shares_directory = webhooks
                .iter()
                .any(|other| other.directory == webhook.directory);
            let mut refuse = |name, text: &str| self.refuse_webhook(item, name, text);
            if webhooks.iter().any(|other| other.name == webhook.name) {
                refuse("name", "each webhook needs a name of its own");
            } else if shares_directory {
                refuse("buffer.path", "each webhook needs a directory of its own");
            } else if webhooks.len() == WEBHOOKS_MAX {
                let text = format!("at most {WEBHOOKS_MAX} webhooks are possible");
                refuse("name", &text);
            }
            webhooks.push(webhook);
        }
        EventSettings {
            directory,
            webhooks,
            ..View::read(values)
        }
    }

    fn webhook(&mut self, item: &Item, directory: &Path) -> WebhookSettings {
        let values = &item.1;
        let path = |name| values.path(&key(name));
        let disk_bytes = key("buffer.disk-bytes");
        let webhook = WebhookSettings {
            disk_bytes: values.named(&disk_bytes).map(|_| values.get(&disk_bytes)),
            ..WebhookSettings::read(values)
        };
        if !is_node_name(&webhook.name) {
            self.refuse_webhook(item, "name", "a webhook needs a name of up to 128 letters, digits, dots, dashes and underscores, with no dot or dash first");
        }
        if webhook.url.expose().is_empty() {
            self.refuse_webhook(item, "url", "a webhook needs a valid url");
        }
        let (certificate, own_key) = (path("tls.client-cert"), path("tls.client-key"));
        if certificate.is_some() != own_key.is_some() {
            self.refuse_webhook(
                item,
                "tls.client-cert",
                "client-cert and client-key must be named together",
            );
        }
        if webhook.memory_bytes == 0 && webhook.disk_bytes == Some(0) {
            self.refuse_webhook(
                item,
                "buffer.disk-bytes",
                "must not be 0 while memory-bytes is 0",
            );
        }
        WebhookSettings {
            selection: self.selection(item),
            headers: self.headers(item),
            identity: certificate.zip(own_key),
            directory: path("buffer.path")
                .unwrap_or_else(|| directory.join("webhooks").join(&webhook.name)),
            ..webhook
        }
    }

    fn selection(&mut self, item: &Item) -> Selection {
        let [names, topics] = ["events", "topics"].map(|name| item.1.texts(&key(name)));
        let expected = EventName::names();
        let mut events = Vec::new();
        for name in &names {
            match EventName::find(|choice| choice.name() == name) {
                Some(event) => events.push(event),
                None => self.refuse_webhook(
                    item,
                    "events",
                    format_args!("{name:?} is not an event; expected {expected}"),
                ),
            }
        }
        if names.is_empty() {
            self.refuse_webhook(
                item,
                "events",
                format_args!("list at least one of {expected}"),
            );
        }
        let tenant = self.tenant(&item.1, &key("tenant"), true);
        Selection {
            events,
            topics,
            tenant,
        }
    }

    fn headers(&mut self, item: &Item) -> Vec<(String, Secret)> {
        let mut headers = Vec::new();
        for (name, value) in item.1.map(&key("headers")) {
            let value = value.trim();
            let problem = match HeaderName::try_from(&name) {
                // without a space after the colon, the name holds the value, so it is not repeated here
                Err(_) => "a header's name is not valid; write NAME: VALUE".to_owned(),
                Ok(own) if OWN_HEADERS.contains(&own.as_str()) => {
                    format!("the broker sets {name} itself; remove it")
                }
                Ok(_) if HeaderValue::try_from(value).is_err() => {
                    format!("the value of {name} has a line break or another control character")
                }
                Ok(_) => {
                    if value.contains("${") {
                        self.warn(format!("{}: variables are expanded in paths only, so the header {name} is sent as it is written", item.0));
                    }
                    headers.push((name, Secret::new(value.to_owned())));
                    continue;
                }
            };
            self.refuse_webhook(item, "headers", problem);
        }
        headers
    }

    /// Reports a problem at the line of the key `name`, or else at the webhook's first line.
    fn refuse_webhook(&mut self, (origin, values): &Item, name: &str, text: impl Display) {
        let origin = values
            .named(&key(name))
            .map_or(origin, |named| &named.origin);
        self.problems.push(origin.problem(text));
    }
}

fn key(name: &str) -> String {
    format!("events.webhooks[].{name}")
}
