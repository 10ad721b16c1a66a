// SPDX-License-Identifier: Apache-2.0
//! Sends refused messages again, since a receiver that is set up wrongly refuses good ones too.
//!
//! A refused message waits in a stored list of its source. One of that list is sent now and then. When the receiver accepts
//! anything, each message that it had refused before is sent once more, oldest first, and stays a dead letter if it is refused again.
//! The node that has the list does that, whichever node runs the receiver's output.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use corqtt_platform::delivery::NotAccepted;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::dead_letters::{DeadLetter, DeadLetters};

/// Between the single messages for a receiver that accepts nothing.
const PROBES: Backoff = Backoff {
    min: Duration::from_secs(1),
    max: Duration::from_secs(60),
};
/// After a failure.
const FAILURES: Backoff = Backoff {
    min: Duration::from_millis(50),
    max: Duration::from_secs(10),
};
/// How often a source with such messages is looked at.
const PERIOD: Duration = Duration::from_millis(200);
/// The letters of one commit. A crash offers them again, so a sink and a bridge remember the ids of at least twice as many.
const PAGE: u64 = 64;

/// Never returns. Each source has a task of its own, so that a slow receiver holds up no other.
pub(crate) async fn heal_all(letters: Arc<DeadLetters>) {
    let (grown, mut tasks, mut healing) = (Arc::new(Notify::new()), JoinSet::new(), HashSet::new());
    let notify = grown.clone();
    letters.on_growth(move || notify.notify_one());
    loop {
        for source in letters.sources_to_retry() {
            if healing.insert(source.clone()) {
                tasks.spawn(Healing::new(letters.clone(), source).run());
            }
        }
        tokio::select! {
            () = grown.notified() => sleep(PERIOD).await,
            Some(Ok(source)) = tasks.join_next() => {
                healing.remove(&source);
            }
        }
    }
}

/// What has come of a page of letters.
enum Progress {
    Some,
    /// The receiver has accepted nothing since it refused the oldest.
    NoneDue,
    /// The receiver or the store has failed.
    Failed,
}

struct Healing {
    letters: Arc<DeadLetters>,
    source: String,
    failures: u32,
    probes: u32,
    probes_at: Instant,
    /// The probes take the letters in turn, since the oldest may be a bad message.
    next_probed_id: u64,
}

impl Healing {
    fn new(letters: Arc<DeadLetters>, source: String) -> Self {
        Self {
            letters,
            source,
            failures: 0,
            probes: 0,
            probes_at: Instant::now() + PROBES.min,
            next_probed_id: 0,
        }
    }

    /// Returns the source when it has no such letter left.
    async fn run(mut self) -> String {
        // the acceptance and the last id with which no letter was due
        let mut seen = None;
        while let Some(last_id) = self.letters.last_id_to_retry(&self.source) {
            if self.letters.is_commanded(&self.source) {
                sleep(PERIOD).await;
                continue;
            }
            let accepted_ms = self.accepted_ms().await;
            let progress = match seen == Some((accepted_ms, last_id)) {
                true => Progress::NoneDue,
                false => self.retry_page(accepted_ms).await,
            };
            match progress {
                Progress::Some => (self.probes, self.probes_at) = (0, Instant::now() + PROBES.min),
                Progress::NoneDue => {
                    seen = Some((accepted_ms, last_id));
                    if Instant::now() >= self.probes_at {
                        self.probe().await;
                    }
                    sleep(PERIOD).await;
                }
                Progress::Failed => {
                    sleep(FAILURES.pause(self.failures)).await;
                    self.failures = self.failures.saturating_add(1);
                }
            }
        }
        self.source
    }

    async fn retry_page(&mut self, accepted_ms: u64) -> Progress {
        let Ok(page) = self.letters.read_to_retry(&self.source, 0, PAGE).await else {
            return Progress::Failed;
        };
        let (mut accepted, mut refused, mut has_failed) = (Vec::new(), Vec::new(), false);
        for (value, letter) in page {
            if letter.at_ms >= accepted_ms || self.letters.is_commanded(&self.source) {
                break;
            }
            match self.retry(&letter).await {
                Ok(()) => accepted.push(value),
                Err(NotAccepted::Refused(_)) => refused.push(value),
                Err(NotAccepted::Failed(_)) => {
                    has_failed = true;
                    break;
                }
            }
        }
        let is_empty = accepted.is_empty() && refused.is_empty();
        if !is_empty {
            let ended = self.letters.end_retries(&self.source, &accepted, &refused);
            match ended.await {
                Ok(()) => self.failures = 0,
                Err(_) => has_failed = true,
            }
        }
        match (has_failed, is_empty) {
            (true, _) => Progress::Failed,
            (false, true) => Progress::NoneDue,
            (false, false) => Progress::Some,
        }
    }

    /// Sends one letter. A refusal proves nothing, so it stays in its list.
    async fn probe(&mut self) {
        let from = std::mem::take(&mut self.next_probed_id);
        let read = self.letters.read_to_retry(&self.source, from, 1).await;
        let Some((value, letter)) = read.ok().and_then(|mut page| page.pop()) else {
            return;
        };
        self.probes = self.probes.saturating_add(1);
        match self.retry(&letter).await {
            Ok(()) => {
                // a letter that stays is sent once more
                let _ = self.letters.end_retries(&self.source, &[value], &[]).await;
                self.probes = 0;
            }
            Err(NotAccepted::Refused(_)) => self.next_probed_id = value.id + 1,
            Err(NotAccepted::Failed(_)) => self.next_probed_id = value.id,
        }
        self.probes_at = Instant::now() + PROBES.pause(self.probes);
    }

    async fn retry(&self, letter: &DeadLetter) -> Result<(), NotAccepted> {
        for receivers in self.letters.receivers() {
            if let Some(answer) = receivers.retry(&self.source, letter).await {
                return answer.inspect(|()| self.letters.note_acceptance(&self.source));
            }
        }
        Err(NotAccepted::Failed("no node runs its output".to_owned()))
    }

    async fn accepted_ms(&self) -> u64 {
        let mut accepted_ms = self.letters.accepted_ms(&self.source);
        for receivers in self.letters.receivers() {
            let elsewhere = receivers.accepted_elsewhere(&self.source).await;
            accepted_ms = accepted_ms.max(elsewhere.unwrap_or(0));
        }
        accepted_ms
    }
}
