// SPDX-License-Identifier: Apache-2.0
//! The problems of webhooks, with the number of events that wait for those that fail.

use corqtt_events::Webhook;

use super::report::{Part, Report};
use super::report_queue;

fn failure(webhook: &Webhook) -> Option<String> {
    let (_, error) = webhook.health().last_error().unwrap_or_default();
    if webhook.is_paused() {
        Some(
            "is paused, since its receiver answers 410 Gone; send a test or SIGHUP when it is back"
                .to_owned(),
        )
    } else if webhook.waiting().failing_clients() > 0 {
        Some(format!("fails, for some clients or all: {error}"))
    } else {
        webhook.is_failing().then(|| format!("fails: {error}"))
    }
}

impl Part for Webhook {
    fn report(&self, to: &mut Report<'_>) {
        let subject = format!("the webhook {}", self.endpoint().settings().name);
        to.about(subject, "webhooks");
        let queue = self.health().metrics();
        if let Some(text) = failure(self) {
            to.error(true, &text);
            to.append_count("waiting events", queue.output().size().count);
        }
        report_queue(queue, to);
    }
}
