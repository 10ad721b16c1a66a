// SPDX-License-Identifier: Apache-2.0
//! Takes the retries of this node's dead letters to the node that runs their bridge or sink.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use corqtt_events::dead_letters::{DeadLetter, Receivers};
use corqtt_platform::delivery::NotAccepted;
use corqtt_port::locks::lock;
use futures_util::future::BoxFuture;

use super::local::dead_letters::{LAST_ACCEPTANCE, RETRY_LETTER, Sending, encode};
use super::resend::find_runner;
use crate::http::sources::Sources;

/// Never returns.
pub(crate) async fn keep_forwarding(sources: Arc<Sources>) {
    let runners = Arc::new(Runners {
        sources: sources.clone(),
        known: Mutex::default(),
    });
    if let Some(letters) = &sources.dead_letters {
        letters.add_receivers(&runners);
    }
    // the dead letters hold only a weak reference
    std::future::pending().await
}

struct Runners {
    sources: Arc<Sources>,
    /// By source, the node that has last run it.
    known: Mutex<HashMap<String, String>>,
}

impl Runners {
    async fn find(&self, source: &str) -> Option<String> {
        if let Some(node) = lock(&self.known).get(source) {
            return Some(node.clone());
        }
        let node = find_runner(&self.sources, source).await?;
        lock(&self.known).insert(source.to_owned(), node.clone());
        Some(node)
    }

    /// A node without an answer may have lost the output.
    fn forget_without<T>(&self, source: &str, answer: Option<T>) -> Option<T> {
        if answer.is_none() {
            lock(&self.known).remove(source);
        }
        answer
    }
}

impl Receivers for Runners {
    fn retry<'a>(
        &'a self,
        source: &'a str,
        letter: &'a DeadLetter,
    ) -> BoxFuture<'a, Option<Result<(), NotAccepted>>> {
        Box::pin(async move {
            let node = self.find(source).await?;
            let sending = Sending {
                source: source.to_owned(),
                letter: encode(letter),
            };
            let answer = RETRY_LETTER.ask_named(&self.sources, Some(&node), &sending);
            let answer = self.forget_without(source, answer.await.ok())?;
            Some(answer.map_err(NotAccepted::Refused))
        })
    }

    fn accepted_elsewhere<'a>(&'a self, source: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(async move {
            let (node, asked) = (self.find(source).await?, source.to_owned());
            let answer = LAST_ACCEPTANCE.ask_named(&self.sources, Some(&node), &asked);
            self.forget_without(source, answer.await.ok().flatten())
        })
    }
}
