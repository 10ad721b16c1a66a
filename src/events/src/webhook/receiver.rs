// SPDX-License-Identifier: Apache-2.0
//! A webhook as a [`Receiver`]: one request for the first events of a group.

use std::sync::Arc;

use corqtt_platform::delivery::{NotAccepted, OTHER_TENANT, Reply};
use corqtt_port::kernel::wall_ms;
use tokio::time::Instant;

use super::Webhook;
use super::endpoint::Failure;
use super::group::{Failing, Group, Item, request};
use crate::dead_letters::{Content, DeadLetter, NewLetter};
use crate::delivery::{Lender, Problem, Reader, Receiver, Sender, Wording};

pub(super) const WORDING: Wording = Wording {
    key: "webhook",
    causes: &["connection", "timeout", "status"],
    fails: "a webhook fails, retrying; its events wait in its queue",
    works: "the webhook works again",
    refuses: "a webhook's receiver rejects events, and they become dead letters",
};

#[derive(Clone, Copy, Debug)]
pub(super) struct HttpReceiver<'a> {
    pub(super) webhook: &'a Webhook,
    pub(super) sender: &'a Sender<'a, Reader>,
}

impl HttpReceiver<'_> {
    /// Sends a group's events until one fails, and keeps count of its failures. [`Self::set_aside`] has to follow.
    pub(super) async fn advance(mut self, group: &mut Group, is_dropped: impl Fn(&Item) -> bool) {
        let (sender, before) = (self.sender, group.events.pending.len());
        let outcome = sender.advance(&mut self, vec![&mut group.events], is_dropped);
        let (outcome, earlier) = (outcome.await, group.failing.take());
        let Err(last) = outcome else { return };
        let earlier = earlier.filter(|_| group.events.pending.len() == before);
        // a connection can die unnoticed while it is idle
        if earlier.is_some() || !matches!(last, Failure::Closed) {
            sender.report_failure(Problem {
                cause: last.cause(),
                symptom: last.cause().to_owned(),
                error: last.to_string(),
            });
        }
        group.failing = Some(match earlier {
            Some(earlier) => Failing {
                last,
                count: earlier.count.saturating_add(1),
                ..earlier
            },
            None => Failing {
                last,
                count: 1,
                since: Instant::now(),
                accepted: sender.accepted(),
            },
        });
    }

    /// An event without room stays in its group, and fails at the next pass.
    pub(super) async fn set_aside(self, groups: &mut [Group]) {
        let sequences = groups.iter_mut().map(|group| &mut group.events);
        let _ = self.sender.set_aside(self.source(), sequences).await;
    }
}

impl Receiver<Item> for HttpReceiver<'_> {
    type Failure = Failure;

    fn source(&self) -> &str {
        &self.webhook.source
    }

    async fn send(&mut self, batches: &[&[Item]]) -> Vec<Reply<Failure>> {
        let (sender, events) = (self.sender, batches[0]);
        let (resumptions, endpoint) = (sender.health.resumptions(), self.webhook.endpoint());
        let _turn = endpoint.turns().acquire().await;
        if let Some(pause) = endpoint.held_for() {
            let is_stopping = sender.reader.is_stopping();
            if is_stopping && endpoint.is_paused() {
                sender.health.give_up();
            }
            sender.pause(pause, resumptions, is_stopping).await;
            return Vec::new();
        }
        let settings = endpoint.settings();
        let selected = events.iter();
        let selected = selected.take_while(|event| event.is_selected(&settings.selection));
        let (count, answer) = match request(selected, settings.batch) {
            (0, ..) => (1, Err(NotAccepted::Refused(OTHER_TENANT.to_owned()))),
            (count, id, body) => (count, endpoint.post(id, body).await),
        };
        // a reload may have corrected the cause
        if answer.is_err() && !Arc::ptr_eq(&endpoint, &self.webhook.endpoint()) {
            return Vec::new();
        }
        vec![Reply::new(0, count, answer)]
    }

    fn letter(&mut self, event: &Item, reason: String) -> NewLetter {
        NewLetter {
            letter: DeadLetter {
                at_ms: wall_ms(),
                reason,
                content: Content::Event {
                    client_id: event.client_id.to_string(),
                    id: event.id,
                },
                payload: event.json.to_vec(),
            },
            tenant: event.tenant(),
            is_retried: event.is_selected(&self.webhook.endpoint().settings().selection),
        }
    }
}
