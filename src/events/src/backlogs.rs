// SPDX-License-Identifier: Apache-2.0
//! Keeps a node that leaves its cluster from taking along what waits for a webhook or for Kafka, and its dead letters.
//!
//! ```text
//! node that leaves:  oldest page ──► peer stores it ──► page is removed here
//! every node:        size of each backlog ──► inventory, a record in Raft
//! ```
//!
//! * A page is removed only when a peer has it on disk, so a crash of either node at worst sends it twice.
//! * The inventory of a node that is no longer a member is a loss, however that node was removed.

mod backlog;
mod hand_over;
pub mod inventory;
mod page;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use corqtt_cluster::Proposer;
use corqtt_port::locks::lock;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::buffer::{Buffer, Writer};
use crate::dead_letters::DeadLetters;
use crate::room::Refusal;
use crate::webhook::Webhook;
use backlog::Backlog;
use hand_over::HandOver;
pub use hand_over::PageSender;
use inventory::{Inventory, Item};
pub use page::Page;

/// How often the inventory is brought up to date. Each change is an entry in the Raft log.
const INVENTORY_PERIOD: Duration = Duration::from_secs(2);
/// How long a stopping node lets receivers that work take their backlog.
const DELIVERY_MAX: Duration = Duration::from_secs(1);
/// How long a stopping node tries to record its last inventory.
const RECORD_MAX: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);
/// So many stored pages are recognised if they come again.
const PAGES_REMEMBERED: usize = 4096;

/// Whether a stopping node will start again as the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Return {
    /// It keeps its backlogs.
    Expected,
    /// Its roster may be late. It hands over what its peers can take now.
    Uncertain,
    /// It also waits for peers that are away or full.
    Never,
}

/// All backlogs of this node.
#[derive(Debug)]
pub struct Backlogs {
    node: Arc<str>,
    kafka: Option<Backlog>,
    webhooks: Mutex<Vec<Backlog>>,
    dead_letters: Backlog,
    /// Locked while a peer's page is stored.
    received: tokio::sync::Mutex<Received>,
    stop: Mutex<Option<Stop>>,
    stop_ordered: Notify,
}

#[derive(Debug, Default)]
struct Received {
    page_ids: VecDeque<u64>,
    is_stopping: bool,
}

#[derive(Debug)]
struct Stop {
    returns: Return,
    deadline: Instant,
    /// The main thread waits until this is dropped.
    _pending: mpsc::Sender<()>,
}

impl Backlogs {
    pub(super) fn new(
        node: Arc<str>,
        kafka: Option<&Writer>,
        dead_letters: Arc<DeadLetters>,
    ) -> Self {
        Self {
            node,
            kafka: kafka.map(|writer| Backlog::Kafka(writer.transfers())),
            webhooks: Mutex::default(),
            dead_letters: Backlog::DeadLetters(dead_letters),
            received: tokio::sync::Mutex::default(),
            stop: Mutex::default(),
            stop_ordered: Notify::new(),
        }
    }

    pub(super) fn set_webhooks<'a>(&self, all: impl Iterator<Item = &'a (Arc<Webhook>, Buffer)>) {
        let backlog = |(webhook, buffer): &(Arc<Webhook>, Buffer)| {
            Backlog::Webhook(webhook.clone(), buffer.writer().transfers())
        };
        *lock(&self.webhooks) = all.map(backlog).collect();
    }

    /// How many events wait on this node for `webhook`; `None` if a reload has removed it.
    pub async fn waiting_events(&self, webhook: &Arc<Webhook>) -> Option<u64> {
        let is_its = |backlog: &&Backlog| matches!(backlog, Backlog::Webhook(own, _) if Arc::ptr_eq(own, webhook));
        let backlog = lock(&self.webhooks).iter().find(is_its).cloned()?;
        Some(backlog.size().await.count)
    }

    /// Has [`Self::run`] hand the backlogs over, and record what is left. Blocks until then, at most until `deadline`.
    pub(super) fn stop(&self, returns: Return, deadline: Instant) {
        let now = Instant::now();
        let left = deadline.saturating_duration_since(now);
        // a third of the time stays for the later steps
        let within = left * 2 / 3;
        let busy_max = match returns {
            Return::Expected => DELIVERY_MAX,
            Return::Uncertain | Return::Never => within,
        };
        let (pending, done) = mpsc::channel();
        *lock(&self.stop) = Some(Stop {
            returns,
            deadline: now + within,
            _pending: pending,
        });
        self.stop_ordered.notify_one();
        let _ = done.recv_timeout(left.min(busy_max + RECORD_MAX));
    }

    /// Keeps this node's inventory up to date until the node stops, and then does the hand-over.
    pub async fn run(&self, cluster: &Proposer, sender: &dyn PageSender) {
        while (timeout(INVENTORY_PERIOD, self.stop_ordered.notified()).await).is_err() {
            // without a majority, the next period tries again
            let _ = self
                .inventory(Backlog::is_behind)
                .await
                .record(cluster)
                .await;
        }
        let Some(stop) = lock(&self.stop).take() else {
            return;
        };
        self.received.lock().await.is_stopping = true;
        let all = self.all();
        let left = stop.deadline.saturating_duration_since(Instant::now());
        let delivered_by = Instant::now() + DELIVERY_MAX.min(left / 8);
        while all.iter().any(Backlog::is_being_delivered) && Instant::now() < delivered_by {
            sleep(POLL).await;
        }
        let mut causes = BTreeMap::new();
        if stop.returns != Return::Expected {
            let is_final = stop.returns == Return::Never;
            let hand_over = HandOver::new(&self.node, cluster, sender, is_final, stop.deadline);
            causes = hand_over.run(&all).await;
        }
        let mut inventory = self.inventory(|_| true).await;
        for item in &mut inventory.items {
            item.cause = causes.remove(&item.source);
            if let Some(cause) = &item.cause {
                log::warn!(backlog = item.source.as_str(), messages = item.size.count, cause = cause.as_str(); "a backlog was not handed over, and is not sent unless this node starts again");
            }
        }
        let recorded = async {
            while inventory.record(cluster).await.is_err() && cluster.status().has_majority() {
                sleep(POLL).await;
            }
        };
        let _ = timeout(RECORD_MAX, recorded).await;
    }

    /// Returns when a peer's page is durable. A page that comes again is not stored again.
    ///
    /// # Errors
    /// This node cannot take the page, and the peer has to keep it.
    pub async fn store_peer_page(&self, page: &Page) -> Result<(), Refusal> {
        let mut received = self.received.lock().await;
        if received.page_ids.contains(&page.id()) {
            return Ok(());
        } else if received.is_stopping {
            return Err(Refusal::Stopping);
        }
        let is_its = |backlog: &Backlog| backlog.source() == page.source();
        let backlog = self.all().into_iter().find(is_its);
        let backlog = backlog.ok_or(Refusal::NotConfigured)?;
        backlog.store_peer_page(page.content()).await?;
        if received.page_ids.len() == PAGES_REMEMBERED {
            received.page_ids.pop_front();
        }
        received.page_ids.push_back(page.id());
        Ok(())
    }

    /// The dead letters come last, because a webhook's events may become such while the sizes are read.
    fn all(&self) -> Vec<Backlog> {
        let mut all = lock(&self.webhooks).clone();
        all.extend(self.kafka.clone());
        all.push(self.dead_letters.clone());
        all
    }

    async fn inventory(&self, is_listed: fn(&Backlog) -> bool) -> Inventory {
        let mut items = Vec::new();
        for backlog in self.all() {
            if is_listed(&backlog)
                && let size = backlog.size().await
                && size.bytes > 0
            {
                items.push(Item {
                    source: backlog.source(),
                    size,
                    cause: None,
                });
            }
        }
        Inventory::new(&self.node, items)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::dead_letters::{Content, DeadLetter};

    fn node(name: &str, bytes_max: u64) -> (Backlogs, Arc<DeadLetters>, TempDir) {
        let directory = tempfile::tempdir().expect("a directory");
        let letters = DeadLetters::open_in(directory.path(), bytes_max, true).expect("no file");
        let backlogs = Backlogs::new(name.into(), None, letters.clone());
        (backlogs, letters, directory)
    }

    #[tokio::test]
    async fn a_repeated_page_is_stored_once_and_an_equal_one_is_no_repeat() {
        let (giver, given, _directory) = node("n3", 1600);
        let (taker, taken, _directory) = node("n1", 500);
        let letter = DeadLetter {
            at_ms: 7,
            reason: "no".to_owned(),
            content: Content::Event {
                client_id: "c".to_owned(),
                id: 9,
            },
            payload: vec![0; 200],
        };
        let source = "webhook/backend";
        given.put(source.to_owned(), vec![(letter, None); 3]).await;
        for (answer, count) in [(Ok(()), 1), (Ok(()), 2), (Err(Refusal::Full), 2)] {
            let oldest = giver.dead_letters.read_oldest_page("n3").await;
            let (page, place) = oldest.expect("a file").expect("a letter");
            for _ in 0..2 {
                assert_eq!(taker.store_peer_page(&page).await, answer);
                assert_eq!(taken.sizes()[source].count, count);
            }
            giver.dead_letters.remove_page(place).await.expect("a file");
        }
        assert_eq!(giver.dead_letters.size().await.count, 0);
        assert_eq!(taken.dropped(), 0);
    }
}
