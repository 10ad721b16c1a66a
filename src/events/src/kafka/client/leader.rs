// SPDX-License-Identifier: Apache-2.0
//! Produce requests to one broker, and what their answers, or the lack of one, mean for the records.

use std::time::{Duration, Instant};

use corqtt_platform::delivery::{NotAccepted, SizeLimit};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::TopicProduceData;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};

use super::connection::{Connection, Unanswered};
use super::failure::{Failure, describe};
use super::limit::Timeout;
use super::request::Request;
use super::{sasl, topic_name};
use crate::kafka::config::KafkaOptions;

const ACKS_ALL: i16 = -1;
/// Below the 1,046,528 bytes of Azure Event Hubs.
const REQUEST_BYTES_MAX: usize = 1_000_000;
/// Half of Kafka's default `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// How long a size is kept after the broker has refused a larger one.
const REFUSAL_HOLD: Duration = Duration::from_secs(300);
/// Like [`REFUSAL_HOLD`], after lost requests or a long throttle, which may have had nothing to do with the size.
const SHORT_HOLD: Duration = Duration::from_secs(2);
/// So many connections in a row must end at a request's size field before the size counts as refused.
const PROBES: usize = 5;
/// Kafka closes such a connection at once.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// A connection that announces a small request must then last this many times as long as the probes together. A
/// network that ends connections at random passes both checks in at most 5 of a million tries, at any rate of loss.
const CONTROL_FACTOR: u32 = 8;
const CONTROL_FRAME_BYTES: u32 = 32;
/// A service may read a request before it closes the connection for its size. A record above [`REQUEST_BYTES_MAX`]
/// is given up after so many closes in a row, about two minutes, if an empty Produce was answered after each.
const CLOSES_MAX: u32 = 40;

/// What became of one batch.
#[derive(Debug)]
pub(in crate::kafka) enum Outcome {
    Answered(Result<(), NotAccepted<Failure>>),
    /// Nothing was stored, and the next request holds less.
    RequestTooLarge,
    /// Nothing was stored because of the timestamps at these positions. Empty: the broker did not say which.
    BadTimestamps(Vec<usize>, Failure),
}

#[derive(Debug)]
pub(in crate::kafka) struct Answer {
    /// In the order of the request's batches.
    pub(in crate::kafka) outcomes: Vec<Outcome>,
    /// How long a quota holds the next request back.
    pub(in crate::kafka) throttle: Duration,
}

/// A broker as the leader of partitions.
#[derive(Debug)]
pub(in crate::kafka) struct Leader<'a> {
    options: &'a KafkaOptions,
    pub(super) address: String,
    connection: Option<Connection>,
    request_limit: SizeLimit,
    batch_limit: SizeLimit,
    timeout: Timeout,
    /// The last request got no answer.
    is_unanswered: bool,
    /// Consecutive closes of the connection for one oversized record. See [`CLOSES_MAX`].
    closes: u32,
}

impl<'a> Leader<'a> {
    pub(super) const fn new(options: &'a KafkaOptions, address: String) -> Self {
        Self {
            options,
            address,
            connection: None,
            request_limit: SizeLimit::new(REQUEST_BYTES_MAX, REQUEST_BYTES_MAX),
            batch_limit: SizeLimit::new(BATCH_BYTES_MAX, BATCH_BYTES_MAX),
            timeout: Timeout::new(options.timeout),
            is_unanswered: false,
            closes: 0,
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Connects if need be and waits out a throttle. Returns an empty request for [`Self::produce`].
    pub(in crate::kafka) async fn ready(&mut self) -> Result<Request, Failure> {
        let mut connection = match Connection::reuse(self.connection.take()).await {
            Some(connection) => connection,
            None => self.connect().await.inspect_err(|_| self.closes = 0)?,
        };
        connection.await_throttle().await;
        self.connection = Some(connection);
        let (request_bytes, batch_bytes) = (self.request_limit.bytes(), self.batch_limit.bytes());
        Ok(Request::new(request_bytes, batch_bytes))
    }

    /// Sends the request that [`Self::ready`] gave, and waits until all in-sync replicas have its records.
    pub(in crate::kafka) async fn produce(
        &mut self,
        topic: &str,
        request: &Request,
    ) -> Result<Answer, Failure> {
        let mut connection = self.connection.take().expect("`ready` has connected");
        let batches = request.batches().iter();
        let batches = batches.map(|batch| batch.encode(self.options.compression));
        let batches = batches.collect::<anyhow::Result<_>>();
        let data = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(batches.map_err(|error| Failure::connection(topic, error))?);
        let message = self.message(vec![data]);

        connection.timeout = self.timeout.current();
        let sent_at = Instant::now();
        let response = match connection.call(&message).await {
            Ok(response) => response,
            Err(unanswered) => {
                drop(connection);
                return self.handle_unanswered(request, unanswered).await;
            }
        };
        // a throttled answer is as valid as any other: its records must not be sent again
        let throttle = connection.throttle(response.throttle_time_ms);
        self.connection = Some(connection);
        (self.is_unanswered, self.closes) = (false, 0);
        self.timeout.answered(request.bytes(), sent_at.elapsed());
        if throttle > self.options.timeout {
            // smaller requests make shorter pauses, so that records flow evenly and a raised quota soon counts
            let held_until = Instant::now() + throttle + SHORT_HOLD;
            self.request_limit.failed(request.bytes(), held_until);
        } else {
            self.request_limit.succeeded(Instant::now());
        }
        let outcomes = self.handle_response(request, &response);
        Ok(Answer { outcomes, throttle })
    }

    fn message(&self, topics: Vec<TopicProduceData>) -> ProduceRequest {
        // longer than the bridge waits, so that slow replicas count as a timeout here, which then grows
        let timeout_ms = (self.timeout.current() * 2).as_millis();
        ProduceRequest::default()
            .with_acks(ACKS_ALL)
            .with_timeout_ms(timeout_ms.try_into().unwrap_or(i32::MAX))
            .with_topic_data(topics)
    }

    fn handle_response(&mut self, request: &Request, response: &ProduceResponse) -> Vec<Outcome> {
        let (now, mut outcomes, mut is_any_too_large) = (Instant::now(), Vec::new(), false);
        for (batch, (_, records)) in request.batches().iter().zip(request.counts()) {
            let topics = response.responses.iter();
            let mut answers = topics.flat_map(|topic| &topic.partition_responses);
            let Some(answer) = answers.find(|answer| answer.index == batch.partition) else {
                let failure = Failure::connection(&self.address, "the answer lacks a partition");
                outcomes.push(Outcome::Answered(Err(NotAccepted::Failed(failure))));
                continue;
            };
            let code = ResponseError::try_from_code(answer.error_code);
            if records > 1 && code.is_some_and(is_too_large) {
                is_any_too_large = true;
                self.batch_limit.failed(batch.bytes, now + REFUSAL_HOLD);
            }
            outcomes.push(outcome(answer));
        }
        if !is_any_too_large {
            self.batch_limit.succeeded(now);
        }
        outcomes
    }

    async fn handle_unanswered(
        &mut self,
        request: &Request,
        unanswered: Unanswered,
    ) -> Result<Answer, Failure> {
        let closes = std::mem::take(&mut self.closes);
        // one loss is a dead connection; only a second one may have to do with the size
        let is_repeated = std::mem::replace(&mut self.is_unanswered, true);
        match unanswered {
            Unanswered::Closed { frame_bytes, .. } if is_repeated => {
                if self.confirm_size_limit(frame_bytes).await.is_some() {
                    return Ok(self.handle_refused_size(request, frame_bytes));
                }
                let is_huge = frame_bytes as usize > REQUEST_BYTES_MAX;
                if is_huge && request.records() == 1 && self.takes_empty_request().await {
                    if closes + 1 == CLOSES_MAX {
                        return Ok(self.handle_refused_size(request, frame_bytes));
                    }
                    self.closes = closes + 1;
                }
            }
            Unanswered::TimedOut(_) => self.timeout.expired(request.bytes()),
            Unanswered::Closed { .. } | Unanswered::Other(_) => {}
        }
        if is_repeated {
            let held_until = Instant::now() + SHORT_HOLD;
            self.request_limit.failed(request.bytes(), held_until);
        }
        Err(unanswered.into())
    }

    fn handle_refused_size(&mut self, request: &Request, frame_bytes: u32) -> Answer {
        let outcomes = if request.records() == 1 {
            self.is_unanswered = false;
            let reason = format!(
                "{} closes the connection at a request of {frame_bytes} bytes (socket.request.max.bytes)",
                self.address
            );
            vec![Outcome::Answered(Err(NotAccepted::Refused(reason)))]
        } else {
            let held_until = Instant::now() + REFUSAL_HOLD;
            self.request_limit.failed(request.bytes(), held_until);
            log::info!(broker = self.address, bytes = frame_bytes; "a request exceeds Kafka's socket.request.max.bytes; the bridge sends smaller ones");
            request
                .batches()
                .iter()
                .map(|_| Outcome::RequestTooLarge)
                .collect()
        };
        Answer {
            outcomes,
            throttle: Duration::ZERO,
        }
    }

    /// Tells `socket.request.max.bytes` from an outage. Kafka closes a connection as soon as it reads a size above
    /// that limit, and otherwise waits for the request. An outage would end the other two connections too.
    async fn confirm_size_limit(&self, frame_bytes: u32) -> Option<()> {
        let mut witness = self.connect().await.ok()?;
        let mut took = Duration::ZERO;
        for _ in 0..PROBES {
            let probe = self.connect().await.ok()?;
            took += probe.time_to_close(frame_bytes, PROBE_WAIT).await?;
            witness.ask_versions().await.ok()?;
        }
        let control = self.connect().await.ok()?;
        match control
            .time_to_close(CONTROL_FRAME_BYTES, took * CONTROL_FACTOR)
            .await
        {
            Some(_) => None,
            None => witness.ask_versions().await.ok().map(drop),
        }
    }

    async fn takes_empty_request(&self) -> bool {
        let Ok(mut connection) = self.connect().await else {
            return false;
        };
        let message = self.message(Vec::new());
        connection.call(&message).await.is_ok()
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        sasl::connect(self.options, &self.address).await
    }
}

const fn is_too_large(code: ResponseError) -> bool {
    matches!(
        code,
        ResponseError::MessageTooLarge | ResponseError::RecordListTooLarge
    )
}

/// Only three codes blame a record. Every other one, known or not, is a [`Failure`].
fn outcome(answer: &PartitionProduceResponse) -> Outcome {
    use ResponseError as Code;
    let Some(code) = Code::try_from_code(answer.error_code) else {
        return Outcome::Answered(Ok(()));
    };
    let culprits = &answer.record_errors;
    let detail = culprits.first().map(|one| &one.batch_index_error_message);
    let message = detail.and_then(Option::as_deref);
    let message = message.or(answer.error_message.as_deref());
    match code {
        _ if is_too_large(code) || code == Code::InvalidRecord => {
            Outcome::Answered(Err(NotAccepted::Refused(describe(code, message))))
        }
        Code::InvalidTimestamp => {
            let positions = culprits.iter().map(|one| one.batch_index.try_into());
            let positions = positions.filter_map(Result::ok).collect();
            Outcome::BadTimestamps(positions, Failure::of_code(code, message))
        }
        _ => Outcome::Answered(Err(NotAccepted::Failed(Failure::of_code(code, message)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_record_that_is_too_large_or_invalid_is_refused() {
        use ResponseError::{InvalidRecord, MessageTooLarge, RecordListTooLarge};
        let refuses = |code: &i16| {
            let answer = PartitionProduceResponse::default().with_error_code(*code);
            matches!(
                outcome(&answer),
                Outcome::Answered(Err(NotAccepted::Refused(_)))
            )
        };
        let expected = [MessageTooLarge, RecordListTooLarge, InvalidRecord];
        let refusals = Vec::from_iter((i16::MIN..=i16::MAX).filter(refuses));
        assert_eq!(refusals, expected.map(|code| code.code()));
    }
}
