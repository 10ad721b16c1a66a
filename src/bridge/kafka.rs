// SPDX-License-Identifier: Apache-2.0
//! A producer's connections to Kafka: rskafka, with timeouts, and with its errors sorted by what to do next.
//!
//! rskafka's own retries are switched off, because they hide the cause of a failure and hold on to records that a
//! full buffer drops. After a failure the producer disconnects, and the next attempt finds the leaders anew.

use std::collections::HashMap;
use std::time::Duration;

use rskafka::BackoffConfig;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder};
use rskafka::record::Record;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::config::KafkaOptions;
use super::metrics::Cause;

/// A topic's partitions are counted again after this long.
pub(super) const METADATA_AGE_MAX: Duration = Duration::from_secs(10);
/// Kafka's default `socket.request.max.bytes`, less room for framing. Kafka answers a larger request by closing the
/// connection, which would look like a failure that passes.
const RECORD_BYTES_MAX: usize = 99 << 20;

/// Why a request failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The same request may succeed later.
    Transient(Cause, String),
    /// Kafka will never take this batch, but may take a part of it.
    Batch(String),
    /// Kafka takes nothing for this topic.
    Topic(String),
}

#[derive(Debug)]
pub(super) struct Kafka<'a> {
    options: &'a KafkaOptions,
    client: Option<Client>,
    topics: HashMap<&'a str, Topic>,
}

#[derive(Debug)]
struct Topic {
    /// A connection to the leader of each partition, made when it is first needed.
    partitions: Vec<OnceCell<PartitionClient>>,
    counted_at: Instant,
}

impl<'a> Kafka<'a> {
    pub(super) fn new(options: &'a KafkaOptions) -> Self {
        Self {
            options,
            client: None,
            topics: HashMap::new(),
        }
    }

    pub(super) fn disconnect(&mut self) {
        self.client = None;
        self.topics.clear();
    }

    /// The number of partitions of `topic`, which is above 0. Connects if need be, and has a missing topic created if
    /// Kafka allows that.
    pub(super) async fn partitions(&mut self, topic: &'a str) -> Result<usize, Failure> {
        if let Some(known) = self.topics.get(topic)
            && known.counted_at.elapsed() < METADATA_AGE_MAX
        {
            return Ok(known.partitions.len());
        }
        let timeout = self.options.timeout;
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(within(timeout, builder(self.options).build()).await?),
        };
        let listed = within(timeout, client.list_topics()).await?;
        let listed = listed.iter().find(|listed| listed.name == topic);
        let count = listed.map_or(0, |listed| listed.partitions.len());
        if count == 0 {
            // asking for it by name creates it, or tells why it is not listed
            let first = client.partition_client(topic, 0, UnknownTopicHandling::Error);
            within(timeout, first).await?;
            let text = "the topic is being created".to_owned();
            return Err(Failure::Transient(Cause::MissingTopic, text));
        }
        let known = self.topics.remove(topic);
        let mut partitions = known.map_or_else(Vec::new, |known| known.partitions);
        partitions.resize_with(count, OnceCell::new);
        let counted_at = Instant::now();
        let known = Topic {
            partitions,
            counted_at,
        };
        self.topics.insert(topic, known);
        Ok(count)
    }

    /// Sends one batch and waits until all in-sync replicas have it. [`Self::partitions`] must have counted
    /// `partition` since the last [`Self::disconnect`].
    pub(super) async fn produce(
        &self,
        topic: &str,
        partition: usize,
        records: Vec<Record>,
    ) -> Result<(), Failure> {
        let is_huge = |record: &Record| record.approximate_size() > RECORD_BYTES_MAX;
        if records.iter().any(is_huge) {
            return Err(Failure::Batch("the record is above 99 MiB".to_owned()));
        }
        let client = self.client.as_ref().expect("counting partitions connects");
        let connect =
            || client.partition_client(topic, partition as i32, UnknownTopicHandling::Error);
        let leader = self.topics[topic].partitions[partition].get_or_try_init(connect);
        let leader = within(self.options.timeout, leader).await?;
        let request = leader.produce(records, self.options.compression);
        within(self.options.timeout, request).await.map(drop)
    }
}

fn builder(options: &KafkaOptions) -> ClientBuilder {
    let no_retries = BackoffConfig {
        deadline: Some(Duration::ZERO),
        ..BackoffConfig::default()
    };
    let mut builder = ClientBuilder::new(options.brokers.clone())
        .client_id("corqtt")
        .backoff_config(no_retries);
    if let Some(tls) = &options.tls {
        builder = builder.tls_config(tls.clone());
    }
    if let Some(sasl) = &options.sasl {
        builder = builder.sasl_config(sasl.config());
    }
    builder
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(timeout, request).await {
        Ok(answer) => answer.map_err(|error| Failure::from(&error)),
        Err(_) => {
            let text = format!("no answer within write-timeout ({timeout:?})");
            Err(Failure::Transient(Cause::Connection, text))
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        use ProtocolError as Code;
        if let Error::ServerError { protocol_error, .. } = error {
            let text = protocol_error.to_string();
            return match protocol_error {
                Code::MessageTooLarge
                | Code::RecordListTooLarge
                | Code::InvalidRecord
                | Code::InvalidTimestamp => Self::Batch(text),
                Code::TopicAuthorizationFailed | Code::InvalidTopicException => Self::Topic(text),
                Code::UnknownTopicOrPartition => Self::Transient(Cause::MissingTopic, text),
                _ => Self::Transient(Cause::Kafka, text),
            };
        }
        // rskafka keeps the errors that it would have retried as text only, behind words about its retries
        let text = error.to_string();
        let text = text.rsplit("Source: ").next().unwrap_or_default();
        let cause = if text.contains("Sasl handshake failed") && !text.contains("Request error") {
            Cause::Authentication
        } else if text.starts_with("Server error") {
            Cause::Kafka
        } else {
            Cause::Connection
        };
        Self::Transient(cause, text.to_owned())
    }
}
