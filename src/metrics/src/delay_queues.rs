// SPDX-License-Identifier: Apache-2.0
//! Reads and cancels the delayed messages of this node through probes, and drops the withdrawn ones.
//!
//! A message only moves to lower levels, so a walk from the highest level down misses none.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_codec::namespace;
use corqtt_shards::delayed::Entry;
use corqtt_shards::{
    Cancelled, DelayQueueReport, DelayRequest, DropReason, NodeState, Probe, QueuePage,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::shard_probes::{NoReply, ShardProbes};

/// How long one walk reads. It leaves a peer time to answer.
pub const WALK_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause between two walks for withdrawn messages is at least this long, and so many times as long as the last walk.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 4;
const DISCONNECT_PERIOD: Duration = Duration::from_millis(5);

/// A queue with messages, and its shard.
pub type Queue = (usize, DelayQueueReport);

/// The delay queues of one tenant, or of the clients without one.
#[derive(Clone, Copy, Debug)]
pub struct DelayQueues<'a> {
    pub shards: &'a ShardProbes,
    pub namespace: Option<&'a str>,
}

/// How far a walk has come.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Position {
    level: u8,
    queue: String,
    seq: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cancellation {
    pub cancelled: u64,
    /// A queue was moving, or the node had no lease.
    pub has_skipped: bool,
    /// The time ran out there.
    pub resume: Option<Position>,
}

/// A cancellation that is under way.
struct Walk<F> {
    selects: F,
    reason: DropReason,
    began: Instant,
    done: Cancellation,
}

impl DelayQueues<'_> {
    pub async fn all(self) -> Result<Vec<Queue>, NoReply> {
        let own = self.namespace.map(Arc::from);
        let probe = |to| Probe::Delayed(DelayRequest::Queues(own.clone(), to));
        let answers = self.shards.ask_each(probe).await?.into_iter();
        let with_shard =
            |(shard, all): (usize, Vec<_>)| all.into_iter().map(move |one| (shard, one));
        Ok(answers.enumerate().flat_map(with_shard).collect())
    }

    /// The queues of the highest level below `above`, in the order of their ids.
    pub async fn next_level(self, above: u8) -> Result<Vec<Queue>, NoReply> {
        let mut all = self.all().await?;
        let levels = all.iter().map(|(_, queue)| queue.level);
        let next = levels.filter(|level| *level < above).max();
        all.retain(|(_, queue)| Some(queue.level) == next);
        all.sort_by(|one, other| one.1.id.cmp(&other.1.id));
        Ok(all)
    }

    /// `None` if the queue has ended or moved. Messages that have come since its report are new, or from a level that is done.
    pub async fn read(
        self,
        (shard, queue): &Queue,
        from: u64,
    ) -> Result<Option<QueuePage>, NoReply> {
        let probe = |to| Probe::ReadQueue(queue.id.clone(), from, to);
        let mut page = self.shards.ask(*shard, probe).await?;
        if let Some(page) = &mut page {
            page.next.take_if(|next| *next > queue.last_seq);
        }
        Ok(page)
    }

    /// Removes the selected messages from `start` on, until the time runs out, and counts them under `reason`.
    pub async fn cancel(
        self,
        selects: impl Fn(&Entry<'_>) -> bool,
        reason: DropReason,
        start: Option<&Position>,
    ) -> Result<Cancellation, NoReply> {
        let mut walk = Walk {
            selects,
            reason,
            began: Instant::now(),
            done: Cancellation::default(),
        };
        let mut above = start.map_or(u8::MAX, |start| start.level.saturating_add(1));
        while walk.done.resume.is_none()
            && let level = self.next_level(above).await?
            && let Some((_, first)) = level.first()
        {
            above = first.level;
            let start = start.filter(|start| start.level == above);
            for queue in &level {
                let from = match start {
                    _ if walk.done.resume.is_some() => break,
                    Some(start) if *queue.1.id < *start.queue => continue,
                    Some(start) if *queue.1.id == *start.queue => start.seq,
                    _ => 0,
                };
                self.cancel_in(queue.clone(), from, &mut walk).await?;
            }
        }
        Ok(walk.done)
    }

    /// Walks one queue from a sequence number on.
    async fn cancel_in(
        self,
        mut queue: Queue,
        from: u64,
        walk: &mut Walk<impl Fn(&Entry<'_>) -> bool>,
    ) -> Result<(), NoReply> {
        let (shard, mut next) = (queue.0, Some(from));
        while let Some(seq) = next {
            if walk.began.elapsed() >= WALK_TIME_MAX {
                let (level, queue) = (queue.1.level, queue.1.id.to_string());
                walk.done.resume = Some(Position { level, queue, seq });
                break;
            }
            let Some(page) = self.read(&queue, seq).await? else {
                walk.done.has_skipped = true;
                break;
            };
            let selected = entries(&page).filter(|(_, entry)| (walk.selects)(entry));
            let messages = Vec::from_iter(selected.map(|(place, _)| place));
            next = page.next;
            if messages.is_empty() {
                continue;
            }
            let (read, reason) = (queue.1.clone(), walk.reason);
            let probe = |reply_to| {
                Probe::Delayed(DelayRequest::Cancel {
                    read,
                    messages,
                    reason,
                    reply_to,
                })
            };
            let answer = self.shards.ask(shard, probe).await?;
            queue.1.version = match answer {
                Cancelled::Done(count, version) => {
                    self.shards.ask(shard, Probe::Commit).await?;
                    walk.done.cancelled += count;
                    version
                }
                Cancelled::Outdated(version) => {
                    next = Some(seq);
                    version
                }
                Cancelled::Unavailable => {
                    walk.done.has_skipped = true;
                    break;
                }
            };
        }
        Ok(())
    }

    /// Returns false if the walk has to be repeated.
    async fn drop_withdrawn(self, node: &NodeState) -> Result<bool, NoReply> {
        let (mut start, mut is_complete) = (None, true);
        loop {
            let selects = |entry: &Entry<'_>| node.withdrawals().covers(entry);
            let done = self
                .cancel(selects, DropReason::LoginWithdrawn, start.as_ref())
                .await?;
            if done.cancelled > 0 {
                log::info!(tenant = self.namespace.map(namespace::tenant), messages = done.cancelled; "the delayed messages of withdrawn logins are dropped");
            }
            is_complete &= !done.has_skipped;
            start = done.resume;
            if start.is_none() {
                return Ok(is_complete);
            }
        }
    }
}

/// Each with its sequence number and its stored size.
pub fn entries(page: &QueuePage) -> impl Iterator<Item = ((u64, usize), Entry<'_>)> {
    page.messages.iter().filter_map(|queued| {
        let message = queued.message.as_deref()?;
        let ids = queued.delivery.ids.as_deref().unwrap_or_default();
        Some((
            (queued.seq, message.size()),
            Entry::read(message.as_ref(), ids)?,
        ))
    })
}

/// A stamp above those of the node's messages. It is taken when the shards have disconnected the clients that have lost their
/// login, or after `wait_max`.
pub async fn last_stamp(shards: &ShardProbes, wait_max: Duration) -> Result<u64, NoReply> {
    let began = Instant::now();
    let probe = |to| Probe::Delayed(DelayRequest::IsDisconnecting(to));
    while shards.ask_each(probe).await?.contains(&true) && began.elapsed() < wait_max {
        sleep(DISCONNECT_PERIOD).await;
    }
    let probe = |to| Probe::Delayed(DelayRequest::Stamp(to));
    shards.ask(0, probe).await
}

/// Frees the room of withdrawn messages. A shard drops those that are due before the walk reaches them.
pub async fn keep_dropping_withdrawn(shards: ShardProbes, node: Arc<NodeState>) {
    let (shards, mut walked) = (&shards, 0);
    loop {
        let (version, began) = (node.withdrawals().version(), Instant::now());
        if version != walked {
            let tenants = node.delayed().namespaces();
            let mut namespaces = Vec::from_iter(tenants.iter().map(|own| Some(own.as_str())));
            namespaces.push(None);
            let mut is_complete = true;
            for namespace in namespaces {
                let queues = DelayQueues { shards, namespace };
                is_complete &= queues.drop_withdrawn(&node).await.unwrap_or(false);
            }
            if is_complete {
                walked = version;
            }
        }
        sleep(PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}
