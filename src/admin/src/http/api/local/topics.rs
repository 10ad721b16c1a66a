// SPDX-License-Identifier: Apache-2.0
//! The topics that are published on this node, and this node's subscribers of a topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_codec::{TopicName, namespace};
use corqtt_metrics::topic_fit::{Fit, fit};
use corqtt_shards::{Probe, TopicRate};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::scan_shards;
use crate::http::api::paging::{Found, Window};
use crate::http::api::request::NodeRequest;
use crate::http::api::values::check_filter;
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

const BUSIEST_MAX: usize = 100;
/// A topic below this rate counts as quiet.
const RATE_MIN: f64 = 0.01;

pub(crate) const BUSIEST_TOPICS: NodeRequest<(), Vec<BusyTopic>> =
    NodeRequest::quick("BusiestTopics", |sources, ()| Box::pin(busiest(sources)));
pub(crate) const FITS: NodeRequest<Vec<String>, Vec<Fit>> =
    NodeRequest::quick("Fits", |sources, filters| Box::pin(fits(sources, filters)));
pub(crate) const SUBSCRIBERS: NodeRequest<(String, Window), Found<Subscriber>> =
    NodeRequest::scan("Subscribers", |sources, (topic, window)| {
        Box::pin(subscribers(sources, topic, window.clone()))
    });
pub(crate) const PUBLISHERS: NodeRequest<(String, Vec<u64>), Names> =
    NodeRequest::quick("Publishers", |sources, (filter, hashes)| {
        Box::pin(publishers(sources, filter, hashes))
    });

/// Client ids, each behind its hash.
type Names = Vec<(u64, Box<str>)>;

/// Rates are per second, averaged over the last few seconds, and estimated from a sample.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BusyTopic {
    topic: String,
    message_rate: f64,
    /// Of payloads.
    byte_rate: f64,
    /// A recent publisher; empty for the API.
    client_id: String,
}

/// Adds up the rates of each topic, and keeps the highest.
pub(crate) fn merge(parts: impl Iterator<Item = BusyTopic>) -> Vec<BusyTopic> {
    let mut by_topic = BTreeMap::<_, BusyTopic>::new();
    for part in parts {
        let Some(sum) = by_topic.get_mut(&part.topic) else {
            by_topic.insert(part.topic.clone(), part);
            continue;
        };
        if part.message_rate > sum.message_rate {
            sum.client_id = part.client_id;
        }
        sum.message_rate += part.message_rate;
        sum.byte_rate += part.byte_rate;
    }
    let mut all: Vec<_> = by_topic.into_values().collect();
    all.sort_by(|one, other| other.message_rate.total_cmp(&one.message_rate));
    all.truncate(BUSIEST_MAX);
    all
}

/// The sampled topics of the request's scope, as its clients write them.
async fn sampled(sources: &Sources, is_fresh: bool) -> Result<Vec<TopicRate>, Failure> {
    let probe = |to| Probe::Topics(is_fresh, to);
    let all = sources.shards.ask_each(probe).await?;
    let mut rates = Vec::from_iter(all.into_iter().flatten());
    rates.retain(|rate| namespace::of_subject(&rate.topic) == sources.scope.namespace());
    for rate in &mut rates {
        rate.topic = sources.scope.written(&rate.topic).into();
    }
    Ok(rates)
}

async fn busiest(sources: &Sources) -> Result<Vec<BusyTopic>, Failure> {
    let mut rates = sampled(sources, true).await?;
    rates.retain(|rate| rate.messages_per_sec >= RATE_MIN);
    Ok(merge(rates.into_iter().map(|rate| BusyTopic {
        topic: rate.topic.to_string(),
        message_rate: rate.messages_per_sec,
        byte_rate: rate.bytes_per_sec,
        client_id: namespace::split_id(&rate.publisher).1.to_owned(),
    })))
}

async fn fits(sources: &Sources, filters: &[String]) -> Result<Vec<Fit>, Failure> {
    let rates = sampled(sources, false).await?;
    let mut fits = Vec::new();
    for filter in filters {
        let all = rates.iter().filter_map(|rate| fit(filter, &rate.topic));
        fits.push(all.max().unwrap_or(Fit::Unknown));
        tokio::task::yield_now().await;
    }
    Ok(fits)
}

/// A subscription that matches a topic. Of the subscribers with the same `$share` filter, one gets each message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Subscriber {
    pub(crate) client_id: String,
    pub(crate) username: String,
    node: String,
    filter: String,
    qos: u8,
    online: bool,
    queue: usize,
    /// Whether the client may read the topic; `null` if that is not known before it connects.
    pub(crate) allowed: Option<bool>,
    /// What decides that.
    pub(crate) rule: String,
}

async fn subscribers(
    sources: &Sources,
    topic: &str,
    window: Window,
) -> Result<Found<Subscriber>, Failure> {
    check_name(topic)?;
    let topic = &*sources.scope.subject(topic)?;
    let node = own_name(sources);
    let probe = |scan, to| Probe::Subscribers(topic.into(), scan, to);
    scan_shards(sources, window, probe, |row| {
        let is_free = row.is_online || sources.auth.is_none();
        let (allowed, rule) = row
            .ruling
            .or_else(|| is_free.then(|| (true, "no rules apply".to_owned())))
            .unzip();
        Subscriber {
            client_id: row.client_id.into(),
            username: row.username.into(),
            node: node.clone(),
            filter: row.filter.into(),
            qos: row.qos.bits(),
            online: row.is_online,
            queue: row.queued,
            allowed,
            rule: rule.unwrap_or_default(),
        }
    })
    .await
}

pub(crate) fn check_name(topic: &str) -> Result<(), Failure> {
    TopicName::parse(topic)
        .map(drop)
        .map_err(|error| Failure::bad_request(format!("the topic is not valid: {error}")))
}

/// See [`Probe::Publishers`].
async fn publishers(sources: &Sources, filter: &str, hashes: &[u64]) -> Result<Names, Failure> {
    check_filter(filter)?;
    let filter = Arc::<str>::from(sources.scope.subject(filter)?);
    let hashes = Arc::<[u64]>::from(hashes);
    let probe = |to| Probe::Publishers(filter.clone(), hashes.clone(), to);
    Ok(sources.shards.ask_each(probe).await?.concat())
}
