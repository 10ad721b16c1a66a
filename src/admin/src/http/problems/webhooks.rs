// SPDX-License-Identifier: Apache-2.0
//! The problems of webhooks, with the number of events that wait for those that fail.

use std::sync::Arc;
use std::time::Duration;

use corqtt_events::Webhook;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::report::{Part, Report};
use super::report_buffer;
use crate::http::sources::Sources;

/// A buffer's thread counts its events, and may be waiting for its disk. The problem is then named without a count.
const COUNT_MAX: Duration = Duration::from_millis(700);

/// Each with the number of its waiting events, if they were counted.
pub(super) struct Webhooks(Vec<(Arc<Webhook>, Option<u64>)>);

impl Webhooks {
    pub(super) fn of(sources: &Sources) -> Self {
        let all = sources.api.events.webhooks().into_iter().flatten();
        Self(all.map(|webhook| (webhook, None)).collect())
    }

    pub(super) async fn with_counts(sources: &Sources) -> Self {
        let mut all = Self::of(sources);
        if let Some(backlogs) = &sources.backlogs {
            let counts = all.0.iter_mut().map(|(webhook, waiting)| async move {
                if failure(webhook).is_some() {
                    let count = timeout(COUNT_MAX, backlogs.waiting_events(webhook));
                    *waiting = count.await.ok().flatten();
                }
            });
            join_all(counts).await;
        }
        all
    }
}

fn failure(webhook: &Webhook) -> Option<String> {
    let (_, error) = webhook.health().last_error().unwrap_or_default();
    if webhook.health().is_paused() {
        Some(
            "is paused, since its receiver answers 410 Gone; send a test or SIGHUP when it is back"
                .to_owned(),
        )
    } else if webhook.failing_clients() > 0 {
        Some(format!("fails, for some clients or all: {error}"))
    } else {
        webhook.is_failing().then(|| format!("fails: {error}"))
    }
}

impl Part for Webhooks {
    fn report(&self, to: &mut Report<'_>) {
        for (webhook, waiting) in &self.0 {
            let subject = format!("the webhook {}", webhook.endpoint().settings().name);
            to.about(subject, "webhooks");
            if let Some(text) = failure(webhook) {
                to.error(true, &text);
                if let Some(count) = *waiting {
                    to.append_count("waiting events", count);
                }
            }
            report_buffer(webhook.health().metrics(), to);
        }
    }
}
