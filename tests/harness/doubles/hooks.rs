// SPDX-License-Identifier: Apache-2.0
//! Hooks that do what a test writes into its user names and payloads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corqtt::{
    Action, Authentication, Client, ClientInfo, Decision, Event, EventKind, Grant, Hooks, Login,
    Message, Permission, Publish, Refusal,
};

#[derive(Clone, Default)]
pub(crate) struct Scripted {
    /// The calls of `on_publish` below `counted/`.
    calls: Arc<AtomicU64>,
    client: Arc<OnceLock<Client>>,
}

impl Hooks for Scripted {
    async fn authenticate(&self, login: Login) -> Authentication {
        tokio::task::yield_now().await;
        let name = login.username.unwrap_or_default();
        Authentication::Allow(match name.split_once(':').unwrap_or((&name, "")) {
            ("", _) => Grant::all_topics(),
            ("limited", _) => Grant::no_topics().rule("own/%c/#", Permission::ReadWrite),
            ("tenant", tenant) => Grant::all_topics().tenant(tenant),
            ("denied", _) => return Authentication::Deny,
            ("down", _) => return Authentication::Unavailable("it is down".into()),
            ("panic", _) => panic!("as scripted"),
            _ => return Authentication::Unknown,
        })
    }

    fn authorize(&mut self, _: &ClientInfo<'_>, _: Action, topic: &str) -> Result<(), Refusal> {
        assert_ne!(topic, "panic");
        match topic.starts_with("closed") {
            true => Err(Refusal::not_authorized("it is closed")),
            false => Ok(()),
        }
    }

    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        self.calls.fetch_add(
            message.topic.starts_with("counted/").into(),
            Ordering::SeqCst,
        );
        let (text, client) = (String::from_utf8_lossy(message.payload), message.client);
        let payload = match text.split_once(':').unwrap_or((&text, "")) {
            ("refuse", _) => return Decision::Refuse(Refusal::quota_exceeded("as scripted")),
            ("to", topic) => return Decision::replace(topic, "moved"),
            ("panic", _) => panic!("as scripted"),
            ("slow", _) => {
                std::thread::sleep(Duration::from_millis(20));
                return Decision::Allow;
            }
            ("grow", bytes) => "x".repeat(bytes.parse().unwrap_or(0)),
            ("calls", _) => self.calls.load(Ordering::SeqCst).to_string(),
            ("who", _) => format!(
                "{:?} {} {}",
                client.origin,
                client.tenant.unwrap_or("-"),
                message.topic
            ),
            _ => return Decision::Allow,
        };
        Decision::replace(message.topic, payload)
    }

    async fn on_event(&mut self, event: Event) {
        let what = match event.kind {
            EventKind::Connected { .. } => "connected".to_owned(),
            EventKind::Disconnected { reason, .. } => format!("disconnected {reason}"),
            EventKind::Subscribed { filter, .. } => format!("subscribed {filter}"),
            EventKind::Unsubscribed { filter, .. } => format!("unsubscribed {filter}"),
            _ => return,
        };
        if let Some(client) = self.client.get() {
            drop(
                client
                    .publish(Message::new(format!("events/{}", event.client_id), what))
                    .await,
            );
        }
    }

    fn on_start(&self, client: Client) {
        self.client.get_or_init(|| client);
    }
}
