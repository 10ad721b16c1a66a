// SPDX-License-Identifier: Apache-2.0
//! The exporter that publishes connects and disconnects at `$SYS/brokers/NODE/clients/ID/...`.
//!
//! Its queue needs no store. The connections end with the process, and the ledger has those that a subscriber knows of.

use std::cell::Cell;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use corqtt_codec::{Message, QoS, namespace};
use corqtt_port::bridge::{Event, Kind};
use corqtt_port::inspect::Refusal;
use corqtt_shards::{Outcome, Probe};
use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::json::{self, Medium};
use crate::delivery::{Driver, Exporter, Loan, Metrics};
use crate::spools::Spools;

const LOAN_BYTES: usize = 256 << 10;
/// A shard publishes this many events in one turn.
const MESSAGES_PER_PROBE: usize = 256;
/// The pause while a shard is busy or has no lease.
const RETRY: Duration = Duration::from_millis(50);
/// Stores that had no majority count as full until shortly after the lease is back. So long, a refusal is not final.
const RECOVERY: Duration = Duration::from_secs(10);
/// The pause after such a refusal, since other subscribers get the events each time.
const RECOVERY_RETRY: Duration = Duration::from_secs(1);

pub(super) fn start(spools: &Arc<Spools>, metrics: Arc<Metrics>) -> anyhow::Result<Driver> {
    let topics = Topics {
        spools: spools.clone(),
        metrics: metrics.clone(),
        cut_off_at: Cell::default(),
    };
    Driver::feed(spools, "topics-publish", metrics, topics)
}

struct Topics {
    spools: Arc<Spools>,
    metrics: Arc<Metrics>,
    /// When a shard last had no lease.
    cut_off_at: Cell<Option<Instant>>,
}

impl Exporter<Loan> for Topics {
    fn loan_bytes(&self) -> usize {
        LOAN_BYTES
    }

    async fn deliver(&mut self, loan: &Loan) {
        // one shard publishes all events of a client, which keeps their order
        let shards = self.spools.probes().len();
        let mut by_shard = vec![Vec::new(); shards];
        for event in loan.decode(|_, entry| entry.event) {
            by_shard[xxh3_64(event.client_id.as_bytes()) as usize % shards].push(event);
        }
        let numbered = by_shard.iter().enumerate();
        join_all(numbered.map(|(shard, events)| self.publish(shard, events))).await;
    }
}

impl Topics {
    async fn publish(&self, shard: usize, events: &[Event<'_>]) {
        let metrics = &self.metrics;
        for events in events.chunks(MESSAGES_PER_PROBE) {
            let messages: Arc<[_]> = events
                .iter()
                .filter_map(|event| self.message(event))
                .collect();
            let sent = loop {
                let publish = |reply_to| Probe::Publish(messages.clone(), reply_to);
                let is_recovering = || {
                    self.cut_off_at
                        .get()
                        .is_some_and(|at| at.elapsed() < RECOVERY)
                };
                let pause = match self.spools.ask(shard, publish).await {
                    Some(Outcome::Done) => break messages.len(),
                    Some(Outcome::Refused(Refusal::Quota)) if is_recovering() => RECOVERY_RETRY,
                    // one subscriber's full queue must not hold up the other subscribers
                    Some(Outcome::Refused(Refusal::Quota)) => break 0,
                    Some(Outcome::Refused(Refusal::NoLease)) => {
                        self.cut_off_at.set(Some(Instant::now()));
                        RETRY
                    }
                    _ => RETRY,
                };
                metrics.retried.fetch_add(messages.len() as u64, Relaxed);
                tokio::time::sleep(pause).await;
            };
            metrics.sent.fetch_add(sent as u64, Relaxed);
            metrics
                .rejected
                .fetch_add((events.len() - sent) as u64, Relaxed);
        }
    }

    /// `None` if the client id makes the topic longer than MQTT allows.
    fn message(&self, event: &Event<'_>) -> Option<Message> {
        let node = self.spools.outputs().node();
        let last = match event.kind {
            Kind::Connected { .. } => "connected",
            _ => "disconnected",
        };
        let (own, client_id) = namespace::split_id(event.client_id);
        let mut topic = format!(
            "$SYS/brokers/{}/clients/{}/{last}",
            json::node_of(event, node),
            level(client_id)
        );
        if let Some(own) = own {
            topic = namespace::qualify(own, &topic);
        }
        u16::try_from(topic.len()).ok()?;
        let mut payload = Vec::with_capacity(384);
        json::write(event, node, Medium::Topic, &mut payload);
        Some(Message {
            topic: topic.into(),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: Box::default(),
            expires_at_ms: None,
            payload: payload.into(),
        })
    }
}

/// A client id as one topic level. Control characters and noncharacters are encoded too, since a subscriber may close its
/// connection at them (section 1.5.4).
fn level(client_id: &str) -> String {
    let mut level = String::with_capacity(client_id.len());
    for char in client_id.chars() {
        let is_noncharacter =
            matches!(char, '\u{fdd0}'..='\u{fdef}') || u32::from(char) & 0xfffe == 0xfffe;
        if matches!(char, '/' | '+' | '#' | '%') || char.is_control() || is_noncharacter {
            for byte in char.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(level, "%{byte:02X}");
            }
        } else {
            level.push(char);
        }
    }
    level
}
