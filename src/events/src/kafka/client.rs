// SPDX-License-Identifier: Apache-2.0
//! A producer's view of the Kafka cluster: which brokers it has, and which of them leads each partition.

mod api;
mod connection;
mod failure;
mod leader;
mod limit;
mod request;
mod sasl;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use tokio::time::Instant;

use super::config::KafkaOptions;
use super::metrics::Cause;
use connection::Connection;
pub(super) use failure::Failure;
pub(super) use leader::{Leader, Outcome};
pub(super) use request::{Fit, Request};

/// A topic's partitions and leaders are looked up again after this long.
pub(super) const METADATA_AGE_MAX: Duration = Duration::from_secs(10);

/// Kafka's `node.id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BrokerId(i32);

#[derive(Debug)]
pub(super) struct Kafka<'a> {
    options: &'a KafkaOptions,
    /// For metadata only, so that a produce quota does not delay it.
    contact: Option<Connection>,
    /// Counts the contacts that failed, so that the next connection starts with another broker.
    contact_turn: usize,
    brokers: BTreeMap<BrokerId, Leader<'a>>,
    topics: HashMap<&'a str, Topic>,
}

#[derive(Debug)]
struct Topic {
    leaders: Vec<BrokerId>,
    found_at: Instant,
}

impl<'a> Kafka<'a> {
    pub(super) fn new(options: &'a KafkaOptions) -> Self {
        Self {
            options,
            contact: None,
            contact_turn: 0,
            brokers: BTreeMap::new(),
            topics: HashMap::new(),
        }
    }

    /// The leader of each partition of `topic`; there is at least one partition. A partition without a leader has an
    /// id that [`Self::brokers`] lacks. Has a missing topic created if Kafka allows that.
    pub(super) async fn leaders(&mut self, topic: &'a str) -> Result<Vec<BrokerId>, Failure> {
        if let Some(known) = self.topics.get(topic)
            && known.found_at.elapsed() < METADATA_AGE_MAX
        {
            return Ok(known.leaders.clone());
        }
        let mut found = leaders_in(&self.metadata(topic, true).await?);
        if found == Err(ResponseError::TopicAuthorizationFailed) {
            // that is also the answer for a missing topic that the bridge may write but not create
            found = leaders_in(&self.metadata(topic, false).await?);
        }
        let leaders = found.map_err(|code| Failure::of_code(code, None))?;
        let known = Topic {
            leaders: leaders.clone(),
            found_at: Instant::now(),
        };
        self.topics.insert(topic, known);
        Ok(leaders)
    }

    pub(super) fn brokers(&mut self) -> impl Iterator<Item = (&BrokerId, &mut Leader<'a>)> {
        self.brokers.iter_mut()
    }

    /// Makes the next attempt look the leaders up again.
    pub(super) fn forget_leaders(&mut self) {
        self.topics.clear();
    }

    /// Asks another broker for the leaders. One that is cut off from the controller keeps naming outdated ones.
    pub(super) fn change_contact(&mut self) {
        self.contact = None;
        self.contact_turn += 1;
    }

    /// Drops all connections. Whatever silently ended one has often ended the others, and each would cost a timeout.
    pub(super) fn disconnect(&mut self) {
        self.contact = None;
        self.brokers.values_mut().for_each(Leader::disconnect);
    }

    async fn metadata(&mut self, topic: &str, creates: bool) -> Result<MetadataResponse, Failure> {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(creates);
        let mut contact = match Connection::reuse(self.contact.take()).await {
            Some(contact) => contact,
            None => self.connect().await?,
        };
        let response = contact.call(&request).await;
        let response = response.inspect_err(|_| self.contact_turn += 1)?;
        contact.throttle(response.throttle_time_ms);
        self.contact = Some(contact);

        let mut before = std::mem::take(&mut self.brokers);
        for broker in &response.brokers {
            let (id, host, port) = (BrokerId(broker.node_id.0), &broker.host, broker.port);
            let address = match host.contains(':') {
                true => format!("[{host}]:{port}"),
                false => format!("{host}:{port}"),
            };
            let known = before.remove(&id).filter(|old| old.address == address);
            let leader = known.unwrap_or_else(|| Leader::new(self.options, address));
            self.brokers.insert(id, leader);
        }
        Ok(response)
    }

    /// Tries each broker once: those of the settings, and the others that Kafka has named.
    async fn connect(&mut self) -> Result<Connection, Failure> {
        let mut addresses: Vec<_> = self.options.brokers.iter().map(String::as_str).collect();
        let named = self.brokers.values().map(|leader| &*leader.address);
        addresses.extend(named.filter(|name| self.options.brokers.iter().all(|own| own != name)));
        let mut failures = Vec::new();
        for _ in 0..addresses.len() {
            let address = addresses[self.contact_turn % addresses.len()];
            match sasl::connect(self.options, address).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => failures.push(failure),
            }
            self.contact_turn += 1;
        }
        // a refused login says more than a broker that is down
        let failures = failures.into_iter();
        let telling = failures.min_by_key(|failure| failure.cause == Cause::Connection);
        Err(telling.expect("the settings name a broker"))
    }
}

/// The leaders in the metadata of one topic.
fn leaders_in(response: &MetadataResponse) -> Result<Vec<BrokerId>, ResponseError> {
    let missing = ResponseError::UnknownTopicOrPartition;
    let topic = response.topics.first().ok_or(missing)?;
    if let Some(code) = ResponseError::try_from_code(topic.error_code) {
        return Err(code);
    }
    let mut partitions: Vec<_> = topic.partitions.iter().collect();
    partitions.sort_by_key(|partition| partition.partition_index);
    let leaders = partitions.iter().map(|each| BrokerId(each.leader_id.0));
    let leaders: Vec<_> = leaders.collect();
    match leaders.is_empty() {
        true => Err(missing),
        false => Ok(leaders),
    }
}

fn topic_name(topic: &str) -> TopicName {
    TopicName(topic.to_owned().into())
}
