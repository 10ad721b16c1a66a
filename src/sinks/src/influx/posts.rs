// SPDX-License-Identifier: Apache-2.0
//! The requests of one batch. InfluxDB 3 accepts requests only once a second, so several are under way at a time.

use corqtt_platform::delivery::{NotAccepted, Reply};
use corqtt_platform::memory;
use corqtt_settings::sinks::Source;
use corqtt_shards::sinks::SinkCopy;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use reqwest::StatusCode;

use super::line::Points;
use super::{Answer, Influx};
use crate::encoded::{Encoded, stamp_for};
use crate::{Failure, REQUEST_PART, Written};

/// A line can be hundreds of times as long as its payload. Messages behind so much text are left for the next request.
const TEXT_BYTES_MAX: usize = 8 << 20;
const REQUESTS_MAX: usize = 32;

/// A request's first message, and its answer; `None` if it had no point.
type Post<'a> = LocalBoxFuture<'a, (usize, Encoded, Result<Option<Answer>, Failure>)>;

pub(crate) struct Posts<'a> {
    database: &'a Influx,
    copies: &'a [SinkCopy],
    under_way: FuturesUnordered<Post<'a>>,
    /// Of each request that is under way.
    first_messages: Vec<usize>,
    /// The messages of each accepted request.
    accepted: Vec<Vec<usize>>,
    pub(crate) written: Written,
}

impl<'a> Posts<'a> {
    pub(crate) fn new(database: &'a Influx, copies: &'a [SinkCopy]) -> Self {
        Self {
            database,
            copies,
            under_way: FuturesUnordered::new(),
            first_messages: Vec::new(),
            accepted: Vec::new(),
            written: Written::default(),
        }
    }

    pub(crate) async fn send(&mut self, batches: &[&[usize]]) -> Reply<Failure> {
        for batch in batches {
            let (database, first) = (self.database, batch[0]);
            if self.first_messages.len() < REQUESTS_MAX && !self.first_messages.contains(&first) {
                let (encoded, text) = self.encode(batch);
                self.first_messages.push(first);
                self.under_way.push(Box::pin(async move {
                    match text.is_empty() {
                        true => (first, encoded, Ok(None)),
                        false => (first, encoded, database.post(text).await.map(Some)),
                    }
                }));
            }
        }
        let (first, encoded, answer) = self.under_way.next().await.expect("there is a batch");
        self.first_messages.retain(|other| *other != first);
        let at = batches.iter().position(|batch| batch[0] == first);
        let (at, count) = (at.expect("it is offered until its reply"), encoded.count());
        match answer {
            Err(failure) => Reply::new(at, count, Err(NotAccepted::Failed(failure))),
            Ok(Some(answer)) if !answer.is_accepted() => {
                self.written.is_too_large |=
                    count > 1 && answer.status == StatusCode::PAYLOAD_TOO_LARGE;
                encoded.refused(at, answer.reason(), None)
            }
            Ok(answer) => {
                let messages = answer.map(|_| batches[at][..count].to_vec());
                self.accepted.extend(messages);
                encoded.accepted(at, 0, &mut self.written)
            }
        }
    }

    /// Messages with times of their own can be one point, of which the last must stay. So those go again in order, if their requests
    /// may have overtaken each other.
    pub(crate) async fn commit(self) -> Result<Written, Failure> {
        let (database, target) = (self.database, &self.database.target);
        let has_own_times = target.takes_lines || target.time.source != Source::Arrived;
        if has_own_times && self.accepted.len() > 1 && !self.written.is_too_large {
            let mut messages = self.accepted.concat();
            messages.sort_unstable();
            while !messages.is_empty() {
                let (encoded, text) = self.encode(&messages);
                let answer = database.post(text).await?;
                if !answer.is_accepted() && encoded.sent_count() > 0 {
                    return Err(Failure::NotNow(
                        database.advise(answer.status, &answer.text),
                    ));
                }
                messages.drain(..encoded.count());
            }
        }
        Ok(self.written)
    }

    fn encode(&self, batch: &[usize]) -> (Encoded, String) {
        let (database, mut encoded, mut text) = (self.database, Encoded::default(), String::new());
        let bytes_max = memory::share(REQUEST_PART).min(TEXT_BYTES_MAX);
        for copy in batch.iter().map(|at| &self.copies[*at]) {
            let (start, mut points) = (text.len(), Points::new(&database.target, &database.zone));
            if start >= bytes_max {
                break;
            }
            let count = stamp_for(database.tenant.as_deref(), copy).and_then(|stamp| {
                points.push_all(&database.selection, (stamp, copy.payload()), &mut text)
            });
            if !encoded.add(count) {
                text.truncate(start);
            }
        }
        (encoded, text)
    }
}
