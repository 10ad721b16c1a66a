// SPDX-License-Identifier: Apache-2.0

//! A bare rskafka producer: the floor for the CPU time and the rate of the broker's Kafka bridge.
//!
//! It sends copies of one finished record, in large batches, to all partitions at once.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;

use crate::clock;
use crate::cost::Cost;

/// The size of the bridge's batches under load.
const BATCH_BYTES: usize = 512 << 10;
/// rskafka would try to connect for ever.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// As long as the key of a publish in comqtt's format.
const KEY: &[u8] = b"12345-1767225600";

pub(crate) struct Outcome {
    pub(crate) per_s: f64,
    pub(crate) cpu_ns_per_record: f64,
}

/// Sends records with values of `value_bytes` to `topic`, which must exist, for `for_ns`.
pub(crate) fn run(broker: &str, topic: &str, value_bytes: usize, for_ns: u64) -> Result<Outcome> {
    let record = Record {
        key: Some(KEY.to_vec()),
        value: Some(vec![b'x'; value_bytes]),
        headers: BTreeMap::new(),
        timestamp: DateTime::UNIX_EPOCH + UNIX_EPOCH.elapsed()?,
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let partitions = tokio::time::timeout(CONNECT_MAX, connect(broker, topic)).await;
        let partitions = partitions.with_context(|| format!("no Kafka answers at {broker}"))??;
        let cost = Cost::new(std::process::id());
        let (cpu_before, started_ns) = (cost.cpu_ns()?, clock::now_ns());
        let until_ns = started_ns + for_ns;
        let each = partitions.iter().map(|to| produce(to, &record, until_ns));
        let records = try_join_all(each).await?.iter().sum::<usize>() as f64;
        Ok(Outcome {
            per_s: records / clock::seconds(clock::now_ns() - started_ns),
            cpu_ns_per_record: (cost.cpu_ns()? - cpu_before) as f64 / records,
        })
    })
}

async fn connect(broker: &str, topic: &str) -> Result<Vec<PartitionClient>> {
    let client = ClientBuilder::new(vec![broker.to_owned()]).build().await?;
    let topics = client.list_topics().await?;
    let found = topics.iter().find(|found| found.name == topic);
    let found = found.with_context(|| format!("Kafka has no topic {topic}"))?;
    let leader = |at: &i32| client.partition_client(topic, *at, UnknownTopicHandling::Retry);
    Ok(try_join_all(found.partitions.iter().map(leader)).await?)
}

/// Returns the number of records sent.
async fn produce(partition: &PartitionClient, record: &Record, until_ns: u64) -> Result<usize> {
    let (batch, mut sent) = (BATCH_BYTES.div_ceil(record.approximate_size()), 0);
    while clock::now_ns() < until_ns {
        let records = vec![record.clone(); batch];
        let offsets = partition.produce(records, Compression::NoCompression);
        sent += offsets.await?.len();
    }
    Ok(sent)
}
